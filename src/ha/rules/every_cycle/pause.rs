//! Maintenance mode.

use crate::ha::Decision;
use crate::ha::cycle::{Cycle, StageResult};
use crate::ha::memory::RewindState;
use crate::ha::rules::lead::release;

/// Handles entering and leaving maintenance mode. Never ends the cycle.
pub fn bookkeeping(cycle: &mut Cycle<'_>) -> StageResult {
    let has_leader = !cycle.facts.unlocked;
    cycle.memory.race.observe_pause(cycle.facts.paused, has_leader);
    if drops_fence(cycle) {
        cycle.disable_watchdog();
    } else if !cycle.facts.paused && cycle.memory.pause.was_paused() {
        // The operator may have changed anything meanwhile, so divergence and the checkpoint are checked again.
        cycle.memory.rewind.reset();
        cycle.memory.pause.resume();
        cycle.memory.repair.cancel_removal();
    }
    cycle.memory.pause.observe(cycle.facts.paused, cycle.facts.running);
    Ok(None)
}

/// Maintenance mode cannot suspend a promotion that has begun. It ends under the lock, or the server is stopped.
pub fn leaves_server_alone(cycle: &Cycle<'_>) -> bool {
    drops_fence(cycle) && !cycle.is_promoting()
}

/// With `strict_failover`, a primary depends on its lease until it is [recorded](super::unfenced).
pub fn drops_fence(cycle: &Cycle<'_>) -> bool {
    cycle.memory.pause.drops_fence(&cycle.view.global)
}

/// A stopped server in pause is left alone, unless it was stopped for a switchover and has to be rewound.
pub fn stopped(cycle: &mut Cycle<'_>) -> StageResult {
    if cycle.facts.running || !cycle.facts.paused {
        return Ok(None);
    }
    if cycle.facts.has_lock {
        release::now(cycle, None)?;
        return Ok(Some(Decision::PausedReleasedNotRunning));
    }
    if !cycle.memory.pause.has_switched_over() {
        return Ok(Some(Decision::PausedNotRunning));
    }
    let is_rewound = cycle.memory.rewind.state() == RewindState::Success;
    let awaits_repair = cycle.memory.rewind.is_needed() && cycle.facts.can_repair;
    Ok(if is_rewound || awaits_repair { None } else { Some(Decision::PausedNotRunning) })
}
