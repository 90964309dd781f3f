//! Notes the members, and when one of them can have led without this agent seeing it. No I/O.

use super::note::{ANY_TIMELINE, Fact, Gap, Note, subject};
use crate::cluster::{Cluster, Member, Role};
use crate::ha::View;
use crate::types::{Lsn, Mono, Timeline, Wall};
use std::collections::BTreeMap;

#[derive(Debug, Default)]
pub(super) struct Continuity {
    /// The last leader, if this agent has read the DCS in each cycle since and no other member has held the lock.
    watched: Option<String>,
    /// The time of the last read, and the position in `status`.
    last_read: Option<(Mono, Option<Lsn>)>,
    holder: Option<Holder>,
}

/// A holder of the lock that takes no notes, until the DCS shows that its server leads.
#[derive(Debug)]
struct Holder {
    name: String,
    since: Wall,
    /// The highest timeline that an earlier leader can have begun.
    timeline_before: Timeline,
}

impl Continuity {
    /// `has_won`: this member has taken the leader lock in this cycle.
    pub fn cycle(&mut self, view: &View, notes: &[Note], has_won: bool) -> Vec<(Wall, Fact)> {
        let Ok(cluster) = &view.cluster else {
            (self.last_read, self.holder) = (None, None);
            return Vec::new();
        };
        let short_term = self.short_term(view, cluster);
        let mut facts: Vec<Fact> = self.gap(view, cluster, notes, has_won).map(Fact::Gap).into_iter().collect();
        if has_won || is_first_agent(&view.me.name, cluster) {
            facts.extend(changed_members(view, cluster, notes));
        }
        facts.into_iter().map(|fact| (view.wall, fact)).chain(short_term).collect()
    }

    /// A Python member can lead between two cycles. Its timeline in the local data directory shows that it did.
    fn short_term(&mut self, view: &View, cluster: &Cluster) -> Option<(Wall, Fact)> {
        let (timeline, leader) = (view.server.facts.newest_timeline.unwrap_or_default(), cluster.leader_member());
        let former = self.holder.take_if(|holder| leader.is_none_or(|leader| leader.name != holder.name.as_str()));
        if running_leader(cluster).is_some() || view.global.standby_cluster.is_some() {
            self.holder = None;
        } else if let Some(leader) = leader.filter(|it| !reserves_timelines(it)) {
            let timeline_before = cluster.lineage().timeline().max(timeline);
            self.holder.get_or_insert(Holder { name: leader.name.to_string(), since: view.wall, timeline_before });
        }
        let former = former.filter(|former| former.timeline_before < timeline && leader.is_none())?;
        Some((former.since, Fact::Promoted { leader: former.name, timeline, is_timed: true }))
    }

    fn gap(&mut self, view: &View, cluster: &Cluster, notes: &[Note], has_won: bool) -> Option<Gap> {
        let (me, published) = (view.me.name.as_str(), cluster.status.optime);
        let holder = if has_won { Some(me) } else { cluster.leader_name().map(|name| name.as_str()) };
        // The lock of a lost leader stays for `ttl`, so one of two reads within that time shows it.
        let is_in_time = |(at, before)| view.now.since(at) < view.global.ttl && before <= published;
        let has_kept_lock = !has_won && holder == Some(me) && view.memory.leads_until() > Some(view.now);
        let is_continuous = self.last_read.replace((view.now, published)).is_some_and(is_in_time) || has_kept_lock;
        self.watched.take_if(|leader| !is_continuous || holder.is_some_and(|name| name != leader && name != me));
        if holder != Some(me) {
            self.watched = running_leader(cluster).map(|(leader, _)| leader.name.to_string()).or(self.watched.take());
            return None;
        }
        // The notes of the observers may not have arrived.
        self.watched.take_if(|leader| leader != me && last_noted_leader(notes) != Some(leader));
        if self.watched.replace(me.to_owned()).is_some() || view.memory.bootstrap.is_running() {
            return None;
        }
        let gap = Gap { published };
        // Members whose promotions fail pass the lock to each other indefinitely, which must not displace other notes.
        let mut last_gaps = notes.iter().rev().take_while(|note| matches!(note.fact, Fact::Gap(_)));
        (!last_gaps.any(|note| matches!(&note.fact, Fact::Gap(known) if *known == gap))).then_some(gap)
    }

    /// Whether the last cycle read the DCS, but a full `ttl` ago.
    pub fn was_stalled(&self, view: &View) -> bool {
        self.last_read.is_some_and(|(at, _)| view.now.since(at) >= view.global.ttl)
    }
}

/// On Kubernetes, a pod is a member before its agent has written anything.
fn agents(cluster: &Cluster) -> impl Iterator<Item = &Member> {
    cluster.members.iter().filter(|member| member.data.api_url.is_some())
}

/// The holder of the lock and its timeline, if its server leads.
pub(super) fn running_leader(cluster: &Cluster) -> Option<(&Member, Timeline)> {
    let leader = cluster.leader_member().filter(|it| it.is_running())?;
    match leader.data.role? {
        // After a promotion, the key can have the new role with no timeline, or with the status of the standby.
        Role::Primary if leader.data.replay_lsn.is_none() => Some((leader, leader.data.timeline?)),
        Role::StandbyLeader => Some((leader, ANY_TIMELINE)),
        _ => None,
    }
}

fn last_noted_leader(notes: &[Note]) -> Option<&str> {
    let start = notes.iter().rfind(|note| matches!(note.fact, Fact::Resumed(_) | Fact::Observed { .. }))?;
    subject(start).map(|(leader, _)| leader)
}

pub(super) fn reserves_timelines(member: &Member) -> bool {
    member.data.reserves_timelines == Some(true)
}

/// One member notes what all can read in the DCS.
pub(super) fn is_first_agent(me: &str, cluster: &Cluster) -> bool {
    !cluster.members.iter().any(|member| reserves_timelines(member) && member.name.as_str() < me)
}

/// Whether each member with a note about it reserves timelines.
fn noted_members(notes: &[Note]) -> BTreeMap<&str, bool> {
    let mut members = BTreeMap::new();
    for note in notes {
        if let Fact::Member { name, reserves_timelines } = &note.fact {
            members.insert(name.as_str(), *reserves_timelines);
        }
    }
    members
}

fn changed_members(view: &View, cluster: &Cluster, notes: &[Note]) -> Vec<Fact> {
    let noted = noted_members(notes);
    let changed = |member: &Member| {
        let reserves_timelines = member.name == view.me.name.as_str() || reserves_timelines(member);
        let known = noted.get(member.name.as_str()).copied();
        // The earlier agent of an upgraded member can have led during the current outage.
        let is_due = known != Some(false) || running_leader(cluster).is_some();
        (is_due && known != Some(reserves_timelines))
            .then(|| Fact::Member { name: member.name.to_string(), reserves_timelines })
    };
    agents(cluster).filter_map(changed).collect()
}
