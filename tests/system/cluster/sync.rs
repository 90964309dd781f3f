//! Synchronous replication: acknowledged commits survive a failover.

use super::harness::{Cluster, Node};
use crate::common::writers::{WriterOptions, Writers, missing};
use serde_json::json;
use std::time::Duration;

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
    let mut writers = Writers::start([cluster.nodes[old].pg_port], WriterOptions::new("acknowledged", Duration::ZERO));
    cluster.wait("some rows", 20, || writers.acknowledged().len() > 20);
    cluster.nodes[old].kill_postmaster();
    cluster.nodes[old].agent.signal("KILL");
    writers.stop();
    let new = cluster.wait_other_leader(old, 60);
    let found = cluster.nodes[new].sql("SELECT n FROM acknowledged");
    assert_eq!(found.map(|found| missing(&writers.acknowledged(), &found)), Ok(Vec::new()), "{}", cluster.logs());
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
