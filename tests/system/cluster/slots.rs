//! Replication slots of absent members, and logical slots that survive a failover.

use super::harness::{Cluster, NodeOptions, pg_bin, shell};
use crate::common::process::free_ports;
use serde_json::json;

fn slot_names(cluster: &Cluster, node: usize) -> String {
    let sql = "SELECT string_agg(slot_name, ' ' ORDER BY slot_name) FROM pg_replication_slots";
    cluster.nodes[node].sql(sql).unwrap_or_default()
}

#[apply(system_test)]
fn slots_outlive_absence_and_failover() {
    let mut cluster = Cluster::with_members("slots", 2);
    let old = cluster.leader().unwrap();
    let new = 1 - old;
    let own = |n: usize| format!("postgres_{n}");

    // The member stops and the leader's agent restarts. The slot still exists many cycles later.
    cluster.nodes[new].stop();
    cluster.nodes[old].kill_agent();
    cluster.nodes[old].start();
    cluster
        .wait("the leader to lead on", 30, || cluster.nodes[old].log().matches("the leader with the lock").count() > 8);
    assert_eq!(slot_names(&cluster, old), own(new), "{}", cluster.logs());
    let status: serde_json::Value = serde_json::from_str(&cluster.key("status").unwrap()).unwrap();
    assert_eq!(status["retain_slots"], json!([own(0), own(1)]));
    cluster.nodes[new].start();
    cluster.wait_streaming(1, 60);

    // A permanent logical slot is created on the primary, copied to the standby, and eventually becomes safe to use.
    let slots = json!({"keep": {"type": "logical", "database": "postgres", "plugin": "test_decoding"}, "files": 0});
    let config = json!({"slots": slots, "postgresql": {"parameters": {"wal_level": "logical"}}});
    assert_eq!(cluster.nodes[old].send("PATCH", "/config", &config).code, 200);
    cluster.wait("wal_level to wait for a restart", 20, || {
        cluster.nodes[old].get("/patroni").body.contains("pending_restart")
    });
    let (code, text) = cluster.ctl(&["restart", "batman", &cluster.nodes[old].name, "--force"]);
    assert_eq!(code, 0, "{text}");
    cluster.wait("the slots on the primary", 20, || slot_names(&cluster, old) == format!("files keep {}", own(new)));
    cluster.wait("the slots on the standby", 40, || slot_names(&cluster, new) == format!("files keep {}", own(old)));
    cluster.wait("the proof", 40, || {
        cluster.nodes[new].log().contains("Logical slot keep is safe to be used after a failover")
    });
    assert_eq!(cluster.nodes[new].sql("SHOW hot_standby_feedback").unwrap(), "on");

    // After a failover, the consumer receives the changes it has not read, and only those.
    let read =
        "SELECT string_agg(data, ' ') FROM pg_logical_slot_get_changes('keep', NULL, NULL, 'skip-empty-xacts', '1')";
    cluster.nodes[old].sql("CREATE TABLE t (x text)").unwrap();
    cluster.nodes[old].sql("INSERT INTO t VALUES ('first')").unwrap();
    assert!(cluster.nodes[old].sql(read).unwrap().contains("first"));
    let flushed = "SELECT confirmed_flush_lsn FROM pg_replication_slots WHERE slot_name = 'keep'";
    let position = cluster.nodes[old].sql(flushed).unwrap();
    cluster
        .wait("the standby's slot to follow", 30, || cluster.nodes[new].sql(flushed).is_ok_and(|lsn| lsn == position));
    cluster.nodes[old].sql("INSERT INTO t VALUES ('second')").unwrap();
    let count = "SELECT count(*) FROM t";
    cluster.wait("it on the standby", 20, || cluster.nodes[new].sql(count) == Ok("2".to_owned()));

    // The standby is reinitialized while the consumer is away, so the unread changes are in WAL from before the copy.
    let proofs = || cluster.nodes[new].log().matches("Logical slot keep is safe to be used after a failover").count();
    let before = proofs();
    cluster.nodes[old].sql("SELECT pg_switch_wal()").unwrap();
    let (code, text) = cluster.ctl(&["reinit", "batman", &cluster.nodes[new].name, "--force", "--wait"]);
    assert_eq!(code, 0, "{text}\n{}", cluster.logs());
    cluster.wait("the proof for the new copy", 60, || proofs() > before);
    let doubts = || cluster.nodes[new].get("/explain").json()["facts"]["unproven_slots"].clone();
    cluster.wait("the rules to hear of it", 20, || doubts().is_null());
    assert!(cluster.nodes[new].log().contains("Fetching WAL that a logical slot needs"), "{}", cluster.logs());
    cluster.nodes[old].kill_agent();
    cluster.nodes[old].kill_postmaster();
    cluster.wait_other_leader(old, 60);
    let changes = cluster.nodes[new].sql(read).unwrap();
    assert!(changes.contains("second") && !changes.contains("first"), "{changes}");
    assert!(!cluster.nodes[new].log().contains("unsafe to use"), "{}", cluster.logs());
}

/// An unmanaged server that subscribes to a table of the node. Use `ask` to query it.
struct Subscriber {
    dir: std::path::PathBuf,
    port: u16,
}

