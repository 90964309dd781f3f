//! Limits on a standby's `restore_command`.
//!
//! A standby without a WAL receiver follows the newest timeline in the archive, and drops WAL that it has confirmed if
//! that timeline forks earlier. So it gets no history file above the cluster's timeline. PostgreSQL also waits for
//! `restore_command` before it streams and before it ends recovery, so an archive that delivers nothing is skipped.

use super::diverged;
use crate::cluster::{ArchiveAccess, PgState};
use crate::ha::cycle::{Cycle, Maybe, describe};
use crate::ha::takeover::ArchiveStall;
use crate::ha::{Command, Outcome};
use crate::types::Timeline;
use std::time::Duration;

/// How long replay may stand still before the archive is skipped, and for how long it is then skipped.
pub(super) const TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout doubles up to this many times, so that a slow archive can still supply what the leader no longer has.
const MAX_DOUBLINGS: u32 = 10;

/// Never ends the cycle.
pub(super) fn limit(cycle: &mut Cycle<'_>) -> Maybe {
    if !cycle.view.me.has_restore_command {
        return Ok(None);
    }
    watch_progress(cycle);
    let access = if is_closed(cycle) { ArchiveAccess::Closed } else { by_timeline(cycle) };
    if cycle.memory.archive.access == Some(access) {
        return Ok(None);
    }
    match cycle.ask(Command::LimitArchive(access))? {
        Outcome::Ok => cycle.memory.archive.access = Some(access),
        failure => cycle.warn(format!("Could not set the limits of restore_command: {}", describe(&failure))),
    }
    Ok(None)
}

pub(super) fn is_closed(cycle: &Cycle<'_>) -> bool {
    cycle.memory.archive.closed_until.is_some()
}

fn by_timeline(cycle: &Cycle<'_>) -> ArchiveAccess {
    // A backup that is restored into a new cluster must reach the newest timeline.
    if cycle.in_standby_cluster() || cycle.cluster.is_without_past() {
        return ArchiveAccess::Open;
    }
    // The WAL receiver fetches the later history files once the standby is known not to have diverged.
    if let Some(own) = diverged::unverified_timeline(cycle).filter(|_| !cycle.view.me.tags.nostream()) {
        return ArchiveAccess::UpTo(own);
    }
    // `history` gives only a lower bound if the leader does not publish its timeline.
    let of_leader = cycle.facts.leader_timeline.unwrap_or_default();
    ArchiveAccess::UpTo(cycle.cluster.lineage().timeline().max(of_leader).max(Timeline(1)))
}

fn watch_progress(cycle: &mut Cycle<'_>) {
    let now = cycle.view.now;
    if let Some(until) = cycle.memory.archive.closed_until {
        let stays_closed = now < until || cycle.is_promoting() && !cycle.facts.unlocked;
        if stays_closed {
            return cycle.wake_within(TIMEOUT);
        }
        cycle.memory.archive.closed_until = None;
    }
    let Some(mut stall) = stall(cycle) else {
        cycle.memory.archive.stall = None;
        return;
    };
    let doublings = if cycle.facts.has_lock { 0 } else { stall.closings.min(MAX_DOUBLINGS) };
    let deadline = stall.since + TIMEOUT * (1 << doublings);
    if now < deadline {
        cycle.wake_at(deadline);
    } else {
        (stall.since, stall.closings) = (now + TIMEOUT, stall.closings.saturating_add(1));
        cycle.memory.archive.closed_until = Some(stall.since);
        cycle.wake_within(TIMEOUT);
    }
    cycle.memory.archive.stall = Some(stall);
}

/// The state of a standby that should start, stream or be promoted, and does not stream.
fn stall(cycle: &Cycle<'_>) -> Option<ArchiveStall> {
    let (view, leader) = (cycle.view, cycle.facts.leader.clone());
    if cycle.in_standby_cluster() || view.me.tags.nostream() && !cycle.facts.has_lock {
        return None;
    }
    let facts = &view.server.facts;
    let (leader, replayed) = match &view.status {
        // The lock holder may still stream from the member that it has caught up with.
        Some(status) if !status.in_recovery || status.is_streaming() && !cycle.facts.has_lock => return None,
        Some(status) => (leader?, status.replay_lsn.unwrap_or_default()),
        // A server that is not consistent yet tries the archive even for the WAL that it has.
        None if view.server.state == PgState::Starting && facts.recovery_files && !cycle.cluster.is_without_past() => {
            (leader.unwrap_or_default(), facts.control.as_ref()?.min_recovery_lsn)
        }
        None => return None,
    };
    let before = cycle.memory.archive.stall.as_ref().filter(|before| before.leader == leader);
    let since = before.filter(|before| before.replayed == replayed).map_or(view.now, |before| before.since);
    Some(ArchiveStall { leader, replayed, since, closings: before.map_or(0, |before| before.closings) })
}
