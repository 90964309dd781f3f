//! The contents of a data directory, whether or not a server is running on it.

pub mod config_cache;
pub mod controldata;
pub mod directory;
pub(super) mod free_space;
pub mod history;
pub(super) mod names;
pub(super) mod newest_timeline;
pub(super) mod stale_indexes;
pub(super) mod unfinished;
pub mod volumes;
pub mod waldump;
