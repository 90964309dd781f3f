//! Demotes a primary over several cycles, without blocking: stop, release the lock, wait for a new leader (2 s at
//! most), start as a standby.
//!
//! The lease is renewed until the lock is released, so that no member promotes while WAL is still being written. An
//! offline demotion keeps the recorded lease until the server is down, so that the fence's deadline does not move
//! earlier.

mod cluster;
pub mod switchover;

use super::senders::{self, UnsentWal};
use crate::cluster::{CallbackEvent, Readiness, Role, StopMode};
use crate::config::settings::SynchronousMode;
use crate::ha::cycle::{Cycle, EarlyExit, StageResult, Step};
use crate::ha::memory::{Archiving, DemoteMode, Demotion, StartEvent};
use crate::ha::rules::elect::candidates;
use crate::ha::rules::every_cycle::pause;
use crate::ha::rules::fail::postmaster;
use crate::ha::rules::lead::release;
use crate::ha::rules::repair::diverged;
use crate::ha::rules::replicate::sync;
use crate::ha::{Cause, Command, Decision, Event, Job, JobKind, JobPhase, JobResult, Level, upstream};
use crate::types::{Lsn, lease};
use std::time::Duration;

/// How long other members get to take the released lock before this server is started again.
const PAUSE_AFTER_RELEASE: Duration = Duration::from_secs(2);

/// How soon a refused immediate stop is retried.
const RETRY: Duration = Duration::from_millis(500);

/// The stop timeout for a hung server, which will not react to a signal that it has to handle.
const UNRESPONSIVE_STOP_TIMEOUT: Duration = Duration::from_millis(500);

