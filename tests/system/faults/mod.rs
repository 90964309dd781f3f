//! Fault injection on real clusters: three nodes on a private network, under load, with a checker for split brain and
//! lost writes. The tests need root on Linux.
//!
//! - `PATRONI_TEST_FULL` runs everything, which takes an hour.
//! - `PATRONI_FAULTS_ONLY` is a comma-separated list of faults, and `PATRONI_FAULTS_REPORT` a file for the results.
//! - `PATRONI_FAULTS_SEED` and `PATRONI_FAULTS_MINUTES` set the seed and the duration of the random mixes.
//! - `PATRONI_TEST_DCS` selects the DCS: `etcd3` (the default), `etcd`, `consul`, `zookeeper` or `raft`.

pub mod checker;
mod client;
mod cluster;
mod compare;
mod disk;
mod kinds;
mod links;
mod mix;
mod net;
mod power;
mod prober;
pub mod record;
mod runs;
mod scenario;
mod servers;
mod sites;
mod soak;
mod store;
mod workload;
