//! Fault injection on real clusters: three nodes on a private network, under load, with a checker for split brain and
//! lost writes. The tests need root on Linux and are skipped with a message otherwise.
//!
//! - `PATRONI_TEST_FULL` runs everything, which takes an hour.
//! - `PATRONI_FAULTS_ONLY` is a comma-separated list of faults, and `PATRONI_FAULTS_REPORT` a file for the results.
//! - `PATRONI_FAULTS_SEED` and `PATRONI_FAULTS_MINUTES` set the seed and the duration of the random mixes.
//! - `PATRONI_TEST_DCS` selects the DCS: `etcd3` (the default), `etcd`, `consul`, `zookeeper` or `raft`.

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
mod links;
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
mod sites;
mod soak;
mod store;
mod workload;
