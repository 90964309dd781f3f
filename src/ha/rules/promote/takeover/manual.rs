//! A manual failover under `strict_failover`.
//!
//! The operator chooses the member, but has not asked to lose commits that a running standby still has. So the candidate
//! catches up. Nothing here prevents the failover: a standby from which the candidate cannot get all WAL is recorded, and
//! keeps its data until the operator decides.

use super::catch_up::{self, Progress};
use super::{Count, NextStep};
use crate::cluster::{NewerCommits, PeerStatus, Role};
use crate::ha::cycle::Cycle;
use crate::ha::memory::Takeover;
use crate::types::Lsn;

/// Whether the candidate is promoted with the WAL that it has, as in Patroni.
pub(super) fn discards_newer_commits(cycle: &Cycle<'_>, takeover: &Takeover) -> bool {
    let is_requested = takeover.request().is_some_and(|it| it.newer_commits == NewerCommits::Discard);
    is_requested || !cycle.view.global.has_strict_failover()
}

pub(super) fn decide(cycle: &mut Cycle<'_>, takeover: &mut Takeover, count: &Count<'_>) -> NextStep {
    if let Progress::Streams(source) = catch_up::progress(cycle, takeover, count) {
        return NextStep::CatchUp(*source);
    }
    if count.own.source.is_none() {
        takeover.end_catch_up();
    }
    let received = count.status.wal_end().received;
    let others = Vec::from_iter(count.election.responses.iter().filter(|peer| peer.name != cycle.me()));
    // The former leader has published more WAL, and is about to start as a standby.
    let lacks_published_wal = received < cycle.cluster.last_lsn();
    let is_returning = |peer: &PeerStatus| peer.role == Some(Role::Demoted) && !peer.reachable && lacks_published_wal;
    let is_awaited = |peer: &&PeerStatus| is_returning(peer) || is_position_open(peer);
    let has_time = cycle.view.now.since(takeover.since()) < cycle.view.global.regular_ttl();
    if has_time && others.iter().any(is_awaited) {
        return NextStep::Wait;
    }
    let wal = others.iter().filter_map(|peer| Some((peer.name.clone(), end_of_cluster_wal(cycle, count, peer)?)));
    takeover.observe_standbys(wal.collect());
    leave_ahead(cycle, takeover, received);
    NextStep::Promote
}

/// Whether a running standby has more WAL than it can report yet. A delayed one can stay in that state for hours.
fn is_position_open(peer: &PeerStatus) -> bool {
    (peer.is_busy || peer.replays_own_wal) && !peer.tags.nofailover()
}

/// How far a standby has WAL that continues the candidate's. `None` if either is on another history: choosing between
/// histories is the purpose of such a failover.
fn end_of_cluster_wal(cycle: &Cycle<'_>, count: &Count<'_>, peer: &PeerStatus) -> Option<Lsn> {
    let lineage = cycle.cluster.lineage();
    let own = lineage.locate_member(count.election.responses.iter().find(|own| own.name == cycle.me())?)?;
    if !peer.reachable && !peer.is_busy {
        return None;
    }
    let theirs = lineage.locate_member(peer)?;
    let is_on_later_timeline = theirs.branch.is_reserved() && count.own.shared.is_some();
    if is_on_later_timeline {
        return Some(Lsn(u64::MAX));
    }
    theirs.shares_history(own).then_some(if is_position_open(peer) { Lsn(u64::MAX) } else { theirs.lsn })
}

/// Notes the standbys that have WAL beyond `end`, where the promotion will fork.
pub(super) fn leave_ahead(cycle: &mut Cycle<'_>, takeover: &mut Takeover, end: Lsn) {
    if takeover.fork_at(end) && !takeover.left_ahead().is_empty() {
        cycle.warn(format!(
            "Could not catch up from {}. The failover continues, and a standby that is ahead keeps its data",
            takeover.left_ahead().joined()
        ));
    }
}
