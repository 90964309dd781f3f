//! Notes what the DCS shows about leaders that this agent has not seen, and when there can have been one. No I/O.

use super::note::{Fact, Gap, Note};
use super::terms::{ANY_TIMELINE, subject};
use crate::cluster::{Cluster, Member, Role};
use crate::ha::View;
use crate::types::{Lsn, Mono, Timeline, Wall};
use std::collections::BTreeMap;

/// The lines of `history` that are compared with the notes.
const MAX_PROMOTIONS: usize = 8;

type HistoryEnd = Option<(Timeline, Lsn)>;

#[derive(Debug, Default)]
pub(super) struct Continuity {
    /// The last leader, if this agent has read the DCS in each cycle since and no other member has held the lock.
    watched: Option<String>,
    /// The time of the last read, and the position in `status`.
    last_read: Option<(Mono, Option<Lsn>)>,
    holder: Option<Holder>,
    /// The last promotion that was found in the data directory.
    unpublished: Option<(String, Timeline)>,
    /// The holder of the lock and the end of `history` when the promotions were compared last.
    compared: Option<(Option<String>, HistoryEnd)>,
}

/// The last holder of the lock, until the DCS shows that its server leads.
#[derive(Debug)]
struct Holder {
    name: String,
    /// When it took the lock, if this agent saw that.
    since: Option<Wall>,
    /// The highest timeline that an earlier leader can have begun.
    timeline_before: Timeline,
}

impl Continuity {
    /// `has_won`: this member has taken the leader lock in this cycle.
    pub fn cycle(&mut self, view: &View, notes: &[Note], has_won: bool) -> Vec<(Wall, Fact)> {
        let Ok(cluster) = &view.cluster else {
            self.last_read = None;
            return Vec::new();
        };
        let unpublished = self.unpublished_promotion(view, cluster, notes);
        let reservation = self.reservation(view, cluster, notes).filter(|_| has_won);
        self.track_holder(view, cluster, has_won);
        let mut facts: Vec<Fact> = self.gap(view, cluster, notes, has_won).map(Fact::Gap).into_iter().collect();
        let mut promoted = Vec::new();
        if has_won || is_first_agent(&view.me.name, cluster) {
            facts.extend(changed_members(view, cluster, notes));
            let state =
                (cluster.leader_name().map(ToString::to_string), cluster.history.as_ref().and_then(|it| it.end()));
            if self.compared.replace(state.clone()) != Some(state) || has_won {
                promoted = unknown_promotions(view, cluster, notes);
            }
        }
        facts.into_iter().map(|fact| (view.wall, fact)).chain(promoted).chain(unpublished).chain(reservation).collect()
    }

    fn gap(&mut self, view: &View, cluster: &Cluster, notes: &[Note], has_won: bool) -> Option<Gap> {
        let (me, published) = (view.me.name.as_str(), cluster.status.optime);
        let holder = lock_holder(view, cluster, has_won);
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
        if self.watched.replace(me.to_owned()).is_some() || view.memory.bootstrap.is_running {
            return None;
        }
        let is_mixed = is_mixed(notes) || agents(cluster).any(|it| it.name != me && !reserves_timelines(it));
        let gap = Gap { published, is_mixed };
        (!last_attempts(notes).any(|fact| matches!(fact, Fact::Gap(known) if *known == gap))).then_some(gap)
    }

    fn track_holder(&mut self, view: &View, cluster: &Cluster, has_won: bool) {
        let Some(name) = lock_holder(view, cluster, has_won) else { return };
        if running_leader(cluster).is_some() {
            self.holder = None;
        } else if self.holder.as_ref().is_none_or(|known| known.name != name) {
            let since = (self.last_read.is_some() && !self.was_stalled(view)).then_some(view.wall);
            let known = cluster.timeline_key().map(|key| key.reserved).max(view.server.facts.newest_timeline);
            let timeline_before = cluster.lineage().timeline().max(known.unwrap_or_default());
            self.holder = Some(Holder { name: name.to_owned(), since, timeline_before });
        }
    }

    fn locked_at(&self, name: &str) -> Option<Wall> {
        self.holder.as_ref().filter(|holder| holder.name == name)?.since
    }

    /// A timeline in the local data directory that its leader has neither reported nor published.
    fn unpublished_promotion(&mut self, view: &View, cluster: &Cluster, notes: &[Note]) -> Option<(Wall, Fact)> {
        let timeline = view.server.facts.newest_timeline.filter(|_| view.global.standby_cluster.is_none())?;
        let by_holder = || self.holder.as_ref().filter(|it| it.timeline_before < timeline).map(|it| &it.name);
        let leader = match cluster.timeline_key().filter(|key| key.reserved >= timeline) {
            Some(key) => key.reserved_by.as_ref().filter(|_| key.reserved == timeline)?,
            None => by_holder()?,
        };
        let will_report = match *leader == view.me.name {
            true => view.server.facts.postmaster.is_some() && !is_settled_standby(view),
            false => cluster.leader_name().is_some_and(|name| *name == leader.as_str()),
        };
        let found = (leader.clone(), timeline);
        if will_report || is_of_restore(cluster, timeline) || self.unpublished.replace(found.clone()) == Some(found) {
            return None;
        }
        let is_new = !noted_starts(cluster, notes).any(|(_, known)| known == timeline);
        let at = self.locked_at(leader);
        is_new.then(|| {
            (at.unwrap_or(view.wall), Fact::Promoted { leader: leader.clone(), timeline, is_timed: at.is_some() })
        })
    }

