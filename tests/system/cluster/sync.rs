//! Synchronous replication: acknowledged commits survive a failover.

use super::harness::{Cluster, Node};
use serde_json::json;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// Inserts rows until `stop` is set, and counts the acknowledged ones.
fn write_rows(node: &Node, stop: &AtomicBool, acknowledged: &AtomicU64) {
    while !stop.load(Ordering::Relaxed) {
        let next = acknowledged.load(Ordering::Relaxed) + 1;
        match node.sql(&format!("INSERT INTO acknowledged VALUES ({next})")) {
            Ok(said) if said.is_empty() => acknowledged.store(next, Ordering::Relaxed),
            // A warning means that no standby confirmed the commit.
            Ok(_) | Err(_) => return,
        }
    }
}

/// Kills the primary and its agent while a client writes. Every acknowledged row must be on the new primary.
fn nothing_is_lost(test: &str, mode: serde_json::Value) {
    let mut cluster = Cluster::with_members(test, 3);
    let old = cluster.leader().unwrap();
    let config = json!({"synchronous_mode": mode, "maximum_lag_on_failover": 1_048_576});
    assert_eq!(cluster.nodes[old].send("PATCH", "/config", &config).code, 200);
    cluster.wait("a synchronous standby in the key", 30, || {
        cluster.key("sync").unwrap_or_default().contains("\"sync_standby\":\"postgres-")
    });
    cluster.nodes[old].sql("CREATE TABLE acknowledged (n bigint)").unwrap();
    let (stop, acknowledged) = (AtomicBool::new(false), AtomicU64::new(0));
    std::thread::scope(|scope| {
        let (node, stop, acknowledged) = (&cluster.nodes[old], &stop, &acknowledged);
        scope.spawn(|| write_rows(node, stop, acknowledged));
        cluster.wait("some rows", 20, || acknowledged.load(Ordering::Relaxed) > 20);
        node.kill_postmaster();
        node.agent.signal("KILL");
        stop.store(true, Ordering::Relaxed);
    });
    let acknowledged = acknowledged.load(Ordering::Relaxed);
    let new = cluster.wait_other_leader(old, 60);
    let count = format!("SELECT count(DISTINCT n) FROM acknowledged WHERE n <= {acknowledged}");
    assert_eq!(cluster.nodes[new].sql(&count), Ok(acknowledged.to_string()), "{}", cluster.logs());
    cluster.nodes[old].start();
    cluster.wait("the key of the new primary with a standby", 40, || {
        let key = cluster.key("sync").unwrap_or_default();
        key.contains(&format!("\"leader\":\"{}\"", cluster.nodes[new].name)) && key.contains("\"sync_standby\":\"")
    });
    assert_eq!(cluster.writable(), [new]);
    let start = |node: &Node| node.get("/patroni").json()["timeline_start"].clone();
    cluster.wait("the same start of the timeline on all members", 60, || {
        let first = start(&cluster.nodes[new]);
        first["crc"].is_u64() && cluster.nodes.iter().all(|node| start(node) == first)
    });
}

#[apply(system_test)]
fn no_acknowledged_row_is_lost_by_priority() {
    nothing_is_lost("sync", json!(true));
}

#[apply(system_test)]
fn no_acknowledged_row_is_lost_with_a_quorum() {
    nothing_is_lost("quorum", json!("quorum"));
}
