//! Manual operations in maintenance mode.

use super::adopt::foreign_data_dir;
use super::harness::{Cluster, Node, pg_bin, shell, wait_for};
use super::votes::quorum_cluster;
use serde_json::json;

pub fn pg_ctl(cluster: &Cluster, node: usize, action: &str) {
    let data = cluster.nodes[node].data_dir.display();
    let (code, text) = shell(&cluster.dir, &format!("{}/pg_ctl -D {data} -w {action}", pg_bin().display()));
    assert_eq!(code, 0, "{text}\n{}", cluster.logs());
}

fn resume(cluster: &Cluster) {
    let (code, text) = cluster.ctl(&["resume", "batman", "--wait"]);
    assert_eq!(code, 0, "{text}\n{}", cluster.logs());
}

fn pending_restart(node: &Node) -> bool {
    node.get("/patroni").json()["pending_restart"] == json!(true)
}

#[apply(system_test)]
fn explicit_requests_work_in_pause() {
    let cluster = Cluster::with_members("asked", 2);
    let leader = cluster.leader().unwrap();
    let replica = 1 - leader;
    cluster.pause();
    assert!(cluster.key("config").unwrap().contains("\"pause\":true"));
    for node in &cluster.nodes {
        cluster.wait("a line of the cycle", 10, || node.log().contains("PAUSE: no action. I am ("));
    }

    // Parameters: written and reloaded, no restart.
    let before: Vec<_> = cluster.nodes.iter().map(Node::postmaster).collect();
    let change = json!({"postgresql": {"parameters": {"work_mem": "5MB", "max_logical_replication_workers": 5}}});
    assert_eq!(cluster.nodes[leader].send("PATCH", "/config", &change).code, 200);
    for node in &cluster.nodes {
        cluster.wait("the parameter", 15, || node.sql("SHOW work_mem").is_ok_and(|v| v == "5MB"));
        cluster.wait("the pending restart", 15, || pending_restart(node));
    }
    (0..cluster.nodes.len()).for_each(|node| cluster.wait_cycles(node, 2));
    assert_eq!(cluster.nodes.iter().map(Node::postmaster).collect::<Vec<_>>(), before);

    // An immediate restart is allowed; a scheduled one is not.
    let reply = cluster.nodes[leader].send("POST", "/restart", &json!({}));
    assert_eq!(reply.code, 200, "{}\n{}", reply.body, cluster.logs());
    assert_eq!(cluster.nodes[leader].sql("SHOW max_logical_replication_workers"), Ok("5".to_owned()));
    assert_eq!(cluster.leader(), Some(leader));
    let later = json!({"schedule": "2099-01-01T00:00+00:00"});
    assert_eq!(cluster.nodes[leader].send("POST", "/restart", &later).code, 500);

    // A switchover needs a candidate.
    let from = cluster.nodes[leader].name.clone();
    assert_eq!(cluster.nodes[leader].send("POST", "/switchover", &json!({"leader": from})).code, 400);
    cluster.switch_over(leader, replica);
    assert_eq!(cluster.wait_leader(20), replica);
    cluster.wait_streaming(1, 60);

    // Reinitialize.
    std::fs::write(cluster.nodes[leader].data_dir.join("leftover"), "x").unwrap();
    let (code, text) = cluster.ctl(&["reinit", "batman", &from, "--force", "--wait"]);
    assert_eq!(code, 0, "{text}\n{}", cluster.logs());
    cluster.wait_streaming(1, 60);
    assert!(!cluster.nodes[leader].data_dir.join("leftover").exists());

    resume(&cluster);
    assert!(!cluster.key("config").unwrap().contains("pause"));
    assert_eq!(cluster.writable(), [replica]);
}

