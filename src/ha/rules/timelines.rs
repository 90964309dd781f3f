//! On which timeline I am, and who has been on a newer one: positions on different timelines cannot be compared.

use super::{candidates, sync};
use crate::cluster::{PeerStatus, Role};
use crate::ha::cycle::{Cycle, Stop};
use crate::ha::{Command, Outcome};
use crate::types::Timeline;

/// Whether my timeline is not behind `history` (invariant 7). Who does not know his timeline may lead, unless
/// `check_timeline` is on. A standby cluster does not write `history`: what stands there is from former times.
pub(super) fn is_on_cluster_timeline(cycle: &mut Cycle<'_>) -> Result<bool, Stop> {
    if cycle.in_standby_cluster() {
        return Ok(true);
    }
    let cluster = cycle.facts.cluster_timeline;
    let strict = cycle.view.global.check_timeline;
    if cluster.0 <= 1 && !strict {
        return Ok(true);
    }
    let mut mine = cycle.memory.last_timeline.filter(|t| *t == cluster && t.0 > 0);
    if mine.is_none() {
        mine = ask(cycle)?;
    }
    match mine {
        None => {
            cycle.info("Can not figure out my timeline");
            Ok(!strict)
        }
        Some(mine) if mine < cluster => {
            cycle.info(format!("My timeline {mine} is behind last known cluster timeline {cluster}"));
            Ok(false)
        }
        Some(_) => Ok(true),
    }
}

/// Who is a primary has left the timeline on which it was a standby. It may step down before any rule of leaders has run: the
/// store is silent.
pub(super) fn forget_former(cycle: &mut Cycle<'_>) {
    if cycle.facts.is_primary || matches!(cycle.role, Role::Promoted | Role::Primary) {
        cycle.memory.last_timeline = None;
    }
}

fn ask(cycle: &mut Cycle<'_>) -> Result<Option<Timeline>, Stop> {
    let Outcome::Timeline(timeline) = cycle.ask(Command::QueryOwnTimeline)? else { return Ok(None) };
    if timeline.0 == 0 {
        return Ok(None);
    }
    cycle.memory.last_timeline = Some(timeline);
    let position = cycle.facts.position.unwrap_or_default();
    Ok(Some(candidates::terms(cycle).timeline_of(timeline, position, cycle.view.server.facts.newest_timeline)))
}

/// My timeline, to be compared with those of these members; the server is asked when one of them seems to be ahead. `None`:
/// it is not known. So it is in a standby cluster, whose timelines are made elsewhere.
pub(super) fn mine(cycle: &mut Cycle<'_>, peers: &[PeerStatus]) -> Result<Option<Timeline>, Stop> {
    if cycle.in_standby_cluster() {
        return Ok(None);
    }
    let status = cycle.view.status.as_ref();
    if let Some(primary) = status.filter(|s| !s.in_recovery) {
        return Ok(Some(primary.timeline).filter(|t| t.0 > 0));
    }
    let received = status.and_then(|s| s.receiver.as_ref()).map(|r| r.timeline);
    let known = received.filter(|t| t.0 > 0).or(cycle.memory.last_timeline).filter(|t| t.0 > 0);
    let newest = peers.iter().filter_map(PeerStatus::evidence).max().filter(|t| t.0 > 0);
    if newest <= known {
        return Ok(known);
    }
    Ok(ask(cycle)?.or(known))
}

/// Whether this member may have commits of the timeline at whose start I stand. The leader that I saw last does not count: it has
/// had its time to start.
pub(super) fn is_past_switch_point(cycle: &Cycle<'_>, peer: &PeerStatus) -> bool {
    let Some((replayed, position)) = cycle.memory.last_timeline.zip(cycle.facts.position) else { return false };
    let counted = candidates::terms(cycle).timeline_of(replayed, position, cycle.view.server.facts.newest_timeline);
    let last_leader = cycle.memory.last_led.as_ref().and_then(|cluster| cluster.leader_name());
    let has_had_time = last_leader.is_some_and(|name| *name == peer.name.as_str());
    counted != replayed && !has_had_time && !cycle.in_standby_cluster() && is_newer(cycle, peer, Some(replayed))
}

/// Whether this standby may have commits of a timeline after the one that I have replayed. While it replays its own WAL, it shows
/// neither the position nor the timeline that it will reach.
pub(super) fn may_replay_newer(cycle: &Cycle<'_>, peer: &PeerStatus) -> bool {
    let is_newer = cycle.memory.last_timeline.is_some_and(|replayed| peer.evidence() > Some(replayed));
    peer.replays_own_wal && is_newer && !cycle.in_standby_cluster()
}

/// Whether somebody has led on a timeline after mine, as this member shows. Where commits are promised to survive, it is
/// enough that it has heard of one.
pub(super) fn is_newer(cycle: &Cycle<'_>, peer: &PeerStatus, mine: Option<Timeline>) -> bool {
    let heard = sync::is_active(cycle) || !peer.reachable;
    let theirs = if heard { peer.evidence() } else { peer.timeline };
    mine.zip(theirs).is_some_and(|(mine, theirs)| theirs > mine)
}

/// Whether this member has stayed on a timeline before mine, so that it misses what was written on mine, however far it
/// went. Where commits are promised to survive, it must have heard of no later one either. The writer of the `sync` key has all
/// that was acknowledged on its own timeline, so there the member may have heard of that one.
pub(super) fn is_older(cycle: &Cycle<'_>, peer: &PeerStatus, mine: Option<Timeline>) -> bool {
    let heard = peer.newest_timeline.and(peer.evidence());
    let only_of_mine = heard == mine && cycle.cluster.sync.leader_matches(cycle.me());
    let theirs = if sync::is_active(cycle) && !only_of_mine { heard } else { peer.timeline };
    mine.zip(theirs).is_some_and(|(mine, theirs)| theirs.0 > 0 && theirs < mine)
}

/// Whether this member's timeline has the number of mine and was begun by another promotion. Its position then says nothing
/// about what I have.
pub(super) fn is_twin(cycle: &mut Cycle<'_>, peer: &PeerStatus) -> bool {
    let mine = cycle.view.status.as_ref().and_then(|status| status.timeline_start);
    let Some((mine, theirs)) = mine.zip(peer.timeline_start) else { return false };
    let is_twin = mine.timeline == theirs.timeline && mine.crc != theirs.crc;
    if is_twin {
        cycle.warn(format!(
            "Ignoring {}: its timeline {} was begun by another promotion than mine",
            peer.name, mine.timeline
        ));
    }
    is_twin
}

/// Whether I still leave the lead to a member on a newer timeline whose server starts, or which has not raced yet: as long
/// as a leader would have for a start. After that it counts as lost.
pub(super) fn awaits(cycle: &mut Cycle<'_>, name: &str) -> bool {
    let since = *cycle.memory.newer_awaited_since.get_or_insert(cycle.view.now);
    let left = cycle.view.global.primary_start_timeout.saturating_sub(cycle.view.now.since(since));
    if left.is_zero() {
        cycle.warn(format!("{name} is on a newer timeline than me, but has not taken over: not waiting any longer"));
        return false;
    }
    cycle.info(format!("{name} is on a newer timeline than me, leaving the lead to it for {} s", left.as_secs()));
    true
}
