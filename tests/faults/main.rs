//! Faults on real clusters: three nodes in a network of their own, under load, and a checker that looks for two
//! primaries and for lost writes.
//!
//! As root on Linux only; skipped with a message elsewhere. `PATRONI_TEST_FULL` runs everything, which takes an hour.
//! `PATRONI_FAULTS_ONLY` names faults (with commas between them), `PATRONI_FAULTS_REPORT` a file for the results.
//! `PATRONI_FAULTS_SEED` and `PATRONI_FAULTS_MINUTES` set the seed and the length of the random mixes.
//! `PATRONI_TEST_DCS` names the store: `etcd3` (as without it), `etcd`, `consul`, `zookeeper`, or `raft` for the embedded one.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::disallowed_methods, reason = "a test may fail and may wait")]

mod checker;
mod client;
mod cluster;
mod disk;
mod faults;
#[path = "../cluster/harness/store.rs"]
#[allow(dead_code, reason = "shared with other tests")]
mod harness;
#[path = "../cluster/harness/http.rs"]
#[allow(dead_code, reason = "shared with other tests")]
mod http;
#[path = "../common/kube_api.rs"]
#[allow(dead_code, reason = "shared with other tests")]
mod kube_api;
mod mix;
mod net;
mod prober;
#[path = "../cluster/harness/process.rs"]
#[allow(dead_code, reason = "shared with other tests")]
mod process;
mod record;
mod runs;
mod scenario;
mod servers;
mod soak;
mod store;
mod workload;
