//! The holder of the lock streams the WAL that it lacks from another standby, before it is promoted.

use super::{Count, archive};
use crate::cluster::Upstream;
use crate::config::settings::SynchronousMode;
use crate::ha::cycle::Cycle;
use crate::ha::memory::{Origin, Takeover};
use crate::ha::rules::replicate::sync_blocked::CONFLICT_TIMEOUT;
use crate::ha::{Command, upstream};
use std::time::Duration;

/// How long the position may stand still.
const TIMEOUT: Duration = Duration::from_secs(3);
/// The same in a manual failover, where no other member would take over instead. This outlasts PostgreSQL's pause
/// between two attempts to connect.
const MANUAL_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) enum Progress {
    /// The holder has what its source had, or does not need it.
    CaughtUp,
    Streams(Box<Upstream>),
    /// Another standby has WAL that the holder cannot get.
    GaveUp,
}

pub(super) fn progress(cycle: &mut Cycle<'_>, takeover: &mut Takeover, count: &Count<'_>) -> Progress {
    let is_lossless = count.election.mode() != SynchronousMode::Off || count.election.request.is_some();
    let Some(name) = count.own.source.as_deref() else { return Progress::CaughtUp };
    // Patroni would elect that standby, and keep its commits.
    let has_given_way = count.election.responses.iter().any(|peer| peer.name == name && peer.disk_full);
    if !is_lossless && !has_given_way && takeover.origin() != Origin::ElectedToCatchUp {
        return Progress::CaughtUp;
    }
    let has_reached_goal = takeover.catch_up().is_some_and(|catch_up| count.status.wal_end().received >= catch_up.goal);
    // A standby that is left ahead of a manual failover needs the operator, so one that still moves is followed for a while.
    let follows_source =
        takeover.is_manual_failover() && cycle.view.now.since(takeover.since()) < cycle.view.global.regular_ttl();
    if has_reached_goal && !follows_source && count.own.obstacle().is_none() && !lacks_wal_of_switchover(cycle, count) {
        return Progress::CaughtUp;
    }
    source(cycle, takeover, count, name).map_or(Progress::GaveUp, |source| Progress::Streams(Box::new(source)))
}

/// The leader of a switchover publishes the end of its WAL when it releases the lock.
pub(super) fn lacks_wal_of_switchover(cycle: &Cycle<'_>, count: &Count<'_>) -> bool {
    let is_switchover = count.election.request.is_some_and(|request| request.leader.is_some());
    is_switchover && count.status.wal_end().received < cycle.cluster.last_lsn()
}

/// The connection to this standby, as long as streaming from it makes progress.
fn source(cycle: &mut Cycle<'_>, takeover: &mut Takeover, count: &Count<'_>, name: &str) -> Option<Upstream> {
    let view = cycle.view;
    let end = count.status.wal_end();
    if view.me.tags.nostream() {
        return None;
    }
    let goal = count.election.responses.iter().find(|peer| peer.name == name)?.position;
    let (position, replay) = takeover.observe_catch_up(goal, end, view.now);
    let is_manual = takeover.is_manual_failover();
    // PostgreSQL tries `restore_command` before it streams.
    let fetch = if view.me.has_restore_command { archive::TIMEOUT } else { Duration::ZERO };
    let timeout = fetch + if is_manual { MANUAL_TIMEOUT } else { TIMEOUT };
    let is_stalled = view.now.since(position.since.max(replay.since).max(view.server.state_since)) >= timeout;
    let limit = view.global.primary_start_timeout.max(view.global.regular_ttl());
    let is_overdue = !is_manual && view.now.since(takeover.since()) >= limit;
    if is_stalled || is_overdue {
        return None;
    }
    // The promotion would end these queries too.
    let has_backlog = count.status.replays_own_wal || end.replayed < end.received;
    if has_backlog && !count.status.is_streaming() && replay.duration(view.now) >= CONFLICT_TIMEOUT {
        cycle.defer(Command::EndRecoveryConflicts);
    }
    let member = takeover.members().iter().find(|member| member.name == name)?;
    let mut source = Upstream { slot: None, ..upstream::to_member(member, view)? };
    // PostgreSQL streams only when it has replayed its own WAL, and the promotion would end the delay anyway.
    if is_manual && view.me.is_delayed {
        source.recovery.insert("recovery_min_apply_delay".to_owned(), "0".to_owned());
    }
    Some(source)
}

/// Whether the leader of a switchover has WAL that this member has missed, and is about to start as a standby.
/// That happens if the successor that had all WAL is lost after the release of the lock.
pub(super) fn awaits_former_leader(cycle: &Cycle<'_>, takeover: &Takeover, count: &Count<'_>) -> bool {
    let name = count.election.request.and_then(|request| request.leader);
    let former =
        count.election.responses.iter().find(|peer| Some(peer.name.as_str()) == name && peer.name != cycle.me());
    let is_starting = former.filter(|peer| peer.answered).is_some_and(|peer| !peer.reachable || peer.replays_own_wal);
    let has_time = cycle.view.now.since(takeover.since()) < cycle.view.global.regular_ttl();
    is_starting && lacks_wal_of_switchover(cycle, count) && has_time && !cycle.view.me.tags.nostream()
}