/// Starts a demotion. If no server is running, the lock is released at once.
pub fn begin(cycle: &mut Cycle<'_>, mode: DemoteMode, cause: Cause) -> Result<(), EarlyExit> {
    cycle.emit(Event::Demoting(cause));
    cycle.info(format!("Demoting self ({})", mode.as_str()));
    cycle.memory.rewind.arm(cycle.facts.wants_repair);
    cycle.memory.callbacks.cancel_start();
    cycle.memory.start.end_timeout();
    cycle.memory.start.abandon();
    if cycle.facts.paused {
        cycle.memory.pause.switch_over();
    }
    let role = cycle.role;
    let archiving = if mode == DemoteMode::Cluster { cluster::archiving(cycle)? } else { Archiving::Off };
    cycle.memory.demotion.begin(mode, role, archiving);
    switchover::begin(cycle);
    if mode == DemoteMode::ImmediateNolock {
        cycle.forget_lease();
    }
    if cycle.facts.running || cycle.job.is_some() { stop_server(cycle) } else { after_stop(cycle).map(|_| ()) }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Resigned {
    Now,
    /// A demotion has begun, which releases the lock when the server is down.
    AfterStop,
}

/// Gives up the lock. A server that may accept writes is stopped first, unless maintenance mode forbids that.
pub fn resign(cycle: &mut Cycle<'_>, optime: Option<Lsn>, cause: Cause) -> Result<Resigned, EarlyExit> {
    if release::is_allowed(cycle) || pause::leaves_server_alone(cycle) {
        return release::now(cycle, optime).map(|()| Resigned::Now);
    }
    begin(cycle, DemoteMode::Immediate, cause).map(|()| Resigned::AfterStop)
}

/// Continues a demotion in progress.
pub fn rule(cycle: &mut Cycle<'_>) -> StageResult {
    if !cycle.memory.demotion.is_under_way() {
        return Ok(None);
    }
    keep_lock(cycle)?;
    proceed(cycle).map(Some)
}

/// Renews the lease until this demotion releases the lock. Losing the lock escalates to an immediate stop.
fn keep_lock(cycle: &mut Cycle<'_>) -> Result<(), EarlyExit> {
    let Some(demotion) = cycle.memory.demotion.get().cloned() else { return Ok(()) };
    let stopping = cycle.facts.running || cycle.job.is_some();
    if !demotion.mode().keeps_lock() || demotion.is_released() || !stopping {
        return Ok(());
    }
    let held = if cycle.facts.has_lock { cycle.renew()?.is_some() } else { false };
    // In a standby cluster the lock cannot make another member a primary, so the stop may finish cleanly. It must
    // finish before the fence's deadline.
    let harmless = demotion.mode() == DemoteMode::Cluster && cycle.in_standby_cluster();
    if !held && !cycle.facts.paused && !harmless {
        cycle.log(Level::Error, "failed to update leader lock");
        cycle.forget_lease();
        cycle.memory.demotion.escalate(DemoteMode::ImmediateNolock);
    }
    Ok(())
}

/// The next step of a demotion.
pub fn proceed(cycle: &mut Cycle<'_>) -> Step {
    let Some(demotion) = cycle.memory.demotion.get().cloned() else { return Ok(Decision::AwaitingNewLeader) };
    if demotion.wait_until().is_some() {
        return wait_or_follow(cycle);
    }
    if cluster::is_archiving(cycle, &demotion) {
        return Ok(during_stop(cycle));
    }
    let stop_runs = cycle.job.is_some() && cycle.job == demotion.stop().job();
    if stop_runs && demotion.mode() == DemoteMode::Graceful && postmaster::hangs_in_stop(cycle)? {
        cycle.memory.demotion.escalate(DemoteMode::Immediate);
    } else if stop_runs {
        at_safe_point(cycle);
        release_early(cycle)?;
        if !switchover::misses_candidate(cycle)? {
            end_stalled_senders(cycle)?;
        }
        return Ok(during_stop(cycle));
    }
    if demotion.stop().result().is_some() && cycle.facts.running && cycle.job.is_none() {
        cycle.warn("pg_ctl stop failed");
        if demotion.mode().is_immediate()
            && let Some(moment) = cycle.memory.start.delayed_until(cycle.view.now)
        {
            cycle.wake_at(moment);
            return Ok(Decision::AwaitingNewLeader);
        }
        cycle.memory.demotion.escalate(demotion.mode());
    }
    if cycle.facts.running || cycle.job.is_some() {
        stop_server(cycle)?;
        return Ok(during_stop(cycle));
    }
    after_stop(cycle)
}

/// Once all client sessions have exited during a stop, nothing more can be written and the watchdog is not needed.
pub fn at_safe_point(cycle: &mut Cycle<'_>) {
    if cycle.view.server.no_clients {
        cycle.disable_watchdog();
    }
}

fn during_stop(cycle: &Cycle<'_>) -> Decision {
    let renewed = cycle.facts.has_lock && cycle.facts.is_leader;
    if renewed { Decision::LeaderDuringJob(cycle.action()) } else { Decision::JobInProgress(cycle.action()) }
}

/// Starts the stop job. An immediate stop replaces any running job. If the stop is refused, the job is cancelled and
/// the stop is retried.
fn stop_server(cycle: &mut Cycle<'_>) -> Result<(), EarlyExit> {
    let Some(demotion) = cycle.memory.demotion.get().cloned() else { return Ok(()) };
    if demotion.stop().job().is_some() && cycle.job == demotion.stop().job() {
        return Ok(());
    }
    let immediate = demotion.mode().is_immediate();
    let job = Job::Stop {
        mode: if immediate { StopMode::Immediate } else { StopMode::Fast },
        checkpoint: demotion.mode() == DemoteMode::Graceful && !cycle.facts.starting,
        timeout: match immediate {
            true if is_unresponsive(cycle)
                || postmaster::accepts_no_connection(cycle)
                || cycle.memory.health.is_stall_overdue() =>
            {
                Some(lease::scaled(UNRESPONSIVE_STOP_TIMEOUT, cycle.view.global.ttl))
            }
            true => Some(cycle.view.global.retry_timeout),
            false => stop_timeout(cycle),
        },
        role: Some(Role::Demoted),
    };
    let action = match demotion.mode() {
        DemoteMode::Graceful => failover_action(cycle),
        DemoteMode::Cluster => cluster::ACTION.to_owned(),
        other => format!("demote {}", other.as_str()),
    };
    match cycle.start(&action, job)? {
        Ok(id) => cycle.memory.demotion.stop_started(id),
        Err(_) => {
            cycle.defer(Command::CancelJob);
            cycle.wake_within(RETRY);
        }
    }
    Ok(())
}

/// Whether neither the status query nor the port probe got a response.
pub fn is_unresponsive(cycle: &Cycle<'_>) -> bool {
    cycle.view.status.is_none() && cycle.view.server.readiness == Readiness::NoResponse
}

fn failover_action(cycle: &Cycle<'_>) -> String {
    format!("{}: demote", candidates::request(cycle).map_or("failover", |request| request.action()))
}

/// `primary_stop_timeout` applies in synchronous mode only.
pub fn stop_timeout(cycle: &Cycle<'_>) -> Option<Duration> {
    if sync::mode(cycle) == SynchronousMode::Off { None } else { cycle.view.global.primary_stop_timeout }
}

/// The control file says "shut down" while archiving continues. Releases the lock as soon as a candidate has received
/// the shutdown checkpoint.
fn release_early(cycle: &mut Cycle<'_>) -> Result<(), EarlyExit> {
    let Some(demotion) = cycle.memory.demotion.get().cloned() else { return Ok(()) };
    let Some((checkpoint, release)) = shut_down_point(cycle) else { return Ok(()) };
    let optime = match demotion.mode() {
        DemoteMode::Graceful => release,
        // The remote cluster has to reach the checkpoint.
        DemoteMode::Cluster if demotion.archiving() == Archiving::Off => checkpoint,
        _ => return Ok(()),
    };
    if demotion.is_released() || !cycle.facts.is_leader {
        return Ok(());
    }
    let survey = candidates::survey(cycle, Some(checkpoint))?;
    if survey.successors.is_empty() {
        cycle.wake_within(RETRY);
        return switchover::replace_lost_candidate(cycle, &survey.responses, Some(checkpoint));
    }
    cycle.set_role(Role::Demoted);
    cycle.memory.switchover.hand_over();
    give_up_key(cycle, Some(optime))
}

fn end_stalled_senders(cycle: &mut Cycle<'_>) -> Result<(), EarlyExit> {
    let unsent = match cycle.memory.demotion.get().filter(|demotion| demotion.mode() == DemoteMode::Graceful) {
        Some(demotion) if demotion.is_released() => UnsentWal::SentLater,
        Some(_) if cycle.facts.has_lock => UnsentWal::Lost,
        _ => return Ok(()),
    };
    senders::end_stalled(cycle, unsent)
}

/// The shutdown checkpoint and the position to publish, while the postmaster is still running after that checkpoint.
pub fn shut_down_point(cycle: &Cycle<'_>) -> Option<(Lsn, Lsn)> {
    let job = cycle.view.server.job.as_ref().filter(|j| j.job.kind() == JobKind::Stop)?;
    match job.phase {
        JobPhase::ShutDown { checkpoint, release } => Some((checkpoint, release)),
        _ => None,
    }
}

fn give_up_key(cycle: &mut Cycle<'_>, optime: Option<Lsn>) -> Result<(), EarlyExit> {
    release::now(cycle, optime)?;
    cycle.memory.demotion.lock_released();
    Ok(())
}

fn after_stop(cycle: &mut Cycle<'_>) -> Step {
    let Some(demotion) = cycle.memory.demotion.get().cloned() else { return Ok(Decision::AwaitingNewLeader) };
    cycle.disable_watchdog();
    cycle.set_role(Role::Demoted);
    if demotion.mode() == DemoteMode::Cluster {
        return cluster::after_stop(cycle, &demotion);
    }
    if demotion.mode().releases() {
        let optime = match demotion.stop().result() {
            Some(JobResult::Stopped { release, .. }) if demotion.mode() == DemoteMode::Graceful => Some(*release),
            _ => None,
        };
        if let Some(rule) = switchover::await_successor(cycle, &demotion, optime)? {
            return Ok(rule);
        }
        if !demotion.is_released() && cycle.facts.has_lock {
            give_up_key(cycle, optime)?;
        }
        begin_wait(cycle);
    } else {
        cycle.forget_lease();
    }
    announce_stop(cycle, &demotion);
    if demotion.mode().releases() { wait_or_follow(cycle) } else { follow(cycle) }
}

/// Gives other members time to take the released lock.
fn begin_wait(cycle: &mut Cycle<'_>) {
    cycle.memory.demotion.await_leader(cycle.view.now + PAUSE_AFTER_RELEASE);
}

/// Runs `on_stop` after a successful stop.
fn announce_stop(cycle: &mut Cycle<'_>, demotion: &Demotion) {
    if matches!(demotion.stop().result(), Some(JobResult::Stopped { .. } | JobResult::Done)) {
        cycle.callback(CallbackEvent::OnStop, demotion.role());
    }
}

/// A new leader ends the wait at once.
fn wait_or_follow(cycle: &mut Cycle<'_>) -> Step {
    let until = cycle.memory.demotion.get().and_then(|d| d.wait_until()).unwrap_or(cycle.view.now);
    let before = cycle.view.memory.demotion.get();
    if cycle.facts.has_lock && before.is_some_and(|d| d.is_released() && d.wait_until().is_some()) {
        // The release failed or was not confirmed.
        release::now(cycle, None)?;
    }
    let led = cycle.view.cluster.is_ok() && !cycle.facts.unlocked && !cycle.facts.has_lock;
    if !led && cycle.view.now < until {
        cycle.wake_at(until);
        return Ok(Decision::AwaitingNewLeader);
    }
    follow(cycle)
}

/// Starts the server as a standby, or rewinds it first.
fn follow(cycle: &mut Cycle<'_>) -> Step {
    let offline = cycle.memory.demotion.mode() == Some(DemoteMode::Offline);
    let role_before = cycle.memory.demotion.get().map_or(Role::Demoted, |d| d.role());
    cycle.memory.demotion.end();
    let mut whom = None;
    if !offline {
        if diverged::is_superseded(cycle) {
            // The next cycle runs crash recovery, without which the end of its WAL is unknown.
            cycle.wake_within(Duration::ZERO);
            return Ok(Decision::AwaitingNewLeader);
        }
        if let Some(rule) = diverged::repair(cycle)? {
            return Ok(rule);
        }
        whom = crate::ha::rules::follow::attachment::upstream_at_start(cycle)?;
    }
    let role = upstream::role(whom.as_deref(), cycle.facts.has_lock && cycle.facts.is_leader);
    let job = Job::Follow { upstream: whom, role, timeout: None };
    let refused = cycle.start("starting after demotion", job)?.err();
    if refused.is_none() {
        cycle.memory.callbacks.expect(StartEvent::of_standby(role_before, role, cycle.memory.callbacks.has_joined()));
    }
    Ok(refused.unwrap_or(Decision::StartingAfterDemotion))
}
