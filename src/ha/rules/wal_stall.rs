//! A primary that responds to queries but cannot flush WAL completes no commit. It steps down if another member can
//! take over.

use super::{candidates, demote};
use crate::cluster::WalFlush;
use crate::ha::cycle::{Cycle, Maybe};
use crate::ha::memory::{DemoteMode, WalStall};
use crate::ha::{Cause, Command, FlushState, Rule};
use crate::types::{Mono, UnchangedLsn};
use std::time::Duration;

/// A shorter stall is no reason to fail over, even with short leases.
const MIN_TIMEOUT: Duration = Duration::from_secs(5);
/// How soon the effect of a commit that was written to force a flush is checked.
const RECHECK: Duration = Duration::from_secs(1);

/// The stall is first seen up to one `loop_wait` after it began, so the primary steps down within `ttl`.
fn deadline(cycle: &Cycle<'_>, stall: &WalStall) -> Option<Mono> {
    let global = &cycle.view.global;
    let timeout = global.ttl.saturating_sub(global.loop_wait).max(MIN_TIMEOUT);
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
pub(super) fn bookkeeping(cycle: &mut Cycle<'_>) {
    let state = flush_state(cycle);
    let has_ended = |stall: &mut WalStall| {
        state.is_some_and(|state| state.wal_flush == WalFlush::Done || state.lsn != stall.flush.lsn)
    };
    cycle.memory.health.wal_stall.take_if(|stall| !cycle.facts.is_primary || has_ended(stall));
}

/// For the primary that holds the lock.
pub(super) fn rule(cycle: &mut Cycle<'_>) -> Maybe {
    // The stall is timed by its observations, which can be older than this cycle.
    let Some(FlushState { at: now, lsn, wal_flush }) = flush_state(cycle) else { return Ok(None) };
    if wal_flush == WalFlush::Done {
        return Ok(None);
    }
    let flush = UnchangedLsn { lsn, since: now };
    let first_seen = WalStall { flush, waiting_since: None, forced: false, is_overdue: false };
    let mut stall = cycle.memory.health.wal_stall.take().unwrap_or(first_seen);
    stall.waiting_since = (wal_flush == WalFlush::Awaited).then(|| stall.waiting_since.unwrap_or(now));
    if stall.waiting_since.is_none() && stall.flush.since < now && !std::mem::replace(&mut stall.forced, true) {
        // A process that hangs in open() shows no wait event. The WAL writer shows one when it queues up behind it.
        cycle.tail(Command::ProduceWal);
        cycle.wake_within(RECHECK);
    }
    let (deadline, standstill) = (deadline(cycle, &stall), stall.flush.duration(now));
    stall.is_overdue = deadline.is_some_and(|deadline| deadline <= now);
    cycle.memory.health.wal_stall = Some(stall);
    let Some(deadline) = deadline else { return Ok(None) };
    if now < deadline {
        cycle.wake_within(deadline.since(now));
        return Ok(None);
    }
    cycle.warn(format!("PostgreSQL has flushed no WAL for {} s. Check the disk of pg_wal", standstill.as_secs()));
    if cycle.facts.paused || !candidates::exists(cycle, None)? {
        return Ok(Some(Rule::WalStalled));
    }
    demote::begin(cycle, DemoteMode::Immediate, Cause::WalStall)?;
    Ok(Some(Rule::DemotedWalStalled))
}
