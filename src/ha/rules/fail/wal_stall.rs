//! A primary that responds to queries but cannot flush WAL completes no commit. It steps down if another member can
//! take over and has a disk that works.

use crate::cluster::{PeerStatus, WalFlush};
use crate::ha::cycle::{Cycle, EarlyExit, StageResult};
use crate::ha::memory::{DemoteMode, WalStall};
use crate::ha::rules::elect::{candidates, poll};
use crate::ha::rules::step_down::demote;
use crate::ha::{Cause, Command, Decision, FlushState};
use crate::types::{Mono, UnchangedLsn};
use std::time::Duration;

/// A shorter stall is no reason to fail over, even with short leases.
const MIN_TIMEOUT: Duration = Duration::from_secs(5);
/// How soon the effect of a commit that was written to force a flush is checked.
const RECHECK: Duration = Duration::from_secs(1);
/// The candidates are asked this long before the deadline, so that their test writes do not delay the failover.
const NOTICE: Duration = Duration::from_secs(4);
/// An older test write proves nothing about the present.
const MAX_WRITE_AGE: Duration = Duration::from_secs(10);
/// When shared storage resumes, a standby can notice that a moment before the primary.
const RESUME_TIME: Duration = Duration::from_secs(2);

/// The stall is first seen up to one `loop_wait` after it began, so the primary steps down within `ttl`.
fn deadline(cycle: &Cycle<'_>, stall: &WalStall) -> Option<Mono> {
    let global = &cycle.view.global;
    let configured = global.primary_stall_timeout.filter(|timeout| !timeout.is_zero());
    let timeout = configured.unwrap_or(global.ttl.saturating_sub(global.loop_wait)).max(MIN_TIMEOUT);
    // WAL can stay unflushed because no commit needs it. One ordinary flush after that is not a stall.
    Some((stall.flush.since + timeout).max(stall.waiting_since? + timeout / 2))
}

fn flush_state(cycle: &Cycle<'_>) -> Option<FlushState> {
    match &cycle.view.status {
        Some(status) => Some(FlushState { at: cycle.view.now, lsn: status.write_lsn, wal_flush: status.wal_flush }),
        None => cycle.view.server.status_error?.flush,
    }
}

/// Forgets a stall as soon as the flush position moves or the server is not a primary.
pub fn bookkeeping(cycle: &mut Cycle<'_>) {
    let state = flush_state(cycle);
    let has_ended = |flushed| state.is_some_and(|state| state.wal_flush == WalFlush::Done || state.lsn != flushed);
    cycle.memory.health.end_stall_unless(|flushed| cycle.facts.is_primary && !has_ended(flushed));
}

/// For the primary that holds the lock.
pub fn rule(cycle: &mut Cycle<'_>) -> StageResult {
    // The stall is timed by its observations, which can be older than this cycle.
    let Some(FlushState { at: now, lsn, wal_flush }) = flush_state(cycle) else { return Ok(None) };
    if wal_flush == WalFlush::Done {
        return Ok(None);
    }
    let mut stall = cycle.memory.health.take_stall(UnchangedLsn { lsn, since: now });
    stall.waiting_since = (wal_flush == WalFlush::Awaited).then(|| stall.waiting_since.unwrap_or(now));
    if stall.waiting_since.is_none() && stall.flush.since < now && !std::mem::replace(&mut stall.forced, true) {
        // A process that hangs in open() shows no wait event. The WAL writer shows one when it queues up behind it.
        cycle.defer(Command::ProduceWal);
        cycle.wake_within(RECHECK);
    }
    let left = deadline(cycle, &stall).map(|deadline| deadline.since(now));
    let standstill = stall.flush.duration(now);
    let may_fail_over = !cycle.facts.paused && cycle.view.global.primary_stall_timeout != Some(Duration::ZERO);
    let has_successor = may_fail_over && left.is_some_and(|left| left <= NOTICE) && has_successor(cycle, standstill)?;
    stall.successor_since = has_successor.then(|| stall.successor_since.unwrap_or(cycle.view.now));
    stall.is_overdue = left == Some(Duration::ZERO);
    let stalls_alone = stall.successor_since.is_some_and(|since| now.since(since) >= RESUME_TIME);
    cycle.memory.health.keep_stall(stall);
    let Some(left) = left else { return Ok(None) };
    if may_fail_over {
        cycle.wake_within(left.saturating_sub(NOTICE).max(RECHECK));
    }
    if !left.is_zero() {
        return Ok(None);
    }
    cycle.warn(format!("PostgreSQL has flushed no WAL for {} s. Check the disk of pg_wal", standstill.as_secs()));
    if !stalls_alone {
        return Ok(Some(Decision::WalStalled));
    }
    demote::begin(cycle, DemoteMode::Immediate, Cause::WalStall)?;
    Ok(Some(Decision::DemotedWalStalled))
}

/// Whether a member can take over that has written to its own disk during the stall. Python Patroni and older agents
/// cannot show that, and count as if they had.
fn has_successor(cycle: &mut Cycle<'_>, standstill: Duration) -> Result<bool, EarlyExit> {
    let mut members = poll::members(cycle);
    for url in members.iter_mut().filter_map(|member| member.data.api_url.as_mut()) {
        url.push_str("?check=disk");
    }
    let has_written = |peer: &PeerStatus| peer.disk_write_age.is_none_or(|age| age <= standstill.min(MAX_WRITE_AGE));
    candidates::can_replace(cycle, members, has_written)
}
