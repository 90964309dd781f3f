//! Stops a server: CHECKPOINT, `before_stop`, the signal, and then the steps that [`next_step`] chooses.

use super::stop_monitor::{POLL, StopMonitor, shutdown_point};
use super::{CHECKPOINT_TIMEOUT, JobContext, STEP_TIMEOUT};
use crate::actors::client_manager::PauseAllPools;
use crate::actors::supervisor::server::bounded;
use crate::cluster::{PgState, Postmaster, StopMode};
use crate::ha::shutdown::{Escalation, LONG_CHECKPOINT, SenderFacts, StopFacts, StopStep, next_step};
use crate::ha::{JobPhase, permanent_slots};
use crate::postgres::{PgError, ShutdownPoint};
use crate::reports::{WalSender, WorkerChange};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{MissedTickBehavior, timeout};
use tracing::{info, warn};

/// Timeouts of `before_stop` for a fast stop and for an immediate one, when the lock may already be lost.
const HOOK_TIMEOUT: Duration = Duration::from_secs(60);
const URGENT_HOOK_TIMEOUT: Duration = Duration::from_secs(2);
/// For the sessions that proxies have let in during a long checkpoint.
const SHORT_SESSION: Duration = Duration::from_secs(1);
/// Listing the WAL senders must not delay the stop for longer.
const SENDERS_TIMEOUT: Duration = Duration::from_millis(500);
/// How long the processes may take to exit after SIGKILL.
const KILL_TIMEOUT: Duration = Duration::from_secs(10);

const TIMED_OUT: &str = "Timeout during postmaster stop, aborting Postgres.";
const KEEP_CLIENT: &str = ". It can miss the last changes. To avoid that, give it a permanent slot, run `patronictl \
    switchover` before you stop the service, or raise primary_stop_client_timeout (0 disables this)";

#[derive(Clone, Copy)]
pub(super) struct Shutdown {
    pub mode: StopMode,
    /// Run a CHECKPOINT first.
    pub checkpoint: bool,
    /// The stop escalates after this time. `None`: a fast stop waits as long as it makes progress.
    pub timeout: Option<Duration>,
    /// A primary stops for a switchover, a restart, an operation or the end of its agent. This selects the rules that
    /// keep its last WAL from being lost.
    pub is_planned: bool,
    /// Notify the Citus coordinator first.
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
        return Ok(shutdown_point(context).await);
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
    let point = if plan.mode == StopMode::Fast { shutdown_point(context).await } else { None };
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
    // The service can be stopped at any time, which only the cycle learns.
    let has_service_timeout = plan.is_planned && !context.needs_archiver;
    let senders = if is_clean { list_senders(context, postmaster).await } else { None };
    let global = &context.server.settings().global;
    let facts = watch::Sender::new(StopFacts {
        is_planned: plan.is_planned,
        service_timeout: has_service_timeout.then(|| global.ttl.saturating_sub(global.loop_wait)),
        client_timeout: global.primary_stop_client_timeout,
        is_restart: plan.within_restart,
        is_unready_standby: senders.is_none() && context.server.facts().recovery_files,
        senders: senders.iter().flatten().map(|sender| sender_facts(context, sender)).collect(),
        ..StopFacts::new(plan.mode, plan.timeout)
    });
    // What a cycle has found during an earlier stop no longer holds.
    context.server.member_slots.take();
    context.phase(JobPhase::Stopping);
    context.server.note_stop(postmaster);
    signal(context, postmaster, plan.mode).await?;
    let monitor = StopMonitor { context, postmaster, senders: &senders.unwrap_or_default(), facts: &facts };
    let escalation = tokio::select! {
        biased;
        () = context.control().exited(postmaster) => return Ok(()),
        () = context.cancelled() => return Err(PgError::Cancelled),
        never = monitor.run(is_clean) => match never {},
        escalation = follow_steps(context, &facts) => escalation,
    };
    log_escalation(escalation, &facts.borrow());
    if plan.mode == StopMode::Fast {
        context.control().before_abort(postmaster).await;
        if let Err(error) = signal(context, postmaster, StopMode::Immediate).await {
            warn!("could not signal the postmaster: {error}");
        }
        facts.send_replace(StopFacts::after_escalation(plan.timeout));
        tokio::select! {
            biased;
            () = context.control().exited(postmaster) => return Ok(()),
            _ = follow_steps(context, &facts) => {}
        }
    }
    warn!("Sending SIGKILL to Postmaster and its children");
    bounded(STEP_TIMEOUT, "SIGKILL", context.control().kill_all(postmaster, KILL_TIMEOUT)).await
}

