//! The holder of the lock streams the WAL that it lacks from another standby, before it is promoted.

use super::{Count, archive};
use crate::cluster::Upstream;
use crate::config::settings::SynchronousMode;
use crate::ha::cycle::Cycle;
use crate::ha::takeover::{CatchUp, Origin, Takeover};
use crate::ha::upstream;
use crate::types::UnchangedLsn;
use std::time::Duration;

/// How long the position may stand still.
const TIMEOUT: Duration = Duration::from_secs(3);

/// Whether the holder has what its source had when it began to stream.
pub(super) fn is_complete(takeover: &Takeover, count: &Count<'_>) -> bool {
    let position = count.status.wal_end().received;
    count.own.source.is_none() || takeover.catch_up.is_some_and(|catch_up| position >= catch_up.goal)
}

/// The standby to stream from, as long as that is needed and makes progress.
pub(super) fn source(cycle: &Cycle<'_>, takeover: &mut Takeover, count: &Count<'_>) -> Option<Upstream> {
    let (view, position) = (cycle.view, count.status.wal_end().received);
    let is_lossless = count.election.mode() != SynchronousMode::Off || count.election.request.is_some();
    if !is_lossless && takeover.origin != Origin::ElectedToCatchUp || view.me.tags.nostream() {
        return None;
    }
    let name = count.own.source.as_deref()?;
    let goal = count.election.answers.iter().find(|peer| peer.name == name)?.position;
    if count.own.obstacle().is_none() && is_complete(takeover, count) {
        return None;
    }
    let position = UnchangedLsn::observe(takeover.catch_up.map(|before| before.position), position, view.now);
    takeover.catch_up.get_or_insert(CatchUp { goal, position }).position = position;
    // PostgreSQL tries `restore_command` before it streams.
    let timeout = TIMEOUT + if view.me.has_restore_command { archive::TIMEOUT } else { Duration::ZERO };
    let is_stalled = view.now.since(position.since.max(view.server.state_since)) >= timeout;
    let is_overdue = view.now.since(takeover.since) >= view.global.primary_start_timeout.max(view.global.usual_ttl());
    if is_stalled || is_overdue {
        return None;
    }
    let member = takeover.members.iter().find(|member| member.name == name)?;
    Some(Upstream { slot: None, ..upstream::to_member(member, view)? })
}

/// Whether the leader of a switchover has WAL that this member has missed, and is about to start as a standby. Its
/// shutdown does not wait for a stalled connection, so without this wait those commits would be lost.
pub(super) fn awaits_former_leader(cycle: &Cycle<'_>, takeover: &Takeover, count: &Count<'_>) -> bool {
    let name = count.election.request.and_then(|request| request.leader);
    let former = count.election.answers.iter().find(|peer| Some(peer.name.as_str()) == name && peer.name != cycle.me());
    let is_starting = former.is_some_and(|peer| peer.answered && (!peer.reachable || peer.replays_own_wal));
    let is_behind = count.status.wal_end().received < cycle.cluster.last_lsn();
    let has_time = cycle.view.now.since(takeover.since) < cycle.view.global.usual_ttl();
    is_starting && is_behind && has_time && !cycle.view.me.tags.nostream()
}
