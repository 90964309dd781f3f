//! A file that marks a data directory while pg_rewind changes it. pg_rewind truncates files before it copies them, so a
//! directory that it has left halfway must not be started.

use crate::postgres::instance::Instance;
use crate::postgres::{PgError, files};
use std::io::ErrorKind;

const FILE: &str = "patroni.rewinding";

/// Whether an earlier run of pg_rewind may have been interrupted.
pub fn exists(instance: &Instance) -> bool {
    instance.has_file(FILE)
}

/// Sets the marker.
pub fn create(instance: &Instance) -> Result<(), PgError> {
    let data_dir = instance.data_dir();
    files::write(&data_dir.join(FILE), b"", files::data_file_mode(&data_dir))
}

/// Removes the marker.
pub fn remove(instance: &Instance) -> Result<(), PgError> {
    let path = instance.data_dir().join(FILE);
    match std::fs::remove_file(&path) {
        Err(error) if error.kind() != ErrorKind::NotFound => {
            Err(PgError::File(format!("could not remove {}: {error}", path.display())))
        }
        _ => Ok(()),
    }
}

/// Fails if the data directory is marked.
pub fn refuse_start(instance: &Instance) -> Result<(), PgError> {
    if !exists(instance) {
        return Ok(());
    }
    Err(PgError::File(format!(
        "pg_rewind was interrupted, and the data directory may be inconsistent. Run patronictl reinit for this member. \
         If pg_rewind had not begun to copy files, remove {} instead",
        instance.data_dir().join(FILE).display()
    )))
}
