//! A member keeps the leader lock only while it serves clients or makes progress towards that.
//!
//! A lock that is not renewed does not expire: on most DCS types, the write of the member key extends the same lease.
//! So [`record`] judges every cycle, whichever rule has ended it, and [`enforce`] runs before any rule that can keep the
//! lock.

use super::release;
use crate::cluster::Readiness;
use crate::ha::cycle::{Cycle, StageResult};
use crate::ha::memory::{DemoteMode, LockMemory};
use crate::ha::rules::elect::candidates;
use crate::ha::rules::follow::archive;
use crate::ha::rules::promote::promotion;
use crate::ha::rules::start::recover;
use crate::ha::rules::step_down::demote;
use crate::ha::{Cause, Decision};
use crate::types::lease::scaled;
use std::time::Duration;

/// How long the rules may neither renew nor release the lock. They run once more in that time.
const UNATTENDED_TIMEOUT: Duration = Duration::from_secs(2);
/// After the start, a promotion can wait one `ttl` each for a position, for votes and for its timeline.
const WAITS_BEFORE_PROMOTION: u32 = 3;

/// Why this member holds the lock.
enum Reason {
    /// The server is a primary or a standby leader and responds, or an operator is responsible for it.
    Service,
    /// Work that has its own deadlines.
    Work,
    /// A rule renews the lock and waits for something.
    Wait,
    /// The cycle has ended without a decision about the lock.
    None,
}

fn reason(cycle: &Cycle<'_>, rule: &Decision) -> Reason {
    // The candidate of a manual failover catches up for as long as it makes progress.
    let is_manual = cycle.memory.takeover.get().is_some_and(|takeover| takeover.is_manual_failover());
    let catches_up = is_manual && matches!(rule, Decision::CatchingUp(_));
    if is_at_work(cycle) || catches_up || matches!(rule, Decision::Operation(_)) {
        return Reason::Work;
    }
    if is_left_to_operator(cycle) {
        return Reason::Service;
    }
    match cycle.is_lock_attended {
        false => Reason::None,
        true if serves(cycle) => Reason::Service,
        true => Reason::Wait,
    }
}

fn is_at_work(cycle: &Cycle<'_>) -> bool {
    let memory = &cycle.memory;
    let is_stopping = memory.demotion.is_under_way() || memory.process_end.is_some();
    cycle.job.is_some() || is_stopping || memory.bootstrap.is_running() || memory.operation.owns_server()
}

fn is_left_to_operator(cycle: &Cycle<'_>) -> bool {
    cycle.facts.paused && cycle.facts.running
}

/// A server that refuses only the agent's login still serves other clients.
fn serves(cycle: &Cycle<'_>) -> bool {
    let view = cycle.view;
    let sends_errors =
        view.server.status_error.is_some_and(|error| view.now.since(error.at) < view.global.regular_ttl());
    let responds = view.status.is_some() || sends_errors || view.server.readiness == Readiness::Accepting;
    let has_leader_role = cycle.facts.is_primary || cycle.in_standby_cluster();
    cycle.facts.running && responds && has_leader_role
}

/// Runs at the end of every cycle. It issues no command, so it also covers a cycle that has failed.
pub fn record(cycle: &mut Cycle<'_>, rule: &Decision) {
    let before = std::mem::take(&mut cycle.memory.lock);
    let now = cycle.view.now;
    if !cycle.facts.has_lock {
        return;
    }
    let replayed = before.replayed.max(cycle.view.status.as_ref().and_then(|status| status.replay_lsn));
    let waited = if has_progress(cycle, &before) { Duration::ZERO } else { before.waited_at(now) };
    let mut memory = LockMemory { waited, replayed, ..LockMemory::default() };
    match reason(cycle, rule) {
        Reason::Service => return,
        Reason::Work => {}
        Reason::Wait => memory.waiting_since = Some(now),
        Reason::None => {
            memory.unattended_since = before.unattended_since.or(Some(now));
            if !is_unattended(cycle, &memory) {
                cycle.wake_within(scaled(UNATTENDED_TIMEOUT, cycle.view.global.ttl) / 2);
            }
        }
    }
    cycle.memory.lock = memory;
}

/// Whether the standby responds for the first time, or has replayed more of its local WAL. One that streams can replay
/// for ever without coming closer to its promotion.
fn has_progress(cycle: &Cycle<'_>, memory: &LockMemory) -> bool {
    let Some(status) = &cycle.view.status else { return false };
    let replay_counts = memory.replayed.is_none() || status.replays_own_wal || cycle.is_promoting();
    status.replay_lsn > memory.replayed && replay_counts
}

fn is_unattended(cycle: &Cycle<'_>, memory: &LockMemory) -> bool {
    let Some(since) = memory.unattended_since else { return false };
    cycle.view.now.since(since) >= scaled(UNATTENDED_TIMEOUT, cycle.view.global.ttl)
}

/// The limit is above those of the individual waits, whose rules can name the cause.
fn has_waited_too_long(cycle: &Cycle<'_>) -> bool {
    let global = &cycle.view.global;
    let start = global.primary_start_timeout.max(cycle.memory.start.timeout().unwrap_or_default());
    let start = if cycle.is_promoting() { start.max(promotion::MIN_TIMEOUT) } else { start };
    let fetch = if cycle.view.me.has_restore_command { archive::LONG_TIMEOUT } else { Duration::ZERO };
    let limit = start.saturating_add(global.regular_ttl() * WAITS_BEFORE_PROMOTION + fetch);
    let memory = &cycle.memory.lock;
    !serves(cycle) && !has_progress(cycle, memory) && memory.waited_at(cycle.view.now) >= limit
}

/// Gives up a lock whose deadline has passed. A running server is stopped only if another member can take over.
pub fn enforce(cycle: &mut Cycle<'_>) -> StageResult {
    if !cycle.facts.has_lock || is_at_work(cycle) || is_left_to_operator(cycle) {
        return Ok(None);
    }
    if !is_unattended(cycle, &cycle.memory.lock) && !has_waited_too_long(cycle) {
        return Ok(None);
    }
    if !cycle.facts.running {
        cycle.disable_watchdog();
        recover::announce_demotion(cycle);
        release::now(cycle, None)?;
        return Ok(Some(Decision::ResignedWithoutProgress));
    }
    if cycle.renew()?.is_none() {
        demote::begin(cycle, DemoteMode::ImmediateNolock, Cause::LockLost)?;
        return Ok(Some(Decision::LostLockDemoted));
    }
    if !candidates::exists(cycle, None)? {
        // This renewal must not restart the deadline.
        cycle.is_lock_attended = false;
        return Ok(None);
    }
    demote::begin(cycle, DemoteMode::Immediate, Cause::Unresponsive)?;
    Ok(Some(Decision::ResignedWithoutProgress))
}
