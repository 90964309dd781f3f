//! How I compare with other members: is anybody better fit to lead, and do enough of them vote for me?

use super::{candidates, failsafe, sync, timelines};
use crate::cluster::{Cluster, GuardState, Member, PeerStatus, SyncState};
use crate::ha::Rule;
use crate::ha::cycle::{Cycle, Stop};
use crate::ha::sync::NameSet;
use crate::types::{Lsn, Timeline};
use indexmap::IndexMap;

/// The former leader when its member key has run out with its leader key, while others have theirs still: it is dead or cut
/// off, and the lease that ended was all that kept others from leading. Only where a guard ends its server with the lease:
/// any other may be a primary still that says so.
fn lost_leader(cycle: &Cycle<'_>) -> Option<String> {
    let led = cycle.memory.last_led.as_ref()?;
    let former = led.leader_name()?.as_str();
    let was_guarded = led.member(former)?.data.guard == Some(GuardState::Armed);
    let there = |name: &str| cycle.cluster.member(name).is_some();
    (was_guarded && cycle.facts.unlocked && there(cycle.me()) && !there(former)).then(|| former.to_owned())
}

/// A slow store lets the short leases of living members end, also that of one who has just led. They are asked in a race until a
/// usual lease would have ended too, and somebody runs as the primary without them.
pub(super) fn remember_expired(cycle: &mut Cycle<'_>, cluster: &Cluster) {
    let (view, memory) = (cycle.view, &mut cycle.memory);
    let is_gone = |member: &Member| view.global.has_short_lease() && cluster.member(member.name.as_str()).is_none();
    let has_primary = cluster.leader_member().is_some_and(Member::is_primary);
    let is_over = |since| has_primary && view.now.since(since) >= view.global.usual_ttl();
    memory.expired_members.retain(|(member, since)| is_gone(member) && !is_over(*since));
    let gone = memory.last_led.iter().flat_map(|led| &led.members).filter(|member| is_gone(member));
    memory.expired_members.extend(gone.map(|member| (member.clone(), view.now)));
}

/// Members whose short lease has ended, of the last view that had a leader, of the failsafe map and of the present view; later entries count.
pub(super) fn known_members(cycle: &Cycle<'_>) -> Vec<Member> {
    let mut known: IndexMap<String, Member> = IndexMap::new();
    let before = cycle.memory.last_led.as_ref().map(|c| c.members.clone()).unwrap_or_default();
    let map = failsafe::known_members(cycle);
    let expired = cycle.memory.expired_members.iter().map(|(member, _)| member.clone());
    for member in expired.chain(before).chain(map).chain(cycle.cluster.members.iter().cloned()) {
        known.insert(member.name.as_str().to_owned(), member);
    }
    known.into_values().collect()
}

/// What the race is decided by: my own place in it, and whose word counts.
struct Race {
    position: Lsn,
    timeline: Option<Timeline>,
    priority: i64,
    /// A synchronous mode is active: the key decides, not the newest timeline alone.
    is_synchronous: bool,
    key: SyncState,
    /// The members of the key, where they vote.
    voters: Option<NameSet>,
    /// It has its own chance, so its priority does not count.
    former_leader: Option<String>,
}

impl Race {
    fn votes(&self, name: &str) -> bool {
        self.voters.as_ref().is_some_and(|voters| voters.contains(name))
    }
}

/// What the answer of a member means for me.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Judgement {
    /// It should lead, or does.
    IsBetter,
    /// It wrote the key and may have more than everybody else. It does not lead any more, so this alone does not decide.
    FormerLeaderIsAhead,
    /// It has a vote, and has nothing that I lack.
    Votes,
    /// It neither leads nor votes.
    DoesNotCount,
}

