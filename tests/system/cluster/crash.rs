//! Crashes of the agent and of PostgreSQL.

use super::harness::{Cluster, shell};
use serde_json::json;
use std::time::{Duration, Instant};

#[apply(system_test)]
fn a_killed_postmaster_is_started_again_at_once() {
    let cluster = Cluster::with_members("crash", 2);
    let leader = cluster.leader().unwrap();
    let node = &cluster.nodes[leader];
    let mut timeline = json!(null);
    cluster.wait("its timeline", 10, || {
        timeline = node.get("/patroni").json()["timeline"].clone();
        timeline.is_number()
    });
    // A long `loop_wait` shows that the exit is detected immediately, not by the next cycle.
    assert_eq!(node.send("PATCH", "/config", &json!({"loop_wait": 10, "ttl": 30})).code, 200);
    cluster.wait("the new loop_wait to be in force", 15, || {
        cluster.key("config").unwrap_or_default().contains("\"loop_wait\":10")
    });
    cluster.wait_cycles(leader, 1);
    let begun = || node.sql("SELECT pg_postmaster_start_time()").ok();
    let (started, before) = (Instant::now(), begun());
    node.kill_postmaster();
    cluster
        .wait("a new server to take writes", 20, || node.is_writable() && begun().is_some_and(|b| Some(b) != before));
    let outage = started.elapsed();
    eprintln!("killed postmaster: {outage:?} until it accepts connections again");
    assert_eq!(cluster.leader(), Some(leader), "{}", cluster.logs());
    cluster.wait("the timeline to be the same", 15, || node.get("/patroni").json()["timeline"] == timeline);
    cluster.wait_streaming(1, 40);
}

#[apply(system_test)]
fn with_primary_start_timeout_zero_another_member_takes_over() {
    let cluster = Cluster::with_members("crash0", 2);
    let old = cluster.leader().unwrap();
    assert_eq!(cluster.nodes[old].send("PATCH", "/config", &json!({"primary_start_timeout": 0})).code, 200);
    cluster
        .wait("the setting to arrive", 10, || cluster.nodes[old].get("/config").json()["primary_start_timeout"] == 0);
    cluster.wait_cycles(old, 1);
    cluster.nodes[old].kill_postmaster();
    let new = cluster.wait_other_leader(old, 20);
    cluster.wait_streaming(1, 60);
    assert_eq!(cluster.writable(), [new]);
}

#[apply(system_test)]
fn a_primary_with_much_wal_to_replay_fails_over_to_its_synchronous_standby() {
    let cluster = Cluster::with_members("crash-wal", 2);
    let old = cluster.leader().unwrap();
    let settings = json!({"synchronous_mode": "quorum", "maximum_wal_on_crash_recovery": "2MB"});
    assert_eq!(cluster.nodes[old].send("PATCH", "/config", &settings).code, 200);
    cluster.wait("a quorum standby", 30, || cluster.nodes[1 - old].get("/quorum").code == 200);
    cluster.nodes[old].sql("CREATE TABLE t AS SELECT generate_series(1, 100000)").unwrap();
    cluster.wait("the replay", 30, || cluster.nodes[1 - old].sql("SELECT FROM t LIMIT 1").is_ok());
    cluster.wait_cycles(old, 2);
    cluster.nodes[old].sql("INSERT INTO t VALUES (0)").unwrap();
    cluster.nodes[old].kill_postmaster();
    let new = cluster.wait_other_leader(old, 20);
    cluster.wait_streaming(1, 60);
    assert_eq!(cluster.nodes[new].sql("SELECT count(*) FROM t").unwrap(), "100001");
}

#[apply(system_test)]
#[also_on(Consul, Etcd2, Kubernetes, Raft, ZooKeeper)]
fn agent_and_postmaster_killed() {
    let mut cluster = Cluster::with_members("kill9", 3);
    let old = cluster.leader().unwrap();
    cluster.nodes[old].sql("CREATE TABLE t AS SELECT 1 AS x").unwrap();
    cluster.wait("the table everywhere", 20, || cluster.nodes.iter().all(|n| n.sql("SELECT x FROM t").is_ok()));
    cluster.nodes[old].kill_agent();
    cluster.nodes[old].kill_postmaster();
    let new = cluster.wait_other_leader(old, 60);
    cluster.nodes[new].sql("INSERT INTO t VALUES (2)").unwrap();
    cluster.wait_streaming(1, 40);

    // The killed member returns as a standby of the new leader.
    cluster.nodes[old].start();
    cluster.wait_streaming(2, 60);
    let node = &cluster.nodes[old];
    cluster.wait("the new row on the old primary", 20, || node.sql("SELECT count(*) FROM t").is_ok_and(|r| r == "2"));
    assert_eq!(cluster.writable(), [new]);
}

#[apply(system_test)]
fn a_killed_agent_leaves_postgresql_running_and_adopts_it_again() {
    let mut cluster = Cluster::with_members("adopt", 1);
    let before = cluster.nodes[0].postmaster().unwrap();
    cluster.nodes[0].kill_agent();
    assert!(cluster.nodes[0].is_writable());
    cluster.nodes[0].start();
    cluster.wait("the API to say primary", 30, || cluster.nodes[0].get("/primary").code == 200);
    assert_eq!(cluster.nodes[0].postmaster(), Some(before), "{}", cluster.logs());
}

