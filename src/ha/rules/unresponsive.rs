//! A primary whose server gives no answer of any kind: frozen, or on a host that is. Its clients get none either.

use super::{candidates, demote};
use crate::cluster::Readiness;
use crate::ha::Rule;
use crate::ha::cycle::{Cycle, Step};
use crate::ha::memory::DemoteMode;
use crate::types::lease;

/// Remembers when the server gave a sign of life last. An error is one too: a server that refuses our query (a wrong
/// password, no connection left) may serve everybody else.
pub(super) fn bookkeeping(cycle: &mut Cycle<'_>) {
    let (server, now) = (&cycle.view.server, cycle.view.now);
    let idle = server.job.is_none() && cycle.facts.is_primary && !cycle.facts.starting && !cycle.facts.paused;
    let answered = match server.readiness {
        _ if !idle || cycle.view.status.is_some() => Some(now),
        Readiness::NoResponse | Readiness::Unknown => None,
        // The port is probed only when a status query has failed: an older answer is no sign of life.
        Readiness::Accepting | Readiness::Rejecting => Some(server.probed_at.unwrap_or(now)),
    };
    cycle.memory.last_sign = cycle.memory.last_sign.max(answered).or(Some(now));
}

/// My server does not answer and the lock is mine: after a ttl, in which an agent that hangs with it would have lost the lock,
/// it is stopped for somebody else.
pub(super) fn rule(cycle: &mut Cycle<'_>) -> Step {
    let since = cycle.memory.last_sign.unwrap_or(cycle.view.now);
    let global = &cycle.view.global;
    // Cycles beside a silent server are slow, and the stop takes one more: under a short lease that counts.
    let patience = if global.has_short_lease() { global.ttl - lease::margin(global.ttl) } else { global.ttl };
    let left = patience.saturating_sub(cycle.view.now.since(since));
    if cycle.facts.paused || !demote::gives_no_answer(cycle) {
        return Ok(Rule::ServerSilent);
    }
    if !left.is_zero() {
        cycle.wake_within(left);
        return Ok(Rule::ServerSilent);
    }
    if !candidates::exists(cycle, None)? {
        return Ok(Rule::ServerSilent);
    }
    demote::begin(cycle, DemoteMode::Immediate)?;
    Ok(Rule::DemotedMute)
}