/// The detailed check: nobody who may lead is ahead, or at the same position with a higher priority, and
/// in quorum mode enough voters say so.
pub(super) fn nobody_is_better(
    cycle: &mut Cycle<'_>,
    members: &[Member],
    check_lag: bool,
    former_leader: Option<&str>,
) -> Result<bool, Stop> {
    let Some(position) = cycle.facts.position else { return Err(Stop::End(Box::new(Rule::ServerSilent))) };
    if check_lag && candidates::is_lagging(cycle, position) {
        cycle.info("My wal position exceeds maximum replication lag");
        return Ok(false);
    }
    if !timelines::is_on_cluster_timeline(cycle)? {
        return Ok(false);
    }
    let (me, key, is_synchronous) = (cycle.me(), cycle.cluster.sync.clone(), sync::is_active(cycle));
    let voters = sync::quorum_is_active(cycle).then(|| sync::members(&key));
    let former_leader = if is_synchronous { key.leader.clone() } else { former_leader.map(str::to_owned) };
    let priority = cycle.view.me.tags.failover_priority();
    let mut race = Race { position, timeline: None, priority, is_synchronous, key, voters, former_leader };
    let asked = |m: &&Member| {
        let may_count = !m.data.tags.nofailover() || race.votes(m.name.as_str());
        m.name != me && candidates::named(m.data.api_url.as_deref()).is_some() && may_count
    };
    let peers: Vec<Member> = members.iter().filter(asked).cloned().collect();
    let lost = lost_leader(cycle);
    let answers = candidates::poll_with(cycle, &peers, lost.as_deref())?;
    race.timeline = timelines::mine(cycle, &answers)?;
    let (mut collected, mut nobody_ahead) = (i64::from(race.votes(me)) - 1, true);
    for peer in &answers {
        match judge(cycle, peer, &race) {
            Judgement::IsBetter => return Ok(false),
            Judgement::FormerLeaderIsAhead => nobody_ahead = false,
            Judgement::Votes => {
                cycle.info(format!("Got quorum vote from {}", peer.name));
                collected += 1;
            }
            Judgement::DoesNotCount => {}
        }
    }
    let own_key = nobody_ahead && race.key.leader.as_deref() == Some(me);
    Ok(race.voters.is_none() || collected >= i64::from(race.key.quorum) || own_key)
}

/// Judges the answer of one member.
fn judge(cycle: &mut Cycle<'_>, peer: &PeerStatus, race: &Race) -> Judgement {
    let name = &peer.name;
    if race.voters.is_some() && peer.in_recovery == Some(true) && timelines::is_twin(cycle, peer) {
        return Judgement::DoesNotCount;
    }
    let newer = timelines::is_newer(cycle, peer, race.timeline);
    let confirms = race.votes(name) && may_vote(cycle, peer, race.position, race.timeline) && !newer;
    let word = if confirms { Judgement::Votes } else { Judgement::DoesNotCount };
    let full = peer.disk_full && peer.in_recovery != Some(false);
    if full || candidates::limitation(peer).is_some() {
        // Its server may only be starting.
        let comes_back = !peer.reachable && !peer.tags.nofailover();
        let newer = newer || timelines::is_past_switch_point(cycle, peer);
        return if newer && comes_back && timelines::awaits(cycle, name) { Judgement::IsBetter } else { word };
    }
    if peer.in_recovery == Some(false) {
        cycle.warn(format!("Primary ({name}) is still alive"));
        return Judgement::IsBetter;
    }
    if candidates::is_outsider(cycle, name) {
        cycle.info(format!("Ignoring {name}: it is not in the failsafe map and does not lead"));
        return word;
    }
    if !race.is_synchronous && timelines::may_replay_newer(cycle, peer) && timelines::awaits(cycle, name) {
        return Judgement::IsBetter;
    }
    let left_behind = peer.timeline.is_some_and(|t| t.0 > 0 && t < cycle.facts.cluster_timeline);
    if left_behind && !cycle.in_standby_cluster() {
        // It may not lead either, however far it went on a timeline that the cluster has left.
        cycle.info(format!("Ignoring {name}: its timeline is behind the last known cluster timeline"));
        return Judgement::DoesNotCount;
    }
    if timelines::is_older(cycle, peer, race.timeline) {
        cycle.info(format!("Ignoring {name}: its timeline is behind mine"));
        return Judgement::DoesNotCount;
    }
    judge_candidate(cycle, peer, race, newer)
}

