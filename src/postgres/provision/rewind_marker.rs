//! A file that marks a data directory while pg_rewind changes it. pg_rewind truncates files before it copies them, so
//! no server may start on a directory after an interrupted run.

use crate::postgres::data_dir::unfinished;
use crate::postgres::instance::Instance;
use crate::postgres::{PgError, files};
use crate::sys::durable;
use rustix::fs::{CWD, FileType, Mode};

pub const FILE: &str = "patroni.rewinding";

/// Whether an earlier run of pg_rewind may have been interrupted.
pub fn exists(instance: &Instance) -> bool {
    instance.has_file(FILE)
}

/// The marker is a FIFO if the file system has them. pg_rewind ignores those, but removes every regular file that the
/// source does not have before it has finished.
pub fn create(instance: &Instance) -> Result<(), PgError> {
    let data_dir = instance.data_dir();
    let (path, temporary) = (data_dir.join(FILE), data_dir.join(format!("{FILE}.new")));
    let mode = files::data_file_mode(&data_dir);
    files::remove(&temporary)?;
    let fifo = || {
        rustix::fs::mknodat(CWD, &temporary, FileType::Fifo, Mode::from_raw_mode(mode), 0)?;
        durable::rename(&temporary, &path)
    };
    fifo().or_else(|_| files::write(&path, b"", mode))
}

pub fn remove(instance: &Instance) -> Result<(), PgError> {
    files::remove(&instance.data_dir().join(FILE))
}

/// Fails if the data directory is marked, for a rewind or for a copy.
pub fn refuse_start(instance: &Instance) -> Result<(), PgError> {
    unfinished::refuse_start(instance)?;
    if !exists(instance) {
        return Ok(());
    }
    Err(PgError::File(format!(
        "pg_rewind was interrupted, and the data directory may be inconsistent. Run patronictl reinit for this member. \
         If pg_rewind had not begun to copy files, remove {} instead",
        instance.data_dir().join(FILE).display()
    )))
}
