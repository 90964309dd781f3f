//! Start or restart as a standby.

use super::JobContext;
use super::launch::{Launch, launch};
use super::restart::restart_with;
use crate::cluster::{PgState, Role, Upstream};
use crate::ha::JobResult;
use crate::postgres::{PgError, StartAs};
use std::time::Duration;

/// Writes the recovery settings and starts the server, or restarts it if it is running.
pub(super) async fn run(
    context: &JobContext,
    upstream: Option<Box<Upstream>>,
    role: Role,
    timeout: Option<Duration>,
) -> Result<JobResult, PgError> {
    let plan = plan(context, upstream, role, timeout);
    context.server.look().await;
    if context.server.postmaster().is_some() { restart_with(context, plan).await } else { launch(context, plan).await }
}

pub(super) fn plan(
    context: &JobContext,
    upstream: Option<Box<Upstream>>,
    role: Role,
    timeout: Option<Duration>,
) -> Launch {
    Launch {
        start: StartAs::Standby { upstream },
        write_recovery: true,
        role: Some(role),
        state: PgState::Starting,
        time_limit: context.start_timeout(timeout),
    }
}
