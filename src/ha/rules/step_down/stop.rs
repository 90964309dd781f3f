//! Shutdown of the agent.

use super::demote;
use super::senders::{self, UnsentWal};
use crate::cluster::{CallbackEvent, ControlState, DataDir, Status, StopMode};
use crate::ha::cycle::{Cycle, EarlyExit, StageResult, Step};
use crate::ha::memory::ProcessEnd;
use crate::ha::rules::elect::candidates;
use crate::ha::rules::every_cycle::pause;
use crate::ha::rules::fail::postmaster;
use crate::ha::rules::lead::{release, retention};
use crate::ha::rules::repair::discard::{self, Reason};
use crate::ha::rules::replicate::sync;
use crate::ha::rules::start::bootstrap;
use crate::ha::{Cause, Command, Decision, Event, Exit, Job, JobKind, JobPhase, JobResult, Level, backup};
use std::time::Duration;

/// How often to check for a candidate while the postmaster archives after its shutdown checkpoint.
const RETRY: Duration = Duration::from_secs(1);

/// How long a shutdown in maintenance mode waits for a server that is stopping for a restart. Without the agent it
/// would stay down.
const RESTART_TIMEOUT: Duration = Duration::from_mins(5);

/// Service managers commonly allow 30 s for the whole stop.
const COPY_TIMEOUT: Duration = Duration::from_secs(15);

/// Applies after a termination signal or a fatal error.
pub fn rule(cycle: &mut Cycle<'_>) -> StageResult {
    if cycle.memory.process_end.is_none() {
        if !cycle.view.stopping {
            return Ok(None);
        }
        begin(cycle, Exit { code: 0, reason: String::new(), leave_postgres: false })?;
        return Ok(Some(Decision::Stopping));
    }
    proceed(cycle).map(Some)
}

pub fn begin(cycle: &mut Cycle<'_>, exit: Exit) -> Result<(), EarlyExit> {
    let leads = cycle.memory.lease_until.is_some();
    cycle.emit(if leads { Event::Demoting(Cause::Shutdown) } else { Event::Stopping(Cause::Shutdown) });
    // A server that cannot outlive the agent would be killed, and lose the contents of its unlogged tables.
    let leave = pause::drops_fence(cycle) && cycle.view.stopping && !cycle.view.me.ends_container;
    let exit = Exit { leave_postgres: leave || exit.leave_postgres, ..exit };
    cycle.memory.process_end = Some(ProcessEnd::new(exit, cycle.view.now));
    cycle.memory.demotion.end();
    proceed(cycle).map(|_| ())
}

fn proceed(cycle: &mut Cycle<'_>) -> Step {
    let Some(end) = cycle.memory.process_end.clone() else { return Ok(Decision::Stopping) };
    if end.exit.leave_postgres {
        if let Some(job) = &cycle.view.server.job {
            let starts_again = matches!(job.job.kind(), JobKind::Restart | JobKind::Follow);
            match job.phase {
                // The start completes without the agent, and the next agent adopts the server.
                JobPhase::WaitReady => {}
                JobPhase::Stopping | JobPhase::ShutDown { .. } if starts_again => {
                    let waited = cycle.view.now.since(end.since);
                    if waited < RESTART_TIMEOUT {
                        cycle.wake_within(RESTART_TIMEOUT.saturating_sub(waited));
                        return Ok(Decision::Stopping);
                    }
                    cycle.warn(
                        "PostgreSQL is still stopping for a restart. \
                         The agent is exiting, so start it manually once it has stopped",
                    );
                    cycle.defer(Command::CancelJob);
                }
                _ => cycle.defer(Command::CancelJob),
            }
        }
        cycle.info("Leader key is not deleted and Postgresql is not stopped due paused state");
        cycle.disable_watchdog();
        cycle.exit = Some(end.exit);
        return Ok(Decision::Stopping);
    }
    if let Some(job) = &cycle.view.server.job {
        match job.job.kind() {
            JobKind::Stop => return beside_stop(cycle, &end),
            JobKind::MoveDataAside => return Ok(Decision::Stopping),
            _ => {}
        }
        let led = cycle.facts.has_lock;
        if led && !keep_lock(cycle, &end)? && cycle.view.writes().need_lock() {
            stop_at_once(cycle)?;
        } else if !job.cancelled {
            cycle.warn(format!("Cancelling long running task {}", cycle.action()));
            cycle.defer(Command::CancelJob);
        }
        return Ok(Decision::Stopping);
    }
    if cycle.facts.running {
        return match end.stopped {
            Some(_) if end.escalated => failed(cycle, end),
            Some(_) => escalate(cycle),
            None => stop_server(cycle, &end),
        };
    }
    finish(cycle, end)
}

