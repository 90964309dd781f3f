//! Limits on a standby's `restore_command`.
//!
//! A standby without a WAL receiver follows the newest timeline in the archive, and drops WAL that it has confirmed if
//! that timeline forks earlier. So it gets no history file above the cluster's timeline. PostgreSQL also waits for
//! `restore_command` before it streams and before it ends recovery, so an archive that delivers nothing is skipped.

use crate::cluster::{ArchiveAccess, NodeStatus, PgState};
use crate::ha::call;
use crate::ha::cycle::{Cycle, StageResult};
use crate::ha::memory::{ArchiveStall, Stage, Takeover};
use crate::ha::rules::repair::last_copy::{self, Protection};
use crate::ha::rules::replicate::sync;
use crate::types::{Mono, Timeline};
use std::time::Duration;

/// How long a fetch may make no progress before the archive is skipped, and for how long it is then skipped.
pub const TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout of a fetch in the promotion of a standby that may depend on the archive for most of its missing WAL.
pub const LONG_TIMEOUT: Duration = Duration::from_secs(60);
/// The timeout of a fetch while synchronous commits can be waiting for this standby to connect.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// How soon a standby that should stream is checked for a running fetch.
const RECHECK: Duration = Duration::from_millis(500);
/// How long the search for later timelines may delay a promotion that needs no WAL from the archive.
const SHORT_SEARCH: Duration = Duration::from_secs(3);
/// The timeout doubles up to this many times, so that a slow archive can still supply what the leader no longer has.
const MAX_DOUBLINGS: u32 = 10;

/// Never ends the cycle.
pub fn limit(cycle: &mut Cycle<'_>) -> StageResult {
    if !cycle.view.me.has_restore_command {
        return Ok(None);
    }
    watch_progress(cycle);
    let access = match last_copy::protection(cycle)? {
        _ if is_closed(cycle) => ArchiveAccess::Closed,
        // The archive can have other segments under the names of this member's. Recovery would replace the local ones.
        Protection::Kept => ArchiveAccess::Closed,
        protection => by_timeline(cycle, protection),
    };
    if cycle.memory.archive.access == Some(access) {
        return Ok(None);
    }
    match cycle.ask(call::limit_archive(access))? {
        Ok(()) => cycle.memory.archive.access = Some(access),
        Err(failure) => cycle.warn(format!("Could not set the limits of restore_command: {failure}")),
    }
    Ok(None)
}

fn is_closed(cycle: &Cycle<'_>) -> bool {
    cycle.memory.archive.closed_until.is_some()
}

/// For a standby that is about to be promoted: an earlier timeout must not cost it the WAL in the archive.
pub fn reopen(cycle: &mut Cycle<'_>) {
    if cycle.memory.archive.closed_until.take().is_some() {
        cycle.memory.archive.stall = None;
    }
}

/// Whether recovery waits for a fetch, which has its own timeout.
pub fn is_fetching(cycle: &Cycle<'_>) -> bool {
    cycle.view.server.facts.fetch_pid.is_some() && !is_closed(cycle)
}

/// Whether the server streamed until a leader was lost whose successor was known at this time.
fn has_streamed_until(cycle: &Cycle<'_>, moment: Mono) -> bool {
    let global = &cycle.view.global;
    // The lock of a lost leader lasts for up to `ttl`, and both times are read once per cycle.
    cycle.memory.archive.streamed_at.is_some_and(|at| moment.since(at) <= global.regular_ttl() + global.loop_wait * 2)
}

/// How long the promotion waits for one fetch that makes no progress. The less is known about the WAL that the standby
/// lacks, the more the archive can add.
fn promotion_timeout(cycle: &Cycle<'_>, takeover: &Takeover) -> Duration {
    if takeover.has_shutdown_checkpoint() {
        return Duration::ZERO;
    }
    let lag = cycle.cluster.last_lsn().ahead_of(cycle.facts.position.unwrap_or_default());
    let is_recent = has_streamed_until(cycle, takeover.since()) && lag <= cycle.view.global.maximum_lag_on_failover;
    // Even with all commits it waits as long as the other standbys, which must not get ahead of it.
    if takeover.has_all_commits() || is_recent { TIMEOUT } else { LONG_TIMEOUT }
}

/// The timeout of each lookup of a history file before the promotion.
pub fn search_timeout(cycle: &Cycle<'_>) -> Duration {
    let needs_no_wal = |takeover: &Takeover| takeover.has_all_commits() && has_streamed_until(cycle, takeover.since());
    if cycle.memory.takeover.get().is_some_and(needs_no_wal) { SHORT_SEARCH } else { TIMEOUT }
}

/// Whether this standby has just lost its stream, and synchronous commits wait until it connects again.
fn is_awaited(cycle: &Cycle<'_>) -> bool {
    let can_confirm = sync::is_active(cycle) && !cycle.view.me.tags.nosync();
    !cycle.facts.has_lock && can_confirm && has_streamed_until(cycle, cycle.view.now)
}

