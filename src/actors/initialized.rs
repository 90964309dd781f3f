//! A file in `membership.dir` which records that the cluster has had data. It outlives the DCS keys and the data
//! directory, so that their loss cannot lead to a new, empty cluster.

use crate::api::Snapshot;
use crate::config::Settings;
use crate::sys::durable;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

const FILE: &str = "initialized";
const RETRY: Duration = Duration::from_secs(60);

/// The ID of the cluster for which initdb must not run. `None` with a custom bootstrap method, which restores data.
pub(super) fn no_initdb_for(settings: &Settings) -> Option<String> {
    if settings.bootstrap.as_ref()?.method.is_some() {
        return None;
    }
    std::fs::read_to_string(settings.membership.dir.as_ref()?.join(FILE)).ok()
}

/// Writes the file as soon as the DCS shows a completed bootstrap.
pub(super) async fn record(mut snapshots: watch::Receiver<Arc<Snapshot>>) {
    let Some(dir) = snapshots.borrow().settings.membership.dir.clone() else { return };
    while snapshots.changed().await.is_ok() {
        let Some(id) = cluster_with_data(&snapshots.borrow()) else { continue };
        let path = dir.join(FILE);
        let written = tokio::task::spawn_blocking(move || durable::replace(&path, id.as_bytes(), 0o600)).await;
        let Err(error) = written.map_err(io::Error::other).flatten() else { return };
        tracing::warn!("Could not write {}: {error}", dir.join(FILE).display());
        tokio::time::sleep(RETRY).await;
    }
}

fn cluster_with_data(snapshot: &Snapshot) -> Option<String> {
    let (cluster, _) = snapshot.cluster.as_ref()?;
    cluster.system_id().and(cluster.enrolled()).map(|membership| membership.id.clone())
}