/// Waits and terminates WAL senders until the stop must escalate.
async fn follow_steps(context: &JobContext, facts: &watch::Sender<StopFacts>) -> Escalation {
    let mut changes = facts.subscribe();
    let mut ticks = tokio::time::interval(POLL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    // Unlike the clock of the lease, the timers' clock stands still while the host is suspended.
    let began = ticks.tick().await;
    let time_limit = facts.borrow().time_limit();
    let mut terminated = Vec::new();
    loop {
        let elapsed = began.elapsed();
        let step = next_step(&changes.borrow_and_update(), elapsed);
        match step {
            StopStep::Escalate(escalation) => return escalation,
            StopStep::EndSender(index) => facts.send_modify(|facts| {
                let it = facts.senders.remove(index);
                if context.control().end_sender(it.sender.process) {
                    log_termination(&it, elapsed);
                    terminated.push(it.sender.process);
                }
            }),
            StopStep::Wait => tokio::select! {
                biased;
                // If the client does not read, a sender blocks on its error message until it is signalled again.
                _ = ticks.tick() => terminated.retain(|process| context.control().end_sender(*process)),
                _ = changes.changed() => {}
                () = tokio::time::sleep(time_limit.saturating_sub(elapsed)) => {}
            },
        }
    }
}

fn log_termination(it: &SenderFacts, elapsed: Duration) {
    let WalSender { process, application_name: name, slot, .. } = &it.sender;
    if it.is_safe {
        tracing::info!("Disconnected the client of logical slot {slot}, which can continue on the next primary");
    } else if it.is_dispensable && !it.unconfirmed.is_zero() {
        let seconds = it.unconfirmed.as_secs();
        warn!(
            "Disconnected replication client {name:?} (slot {slot:?}): it has not confirmed the last WAL for {seconds} s"
        );
    } else if it.sender.logical_backlog.is_some() || it.is_dispensable {
        let client = match it.sender.logical_backlog {
            Some(_) => format!("the client of logical slot {slot}"),
            None => format!("replication client {name:?} (slot {slot:?})"),
        };
        let advice = if it.is_permanent { "" } else { KEEP_CLIENT };
        warn!("Disconnected {client}: it has delayed the shutdown for {} s{advice}", elapsed.as_secs());
    } else {
        let seconds = it.stalled.as_secs();
        warn!("Terminating WAL sender {}: standby {name} has delayed the shutdown for {seconds} s", process.pid);
    }
}

fn log_escalation(escalation: Escalation, facts: &StopFacts) {
    match escalation {
        Escalation::Timeout => warn!("{TIMED_OUT}"),
        Escalation::NoProgress => {
            warn!("The shutdown of PostgreSQL has made no progress for {} s", facts.stalled.as_secs());
            warn!("{TIMED_OUT}");
        }
        Escalation::Archiver => {
            warn!("Not waiting for archive_command, which delays the shutdown. The remaining WAL is archived later");
        }
        Escalation::CrashRecovery => {
            warn!("PostgreSQL is in crash recovery and cannot shut down cleanly: stopping it immediately");
        }
    }
}

/// The senders at the first clean stop of this postmaster, which accepts no connection after that. `None`: the server
/// did not respond.
async fn list_senders(context: &JobContext, postmaster: Postmaster) -> Option<Vec<WalSender>> {
    let earlier = context.server.clean_stop.borrow().clone();
    if let Some((_, senders)) = earlier.filter(|(stopped, _)| *stopped == postmaster) {
        return senders;
    }
    let senders = bounded(SENDERS_TIMEOUT, "the query", context.control().wal_senders()).await;
    let senders = senders
        .inspect_err(|error| warn!("Could not list the replication clients, which can delay the shutdown: {error}"))
        .ok();
    context.server.clean_stop.replace(Some((postmaster, senders.clone())));
    senders
}

fn sender_facts(context: &JobContext, sender: &WalSender) -> SenderFacts {
    let global = &context.server.settings().global;
    let is_copied = global.use_slots && context.server.version().is_some_and(|version| version.at_least(110_000));
    let is_configured = global.slots.get(&sender.slot).and_then(permanent_slots::kind).is_some();
    let has_copies = context.server.slot_safety.borrow().get(&sender.slot).copied();
    // An upgrade, a restore and a switch between clusters leave the slot's WAL behind.
    let is_permanent = has_copies.unwrap_or(is_copied && is_configured) && !context.needs_archiver;
    SenderFacts { is_safe: is_permanent && has_copies.is_some(), ..SenderFacts::new(sender.clone(), is_permanent) }
}

/// Ignores the error if the postmaster has just exited.
async fn signal(context: &JobContext, postmaster: Postmaster, mode: StopMode) -> Result<(), PgError> {
    let sent = bounded(STEP_TIMEOUT, "signal to the postmaster", context.control().signal_stop(postmaster, mode)).await;
    match sent {
        Err(error) if context.server.postmaster() == Some(postmaster) => Err(error),
        _ => Ok(()),
    }
}
