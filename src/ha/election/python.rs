//! Elections that a member with Python Patroni would win.
//!
//! Python Patroni ranks by position, then by site and priority. This agent puts a requested site and a free disk before
//! the position. Each can therefore leave the lock to the other, and no primary would ever come. So these two
//! preferences lapse if only Python members win and none takes the lock. Position, votes and eligibility never lapse, and
//! the winners stay winners, so the lock still decides between members that are safe to promote.

use super::{Choice, Election, ElectionResult, Occasion, Ranking, Verdict};
use crate::cluster::{Member, PeerStatus};
use std::time::Duration;

/// A Python member never takes the lock while another has more WAL. It gets this long to receive the last record.
const CATCH_UP: Duration = Duration::from_secs(2);

impl Election<'_> {
    pub(super) fn add_winners_that_python_awaits(&self, result: &mut ElectionResult) {
        let Occasion::Vacancy { elapsed, .. } = self.occasion else { return };
        let runs_python = |name: &String| self.cluster.member(name).is_some_and(Member::runs_python);
        let present = result.winners().to_vec();
        if elapsed < CATCH_UP || present.is_empty() || !present.iter().all(runs_python) {
            return;
        }
        let is_due = |name: &String| {
            elapsed >= self.global.regular_ttl() || present.iter().all(|it| result.ahead_of(it).contains(name))
        };
        let mut added = self.ranked(Ranking::SharedWithPython).winners().to_vec();
        added.retain(|name| !runs_python(name) && is_due(name));
        let has_space = |name: &String| self.responses.iter().any(|peer| peer.name == *name && !peer.disk_full);
        if added.iter().any(has_space) {
            added.retain(has_space);
        }
        for candidate in result.candidates.iter_mut().filter(|it| added.contains(&it.name)) {
            (candidate.verdict, candidate.replaces_python) = (Verdict::Eligible, true);
        }
        let names = result.candidates.iter().map(|it| it.name.clone());
        result.choice = Choice::among(names.filter(|name| present.contains(name) || added.contains(name)).collect());
    }

    /// Whether `rival` comes first at an equal position both for Patroni 4, which knows only priorities, and for Patroni
    /// 5, which compares the sites before them.
    pub(super) fn precedes_in_every_version(&self, rival: &PeerStatus, peer: &PeerStatus) -> bool {
        let requested = self.request.and_then(|request| request.site);
        let site =
            |it: &PeerStatus| (requested.is_some() && it.site.as_deref() == requested, self.is_in_preferred_site(it));
        rival.tags.failover_priority() > peer.tags.failover_priority() && site(rival) >= site(peer)
    }
}
