//! DCS outages and recovery from them.

use super::clients::pgbench::Pgbench;
use super::harness::{Cluster, NodeOptions};
use serde_json::json;
use std::time::{Duration, Instant};

#[apply(system_test)]
fn the_primary_steps_down_before_its_lease_ends_and_comes_back() {
    let cluster = Cluster::with_members("lost", 2);
    let leader = cluster.leader().unwrap();
    let frozen = Instant::now();
    cluster.freeze_store();
    let after = cluster.wait_since(frozen, "the primary to be read-only", 20, || cluster.writable().is_empty());
    assert!(after < Duration::from_secs(20), "within the time to live, not {after:?}");
    eprintln!("read-only {after:?} after the store was gone (ttl 20 s)");
    cluster.wait("the API to say so", 10, || cluster.nodes.iter().all(|n| n.get("/primary").code == 503));
    // No member promotes in the meantime, and reads are served.
    std::thread::sleep(Duration::from_secs(5));
    assert_eq!(cluster.writable(), Vec::<usize>::new());
    cluster.wait("reads to be served", 20, || cluster.nodes.iter().all(|n| n.sql("SELECT 1").is_ok()));

    cluster.thaw_store();
    cluster.wait_leader(40);
    cluster.wait_streaming(1, 60);
    assert_eq!(cluster.writable().len(), 1, "first leader was {leader}");
}

#[apply(system_test)]
fn a_short_outage_changes_no_role() {
    let cluster = Cluster::with_members("blink", 2);
    let leader = cluster.leader().unwrap();
    let before = cluster.nodes[leader].postmaster();
    cluster.freeze_store();
    // Shorter than retry_timeout (3 s).
    std::thread::sleep(Duration::from_millis(1500));
    cluster.thaw_store();
    cluster.wait_cycles(leader, 2);
    assert_eq!(cluster.leader(), Some(leader));
    assert_eq!(cluster.nodes[leader].postmaster(), before, "{}", cluster.logs());
    assert_eq!(cluster.writable(), [leader]);
}

/// Its standbys report later positions than the one that it has read at the start of the cycle.
#[apply(system_test)]
#[needs(Etcd)]
fn a_busy_primary_in_quorum_mode_takes_its_lock_back() {
    let mut cluster = Cluster::new("busy");
    for number in 0..3 {
        cluster.add(NodeOptions::new(number).with(json!({"bootstrap": {"dcs": {"synchronous_mode": "quorum"}}})));
        cluster.wait_leader(40);
    }
    cluster.wait("the quorum", 60, || cluster.key("sync").is_some_and(|key| key.contains("postgres-1,postgres-2")));
    let primary = &cluster.nodes[0];
    primary.sql("CREATE TABLE t (n int)").unwrap();
    let mut load = Pgbench::start(&cluster, primary.pg_port, "postgres", 2, "INSERT INTO t VALUES (1);");
    cluster.wait("rows", 30, || primary.sql("SELECT count(*) > 100 FROM t").unwrap() == "t");
    let before = primary.postmaster();
    for _ in 0..5 {
        cluster.store.delete(&format!("/service/{}/leader", cluster.scope));
        cluster.wait_leader(40);
        assert_eq!(primary.postmaster(), before, "{}", cluster.logs());
        load.assert_running(&cluster);
    }
}

#[apply(system_test)]
#[needs(Full)]
fn the_api_of_a_primary_that_steps_down_reports_it_at_once() {
    let mut cluster = Cluster::new("lostapi");
    // The stop is slow but finishes in time, because the demotion begins 5 s before the lease expires.
    let slow = json!({"bootstrap": {"dcs": {"ttl": 30}}, "postgresql": {"before_stop": "sleep 5"}});
    cluster.add(NodeOptions::new(0).with(slow));
    cluster.wait_leader(40);
    let node = &cluster.nodes[0];
    cluster.wait("the API to show the leader", 10, || node.get("/primary").code == 200);
    cluster.freeze_store();
    cluster.wait("the demotion", 30, || node.log().contains("Demoting self (offline)"));
    let began = Instant::now();
    let late = cluster.wait_since(began, "the API to say so", 3, || node.get("/primary").code == 503);
    // This must not wait until the agent or the fence has stopped the server.
    assert!(late < Duration::from_secs(4), "{late:?}\n{}", cluster.logs());
    cluster.wait("the primary to be read-only", 20, || cluster.writable().is_empty());
    cluster.thaw_store();
}

