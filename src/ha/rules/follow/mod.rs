//! A standby follows its upstream server.

pub(super) mod archive;
pub(super) mod attachment;
pub(super) mod missing_wal;
pub(super) mod replica;
