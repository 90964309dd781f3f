//! The steps that fill the data directory of a standby, in their order.

use super::data_dir::unfinished;
use super::instance::Instance;
use super::process::progress::ProgressBoard;
use super::provision::{create_replica, rewind_marker};
use super::timelines::files::TimelineFiles;
use super::{Cancel, PgError, backup};
use crate::cluster::Upstream;

pub(super) async fn create(
    (instance, timeline_files, progress): (&Instance, &TimelineFiles, &ProgressBoard),
    source: Option<&Upstream>,
    basebackup_only: bool,
    cancel: &Cancel,
) -> Result<(), PgError> {
    create_replica::end_earlier_use(instance).await?;
    backup::restore::give_up_exchange(instance).await?;
    let former = timeline_files.before_copy().await?;
    let is_restored = match source.filter(|_| !basebackup_only) {
        Some(source) => Box::pin(backup::replica::create(instance, source, progress, cancel)).await?,
        None => false,
    };
    if !is_restored {
        create_replica::create_replica(instance, progress, source, basebackup_only, cancel).await?;
    }
    rewind_marker::remove(instance)?;
    timeline_files.after_copy(former).await?;
    unfinished::finish(instance).await
}
