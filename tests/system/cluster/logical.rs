//! `keep_logical_slots`: consumers get every acknowledged row, or an error.

use super::harness::{Cluster, NodeOptions, pg_bin, shell};
use crate::common::process::free_ports;
use serde_json::{Value, json};
use std::collections::BTreeSet;

fn cluster_of(name: &str, members: usize, parameters: &Value) -> Cluster {
    let mut cluster = Cluster::new(name);
    let dcs = json!({"keep_logical_slots": true, "synchronous_mode": "quorum", "synchronous_mode_strict": members > 1,
        "postgresql": {"parameters": parameters}});
    for number in 0..members {
        cluster.add(NodeOptions::new(number).with(json!({"bootstrap": {"dcs": dcs}})));
        cluster.wait_leader(40);
    }
    cluster.wait_streaming(members - 1, 90);
    cluster
}

fn slots(cluster: &Cluster, node: usize) -> String {
    let sql = "SELECT concat(string_agg(slot_name || ' ' || wal_status, ', ' ORDER BY slot_name)) \
        FROM pg_replication_slots WHERE slot_type = 'logical'";
    cluster.nodes[node].sql(sql).unwrap_or_else(|error| error)
}

fn run(cluster: &Cluster, script: &str) -> String {
    let (code, text) = shell(&cluster.dir, script);
    assert_eq!(code, 0, "{script}: {text}");
    text
}

/// Writers whose transactions overlap, a subscriber and pg_recvlogical. All of them know all members.
struct Clients {
    port: u16,
}

impl Clients {
    fn start(cluster: &Cluster, has_failover: bool) -> Self {
        let (bin, port) = (pg_bin().display().to_string(), free_ports(1)[0]);
        let ports: Vec<String> = cluster.nodes.iter().map(|node| node.pg_port.to_string()).collect();
        let source = format!(
            "host=127.0.0.1,127.0.0.1,127.0.0.1 port={} dbname=postgres user=postgres password=super \
             target_session_attrs=read-write",
            ports.join(",")
        );
        let primary = &cluster.nodes[0];
        primary.sql("CREATE TABLE t (n int); CREATE PUBLICATION p FOR TABLE t").unwrap();
        let (option, argument) = if has_failover { ("WITH (failover)", ", failover => true") } else { ("", "") };
        primary.sql(&format!("SELECT pg_create_logical_replication_slot('cdc', 'test_decoding'{argument})")).unwrap();
        let script = format!(
            "set -e; {bin}/initdb -D sub -U postgres -A trust --no-sync
            {bin}/pg_ctl -D sub -w -l sub.log -o '-p {port} -c listen_addresses=127.0.0.1 -c unix_socket_directories= \
                -c fsync=off -c wal_retrieve_retry_interval=500' start
            psql -h 127.0.0.1 -p {port} -U postgres -X -v ON_ERROR_STOP=1 -c 'CREATE TABLE t (n int)' \
                -c \"CREATE SUBSCRIPTION sub CONNECTION '{source}' PUBLICATION p {option}\"
            touch runs acknowledged
            while [ -e runs ]; do
                [ ! -e away ] && {bin}/pg_recvlogical -d '{source}' -S cdc --start -n -F 1 -s 1 -f - >>changes || sleep 0.5
            done >reader.log 2>&1 &
            write() {{
                exec >>writer.log 2>&1
                n=$1; while [ -e runs ]; do
                    n=$((n + 1)); sleep 0.1
                    if [ ! -e quiet ] && psql '{source}' -Xqc \"INSERT INTO t VALUES ($n); SELECT pg_sleep($2)\" \
                        >/dev/null 2>error$1 && [ ! -s error$1 ]; then
                        echo $n >>acknowledged
                    fi
                done
            }}
            write 100000 0.3 &
            write 200000 0.4 &
            write 300000 3 &"
        );
        run(cluster, &script);
        Self { port }
    }

