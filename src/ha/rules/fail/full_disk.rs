//! Fails over when the primary's disk is full, because it then rejects writes or crashes.

use crate::cluster::Member;
use crate::ha::cycle::{Cycle, EarlyExit, StageResult};
use crate::ha::memory::DemoteMode;
use crate::ha::rules::elect::candidates;
use crate::ha::rules::step_down::demote;
use crate::ha::{Cause, Decision};

/// Whether a standby with a full disk keeps the lock without a promotion. Python members stream only from the
/// leader, and do not take the lock until they have its WAL.
pub fn supplies_python_members(cycle: &Cycle<'_>) -> bool {
    let Some(takeover) = cycle.memory.takeover.get().filter(|takeover| takeover.replaces_python()) else {
        return false;
    };
    let may_lead = |member: &Member| member.runs_python() && member.is_running() && !member.data.tags.nofailover();
    let is_behind = |member: &Member| may_lead(member) && member.data.xlog_location < cycle.facts.position;
    let has_time = cycle.view.now.since(takeover.since()) < cycle.view.global.regular_ttl();
    cycle.view.server.facts.disk_full && has_time && cycle.cluster.members.iter().any(is_behind)
}

/// Whether a standby with a full disk leaves the promotion to another member that has free space.
pub fn gives_way(cycle: &mut Cycle<'_>) -> Result<bool, EarlyExit> {
    let chosen = candidates::request(cycle).is_some();
    if !cycle.view.server.facts.disk_full || cycle.facts.paused || chosen {
        return Ok(false);
    }
    cycle.warn("The disk is full");
    // The election has already chosen that member. It can need this member's vote, which a handover does not count.
    let replaces_python = cycle.memory.takeover.get().is_some_and(|takeover| takeover.replaces_python());
    Ok(replaces_python || candidates::exists(cycle, None)?)
}

/// Demotes the primary when its disk has been full for `retry_timeout`. It stays if no other member has free space.
pub fn rule(cycle: &mut Cycle<'_>) -> StageResult {
    if !cycle.view.server.facts.disk_full || cycle.facts.paused {
        cycle.memory.health.forget_full_disk();
        return Ok(None);
    }
    let now = cycle.view.now;
    let since = cycle.memory.health.observe_full_disk(now);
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
    cycle.memory.health.forget_full_disk();
    demote::begin(cycle, DemoteMode::Graceful, Cause::DiskFull)?;
    Ok(Some(Decision::DemotedDiskFull))
}
