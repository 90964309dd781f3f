//! Synchronous standbys and replication slots.

pub(super) mod logical;
pub(super) mod slots;
pub(super) mod standby_names;
pub(super) mod sync;
pub(super) mod sync_blocked;
pub(super) mod sync_primary;
pub(super) mod sync_priority;
pub(super) mod sync_quorum;
pub(super) mod sync_reconnect;
