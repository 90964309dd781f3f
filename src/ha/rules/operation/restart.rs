//! A rolling restart. The member whose turn it is restarts, and passes the turn on when it is back in service. A leader
//! switches over instead, which restarts it as a standby. So a failover in between changes the plan only if a limit is
//! lowered, because the new primary must then restart in place before its standbys.

use super::{POLL, hand_over, time_in, write};
use crate::cluster::operation::{OperationKind, OperationState, RollingRestart, Turn};
use crate::cluster::{Operation, PendingRestart, PgState};
use crate::ha::Decision;
use crate::ha::call;
use crate::ha::cycle::{Cycle, EarlyExit, StageResult};
use crate::ha::memory::ServerClaim;
use crate::ha::operation::{is_in_service, turns};
use crate::ha::request::RestartFilter;
use crate::ha::rules::step_down::restart;
use std::sync::Arc;
use std::time::Duration;

/// The checkpoint and the shutdown do not count against the operation's timeout, but against this one.
const STOP_TIMEOUT: Duration = Duration::from_mins(15);

pub(super) fn advance(cycle: &mut Cycle<'_>, operation: &Operation, state: &RollingRestart) -> StageResult {
    if cycle.facts.paused {
        return Ok(None);
    }
    let Some(turn) = state.turn() else { return Ok(None) };
    // A reporting member that is off gets the new settings when it starts.
    if cycle.facts.has_lock && cycle.cluster.is_reporting(&turn.member) && cycle.cluster.member(&turn.member).is_none()
    {
        cycle.info(format!("The rolling restart skips the reporting member {}, which is off", turn.member));
        return record(cycle, operation, RollingRestart { done: state.done + 1, postmaster: None, ..state.clone() });
    }
    if let Some(error) = failure(cycle, operation, state, turn) {
        write(cycle, Operation { state: OperationState::Failed, error: Some(error), ..operation.clone() })?;
        return Ok(None);
    }
    // An earlier agent does not wait for the plan.
    if state.awaits_plan && state.done == 0 && state.postmaster.is_none() {
        return plan(cycle, operation, state).map(|()| None);
    }
    if turn.member != cycle.me() {
        return Ok(None);
    }
    cycle.wake_within(POLL);
    let begun = RollingRestart { postmaster: cycle.view.server.facts.postmaster, ..state.clone() };
    let next = match state.postmaster {
        None if !may_begin(cycle, state) => return Ok(None),
        None if !state.pending_only => begun,
        None => match pending(cycle)? {
            Some(settings) if settings.is_empty() => {
                RollingRestart { skipped: Some(state.skipped.unwrap_or(0) + 1), ..next_turn(cycle, state, turn) }
            }
            Some(_) => begun,
            None => return Ok(None),
        },
        before if before == cycle.view.server.facts.postmaster => return restart(cycle, operation, state, turn),
        Some(_) if is_back(cycle) => next_turn(cycle, state, turn),
        Some(_) => return Ok(None),
    };
    record(cycle, operation, next)
}

fn record(cycle: &mut Cycle<'_>, operation: &Operation, next: RollingRestart) -> StageResult {
    let state = if next.turn().is_some() { OperationState::Running } else { OperationState::Done };
    write(cycle, Operation { state, kind: OperationKind::Restart(next), ..operation.clone() })?;
    Ok(None)
}

/// The settings that need a restart, with the configuration of this cycle. A member key can be older than a change.
fn pending(cycle: &mut Cycle<'_>) -> Result<Option<PendingRestart>, EarlyExit> {
    Ok(cycle.ask(call::query_pending_restart())?.ok())
}

/// The leader orders the turns by its own pending settings, and begins with the first.
fn plan(cycle: &mut Cycle<'_>, operation: &Operation, state: &RollingRestart) -> Result<(), EarlyExit> {
    let cluster = Arc::clone(&cycle.cluster);
    if !cycle.facts.has_lock || !is_back(cycle) {
        return Ok(());
    }
    let Some(leader) = cluster.leader_member() else { return Ok(()) };
    cycle.wake_within(POLL);
    let Some(pending) = pending(cycle)? else { return Ok(()) };
    let mut names: Vec<&str> = state.turns.iter().map(|turn| turn.member.as_str()).collect();
    names.sort_unstable();
    names.dedup();
    let turns = turns(&cluster, &names, leader, &pending);
    let next = RollingRestart {
        turns,
        awaits_plan: false,
        done: 0,
        skipped: None,
        postmaster: None,
        position: None,
        ..*state
    };
    write(cycle, Operation { kind: OperationKind::Restart(next), ..operation.clone() }).map(drop)
}

