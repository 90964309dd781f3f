//! Replication slots of the local server.

pub mod copy;
mod failover;
pub mod list;
pub(super) mod logical;
mod online;
mod primary;
pub mod reconcile;
pub(super) mod step;
pub(super) mod unplanned;
pub(super) mod wal;
