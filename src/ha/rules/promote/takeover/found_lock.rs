//! A standby that holds the lock without an election: its server or agent returned within `ttl`, or the DCS was
//! restored. No comparison has shown that it is the best member.

use super::{Count, NextStep, refuse};
use crate::cluster::{PeerStatus, Role};
use crate::config::settings::SynchronousMode;
use crate::ha::cycle::Cycle;
use crate::ha::election::Obstacle;
use crate::ha::memory::Takeover;

/// The holder gives the lock up to a member with more WAL. On a tie it keeps the lock.
pub(super) fn defer_to_others(cycle: &mut Cycle<'_>, takeover: &Takeover, count: &Count<'_>) -> Option<NextStep> {
    let responses = count.election.responses;
    let position = count.status.wal_end().received;
    let has_more = |peer: &&PeerStatus| {
        let is_uncertain = peer.position > position && peer.proven_position() <= position;
        count.own.ahead.contains(&peer.name) && !is_uncertain
    };
    // It waits first, because no other member can win while it holds the lock.
    let has_time = cycle.view.now.since(takeover.since()) < cycle.view.global.regular_ttl();
    if let Some(awaited) = responses.iter().find(|peer| has_time && may_have_led(cycle, peer)) {
        cycle.info(format!("Waiting for the position of {}, which may have been the primary", awaited.name));
        return Some(NextStep::Wait);
    }
    let other = responses.iter().find(has_more)?;
    Some(refuse(cycle, count.status, format!("{} has WAL that this member lacks", other.name)))
}

/// Whether this member cannot report its position yet, and may have been promoted without the DCS showing it.
fn may_have_led(cycle: &Cycle<'_>, peer: &PeerStatus) -> bool {
    let has_position = peer.reachable && !peer.replays_own_wal;
    if has_position || peer.name == cycle.me() || cycle.cluster.kept_version(&peer.name).is_some() {
        return false;
    }
    match peer.highest_timeline() {
        Some(timeline) => timeline > cycle.cluster.lineage().highest(),
        // Patroni reports no timeline while its server is down.
        None => peer.role == Some(Role::Demoted),
    }
}

/// Whether this obstacle keeps the holder from being promoted. Like Patroni, it is promoted if that loses no
/// synchronous commit and no other member could take over.
pub(super) fn is_decisive(cycle: &Cycle<'_>, count: &Count<'_>, obstacle: Obstacle) -> bool {
    let was_elected = cycle.cluster.lineage().reservation().is_some_and(|(_, member)| member == cycle.me());
    let is_another_eligible = count.result.candidates.iter().any(|candidate| candidate.obstacle().is_none());
    let is_outside_history = count.own.shared.is_none() && count.election.confirmed().is_some();
    match obstacle {
        Obstacle::LacksConfirmedCommits { .. } | Obstacle::NotSynchronous | Obstacle::NoQuorum { .. } => true,
        // That election has accepted its position.
        _ if was_elected => false,
        // These obstacles hide that it may lack the confirmed position.
        Obstacle::Diverged | Obstacle::OldTimeline { .. } if is_outside_history => true,
        Obstacle::Lagging { .. } if count.election.mode() != SynchronousMode::Off => true,
        _ => is_another_eligible,
    }
}
