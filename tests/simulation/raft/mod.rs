//! The embedded store: its file on faulty disks, and complete stores on a virtual clock with a faulty network.
//!
//! `PATRONI_RAFT_SEED=n` runs one seed, and `PATRONI_RAFT_RUNS=n` sets the number of simulated runs.
//! `PATRONI_SIM_FROM=n` sets their first seed, and `make search` draws new ones.
//! `PATRONI_RAFT_LOG=1` prints the nodes' log, and `PATRONI_RAFT_LOG=openraft` prints openraft's.

mod agents;
mod asking;
mod checker;
mod client;
mod disk;
mod heartbeats;
mod log;
mod membership;
mod removal;
mod runs;
mod sessions;
mod spares;
mod storage;
mod thread;
mod world;

pub use agents::under_agents;
pub use runs::run_seed;
