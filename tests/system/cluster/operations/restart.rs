//! `patronictl restart --rolling`.

use super::{fails_with, in_background, postmasters, record, succeeds, wait_in_service};
use crate::cluster::harness::{Cluster, NodeOptions};
use serde_json::json;

const ROLLING: [&str; 4] = ["restart", "batman", "--rolling", "--force"];

fn set(cluster: &Cluster, parameters: &serde_json::Value) {
    let patch = json!({"postgresql": {"parameters": parameters}});
    assert_eq!(cluster.nodes[0].send("PATCH", "/config", &patch).code, 200);
    let is_pending = |node: &crate::cluster::harness::Node| {
        cluster.key(&format!("members/{}", node.name)).is_some_and(|key| key.contains("pending_restart"))
    };
    cluster.wait("pending restarts", 30, || cluster.nodes.iter().all(is_pending));
}

#[apply(system_test)]
fn a_rolling_restart_continues_without_patronictl_an_agent_and_the_dcs() {
    let mut cluster = Cluster::with_members("rolling", 3);
    // The hook makes a turn long enough to interrupt it.
    let patch = json!({"synchronous_mode": true, "postgresql": {"before_stop": "sleep 3"}});
    assert_eq!(cluster.nodes[0].send("PATCH", "/config", &patch).code, 200);
    cluster.wait("a synchronous standby", 30, || {
        cluster.key("sync").is_some_and(|key| key.contains("\"sync_standby\":\"p"))
    });
    wait_in_service(&cluster);
    let before = postmasters(&cluster);
    let patronictl = in_background(&cluster, &ROLLING);
    cluster.wait("the second turn", 60, || record(&cluster)["done"].as_u64() >= Some(1));
    drop(patronictl);
    let second = record(&cluster)["turns"][1]["member"].clone();
    let second = cluster.nodes.iter().position(|node| second == node.name).unwrap();
    cluster.nodes[second].kill_agent();
    fails_with(&cluster, &ROLLING, &["another operation is under way (rolling restart: restarting"]);
    assert!(succeeds(&cluster, &["list"]).contains(" Operation: rolling restart: restarting postgres-"));
    cluster.kill_store();
    cluster.store.start_again();
    cluster.nodes[second].start();
    cluster.wait("the DCS", 30, || !record(&cluster).is_null());
    assert!(succeeds(&cluster, &["operation", "--wait"]).contains("rolling restart: done"));
    assert!(postmasters(&cluster).iter().zip(before).all(|(now, before)| now.is_some() && *now != before));
    assert_ne!(cluster.wait_leader(30), 0);
    cluster.wait_streaming(2, 30);
}

#[apply(system_test)]
fn a_lowered_limit_restarts_the_primary_first_and_a_failure_ends_the_restart() {
    let cluster = Cluster::with_members("rolling-limits", 2);
    let pending = [&ROLLING[..], &["--pending"]].concat();
    let before = postmasters(&cluster);
    succeeds(&cluster, &pending);
    assert_eq!(postmasters(&cluster), before, "no restart is pending");

    set(&cluster, &json!({"max_connections": 60, "max_worker_processes": 9}));
    succeeds(&cluster, &pending);
    for node in &cluster.nodes {
        let limits = node.sql("SELECT current_setting('max_connections'), current_setting('max_worker_processes')");
        assert_eq!(limits.as_deref(), Ok("60|9"), "{}", cluster.logs());
    }
    assert_eq!(cluster.leader(), Some(0));

    let primary = cluster.nodes[0].postmaster();
    set(&cluster, &json!({"shared_preload_libraries": "missing"}));
    wait_in_service(&cluster);
    fails_with(&cluster, &ROLLING, &["failed: PostgreSQL on postgres-1 does not start", "missing"]);
    assert_eq!((cluster.nodes[0].postmaster(), cluster.writable()), (primary, vec![0]));
    fails_with(&cluster, &ROLLING, &["postgres-1 is not running or not streaming"]);
}

#[apply(system_test)]
#[needs(Python, NotRaft)]
fn an_operation_is_refused_if_a_member_runs_python_patroni() {
    let bin = crate::common::installed::python_bin();
    let mut cluster = Cluster::with_members("rolling-python", 1);
    cluster.add(NodeOptions { program: Some(bin.join("patroni")), ..NodeOptions::new(1) });
    wait_in_service(&cluster);
    fails_with(&cluster, &ROLLING, &["postgres-1 cannot take part"]);
    assert!(record(&cluster).is_null());
}
