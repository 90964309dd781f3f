//! Replaces the data directory with a new copy.

use super::JobContext;
use super::clone;
use super::shutdown::{Shutdown, shut_down};
use crate::cluster::{StopMode, Upstream};
use crate::ha::JobResult;
use crate::postgres::PgError;

/// Stops the server in immediate mode, then copies.
pub(super) async fn run(
    context: &JobContext,
    source: Option<&Upstream>,
    upstream: Option<Box<Upstream>>,
    basebackup_only: bool,
) -> Result<JobResult, PgError> {
    stop(context).await?;
    clone::replace(context, source, upstream, basebackup_only).await
}

/// The same, but the old data is kept until the copy is complete.
pub(super) async fn beside(
    context: &JobContext,
    source: &Upstream,
    upstream: Option<Box<Upstream>>,
) -> Result<JobResult, PgError> {
    stop(context).await?;
    clone::fill(context, context.control().copy_beside(source, context.cancel.clone()), true, upstream).await
}

async fn stop(context: &JobContext) -> Result<(), PgError> {
    let timeout = Some(context.server.settings().global.retry_timeout);
    let stop = Shutdown {
        mode: StopMode::Immediate,
        checkpoint: false,
        timeout,
        is_planned: false,
        is_announced: false,
        pauses_pools: false,
        within_restart: false,
    };
    shut_down(context, stop).await.map(drop)
}