#[apply(system_test)]
fn sigterm_stops_postgresql_and_hands_over() {
    let mut cluster = Cluster::with_members("term", 2);
    let old = cluster.leader().unwrap();
    assert_eq!(cluster.nodes[old].stop(), 0, "{}", cluster.logs());
    assert!(cluster.nodes[old].postmaster().is_none());
    let beside = format!(".{}.patroni.lock", cluster.nodes[old].name);
    assert!(!cluster.nodes[old].data_dir.with_file_name(beside).exists(), "a lock is left beside the data directory");
    let stopped = Instant::now();
    let new = cluster.wait_other_leader(old, 15);
    eprintln!("handed over {:?} after the agent had ended", stopped.elapsed());
    cluster.nodes[old].start();
    cluster.wait_streaming(1, 60);
    assert_eq!(cluster.writable(), [new]);
}

#[apply(system_test)]
fn the_api_stops_first_at_shutdown() {
    let mut cluster = Cluster::new("order");
    let hold = format!("sh -c 'while [ -e {}/hold ]; do sleep 0.1; done'", cluster.dir.display());
    cluster.add(super::harness::NodeOptions::new(0).with(json!({"postgresql": {"before_stop": hold}})));
    cluster.wait_leader(40);
    std::fs::write(cluster.dir.join("hold"), "").unwrap();
    cluster.nodes[0].agent.signal("TERM");
    cluster.wait("the API to be gone", 10, || cluster.nodes[0].get("/primary").code == 0);
    std::thread::sleep(Duration::from_secs(2));
    assert!(cluster.nodes[0].is_writable(), "the hook runs before the stop\n{}", cluster.logs());
    assert_eq!(cluster.leader(), Some(0), "the key is held as long as the server runs");
    std::fs::remove_file(cluster.dir.join("hold")).unwrap();
    assert_eq!(cluster.nodes[0].stop(), 0);
    assert!(cluster.nodes[0].postmaster().is_none());
    // If the DCS responds slowly, the key expires instead.
    cluster.wait("the key to be given up", 25, || cluster.key("leader").as_deref() == Some(""));
    let member = cluster.key("members/postgres-0").unwrap_or_default();
    assert!(member.is_empty() || member.contains("\"state\":\"stopped\""), "{}", cluster.logs());
}

#[apply(system_test)]
fn a_busy_backend_does_not_outlive_its_postmaster() {
    let cluster = Cluster::with_members("orphan", 1);
    let node = &cluster.nodes[0];
    node.sql("CREATE TABLE t(x int)").unwrap();
    let busy = "PGOPTIONS= PGPASSWORD=super psql -h 127.0.0.1 -U postgres -d postgres -p PORT \
         -c 'DO $$ BEGIN LOOP INSERT INTO t VALUES (1); COMMIT; END LOOP; END $$' >/dev/null 2>&1 & echo started";
    let (code, text) = shell(&cluster.dir, &busy.replace("PORT", &node.pg_port.to_string()));
    assert_eq!(code, 0, "{text}");
    let running = "SELECT pid FROM pg_stat_activity WHERE query LIKE 'DO %' AND state = 'active'";
    let mut backend = String::new();
    cluster.wait("a busy backend", 10, || {
        backend = node.sql(running).unwrap_or_default();
        !backend.is_empty()
    });
    node.kill_postmaster();
    cluster.wait("the server to take writes again", 30, || node.is_writable());
    // The process was killed but may not have been reaped yet.
    let stat = std::fs::read_to_string(format!("/proc/{backend}/stat")).unwrap_or_default();
    assert!(stat.is_empty() || stat.contains(") Z "), "{stat}{}", cluster.logs());
    assert!(node.log().contains("outlived their postmaster"), "{}", cluster.logs());
    assert_eq!(cluster.leader(), Some(0));
}

#[apply(system_test)]
fn a_primary_that_loses_its_control_file_is_replaced_and_can_be_reinitialized() {
    let cluster = Cluster::with_members("control", 2);
    let old = &cluster.nodes[0];
    std::fs::remove_file(old.data_dir.join("global/pg_control")).unwrap();
    assert!(old.sql("CHECKPOINT").is_err());
    assert_eq!(cluster.wait_other_leader(0, 60), 1);
    cluster.wait("the reinitialization", 30, || old.send("POST", "/reinitialize", &json!({})).code == 200);
    cluster.wait_streaming(1, 60);
}

#[apply(system_test)]
fn a_standby_connects_to_a_restarted_primary_without_waiting_for_its_retry_interval() {
    let cluster = Cluster::with_members("reconnect", 2);
    let (primary, standby) = (&cluster.nodes[0], &cluster.nodes[1]);
    let config = json!({"postgresql": {"parameters": {"wal_retrieve_retry_interval": "1h"}}});
    assert_eq!(primary.send("PATCH", "/config", &config).code, 200);
    cluster.wait("the setting", 30, || standby.sql("SHOW wal_retrieve_retry_interval").as_deref() == Ok("1h"));
    cluster.wait_cycles(1, 3);

    assert_eq!(primary.send("POST", "/restart", &json!({})).code, 200);
    cluster.wait("a write", 30, || primary.sql("CREATE TABLE restarted ()").is_ok());
    cluster.wait("replication after the restart", 60, || standby.sql("TABLE restarted").is_ok());

    cluster.wait_cycles(1, 2);
    let before = primary.postmaster();
    primary.kill_postmaster();
    cluster.wait("a write", 60, || primary.postmaster() != before && primary.sql("CREATE TABLE crashed ()").is_ok());
    cluster.wait("replication after the crash", 60, || standby.sql("TABLE crashed").is_ok());
}