/// Renews the lock while the server may write. Returns whether it is held. After an unconfirmed renewal it counts as
/// held until the lease expires, which the fence enforces.
fn keep_lock(cycle: &mut Cycle<'_>, end: &ProcessEnd) -> Result<bool, EarlyExit> {
    let is_unreachable = cycle.view.cluster.is_err();
    let is_lost = !is_unreachable && !cycle.facts.has_lock;
    if end.released || is_lost {
        return Ok(false);
    }
    if is_unreachable {
        return Ok(cycle.facts.is_leader);
    }
    match cycle.renew() {
        Ok(lease) => Ok(lease.is_some()),
        Err(EarlyExit::DcsUnreachable) => Ok(cycle.facts.is_leader),
        Err(other) => Err(other),
    }
}

fn stop_server(cycle: &mut Cycle<'_>, end: &ProcessEnd) -> Step {
    let leads = cycle.facts.has_lock;
    if end.stop.is_none() && sync::must_wait_for_release(cycle) {
        return Ok(Decision::Stopping);
    }
    if !keep_lock(cycle, end)? && leads && cycle.view.writes().need_lock() {
        stop_at_once(cycle)?;
    } else {
        // The successor's copies should know of a logical slot that was dropped or created again since the last cycle.
        if leads && cycle.cluster.status.logical.is_some() {
            retention::write_status_later(cycle);
        }
        let timeout = demote::stop_timeout(cycle);
        start_stop(cycle, Job::Stop { mode: StopMode::Fast, checkpoint: false, timeout, role: None })?;
    }
    Ok(Decision::Stopping)
}

/// The lock is lost: no time for a clean stop.
fn stop_at_once(cycle: &mut Cycle<'_>) -> Result<(), EarlyExit> {
    cycle.log(Level::Error, "failed to update leader lock");
    let timeout = Some(cycle.view.global.retry_timeout);
    start_stop(cycle, Job::Stop { mode: StopMode::Immediate, checkpoint: false, timeout, role: None })
}

fn start_stop(cycle: &mut Cycle<'_>, job: Job) -> Result<(), EarlyExit> {
    match cycle.start("stop", job)? {
        Ok(id) => {
            if let Some(end) = cycle.memory.process_end.as_mut() {
                end.stop = Some(id);
            }
        }
        Err(_) => {
            cycle.defer(Command::CancelJob);
            cycle.wake_within(RETRY);
        }
    }
    Ok(())
}

/// During the stop, keeps the lock until a candidate has received all WAL.
fn beside_stop(cycle: &mut Cycle<'_>, end: &ProcessEnd) -> Step {
    demote::at_safe_point(cycle);
    let lost_before = end.released || !cycle.facts.is_leader;
    let held = keep_lock(cycle, end)?;
    let adopted = end.stop.is_none();
    if adopted && let Some(now) = cycle.memory.process_end.as_mut() {
        now.stop = cycle.job;
    }
    if held && !end.escalated && postmaster::hangs_in_stop(cycle)? {
        return escalate(cycle);
    }
    if end.released {
        senders::end_stalled(cycle, UnsentWal::SentLater)?;
    } else if held {
        senders::end_stalled(cycle, UnsentWal::Lost)?;
    }
    if !held {
        let fast = |job: &Job| matches!(job, Job::Stop { mode: StopMode::Fast, .. });
        let still_fast = cycle.view.server.job.as_ref().is_some_and(|j| fast(&j.job));
        if !lost_before && still_fast && cycle.view.writes().need_lock() {
            stop_at_once(cycle)?;
        }
        return Ok(Decision::Stopping);
    }
    let Some((checkpoint, release)) = demote::shut_down_point(cycle) else { return Ok(Decision::Stopping) };
    if candidates::exists(cycle, Some(checkpoint))? {
        release::now(cycle, Some(release))?;
        if let Some(end) = cycle.memory.process_end.as_mut() {
            end.released = true;
        }
    } else {
        let status = Status { optime: Some(release), ..cycle.cluster.status.clone() };
        if status != cycle.cluster.status {
            cycle.defer(Command::WriteStatus(status));
        }
        cycle.wake_within(RETRY);
    }
    Ok(Decision::Stopping)
}

/// A server that did not stop cleanly must not outlive the lock, which will no longer be renewed.
fn escalate(cycle: &mut Cycle<'_>) -> Step {
    cycle.warn("pg_ctl stop failed");
    if let Some(end) = cycle.memory.process_end.as_mut() {
        end.escalated = true;
        end.stopped = None;
        end.stop = None;
    }
    let timeout = Some(cycle.view.global.retry_timeout);
    start_stop(cycle, Job::Stop { mode: StopMode::Immediate, checkpoint: false, timeout, role: None })?;
    Ok(Decision::Stopping)
}

