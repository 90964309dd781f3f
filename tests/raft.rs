//! The embedded store: its file on disks that fail, and whole stores on a virtual clock with a network that fails.
//!
//! `PATRONI_RAFT_SEED=n` runs one seed of the simulations, `PATRONI_RAFT_LIVES=n` sets how many lives are simulated;
//! `PATRONI_RAFT_LOG=1` prints what the nodes log, `PATRONI_RAFT_LOG=openraft` what openraft does.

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
