//! Starts a standby with the beginning of the next timeline, so that it skips its own WAL after the fork.

use super::launch::launch;
use super::restart::restart_around;
use super::{JobContext, STEP_TIMEOUT, follow};
use crate::actors::supervisor::server::bounded;
use crate::cluster::{Fork, Role, Upstream};
use crate::ha::JobResult;
use crate::postgres::{PgError, TimelineHead};
use tracing::{error, info, warn};

/// A running server is stopped only when the WAL has been fetched. A stopped one is started in any case.
pub(super) async fn run(
    context: &JobContext,
    source: &Upstream,
    fork: Fork,
    upstream: Option<Box<Upstream>>,
) -> Result<JobResult, PgError> {
    let fetching = context.step("the transfer", context.control().fetch_timeline(source, fork));
    let fetched = tokio::select! {
        biased;
        () = context.cancelled() => return Err(PgError::Cancelled),
        fetched = fetching => fetched,
    };
    let fetched = fetched.map_err(|reason| {
        let (child, name) = (fork.child, &source.name);
        format!("could not fetch the beginning of timeline {child} from {name}: {reason}. Check the log of {name}")
    });
    let plan = follow::plan(context, upstream, Role::Replica, None);
    context.server.look().await;
    match (fetched, context.server.postmaster()) {
        (Ok(head), Some(_)) => return restart_around(context, plan, install(context, fork, head)).await,
        (Err(reason), Some(_)) => return Ok(JobResult::TryAgain(reason)),
        (Ok(head), None) => install(context, fork, head).await,
        (Err(reason), None) => warn!("{reason}"),
    }
    launch(context, plan).await
}

/// Replay has gone on until the stop. With data from after the fork, the server would not start on the next timeline.
async fn install(context: &JobContext, fork: Fork, head: TimelineHead) {
    let Fork { lsn, child, .. } = fork;
    if !context.server.look().await.control.as_ref().is_some_and(|control| fork.is_ahead_of(control)) {
        warn!("Not taking timeline {child}: replay may have passed {lsn}, so this standby needs a repair");
        return;
    }
    match bounded(STEP_TIMEOUT, "writing WAL", context.control().install_timeline(fork, head)).await {
        Ok(()) => info!("Installed the beginning of timeline {child}. The local WAL after {lsn} is discarded"),
        Err(reason) => error!(
            "Could not install the beginning of timeline {child}: {reason}. Check the disk, and restart the agent \
             before replay reaches {lsn}"
        ),
    }
}
