//! Fails over when the leader does not respond, because its postmaster, the entire server or its host is frozen.

use super::postmaster;
use crate::cluster::Readiness;
use crate::ha::cycle::{Cycle, StageResult, Step};
use crate::ha::memory::DemoteMode;
use crate::ha::rules::elect::candidates;
use crate::ha::rules::step_down::demote;
use crate::ha::{Cause, Decision};
use crate::types::lease;

/// Records when the server last responded. An error counts as a response: a server that rejects the agent (wrong
/// password, no free connection, a locked catalog) may still serve other clients.
pub fn bookkeeping(cycle: &mut Cycle<'_>) {
    let crate::ha::View { ref server, now, .. } = *cycle.view;
    let runs_with_lock = cycle.facts.has_lock && cycle.facts.running;
    let leads = cycle.facts.is_primary || runs_with_lock;
    let idle = server.job.is_none() && leads && !cycle.facts.starting && !cycle.facts.paused;
    let answered = match server.readiness {
        _ if !idle || cycle.view.status.is_some() => Some(now),
        Readiness::NoResponse | Readiness::Unknown => None,
        // The port is probed only after a failed status query, so the result may be old.
        Readiness::Accepting | Readiness::Rejecting => Some(server.probed_at.unwrap_or(now)),
    };
    let answered = answered.max(server.status_error.map(|error| error.at));
    cycle.memory.health.observe_response(answered, now);
}

/// Demotes an unresponsive leader after `ttl` if another member can take over. An agent that hung together with the
/// server would have lost the lock by then.
pub fn rule(cycle: &mut Cycle<'_>) -> Step {
    let since = cycle.memory.health.last_sign().unwrap_or(cycle.view.now);
    let global = &cycle.view.global;
    // Cycles are slow while the server hangs, and the stop takes another one. That matters with a short lease.
    let time_limit = if global.has_short_lease() { global.ttl - lease::margin(global.ttl) } else { global.ttl };
    let left = time_limit.saturating_sub(cycle.view.now.since(since));
    if cycle.facts.paused || !demote::is_unresponsive(cycle) {
        return Ok(Decision::ServerSilent);
    }
    if !left.is_zero() {
        cycle.wake_within(left);
        return Ok(Decision::ServerSilent);
    }
    if !candidates::exists(cycle, None)? {
        return Ok(Decision::ServerSilent);
    }
    demote::begin(cycle, DemoteMode::Immediate, Cause::Unresponsive)?;
    Ok(Decision::DemotedMute)
}

/// For a primary whose existing sessions work. The demotion ends all of them before it releases the lock.
pub fn hung_postmaster(cycle: &mut Cycle<'_>) -> StageResult {
    if !postmaster::is_hung_and_replaceable(cycle)? {
        return Ok(None);
    }
    demote::begin(cycle, DemoteMode::Immediate, Cause::Unresponsive)?;
    Ok(Some(Decision::DemotedMute))
}