/// Judges a member that could lead in my place.
fn judge_candidate(cycle: &mut Cycle<'_>, peer: &PeerStatus, race: &Race, newer: bool) -> Judgement {
    let name = &peer.name;
    let may_lead = !candidates::is_lagging(cycle, peer.position);
    if !race.is_synchronous && newer && may_lead && timelines::awaits(cycle, name) {
        return Judgement::IsBetter;
    }
    if peer.position > race.position || race.is_synchronous && newer {
        cycle.info(format!("Wal position of {name} is ahead of my wal position"));
        if !race.is_synchronous || !race.key.leader_matches(name) {
            return Judgement::IsBetter;
        }
        cycle.info("Ignoring the former leader being ahead of us");
        return Judgement::FormerLeaderIsAhead;
    }
    if peer.position.0 == 0 {
        return Judgement::DoesNotCount;
    }
    let (theirs, mine) = (peer.tags.failover_priority(), race.priority);
    let preferred = peer.position == race.position && theirs > mine;
    if preferred && race.former_leader.as_deref() == Some(name.as_str()) {
        cycle.info(format!(
            "Ignoring former leader {name} having priority {theirs} higher than this nodes {mine} priority"
        ));
    } else if preferred && (race.voters.is_none() || race.votes(name)) {
        cycle.info(format!(
            "{name} has equally tolerable WAL position and priority {theirs}, while this node has priority {mine}"
        ));
        return Judgement::IsBetter;
    }
    if race.votes(name) && !peer.replays_own_wal { Judgement::Votes } else { Judgement::DoesNotCount }
}

/// Whether a voter that may not lead itself says that I have whatever it has: it can confirm commits all the same. One that
/// replays its own WAL still may have more than it says. One on an older timeline may have commits from after mine left it.
fn may_vote(cycle: &Cycle<'_>, peer: &PeerStatus, position: Lsn, timeline: Option<Timeline>) -> bool {
    let current = peer.timeline.is_none_or(|t| t.0 == 0 || t >= cycle.facts.cluster_timeline)
        && !timelines::is_older(cycle, peer, timeline);
    let standby = peer.reachable && peer.in_recovery == Some(true);
    standby && current && !peer.replays_own_wal && peer.position.0 > 0 && peer.position <= position
}

/// What the members of the key say of me.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Vote {
    /// Enough of them are not ahead of me, so that I have all acknowledged commits.
    Enough,
    /// Too few have answered.
    TooFew,
    /// Too few, and somebody is ahead of me.
    Behind,
}

/// With a quorum, asks the members of the key. For those who were chosen: nobody's priority counts, and with enough votes
/// whoever is ahead has nothing more that was acknowledged.
pub(super) fn vote(cycle: &mut Cycle<'_>) -> Result<Vote, Stop> {
    timelines::is_on_cluster_timeline(cycle)?;
    let voters = sync::members(&cycle.cluster.sync);
    let me = cycle.me();
    let asked = |m: &&Member| {
        m.name != me && voters.contains(m.name.as_str()) && candidates::named(m.data.api_url.as_deref()).is_some()
    };
    let members: Vec<Member> = cycle.cluster.members.iter().filter(asked).cloned().collect();
    let peers = candidates::poll(cycle, &members)?;
    vote_of(cycle, &peers)
}

/// With a quorum, what these members say of me.
pub(super) fn vote_of(cycle: &mut Cycle<'_>, peers: &[PeerStatus]) -> Result<Vote, Stop> {
    let Some(position) = cycle.facts.position else { return Err(Stop::End(Box::new(Rule::ServerSilent))) };
    let state = cycle.cluster.sync.clone();
    let voters = sync::members(&state);
    let me = cycle.me();
    let timeline = timelines::mine(cycle, peers)?;
    let (mut votes, mut nobody_ahead) = (u32::from(voters.contains(me)), true);
    for peer in peers.iter().filter(|p| voters.contains(&p.name)) {
        if timelines::is_twin(cycle, peer) {
            continue;
        }
        if peer.position > position || timelines::is_newer(cycle, peer, timeline) {
            cycle.info(format!("Wal position of {} is ahead of my wal position", peer.name));
            nobody_ahead = false;
        } else if may_vote(cycle, peer, position, timeline) {
            cycle.info(format!("Got quorum vote from {}", peer.name));
            votes += 1;
        }
    }
    let enough = votes > state.quorum || nobody_ahead && state.leader_matches(me);
    Ok(match (enough, nobody_ahead) {
        (true, _) => Vote::Enough,
        (false, true) => Vote::TooFew,
        (false, false) => Vote::Behind,
    })
}
