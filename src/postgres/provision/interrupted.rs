//! The WAL files during which the agent has terminated a user's `archive_command`. Each can be truncated in the archive,
//! so `doctor` names them until the operator removes the list.

use crate::postgres::instance::Instance;
use crate::sys::durable;
use std::path::PathBuf;
use std::time::Duration;
use tracing::warn;

/// A hung disk must not delay a stop or a checkup.
const DISK_TIMEOUT: Duration = Duration::from_secs(2);

/// Base backups omit the WAL directory, so no other member inherits the list.
fn path(instance: &Instance) -> PathBuf {
    instance.wal_dir().join("patroni.interrupted")
}

pub async fn list(instance: &Instance) -> Vec<String> {
    let read = tokio::time::timeout(DISK_TIMEOUT, tokio::fs::read_to_string(path(instance))).await;
    read.into_iter().flatten().collect::<String>().split_whitespace().map(str::to_owned).collect()
}

pub async fn add(instance: &Instance, name: &str) {
    warn!("archive_command is terminated while it copies {name}. Check that the archive has no partial copy of it");
    let mut names = list(instance).await;
    if !names.iter().any(|known| known == name) {
        names.push(name.to_owned());
        write(instance, names).await;
    }
}

pub(super) async fn write(instance: &Instance, names: Vec<String>) {
    let path = path(instance);
    let task = tokio::task::spawn_blocking(move || {
        let result = match names.is_empty() {
            true if !path.exists() => Ok(()),
            true => durable::remove_file(&path),
            false => durable::replace(&path, (names.join("\n") + "\n").as_bytes(), 0o640),
        };
        if let Err(error) = result {
            warn!("Could not write {}: {error}", path.display());
        }
    });
    // The task logs its own failure.
    drop(tokio::time::timeout(DISK_TIMEOUT, task).await);
}
