//! `short_leases` takes effect only while all members support it.

use super::harness::{Cluster, NodeOptions};
use crate::common::installed::python_bin;
use serde_json::json;

/// The remaining time of the first member's lease, in seconds.
fn lease(cluster: &Cluster) -> f64 {
    let metrics = cluster.nodes[0].get("/metrics").body;
    let line = metrics.lines().find(|line| line.starts_with("patroni_leader_lease_seconds"));
    line.and_then(|line| line.rsplit(' ').next()?.parse().ok()).unwrap_or_default()
}

#[apply(system_test)]
#[needs(Etcd3, Python)]
fn a_python_member_brings_the_default_bounds_back() {
    let bin = python_bin();
    let mut cluster = Cluster::new("short-leases");
    cluster.add(NodeOptions::new(0));
    cluster.wait_leader(40);
    let postmaster = cluster.nodes[0].postmaster();
    // Long enough for a busy machine.
    let timing = json!({"short_leases": true, "ttl": 9, "loop_wait": 1, "retry_timeout": 4});
    cluster.wait("the change", 30, || cluster.nodes[0].send("PATCH", "/config", &timing).code == 200);
    cluster.wait("a short lease", 30, || (1.0..=9.0).contains(&lease(&cluster)));

    let mut options = NodeOptions::new(1);
    options.program = Some(bin.join("patroni"));
    cluster.add(options);
    cluster.wait("the default lease", 60, || lease(&cluster) > 15.0);
    let reason = "Short leases are not in force, ttl is 20: member postgres-1 does not support them";
    cluster.wait("the reason", 10, || cluster.nodes[0].log().contains(reason));
    cluster.wait_streaming(1, 60);

    cluster.nodes[1].stop();
    cluster.wait("a short lease again", 60, || (1.0..=9.0).contains(&lease(&cluster)));
    assert!(cluster.writable() == [0] && cluster.nodes[0].postmaster() == postmaster, "{}", cluster.logs());
}
