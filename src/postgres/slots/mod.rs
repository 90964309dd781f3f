//! Replication slots of the local server.

pub mod copy;
mod decoding_files;
mod failover;
pub mod list;
pub(super) mod logical;
mod online;
mod primary;
mod promotion;
pub mod reconcile;
pub(super) mod subscriptions;
mod table_sync;
mod verify;
pub(super) mod wal;
