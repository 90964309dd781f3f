//! Starts a server that is down.

use super::primary::{self, Start};
use super::restored;
use crate::cluster::{CallbackEvent, ControlState, PgState, Role};
use crate::ha::cycle::{Cycle, Lease, StageResult, Step};
use crate::ha::memory::{DemoteMode, RewindState, StartEvent};
use crate::ha::rules::elect::candidates;
use crate::ha::rules::fail::long_recovery;
use crate::ha::rules::follow::attachment;
use crate::ha::rules::lead::release;
use crate::ha::rules::repair::discard::{self, Reason};
use crate::ha::rules::repair::{delayed, diverged};
use crate::ha::rules::step_down::demote;
use crate::ha::{Cause, Decision, Job};

/// Checks the result of a start attempt, in the first cycle after it.
pub fn look_back(cycle: &mut Cycle<'_>) -> StageResult {
    if cycle.memory.repair.is_removal_due() && !cycle.facts.running && !cycle.facts.paused {
        let refused = discard::start(cycle, "removing data directory", Reason::RewindFailed)?.err();
        return Ok(Some(refused.unwrap_or(Decision::RemovingData)));
    }
    if !cycle.memory.start.take_attempt() {
        return Ok(None);
    }
    // The remote server may be unavailable for a long time. A standby leader does not keep the lock while waiting for
    // it.
    let open = cycle.facts.has_lock && cycle.memory.rewind.state() == RewindState::Check;
    let may_start = open || !diverged::is_at_issue(cycle);
    if may_start && !cycle.facts.running {
        cycle.disable_watchdog();
        if !cycle.facts.has_lock {
            return Ok(Some(Decision::FailedStart));
        }
        announce_demotion(cycle);
        release::now(cycle, None)?;
        return Ok(Some(Decision::ReleasedAfterFailedStart));
    }
    cycle.memory.start.end_outage();
    cycle.memory.rewind.started();
    Ok(None)
}

/// For a leader whose server has exited and will not be started. Its callbacks may have to remove an address.
pub fn announce_demotion(cycle: &mut Cycle<'_>) {
    if matches!(cycle.role, Role::Primary | Role::StandbyLeader) {
        cycle.set_role(Role::Demoted);
        cycle.callback(CallbackEvent::OnRoleChange, Role::Demoted);
    }
}

/// Starts a stopped server: as a primary if it was one and still holds the lock, otherwise as a standby.
pub fn rule(cycle: &mut Cycle<'_>) -> StageResult {
    if cycle.facts.running {
        return Ok(None);
    }
    cycle.warn("Postgresql is not running.");
    if continues_after_pause(cycle)
        && let Some(lease) = cycle.acquire()?
        && cycle.activate_watchdog()?
    {
        return start_primary(cycle, lease).map(Some);
    }
    let lease = if cycle.facts.has_lock { cycle.renew()? } else { None };
    let time_limit = cycle.view.global.primary_start_timeout;
    if lease.is_some() && time_limit.is_zero() && candidates::exists(cycle, None)? {
        cycle.info("Primary crashed. Failing over.");
        demote::begin(cycle, DemoteMode::Immediate, Cause::Crash)?;
        return Ok(Some(Decision::FailedOverAfterCrash));
    }
    if lease.is_some()
        && let Some(rule) = long_recovery::rule(cycle)?
    {
        return Ok(Some(rule));
    }
    log_control_data(cycle);
    if let Some(moment) = diverged::too_early(cycle)
        && !diverged::is_at_issue(cycle)
    {
        cycle.wake_at(moment);
        return Ok(Some(Decision::FailedStart));
    }
    if let Some(lease) = lease
        && !time_limit.is_zero()
        && was_primary(cycle)
    {
        return start_primary(cycle, lease).map(Some);
    }
    cycle.disable_watchdog();
    if let Some(rule) = diverged::awaits_pg_rewind(cycle) {
        return Ok(Some(rule));
    }
    if let Some(rule) = clean_up(cycle)? {
        return Ok(Some(rule));
    }
    if cycle.facts.has_lock && lease.is_none() {
        // The view is out of date: the lock has been lost.
        cycle.reload()?;
    }
    start_standby(cycle, lease).map(Some)
}

/// Whether the server was just running as a primary, and nothing requires another role.
fn was_primary(cycle: &Cycle<'_>) -> bool {
    let facts = &cycle.view.server.facts;
    let state = facts.control.as_ref().map(|c| c.state);
    let starts_by_itself = matches!(
        state,
        Some(
            ControlState::InProduction
                | ControlState::InCrashRecovery
                | ControlState::ShuttingDown
                | ControlState::ShutDown
        )
    );
    let crashed = matches!(cycle.view.server.state, PgState::Crashed | PgState::Running);
    let primary = cycle.role == Role::Primary && !facts.recovery_files;
    starts_by_itself && crashed && primary && !cycle.in_standby_cluster() && !has_successor(cycle)
}