/// Why the restart ends at this turn. Every member checks this, because the one whose turn it is may be gone.
fn failure(cycle: &mut Cycle<'_>, operation: &Operation, state: &RollingRestart, turn: &Turn) -> Option<String> {
    let name = &turn.member;
    let start_failure = cycle.view.server.facts.start_failure.as_ref();
    if let Some(reason) = start_failure
        && name == cycle.me()
        && !cycle.facts.running
    {
        return Some(format!("PostgreSQL on {name} does not start: {reason}"));
    }
    let published = cycle.cluster.member(name).map(|member| member.data.state);
    let (phase, limit) = match published {
        // After an outage of the DCS, the keys reappear one by one.
        None => ("absent", cycle.view.global.regular_ttl()),
        Some(Some(PgState::Stopping | PgState::Restarting)) => ("stopping", STOP_TIMEOUT),
        Some(_) if state.postmaster.is_none() => {
            ("waiting", Duration::from_secs(state.timeout).max(cycle.view.global.regular_ttl()))
        }
        // A synchronous standby first waits for its release, and a leader for a successor.
        Some(_) => ("starting", Duration::from_secs(state.timeout).saturating_add(cycle.view.global.loop_wait * 3)),
    };
    if time_in(cycle, &operation.id, &format!("{} {phase}", state.done)) < limit {
        return None;
    }
    let seconds = limit.as_secs();
    Some(match phase {
        "absent" => format!("the agent of {name} is not running"),
        "waiting" => {
            format!("{name} was not restarted, because it or another member was out of service for {seconds} s")
        }
        _ if cycle.facts.leader.as_ref() == Some(name) => {
            format!("{name} has neither switched over nor restarted within {seconds} s; see patronictl explain")
        }
        _ => format!("{name} is not streaming again after {seconds} s; see patronictl explain"),
    })
}

/// Whether this member, the leader and all members that were restarted are in service.
fn may_begin(cycle: &Cycle<'_>, state: &RollingRestart) -> bool {
    let cluster = &cycle.cluster;
    let serves = |name: &str| cluster.member(name).is_some_and(|member| is_in_service(cluster, member));
    let replayed = cycle.view.status.as_ref().filter(|status| status.in_recovery).map(|status| status.replay_lsn);
    is_back(cycle)
        && cycle.facts.leader.as_deref().is_some_and(serves)
        && state.turns.iter().take(state.done).all(|turn| serves(&turn.member) || cluster.is_reporting(&turn.member))
        // A delayed standby keeps a lowered limit until a restart after it has replayed that.
        && replayed.is_none_or(|replayed| replayed >= state.position || cycle.view.me.is_delayed)
}

fn is_back(cycle: &Cycle<'_>) -> bool {
    if cycle.facts.starting {
        return false;
    }
    let Some(status) = cycle.view.status.as_ref() else { return false };
    match cycle.facts.has_lock {
        true => !status.in_recovery || cycle.in_standby_cluster(),
        false => cycle.view.me.tags.nostream() || status.is_streaming() || status.awaits_delay,
    }
}

fn next_turn(cycle: &Cycle<'_>, state: &RollingRestart, turn: &Turn) -> RollingRestart {
    let position = if turn.in_place { cycle.facts.position.or(state.position) } else { state.position };
    RollingRestart { done: state.done + 1, postmaster: None, position, ..state.clone() }
}

fn restart(cycle: &mut Cycle<'_>, operation: &Operation, state: &RollingRestart, turn: &Turn) -> StageResult {
    let must_demote = cycle.facts.is_primary && !cycle.facts.has_lock;
    if cycle.facts.unlocked || must_demote {
        return Ok(None);
    }
    let has_successor = cycle.cluster.members.iter().any(|m| m.name != cycle.me() && !m.data.tags.nofailover());
    if cycle.facts.has_lock && !turn.in_place && state.turns.iter().any(|turn| turn.in_place) {
        return plan(cycle, operation, state).map(|()| None);
    }
    if cycle.facts.has_lock && has_successor && !turn.in_place {
        hand_over(cycle)?;
        return Ok(None);
    }
    cycle.memory.operation.claim(ServerClaim::Restart);
    let filter = RestartFilter::default();
    if restart::must_wait(cycle, &filter) {
        return Ok(None);
    }
    if cycle.facts.has_lock && cycle.renew()?.is_none() {
        return Ok(None);
    }
    let started = restart::start(cycle, &filter, Some(Duration::from_secs(state.timeout)))?;
    Ok(started.ok().map(|_| Decision::RestartInitiated))
}
