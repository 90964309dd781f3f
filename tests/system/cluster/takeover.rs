//! What happens between taking the lock and the promotion: votes, and the limits of `restore_command`.

use super::harness::{Cluster, NodeOptions, shell};
use super::votes::quorum_cluster;
use crate::common::process::kill;
use serde_json::json;

#[apply(system_test)]
#[needs(Etcd)]
fn a_voter_whose_replay_is_paused_stops_confirming_before_the_promotion() {
    let mut cluster = quorum_cluster("takeover-detach", 3);
    cluster.nodes[2].sql("SELECT pg_wal_replay_pause()").unwrap();
    cluster.nodes[0].sql("INSERT INTO t VALUES ('0/1')").unwrap();
    let received = "SELECT count(*) FROM pg_stat_replication WHERE flush_lsn = pg_current_wal_flush_lsn()";
    cluster.wait("equal positions", 30, || cluster.nodes[0].sql(received).as_deref() == Ok("2"));
    // In maintenance mode no guard is armed, so this primary outlives its agent.
    cluster.pause();
    (1..3).for_each(|standby| cluster.wait_cycles(standby, 2));
    cluster.nodes[0].kill_agent();
    cluster.store.delete(&format!("/service/{}/leader", cluster.scope));
    assert_eq!(cluster.nodes[1].send("PATCH", "/config", &json!({"pause": null})).code, 200);

    let is_promoted = |node: usize| cluster.nodes[node].sql("SELECT pg_is_in_recovery()").as_deref() == Ok("f");
    cluster.wait("a promotion", 90, || is_promoted(1) || is_promoted(2));
    assert!(cluster.nodes.iter().any(|node| node.log().contains("Voting for")), "{}", cluster.logs());
    let standbys = || cluster.nodes[0].sql("SELECT count(*) FROM pg_stat_replication");
    cluster.wait("the former primary to have no standby", 10, || standbys().as_deref() == Ok("0"));
}

#[apply(system_test)]
fn a_failover_neither_follows_a_test_restore_nor_waits_for_a_dead_archive() {
    let mut cluster = Cluster::new("takeover-archive");
    let dir = cluster.dir.clone();
    let restore = format!("test ! -e {0}/down || sleep 1000; cp {0}/archive/%f %p", dir.display());
    let config = json!({"postgresql": {"recovery_conf": {"restore_command": restore}}});
    assert_eq!(shell(&dir, "mkdir archive").0, 0);
    cluster.add(NodeOptions::new(0).with(config.clone()));
    cluster.wait_leader(40);
    // The former primary attaches before this promotion, as it can on a busy machine.
    cluster.add(NodeOptions::new(1).with(config).with(json!({"postgresql": {"pre_promote": "sleep 5"}})));
    cluster.wait_streaming(1, 60);
    cluster.wait_running();
    let position = cluster.nodes[0].sql("SELECT pg_current_wal_lsn()").unwrap();
    assert_eq!(shell(&dir, &format!("printf '1\\t{position}\\tdrill\\n' > archive/00000002.history")).0, 0);
    cluster.nodes[0].sql("CREATE TABLE t AS SELECT 1 AS i").unwrap();
    let timeline = |node: usize| cluster.nodes[node].get("/patroni").json()["timeline"].as_u64();

    cluster.switch_over(0, 1);
    cluster.wait_streaming(1, 60);
    assert_eq!((timeline(1), cluster.nodes[1].sql("SELECT i FROM t").as_deref()), (Some(3), Ok("1")));

    assert_eq!(shell(&dir, "touch down").0, 0);
    assert_eq!(cluster.nodes[1].stop(), 0);
    assert_eq!(cluster.wait_other_leader(1, 60), 0);
    assert_eq!(cluster.nodes[0].sql("SELECT i FROM t").as_deref(), Ok("1"));
    assert!(cluster.nodes[0].log().contains("Ended restore_command"), "{}", cluster.logs());
}

/// Node 1 holds the lock, and its promotion waits for the suspended startup process.
fn suspend_promotion(test: &str) -> (Cluster, u32) {
    let mut cluster = Cluster::new(test);
    // A slow `pre_promote` keeps the new agent from requesting the promotion again.
    let script = format!("sh -c 'test ! -e {}/slow || sleep 120'", cluster.dir.display());
    cluster.add(NodeOptions::new(0));
    cluster.wait_leader(40);
    cluster.add(NodeOptions::new(1).with(json!({"postgresql": {"pre_promote": script}})));
    cluster.wait_streaming(1, 60);
    let startup = cluster.nodes[1].sql("SELECT pid FROM pg_stat_activity WHERE backend_type = 'startup'");
    let startup = startup.unwrap().parse().unwrap();
    kill("STOP", startup);
    assert_eq!(cluster.nodes[0].stop(), 0);
    cluster.wait("the slow promotion", 60, || cluster.nodes[1].log().contains("after the promotion began"));
    (cluster, startup)
}