fn failed(cycle: &mut Cycle<'_>, end: ProcessEnd) -> Step {
    // The watchdog is no longer fed, so it will fence a server that still accepts writes.
    let watchdog = if cycle.view.watchdog.active { " Leaving watchdog running." } else { "" };
    cycle.log(Level::Error, format!("PostgreSQL shutdown failed, leader key not removed.{watchdog}"));
    let code = if end.exit.code == 0 { 1 } else { end.exit.code };
    cycle.exit = Some(Exit { code, leave_postgres: true, ..end.exit });
    Ok(Decision::Stopping)
}

/// Cleans up an interrupted bootstrap. Its data directory is unusable, and its `initialize` key would block all members
/// indefinitely. Returns whether that takes longer than this cycle.
fn give_up_bootstrap(cycle: &mut Cycle<'_>) -> Result<bool, EarlyExit> {
    let moved = cycle.view.server.ended.iter().any(|end| end.job.kind() == JobKind::MoveDataAside);
    let facts = &cycle.view.server.facts;
    // A partial copy is reported as an empty directory.
    let may_have_files = facts.data_dir != DataDir::Empty || facts.unfinished.is_some();
    if !moved && may_have_files {
        return Ok(discard::start(cycle, "moving data directory aside", Reason::FailedBootstrap)?.is_ok());
    }
    if !bootstrap::is_taken(cycle) {
        cycle.info("removing initialize key after failed attempt to bootstrap the cluster");
        cycle.defer(Command::CancelInitialize);
    }
    cycle.memory.bootstrap.end();
    Ok(false)
}

/// Only the holder of the lock may copy WAL to a further backup repository. A leader without a successor therefore keeps
/// the lock for a moment, until its backup manager has copied the last segments.
fn awaits_copy_of_wal(cycle: &mut Cycle<'_>, end: &ProcessEnd) -> Result<bool, EarlyExit> {
    let (server, cluster) = (&cycle.view.server, std::sync::Arc::clone(&cycle.cluster));
    let has_stopped = matches!(end.stopped, Some(JobResult::Stopped { .. })) && cycle.facts.has_lock && !end.released;
    let control = server.facts.control.as_ref().filter(|it| has_stopped && it.state == ControlState::ShutDown);
    let Some(checkpoint) = control.map(|control| control.checkpoint_lsn) else { return Ok(false) };
    let (lacking, waited) = (backup::uncopied(&cluster, checkpoint), cycle.view.now.since(server.state_since));
    if lacking.is_empty() || candidates::exists(cycle, Some(checkpoint))? {
        return Ok(false);
    }
    let reachable = lacking.iter().find(|(_, state)| state.ready.contains(cycle.me()));
    if let Some((name, _)) = reachable.filter(|_| waited < COPY_TIMEOUT)
        && keep_lock(cycle, end)?
    {
        cycle.info(format!("Copying the last WAL to the backup repository {name}"));
        cycle.wake_within(RETRY);
        return Ok(true);
    }
    for (name, state) in lacking {
        let first = state.archive.as_ref().and_then(|lag| lag.lacking.as_ref());
        let what = first.map_or("the last segments".to_owned(), |(segment, _)| format!("the segments from {segment}"));
        cycle.warn(format!(
            "The backup repository {name} may lack {what} up to the shutdown at LSN {checkpoint}. Restore from the \
             first repository, or start the cluster again, whose leader then copies them"
        ));
    }
    Ok(false)
}

/// After the stop: release the lock, update the member key, and exit.
fn finish(cycle: &mut Cycle<'_>, end: ProcessEnd) -> Step {
    // A bootstrap that is complete but not yet published is continued by the next agent process.
    let is_complete = cycle.memory.bootstrap.is_complete();
    let unfinished = cycle.memory.bootstrap.is_running() && !is_complete;
    if unfinished && give_up_bootstrap(cycle)? {
        return Ok(Decision::Stopping);
    }
    if awaits_copy_of_wal(cycle, &end)? {
        return Ok(Decision::Stopping);
    }
    let leads_without_dcs = cycle.view.cluster.is_err() && cycle.facts.is_leader;
    let holds = cycle.facts.has_lock || leads_without_dcs;
    if !end.released && holds {
        let optime = match &end.stopped {
            Some(JobResult::Stopped { release, .. }) => Some(*release),
            _ => None,
        };
        release::now(cycle, optime)?;
    }
    if matches!(end.stopped, Some(JobResult::Stopped { .. } | JobResult::Done)) {
        cycle.callback(CallbackEvent::OnStop, cycle.role);
    }
    cycle.disable_watchdog();
    cycle.exit = Some(end.exit);
    Ok(Decision::Stopping)
}