#[apply(system_test)]
fn what_is_done_by_hand_in_pause_is_respected() {
    let cluster = Cluster::with_members("byhand", 2);
    let old = cluster.leader().unwrap();
    let new = 1 - old;
    cluster.pause();

    // When the primary is stopped, its key is released, no member takes over and nothing is started.
    pg_ctl(&cluster, old, "-m fast stop");
    cluster.wait("the key to be given up", 15, || cluster.key("leader").as_deref() == Some(""));
    cluster.wait_cycles(old, 1);
    cluster.wait_cycles(new, 2);
    assert!(cluster.nodes[old].postmaster().is_none() && cluster.writable().is_empty(), "{}", cluster.logs());
    let status = cluster.nodes[old].get("/patroni").json();
    assert_eq!((&status["state"], &status["role"]), (&json!("stopped"), &json!("primary")), "{status}");

    // After a manual start, the member acquires the key again.
    pg_ctl(&cluster, old, "-l /dev/null start");
    cluster.wait("the key to be taken", 15, || cluster.leader() == Some(old));
    cluster.wait_streaming(1, 30);

    // Another member is promoted manually.
    pg_ctl(&cluster, old, "-m fast stop");
    cluster.wait("the key to be given up again", 15, || cluster.key("leader").as_deref() == Some(""));
    pg_ctl(&cluster, new, "promote");
    cluster.wait("the promoted one to lead", 15, || cluster.leader() == Some(new));
    cluster.wait("its API", 15, || cluster.nodes[new].get("/primary").code == 200);
    cluster.nodes[new].sql("CREATE TABLE t AS SELECT 1 AS x").unwrap();

    // A second primary keeps running without the key until maintenance mode ends.
    pg_ctl(&cluster, old, "-l /dev/null start");
    cluster.wait("two primaries", 15, || cluster.writable().len() == 2);
    cluster.nodes[old].sql("CREATE TABLE lost AS SELECT 1 AS x").unwrap();
    cluster.wait("the word about it", 15, || {
        cluster.nodes[old].log().contains("PAUSE: continue to run as primary without lock")
    });
    assert_eq!(cluster.nodes[old].get("/primary").code, 503);
    assert_eq!(cluster.leader(), Some(new));

    resume(&cluster);
    cluster.wait_streaming(1, 90);
    assert_eq!(cluster.writable(), [new]);
    cluster.wait("the new one's rows", 20, || cluster.nodes[old].sql("SELECT x FROM t") == Ok("1".to_owned()));
}

#[apply(system_test)]
fn another_database_put_in_place_in_pause_is_refused_after_it() {
    let mut cluster = Cluster::with_members("sysid", 2);
    let leader = cluster.leader().unwrap();
    let other = 1 - leader;
    cluster.pause();
    pg_ctl(&cluster, other, "-m fast stop");
    let data = cluster.nodes[other].data_dir.clone();
    std::fs::rename(&data, data.with_extension("away")).unwrap();
    foreign_data_dir(&cluster, other);
    cluster
        .wait("the warning", 15, || cluster.nodes[other].log().contains("system ID has changed while in paused mode"));
    resume(&cluster);
    let mut code = None;
    wait_for("the agent to end", 40, || {
        code = cluster.nodes[other].agent.ended();
        code.is_some()
    });
    assert_eq!(code, Some(1), "{}", cluster.logs());
    assert!(data.join("PG_VERSION").exists());
    assert_eq!(cluster.writable(), [leader]);
}

#[apply(system_test)]
fn a_failover_in_a_pause_waits_for_the_operator_and_keeps_the_rows_of_the_other_standby() {
    let mut cluster = quorum_cluster("strict-pause", 3);
    assert_eq!(cluster.nodes[0].send("PATCH", "/config", &json!({"strict_failover": true})).code, 200);
    cluster.pause();
    pg_ctl(&cluster, 1, "-m fast stop");
    cluster.nodes[0].sql("CREATE TABLE late AS SELECT generate_series(1, 100)").unwrap();
    cluster.nodes[0].kill_agent();
    pg_ctl(&cluster, 0, "-m immediate stop");
    pg_ctl(&cluster, 1, "-l /dev/null start");
    cluster.wait("the lock to expire", 60, || cluster.leader().is_none());
    cluster.wait_cycles(1, 2);

    let failover = ["failover", "batman", "--candidate", "postgres-1", "--force"];
    let (_, text) = cluster.ctl(&failover);
    assert!(text.contains("--primary-is-off") && cluster.writable().is_empty(), "{text}\n{}", cluster.logs());
    let (code, text) = cluster.ctl(&[&failover[..], &["--primary-is-off"]].concat());
    assert!(code == 0 && text.contains("Successfully"), "{text}\n{}", cluster.logs());
    assert_eq!(cluster.wait_leader(30), 1);
    // The commit needs the other standby.
    cluster.wait_streaming(1, 60);
    cluster.nodes[1].sql("INSERT INTO late VALUES (0)").unwrap();
    assert_eq!(cluster.nodes[1].sql("SELECT count(*) FROM late"), Ok("101".to_owned()), "{}", cluster.logs());
}
