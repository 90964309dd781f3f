//! A standby that is being promoted first replays all of its WAL. These rules keep that from blocking indefinitely.

use super::{candidates, demote};
use crate::cluster::Role;
use crate::ha::cycle::{Cycle, Maybe};
use crate::ha::memory::DemoteMode;
use crate::ha::{Command, JobPhase, Rule};
use std::time::Duration;

/// Queries that conflict with recovery are terminated when replay has stalled for this long.
const CONFLICT_TIMEOUT: Duration = Duration::from_secs(1);
/// After so many failed promotions, another member gets the lock.
const MAX_ATTEMPTS: u32 = 2;

fn is_under_way(cycle: &Cycle<'_>) -> bool {
    let is_signalled = cycle.view.server.job.as_ref().is_some_and(|job| job.phase == JobPhase::Promoting);
    is_signalled || cycle.role == Role::Promoted
}

/// Forgets the progress of a promotion that has ended.
pub(super) fn bookkeeping(cycle: &mut Cycle<'_>) {
    if !is_under_way(cycle) {
        cycle.memory.promotion_replay = None;
    }
    if cycle.facts.is_primary || !cycle.facts.has_lock {
        cycle.memory.promotion_attempts = 0;
    }
}

/// Releases the lock of a standby that crashes in each promotion. Its restarts succeed, so no start timeout applies.
pub(super) fn give_up(cycle: &mut Cycle<'_>) -> Maybe {
    if cycle.memory.promotion_attempts < MAX_ATTEMPTS || cycle.facts.paused || !candidates::exists(cycle, None)? {
        return Ok(None);
    }
    cycle.memory.promotion_attempts = 0;
    cycle.memory.no_race_until = Some(cycle.view.now + cycle.view.global.usual_ttl());
    cycle.release(None)?;
    Ok(Some(Rule::NotPromotedAfterFailures))
}

/// For the lock holder. `Some`: the promotion is abandoned.
pub(super) fn supervise(cycle: &mut Cycle<'_>) -> Maybe {
    let view = cycle.view;
    let Some(status) = view.status.as_ref().filter(|status| status.in_recovery && is_under_way(cycle)) else {
        return Ok(None);
    };
    let replayed = status.replay_lsn.unwrap_or_default();
    let since = cycle.memory.promotion_replay.filter(|(lsn, _)| *lsn == replayed).map_or(view.now, |(_, since)| since);
    cycle.memory.promotion_replay = Some((replayed, since));
    cycle.wake_within(CONFLICT_TIMEOUT);
    let standstill = view.now.since(since);
    if standstill >= CONFLICT_TIMEOUT {
        cycle.tail(Command::EndRecoveryConflicts);
    }
    let timeout = view.global.primary_start_timeout.max(view.global.usual_ttl());
    if standstill < timeout || cycle.facts.paused || !candidates::exists(cycle, None)? {
        return Ok(None);
    }
    demote::begin(cycle, DemoteMode::Immediate)?;
    Ok(Some(Rule::PromotionTimedOut))
}
