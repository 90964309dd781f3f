//! Collects the input of an election: the status of the other members and of this one.

use crate::cluster::{Cluster, GuardState, Member, MemberData, NodeStatus, PeerStatus, Revision, WalEnd};
use crate::ha::cycle::{Cycle, EarlyExit};
use crate::ha::rules::replicate::sync;
use crate::ha::{call, upstream};
use crate::types::Timeline;
use indexmap::IndexMap;

/// A slow DCS lets the short leases of running members expire. They are asked until a regular lease would have expired
/// too and a primary runs without them. A member of the failsafe map is asked anyway, but the map lacks the address of
/// its server, from which the winner may have to catch up.
pub fn remember_expired(cycle: &mut Cycle<'_>, cluster: &Cluster) {
    let view = cycle.view;
    let memory = &mut cycle.memory;
    let map = cluster.failsafe.as_ref().filter(|_| view.global.failsafe_mode);
    let is_in_map = |member: &Member| map.is_some_and(|map| map.contains_key(member.name.as_str()));
    let is_asked = |member: &Member| view.global.has_short_lease() || is_in_map(member);
    let is_gone = |member: &Member| is_asked(member) && cluster.member(member.name.as_str()).is_none();
    let has_primary = cluster.leader_member().is_some_and(Member::is_primary);
    let is_over = |since| has_primary && view.now.since(since) >= view.global.regular_ttl();
    memory.expired_members.retain(|(member, since)| is_gone(member) && (is_in_map(member) || !is_over(*since)));
    let gone = memory.last_led.iter().flat_map(|led| &led.members).filter(|member| is_gone(member));
    memory.expired_members.extend(gone.map(|member| (member.clone(), view.now)));
}

/// The other members that take part in an election. A leader hands over only to a member with a key. Without a leader
/// the members of the failsafe map and those whose keys have just expired are asked too.
pub fn members(cycle: &Cycle<'_>) -> Vec<Member> {
    if cycle.facts.unlocked {
        members_with_earlier(cycle)
    } else {
        to_ask(cycle, cycle.cluster.members.iter().cloned())
    }
}

/// [`members`] and those that the DCS no longer shows, whoever holds the lock.
pub fn members_with_earlier(cycle: &Cycle<'_>) -> Vec<Member> {
    let in_map = |(name, url): (&String, &String)| Member {
        name: name.as_str().into(),
        revision: Revision(0),
        own_session: false,
        data: MemberData { api_url: Some(url.clone()), ..MemberData::default() },
    };
    let map = if cycle.view.global.failsafe_mode { cycle.cluster.failsafe.as_ref() } else { None };
    let map = map.into_iter().flatten().map(in_map);
    let expired = cycle.memory.expired_members.iter().map(|(member, _)| member.clone());
    let before = cycle.view.memory.last_led.iter().flat_map(|led| led.members.iter().cloned());
    to_ask(cycle, map.chain(expired).chain(before).chain(cycle.cluster.members.iter().cloned()))
}

/// A later entry replaces an earlier one of the same name.
fn to_ask(cycle: &Cycle<'_>, all: impl Iterator<Item = Member>) -> Vec<Member> {
    let known: IndexMap<String, Member> = all.map(|member| (member.name.as_str().to_owned(), member)).collect();
    // A `nofailover` member matters only as a voter, as a source of WAL, or as a primary in failsafe or maintenance mode.
    let is_manual = cycle.facts.paused || cycle.cluster.failover.as_ref().is_some_and(|key| !key.is_empty());
    let global = &cycle.view.global;
    let needs_all = sync::is_active(cycle) || global.failsafe_mode || global.has_strict_failover() && is_manual;
    let is_asked = |member: &Member| {
        let has_api = member.data.api_url.as_deref().is_some_and(|url| !url.is_empty());
        let is_needed = needs_all || !member.data.tags.nofailover();
        // An election does not wait for a reporting host that is off.
        let name = member.name.as_str();
        let is_off = cycle.cluster.is_reporting(name) && cycle.cluster.member(name).is_none();
        member.name != cycle.me() && has_api && is_needed && (!is_off || cycle.cluster.sync.matches(name, true))
    };
    known.into_values().filter(is_asked).collect()
}