impl Subscriber {
    /// The first copy of `t` takes half a second a row.
    fn new(cluster: &Cluster, node: usize) -> Self {
        let subscriber = Self { dir: cluster.dir.clone(), port: free_ports(1)[0] };
        let (bin, port) = (pg_bin(), subscriber.port);
        let start = format!(
            "{0}/initdb -D sub -U postgres -A trust --no-sync && {0}/pg_ctl -D sub -w -l sub.log \
             -o '-p {port} -c listen_addresses=127.0.0.1 -c unix_socket_directories= -c fsync=off' start",
            bin.display()
        );
        let (code, text) = shell(&cluster.dir, &start);
        assert_eq!(code, 0, "{text}");
        subscriber.ask("CREATE TABLE t (x int)");
        let slow = "CREATE FUNCTION slow() RETURNS trigger LANGUAGE plpgsql AS \
            'BEGIN PERFORM pg_sleep(0.5); RETURN NEW; END'";
        subscriber.ask(slow);
        subscriber.ask("CREATE TRIGGER slow BEFORE INSERT ON t FOR EACH ROW EXECUTE FUNCTION slow()");
        subscriber.ask("ALTER TABLE t ENABLE ALWAYS TRIGGER slow");
        let source = format!("host=127.0.0.1 port={} user=postgres password=super", cluster.nodes[node].pg_port);
        subscriber.ask(&format!("CREATE SUBSCRIPTION sub CONNECTION '{source}' PUBLICATION pub"));
        subscriber
    }

    fn ask(&self, sql: &str) -> String {
        let sql = sql.replace('\'', "'\\''");
        let (code, text) = shell(&self.dir, &format!("psql -h 127.0.0.1 -p {} -U postgres -XAtqc '{sql}'", self.port));
        assert_eq!(code, 0, "{text}");
        text.trim_end().to_owned()
    }
}

#[apply(system_test)]
#[needs(Full)]
fn slots_of_others_stay_and_without_retention_those_of_members_go_with_them() {
    let mut cluster = Cluster::new("foreign-slots");
    let logical = json!({"postgresql": {"parameters": {"wal_level": "logical"}}});
    cluster.add(NodeOptions::new(0).with(json!({"bootstrap": {"dcs": logical}})));
    cluster.wait_leader(40);
    cluster.add(NodeOptions::new(1));
    cluster.wait_streaming(1, 60);
    let status = || -> serde_json::Value { serde_json::from_str(&cluster.key("status").unwrap()).unwrap() };
    cluster.wait("the slots of both in the status", 20, || {
        status()["retain_slots"] == json!(["postgres_0", "postgres_1"])
    });

    // A subscriber's table copy takes several cycles, and a user creates an unmanaged slot.
    let primary = &cluster.nodes[0];
    primary.sql("CREATE TABLE t AS SELECT generate_series(1, 16) AS x").unwrap();
    primary.sql("CREATE PUBLICATION pub FOR TABLE t").unwrap();
    primary.sql("SELECT pg_create_logical_replication_slot('capture', 'test_decoding')").unwrap();
    let subscriber = Subscriber::new(&cluster, 0);
    cluster.wait("the slot of the first copy", 20, || slot_names(&cluster, 0).contains("_sync_"));
    primary.sql("INSERT INTO t VALUES (17)").unwrap();

    // Without retention, both names are removed from the status, and no present member is reported as absent.
    assert_eq!(primary.send("PATCH", "/config", &json!({"member_slots_ttl": 0})).code, 200);
    cluster.wait("an empty list", 20, || status()["retain_slots"].is_null() && status()["slots"].is_null());
    cluster.wait("the slot on the standby to go", 20, || slot_names(&cluster, 1).is_empty());
    assert!(!primary.log().contains("for absent cluster member is expired"), "{}", cluster.logs());
    cluster.wait("all rows at the subscriber", 40, || subscriber.ask("SELECT count(*) FROM t") == "17");
    assert_eq!(slot_names(&cluster, 0), "capture postgres_1 sub", "{}", cluster.logs());
    cluster.nodes[1].stop();
    cluster.delete_pod(1);
    cluster.wait("the slot of the member that was stopped to go", 20, || slot_names(&cluster, 0) == "capture sub");

    // After a restart the slot is dropped, as in Patroni. The log has warned of this.
    let log = cluster.nodes[0].log();
    assert!(log.contains("Replication slot 'capture' is not managed by Patroni"), "{}", cluster.logs());
    cluster.nodes[0].kill_agent();
    cluster.nodes[0].start();
    cluster.wait("the unused slot to be dropped", 20, || slot_names(&cluster, 0) == "sub");
}

#[apply(system_test)]
fn a_typing_error_in_the_configuration_drops_no_slot() {
    let mut cluster = Cluster::new("misspelt-slots");
    let slots = json!({"capture": {"type": "logical", "database": "postgres", "plugin": "test_decoding"}, "other": {}});
    let dcs = json!({"slots": slots, "postgresql": {"parameters": {"wal_level": "logical"}}});
    cluster.add(NodeOptions::new(0).with(json!({"bootstrap": {"dcs": dcs}})));
    cluster.wait_leader(40);
    cluster.wait("both slots", 20, || slot_names(&cluster, 0) == "capture other");
    let primary = &cluster.nodes[0];
    let change = |patch| assert_eq!(primary.send("PATCH", "/config", &patch).code, 200);

    change(json!({"postgresql": {"use_slots": "ture"}}));
    cluster.wait("the warning and two more cycles", 20, || {
        let log = primary.log();
        log.split_once("use_slots='ture'").is_some_and(|(_, later)| later.matches("no action").count() > 2)
    });
    assert_eq!(slot_names(&cluster, 0), "capture other", "{}", cluster.logs());

    change(json!({"postgresql": {"use_slots": true}, "slots": {"capture": {"type": "logcal"}, "other": null}}));
    cluster.wait("the removed slot to go", 20, || !slot_names(&cluster, 0).contains("other"));
    assert_eq!(slot_names(&cluster, 0), "capture", "{}", cluster.logs());
}