/// How long one fetch may make no progress.
fn fetch_timeout(cycle: &Cycle<'_>, closings: u32) -> Duration {
    let leader = cycle.cluster.leader_member();
    let has_primary = leader.is_some_and(|it| it.is_primary() && it.data.state == Some(PgState::Running));
    match cycle.memory.takeover.get() {
        _ if has_primary && closings == 0 && is_awaited(cycle) => RECONNECT_TIMEOUT,
        _ if !cycle.facts.has_lock => TIMEOUT * (1 << closings.min(MAX_DOUBLINGS)),
        // The previous agent has begun the promotion, so nothing is known about the WAL that the standby lacks.
        None if cycle.is_promoting() => LONG_TIMEOUT,
        // Another standby has the WAL, and the fetch only delays the connection to it.
        Some(takeover) if takeover.stage() == Stage::Checking && takeover.catch_up().is_some() => TIMEOUT,
        Some(takeover) => promotion_timeout(cycle, takeover),
        None => TIMEOUT,
    }
}

fn by_timeline(cycle: &Cycle<'_>, protection: Protection) -> ArchiveAccess {
    // A backup that is restored into a new cluster must reach the newest timeline.
    if cycle.in_standby_cluster() || cycle.cluster.is_without_past() {
        return ArchiveAccess::Open;
    }
    // The WAL receiver fetches the later history files once the standby is known not to have diverged.
    if let Protection::Unverified(own) = protection
        && !cycle.view.me.tags.nostream()
    {
        return ArchiveAccess::UpTo(own);
    }
    // `history` gives only a lower bound if the leader does not publish its timeline.
    let of_leader = cycle.facts.leader_timeline.unwrap_or_default();
    ArchiveAccess::UpTo(cycle.cluster.lineage().timeline().max(of_leader).max(Timeline(1)))
}

fn watch_progress(cycle: &mut Cycle<'_>) {
    let now = cycle.view.now;
    if cycle.view.status.as_ref().is_some_and(NodeStatus::is_streaming) {
        cycle.memory.archive.streamed_at = Some(now);
    } else if !cycle.facts.running {
        cycle.memory.archive.streamed_at = None;
    }
    if let Some(until) = cycle.memory.archive.closed_until {
        let promotion_runs = cycle.is_promoting() && !cycle.facts.unlocked;
        let stays_closed = now < until || promotion_runs;
        if stays_closed {
            return cycle.wake_within(TIMEOUT);
        }
        cycle.memory.archive.closed_until = None;
    }
    let Some(mut stall) = stall(cycle) else {
        cycle.memory.archive.stall = None;
        return;
    };
    let timeout = fetch_timeout(cycle, stall.closings);
    if now < stall.since + timeout {
        cycle.wake_at(stall.since + timeout);
        if is_awaited(cycle) {
            cycle.wake_within(RECHECK);
        }
    } else {
        if !timeout.is_zero() {
            let seconds = now.since(stall.since).as_secs();
            let has_lock = cycle.facts.has_lock;
            let effect =
                if has_lock { "The promotion can miss WAL that only the archive has" } else { "Trying to stream" };
            cycle.warn(format!(
                "Skipping the WAL archive: restore_command has delivered nothing for {seconds} s. {effect}"
            ));
        }
        (stall.since, stall.closings) = (now + TIMEOUT, stall.closings.saturating_add(1));
        cycle.memory.archive.closed_until = Some(stall.since);
        cycle.wake_within(TIMEOUT);
    }
    cycle.memory.archive.stall = Some(stall);
}

/// The state of a standby that should start, stream or be promoted, and does not stream.
fn stall(cycle: &Cycle<'_>) -> Option<ArchiveStall> {
    let view = cycle.view;
    let reads_only_archive = view.me.tags.nostream() && !cycle.facts.has_lock;
    if cycle.in_standby_cluster() || reads_only_archive {
        return None;
    }
    let facts = &view.server.facts;
    let (leader, replayed) = match &view.status {
        Some(status) if !status.in_recovery => return None,
        // The lock holder may still stream from the member that it has caught up with.
        Some(status) if status.is_streaming() && !cycle.facts.has_lock => return None,
        Some(status) => (cycle.facts.leader.clone()?, status.replay_lsn.unwrap_or_default()),
        // A server that is not consistent yet tries the archive even for the WAL that it has.
        None if view.server.state == PgState::Starting && facts.recovery_files && !cycle.cluster.is_without_past() => {
            (cycle.facts.leader.clone().unwrap_or_default(), facts.control.as_ref()?.min_recovery_lsn)
        }
        None => return None,
    };
    let before = cycle.memory.archive.stall.as_ref().filter(|before| before.leader == leader);
    let fetched = facts.fetched_bytes;
    let fetch_pid = facts.fetch_pid;
    // Only a running fetch is timed: replay also stands still during a long record.
    let running = before.filter(|before| before.fetch_pid.is_some() && fetch_pid.is_some());
    // PostgreSQL repeats a failed fetch several times in a promotion. The runs add up if no commit depends on them.
    let adds_up = cycle.memory.takeover.get().is_some_and(|takeover| takeover.has_all_commits());
    let same_fetch = running.filter(|before| adds_up || before.fetch_pid == fetch_pid);
    let unchanged = same_fetch.filter(|before| before.replayed == replayed && before.fetched == fetched);
    let since = unchanged.map_or(view.now, |before| before.since);
    Some(ArchiveStall { leader, replayed, fetched, fetch_pid, since, closings: before.map_or(0, |it| it.closings) })
}