/// The member that held the lock in the last view that had a leader.
pub fn former_leader<'c>(cycle: &'c Cycle<'_>) -> Option<&'c Member> {
    cycle.memory.last_led.as_ref()?.leader_member()
}

/// Whether the former leader is probably down, and is not waited for: it had a guard, and it lost the lock while this
/// member could reach the DCS.
fn is_lost(cycle: &Cycle<'_>, former: &Member) -> bool {
    if former.data.guard != Some(GuardState::Armed) || cycle.cluster.member(cycle.me()).is_none() {
        return false;
    }
    let Some(present) = cycle.cluster.member(former.name.as_str()) else { return true };
    // On Kubernetes a member key does not expire with the lock. A leader that is down leaves it as it was.
    if cycle.view.me.store != "kubernetes" || !cycle.facts.unlocked || cycle.memory.race.has_missed_reads() {
        return false;
    }
    let is_requested = cycle.cluster.failover.as_ref().is_some_and(|key| !key.is_empty());
    present.data == former.data && !is_requested
}

/// Asks the members for their status. The responses come in the same order.
pub fn ask(cycle: &mut Cycle<'_>, members: &[Member]) -> Result<Vec<PeerStatus>, EarlyExit> {
    if members.is_empty() {
        return Ok(Vec::new());
    }
    let lost = former_leader(cycle).filter(|former| is_lost(cycle, former));
    let address = |m: &Member| (m.name.as_str().to_owned(), m.data.api_url.clone().unwrap_or_default());
    let mut asked: Vec<_> = members.iter().map(address).collect();
    let command = match members.iter().position(|member| lost.is_some_and(|lost| lost.name == member.name)) {
        Some(at) => call::poll_peers_and_lost(asked.remove(at), asked),
        None => call::poll_peers(asked),
    };
    // The winner would otherwise wait for the lost host twice. Later elections of a vacancy may have no winner.
    let is_first_election = cycle.facts.unlocked && !cycle.facts.is_primary && !cycle.memory.race.has_held_election();
    let probe = lost.filter(|_| is_first_election).and_then(|lost| upstream::to_member(lost, cycle.view));
    let (responses, probed) = cycle.ask((command, probe.map(call::is_writable)))?;
    cycle.early_probe = probed;
    let responses = responses.unwrap_or_default();
    let response =
        |name: &str| responses.iter().find(|p| p.name == name).cloned().unwrap_or(PeerStatus::unreachable(name));
    Ok(members.iter().map(|member| without_foreign_data(&cycle.cluster, response(member.name.as_str()))).collect())
}

/// The WAL of another system identifier, as around an upgrade, proves nothing about this cluster's.
fn without_foreign_data(cluster: &Cluster, peer: PeerStatus) -> PeerStatus {
    let is_foreign = peer.system_id.zip(cluster.system_id()).is_some_and(|(theirs, ours)| theirs != ours);
    if !is_foreign || peer.is_primary() {
        return peer;
    }
    PeerStatus { answered: true, newest_timeline: Some(Timeline(0)), ..PeerStatus::unreachable(&peer.name) }
}

/// The responses of these members, and then this member's own.
pub fn all_responses(
    cycle: &mut Cycle<'_>,
    members: &[Member],
    status: &NodeStatus,
) -> Result<Vec<PeerStatus>, EarlyExit> {
    let mut responses = ask(cycle, members)?;
    let current = status_on_earlier_timeline(cycle, status)?;
    let own = own_response(cycle, current.as_deref().unwrap_or(status), &responses)?;
    responses.push(own);
    cycle.memory.race.observe_timelines(responses.iter().filter_map(PeerStatus::highest_timeline).max());
    Ok(responses)
}

