//! A primary that runs while nobody leads: its agent was away, or the key was lost. May it take the key (back)?

use super::{candidates, comparison, sync};
use crate::cluster::{Member, PeerStatus};
use crate::ha::Rule;
use crate::ha::cycle::{Cycle, Maybe, Stop};
use crate::types::Timeline;
use std::time::Duration;

/// How soon members that cannot tell yet are asked again.
const LOOK: Duration = Duration::from_secs(1);

/// Never ends the cycle: an agent that begins with a cluster that has lived before and sees nobody else in it gives the
/// others one `loop_wait` to publish their keys again. They may all have run out while the store was away, and whom
/// nobody sees, nobody asks for his position. With a short lease it waits a `ttl`: its `loop_wait` may be shorter than the
/// requests in which the others are still stuck.
pub(super) fn begin_patience(cycle: &mut Cycle<'_>) -> Maybe {
    if cycle.memory.members_awaited.is_none() && cycle.view.cluster.is_ok() {
        let cluster = &cycle.cluster;
        let lived = cluster.initialize.as_ref().is_some_and(|text| !text.is_empty())
            || cluster.history.as_ref().is_some_and(|history| !history.lines.is_empty());
        let alone = cluster.members.iter().all(|m| m.name == cycle.me());
        let global = &cycle.view.global;
        let wait = if global.has_short_lease() { global.ttl } else { global.loop_wait };
        let patience = if lived && alone { wait } else { Duration::ZERO };
        cycle.memory.members_awaited = Some(cycle.view.now + patience);
    }
    Ok(None)
}

pub(super) fn must_await_members(cycle: &mut Cycle<'_>) -> bool {
    let Some(until) = cycle.memory.members_awaited.filter(|until| cycle.view.now < *until) else { return false };
    cycle.info("No other member was there when I started, waiting for their keys before the leader race");
    cycle.wake_at(until);
    true
}

/// A primary without any leader takes the lock, unless the cluster has moved on without it.
pub(super) fn may_lead(cycle: &mut Cycle<'_>) -> Result<bool, Stop> {
    if cycle.facts.paused {
        let mine = cycle.facts.system_id.map(|id| id.to_string());
        let initialize = cycle.cluster.initialize.as_deref().filter(|text| !text.is_empty());
        return Ok(initialize.is_none() || initialize == mine.as_deref());
    }
    let Some(status) = &cycle.view.status else { return Err(Stop::End(Box::new(Rule::ServerSilent))) };
    let (mine, cluster) = (status.timeline, cycle.facts.cluster_timeline);
    if mine < cluster {
        cycle.warn(format!("My timeline {mine} is behind last known cluster timeline {cluster}"));
        return Ok(false);
    }
    if must_await_members(cycle) {
        return Err(Stop::End(Box::new(Rule::AwaitingMembers)));
    }
    let me = cycle.me().to_owned();
    let mut members: Vec<Member> = comparison::known_members(cycle);
    members.retain(|m| m.name != me.as_str() && candidates::named(m.data.api_url.as_deref()).is_some());
    let peers = candidates::poll(cycle, &members)?;
    // Another one may have led whose store was lost, or who was lost himself, before he wrote the history.
    if let Some(peer) = peers.iter().find(|p| p.answered && p.evidence() > Some(mine)) {
        let theirs = peer.evidence().unwrap_or_default();
        cycle.warn(format!("My timeline {mine} is behind timeline {theirs} of {}", peer.name));
        return Ok(false);
    }
    match key_allows(cycle, mine, &peers)? {
        Some(false) => Ok(false),
        None => {
            if awaits(cycle, "the members of the sync key") {
                return Err(Stop::End(Box::new(Rule::AwaitingMembers)));
            }
            Ok(false)
        }
        Some(true) => {
            let unsure = peers.iter().find(|p| p.answered && p.evidence().is_none());
            if unsure.is_some_and(|peer| awaits(cycle, &peer.name)) {
                return Err(Stop::End(Box::new(Rule::AwaitingMembers)));
            }
            Ok(true)
        }
    }
}

/// What the `sync` key says: whoever is promoted in a synchronous mode writes it first. `None`: that depends on members that
/// have not told yet.
fn key_allows(cycle: &mut Cycle<'_>, mine: Timeline, peers: &[PeerStatus]) -> Result<Option<bool>, Stop> {
    if sync::quorum_is_active(cycle) {
        return Ok(match comparison::vote_of(cycle, peers)? {
            comparison::Vote::Enough => Some(true),
            comparison::Vote::TooFew => None,
            comparison::Vote::Behind => Some(false),
        });
    }
    if !sync::excludes_me(cycle) {
        return Ok(Some(true));
    }
    let writer = cycle.cluster.sync.leader.clone().unwrap_or_default();
    let same = |p: &&PeerStatus| cycle.cluster.sync.leader_matches(&p.name) && p.answered;
    let Some(theirs) = peers.iter().find(same).and_then(PeerStatus::evidence) else {
        cycle.info(format!("The sync key is that of {writer}, who may have led after me and does not tell"));
        return Ok(None);
    };
    // One that lost its data has forgotten whether it led.
    if theirs != mine {
        cycle.warn(format!("The sync key is that of {writer}, who may have led after me and has lost its data"));
    }
    Ok(Some(theirs == mine))
}

/// Whether there is time still to wait for what these know: one `loop_wait`, since clients of this server wait too.
fn awaits(cycle: &mut Cycle<'_>, whom: &str) -> bool {
    let since = *cycle.memory.newer_awaited_since.get_or_insert(cycle.view.now);
    let until = since + cycle.view.global.loop_wait;
    if cycle.view.now >= until {
        return false;
    }
    cycle.info(format!("Waiting for {whom} to tell whether somebody has led on a newer timeline"));
    cycle.wake_within(LOOK.min(until.since(cycle.view.now)));
    true
}
