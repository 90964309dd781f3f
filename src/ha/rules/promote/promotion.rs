//! The promotion of the standby that holds the lock: its steps in order, and the limits that keep it from blocking.

use super::{takeover, timelines};
use crate::cluster::NodeStatus;
use crate::ha::cycle::{Cycle, StageResult, Step};
use crate::ha::memory::{DemoteMode, Origin};
use crate::ha::rules::elect::candidates;
use crate::ha::rules::fail::{full_disk, unresponsive};
use crate::ha::rules::follow::archive;
use crate::ha::rules::repair::diverged;
use crate::ha::rules::replicate::sync_blocked::CONFLICT_TIMEOUT;
use crate::ha::rules::replicate::{slots, sync_primary};
use crate::ha::rules::start::primary;
use crate::ha::rules::step_down::demote;
use crate::ha::{Cause, Command, Decision, Job, Why, Writes};
use crate::types::Timeline;
use std::time::Duration;

/// The end of recovery can be as slow on every member, so a low `primary_start_timeout` would prevent all promotions.
pub const MIN_TIMEOUT: Duration = Duration::from_secs(300);
/// After so many failed promotions, another member gets the lock.
const MAX_ATTEMPTS: u32 = 2;

/// Checks the right to promote, runs `pre_promote`, reserves a timeline, writes the `sync` key, and promotes. A signal
/// that PostgreSQL may lack is repeated the same way, so that no step is skipped if the lock was lost in between.
pub fn next_step(cycle: &mut Cycle<'_>) -> Step {
    // The election compares with the last primary's position, so a holder that may still release the lock keeps that.
    let publishes_status = std::mem::take(&mut cycle.publish_status);
    let status = match &cycle.view.status {
        Some(status) if !cycle.facts.starting => status,
        // A server that does not respond cannot be promoted.
        _ => return unresponsive::rule(cycle),
    };
    if full_disk::supplies_python_members(cycle) {
        cycle.warn("The disk is full: keeping the lock until the Python members have received my WAL");
        cycle.wake_within(Duration::from_secs(1));
        return Ok(Decision::JobInProgress("promote".to_owned()));
    }
    if full_disk::gives_way(cycle)? {
        demote::resign(cycle, None, Cause::DiskFull)?;
        return Ok(Decision::NotPromotedDiskFull);
    }
    if let Some(rule) = give_up(cycle)? {
        return Ok(rule);
    }
    if let Some(rule) = takeover::check(cycle, status)? {
        return Ok(rule);
    }
    if let Some(moment) = diverged::too_early(cycle) {
        cycle.wake_at(moment);
        return Ok(Decision::JobInProgress("promote".to_owned()));
    }
    let me = &cycle.view.me;
    let takeover = cycle.memory.takeover.get();
    let is_elected = takeover.is_some_and(|takeover| takeover.origin() != Origin::Found);
    let announcement = if is_elected { Decision::Promoted } else { Decision::PromotedWithLock };
    let (archived, rule) = match takeover.and_then(|takeover| takeover.prepared()) {
        Some(archived) => (archived, Decision::LeaderDuringJob("promote".to_owned())),
        None if !me.has_pre_promote && !me.has_restore_command => (Timeline(0), announcement),
        None => {
            let timeline = me.has_restore_command.then(|| timelines::next_number(cycle, status, Timeline(0)));
            // Discard the result of an earlier attempt, made in maintenance mode or under a lock that was lost.
            cycle.memory.promotion.forget_pre_promote();
            let timeout = me.has_restore_command.then(|| archive::search_timeout(cycle));
            return Ok(cycle
                .start("promote", Job::PreparePromotion { timeline, timeout })?
                .err()
                .unwrap_or(announcement));
        }
    };
    if let Some(delay) = promote(cycle, status, archived)? {
        return Ok(delay);
    }
    cycle.publish_status = publishes_status;
    Ok(rule)
}