/// Reads the status of a standby on an earlier timeline again. The cycle can have taken seconds, in which a former
/// primary has returned and sent it WAL beyond the switch point.
fn status_on_earlier_timeline(
    cycle: &mut Cycle<'_>,
    status: &NodeStatus,
) -> Result<Option<Box<NodeStatus>>, EarlyExit> {
    let own = status.wal_end().timeline().or(checkpoint_timeline(cycle));
    let is_earlier = own.is_some_and(|own| own < cycle.facts.cluster_timeline);
    if !status.in_recovery || !is_earlier || cycle.in_standby_cluster() {
        return Ok(None);
    }
    Ok(cycle.ask(call::query_own_status())?.ok().filter(|current| current.in_recovery))
}

/// The timeline of the standby's last restartpoint. From PostgreSQL 10 on, `timeline_start` reports any later one.
pub fn checkpoint_timeline(cycle: &Cycle<'_>) -> Option<Timeline> {
    if cycle.facts.version_at_least(100_000) { cycle.view.status.as_ref()?.control_timeline } else { None }
}

/// A primary has written on since its status was read, so its standbys can seem to be ahead of it. Only a position that
/// is read after their responses shows whether they are.
fn own_wal_end(cycle: &mut Cycle<'_>, status: &NodeStatus, peers: &[PeerStatus]) -> Result<WalEnd, EarlyExit> {
    let end = status.wal_end();
    if status.in_recovery || peers.iter().all(|peer| peer.position <= end.received) {
        return Ok(end);
    }
    Ok(match cycle.ask(call::query_own_status())? {
        Ok(now) if !now.in_recovery && now.timeline == status.timeline => WalEnd { start: end.start, ..now.wal_end() },
        _ => end,
    })
}

/// The status that this member's REST API would return. A standby queries its server for the timeline if the known one
/// may be out of date.
fn own_response(cycle: &mut Cycle<'_>, status: &NodeStatus, peers: &[PeerStatus]) -> Result<PeerStatus, EarlyExit> {
    let view = cycle.view;
    let end = own_wal_end(cycle, status, peers)?;
    let newest_timeline = view.server.facts.newest_timeline;
    let seen = peers.iter().filter_map(PeerStatus::highest_timeline).max().max(Some(cycle.facts.cluster_timeline));
    let remembered = cycle.memory.last_timeline.get().filter(|timeline| Some(*timeline) >= newest_timeline);
    let mut timeline = end.timeline().or(remembered);
    let is_required = timeline.is_none() && view.global.check_timeline;
    let is_in_doubt = timeline < seen.filter(|seen| seen.0 > 1) || is_required;
    if status.in_recovery && is_in_doubt && !cycle.in_standby_cluster() {
        match cycle.ask(call::query_own_timeline())? {
            Ok(reported) if reported.0 > 0 => {
                timeline = Some(reported);
                cycle.memory.last_timeline.observe(reported);
            }
            _ if timeline.is_none() && checkpoint_timeline(cycle).is_some() => timeline = checkpoint_timeline(cycle),
            _ if timeline.is_none() => cycle.info("Can not figure out my timeline"),
            _ => {}
        }
    }
    Ok(PeerStatus {
        reachable: true,
        answered: true,
        in_recovery: Some(status.in_recovery),
        position: end.received,
        received: status.complete_lsn.map(|_| status.position()),
        replayed: end.replayed,
        timeline,
        timeline_start: end.start,
        switch_points: status.switch_points.clone(),
        newest_timeline,
        tags: view.me.tags.clone(),
        site: view.me.site.clone(),
        watchdog_failed: view.watchdog.required && !view.watchdog.healthy && !cycle.facts.paused,
        disk_full: view.server.facts.disk_full,
        disk_stalled: view.server.facts.disk_stalled,
        replays_own_wal: status.replays_own_wal,
        ..PeerStatus::unreachable(cycle.me())
    })
}
