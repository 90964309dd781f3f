//! The WAL positions that standbys report in an election, which can begin a few milliseconds after the last commit.

use super::harness::{Cluster, Node, kill};
use crate::common::process::Program;
use serde_json::json;
use std::process::Command;

/// `postgres-0` is the primary, and a commit needs one standby.
pub fn quorum_cluster(test: &str, count: usize) -> Cluster {
    let cluster = Cluster::with_members(test, count);
    let config = json!({"synchronous_mode": "quorum", "synchronous_mode_strict": true});
    cluster.nodes[0].sql("CREATE TABLE t (lsn pg_lsn)").unwrap();
    assert_eq!(cluster.nodes[0].send("PATCH", "/config", &config).code, 200);
    cluster.wait("the quorum", 30, || {
        let listed = cluster.nodes[0].sql("SELECT count(*) + 1 FROM pg_stat_replication WHERE sync_state = 'quorum'");
        listed == Ok(count.to_string()) && cluster.nodes[1..].iter().all(|node| node.get("/quorum").code == 200)
    });
    cluster
}

/// Commits a row, and returns the WAL position before it.
fn commit(primary: &Node) -> u64 {
    let insert = "INSERT INTO t VALUES (pg_current_wal_insert_lsn()) RETURNING lsn - '0/0'";
    primary.sql(insert).unwrap().parse().unwrap()
}

/// Stops the backend that runs the agent's status query. Replication continues.
fn block_status_query(cluster: &Cluster, node: &Node) -> u32 {
    let mut pid = None;
    cluster.wait("the agent's session", 30, || {
        let found = node.sql("SELECT pid FROM pg_stat_activity WHERE application_name = 'Patroni heartbeat'");
        pid = found.unwrap().parse().ok();
        pid.is_some()
    });
    kill("STOP", pid.unwrap());
    pid.unwrap()
}

#[apply(system_test)]
fn a_standby_reports_a_position_that_includes_the_last_commit_or_none() {
    let cluster = quorum_cluster("votes-position", 2);
    let (primary, standby) = (&cluster.nodes[0], &cluster.nodes[1]);
    let reports_a_commit = || {
        let before = commit(primary);
        let reported = standby.poll()["xlog"]["received_location"].as_u64();
        assert!(reported.is_none_or(|reported| reported > before), "{reported:?} <= {before}");
        reported.is_some()
    };
    for _ in 0..3 {
        let backend = block_status_query(&cluster, standby);
        reports_a_commit();
        kill("CONT", backend);
        for _ in 0..3 {
            // A health check fills the cache.
            cluster.wait("a position", 30, || standby.get("/replica").code == 200 && reports_a_commit());
        }
    }
}

#[apply(system_test)]
fn an_agent_with_a_blocked_main_thread_does_not_report_the_position_of_its_last_cycle() {
    let cluster = quorum_cluster("votes-agent", 2);
    let (standby, trace) = (&cluster.nodes[1], cluster.dir.join("strace.out"));
    let mut strace = Command::new("strace");
    strace.args(["-e", "trace=/epoll_p?wait", "-e", "inject=/epoll_p?wait:delay_enter=300000000", "-p"]);
    strace.arg(standby.agent.pid().to_string());
    let _strace = Program::start(strace, &trace);
    cluster.wait("the blocked thread", 30, || std::fs::read_to_string(&trace).unwrap().contains("wait("));
    let status = standby.poll();
    assert!(status["state"] == "unknown" && status["xlog"].is_null(), "{status}");
    assert_eq!(standby.get("/replica").code, 200);
}

#[apply(system_test)]
#[needs(Etcd)]
fn a_slow_standby_does_not_vote_for_a_candidate_that_lacks_its_commits() {
    // Another DCS can store more than the lock in the leader key, which the test deletes.
    let mut cluster = quorum_cluster("votes-failover", 3);
    let sender = cluster.nodes[0].sql("SELECT pid FROM pg_stat_replication WHERE application_name = 'postgres-2'");
    let sender = sender.unwrap().parse().unwrap();
    // No cycle may publish the commit or find the blocked query before the election.
    let config = json!({"ttl": 60, "loop_wait": 20});
    assert_eq!(cluster.nodes[0].send("PATCH", "/config", &config).code, 200);
    std::thread::sleep(std::time::Duration::from_secs(5));
    cluster.nodes[0].agent.signal("STOP");
    kill("STOP", sender);
    let backend = block_status_query(&cluster, &cluster.nodes[1]);
    commit(&cluster.nodes[0]);
    cluster.nodes[0].kill_postmaster();
    kill("KILL", sender);
    cluster.nodes[0].kill_agent();
    cluster.store.delete(&format!("/service/{}/leader", cluster.scope));

    cluster.wait("a new leader", 90, || cluster.leader().is_some_and(|leader| leader != 0));
    kill("CONT", backend);
    let new = cluster.wait_other_leader(0, 60);
    assert_eq!(cluster.nodes[new].sql("SELECT count(*) FROM t").as_deref(), Ok("1"), "{}", cluster.logs());
}
