//! Which critical findings to post, and which member posts them. No I/O.

use super::continuity::{is_first_agent, reserves_timelines};
use super::note::{Fact, Note};
use super::terms::takes_notes;
use crate::cluster::Cluster;
use crate::types::Wall;
use jiff::SignedDuration;
use std::collections::BTreeSet;

/// The findings that one note can hold.
const MAX_FINDINGS: usize = 300;
/// A receiver that is down takes a minute for each.
const MAX_FINDINGS_PER_RUN: usize = 10;

/// The critical findings of the member that runs the checks. A finding is given as a hash.
#[derive(Debug, Default)]
pub struct FindingReports {
    last_run: Option<BTreeSet<u32>>,
    /// A member that is cut off from the DCS has a finding that the next leader removes from the notes.
    accepted: BTreeSet<u32>,
    /// The accepted findings that are gone, until the receiver has accepted that too.
    ended: BTreeSet<u32>,
    /// These are not due again until [`Self::retry_refused`].
    attempted: BTreeSet<u32>,
}

impl FindingReports {
    /// The leader runs the checks of `doctor`. Without a leader, or with a Python leader, the first agent by name runs them.
    #[must_use]
    pub fn is_assigned(me: &str, cluster: &Cluster, notes: &[Note]) -> bool {
        let leader =
            cluster.leader_member().filter(|it| reserves_timelines(it) || takes_notes(it.name.as_str(), notes));
        leader.map_or_else(|| is_first_agent(me, cluster), |leader| leader.name == me)
    }

    /// The findings to post. Two runs in a row begin or end a finding. A run without the DCS is not complete, and ends none.
    pub fn run(&mut self, found: &BTreeSet<u32>, is_complete: bool, notes: &[Note]) -> BTreeSet<u32> {
        self.accepted.extend(noted_findings(notes).1);
        let Some(before) = self.last_run.replace(found.clone()) else { return BTreeSet::new() };
        if is_complete {
            let holds = |id: &u32| found.contains(id) || before.contains(id);
            // The receiver may have been notified of its end, so a finding that returns is a new one.
            self.accepted.retain(|id| !(self.ended.contains(id) && found.contains(id) && before.contains(id)));
            self.ended.retain(|id| self.accepted.contains(id));
            self.ended.extend(self.accepted.iter().filter(|id| !holds(id)));
            self.attempted.retain(holds);
        }
        let lasting = found.intersection(&before).copied();
        lasting
            .filter(|id| !self.accepted.contains(id) && self.attempted.insert(*id))
            .take(MAX_FINDINGS_PER_RUN)
            .collect()
    }

    pub fn set_accepted(&mut self, finding: u32) {
        self.accepted.insert(finding);
    }

    #[must_use]
    pub fn is_accepted(&self, finding: u32) -> bool {
        self.accepted.contains(&finding)
    }

    /// The findings whose end is to be posted.
    #[must_use]
    pub fn ended(&self) -> Vec<u32> {
        self.ended.iter().copied().take(MAX_FINDINGS_PER_RUN).collect()
    }

    pub fn set_resolved(&mut self, finding: u32) {
        self.accepted.remove(&finding);
        self.ended.remove(&finding);
    }

    /// Makes the findings due again that the receiver has not accepted.
    pub fn retry_refused(&mut self) {
        self.attempted.clear();
    }

    /// The note that tells the next leader what the receiver has accepted, unless that is noted.
    #[must_use]
    pub fn note(&self, member: &str, notes: &[Note], now: Wall) -> Option<Note> {
        let (noted_at, noted) = noted_findings(notes);
        let reported = self.accepted.iter().copied().take(MAX_FINDINGS).collect();
        // Only the newest note is kept, and the clock of the last author can be ahead.
        let at = noted_at.checked_add(SignedDuration::from_millis(1)).map_or(now, |next| next.max(now));
        (reported != noted).then(|| Note { at, member: member.to_owned(), fact: Fact::Findings { reported } })
    }
}

fn noted_findings(notes: &[Note]) -> (Wall, BTreeSet<u32>) {
    let last = notes.iter().rev().find_map(|note| match &note.fact {
        Fact::Findings { reported } => Some((note.at, reported.clone())),
        _ => None,
    });
    last.unwrap_or_default()
}
