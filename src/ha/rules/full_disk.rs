//! A primary whose disk is full accepts no writes any more, or crashes with the next one. Others may have room.

use super::{candidates, demote};
use crate::ha::Rule;
use crate::ha::cycle::{Cycle, Maybe, Stop};
use crate::ha::memory::DemoteMode;

/// A standby without room cannot be promoted: it leaves that to somebody who has some, if there is anybody.
pub(super) fn gives_way(cycle: &mut Cycle<'_>) -> Result<bool, Stop> {
    let chosen = candidates::request(cycle).is_some();
    if !cycle.view.server.facts.disk_full || cycle.facts.paused || chosen {
        return Ok(false);
    }
    cycle.warn("The disk is full");
    candidates::exists(cycle, None)
}

/// The lock is mine and my server a primary: it makes room for somebody whose disk is not full, when its own has been for longer
/// than a passing peak. Where nobody has room nothing is gained, and it stays.
pub(super) fn rule(cycle: &mut Cycle<'_>) -> Maybe {
    if !cycle.view.server.facts.disk_full || cycle.facts.paused {
        cycle.memory.disk_full_since = None;
        return Ok(None);
    }
    let now = cycle.view.now;
    let since = *cycle.memory.disk_full_since.get_or_insert(now);
    let patience = cycle.view.global.retry_timeout;
    let left = patience.saturating_sub(now.since(since));
    if !left.is_zero() {
        cycle.wake_within(left);
        return Ok(None);
    }
    cycle.warn("The disk is full");
    if cycle.view.server.job.is_some() || !candidates::exists(cycle, None)? {
        return Ok(None);
    }
    cycle.memory.disk_full_since = None;
    demote::begin(cycle, DemoteMode::Graceful)?;
    Ok(Some(Rule::DemotedDiskFull))
}
