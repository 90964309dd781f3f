//! Stops a server: CHECKPOINT, `before_stop`, the signal, monitoring, and escalation after a timeout.

use super::{CHECKPOINT_TIMEOUT, JobContext, STEP_TIMEOUT, senders};
use crate::actors::client_manager::PauseAllPools;
use crate::actors::supervisor::server::bounded;
use crate::api::facts::LONG_CHECKPOINT;
use crate::cluster::{ControlState, PgState, Postmaster, StopMode, WorkerChange};
use crate::ha::JobPhase;
use crate::postgres::process::activity::unchanged_for;
use crate::postgres::provision::archive::ARCHIVER_TIMEOUT;
use crate::postgres::{PgError, ShutdownPoint, WalSender};
use std::time::Duration;
use tokio::time::timeout;
use tracing::{info, warn};

/// The first pause between two checks of a stopping server; later ones grow to [`SLOWEST_LOOK`].
const FIRST_LOOK: Duration = Duration::from_millis(20);
const SLOWEST_LOOK: Duration = Duration::from_millis(250);
/// Timeouts of `before_stop` for a fast stop and for an immediate one, when the lock may already be lost.
const HOOK_TIMEOUT: Duration = Duration::from_secs(60);
const URGENT_HOOK_TIMEOUT: Duration = Duration::from_secs(2);
/// For the sessions that proxies have let in during a long checkpoint.
const SHORT_SESSION: Duration = Duration::from_secs(1);
/// Default time between an immediate stop and SIGKILL.
const IMMEDIATE_TIMEOUT: Duration = Duration::from_secs(10);
/// A fast stop that makes no progress for this long becomes an immediate one.
const STALL_TIMEOUT: Duration = Duration::from_secs(300);
/// [`STALL_TIMEOUT`] for a standby that accepted no connection. It may be restarting after the crash of one of its
/// processes.
const UNREADY_STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// How often a stopping primary is checked for crash recovery.
const CRASH_LOOK: Duration = Duration::from_secs(1);

const TIMED_OUT: &str = "Timeout during postmaster stop, aborting Postgres.";

#[derive(Clone, Copy)]
pub(super) struct Shutdown {
    pub mode: StopMode,
    /// Run a CHECKPOINT first.
    pub checkpoint: bool,
    /// The stop escalates after this time. `None`: a fast stop waits as long as it makes progress.
    pub timeout: Option<Duration>,
    /// Notify the Citus coordinator first. For the switchover or restart of a primary.
    pub is_announced: bool,
    /// Pause the pools of all members first. For a planned stop of the leader.
    pub pauses_pools: bool,
    /// Part of a restart: the published state does not change.
    pub within_restart: bool,
}

/// Stops the server. Returns the end of its WAL if it was a primary and shut down cleanly. If the job is cancelled
/// after the signal, returns `Cancelled`, and the server continues to stop unmonitored.
pub(super) async fn shut_down(context: &JobContext, plan: Shutdown) -> Result<Option<ShutdownPoint>, PgError> {
    let server = &context.server;
    // Skip the inspection if the postmaster is known: the disk may have failed, and the stop may be urgent.
    if server.postmaster().is_none() {
        server.look().await;
    }
    let Some(postmaster) = server.postmaster() else {
        server.set_state(PgState::Stopped);
        return Ok(point(context).await);
    };
    let is_running = matches!(server.state(), PgState::Running | PgState::Restarting);
    // A service stop cancels a restart, and continues its shutdown.
    let was_running = is_running || server.clean_stop.borrow().as_ref().is_some_and(|(it, _)| *it == postmaster);
    if plan.checkpoint && is_running {
        checkpoint(context, plan.timeout).await?;
    }
    let checkpoint_took = server.job_age();
    context.check_cancelled()?;
    if !plan.within_restart {
        server.set_state(PgState::Stopping);
    }
    if plan.is_announced {
        tokio::select! {
            () = server.announce(WorkerChange::BeforeDemote) => {}
            () = context.cancelled() => {}
        }
    }
    before_stop(context, plan.mode).await;
    // Clients wait from here on, so this follows the checkpoint and the script, which may be slow.
    if plan.pauses_pools && is_running {
        // In a restart, the proxies let clients in during the script too.
        let served_for = if plan.within_restart { server.job_age() } else { checkpoint_took };
        pause_pools(context, plan.checkpoint && served_for >= LONG_CHECKPOINT).await;
        if plan.within_restart {
            context.check_cancelled()?;
        }
    }
    let end = stop(context, postmaster, plan, was_running).await;
    match &end {
        Ok(_) => {
            server.postmaster_exited(postmaster);
            server.set_state(if plan.within_restart { PgState::Restarting } else { PgState::Stopped });
            server.look().await;
        }
        // The exit watch sets the state to `stopped` when the postmaster exits.
        Err(PgError::Cancelled) => server.set_state(PgState::Stopping),
        Err(error) => {
            warn!("pg_ctl stop failed: {error}");
            server.set_state(PgState::StopFailed);
        }
    }
    end?;
    let point = if plan.mode == StopMode::Fast { point(context).await } else { None };
    if let Some(point) = point.as_ref().filter(|_| was_running) {
        server.note_shutdown_checkpoint(point.checkpoint);
    }
    Ok(point)
}

