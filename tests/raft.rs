//! The embedded store: its file on faulty disks, and complete stores on a virtual clock with a faulty network.
//!
//! `PATRONI_RAFT_SEED=n` runs one seed, and `PATRONI_RAFT_LIVES=n` sets the number of simulated runs.
//! `PATRONI_RAFT_LOG=1` prints the nodes' log, and `PATRONI_RAFT_LOG=openraft` prints openraft's.

#![allow(clippy::unwrap_used)]

mod raft {
    pub mod asking;
    pub mod checker;
    pub mod client;
    pub mod disk;
    pub mod heartbeats;
    pub mod life;
    pub mod log;
    pub mod membership;
    pub mod sessions;
    pub mod storage;
    pub mod thread;
    pub mod world;
}
