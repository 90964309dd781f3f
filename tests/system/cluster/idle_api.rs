//! Measures the Kubernetes API requests of an idle cluster.
//!
//! `PATRONI_TEST_DCS=kubernetes cargo test --test system cluster::idle_api -- --ignored --nocapture`

use super::harness::{Cluster, NodeOptions};
use crate::common::installed::python_bin;
use serde_json::json;
use std::path::PathBuf;
use std::time::Duration;

/// The time after which a new cluster stops writing WAL in the background.
const REST: Duration = Duration::from_secs(390);
const MINUTES: u64 = 10;

fn count(test: &str, program: Option<PathBuf>) {
    let mut cluster = Cluster::new(test);
    let pace = json!({"bootstrap": {"dcs": {"ttl": 30, "loop_wait": 10, "retry_timeout": 10}}});
    for number in 0..3 {
        let mut options = NodeOptions::new(number).with(pace.clone());
        options.program.clone_from(&program);
        cluster.add(options);
        cluster.wait_leader(60);
    }
    cluster.wait_streaming(2, 90);
    std::thread::sleep(REST);
    cluster.store.api_requests();
    std::thread::sleep(Duration::from_secs(60 * MINUTES));
    for (what, count) in cluster.store.api_requests() {
        println!("{test}: {what}: {count} in {MINUTES} minutes");
    }
}

#[apply(system_test)]
#[needs(Request)]
fn ours() {
    count("idle-ours", None);
}

#[apply(system_test)]
#[needs(Request, Python, NotRaft)]
fn pythons() {
    count("idle-python", Some(python_bin().join("patroni")));
}
