//! How a data directory comes into being, and how it is made to fit its leader: bootstrap, copies, rewind.

pub mod archive;
pub(super) mod backup_targets;
pub mod bootstrap;
pub mod create_replica;
pub mod rewind;
pub mod rewind_marker;
pub mod single_user;
pub mod users;