async fn checkpoint(context: &JobContext, limit: Option<Duration>) -> Result<(), PgError> {
    context.phase(JobPhase::Checkpoint);
    let time_limit = limit.unwrap_or(CHECKPOINT_TIMEOUT);
    let run = bounded(time_limit, "CHECKPOINT", context.control().checkpoint(time_limit));
    tokio::select! {
        biased;
        end = run => {
            if let Err(error) = end {
                warn!("Exception during CHECKPOINT: {error}");
            }
            Ok(())
        }
        () = context.cancelled() => Err(PgError::Cancelled),
    }
}

/// `has_new_sessions`: the proxies have released the clients that they held during the checkpoint.
async fn pause_pools(context: &JobContext, has_new_sessions: bool) {
    let manager = context.server.pools.borrow().clone();
    let paused = async {
        if let Some(manager) = manager {
            manager.send(PauseAllPools { is_own_stop: true }).await.ok();
        }
        if has_new_sessions && context.server.settings().proxy.is_on() {
            tokio::time::sleep(SHORT_SESSION).await;
        }
    };
    tokio::select! {
        () = paused => {}
        () = context.cancelled() => {}
    }
}

async fn before_stop(context: &JobContext, mode: StopMode) {
    let time_limit = match mode {
        StopMode::Fast => HOOK_TIMEOUT,
        StopMode::Immediate => URGENT_HOOK_TIMEOUT,
    };
    tokio::select! {
        biased;
        end = timeout(time_limit, context.control().before_stop()) => {
            if end.is_err() {
                warn!("before_stop script did not finish within {} s", time_limit.as_secs());
            }
        }
        () = context.cancelled() => info!("before_stop script cancelled"),
    }
}

async fn stop(context: &JobContext, postmaster: Postmaster, plan: Shutdown, was_running: bool) -> Result<(), PgError> {
    context.check_cancelled()?;
    let is_clean = plan.mode == StopMode::Fast && was_running;
    let senders = if is_clean { senders::list(context, postmaster).await } else { None };
    let is_unready_standby = senders.is_none() && context.server.facts().recovery_files;
    let stall_timeout = if is_unready_standby { UNREADY_STALL_TIMEOUT } else { STALL_TIMEOUT };
    context.phase(JobPhase::Stopping);
    context.server.note_stop(postmaster);
    signal(context, postmaster, plan.mode).await?;
    let senders = senders.unwrap_or_default();
    let hands_over = plan.is_announced && !plan.within_restart;
    let watched = async {
        tokio::select! {
            biased;
            () = context.control().exited(postmaster) => {}
            () = watch(context, postmaster, is_clean) => {}
            () = senders::end_logical(context, postmaster, &senders, plan.is_announced) => {}
            () = senders::end_stalled(context, postmaster, &senders), if plan.is_announced => {}
            () = senders::report_awaited(context, postmaster, &senders), if hands_over => {}
        }
    };
    let limit = match plan.mode {
        StopMode::Immediate => Some(plan.timeout.unwrap_or(IMMEDIATE_TIMEOUT)),
        StopMode::Fast => plan.timeout,
    };
    let over = async {
        match limit {
            Some(limit) => tokio::time::sleep(limit).await,
            None => std::future::pending().await,
        }
    };
    tokio::select! {
        biased;
        () = watched => return Ok(()),
        () = context.cancelled() => return Err(PgError::Cancelled),
        () = over => warn!("{TIMED_OUT}"),
        () = stalls(context, postmaster, &senders, stall_timeout) => warn!("{TIMED_OUT}"),
        () = archiver_stalls(context, postmaster, plan), if plan.mode == StopMode::Fast && !context.needs_archiver => {
            warn!("Not waiting for archive_command, which delays the shutdown. The remaining WAL is archived later");
        }
        () = crash_recovery(context, postmaster), if plan.mode == StopMode::Fast => {
            warn!("PostgreSQL is in crash recovery and cannot shut down cleanly: stopping it immediately");
        }
    }
    if plan.mode == StopMode::Fast {
        context.control().before_abort(postmaster).await;
        if let Err(error) = signal(context, postmaster, StopMode::Immediate).await {
            warn!("could not signal the postmaster: {error}");
        }
        let time_limit = plan.timeout.unwrap_or(IMMEDIATE_TIMEOUT).max(IMMEDIATE_TIMEOUT);
        if timeout(time_limit, context.control().exited(postmaster)).await.is_ok() {
            return Ok(());
        }
    }
    warn!("Sending SIGKILL to Postmaster and its children");
    bounded(STEP_TIMEOUT, "SIGKILL", context.control().kill_all(postmaster, IMMEDIATE_TIMEOUT)).await
}

