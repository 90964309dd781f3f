//! Whether a primary that runs without the lock may take it. It may unless another member can have been promoted since.

use super::eligibility::{Check, refuse};
use super::{Awaited, Election, Entry, Obstacle, Verdict};
use crate::cluster::PeerStatus;
use crate::config::settings::SynchronousMode;

impl Election<'_> {
    pub(super) fn returning_primary(&self, entry: &Entry<'_>, all: &[Entry<'_>]) -> Verdict {
        if self.global.pause {
            return Verdict::Eligible;
        }
        if let Some(verdict) = self.later_history(entry, all) {
            return verdict;
        }
        let check = self.has_acknowledged_commits(entry, all);
        // A demotion costs more than a short wait. After that, the present responses decide.
        if let Some(left) = self.left_of(self.global.loop_wait)
            && let Some(awaited) = self.awaited(entry, all, check)
        {
            return Verdict::Undecided { awaited, left };
        }
        check.err().map_or(Verdict::Eligible, Verdict::Ineligible)
    }

    /// The verdict if a later timeline exists. A member reserves its timeline before it is promoted.
    fn later_history(&self, entry: &Entry<'_>, all: &[Entry<'_>]) -> Option<Verdict> {
        let lineage = self.cluster.lineage();
        let own = entry.peer.timeline.unwrap_or_default();
        let cluster = lineage.timeline();
        if own < cluster {
            return Some(Verdict::Ineligible(Obstacle::OldTimeline { own, cluster }));
        }
        if entry.position.is_none() {
            return Some(Verdict::Ineligible(Obstacle::Diverged));
        }
        let on_disks =
            self.witnesses(entry, all).filter_map(|peer| Some((peer.highest_timeline()?, peer.name.as_str())));
        let (newer, member) = on_disks.chain(lineage.reservation()).find(|(timeline, _)| *timeline > own)?;
        Some(Verdict::Superseded { member: member.to_owned(), own, newer })
    }

    /// In an empty DCS, the disks of the other members are the only record of a later primary.
    fn witnesses<'e>(&self, entry: &'e Entry<'_>, all: &'e [Entry<'_>]) -> impl Iterator<Item = &'e PeerStatus> {
        let is_needed = self.cluster.is_without_past();
        let others = all.iter().map(|other| other.peer).filter(|peer| peer.name != entry.peer.name);
        others.filter(move |peer| is_needed && peer.answered)
    }

    /// In a synchronous mode a member writes the `sync` key before it is promoted. So a primary that the key omits is
    /// safe only if the writer is still on its timeline.
    fn has_acknowledged_commits(&self, entry: &Entry<'_>, all: &[Entry<'_>]) -> Check {
        let is_omitted = self.mode() == SynchronousMode::On && !self.cluster.sync.matches(&entry.peer.name, true);
        let writer_is_behind = self.writer_timeline(all).is_some_and(|theirs| Some(theirs) == entry.peer.timeline);
        self.has_reached(entry, self.confirmed())?;
        refuse(is_omitted && !writer_is_behind, Obstacle::NotSynchronous)?;
        self.has_quorum(entry, all)
    }

    /// The newest timeline of the member that wrote the `sync` key, if it reports one.
    fn writer_timeline(&self, all: &[Entry<'_>]) -> Option<crate::types::Timeline> {
        all.iter().find(|other| self.cluster.sync.leader_matches(&other.peer.name))?.peer.highest_timeline()
    }

    /// The missing responses that can change the result of `check`.
    fn awaited(&self, entry: &Entry<'_>, all: &[Entry<'_>], check: Check) -> Option<Awaited> {
        match check {
            Ok(()) => {
                let undecided = self.witnesses(entry, all).find(|peer| peer.highest_timeline().is_none())?;
                Some(Awaited::Member(undecided.name.clone()))
            }
            Err(Obstacle::NotSynchronous) if self.writer_timeline(all).is_none() => {
                self.cluster.sync.leader.clone().map(Awaited::Member)
            }
            Err(Obstacle::NoQuorum { .. }) if !self.has_voter_ahead(entry, all) => Some(Awaited::Voters),
            Err(_) => None,
        }
    }
}