    /// The reservation of another member.
    fn reservation(&self, view: &View, cluster: &Cluster, notes: &[Note]) -> Option<(Wall, Fact)> {
        let key = cluster.timeline_key()?;
        let (leader, timeline) = (key.reserved_by.clone().filter(|name| *name != view.me.name)?, key.reserved);
        let at = self.locked_at(&leader);
        let is_new = !last_attempts(notes).any(|fact| matches!(fact, Fact::Reserved { .. }));
        is_new.then(|| (at.unwrap_or(view.wall), Fact::Reserved { leader, timeline, is_timed: at.is_some() }))
    }

    /// Whether the last cycle read the DCS, but a whole `ttl` ago.
    pub fn was_stalled(&self, view: &View) -> bool {
        self.last_read.is_some_and(|(at, _)| view.now.since(at) >= view.global.ttl)
    }
}

/// A restore begins its timeline in a scratch directory, which has no clients.
fn is_of_restore(cluster: &Cluster, timeline: Timeline) -> bool {
    cluster.restored().is_some_and(|restored| restored.timeline == timeline)
}

fn is_settled_standby(view: &View) -> bool {
    let is_in_recovery = view.status.as_ref().is_some_and(|status| status.in_recovery);
    is_in_recovery && view.server.job.is_none() && view.server.role == Role::Replica
}

fn lock_holder<'v>(view: &'v View, cluster: &'v Cluster, has_won: bool) -> Option<&'v str> {
    if has_won { Some(&view.me.name) } else { cluster.leader_name().map(|name| name.as_str()) }
}

/// Members whose promotions fail pass the lock to each other indefinitely, which must not displace all other notes.
fn last_attempts(notes: &[Note]) -> impl Iterator<Item = &Fact> {
    notes.iter().rev().map(|note| &note.fact).take_while(|fact| matches!(fact, Fact::Gap(_) | Fact::Reserved { .. }))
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

/// Whether a present or former member can be promoted without reserving a timeline.
pub(super) fn is_mixed(notes: &[Note]) -> bool {
    noted_members(notes).values().any(|reserves| !reserves)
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

/// The promotions in `timeline` and `history`, newest first: the leader, its timeline and the time.
fn promotions(cluster: &Cluster) -> Vec<(&str, Timeline, Option<Wall>)> {
    let lineage = cluster.lineage();
    let lines = cluster.history.as_ref().map_or(&[][..], |history| &history.lines);
    if let Some(current) = lineage.published().filter(|_| lineage.is_history_pending()) {
        // No client has used the timeline of a restore. A promotion follows.
        let is_of_restore = cluster.restored().is_some_and(|restored| restored.timeline == current.timeline);
        return if is_of_restore { Vec::new() } else { vec![(&current.leader, current.timeline, None)] };
    }
    // `history` has only the timelines that ended, and numbers can be skipped.
    let is_last = |it: &Member| lines.last().is_some_and(|line| line.new_leader.as_deref() == Some(it.name.as_str()));
    let of_leader = running_leader(cluster).filter(|(leader, _)| is_last(leader)).map(|(_, timeline)| timeline);
    let last = lineage.timeline().max(of_leader.filter(|_| lineage.published().is_none()).unwrap_or_default());
    let timelines = std::iter::once(last).chain(lines.iter().rev().map(|line| line.timeline));
    let recent = lines.iter().rev().zip(timelines).take(MAX_PROMOTIONS);
    recent
        .filter_map(|(line, timeline)| {
            Some((line.new_leader.as_deref()?, timeline, Some(line.timestamp.as_ref()?.parse().ok()?)))
        })
        .collect()
}

fn noted_starts<'n>(cluster: &Cluster, notes: &'n [Note]) -> impl Iterator<Item = (&'n str, Timeline)> {
    // Timeline numbers are used again after an upgrade.
    let created = cluster.system_id().map_or(Wall::MIN, |id| id.created());
    let starts = notes.iter().filter(|note| matches!(note.fact, Fact::Resumed(_) | Fact::Promoted { .. }));
    starts.filter(move |note| note.at >= created).filter_map(subject)
}

/// The promotions since the oldest note whose leaders have not reported them, and will not.
fn unknown_promotions(view: &View, cluster: &Cluster, notes: &[Note]) -> Vec<(Wall, Fact)> {
    let mut all = promotions(cluster);
    let will_report = |name: &str| cluster.leader_member().is_some_and(|it| it.name == name && reserves_timelines(it));
    all.drain(..usize::from(all.first().is_some_and(|(leader, ..)| will_report(leader))));
    all.retain(|(_, timeline, _)| !is_of_restore(cluster, *timeline));
    let known: Vec<_> = noted_starts(cluster, notes).collect();
    let note = |(leader, timeline, time): (&str, Timeline, Option<Wall>)| {
        let at = time.map_or(view.wall, |time| time.min(view.wall));
        let is_new = notes.first().is_some_and(|oldest| oldest.at < at) && !known.contains(&(leader, timeline));
        is_new.then(|| (at, Fact::Promoted { leader: leader.to_owned(), timeline, is_timed: time.is_some() }))
    };
    all.into_iter().filter_map(note).collect()
}
