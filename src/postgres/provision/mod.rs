//! Creates a data directory or makes it able to follow its leader: bootstrap, cloning and rewind.

pub mod archive;
pub(super) mod backup_targets;
pub(super) mod beside;
pub mod bootstrap;
pub(super) mod checksums;
pub mod create_replica;
mod hint_bits;
pub mod interrupted;
pub mod members;
pub(super) mod own_wal;
pub mod password;
pub mod rewind;
pub mod rewind_marker;
pub mod single_user;
pub mod users;
