//! The cycle while the DCS is unreachable and the current leader is unknown.

use super::{cut_off, failsafe};
use crate::ha::cycle::{Cycle, StageResult, Step};
use crate::ha::memory::DemoteMode;
use crate::ha::rules::every_cycle::pause;
use crate::ha::rules::replicate::slots;
use crate::ha::rules::step_down::demote;
use crate::ha::{Cause, Command, Decision, JobPhase, Level};
use crate::types::lease;
use std::time::Duration;

/// Applies when the DCS could not be read.
pub fn rule(cycle: &mut Cycle<'_>) -> StageResult {
    match &cycle.view.cluster {
        Ok(_) => Ok(None),
        Err(failure) => {
            cycle.memory.race.miss_read();
            cycle.log(Level::Error, format!("Error communicating with DCS: {}", failure.reason));
            step_down(cycle).map(Some)
        }
    }
}

/// The retry interval for the DCS while a primary runs on its remaining lease.
const ASK_AGAIN: Duration = Duration::from_secs(1);

/// The remaining lease, if it leaves time for another DCS request and a subsequent stop. No other member can lead
/// before the lease expires, so stopping earlier would only add downtime.
///
/// A key that was missing at the last successful read does not count as a lease. This does not apply in failsafe mode,
/// where a member that refuses consent may take over soon, nor with a watchdog device, which resets the machine before
/// the lease expires.
fn lease_left(cycle: &mut Cycle<'_>) -> Option<Duration> {
    let global = &cycle.view.global;
    let other_terms = global.failsafe_mode || global.standby_cluster.is_some() || cycle.view.watchdog.resets;
    if other_terms {
        return None;
    }
    let until = cycle.memory.lease_until?;
    let reserve = lease::margin(global.ttl) + lease::stop_reserve(global.ttl);
    let ask_again = lease::scaled(ASK_AGAIN, global.ttl);
    let left = until.since(cycle.view.now).saturating_sub(reserve).checked_sub(ask_again)?;
    // In the middle of a cycle, the failed request has taken time that `view.now` does not include.
    let pause = if cycle.view.cluster.is_ok() { Duration::ZERO } else { ask_again };
    cycle.wake_within(pause);
    Some(left)
}

/// Handles a DCS failure at the start or in the middle of a cycle. The DCS client has already used up its retries. A
/// primary keeps retrying as long as its lease allows.
pub fn step_down(cycle: &mut Cycle<'_>) -> Step {
    if cycle.view.cluster.is_ok() {
        cycle.log(Level::Error, "Error communicating with DCS");
    }
    if cycle.memory.process_end.is_some() {
        return Ok(Decision::Stopping);
    }
    if cycle.memory.demotion.is_under_way() {
        return demote::proceed(cycle);
    }
    let job = cycle.view.server.job.as_ref();
    if job.is_some_and(|j| j.job.kind().is_part_of_promotion() && j.phase != JobPhase::Promoting) {
        // The lock could expire before the promotion is signalled.
        cycle.defer(Command::CancelJob);
    }
    let primary = cycle.facts.is_primary || cycle.view.writes().need_lock();
    if pause::leaves_server_alone(cycle) || cycle.memory.bootstrap.is_running() {
        return Ok(Decision::StoreSilent);
    }
    if !primary {
        slots::without_store(cycle)?;
        return Ok(Decision::StoreSilent);
    }
    // The cluster that has removed this host can have another primary.
    let is_revoked = cycle.view.cluster.as_ref().is_err_and(|failure| failure.is_revoked);
    if !is_revoked && let Some(rule) = failsafe::round(cycle)? {
        return Ok(rule);
    }
    if !is_revoked && let Some(left) = lease_left(cycle) {
        cut_off::hold_commits(cycle)?;
        return Ok(Decision::LeaseOutlastsStore(left.as_secs()));
    }
    cycle.info("demoting self because DCS is not accessible and I was a leader");
    demote::begin(cycle, DemoteMode::Offline, Cause::DcsUnreachable)?;
    Ok(Decision::DemotedOffline)
}
