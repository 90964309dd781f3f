//! A successor accepts a commit and is lost while no other agent runs. The old leader then returns without that commit.

use super::receiver::Receiver;
use super::{is_complete, listed, lose_host, start, wait_incident};
use crate::cluster::harness::{Cluster, NodeOptions, is_kubernetes};
use crate::common::installed::python_bin;
use serde_json::{Value, json};
use std::path::PathBuf;

fn config() -> Value {
    json!({"bootstrap": {"dcs": {"maximum_lag_on_failover": 1 << 30}}})
}

fn wait_published(cluster: &Cluster) {
    cluster.wait("the position in the DCS", 40, || {
        let position = cluster.nodes[0].get("/patroni").json()["xlog"]["location"].to_string();
        cluster.key("status").is_some_and(|status| status.contains(&position))
    });
}

fn has_saved(cluster: &Cluster, fact: &str) -> bool {
    std::fs::read_to_string(notes_of_successor(cluster)).is_ok_and(|notes| notes.contains(fact))
}

fn notes_of_successor(cluster: &Cluster) -> PathBuf {
    cluster.nodes[1].data_dir.with_file_name(".postgres-1.patroni.incidents")
}

fn lose_successor(cluster: &mut Cluster, is_ready: impl Fn(&Cluster) -> bool) {
    let before = cluster.key("history");
    assert_eq!(cluster.nodes[0].stop(), 0);
    cluster.wait("a commit", 40, || cluster.nodes[1].sql("CREATE TABLE lost AS SELECT 1").is_ok());
    cluster.wait("the history", 40, || cluster.key("history") != before);
    cluster.wait("the successor", 40, || is_ready(cluster));
    lose_host(cluster, 1);
    // On Kubernetes, keys do not expire.
    cluster.wait("the end of the lease", 60, || is_kubernetes() || !cluster.ctl(&["list"]).1.contains("postgres-1"));
}

fn restart_old_leader(cluster: &mut Cluster, count: usize) -> Value {
    cluster.nodes[0].start();
    let incident = wait_incident(cluster, count, |it| it["new_leader"] == "postgres-0");
    assert_eq!(cluster.nodes[0].sql("SELECT to_regclass('lost') IS NULL").unwrap(), "t");
    incident
}

fn changes(incidents: &[Value]) -> Value {
    incidents.iter().map(|it| json!([it["cause"], it["old_leader"], it["new_leader"]])).collect()
}

fn both_changes() -> Value {
    json!([["shutdown", "postgres-0", "postgres-1"], ["leader_lost", "postgres-1", "postgres-0"]])
}

#[apply(system_test)]
#[needs(Full)]
fn both_changes_are_recorded_when_the_successor_returns() {
    let (receiver, mut config) = (Receiver::start(), config());
    config["webhook"] = json!({"url": receiver.url});
    let mut cluster = start("incidents-successor", 2, &config);
    lose_successor(&mut cluster, |it| receiver.received("incident").len() == 1 && has_saved(it, "posted"));
    let incident = restart_old_leader(&mut cluster, 1);
    assert_eq!(incident["wal_lost"]["max_bytes"], Value::Null, "{incident}");
    cluster.wait("the reports", 40, || receiver.received("incident").len() >= 2);
    let posted = json!([both_changes()[0], ["shutdown", "postgres-0", "postgres-0"]]);
    assert_eq!(changes(&receiver.received("incident")), posted);

    // The successor's own notes show that it has led.
    cluster.nodes[1].start();
    cluster.wait("its notes", 40, || listed(&cluster).first().is_some_and(|it| it["wal_lost"]["text"] == "none"));
    (0..2).for_each(|node| cluster.wait_cycles(node, 2));
    assert_eq!(changes(&listed(&cluster)), both_changes());
    assert_ne!(listed(&cluster)[1]["wal_lost"]["text"], "none");
    assert_eq!(changes(&receiver.received("incident")), posted);
}

#[apply(system_test)]
#[needs(Full, Etcd)]
fn the_loss_is_unknown_after_the_dcs_was_wiped() {
    let mut cluster = start("incidents-wiped", 2, &config());
    lose_successor(&mut cluster, |it| has_saved(it, "resumed"));
    cluster.store.delete("/service/batman/");
    let incident = restart_old_leader(&mut cluster, 1);
    assert_eq!(json!([incident["timeline"], incident["wal_lost"]["text"]]), json!([2, "unknown"]));

    cluster.nodes[1].start();
    assert_ne!(wait_incident(&cluster, 2, |_| true)["wal_lost"]["text"], "none");
    assert_eq!(changes(&listed(&cluster)), both_changes());
}

#[apply(system_test)]
#[needs(Full, Etcd3)]
fn the_loss_is_unknown_after_the_dcs_was_restored_from_a_backup() {
    let mut cluster = start("incidents-backup", 2, &config());
    wait_published(&cluster);
    let mut backup = cluster.store.read("/service/batman/").unwrap();
    backup.retain(|key, _| !key.contains("/members/") && !key.ends_with("/leader"));
    lose_successor(&mut cluster, |it| has_saved(it, "resumed"));
    cluster.store.delete("/service/batman/");
    assert!(backup.iter().all(|(key, value)| cluster.store.put(key, value)));
    let loss = |incident: Value| json!([incident["wal_lost"]["text"], incident["wal_lost"]["unconfirmed_by"]]);
    assert_eq!(loss(restart_old_leader(&mut cluster, 1)), json!(["unknown", ["postgres-1"]]));
    assert!(cluster.ctl(&["incidents"]).1.contains("Not ruled out as a leader in between: postgres-1."));

    // A new host with that name knows nothing of the promotion.
    std::fs::remove_dir_all(&cluster.nodes[1].data_dir).unwrap();
    std::fs::remove_file(notes_of_successor(&cluster)).unwrap();
    cluster.nodes[1].start();
    cluster.wait_streaming(1, 60);
    assert_eq!(loss(wait_incident(&cluster, 1, |_| true)), json!(["unknown", ["postgres-1"]]));
}

#[apply(system_test)]
#[needs(Full, Etcd, Python)]
fn the_loss_is_unknown_if_a_python_member_can_have_led() {
    let bin = python_bin();
    let mut cluster = start("incidents-python", 1, &config());
    cluster.add(NodeOptions { program: Some(bin.join("patroni")), ..NodeOptions::new(1) });
    cluster.wait_streaming(1, 60);
    cluster.wait_running();
    // The agent keeps the lock, so the Python member cannot have led.
    assert_eq!(cluster.nodes[0].send("POST", "/restart", &json!({})).code, 200);
    assert_eq!(wait_incident(&cluster, 1, is_complete)["wal_lost"]["text"], "none");

    lose_successor(&mut cluster, |_| true);
    // As if it had been lost before it wrote this key.
    cluster.store.delete("/service/batman/history");
    let incident = restart_old_leader(&mut cluster, 2);
    assert_eq!(json!([incident["timeline"], incident["wal_lost"]["text"]]), json!([2, "unknown"]));
}