/// `archived` is the newest timeline in the archive. `None`: the promotion has begun.
fn promote(cycle: &mut Cycle<'_>, status: &NodeStatus, archived: Timeline) -> StageResult {
    if !primary::may_add_primary(cycle)? {
        return Ok(Some(Decision::JobInProgress("promote".to_owned())));
    }
    // This comes last, because a number that is reserved and not used leaves a gap in the archive.
    let Some(timeline) = timelines::reserve(cycle, status, archived)? else {
        return Ok(Some(Decision::JobInProgress("promote".to_owned())));
    };
    if !sync_primary::before_promotion(cycle)? {
        return Ok(Some(Decision::PromotionPostponed));
    }
    // The steps above can have used up most of a short lease.
    if cycle.view.global.has_short_lease() && cycle.renew()?.is_none() {
        return Ok(Some(Decision::LostLockNotPromoting));
    }
    let job = Job::Promote { wait: cycle.view.global.loop_wait, timeline: Some(timeline) };
    if let Err(refused) = cycle.start("promote", job)? {
        return Ok(Some(refused));
    }
    if cycle.is_promoting() {
        cycle.warn("Repeating the promotion: PostgreSQL has not received the request, or has lost it in a crash");
    }
    announce_to_python_members(cycle);
    slots::warn_of_unproven(cycle);
    timelines::warn_of_gap(cycle, status, timeline);
    let memory = &mut cycle.memory;
    memory.takeover.signalled();
    memory.promotion.attempt();
    memory.last_timeline.forget();
    memory.rewind.reset();
    memory.start.abandon();
    Ok(None)
}

/// After an election, a standby with Python Patroni 5 sleeps for 2 s unless the winner wakes it.
fn announce_to_python_members(cycle: &mut Cycle<'_>) {
    let cluster = std::sync::Arc::clone(&cycle.cluster);
    for member in cluster.members.iter().filter(|it| it.runs_python() && it.version() >= Some(vec![5])) {
        let source = member.data.tags.replicatefrom().filter(|name| member.name != *name && *name != cycle.me());
        let follows_me = !member.data.tags.nostream() && source.is_none_or(|name| cluster.member(name).is_none());
        if let Some(url) = member.data.api_url.clone().filter(|_| follows_me && member.name != cycle.me()) {
            cycle.defer(Command::AnnounceLeader(url));
        }
    }
}

/// Forgets the progress of a promotion that has ended.
pub fn bookkeeping(cycle: &mut Cycle<'_>) {
    if !cycle.is_promoting() {
        cycle.memory.promotion.forget_replay();
    }
    if cycle.view.writes() == Writes::Possible(Why::Primary) || !cycle.facts.has_lock {
        cycle.memory.promotion.forget_attempts();
    }
}

/// Releases the lock of a standby that crashes in each promotion. Its restarts succeed, so no start timeout applies.
fn give_up(cycle: &mut Cycle<'_>) -> StageResult {
    if cycle.memory.promotion.attempts() < MAX_ATTEMPTS || cycle.facts.paused || !candidates::exists(cycle, None)? {
        return Ok(None);
    }
    cycle.memory.promotion.forget_attempts();
    cycle.memory.candidacy.abstain(cycle.view.now + cycle.view.global.regular_ttl());
    demote::resign(cycle, None, Cause::Crash)?;
    Ok(Some(Decision::NotPromotedAfterFailures))
}

/// For the lock holder. `Some`: the promotion is abandoned.
pub fn supervise(cycle: &mut Cycle<'_>) -> StageResult {
    let view = cycle.view;
    let Some(status) = view.status.as_ref().filter(|status| status.in_recovery && cycle.is_promoting()) else {
        return Ok(None);
    };
    let replayed = status.replay_lsn.unwrap_or_default();
    let is_fetching = archive::is_fetching(cycle);
    let replay = cycle.memory.promotion.observe_replay(replayed, is_fetching, view.now);
    cycle.wake_within(CONFLICT_TIMEOUT);
    let standstill = replay.duration(view.now);
    if standstill >= CONFLICT_TIMEOUT {
        cycle.defer(Command::EndRecoveryConflicts);
    }
    let timeout = view.global.primary_start_timeout.max(view.global.regular_ttl()).max(MIN_TIMEOUT);
    if standstill < timeout || cycle.facts.paused || !candidates::exists(cycle, None)? {
        return Ok(None);
    }
    // Its end-of-recovery record would make it win again.
    cycle.memory.candidacy.abstain(view.now + view.global.regular_ttl());
    demote::begin(cycle, DemoteMode::Immediate, Cause::Unresponsive)?;
    Ok(Some(Decision::PromotionTimedOut))
}
