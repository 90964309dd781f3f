//! Promotion of a standby.

use super::JobContext;
use crate::cluster::{ControlState, Postmaster, Role};
use crate::ha::{JobPhase, JobResult};
use crate::postgres::PgError;
use crate::reports::{PromoteSignal, WorkerChange};
use crate::types::Timeline;
use std::time::Duration;
use tracing::{info, warn};

/// Polling interval for the control data while the server leaves recovery.
const LOOK_EVERY: Duration = Duration::from_millis(20);
/// How long the search for timelines in the archive may delay a promotion.
const ARCHIVE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the test of the copies of logical slots may delay it.
const COPIES_TIMEOUT: Duration = Duration::from_secs(5);

/// Runs `pre_promote`, and searches the archive from a timeline upwards, with a timeout for each lookup.
pub(super) async fn prepare(context: &JobContext, search: Option<(Timeline, Duration)>) -> Result<JobResult, PgError> {
    context.phase(JobPhase::PrePromote);
    let allowed = context.program("pre_promote", context.control().pre_promote(context.cancel.clone())).await?;
    if let Err(error) = allowed {
        context.check_cancelled()?;
        warn!("pre_promote script failed: {error}");
        return Ok(JobResult::PrePromoteFailed);
    }
    let archived = match search {
        Some((first, timeout)) => newest_archived(context, first, timeout).await,
        None => Timeline(0),
    };
    check_cancelled(context)?;
    Ok(JobResult::Prepared { archived })
}

/// The last of the consecutive timelines from `first` whose history files are in the archive, or 0.
async fn newest_archived(context: &JobContext, first: Timeline, timeout: Duration) -> Timeline {
    let mut newest = Timeline(0);
    let (clock, deadline) = (&context.server.clock, context.server.clock.mono() + ARCHIVE_TIMEOUT);
    for timeline in (first.0..u32::MAX).map(Timeline) {
        let lookup = context.control().is_archived(timeline, context.cancel.clone());
        match tokio::time::timeout(timeout.min(deadline.since(clock.mono())), lookup).await {
            Ok(true) => newest = timeline,
            Ok(false) => break,
            Err(_) => {
                warn!(
                    "restore_command has not responded within {} s. The promotion goes ahead without knowing whether \
                     the archive has timeline {timeline}",
                    timeout.as_secs()
                );
                break;
            }
        }
    }
    newest
}

fn check_cancelled(context: &JobContext) -> Result<(), PgError> {
    context.check_cancelled().inspect_err(|_| info!("PostgreSQL promote cancelled."))
}

/// Promotes, and waits up to `wait` for the state "in production". On timeout the role stays `promoted`, and the server
/// completes the promotion later.
pub(super) async fn run(
    context: &JobContext,
    wait: Duration,
    timeline: Option<Timeline>,
) -> Result<JobResult, PgError> {
    let server = &context.server;
    let Some(postmaster) = server.postmaster() else {
        return Err(PgError::Program("postmaster is not running".to_owned()));
    };
    if tokio::time::timeout(COPIES_TIMEOUT, context.control().drop_skipping_copies()).await.is_err() {
        warn!("The promotion goes ahead although not all copies of logical slots have been tested");
    }
    check_cancelled(context)?;
    server.announce(WorkerChange::BeforePromote).await;
    server.check_lease()?;
    // The promotion cannot be cancelled from here on.
    context.phase(JobPhase::Promoting);
    server.note_promote_signal(postmaster, PromoteSignal::Pending);
    let sent = super::bounded(super::STEP_TIMEOUT, "promote", context.control().promote(timeline)).await;
    // A failure does not prove that the signal had no effect.
    server.set_role(Role::Promoted);
    server.set_started_as(None);
    sent?;
    tokio::select! {
        biased;
        () = context.control().exited(postmaster) => {
            Err(PgError::Program("postmaster exited during the promotion".to_owned()))
        }
        produced = tokio::time::timeout(wait, in_production(context, postmaster)) => {
            match produced {
                Ok(()) => server.set_role(Role::Primary),
                Err(_) => warn!("the server is still in recovery {} s after the promotion began", wait.as_secs()),
            }
            Ok(JobResult::Done)
        }
    }
}

async fn in_production(context: &JobContext, postmaster: Postmaster) {
    loop {
        let facts = context.server.look().await;
        let produced = facts.control.is_some_and(|c| c.state == ControlState::InProduction);
        if produced && facts.postmaster == Some(postmaster) {
            return;
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}