/// Whether a pause has just ended in which the end of its container shut down the primary of a cluster without other
/// members. On a host, that server would have kept running. There is nobody to elect instead, and a start as a standby
/// would empty its unlogged tables.
fn continues_after_pause(cycle: &Cycle<'_>) -> bool {
    let (view, cluster) = (cycle.view, &cycle.cluster);
    let Some(control) = &view.server.facts.control else { return false };
    let keys = cluster.members.iter().map(|member| member.name.as_str());
    let failsafe = cluster.failsafe.iter().flat_map(|members| members.keys());
    let recorded = failsafe.chain(&cluster.sync.leader).chain(&cluster.sync.sync_standby).map(String::as_str);
    let is_alone = keys.chain(recorded).all(|name| name == cycle.me()) && cycle.facts.unlocked;
    // The operator may have put older data in place during the pause.
    let is_current = cluster.status.optime.is_some_and(|lsn| lsn <= control.checkpoint_lsn) && !has_successor(cycle);
    let was_primary = control.state == ControlState::ShutDown && !view.server.facts.recovery_files;
    let may_lead = !cycle.facts.nofailover && !cycle.facts.paused && !cycle.in_standby_cluster();
    view.me.ends_container && cycle.memory.pause.is_left_stopped() && is_alone && is_current && was_primary && may_lead
}

/// Whether the DCS shows a later timeline or another primary. The lock alone does not exclude that: a renewal that was
/// delayed beyond the lease creates the leader key again.
fn has_successor(cycle: &Cycle<'_>) -> bool {
    let (facts, lineage) = (&cycle.view.server.facts, cycle.cluster.lineage());
    // The control file shows a promotion only after the next checkpoint.
    let own = facts.control.as_ref().map(|control| control.timeline).max(facts.newest_timeline);
    let newest = Some(lineage.timeline()).max(lineage.reservation().map(|(timeline, _)| timeline));
    newest > own || primary::unfenced_rival(cycle).is_some()
}

fn start_primary(cycle: &mut Cycle<'_>, lease: Lease) -> Step {
    let timeout = cycle.view.global.primary_start_timeout;
    let refused = primary::start(cycle, "starting primary after failure", Start::Holder(lease, timeout))?.err();
    if refused.is_none() {
        cycle.memory.start.attempt();
        cycle.memory.callbacks.expect(StartEvent::Start);
    }
    Ok(refused.unwrap_or(Decision::StartingPrimary))
}

/// Runs crash recovery in single-user mode if the server was not shut down cleanly.
fn clean_up(cycle: &mut Cycle<'_>) -> StageResult {
    let facts = &cycle.view.server.facts;
    let dirty = matches!(
        facts.control.as_ref().map(|c| c.state),
        Some(ControlState::InProduction | ControlState::ShuttingDown | ControlState::InCrashRecovery)
    );
    if !dirty {
        return Ok(None);
    }
    if facts.backup_label {
        cycle.info(
            "Skipping single-user crash recovery because backup_label exists; PostgreSQL will handle it during normal startup",
        );
        return Ok(None);
    }
    // Single-user mode writes WAL and ends in the next segment. A restored primary would then seem to be ahead of its
    // standbys, and could neither stream the missing WAL nor be rewound.
    if diverged::is_crash_recovery_due(cycle)
        && let Some(lsn) = restored::missing_position(cycle)?
    {
        cycle.warn(format!(
            "Skipping single-user crash recovery because the local WAL ends before {lsn}, which a standby had \
             received. The data directory was probably restored to an older state"
        ));
        return Ok(None);
    }
    diverged::crash_recovery(cycle)
}

fn start_standby(cycle: &mut Cycle<'_>, lease: Option<Lease>) -> Step {
    let mut role = Role::Replica;
    let (rule, whom) = if lease.is_some() && !cycle.in_standby_cluster() {
        // Reset, so that the checkpoint after the coming promotion is requested.
        cycle.memory.rewind.reset();
        (Decision::StartingReadOnly, None)
    } else {
        // A running standby repeats a failed pg_rewind by itself, but a diverged server may be unable to start.
        let is_retry_due =
            cycle.memory.rewind.state() == RewindState::Failed && cycle.memory.repair.has_started_unrewound();
        if !cycle.memory.rewind.executed() || is_retry_due {
            cycle.memory.rewind.arm(cycle.facts.wants_repair);
        }
        if let Some(rule) = diverged::repair(cycle)? {
            return Ok(rule);
        }
        let mut rule = Decision::StartingSecondary;
        if cycle.in_standby_cluster() && lease.is_some() {
            (rule, role) = (Decision::StartingStandbyLeader, Role::StandbyLeader);
        } else if cycle.in_standby_cluster() && cycle.facts.unlocked {
            rule = Decision::StartingBehindRemote;
        }
        (rule, attachment::upstream_at_start(cycle)?)
    };
    if let Some(moment) = diverged::too_early(cycle) {
        cycle.wake_at(moment);
        return Ok(Decision::FailedStart);
    }
    let timeout = lease.map(|_| cycle.view.global.primary_start_timeout).filter(|timeout| !timeout.is_zero());
    let event = StartEvent::of_standby(cycle.role, role, cycle.memory.callbacks.has_joined());
    let action = crate::ha::sentence::STANDBY_START;
    let started = match delayed::redirection(cycle)? {
        Some(redirection) => discard::start(cycle, action, redirection.reason(whom))?,
        None => cycle.start(action, Job::Follow { upstream: whom, role, timeout })?,
    };
    let refused = started.err();
    if refused.is_none() {
        cycle.memory.start.attempt();
        cycle.memory.callbacks.expect(event);
        cycle.memory.repair.start_standby(cycle.memory.rewind.state() == RewindState::Failed);
    }
    Ok(refused.unwrap_or(rule))
}

fn log_control_data(cycle: &mut Cycle<'_>) {
    let lines = cycle.view.server.facts.control.as_ref().map(|c| c.lines.iter()).into_iter().flatten();
    let text: Vec<String> = lines.map(|(name, value)| format!("  {name}: {value}")).collect();
    cycle.info(format!("pg_controldata:\n{}\n", text.join("\n")));
}