/// Returns when a stopping primary is found in crash recovery. It will write no shutdown checkpoint, and PostgreSQL
/// never finishes a fast stop that arrives between the crash of a process and the start of redo.
async fn crash_recovery(context: &JobContext, postmaster: Postmaster) {
    loop {
        tokio::time::sleep(CRASH_LOOK).await;
        let facts = context.control().look().await;
        let state = facts.control.map(|control| control.state);
        if facts.recovery_files || state == Some(ControlState::ShutDown) {
            return std::future::pending().await;
        }
        // The control file changes only after the startup process has synced the data directory.
        if state == Some(ControlState::InCrashRecovery) || context.control().startup_io(postmaster).await.is_some() {
            return;
        }
    }
}

/// Ignores the error if the postmaster has just exited.
async fn signal(context: &JobContext, postmaster: Postmaster, mode: StopMode) -> Result<(), PgError> {
    let sent = bounded(STEP_TIMEOUT, "signal to the postmaster", context.control().signal_stop(postmaster, mode)).await;
    match sent {
        Err(error) if context.server.postmaster() == Some(postmaster) => Err(error),
        _ => Ok(()),
    }
}

/// Polls a stopping server for remaining clients and for the state "shut down" in its control data. Never returns.
async fn watch(context: &JobContext, postmaster: Postmaster, clean: bool) {
    let mut pause = FIRST_LOOK;
    let mut told = false;
    loop {
        tokio::time::sleep(pause).await;
        context.server.set_no_clients(context.control().no_clients(postmaster).await);
        if clean
            && !told
            && let Some(point) = point(context).await
        {
            told = true;
            context.server.note_shutdown_checkpoint(point.checkpoint);
            context.phase(JobPhase::ShutDown { checkpoint: point.checkpoint, release: point.release });
        }
        // No status query succeeds during a stop, so nothing else would notice a hung postmaster.
        if clean && !told && pause == SLOWEST_LOOK {
            context.server.probe_connections();
        }
        pause = (pause * 3 / 2).min(SLOWEST_LOOK);
    }
}

/// Returns when the stop has made no progress for too long: first the WAL senders and the checkpointer, and after the
/// shutdown checkpoint the senders and the archiver.
async fn stalls(context: &JobContext, postmaster: Postmaster, senders: &[WalSender], limit: Duration) {
    let progress = async || match point(context).await {
        None => {
            // A logical sender that was not listed has no timeout of its own.
            let mut progress = context.control().sender_progress(postmaster).await;
            progress.retain(|it| senders.iter().any(|sender| sender.process == it.process));
            let sent: u64 = progress.iter().map(|sender| sender.pages).sum();
            context.control().checkpointer_writes(postmaster).await.map(|written| written.wrapping_add(sent))
        }
        Some(_) => context.control().shipping_io(postmaster).await,
    };
    unchanged_for(limit, progress).await;
    warn!("The shutdown of PostgreSQL has made no progress for {} s", limit.as_secs());
}

/// Returns when only the built-in `archive_command` has delayed the exit for too long. An immediate stop then changes
/// neither the control file nor the `.ready` marks.
async fn archiver_stalls(context: &JobContext, postmaster: Postmaster, plan: Shutdown) {
    let Some(keeper) = context.control().archive_keeper().filter(|keeper| keeper.is_built_in()) else {
        return std::future::pending().await;
    };
    let (server, mut last) = (&context.server, (None, context.server.clock.mono()));
    loop {
        tokio::time::sleep(SLOWEST_LOOK).await;
        // The new source of a standby cluster may get this WAL only through the archive.
        if server.settings().global.standby_cluster.is_some() || point(context).await.is_none() {
            continue;
        }
        let (backlog, now) = (keeper.backlog().await, server.clock.mono());
        // Clients wait for a restart, so progress does not extend it.
        if last.0.is_none() || backlog != last.0 && !plan.within_restart {
            last = (backlog, now);
        }
        let is_stalled = backlog > Some(0) && now.since(last.1) >= ARCHIVER_TIMEOUT;
        // A WAL sender exits when its standby has the shutdown checkpoint.
        if is_stalled && context.control().sender_progress(postmaster).await.is_empty() {
            return;
        }
    }
}

async fn point(context: &JobContext) -> Option<ShutdownPoint> {
    timeout(STEP_TIMEOUT, context.control().shutdown_point()).await.ok().flatten()
}