/// Another member was the leader in the meantime. The DCS has no record of it and its server does not start, so only
/// its data directory shows the newer timeline.
#[apply(system_test)]
fn a_primary_whose_agent_comes_back_gives_way_to_a_newer_timeline_on_a_disk() {
    let mut cluster = Cluster::new("newer");
    // With WAL after the fork, the old primary would keep its data. The background writer logs a record within 15 s of the
    // last commit, but only this delay keeps it from sleeping until after the promotion.
    let parameters = json!({"bgwriter_delay": "10ms", "autovacuum": "off"});
    for number in 0..2 {
        // The guard would stop a primary whose agent has died.
        let config = json!({"watchdog": {"mode": "off"}, "postgresql": {"parameters": parameters}});
        cluster.add(NodeOptions::new(number).with(config));
        if number == 0 {
            cluster.wait_leader(40);
        }
    }
    cluster.wait_streaming(1, 60);
    let old = cluster.leader().unwrap();
    let new = 1 - old;
    cluster.nodes[old].sql("CREATE TABLE t AS SELECT 1 AS x").unwrap();
    cluster.wait("the table on the standby", 15, || cluster.nodes[new].sql("SELECT x FROM t").is_ok());
    cluster.nodes[old].kill_agent();
    assert_eq!(cluster.wait_other_leader(old, 60), new);
    cluster.nodes[new].sql("INSERT INTO t VALUES (2)").unwrap();
    cluster.nodes[new].kill_agent();
    cluster.nodes[new].kill_postmaster();
    cluster.store.delete("/");
    let broken = cluster.nodes[new].data_dir.join("postgresql.base.conf");
    let intact = std::fs::read_to_string(&broken).unwrap();
    std::fs::write(&broken, format!("{intact}\nwork_mem = 'nonsense'\n")).unwrap();

    cluster.nodes[new].start();
    let reported = || cluster.nodes[new].get("/patroni").json()["newest_timeline"].clone();
    cluster.wait("the newest timeline to be published", 20, || reported() == 2);
    cluster.wait("the member key", 20, || {
        cluster.key(&format!("members/{}", cluster.nodes[new].name)) != Some(String::new())
    });
    assert!(cluster.nodes[old].is_writable(), "it must still be running");
    cluster.nodes[old].start();
    cluster.wait("the old primary to step down", 20, || {
        cluster.nodes[old].sql("SELECT pg_is_in_recovery()") == Ok("t".to_owned())
    });
    let behind = format!("My timeline 1 is behind timeline 2 of {}", cluster.nodes[new].name);
    assert!(cluster.nodes[old].log().contains(&behind), "{}", cluster.logs());
    // The old primary leaves the leader lock to the other member, whose server is still within its start timeout.
    cluster.wait_cycles(old, 2);
    assert_eq!((cluster.leader(), cluster.writable()), (None, Vec::new()), "{}", cluster.logs());

    std::fs::write(&broken, intact).unwrap();
    assert_eq!(cluster.wait_leader(60), new);
    cluster.wait_streaming(1, 60);
    for node in &cluster.nodes {
        cluster.wait("both rows everywhere", 20, || node.sql("SELECT sum(x) FROM t") == Ok("3".to_owned()));
    }
    cluster.wait("one timeline everywhere", 20, || {
        cluster.nodes.iter().map(|n| n.get("/patroni").json()["timeline"].clone()).eq([3, 3])
    });
}

#[apply(system_test)]
#[needs(Etcd)]
fn a_stale_standby_that_wins_in_an_empty_store_costs_no_member_its_commits() {
    let mut cluster = Cluster::with_members("stale", 2);
    assert_eq!(cluster.nodes[1].stop(), 0);
    cluster.nodes[0].sql("CREATE TABLE t AS SELECT 1 AS x").unwrap();
    assert_eq!(cluster.nodes[0].stop(), 0);
    cluster.store.delete("/");
    cluster.nodes[1].start();
    assert_eq!(cluster.wait_leader(60), 1);

    cluster.nodes[0].start();
    let kept = &cluster.nodes[0];
    cluster.wait("the advice", 60, || kept.log().contains("`patronictl failover --candidate postgres-0` continues"));
    cluster.wait("the row", 60, || kept.sql("SELECT x FROM t").as_deref() == Ok("1"));
    cluster.wait_running();
    cluster.ctl(&["failover", "--candidate", "postgres-0", "--force"]);
    assert_eq!(cluster.wait_other_leader(1, 60), 0);
    cluster.wait("the row on the other member", 90, || cluster.nodes[1].sql("SELECT x FROM t").as_deref() == Ok("1"));
}