/// Does what the startup process does when it reads the request.
fn remove_promote_file(cluster: &Cluster) {
    std::fs::remove_file(cluster.nodes[1].data_dir.join("promote")).unwrap();
}

fn restart_agent_in_promotion(cluster: &mut Cluster) {
    cluster.nodes[1].kill_agent();
    assert_eq!(shell(&cluster.dir, "touch slow").0, 0);
    cluster.nodes[1].start();
    cluster.wait_cycles(1, 2);
}

#[apply(system_test)]
#[needs(Etcd)]
fn a_promotion_of_the_previous_agent_is_stopped_before_the_lease_expires() {
    let (mut cluster, _) = suspend_promotion("takeover-adopted");
    remove_promote_file(&cluster);
    restart_agent_in_promotion(&mut cluster);
    cluster.freeze_store();
    cluster.wait("the fence", 60, || cluster.nodes[1].log().contains("PostgreSQL was stopped by the fence"));
    assert!(!cluster.nodes[1].accepts_login(), "{}", cluster.logs());
    cluster.thaw_store();
}

#[apply(system_test)]
fn a_promotion_of_the_previous_agent_completes_under_the_lock() {
    let (mut cluster, startup) = suspend_promotion("takeover-continued");
    restart_agent_in_promotion(&mut cluster);
    let node = &cluster.nodes[1];
    let postmaster = node.postmaster();
    kill("CONT", startup);
    assert_eq!(cluster.wait_other_leader(0, 60), 1);
    assert_eq!((node.postmaster(), node.get("/patroni").json()["timeline"].as_u64()), (postmaster, Some(2)));
}

/// PostgreSQL has removed `standby.signal` when it runs `recovery_end_command`.
#[apply(system_test)]
fn a_new_agent_waits_for_the_last_steps_of_a_promotion() {
    let waits = "touch ../promoting; timeout 120 sh -c 'while test -e ../promoting; do sleep 0.05; done'";
    let mut cluster = Cluster::new("takeover-last-steps");
    cluster.add(NodeOptions::new(0));
    cluster.wait_leader(40);
    cluster.add(NodeOptions::new(1).with(json!({"postgresql": {"recovery_conf": {"recovery_end_command": waits}}})));
    cluster.wait_streaming(1, 60);
    assert_eq!(cluster.nodes[0].stop(), 0);
    let flag = cluster.nodes[1].data_dir.with_file_name("promoting");
    cluster.wait("the slow promotion", 60, || flag.exists());
    cluster.nodes[1].kill_agent();
    cluster.nodes[1].start();
    cluster.wait_cycles(1, 3);
    std::fs::remove_file(flag).unwrap();
    assert_eq!(cluster.wait_other_leader(0, 60), 1);
    let timelines: serde_json::Value = serde_json::from_str(&cluster.key("timeline").unwrap()).unwrap();
    assert_eq!(timelines["reserved"], 2, "{timelines}");
}

#[apply(system_test)]
fn a_new_agent_repeats_a_promotion_that_postgres_has_forgotten() {
    let (mut cluster, startup) = suspend_promotion("takeover-forgotten");
    remove_promote_file(&cluster);
    let node = &mut cluster.nodes[1];
    node.kill_agent();
    let checkpointer = node.sql("SELECT pid FROM pg_stat_activity WHERE backend_type = 'checkpointer'");
    kill("KILL", checkpointer.unwrap().parse().unwrap());
    kill("CONT", startup);
    let new_startup = || cluster.nodes[1].sql("SELECT pid FROM pg_stat_activity WHERE backend_type = 'startup'");
    cluster.wait("the restart of recovery", 60, || new_startup().is_ok_and(|pid| pid != startup.to_string()));
    cluster.nodes[1].start();
    assert_eq!(cluster.wait_other_leader(0, 60), 1);
}

