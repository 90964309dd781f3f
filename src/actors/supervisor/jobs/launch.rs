//! Starts a postmaster and waits until it is ready.

use super::{JobContext, STEP_TIMEOUT};
use crate::actors::supervisor::server::{PROBE_TIMEOUT, bounded};
use crate::cluster::{PgState, Postmaster, Readiness, Role, StopMode};
use crate::ha::{JobPhase, JobResult};
use crate::postgres::{PgError, StartAs};
use std::time::Duration;
use tokio::time::timeout;
use tracing::{error, warn};

/// The first pause between two probes; later ones grow to [`SLOWEST_PROBE`].
const FIRST_PROBE: Duration = Duration::from_millis(10);
const SLOWEST_PROBE: Duration = Duration::from_millis(250);
/// Maximum wait for a postmaster to exit after its start was cancelled.
const TERMINATE_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) struct Launch {
    /// The recovery settings.
    pub start: StartAs,
    /// Write the settings of `start`; otherwise only update the existing files.
    pub write_recovery: bool,
    /// The new role; `None`: derived from the files.
    pub role: Option<Role>,
    /// The state published during the start.
    pub state: PgState,
    /// Maximum wait until the server is ready.
    pub time_limit: Duration,
}

/// `pg_ctl stop` polls for the removal of the pid file ten times a second (once a second before version 10). It would
/// mistake the next server's file for that of the stopped one.
const PG_CTL_LOOKS: Duration = Duration::from_millis(250);
const OLD_PG_CTL_LOOKS: Duration = Duration::from_millis(1200);

enum Wait {
    Ready,
    Exited,
    Retries,
    Cancelled,
}

/// Writes the files, starts the postmaster and waits. A server that is alive but not ready in time keeps running.
pub(super) async fn launch(context: &JobContext, plan: Launch) -> Result<JobResult, PgError> {
    let server = &context.server;
    context.check_cancelled()?;
    show_the_end(context).await?;
    if let Some(postmaster) = server.postmaster() {
        error!("Cannot start PostgreSQL because one is already running.");
        server.set_state(plan.state);
        return wait(context, postmaster, plan.time_limit).await;
    }
    server.set_state(plan.state);
    server.clear_pending_restart();
    match spawn(context, &plan).await {
        Ok(postmaster) => wait(context, postmaster, plan.time_limit).await,
        Err(error) => {
            if error != PgError::Cancelled {
                error!("could not start PostgreSQL: {error}");
            }
            let cancelled = error == PgError::Cancelled;
            server.set_state(if cancelled { PgState::Stopped } else { PgState::StartFailed });
            Err(error)
        }
    }
}

/// Delays the start after a manual stop, so that `pg_ctl` sees the server exit or can restart it.
///
/// A postmaster that was asked to stop removes its pid file in every mode. A killed one leaves it, and causes no delay.
async fn show_the_end(context: &JobContext) -> Result<(), PgError> {
    let server = &context.server;
    let Some(ended) = server.ended_unasked().filter(|_| !context.control().has_pid_file()) else { return Ok(()) };
    let is_old = server.version().is_some_and(|version| !version.at_least(100_000));
    let looks = if is_old { OLD_PG_CTL_LOOKS } else { PG_CTL_LOOKS };
    let rest = looks.saturating_sub(server.clock.mono().since(ended));
    if !rest.is_zero() {
        tokio::select! {
            () = context.cancelled() => return Err(PgError::Cancelled),
            () = tokio::time::sleep(rest) => {}
        }
        server.look().await;
    }
    Ok(())
}

async fn spawn(context: &JobContext, plan: &Launch) -> Result<Postmaster, PgError> {
    let server = &context.server;
    if let Some(role) = plan.role {
        server.configure_for(role);
    }
    if plan.write_recovery {
        context.step("writing the configuration", context.control().write_config(&plan.start)).await?;
    } else {
        context.step("writing the configuration", context.control().rewrite_config()).await?;
    }
    server.set_started_as(Some(plan.start.clone()));
    let role = match plan.role {
        Some(role) => role,
        None => role_by_files(context).await,
    };
    if role == Role::Primary || plan.start == StartAs::Primary {
        server.check_lease()?;
    }
    let postmaster = context.step("start of the postmaster", context.control().launch(&plan.start)).await?;
    server.set_role(role);
    server.set_postmaster(postmaster);
    Ok(postmaster)
}

async fn role_by_files(context: &JobContext) -> Role {
    if context.server.look().await.recovery_files { Role::Replica } else { Role::Primary }
}

async fn wait(context: &JobContext, postmaster: Postmaster, time_limit: Duration) -> Result<JobResult, PgError> {
    let server = &context.server;
    context.phase(JobPhase::WaitReady);
    let end = tokio::select! {
        biased;
        () = context.control().exited(postmaster) => Wait::Exited,
        () = context.cancelled() => Wait::Cancelled,
        () = ready(context) => Wait::Ready,
        () = tokio::time::sleep(time_limit) => Wait::Retries,
    };
    match end {
        Wait::Ready => {
            server.set_state(PgState::Running);
            server.look().await;
            server.refresh_pending_restart(Duration::ZERO);
            Ok(JobResult::Done)
        }
        Wait::Exited => {
            error!("postmaster is not running");
            server.postmaster_exited(postmaster);
            server.set_state(PgState::StartFailed);
            Err(PgError::Program("postmaster is not running".to_owned()))
        }
        Wait::Retries => {
            warn!("Timed out waiting for PostgreSQL to start");
            Ok(JobResult::StillStarting)
        }
        Wait::Cancelled => {
            terminate(context, postmaster).await;
            Err(PgError::Cancelled)
        }
    }
}

async fn ready(context: &JobContext) {
    let mut pause = FIRST_PROBE;
    loop {
        let probe = timeout(PROBE_TIMEOUT, context.control().readiness()).await;
        let readiness = probe.unwrap_or(Readiness::NoResponse);
        context.server.set_readiness(readiness);
        if readiness == Readiness::Accepting {
            return;
        }
        tokio::time::sleep(pause).await;
        pause = (pause * 3 / 2).min(SLOWEST_PROBE);
    }
}

/// Stops a half-started server, which must not continue in a role that is no longer wanted.
async fn terminate(context: &JobContext, postmaster: Postmaster) {
    let server = &context.server;
    let control = context.control();
    let signal = control.signal_stop(postmaster, StopMode::Immediate);
    if let Err(error) = bounded(STEP_TIMEOUT, "immediate stop", signal).await {
        warn!("could not stop the starting server: {error}");
    }
    if timeout(TERMINATE_TIMEOUT, control.exited(postmaster)).await.is_err() {
        warn!("Sending SIGKILL to Postmaster and its children");
        let kill = control.kill_all(postmaster, TERMINATE_TIMEOUT);
        if let Err(error) = bounded(STEP_TIMEOUT, "SIGKILL", kill).await {
            warn!("could not kill the starting server: {error}");
            server.set_state(PgState::StopFailed);
            return;
        }
    }
    server.postmaster_exited(postmaster);
    server.set_state(PgState::Stopped);
}
