//! Whether one member may become the leader, before it is compared with the others.

use super::{Election, Entry, Obstacle, Occasion, Verdict};
use crate::cluster::{Branch, PeerStatus, WalEnd};
use crate::config::settings::SynchronousMode::{Off, On, Quorum};
use crate::types::Lsn;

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
        // Other rules decide whether the holder of the lock keeps it despite its tags, its watchdog or its disk.
        let is_holder = matches!(self.occasion, Occasion::Takeover { holder, .. } if holder == peer.name);
        refuse(!is_holder && (has_tag || peer.tags.nofailover()), Obstacle::NoFailover)?;
        refuse(!is_holder && peer.watchdog_failed, Obstacle::NoWatchdog)?;
        refuse(entry.is_primary(), Obstacle::NotStandby)?;
        let is_forced = self.is_requested(entry) && self.request.is_some_and(|request| request.leader.is_none());
        let reached = match self.occasion {
            // The operator accepts the loss of whatever this member lacks.
            Occasion::Vacancy { .. } | Occasion::Takeover { .. } if is_forced => return Ok(()),
            Occasion::Takeover { .. } => None,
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
        refuse(!is_holder && peer.disk_full, Obstacle::DiskFull)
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
        // In an empty DCS, the members' disks are the only record of a later primary.
        let has_no_record = self.cluster.is_without_past();
        let others = all.iter().map(|other| other.peer).filter(|peer| peer.answered && peer.name != entry.peer.name);
        let witnesses = others.filter(|_| has_no_record);
        let seen = witnesses.clone().filter_map(|peer| Some((peer.evidence()?, peer.name.as_str())));
        if let Some((newer, member)) = seen.chain(lineage.reservation()).find(|(timeline, _)| *timeline > own) {
            return Verdict::Superseded { member: member.to_owned(), own, newer };
        }
        // In a synchronous mode a member writes the `sync` key before it is promoted.
        let key = &self.cluster.sync;
        let writer = all.iter().find(|other| key.leader_matches(&other.peer.name)).and_then(|it| it.peer.evidence());
        let is_excluded = self.mode() == On && !key.matches(&entry.peer.name, true) && writer != Some(own);
        let obstacle = refuse(is_excluded, Obstacle::NotSynchronous).and(self.has_quorum(entry, all));
        let awaited = match self.has_reached(entry, self.confirmed()).and(obstacle) {
            Ok(()) => witnesses.clone().find(|peer| peer.evidence().is_none()).map(|peer| peer.name.as_str()),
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
        let (Some(confirmed), Some(position)) = (confirmed, entry.position) else { return Ok(()) };
        let shared = match position.branch {
            Branch::Unknown | Branch::Published => position.lsn,
            Branch::Unproven(..) => self.cluster.lineage().fork_point(entry.peer).unwrap_or(position.lsn),
            // An elected member began it, or one whose loss the operator accepted.
            Branch::Reserved(_) => return Ok(()),
        };
        refuse(shared < confirmed, Obstacle::LacksConfirmedCommits { behind: confirmed.ahead_of(shared) })
    }

    /// How many bytes the last leader lacks if it was restored to a state before its unpublished promotion.
    fn lost_own_wal(&self, entry: &Entry<'_>, all: &[Entry<'_>]) -> u64 {
        let name = entry.peer.name.as_str();
        let has_reserved = self.cluster.lineage().reservation().is_some_and(|(_, member)| member == name);
        if self.mode() == Off || !self.is_former_leader(name) || !has_reserved || entry.is_on_reserved_timeline() {
            return 0;
        }
        let followers = all.iter().filter(|other| other.is_on_reserved_timeline());
        followers.map(|other| other.peer.position.ahead_of(entry.peer.position)).max().unwrap_or(0)
    }

    /// The members of the `sync` key that are proven to have no commit that `entry` lacks. Ineligible members vote too.
    pub(super) fn votes<'e>(&self, entry: &'e Entry<'e>, all: &'e [Entry<'e>]) -> impl Iterator<Item = &'e Entry<'e>> {
        all.iter().filter(move |voter| self.is_voter(voter) && self.votes_for(voter, entry, all))
    }

    fn votes_for(&self, voter: &Entry<'_>, entry: &Entry<'_>, all: &[Entry<'_>]) -> bool {
        let peer = voter.peer;
        if peer.name == entry.peer.name {
            return true;
        }
        if !peer.reachable {
            // A standby that an upgrade keeps on the old version has confirmed no commit of the new one.
            return self.cluster.kept_version(&peer.name).is_some();
        }
        if voter.is_primary() || peer.position.0 == 0 || self.is_still_to_detach(peer) {
            return false;
        }
        let may_have_more =
            peer.replays_own_wal || self.may_be_on_newer_timeline(voter, entry) || self.lost_own_wal(voter, all) > 0;
        !may_have_more && voter.shares_history(entry) && !voter.is_ahead_of(entry)
    }

    /// Whether this member can detach for the ballot of a takeover, and has not yet. It may still confirm commits.
    #[must_use]
    pub fn is_still_to_detach(&self, peer: &PeerStatus) -> bool {
        let Occasion::Takeover { ballot: Some(ballot), .. } = self.occasion else { return false };
        self.cluster.sync.matches(&peer.name, true) && peer.ballot.is_some_and(|cast| cast != ballot)
    }

    fn is_voter(&self, entry: &Entry<'_>) -> bool {
        self.mode() == Quorum && self.cluster.sync.matches(&entry.peer.name, true)
    }

    /// Whether a voter may have confirmed commits that `entry` lacks, even those of a later primary.
    fn has_voter_ahead(&self, entry: &Entry<'_>, all: &[Entry<'_>]) -> bool {
        all.iter().filter(|voter| self.is_voter(voter) && voter.peer.reachable).any(|voter| {
            let is_elsewhere = voter.is_on_unproven_timeline() && !voter.shares_history(entry);
            let may_follow_successor = is_elsewhere && self.has_reached(voter, self.confirmed()).is_ok();
            voter.is_ahead_of(entry) || may_follow_successor || self.may_be_on_newer_timeline(voter, entry)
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
