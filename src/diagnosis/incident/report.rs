//! Which member reports an incident, so that it is posted once. No I/O.

use super::Incident;
use super::continuity::reserves_timelines;
use super::note::{Fact, Note, until};
use super::terms::Term;
use crate::cluster::Cluster;
use crate::config::DynamicConfig;
use crate::types::Wall;
use jiff::SignedDuration;
use std::collections::BTreeSet;
use std::time::Duration;

/// An incident is reported this long after its end, when the notes of the other members have arrived.
const DELAY: Duration = Duration::from_secs(5);
/// An agent that was down for longer does not report an incident any more.
const MAX_AGE: SignedDuration = SignedDuration::from_hours(1);
const MAX_PRECEDING: usize = 5;
/// Each run of the sender makes one series of attempts.
const MAX_SERIES: usize = 3;

/// Who has to count and post an incident. No other member takes that over, because it cannot know whether a lost one
/// has posted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    /// `None`: the first agent in the DCS, because the new leader takes no notes.
    pub member: Option<String>,
    /// The time of the note that ended the incident, for [`Fact::Reported`].
    pub resumed_at: Wall,
    /// It was counted, but no attempt to post it is known to have been accepted.
    pub is_retry: bool,
}

impl Report {
    #[must_use]
    pub fn is_recent(&self, now: Wall) -> bool {
        now.duration_since(self.resumed_at) < MAX_AGE
    }

    pub(super) fn of_outage(end: &Note, notes: &[Note]) -> Option<Self> {
        if is_reported(end, notes) {
            return Self::retry(end, notes);
        }
        Some(Self { member: Some(end.member.clone()), resumed_at: end.at, is_retry: false })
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
        if let Some(end) = starts.find(|note| is_reported(note, notes)) {
            return Self::retry(end, notes);
        }
        let member = reports_itself(new, notes).then(|| new.leader.to_owned());
        Some(Self { member, resumed_at: new.start.at, is_retry: false })
    }

    fn retry(end: &Note, notes: &[Note]) -> Option<Self> {
        let later = since(end, notes);
        let series = later.iter().filter_map(|note| match note.fact {
            Fact::Posting { resumed_at, until } if resumed_at == end.at => Some((&note.member, until)),
            _ => None,
        });
        let (sender, _) = series.clone().next()?;
        let is_accepted = series.clone().any(|(_, until)| later.iter().any(|note| note.fact == Fact::Posted { until }));
        let is_open = !is_accepted && series.count() < MAX_SERIES;
        is_open.then(|| Self { member: Some(sender.clone()), resumed_at: end.at, is_retry: true })
    }
}

fn since<'n>(end: &Note, notes: &'n [Note]) -> &'n [Note] {
    notes.split_at(notes.partition_point(|note| note.at < end.at)).1
}

fn is_reported(end: &Note, notes: &[Note]) -> bool {
    since(end, notes).iter().any(|note| matches!(note.fact, Fact::Reported { resumed_at } if resumed_at == end.at))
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

/// What an agent has to do about an incident, in the order of priority.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Duty {
    None,
    /// The report passes to this agent if another one leaves the DCS.
    Wait,
    /// Another agent can have reported it before this one started, so their notes are needed.
    Ask,
    Report,
}

impl Duty {
    /// How long an agent must have had this duty before it acts.
    #[must_use]
    pub fn delay(self, global: &DynamicConfig) -> Duration {
        match self {
            // By then, the other agents have seen this one in the DCS, and leave the report to it.
            Self::Ask => global.ttl,
            Self::None | Self::Wait | Self::Report => DELAY,
        }
    }
}

/// This run of this agent.
#[derive(Debug, Default)]
pub struct Reporter {
    pub name: String,
    pub started_at: Wall,
    /// It has read the notes of its last run from its file.
    pub has_earlier_notes: bool,
    /// The members that have sent their notes after [`Duty::Ask`].
    pub responders: BTreeSet<String>,
    /// The reports that it has made.
    pub made: Vec<Report>,
}

impl Reporter {
    /// `cluster` is `None` if the last read of the DCS has failed.
    #[must_use]
    pub fn duty(&self, incident: &Incident, cluster: Option<&Cluster>, notes: &[Note]) -> Duty {
        let is_new = |report: &&Report| self.made.iter().all(|made| made.resumed_at != report.resumed_at);
        let Some(report) = incident.report.as_ref().filter(is_new) else { return Duty::None };
        // The key of the old leader can outlast its agent.
        let agents = cluster.iter().flat_map(|cluster| &cluster.members).filter(|it| reserves_timelines(it));
        let first = agents.map(|it| it.name.as_str()).min_by_key(|name| Some(*name) == incident.old_leader.as_deref());
        let was_running = self.started_at <= report.resumed_at;
        let has_responded = |note: &Note| note.member == self.name || self.responders.contains(&note.member);
        match &report.member {
            // Its last run can have posted.
            _ if !was_running && !self.has_earlier_notes => Duty::None,
            Some(member) if *member != self.name => Duty::None,
            None if first != Some(&self.name) => Duty::Wait,
            None if !was_running && !notes.iter().all(has_responded) => Duty::Ask,
            _ => Duty::Report,
        }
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
