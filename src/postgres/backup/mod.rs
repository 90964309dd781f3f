//! Backups and restores with pgBackRest. Only `pgbackrest.rs` runs that program.

mod archive;
mod branches;
pub mod catalog;
pub mod check;
mod commit_time;
pub mod config_file;
pub mod copy;
mod dropped;
pub mod jobs;
pub mod kept;
pub mod lag;
pub mod notes;
pub(super) mod origin;
mod output;
pub mod parcel;
mod pgbackrest;
mod reader;
mod recovery;
pub mod relay;
pub(super) mod replica;
mod rescue;
pub(super) mod restore;
mod roles;
pub(super) mod saved;
mod scratch;
mod scratch_settings;
pub mod sources;
mod space;
mod survey;
mod target;
pub mod verification;
mod wal;
mod work_directory;

pub use pgbackrest::Repository;
pub use rescue::{CopyBack, Rescue};
pub use scratch::Installation;

use super::{Cancel, PgError};
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};

const QUERY_TIMEOUT: Duration = Duration::from_secs(60);

fn failure<T>(text: impl Into<String>) -> Result<T, PgError> {
    Err(PgError::Program(text.into()))
}

/// Runs file operations on another thread. They are never interrupted.
async fn on_disk<T: Send + 'static>(
    what: &str,
    work: impl FnOnce() -> std::io::Result<T> + Send + 'static,
) -> Result<T, PgError> {
    let result = tokio::task::spawn_blocking(work).await.map_err(std::io::Error::other);
    result.flatten().map_err(|error| PgError::File(format!("could not {what}: {error}")))
}

/// Runs work of a command on a runtime of its own. SIGINT and SIGTERM cancel it, so that it leaves no process behind.
pub fn interruptible<T>(work: impl AsyncFnOnce(Cancel) -> Result<T, PgError>) -> Result<T, PgError> {
    let failed = |error: std::io::Error| PgError::Program(error.to_string());
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(failed)?;
    let (cancel, cancelled) = tokio::sync::watch::channel(false);
    runtime.block_on(async {
        for kind in [SignalKind::interrupt(), SignalKind::terminate()] {
            let (mut signal, cancel) = (signal(kind).map_err(failed)?, cancel.clone());
            tokio::spawn(async move { signal.recv().await.map(|()| cancel.send_replace(true)) });
        }
        Box::pin(work(cancelled)).await
    })
}
