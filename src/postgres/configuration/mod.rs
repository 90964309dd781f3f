//! PostgreSQL's configuration: the files, their content, and the values in effect on the running server.

pub mod backups;
pub mod catalogue;
pub mod conf_file;
pub mod config_files;
pub mod config_writer;
pub mod contexts;
pub mod guc;
pub mod hba;
pub(super) mod known;
pub mod parameters;
pub mod places;
pub mod recovery;
pub mod recovery_check;
pub mod recovery_target;
pub mod restore_gate;
pub mod state;
pub(super) mod stored_slots;
pub mod sync_names;
mod synchronized_slots;
pub mod values;