#[apply(system_test)]
fn a_recovery_target_in_a_restored_data_directory_is_not_dropped() {
    let mut cluster = Cluster::with_members("takeover-target", 1);
    assert_eq!(cluster.nodes[0].stop(), 0);
    let data_dir = cluster.nodes[0].data_dir.clone();
    let restore = "echo \"recovery_target_name = 'good'\" >> postgresql.auto.conf && touch recovery.signal";
    assert_eq!(shell(&data_dir, restore).0, 0);
    cluster.nodes[0].start();
    cluster.wait("the warning", 30, || cluster.nodes[0].log().contains("recovery_target_name = 'good'"));
    cluster.wait_cycles(0, 2);
    let settings = || std::fs::read_to_string(data_dir.join("postgresql.auto.conf")).unwrap();
    assert!(cluster.nodes[0].postmaster().is_none() && settings().contains("good"), "{}", cluster.logs());

    std::fs::remove_file(data_dir.join("recovery.signal")).unwrap();
    cluster.wait_leader(60);
    assert!(!settings().contains("recovery_target"));
}

#[apply(system_test)]
fn a_damaged_segment_in_the_archive_does_not_stop_a_promotion() {
    let mut cluster = Cluster::new("takeover-truncated");
    let dir = cluster.dir.clone();
    let config =
        json!({"postgresql": {"recovery_conf": {"restore_command": format!("cp {}/archive/%f %p", dir.display())}}});
    assert_eq!(shell(&dir, "mkdir archive").0, 0);
    for number in 0..2 {
        cluster.add(NodeOptions::new(number).with(config.clone()));
        cluster.wait_leader(40);
    }
    cluster.wait_streaming(1, 60);
    cluster.nodes[0].sql("CREATE TABLE t AS SELECT 1 AS i").unwrap();
    cluster.wait("the row", 30, || cluster.nodes[1].sql("TABLE t").is_ok());
    let segment = cluster.nodes[0].sql("SELECT pg_walfile_name(pg_current_wal_lsn())").unwrap();
    let source = cluster.nodes[0].data_dir.join("pg_wal").join(&segment);
    assert_eq!(shell(&dir, &format!("head -c 16384 {} > archive/{segment}", source.display())).0, 0);

    let receiver = cluster.nodes[1].sql("SELECT pid FROM pg_stat_wal_receiver").unwrap();
    super::harness::kill("TERM", receiver.parse().unwrap());
    cluster
        .wait("the fetch", 30, || cluster.nodes[1].log().contains("has the wrong size, so it is treated as missing"));
    cluster.wait_streaming(1, 60);
    assert_eq!(shell(&dir, &format!("head -c 16M /dev/urandom > new && mv new archive/{segment}")).0, 0);

    assert_eq!(cluster.nodes[0].stop(), 0);
    assert_eq!(cluster.wait_other_leader(0, 60), 1);
    assert_eq!(cluster.nodes[1].sql("TABLE t").as_deref(), Ok("1"));
    let log = cluster.nodes[1].log();
    assert!(log.contains("differs from valid WAL") && !log.contains("restored log file"), "{log}");
}

#[apply(system_test)]
fn a_standby_that_is_promoted_beside_the_primary_is_rewound() {
    let cluster = Cluster::with_members("takeover-stray", 2);
    // This keeps the first checkpoint on the new timeline from ending before the agent stops the server.
    let checkpointer = "SELECT pid FROM pg_stat_activity WHERE backend_type = 'checkpointer'";
    let checkpointer = cluster.nodes[1].sql(checkpointer).unwrap().parse().unwrap();
    super::harness::kill("STOP", checkpointer);
    cluster.nodes[1].sql("SELECT pg_promote(false)").unwrap();
    let has_logged = |text| cluster.nodes[1].log().contains(text);
    // A cycle in the middle of the promotion finds a standby without `standby.signal`, and restarts it cleanly.
    let restarts = || has_logged("changing primary_conninfo and restarting") && has_logged("fast shutdown request");
    cluster.wait("the stop", 90, || restarts() || has_logged("running pg_rewind from"));
    if restarts() && std::path::Path::new(&format!("/proc/{checkpointer}")).exists() {
        super::harness::kill("CONT", checkpointer);
    }
    cluster.wait("the rewind", 90, || has_logged("running pg_rewind from"));
    cluster.nodes[0].sql("CREATE TABLE t AS SELECT 1 AS i").unwrap();
    cluster.wait("the row", 60, || cluster.nodes[1].sql("TABLE t").as_deref() == Ok("1"));
    // The primary has led throughout, as the notes show once the members have exchanged them.
    cluster.wait("no incident", 30, || cluster.nodes[1].get("/incidents").json()["incidents"] == json!([]));
}
