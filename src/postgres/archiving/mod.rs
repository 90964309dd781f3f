//! The local work that keeps the WAL archive complete. `cluster::archive_gaps` has the rules.

mod commands;
mod directory;
mod keeper;

pub use keeper::{ArchiveKeeper, Duty};
