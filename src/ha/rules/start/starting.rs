//! The cycle while the server is starting.

use crate::ha::cycle::{Cycle, StageResult};
use crate::ha::memory::DemoteMode;
use crate::ha::rules::elect::{candidates, failover};
use crate::ha::rules::fail::long_recovery;
use crate::ha::rules::lead::leader;
use crate::ha::rules::step_down::demote;
use crate::ha::{Cause, Decision};

/// The lock holder's start has a timeout. A standby continues with the later stages.
pub fn rule(cycle: &mut Cycle<'_>) -> StageResult {
    if !cycle.facts.starting || cycle.facts.paused {
        cycle.memory.start.end_timeout();
        return Ok(None);
    }
    if !cycle.facts.has_lock {
        cycle.info("Still starting up as a standby.");
        return Ok(None);
    }
    if cycle.renew()?.is_none() {
        cycle.info("Lost lock while starting up. Demoting self.");
        demote::begin(cycle, DemoteMode::ImmediateNolock, Cause::LockLost)?;
        return Ok(Some(Decision::LostLeaderWhileStarting));
    }
    leader::upkeep(cycle);
    if cycle.in_standby_cluster() && !cycle.view.server.facts.recovery_files {
        demote::begin(cycle, DemoteMode::Cluster, Cause::Demotion)?;
        return Ok(Some(Decision::DemotingCluster));
    }
    let time_limit = cycle.memory.start.timeout().unwrap_or(cycle.view.global.primary_start_timeout);
    let left = time_limit.saturating_sub(cycle.view.now.since(cycle.view.server.state_since));
    if left.is_zero() {
        if candidates::exists(cycle, None)? {
            cycle.info("Demoting self because primary startup is taking too long");
            demote::begin(cycle, DemoteMode::Immediate, Cause::Unresponsive)?;
            return Ok(Some(Decision::StartTimedOut));
        }
        return Ok(Some(Decision::StartTimedOutAlone));
    }
    // After the crash of a backend, the postmaster runs the recovery. Later, most of it may be done.
    let has_just_begun = cycle.view.now.since(cycle.view.server.state_since) <= cycle.view.global.ttl;
    if has_just_begun && let Some(rule) = long_recovery::rule(cycle)? {
        return Ok(Some(rule));
    }
    if let Some(rule) = failover::from_leader(cycle)? {
        return Ok(Some(rule));
    }
    cycle.wake_within(left);
    Ok(Some(Decision::StillStarting(left.as_secs_f64().round() as u64)))
}
