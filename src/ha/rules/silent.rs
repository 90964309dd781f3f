//! The store is silent: nobody can know who leads.

use super::{cut_off, demote, failsafe, slots};
use crate::ha::cycle::{Cycle, Maybe, Step};
use crate::ha::memory::DemoteMode;
use crate::ha::{Command, JobKind, JobPhase, Level, Rule};
use crate::types::lease;
use std::time::Duration;

/// The view could not be read.
pub(super) fn rule(cycle: &mut Cycle<'_>) -> Maybe {
    match &cycle.view.cluster {
        Ok(_) => Ok(None),
        Err(failure) => {
            cycle.log(Level::Error, format!("Error communicating with DCS: {}", failure.reason));
            step_down(cycle).map(Some)
        }
    }
}

/// Between two questions to a store that is silent, while a primary relies on what is left of its lease.
const ASK_AGAIN: Duration = Duration::from_secs(1);

/// What is left of my lease for another question, when there is time to ask it and to stop the server after it. Nobody else
/// can lead before the lease ends, so stopping earlier would only lengthen the time without a primary. A key that the store
/// did not show when it spoke last is no lease any more. Fail-safe mode has leases of its own, and whoever refuses one may
/// lead soon; a watchdog device resets the machine before the lease ends.
fn lease_left(cycle: &mut Cycle<'_>) -> Option<Duration> {
    let global = &cycle.view.global;
    let other_terms = global.failsafe_mode || global.standby_cluster.is_some() || cycle.view.watchdog.resets;
    let until = cycle.memory.lease_until.filter(|_| !other_terms)?;
    let reserve = lease::margin(global.ttl) + lease::stop_reserve(global.ttl);
    let ask_again = lease::scaled(ASK_AGAIN, global.ttl);
    let left = until.since(cycle.view.now).saturating_sub(reserve).checked_sub(ask_again)?;
    // In the middle of a cycle the answer that did not come has taken time that this view does not know of.
    let pause = if cycle.view.cluster.is_ok() { Duration::ZERO } else { ask_again };
    cycle.wake_within(pause);
    Some(left)
}

/// What follows from silence, at the begin of a cycle or in the middle of it. The store's own retry budget has been
/// used up by then; a primary asks again as long as its lease allows.
pub(super) fn step_down(cycle: &mut Cycle<'_>) -> Step {
    if cycle.view.cluster.is_ok() {
        cycle.log(Level::Error, "Error communicating with DCS");
    }
    if cycle.memory.process_end.is_some() {
        return Ok(Rule::Stopping);
    }
    if cycle.memory.demotion.is_some() {
        return demote::proceed(cycle);
    }
    let job = cycle.view.server.job.as_ref();
    if job.is_some_and(|j| j.job.kind() == JobKind::Promote && j.phase != JobPhase::Promoting) {
        // Nobody can say any more whether the lock is still there when the signal is given.
        cycle.tail(Command::CancelJob);
    }
    let starts_primary = job.is_some_and(|j| {
        matches!(j.job.kind(), JobKind::StartPrimary | JobKind::Restart | JobKind::Promote) && demote::may_write(cycle)
    });
    let primary = cycle.facts.is_primary || starts_primary;
    if cycle.facts.paused || cycle.memory.bootstrapping {
        return Ok(Rule::StoreSilent);
    }
    if !primary {
        slots::without_store(cycle)?;
        return Ok(Rule::StoreSilent);
    }
    if failsafe::goes_on(cycle)? {
        slots::without_store(cycle)?;
        return Ok(Rule::FailsafeLeader);
    }
    if let Some(left) = lease_left(cycle) {
        cut_off::hold_commits(cycle);
        return Ok(Rule::LeaseOutlastsStore(left.as_secs()));
    }
    cycle.info("demoting self because DCS is not accessible and I was a leader");
    demote::begin(cycle, DemoteMode::Offline)?;
    Ok(Rule::DemotedOffline)
}
