//! The steps after the first start of a new cluster.

use super::launch::Launch;
use super::restart::restart_with;
use super::{CHECKPOINT_TIMEOUT, JobContext, bounded};
use crate::cluster::{PgState, Role};
use crate::ha::JobResult;
use crate::postgres::{PgError, StartAs};
use tracing::warn;

/// Creates the users and runs the `post_bootstrap` script. Then runs a CHECKPOINT, or a restart if a custom bootstrap
/// used temporary settings.
pub(super) async fn run(context: &JobContext) -> Result<JobResult, PgError> {
    let step = context.control().post_bootstrap(context.cancel.clone());
    let restart = context.program("post_bootstrap", step).await??;
    // The recovery settings of the bootstrap must not be reused by the next start.
    context.server.set_started_as(None);
    if restart {
        let plan = Launch {
            start: StartAs::Primary,
            write_recovery: false,
            role: Some(Role::Primary),
            state: PgState::Starting,
            time_limit: context.start_timeout(None),
        };
        if restart_with(context, plan).await? != JobResult::Done {
            return Err(PgError::TimedOut("the server is not ready after its restart".to_owned()));
        }
    } else {
        let checkpoint = context.control().checkpoint(CHECKPOINT_TIMEOUT);
        if let Err(error) = bounded(CHECKPOINT_TIMEOUT, "CHECKPOINT", checkpoint).await {
            warn!("Exception during CHECKPOINT: {error}");
        }
    }
    context.server.set_bootstrapping(false);
    Ok(JobResult::Done)
}
