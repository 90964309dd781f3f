//! Stored operations: the rolling restart, the major upgrade and the switch between two clusters.

mod clients;
mod kills;
mod restart;
mod switch;
mod switch_kills;
mod upgrade;
mod upgrade_results;
pub mod versions;

use super::harness::{Cluster, Node, as_postgres};
use crate::common::process::Program;
use crate::common::writers::{WriterOptions, Writers};
use serde_json::Value;
use std::time::Duration;

/// The `operation` key; null if it is absent or the DCS does not respond.
fn record(cluster: &Cluster) -> Value {
    cluster.key("operation").and_then(|text| serde_json::from_str(&text).ok()).unwrap_or_default()
}

/// Waits until the member keys show that all members are in service, which a new operation requires.
pub fn wait_in_service(cluster: &Cluster) {
    cluster.wait("all member keys to show a leader or a streaming standby", 90, || {
        let view = cluster.nodes[0].get("/cluster").json();
        let serves = |m: &&Value| m["state"] == "streaming" || m["role"] == "leader" && m["state"] == "running";
        view["members"].as_array().is_some_and(|all| all.iter().filter(serves).count() == cluster.nodes.len())
    });
}

/// Runs patronictl once the cluster is in service, and returns its output.
#[track_caller]
pub fn succeeds(cluster: &Cluster, arguments: &[&str]) -> String {
    if !arguments.iter().any(|word| ["--finish", "--rollback", "operation", "list", "explain"].contains(word)) {
        wait_in_service(cluster);
    }
    let (code, text) = cluster.ctl(arguments);
    assert_eq!(code, 0, "{arguments:?}: {text}\n{}\n{}", record(cluster), cluster.logs());
    text
}

#[track_caller]
fn fails_with(cluster: &Cluster, arguments: &[&str], messages: &[&str]) {
    let (code, text) = cluster.ctl(arguments);
    assert!(
        code == 1 && messages.iter().all(|it| text.contains(it)),
        "{arguments:?}: {code} {text}\n{}",
        cluster.logs()
    );
}

/// Starts patronictl in the background. Dropping the result kills it.
fn in_background(cluster: &Cluster, arguments: &[&str]) -> Program {
    let mut command = as_postgres(cluster.dir.join("bin/patronictl").to_str().unwrap());
    command.arg("-c").arg(&cluster.nodes[0].config_file).args(arguments).current_dir(&cluster.dir);
    Program::start(command, &cluster.dir.join("patronictl.log"))
}

fn postmasters(cluster: &Cluster) -> Vec<Option<u32>> {
    cluster.nodes.iter().map(|node| node.postmaster()).collect()
}

/// One client for each server, so a second primary would acknowledge rows that are missing afterwards.
fn start_writers(cluster: &Cluster) -> Writers {
    let options = WriterOptions::new("acknowledged", Duration::from_millis(250));
    Writers::start(cluster.nodes.iter().map(|node| node.pg_port), options)
}

/// Checks that some rows were acknowledged, and that the primary has all of them.
#[track_caller]
fn check_rows(cluster: &Cluster, writers: &Writers, primary: &Node) {
    cluster.wait("an acknowledged row", 60, || !writers.acknowledged().is_empty());
    let rows = writers.acknowledged();
    let ids: Vec<String> = rows.iter().map(|row| row.id.to_string()).collect();
    let count = format!("SELECT count(*) FROM acknowledged WHERE id = ANY('{{{}}}')", ids.join(","));
    assert_eq!(primary.sql(&count), Ok(rows.len().to_string()), "{}", cluster.logs());
}
