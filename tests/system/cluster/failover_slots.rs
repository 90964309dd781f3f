//! The logical failover slots that PostgreSQL 17 and later synchronize natively.

use super::harness::{Cluster, NodeOptions};
use serde_json::json;

#[apply(system_test)]
#[needs(FailoverSlots)]
#[also_on(Postgres18)]
fn a_failover_slot_follows_a_switchover() {
    let mut cluster = Cluster::new("failover-slots");
    let parameters =
        json!({"wal_level": "logical", "hot_standby_feedback": "on", "wal_receiver_status_interval": "1s"});
    let dcs = json!({
        "synchronous_mode": true,
        "manage_synchronized_standby_slots": true,
        "postgresql": {"parameters": parameters},
    });
    let options = |number| NodeOptions::new(number).with(json!({"bootstrap": {"dcs": dcs}}));
    cluster.add(options(0));
    cluster.wait_leader(40);
    cluster.add(options(1));
    let wait_for_result = |node: usize, sql: &str, wanted: &str| {
        cluster.wait(sql, 60, || cluster.nodes[node].sql(sql).is_ok_and(|response| response == wanted));
    };
    let synchronize = |primary: usize, standby: usize| {
        wait_for_result(primary, "SHOW synchronized_standby_slots", &format!("postgres_{standby}"));
        let synced = "SELECT synced AND NOT temporary FROM pg_replication_slots WHERE slot_name = 'reader'";
        cluster.wait("the slot on the standby", 60, || {
            // The standby keeps its copy only once the slot has passed what the standby no longer has.
            let read = "SELECT pg_replication_slot_advance('reader', pg_log_standby_snapshot())";
            let _retried = cluster.nodes[primary].sql("CHECKPOINT").and(cluster.nodes[primary].sql(read));
            let _retried = cluster.nodes[standby].sql("SELECT pg_sync_replication_slots()");
            cluster.nodes[standby].sql(synced).is_ok_and(|response| response == "t")
        });
    };
    cluster.wait_streaming(1, 60);
    cluster.nodes[0]
        .sql("SELECT pg_create_logical_replication_slot('reader', 'pgoutput', false, false, true)")
        .unwrap();
    synchronize(0, 1);
    cluster.switch_over(0, 1);
    synchronize(1, 0);
    let off = json!({"manage_synchronized_standby_slots": false});
    assert_eq!(cluster.nodes[1].send("PATCH", "/config", &off).code, 200);
    wait_for_result(1, "SHOW synchronized_standby_slots", "");
}
