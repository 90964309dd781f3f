//! The steps that fill the data directory of a standby, in their order.

use super::data_dir::unfinished;
use super::instance::Instance;
use super::process::progress::ProgressBoard;
use super::provision::{beside, create_replica, rewind_marker};
use super::timelines::files::TimelineFiles;
use super::{Cancel, PgError, backup};
use crate::cluster::{TimelineStart, Upstream};

pub(super) async fn create(
    (instance, timeline_files, progress): (&Instance, &TimelineFiles, &ProgressBoard),
    source: Option<&Upstream>,
    basebackup_only: bool,
    cancel: &Cancel,
) -> Result<(), PgError> {
    prepare(instance).await?;
    let former = timeline_files.before_copy().await?;
    let is_restored = match source.filter(|_| !basebackup_only) {
        Some(source) => Box::pin(backup::replica::create(instance, source, progress, cancel)).await?,
        None => false,
    };
    if !is_restored {
        create_replica::create_replica(instance, progress, source, basebackup_only, cancel).await?;
    }
    finish(instance, timeline_files, former).await
}

/// Keeps the old data until the copy is complete. `false`: there is no room for both.
pub(super) async fn create_beside(
    (instance, timeline_files, progress): (&Instance, &TimelineFiles, &ProgressBoard),
    source: &Upstream,
    cancel: &Cancel,
) -> Result<bool, PgError> {
    instance.copying_to.set(None);
    prepare(instance).await?;
    if !beside::create(instance, progress, source, cancel).await? {
        return Ok(false);
    }
    let former = timeline_files.before_copy().await?;
    beside::install(instance).await?;
    finish(instance, timeline_files, former).await.map(|()| true)
}

async fn prepare(instance: &Instance) -> Result<(), PgError> {
    create_replica::end_earlier_use(instance).await?;
    beside::discard(instance).await?;
    backup::restore::give_up_exchange(instance).await
}

async fn finish(
    instance: &Instance,
    timeline_files: &TimelineFiles,
    former: Option<TimelineStart>,
) -> Result<(), PgError> {
    rewind_marker::remove(instance)?;
    timeline_files.after_copy(former).await?;
    unfinished::finish(instance).await
}