    fn rows(cluster: &Cluster, script: &str) -> BTreeSet<u32> {
        run(cluster, script).lines().filter_map(|line| line.parse().ok()).collect()
    }

    /// Waits for more commits, and until both consumers have all.
    fn check(&self, cluster: &Cluster, event: &str) {
        let acknowledged = || Self::rows(cluster, "cat acknowledged");
        let before = acknowledged().len();
        cluster.wait(&format!("commits after {event}"), 60, || acknowledged().len() > before + 3);
        let expected = acknowledged();
        let subscriber = format!("psql -h 127.0.0.1 -p {} -U postgres -XAtc 'TABLE t'", self.port);
        for (consumer, script) in [("the subscriber", subscriber.as_str()), ("pg_recvlogical", "sed 's/.*://' changes")]
        {
            cluster.wait(&format!("all rows at {consumer} after {event}"), 60, || {
                Self::rows(cluster, script).is_superset(&expected)
            });
        }
        assert_eq!(run(cluster, &format!("{subscriber} | sort | uniq -d")), "", "rows were applied twice");
    }
}

fn wait_for_copies(cluster: &Cluster) {
    cluster.wait("both slots on both standbys", 180, || {
        let is_ready = |node: &&super::harness::Node| {
            cluster
                .key(&format!("members/{}", node.name))
                .is_some_and(|key| key.contains(r#"{"cdc":"ready","sub":"ready"}"#))
        };
        let status = cluster.key("status").unwrap_or_default();
        cluster.nodes.iter().filter(is_ready).count() == 2 && !status.contains("copier")
    });
    cluster.wait("both standbys in the sync key", 60, || {
        cluster.key("sync").is_some_and(|key| key.matches("postgres-").count() == 3)
    });
}

#[apply(system_test)]
#[also_on(Postgres18)]
fn consumers_get_every_row_through_switchovers_stops_and_a_lost_host() {
    let mut cluster = cluster_of("logical", 3, &json!({"wal_level": "logical"}));
    let has_failover = cluster.nodes[0].sql("SHOW synchronized_standby_slots").is_ok();
    let clients = Clients::start(&cluster, has_failover);
    clients.check(&cluster, "the start");
    let (code, text) = cluster.ctl(&["restart", "batman", &cluster.nodes[0].name, "--force"]);
    assert_eq!(code, 0, "{text}");
    clients.check(&cluster, "a restart");

    cluster.switch_over(0, 1);
    clients.check(&cluster, "a switchover with new slots");
    if has_failover {
        assert!(!cluster.logs().contains("Copying logical slots"), "no standby restarts: {}", cluster.logs());
        let sql = "SELECT count(*) FROM pg_replication_slots WHERE failover";
        cluster.wait("two failover slots", 20, || cluster.nodes[1].sql(sql).is_ok_and(|count| count == "2"));
    }
    cluster.switch_over(1, 2);
    clients.check(&cluster, "a second switchover");
    wait_for_copies(&cluster);
    cluster.nodes[2].stop();
    let leader = cluster.wait_other_leader(2, 60);
    clients.check(&cluster, "a service stop");

    // pg_recvlogical is away during a migration, the next copies and the loss of the primary.
    run(&cluster, "touch away");
    let primary = &cluster.nodes[leader];
    let disconnect = "SELECT count(pg_terminate_backend(active_pid)) FROM pg_replication_slots WHERE slot_name = 'cdc'";
    cluster.wait("pg_recvlogical to leave", 30, || primary.sql(disconnect).is_ok_and(|count| count == "0"));
    for sql in ["ALTER TABLE t SET (fillfactor = 90)", "ALTER TABLE t RESET (fillfactor)", "VACUUM FULL pg_class"] {
        primary.sql(sql).unwrap();
    }
    cluster.nodes[2].start();
    cluster.wait_streaming(2, 90);
    let (code, text) = cluster.ctl(&["reinit", "batman", &cluster.nodes[1 - leader].name, "--force", "--wait"]);
    assert_eq!(code, 0, "{text}");
    wait_for_copies(&cluster);

    // Without a failover slot, a consumer can get ahead of both standbys. Here they get all WAL that was sent.
    cluster.nodes[leader].kill_agent();
    if !has_failover {
        run(&cluster, "touch quiet");
        cluster.wait("the standbys to have all WAL", 30, || {
            let sql = "SELECT count(*) FROM pg_stat_replication WHERE sync_priority > 0 \
                AND flush_lsn = pg_current_wal_lsn() AND NOT EXISTS (SELECT FROM pg_stat_activity WHERE backend_xid IS NOT NULL)";
            cluster.nodes[leader].sql(sql).map_or(true, |count| count == "2")
        });
    }
    cluster.nodes[leader].kill_postmaster();
    let last = cluster.wait_other_leader(leader, 90);
    run(&cluster, "rm -f quiet away");
    clients.check(&cluster, "the loss of the primary");

    run(&cluster, "rm runs");
    run(&cluster, &format!("psql -h 127.0.0.1 -p {} -U postgres -Xc 'DROP SUBSCRIPTION sub'", clients.port));
    let standby = 3 - leader - last;
    cluster.wait("the copy of a dropped slot to go", 30, || slots(&cluster, standby) == "cdc reserved");
}

#[apply(system_test)]
fn a_lost_slot_is_not_replaced_until_it_is_declared_again() {
    let mut cluster = cluster_of("lost-slot", 1, &json!({"max_slot_wal_keep_size": "1MB", "wal_keep_size": "16MB"}));
    let change = |cluster: &Cluster, patch| assert_eq!(cluster.nodes[0].send("PATCH", "/config", &patch).code, 200);
    let declaration = json!({"slots": {"cdc": {"database": "postgres", "plugin": "test_decoding"}}});
    let restart_with = |cluster: &mut Cluster, wal_level: &str| {
        change(cluster, json!({"postgresql": {"parameters": {"wal_level": wal_level}}}));
        cluster.wait_cycles(0, 3);
        cluster.nodes[0].stop();
        cluster.nodes[0].start();
        cluster.wait("the primary", 60, || cluster.nodes[0].is_writable());
        cluster.wait_cycles(0, 3);
    };
    change(&cluster, declaration.clone());
    cluster.wait_cycles(0, 4);
    assert_eq!(cluster.nodes[0].log().matches("it needs wal_level=logical").count(), 1, "{}", cluster.logs());
    restart_with(&mut cluster, "logical");
    cluster.nodes[0].sql("SELECT pg_create_logical_replication_slot('own', 'test_decoding')").unwrap();
    // PostgreSQL would refuse to start with these slots.
    restart_with(&mut cluster, "replica");
    assert_eq!(slots(&cluster, 0), "cdc reserved, own reserved", "{}", cluster.logs());

    let primary = &cluster.nodes[0];
    cluster.wait("the slots to be invalidated", 60, || {
        primary.sql("SELECT pg_logical_emit_message(true, 'a', 'b'), pg_switch_wal()").unwrap();
        primary.sql("CHECKPOINT").is_ok() && slots(&cluster, 0) == "cdc lost, own lost"
    });
    cluster.wait_cycles(0, 3);
    assert_eq!(slots(&cluster, 0), "cdc lost, own lost");
    primary.sql("SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots").unwrap();
    cluster.wait_cycles(0, 3);
    assert_eq!(slots(&cluster, 0), "");
    let (code, text) = cluster.ctl(&["doctor", "batman"]);
    assert!(code == 2 && text.contains("slots.cdc=null") && !text.contains("slot own"), "{text}");

    change(&cluster, json!({"slots": {"cdc": null}}));
    cluster.wait_cycles(0, 2);
    change(&cluster, declaration);
    cluster.wait("a new slot", 20, || slots(&cluster, 0) == "cdc reserved");
}
