//! The votes in quorum mode.
//!
//! The `sync` key names N members, the leader included. An acknowledged commit is on W of them, and the leader keeps
//! `quorum` at N - W or above. A candidate needs R > `quorum` votes, so R + W > N: one of its voters has the commit. A
//! member votes only for a candidate that has all of its WAL, so the candidate has the commit too.

use super::eligibility::{Check, refuse};
use super::{Election, Entry, Obstacle, Occasion};
use crate::cluster::{Branch, PeerStatus};
use crate::config::settings::SynchronousMode::Quorum;

impl Election<'_> {
    pub(super) fn has_quorum(&self, entry: &Entry<'_>, all: &[Entry<'_>]) -> Check {
        if self.mode() != Quorum || self.needs_no_votes(entry, all) {
            return Ok(());
        }
        let votes = u32::try_from(self.votes(entry, all).count()).unwrap_or(u32::MAX);
        let quorum = self.cluster.sync.quorum;
        refuse(votes <= quorum, Obstacle::NoQuorum { votes, quorum })
    }

    /// Every commit under the `sync` key is in the WAL of the primary that wrote the key.
    fn needs_no_votes(&self, entry: &Entry<'_>, all: &[Entry<'_>]) -> bool {
        let key = &self.cluster.sync;
        if key.leader_matches(&entry.peer.name) {
            return !self.has_voter_ahead(entry, all);
        }
        let is_writer_stopping = self.request.and_then(|it| it.leader).is_some_and(|name| key.leader_matches(name));
        is_writer_stopping && self.has_shutdown_checkpoint(entry, all)
    }

    /// Whether this member has all WAL that the leader of a switchover has written. That leader's agent reports the
    /// position only while its server can write no more. The DCS would keep it after a restart.
    pub(super) fn has_shutdown_checkpoint(&self, entry: &Entry<'_>, all: &[Entry<'_>]) -> bool {
        let Some(name) = self.request.and_then(|request| request.leader) else { return false };
        let Some(leader) = all.iter().map(|other| other.peer).find(|peer| peer.name == name) else { return false };
        let reserved_by = self.cluster.lineage().reservation().map(|(_, member)| member);
        let is_superseded = reserved_by.is_some_and(|member| member != name && member != entry.peer.name);
        let is_on_its_timeline = matches!(entry.branch(), Some(Branch::Published | Branch::Reserved(_)))
            && entry.peer.wal_end().timeline() == leader.highest_timeline();
        !is_superseded && is_on_its_timeline && leader.shutdown_checkpoint.is_some_and(|at| entry.peer.position >= at)
    }

    /// The members of the `sync` key that are proven to have no commit that `entry` lacks. Ineligible members vote too.
    pub(super) fn votes<'e>(&self, entry: &'e Entry<'e>, all: &'e [Entry<'e>]) -> impl Iterator<Item = &'e Entry<'e>> {
        all.iter().filter(move |voter| self.is_voter(voter) && self.votes_for(voter, entry, all))
    }

    fn is_voter(&self, entry: &Entry<'_>) -> bool {
        self.mode() == Quorum && self.cluster.sync.matches(&entry.peer.name, true)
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
        // These can still confirm or acknowledge commits.
        if voter.is_primary() || self.is_still_to_detach(peer) {
            return false;
        }
        let may_have_more = peer.position.0 == 0
            || peer.replays_own_wal
            || self.may_be_on_newer_timeline(voter, entry)
            || self.lost_own_wal(voter, all) > 0;
        let is_contained = voter.shares_history(entry) && !voter.is_ahead_of(entry);
        if may_have_more {
            return false;
        }
        is_contained || self.ends_before_promotion_of(voter, entry, all)
    }

    /// Whether `entry` was promoted outside an election, with all WAL of `voter`.
    ///
    /// A promotion keeps all local WAL. A standby that has only followed such a timeline can have dropped commits that
    /// it had confirmed, so it gets no such vote. Nor does a member beside the cluster's own primary.
    fn ends_before_promotion_of(&self, voter: &Entry<'_>, entry: &Entry<'_>, all: &[Entry<'_>]) -> bool {
        let lineage = self.cluster.lineage();
        let Some(Branch::Unproven(timeline, _)) = entry.branch() else { return false };
        let was_promoted = entry.is_primary() || lineage.promoted_by_hand(&entry.peer.name) == Some(timeline);
        let is_cluster_primary = |other: &Entry<'_>| other.is_primary() && !other.is_on_unproven_timeline();
        let has_rival = all.iter().any(|other| is_cluster_primary(other) || other.peer.unfenced_primary.is_some());
        let end = voter.position.filter(|at| at.branch == Branch::Published);
        let is_contained = end.zip(lineage.fork_point(entry.peer)).is_some_and(|(end, fork)| end.lsn <= fork);
        was_promoted && !has_rival && is_contained
    }

    /// Whether this member can detach for the ballot of a takeover, and has not yet. It may still confirm commits.
    #[must_use]
    pub fn is_still_to_detach(&self, peer: &PeerStatus) -> bool {
        let Occasion::Takeover { ballot: Some(ballot), .. } = self.occasion else { return false };
        self.cluster.sync.matches(&peer.name, true) && peer.ballot.is_some_and(|cast| cast != ballot)
    }

    /// Whether a voter may have confirmed commits that `entry` lacks, even those of a later primary.
    pub(super) fn has_voter_ahead(&self, entry: &Entry<'_>, all: &[Entry<'_>]) -> bool {
        all.iter().filter(|voter| self.is_voter(voter) && voter.peer.reachable).any(|voter| {
            let is_elsewhere = voter.is_on_unproven_timeline() && !voter.shares_history(entry);
            let may_follow_successor = is_elsewhere && self.has_reached(voter, self.confirmed()).is_ok();
            voter.is_ahead_of(entry) || may_follow_successor || self.may_be_on_newer_timeline(voter, entry)
        })
    }

    /// Without the identity of its timeline, a member that has a newer history file may already be on that timeline.
    fn may_be_on_newer_timeline(&self, voter: &Entry<'_>, entry: &Entry<'_>) -> bool {
        let known = entry.peer.highest_timeline().max(Some(self.cluster.lineage().highest()));
        voter.peer.timeline_start.is_none() && voter.peer.highest_timeline() > known
    }
}
