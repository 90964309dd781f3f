//! What the running server tells of itself.

pub(super) mod checkup;
pub mod status;
pub(super) mod sync_wait_probe;
mod timeline_start;
