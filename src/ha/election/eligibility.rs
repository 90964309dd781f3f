//! Whether a standby may become the leader, before it is compared with the others. Each occasion has one function,
//! and the first obstacle that it finds is the verdict.

use super::{Election, Entry, Obstacle, Occasion, Verdict};
use crate::cluster::{Branch, TimelineState, WalEnd};
use crate::config::settings::SynchronousMode::{Off, On, Quorum};
use crate::ha::failsafe::unaware_primary;
use crate::types::Lsn;

pub(super) type Check = Result<(), Obstacle>;

impl Election<'_> {
    pub(super) fn eligibility(&self, entry: &Entry<'_>, all: &[Entry<'_>]) -> Verdict {
        let check = match self.occasion {
            Occasion::Vacancy { .. } if entry.is_primary() => return self.returning_primary(entry, all),
            Occasion::Takeover { holder, .. } if holder == entry.peer.name => self.as_holder(entry, all),
            Occasion::Vacancy { .. } | Occasion::Takeover { .. } => self.in_leader_race(entry, all),
            Occasion::Handover { reached, within_lag } => self.as_successor(entry, all, reached, within_lag),
        };
        check.err().map_or(Verdict::Eligible, Verdict::Ineligible)
    }

    /// The last primary is gone, so the standby must already have every commit that was promised.
    fn in_leader_race(&self, entry: &Entry<'_>, all: &[Entry<'_>]) -> Check {
        self.may_lead(entry)?;
        if self.is_forced(entry) {
            // A request that cannot be met must not hold back the others.
            let is_unsafe = unaware_primary(self.cluster, self.global, &entry.peer.name, self.responses).is_some();
            return if is_unsafe { self.is_in_failsafe_map(entry) } else { Ok(()) };
        }
        self.is_in_failsafe_map(entry)?;
        self.has_promised_commits(entry, all)?;
        refuse(entry.peer.disk_full, Obstacle::DiskFull)
    }

    /// Like the check of the leader race, for the holder of the lock. Other rules decide whether it keeps the lock
    /// despite its tags, its watchdog or its disk.
    fn as_holder(&self, entry: &Entry<'_>, all: &[Entry<'_>]) -> Check {
        responds(entry)?;
        refuse(entry.is_primary(), Obstacle::NotStandby)?;
        if self.is_forced(entry) { Ok(()) } else { self.has_promised_commits(entry, all) }
    }

    /// The leader still holds the lock, and asks whether this standby could take over. `reached` is its shutdown
    /// checkpoint, once it has written one.
    fn as_successor(&self, entry: &Entry<'_>, all: &[Entry<'_>], reached: Option<Lsn>, within_lag: &[String]) -> Check {
        let is_forced = self.is_forced(entry);
        self.may_lead(entry)?;
        self.is_on_current_timeline(entry)?;
        if !is_forced {
            self.has_not_diverged(entry)?;
        }
        refuse(reached.is_some_and(|reached| entry.peer.position < reached), Obstacle::NotCaughtUp)?;
        if !is_forced {
            self.is_in_sync_key(entry)?;
        }
        // After a request the leader shuts down cleanly, which sends the WAL up to the confirmed position and beyond.
        let confirmed = if self.request.is_none() { self.confirmed() } else { None };
        self.has_confirmed_wal(entry, all, confirmed)?;
        // A member that keeps its diverged data never catches up, and a manual failover is the way to continue from it.
        let keeps_its_data = is_forced && self.may_keep_its_data(entry);
        if reached.is_none() && !keeps_its_data && !within_lag.contains(&entry.peer.name) {
            self.is_within_lag(entry, confirmed)?;
        }
        // The shutdown checkpoint replaces the votes in a switchover, and will do so for a requested member.
        let is_writer_stopping =
            self.request.and_then(|it| it.leader).is_some_and(|it| self.cluster.sync.leader_matches(it));
        let has_checkpoint = is_writer_stopping && reached.is_some();
        if !self.is_requested(entry) && !has_checkpoint {
            self.has_quorum(entry, all)?;
        }
        refuse(entry.peer.disk_full, Obstacle::DiskFull)
    }

    /// Whether a manual failover names this member. The operator then accepts the loss of what it lacks, but not of what
    /// any other member lacks.
    fn is_forced(&self, entry: &Entry<'_>) -> bool {
        self.request.is_some_and(|request| request.leader.is_none()) && self.is_requested(entry)
    }

    fn may_keep_its_data(&self, entry: &Entry<'_>) -> bool {
        let name = &entry.peer.name;
        let has_reason = |key: &TimelineState| {
            key.unverified_until.is_some()
                || key.promoted_by_hand.contains_key(name)
                || key.ahead_of_candidate.contains_key(name)
        };
        entry.position.is_none() && self.cluster.timeline_key().is_some_and(has_reason)
    }

    /// The conditions that no request overrides.
    fn may_lead(&self, entry: &Entry<'_>) -> Check {
        let peer = entry.peer;
        let has_tag = self.cluster.member(&peer.name).is_some_and(|member| member.data.tags.nofailover());
        responds(entry)?;
        // A member that was away when it became reporting has its former tags for a moment.
        refuse(self.cluster.is_reporting(&peer.name), Obstacle::NoFailover)?;
        refuse(has_tag || peer.tags.nofailover(), Obstacle::NoFailover)?;
        refuse(peer.watchdog_failed, Obstacle::NoWatchdog)?;
        refuse(entry.is_primary(), Obstacle::NotStandby)
    }

    /// A primary in failsafe mode keeps running with the consent of the members in the map, so no other may replace it.
    fn is_in_failsafe_map(&self, entry: &Entry<'_>) -> Check {
        let applies = self.global.failsafe_mode && matches!(self.occasion, Occasion::Vacancy { .. });
        let map = self.cluster.failsafe.as_ref().filter(|map| applies && !map.is_empty());
        refuse(map.is_some_and(|map| !map.contains_key(&entry.peer.name)), Obstacle::NotInFailsafeMap)
    }

    /// In a synchronous mode these are all acknowledged commits. Otherwise they are those that are more than
    /// `maximum_lag_on_failover` before the published position.
    fn has_promised_commits(&self, entry: &Entry<'_>, all: &[Entry<'_>]) -> Check {
        self.is_on_current_timeline(entry)?;
        self.has_not_diverged(entry)?;
        self.is_in_sync_key(entry)?;
        self.has_confirmed_wal(entry, all, self.confirmed())?;
        self.is_within_lag(entry, self.confirmed())?;
        self.has_quorum(entry, all)
    }

    /// `check_timeline`.
    fn is_on_current_timeline(&self, entry: &Entry<'_>) -> Check {
        let applies = self.global.check_timeline && self.global.standby_cluster.is_none();
        let own = entry.peer.wal_end().timeline();
        let cluster = self.cluster.timeline();
        let is_old = own.is_none_or(|own| own < cluster);
        refuse(applies && is_old, Obstacle::OldTimeline { own: own.unwrap_or_default(), cluster })
    }

    /// A promotion replays all local WAL, so a standby must not have WAL left that leads past the switch point either.
    fn has_not_diverged(&self, entry: &Entry<'_>) -> Check {
        let position = entry.position.ok_or(Obstacle::Diverged)?;
        let is_replaying = entry.peer.replays_own_wal || entry.peer.replayed < position.lsn;
        refuse(is_replaying && self.may_exceed_switch_point(entry), Obstacle::StillReplaying)
    }

    /// With `synchronous_mode: on`, every commit waits for all members of the key, so each of them has all commits. In
    /// quorum mode the votes prove that, and only a switchover is limited to the key, as in Patroni.
    fn is_in_sync_key(&self, entry: &Entry<'_>) -> Check {
        let applies = match self.mode() {
            Off => false,
            On => true,
            Quorum => self.request.is_some_and(|request| request.leader.is_some()),
        };
        refuse(applies && !self.cluster.sync.matches(&entry.peer.name, true), Obstacle::NotSynchronous)
    }

    /// The `sync` key proves nothing about a member that was restored from a snapshot, so its position is checked too.
    fn has_confirmed_wal(&self, entry: &Entry<'_>, all: &[Entry<'_>], confirmed: Option<Lsn>) -> Check {
        self.has_reached(entry, confirmed)?;
        let behind = self.lost_own_wal(entry, all);
        refuse(behind > 0, Obstacle::LacksConfirmedCommits { behind })
    }

    /// A confirmed position replaces this limit, except for the former leader: it can have acknowledged commits without
    /// any standby.
    fn is_within_lag(&self, entry: &Entry<'_>, confirmed: Option<Lsn>) -> Check {
        let applies = confirmed.is_none() || self.is_former_leader(&entry.peer.name);
        let behind = self.cluster.last_lsn().ahead_of(self.shared_with_leader(entry));
        let allowed = self.global.maximum_lag_on_failover;
        refuse(applies && behind > allowed, Obstacle::Lagging { behind, allowed })
    }

    /// How far this member has the WAL of the last leader.
    pub(super) fn shared_with_leader(&self, entry: &Entry<'_>) -> Lsn {
        let Some(at) = entry.position else { return entry.peer.position };
        let switch_point = if at.branch == Branch::Published { self.cluster.unpublished_switch_point() } else { None };
        switch_point.map_or(at.lsn, |lsn| lsn.min(at.lsn))
    }

    /// Whether this member is on an earlier timeline and can have WAL that is not in the cluster's history.
    pub(super) fn may_exceed_switch_point(&self, entry: &Entry<'_>) -> bool {
        let peer = entry.peer;
        let is_on_ancestor = peer.wal_end().timeline().is_some_and(|own| own < self.cluster.timeline());
        let has_more = peer.replays_own_wal || entry.position.is_some_and(|at| at.lsn < peer.position);
        is_on_ancestor && has_more && self.global.standby_cluster.is_none()
    }

    /// The confirmed position that the leader published, as far as it is in the cluster's history.
    #[must_use]
    pub fn confirmed(&self) -> Option<Lsn> {
        let confirmed = self.cluster.status.confirmed.filter(|at| at.lsn.0 > 0 && self.mode() != Off)?;
        let end = WalEnd { timeline: Some(confirmed.timeline), received: confirmed.lsn, ..WalEnd::default() };
        self.cluster.lineage().locate(end).filter(|at| at.branch == Branch::Published).map(|at| at.lsn)
    }

    pub(super) fn has_reached(&self, entry: &Entry<'_>, confirmed: Option<Lsn>) -> Check {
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
    pub(super) fn lost_own_wal(&self, entry: &Entry<'_>, all: &[Entry<'_>]) -> u64 {
        let name = entry.peer.name.as_str();
        let has_reserved = self.cluster.lineage().reservation().is_some_and(|(_, member)| member == name);
        if self.mode() == Off || !self.is_former_leader(name) || !has_reserved || entry.is_on_reserved_timeline() {
            return 0;
        }
        let followers = all.iter().filter(|other| other.is_on_reserved_timeline());
        followers.map(|other| other.peer.position.ahead_of(entry.peer.position)).max().unwrap_or(0)
    }
}

fn responds(entry: &Entry<'_>) -> Check {
    refuse(!entry.peer.reachable, if entry.peer.answered { Obstacle::NoServer } else { Obstacle::NotReachable })
}

pub(super) fn refuse(condition: bool, obstacle: Obstacle) -> Check {
    if condition { Err(obstacle) } else { Ok(()) }
}
