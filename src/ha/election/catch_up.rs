//! Catching up from another standby. It happens under the lock, so the election counts WAL that a member can still get.

use super::{Choice, Election, ElectionResult, Entry, Occasion, Verdict};
use crate::cluster::{Branch, PeerStatus};
use crate::config::settings::SynchronousMode;
use std::cmp::Ordering;

impl Election<'_> {
    /// The standby with the most WAL that `entry` lacks and can stream.
    pub(super) fn source_for<'e>(&self, entry: &Entry<'_>, all: &'e [Entry<'e>]) -> Option<&'e Entry<'e>> {
        let sources = all.iter().filter(|other| self.can_supply(other, entry));
        sources.max_by(|a, b| a.compare(b).unwrap_or(Ordering::Equal))
    }

    fn can_supply(&self, source: &Entry<'_>, entry: &Entry<'_>) -> bool {
        if source.is_primary() || !source.is_ahead_of(entry) || self.may_exceed_switch_point(source) {
            return false;
        }
        if source.shares_history(entry) {
            return true;
        }
        // A standby that changes its timeline drops the WAL that it has not replayed. Only a timeline that the writer
        // of the `sync` key has reserved is known to have all acknowledged commits.
        let reserved_by = self.cluster.lineage().reservation().map(|(_, member)| member);
        if self.mode() != SynchronousMode::Off && !reserved_by.is_some_and(|name| self.is_former_leader(name)) {
            return false;
        }
        let fork_point = self.cluster.lineage().fork_point(source.peer);
        let is_before_fork = fork_point.is_none_or(|lsn| entry.peer.replayed <= lsn);
        source.is_on_reserved_timeline() && entry.branch() == Some(Branch::Published) && is_before_fork
    }

    /// Members that lack WAL may take the lock too if no member can in a synchronous mode, or if none has for one
    /// `loop_wait`. These are the winners of an election in which every standby has caught up.
    pub(super) fn add_winners_that_catch_up(&self, result: &mut ElectionResult) {
        if !self.needs_more_winners(result) {
            return;
        }
        let responses: Vec<PeerStatus> = self.responses.iter().map(|peer| self.caught_up(peer, result)).collect();
        let later = Election { responses: &responses, ..*self }.by_present_positions();
        let present = result.winners().to_vec();
        let mut winners = Vec::new();
        for (candidate, caught_up) in result.candidates.iter_mut().zip(&later.candidates) {
            if present.contains(&candidate.name) {
                winners.push(candidate.name.clone());
            } else if later.winners().contains(&candidate.name) && candidate.source.is_some() {
                (candidate.verdict, candidate.must_catch_up) = (Verdict::Eligible, true);
                candidate.shared = caught_up.shared;
                winners.push(candidate.name.clone());
            }
        }
        result.choice = Choice::among(winners);
    }

    fn needs_more_winners(&self, result: &ElectionResult) -> bool {
        let Occasion::Vacancy { elapsed, .. } = self.occasion else { return false };
        if self.global.pause || self.global.standby_cluster.is_some() {
            return false;
        }
        if matches!(result.choice, Choice::Wait { .. }) || self.responses.iter().any(PeerStatus::is_primary) {
            return false;
        }
        let lacks_sync_candidate = result.choice == Choice::Nobody && self.mode() != SynchronousMode::Off;
        elapsed >= self.global.loop_wait || lacks_sync_candidate
    }

    /// The response of this member once it has the WAL of its source.
    fn caught_up(&self, peer: &PeerStatus, result: &ElectionResult) -> PeerStatus {
        let name = result.candidate(&peer.name).and_then(|candidate| candidate.source.as_ref());
        let source = self.responses.iter().find(|other| Some(&other.name) == name);
        if peer.tags.nostream() {
            return peer.clone();
        }
        // Its own WAL may lead past the start of the source's timeline.
        let may_diverge = |source: &PeerStatus| peer.replays_own_wal && source.timeline != peer.timeline;
        let Some(source) = source.filter(|source| !may_diverge(source)) else { return peer.clone() };
        PeerStatus {
            position: source.position,
            received: source.received,
            replayed: source.position,
            timeline: source.timeline,
            timeline_start: source.timeline_start,
            switch_points: source.switch_points.clone(),
            ..peer.clone()
        }
    }
}
