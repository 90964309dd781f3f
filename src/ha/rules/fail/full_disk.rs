//! Fails over when the primary's disk is full, because it then rejects writes or crashes.

use crate::ha::cycle::{Cycle, EarlyExit, StageResult};
use crate::ha::memory::DemoteMode;
use crate::ha::rules::elect::candidates;
use crate::ha::rules::step_down::demote;
use crate::ha::{Cause, Decision};

/// Whether a standby with a full disk leaves the promotion to another member that has free space.
pub fn gives_way(cycle: &mut Cycle<'_>) -> Result<bool, EarlyExit> {
    let chosen = candidates::request(cycle).is_some();
    if !cycle.view.server.facts.disk_full || cycle.facts.paused || chosen {
        return Ok(false);
    }
    cycle.warn("The disk is full");
    candidates::exists(cycle, None)
}

/// Demotes the primary when its disk has been full for `retry_timeout`. It stays if no other member has free space.
pub fn rule(cycle: &mut Cycle<'_>) -> StageResult {
    if !cycle.view.server.facts.disk_full || cycle.facts.paused {
        cycle.memory.health.disk_full_since = None;
        return Ok(None);
    }
    let now = cycle.view.now;
    let since = *cycle.memory.health.disk_full_since.get_or_insert(now);
    let time_limit = cycle.view.global.retry_timeout;
    let left = time_limit.saturating_sub(now.since(since));
    if !left.is_zero() {
        cycle.wake_within(left);
        return Ok(None);
    }
    cycle.warn("The disk is full");
    if cycle.view.server.job.is_some() || !candidates::has_replacement(cycle)? {
        return Ok(None);
    }
    cycle.memory.health.disk_full_since = None;
    demote::begin(cycle, DemoteMode::Graceful, Cause::DiskFull)?;
    Ok(Some(Decision::DemotedDiskFull))
}
