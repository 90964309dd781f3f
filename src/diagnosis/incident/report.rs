//! Which member reports an incident, so that it is posted once. No I/O.

use super::Incident;
use super::continuity::reserves_timelines;
use super::note::{Fact, Note, until};
use super::terms::Term;
use crate::cluster::Cluster;
use crate::types::Wall;
use jiff::SignedDuration;

/// An agent that was down for longer does not report an incident any more.
const MAX_AGE: SignedDuration = SignedDuration::from_hours(1);
const MAX_PRECEDING: usize = 5;

/// Who has to count and post an incident. No other member takes that over, because it cannot know whether a lost one
/// has posted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    /// `None`: the first agent in the DCS, because the new leader takes no notes.
    pub member: Option<String>,
    /// The time of the note that ended the incident, for [`Fact::Reported`].
    pub resumed_at: Wall,
}

impl Report {
    #[must_use]
    pub fn is_recent(&self, now: Wall) -> bool {
        now.duration_since(self.resumed_at) < MAX_AGE
    }

    pub(super) fn of_outage(end: &Note, notes: &[Note]) -> Option<Self> {
        (!is_reported(end, notes)).then(|| Self { member: Some(end.member.clone()), resumed_at: end.at })
    }

    /// The incident can have been reported when another note was the only one about the new leader.
    pub(super) fn of_start(new: &Term<'_>, notes: &[Note]) -> Option<Self> {
        let can_begin = |note: &&Note| {
            matches!(
                note.fact,
                Fact::Observed { .. }
                    | Fact::Promoted { .. }
                    | Fact::Reserved { .. }
                    | Fact::Vacancy(_)
                    | Fact::Stopped { .. }
                    | Fact::Ended { .. }
            )
        };
        let mut starts = std::iter::once(new.start).chain(new.notes.iter().copied().filter(can_begin));
        (!starts.any(|note| is_reported(note, notes))).then(|| Self {
            member: reports_itself(new, notes).then(|| new.leader.to_owned()),
            resumed_at: new.start.at,
        })
    }
}

fn is_reported(end: &Note, notes: &[Note]) -> bool {
    let (_, later) = notes.split_at(notes.partition_point(|note| note.at < end.at));
    later.iter().any(|note| matches!(note.fact, Fact::Reported { resumed_at } if resumed_at == end.at))
}

/// False if the leader is known to have run Python Patroni when its term began.
fn reports_itself(term: &Term<'_>, notes: &[Note]) -> bool {
    let is_agent = |note: &Note| match &note.fact {
        _ if note.member == term.leader => Some(true),
        Fact::Member { name, reserves_timelines } if name == term.leader => Some(*reserves_timelines),
        _ => None,
    };
    until(term.start.at, notes).iter().rev().chain(notes).find_map(is_agent).unwrap_or(true)
}

/// This agent.
pub struct Reporter<'a> {
    pub name: &'a str,
    /// `None`: the last read of the DCS has failed.
    pub cluster: Option<&'a Cluster>,
    pub started_at: Wall,
    /// It has read the notes of its last run from its file.
    pub has_earlier_notes: bool,
}

impl Reporter<'_> {
    /// Whether the report is assigned to this member, and cannot have been made without its knowledge.
    #[must_use]
    pub fn is_responsible(&self, incident: &Incident, notes: &[Note]) -> bool {
        let Some(report) = &incident.report else { return false };
        // The key of the old leader can outlast its agent.
        let agents = self.cluster.iter().flat_map(|cluster| &cluster.members).filter(|it| reserves_timelines(it));
        let first = agents.map(|it| it.name.as_str()).min_by_key(|name| Some(*name) == incident.old_leader.as_deref());
        let (is_assigned, knows_past) = match &report.member {
            Some(member) => (member == self.name, self.has_earlier_notes),
            None => {
                (first == Some(self.name), self.has_earlier_notes && notes.iter().all(|note| note.member == self.name))
            }
        };
        is_assigned && (knows_past || self.started_at <= report.resumed_at)
    }
}

/// The last of these incidents, from the first that no accepted post is known to have contained.
#[must_use]
pub fn unposted<'i>(earlier: &'i [Incident], notes: &[Note]) -> &'i [Incident] {
    let posted =
        notes.iter().filter_map(|note| if let Fact::Posted { until } = note.fact { Some(until) } else { None });
    let posted = posted.max();
    let count = earlier.iter().rev().take(MAX_PRECEDING).take_while(|incident| incident.ended_at > posted).count();
    earlier.split_at(earlier.len() - count).1
}
