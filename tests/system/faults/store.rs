//! The DCS: a server on each node or, with `PATRONI_TEST_DCS=raft`, the embedded store.

use super::cluster::{NODES, SCOPE, call};
use super::net::{STORE_PORT, address};
use super::servers;
use crate::cluster::harness::store::{guest, is_embedded, read_embedded};
use patroni::clock::Clock;
use patroni::dcs::raft::{Found, Nodes, RaftSettings};
use serde_json::{Value, json};
use std::path::Path;
use std::time::Duration;

const PASSWORD: &str = "raft";
/// The timeout for the status of a node of the embedded store.
const TIMEOUT: Duration = Duration::from_secs(2);
/// Longer than an election, but bounded so that a DCS without a majority does not block the test.
const READ_TIMEOUT: Duration = Duration::from_secs(4);

fn at(node: usize) -> String {
    format!("{}:{STORE_PORT}", address(node))
}

/// The DCS section of the agent's configuration. `dir` is the directory for the embedded store.
pub fn section(node: usize, dir: &Path) -> (&'static str, Value) {
    if !is_embedded() {
        return servers::section(node);
    }
    let partners: Vec<String> = (0..NODES).filter(|n| *n != node).map(at).collect();
    let raft = json!({"self_addr": at(node), "partner_addrs": partners, "password": PASSWORD, "data_dir": dir});
    ("raft", raft)
}

/// The value of a key: an empty string if it is missing, `None` if the DCS does not respond.
pub fn key(name: &str) -> Option<String> {
    let key = format!("/service/{SCOPE}/{name}");
    if is_embedded() {
        return Some(read_embedded(&embedded(), &key, READ_TIMEOUT)?.remove(&key).unwrap_or_default());
    }
    servers::key(&key)
}

/// The node that runs the DCS leader.
pub fn leader() -> Option<usize> {
    if is_embedded() {
        let leads = |found: &Found| found.leads();
        let address = nodes().into_iter().find(leads)?.address;
        return (0..NODES).find(|node| at(*node) == address);
    }
    servers::leader()
}

/// Moves the etcd leader away from this node. Returns its node.
pub fn lead_elsewhere(node: usize) -> usize {
    let other = leader().filter(|leader| *leader != node).unwrap_or((node + 1) % NODES);
    lead_at(other);
    other
}

/// Moves the etcd leader to this node.
pub fn lead_at(node: usize) {
    let id = call(node, STORE_PORT, "POST", "/v3/maintenance/status", Some(&json!({})))["header"]["member_id"].clone();
    let deadline = crate::common::process::deadline(10);
    while leader() != Some(node) {
        assert!(std::time::Instant::now() < deadline, "etcd is still not led by node {node}");
        if let Some(from) = leader() {
            call(from, STORE_PORT, "POST", "/v3/maintenance/transfer-leadership", Some(&json!({ "targetID": id })));
        }
        std::thread::sleep(Duration::from_millis(100));
    }
}

/// Why the DCS is not healthy, if it is not.
pub fn ailment() -> Option<String> {
    if !is_embedded() {
        return (0..NODES)
            .find(|n| !servers::is_healthy(*n))
            .map(|n| format!("the store's server of node {n} is not healthy"));
    }
    let nodes = nodes();
    let is_healthy = |found: &Found| {
        let votes = found.member.as_ref().is_some_and(|member| member.voter);
        let Ok(status) = &found.status else { return false };
        votes && status.leader.is_some() && status.members.len() == NODES
    };
    (nodes.len() != NODES || !nodes.iter().all(is_healthy)).then(|| format!("nodes of the store: {nodes:?}"))
}

fn embedded() -> RaftSettings {
    guest((0..NODES).map(at).collect(), Some(PASSWORD))
}

fn nodes() -> Vec<Found> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async { Nodes::new(&embedded(), &Clock::system()).unwrap().list(TIMEOUT).await })
}
