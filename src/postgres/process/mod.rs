//! Processes: the postmaster, PostgreSQL binaries and user scripts.

pub mod activity;
pub mod before_stop;
pub mod callbacks;
pub(super) mod last_lines;
pub(super) mod launch;
pub(super) mod libpq_environment;
pub mod postmaster;
pub(super) mod process_tree;
pub mod program;
pub(super) mod progress;
pub(super) mod start_log;
pub mod task_activity;
pub mod titles;
