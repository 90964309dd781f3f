//! Restarts the server.

use super::JobContext;
use super::launch::{Launch, launch};
use super::shutdown::{Shutdown, shut_down};
use crate::cluster::{PgState, Role, StopMode};
use crate::ha::JobResult;
use crate::postgres::{PgError, StartAs};
use std::time::Duration;
use tracing::warn;

/// Restarts in the same role.
pub(super) async fn run(context: &JobContext, timeout: Option<Duration>) -> Result<JobResult, PgError> {
    let plan = present(context, timeout).await;
    restart_with(context, plan).await
}

/// The plan for a start in the same role. A standby started by another process keeps the recovery settings in its
/// files.
pub(super) async fn present(context: &JobContext, timeout: Option<Duration>) -> Launch {
    let server = &context.server;
    let standby = server.look().await.recovery_files;
    let remembered = server.started_as().filter(|s| matches!(s, StartAs::Standby { .. }) == standby);
    let write_recovery = remembered.is_some();
    let present = if standby { StartAs::Standby { upstream: None } } else { StartAs::Primary };
    Launch {
        start: remembered.unwrap_or(present),
        write_recovery,
        // The stop ends a promotion in progress. Only the files show afterwards whether it was completed.
        role: Some(server.role()).filter(|role| *role != Role::Promoted),
        state: PgState::Starting,
        time_limit: context.start_timeout(timeout),
    }
}

/// Does a fast stop and starts with `plan`. A primary runs a CHECKPOINT first, to shorten the downtime.
pub(super) async fn restart_with(context: &JobContext, plan: Launch) -> Result<JobResult, PgError> {
    restart_around(context, plan, async {}).await
}

/// Like [`restart_with`], and does this work while the server is stopped.
pub(super) async fn restart_around(
    context: &JobContext,
    plan: Launch,
    work: impl Future<Output = ()>,
) -> Result<JobResult, PgError> {
    let server = &context.server;
    let checkpoint = plan.start == StartAs::Primary;
    let had_lease = checkpoint && server.has_lease();
    let was_running = server.state() == PgState::Running;
    server.set_state(PgState::Restarting);
    let is_planned = checkpoint && was_running;
    let is_announced = is_planned && server.may_call_back();
    // A primary that restarts as a standby has lost the lock and must not wait.
    let pauses_pools = is_announced || was_running && server.role() == Role::StandbyLeader;
    let stop = Shutdown {
        mode: StopMode::Fast,
        checkpoint,
        timeout: None,
        is_planned,
        is_announced,
        pauses_pools,
        within_restart: true,
    };
    if let Err(error) = shut_down(context, stop).await {
        // Cancelled before the signal, so the server is still running.
        if error == PgError::Cancelled && server.state() == PgState::Restarting {
            server.set_state(if was_running { PgState::Running } else { PgState::Starting });
        }
        return Err(error);
    }
    // The operator may have stopped this server in order to promote another one. Without a pause, `launch` checks this.
    let settings = server.settings();
    if had_lease && !server.has_lease() && settings.global.pause && settings.global.has_strict_failover() {
        let text = "the leader lock has expired during the restart, so PostgreSQL stays stopped. If no other member \
                    leads, repeat `patronictl restart`";
        warn!("{text}");
        server.set_state(PgState::Stopped);
        return Err(PgError::TimedOut(text.to_owned()));
    }
    work.await;
    let end = launch(context, plan).await;
    if let Err(error) = &end
        && *error != PgError::Cancelled
    {
        warn!("restart failed ({})", server.state());
        server.set_state(PgState::RestartFailed);
    }
    end
}
