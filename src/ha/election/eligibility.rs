//! Whether one member may become the leader, before it is compared with the others.

use super::{Election, Entry, Obstacle, Occasion, Verdict};
use crate::cluster::{Branch, WalEnd};
use crate::config::settings::SynchronousMode::{Off, On, Quorum};
use crate::types::Lsn;
use std::cmp::Ordering;

impl Election<'_> {
    pub(super) fn eligibility(&self, entry: &Entry<'_>, all: &[Entry<'_>]) -> Verdict {
        match self.occasion {
            Occasion::Vacancy { .. } if entry.is_primary() => self.returning_primary(entry, all),
            _ => self.standby_obstacle(entry, all).err().map_or(Verdict::Eligible, Verdict::Ineligible),
        }
    }

    fn standby_obstacle(&self, entry: &Entry<'_>, all: &[Entry<'_>]) -> Result<(), Obstacle> {
        let (peer, global) = (entry.peer, self.global);
        let has_tag = self.cluster.member(&peer.name).is_some_and(|member| member.data.tags.nofailover());
        refuse(!peer.reachable, if peer.answered { Obstacle::NoServer } else { Obstacle::NotReachable })?;
        refuse(has_tag || peer.tags.nofailover(), Obstacle::NoFailover)?;
        refuse(peer.watchdog_failed, Obstacle::NoWatchdog)?;
        refuse(entry.is_primary(), Obstacle::NotStandby)?;
        let is_forced = self.is_requested(entry) && self.request.is_some_and(|request| request.leader.is_none());
        let reached = match self.occasion {
            // The operator accepts the loss of whatever this member lacks.
            Occasion::Vacancy { .. } if is_forced => return Ok(()),
            Occasion::Vacancy { .. } => {
                let map = self.cluster.failsafe.as_ref().filter(|map| global.failsafe_mode && !map.is_empty());
                refuse(map.is_some_and(|map| !map.contains_key(&peer.name)), Obstacle::NotInFailsafeMap)?;
                None
            }
            Occasion::Handover { reached } => reached,
        };
        let (own, cluster) = (peer.wal_end().timeline().unwrap_or_default(), self.cluster.timeline());
        let is_old = global.check_timeline && global.standby_cluster.is_none() && (own.0 == 0 || own < cluster);
        refuse(is_old, Obstacle::OldTimeline { own, cluster })?;
        refuse(entry.position.is_none() && !is_forced, Obstacle::Diverged)?;
        let is_replaying = peer.replays_own_wal || entry.position.is_some_and(|at| peer.replayed < at.lsn);
        refuse(self.may_exceed_switch_point(entry) && is_replaying && !is_forced, Obstacle::StillReplaying)?;
        refuse(reached.is_some_and(|reached| peer.position < reached), Obstacle::NotCaughtUp)?;

        // In a planned handover the clean shutdown of the leader sends the rest of the WAL.
        let is_planned = self.request.is_some() && matches!(self.occasion, Occasion::Handover { .. });
        let needs_key = self.mode() == On || self.mode() == Quorum && self.request.is_some() && !is_forced;
        refuse(needs_key && !is_forced && !self.cluster.sync.matches(&peer.name, true), Obstacle::NotSynchronous)?;
        let confirmed = self.confirmed().filter(|_| !is_planned);
        self.has_reached(entry, confirmed)?;
        let behind = self.lost_own_wal(entry, all);
        refuse(behind > 0, Obstacle::LacksConfirmedCommits { behind })?;
        // The former leader can have acknowledged commits without any standby.
        if reached.is_none() && (confirmed.is_none() || self.is_former_leader(&peer.name)) {
            let behind = self.cluster.last_lsn().ahead_of(self.shared_with_leader(entry));
            let allowed = global.maximum_lag_on_failover;
            refuse(behind > allowed, Obstacle::Lagging { behind, allowed })?;
        }
        if !(is_planned && self.is_requested(entry)) {
            self.has_quorum(entry, all)?;
        }
        refuse(peer.disk_full, Obstacle::DiskFull)
    }

    /// How far this member has the WAL of the last leader.
    pub(super) fn shared_with_leader(&self, entry: &Entry<'_>) -> Lsn {
        let Some(at) = entry.position else { return entry.peer.position };
        let switch_point = self.cluster.unpublished_switch_point().filter(|_| at.branch == Branch::Published);
        switch_point.map_or(at.lsn, |lsn| lsn.min(at.lsn))
    }

    /// Whether this member is on an earlier timeline and can have WAL that is not in the cluster's history.
    pub(super) fn may_exceed_switch_point(&self, entry: &Entry<'_>) -> bool {
        let peer = entry.peer;
        let is_on_ancestor = peer.wal_end().timeline().is_some_and(|own| own < self.cluster.timeline());
        let has_more = peer.replays_own_wal || entry.position.is_some_and(|at| at.lsn < peer.position);
        is_on_ancestor && has_more && self.global.standby_cluster.is_none()
    }

    /// A primary that runs without the lock takes it back, unless another member may have been promoted since.
    fn returning_primary(&self, entry: &Entry<'_>, all: &[Entry<'_>]) -> Verdict {
        if self.global.pause {
            return Verdict::Eligible;
        }
        let lineage = self.cluster.lineage();
        let (own, cluster) = (entry.peer.timeline.unwrap_or_default(), lineage.timeline());
        if own < cluster {
            return Verdict::Ineligible(Obstacle::OldTimeline { own, cluster });
        }
        if entry.position.is_none() {
            return Verdict::Ineligible(Obstacle::Diverged);
        }
        let others = || all.iter().map(|other| other.peer).filter(|peer| peer.answered && peer.name != entry.peer.name);
        let reserved_by = self.cluster.timeline_key().and_then(|key| key.reserved_by.as_deref()).unwrap_or("the DCS");
        let seen = others().filter_map(|peer| Some((peer.name.as_str(), peer.evidence()?)));
        let mut timelines = seen.chain([(reserved_by, lineage.reserved())]);
        if let Some((member, newer)) = timelines.find(|(_, timeline)| *timeline > own.max(lineage.highest())) {
            return Verdict::Superseded { member: member.to_owned(), own, newer };
        }
        // In a synchronous mode a member writes the `sync` key before it is promoted.
        let key = &self.cluster.sync;
        let writer = others().find(|peer| key.leader_matches(&peer.name)).and_then(|peer| peer.evidence());
        let is_excluded = self.mode() == On && !key.matches(&entry.peer.name, true) && writer != Some(own);
        let obstacle = refuse(is_excluded, Obstacle::NotSynchronous).and(self.has_quorum(entry, all));
        let silent = others().find(|peer| peer.evidence().is_none()).map(|peer| peer.name.as_str());
        let awaited = match self.has_reached(entry, self.confirmed()).and(obstacle) {
            Ok(()) => silent,
            Err(Obstacle::NotSynchronous) if writer.is_none() => key.leader.as_deref(),
            Err(Obstacle::NoQuorum { .. }) if !self.has_voter_ahead(entry, all) => Some("the members of the sync key"),
            Err(obstacle) => return Verdict::Ineligible(obstacle),
        };
        match awaited.zip(self.left_of(self.global.loop_wait)) {
            Some((member, left)) => Verdict::Undecided { member: member.to_owned(), left },
            None => obstacle.err().map_or(Verdict::Eligible, Verdict::Ineligible),
        }
    }

    /// The confirmed position that the leader published, as far as it is in the cluster's history.
    fn confirmed(&self) -> Option<Lsn> {
        let confirmed = self.cluster.status.confirmed.filter(|at| at.lsn.0 > 0 && self.mode() != Off)?;
        let end = WalEnd { timeline: Some(confirmed.timeline), received: confirmed.lsn, ..WalEnd::default() };
        self.cluster.lineage().locate(end).filter(|at| at.branch == Branch::Published).map(|at| at.lsn)
    }

    fn has_reached(&self, entry: &Entry<'_>, confirmed: Option<Lsn>) -> Result<(), Obstacle> {
        // A later timeline was started by an elected member, or by an operator who accepted the loss.
        let own = entry.position.filter(|at| at.branch == Branch::Published);
        let behind = confirmed.zip(own).map_or(0, |(confirmed, own)| confirmed.ahead_of(own.lsn));
        refuse(behind > 0, Obstacle::LacksConfirmedCommits { behind })
    }

    /// Whether this member is on the timeline that the writer of the `sync` key has reserved but not published.
    /// That timeline contains all acknowledged commits.
    pub(super) fn is_on_reserved_timeline(&self, entry: &Entry<'_>) -> bool {
        let Some(key) = self.cluster.timeline_key().filter(|_| self.mode() != Off) else { return false };
        key.reserved_by.as_deref().is_some_and(|name| self.cluster.sync.leader_matches(name))
            && entry.position.is_some_and(|at| matches!(at.branch, Branch::Unpublished(own, _) if own == key.reserved))
    }

    /// How many bytes the last leader lacks if it was restored to a state before its unpublished promotion.
    fn lost_own_wal(&self, entry: &Entry<'_>, all: &[Entry<'_>]) -> u64 {
        if !self.is_former_leader(&entry.peer.name) || self.is_on_reserved_timeline(entry) {
            return 0;
        }
        let followers = all.iter().filter(|other| self.is_on_reserved_timeline(other));
        let ahead = followers.filter(|other| other.compare(entry) == Some(Ordering::Greater));
        ahead.map(|other| other.peer.position.ahead_of(entry.peer.position)).max().unwrap_or(0)
    }

    /// The members of the `sync` key that are proven to have no commit that `entry` lacks. Ineligible members vote too.
    pub(super) fn votes<'e>(&self, entry: &'e Entry<'e>, all: &'e [Entry<'e>]) -> impl Iterator<Item = &'e Entry<'e>> {
        let has_no_more = move |voter: &Entry<'_>| {
            let peer = voter.peer;
            let is_exact = !peer.replays_own_wal
                && !self.may_be_on_newer_timeline(voter, entry)
                && self.lost_own_wal(voter, all) == 0;
            let is_contained = voter.shares_history(entry) && voter.compare(entry) != Some(Ordering::Greater);
            // A standby that an upgrade keeps on the old version has confirmed no commit of the new one.
            let is_kept = !peer.reachable && self.cluster.kept_version(&peer.name).is_some();
            peer.name == entry.peer.name
                || is_kept
                || !voter.is_primary() && peer.position.0 > 0 && is_exact && is_contained
        };
        all.iter().filter(move |voter| self.is_voter(voter) && has_no_more(voter))
    }

    fn is_voter(&self, entry: &Entry<'_>) -> bool {
        self.mode() == Quorum && self.cluster.sync.matches(&entry.peer.name, true)
    }

    fn has_voter_ahead(&self, entry: &Entry<'_>, all: &[Entry<'_>]) -> bool {
        all.iter().any(|voter| {
            self.is_voter(voter)
                && (voter.compare(entry) == Some(Ordering::Greater)
                    || voter.peer.reachable && self.may_be_on_newer_timeline(voter, entry))
        })
    }

    /// Without the identity of its timeline, a member that has a newer history file may already be on that timeline.
    fn may_be_on_newer_timeline(&self, voter: &Entry<'_>, entry: &Entry<'_>) -> bool {
        let known = entry.peer.evidence().max(Some(self.cluster.lineage().highest()));
        voter.peer.timeline_start.is_none() && voter.peer.evidence() > known
    }

    fn has_quorum(&self, entry: &Entry<'_>, all: &[Entry<'_>]) -> Result<(), Obstacle> {
        let key = &self.cluster.sync;
        let (votes, quorum) = (u32::try_from(self.votes(entry, all).count()).unwrap_or(u32::MAX), key.quorum);
        // The primary that wrote the key has all commits that were acknowledged under it.
        let is_writer = key.leader_matches(&entry.peer.name) && !self.has_voter_ahead(entry, all);
        refuse(self.mode() == Quorum && votes <= quorum && !is_writer, Obstacle::NoQuorum { votes, quorum })
    }
}

fn refuse(condition: bool, obstacle: Obstacle) -> Result<(), Obstacle> {
    if condition { Err(obstacle) } else { Ok(()) }
}
