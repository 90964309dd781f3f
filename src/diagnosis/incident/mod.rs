//! Incidents: one record for each change of leader and each outage, put together from the notes of all members.

mod draft;
mod note;
mod outage;
mod restore;
#[cfg(test)]
mod tests;
mod witness;

pub use note::{Cause, Fact, Note, Resumed, Vacancy, merge, parse_notes};
pub use witness::Witness;

use super::units::bytes;
use crate::types::{Timeline, Wall};
use draft::Draft;
use serde::Serialize;

/// docs/manual/incidents.md describes the fields.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Incident {
    pub began_at: Wall,
    /// `None`: there is no new leader yet.
    pub ended_at: Option<Wall>,
    pub planned: bool,
    pub cause: Cause,
    pub summary: String,
    pub requested_by: Option<String>,
    pub old_leader: Option<String>,
    pub new_leader: Option<String>,
    pub timeline: Option<Timeline>,
    pub writes_stopped_at: Option<Wall>,
    pub writes_resumed_at: Option<Wall>,
    pub downtime_seconds: Option<f64>,
    pub downtime_is_estimate: bool,
    pub wal_lost: Loss,
    pub others: Vec<Other>,
    pub redundant_at: Option<Wall>,
    /// The member that counts and posts it: the author of the note that ended it.
    #[serde(skip)]
    pub reporter: Option<String>,
}

/// The WAL that the old leader had and the new one lacks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Loss {
    /// `none`, `unknown`, or the bounds in words.
    pub text: String,
    pub min_bytes: u64,
    /// `None` until the old leader has reported where its WAL ends.
    pub max_bytes: Option<u64>,
    /// The new leader has every commit that was acknowledged in a synchronous mode.
    pub synchronous: bool,
}

/// A member that did not become the leader.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Other {
    pub member: String,
    pub reason: String,
}

impl Loss {
    fn new(min_bytes: u64, max_bytes: Option<u64>, synchronous: bool) -> Self {
        let max_bytes = max_bytes.filter(|max| *max >= min_bytes);
        let text = match (min_bytes, max_bytes) {
            (_, Some(0)) => "none".to_owned(),
            (_, Some(max)) => format!("up to {}", bytes(max)),
            (0, None) => "unknown".to_owned(),
            (min, None) => format!("at least {}", bytes(min)),
        };
        Self { text, min_bytes, max_bytes, synchronous }
    }
}

impl Incident {
    #[must_use]
    pub fn changes_leader(&self) -> bool {
        self.new_leader.is_some() && self.new_leader != self.old_leader
    }
}

fn seconds_between(from: Wall, to: Wall) -> Option<f64> {
    u32::try_from(to.duration_since(from).as_millis().max(0)).ok().map(|milliseconds| f64::from(milliseconds) / 1000.0)
}

/// The incidents of these sorted notes, oldest first.
#[must_use]
pub fn incidents(notes: &[Note]) -> Vec<Incident> {
    let mut story = Story::default();
    notes.iter().for_each(|note| story.add(note, notes));
    let Story { mut closed, mut open, blocked } = story;
    // The notes of the oldest one may be incomplete.
    closed.drain(..usize::from(notes.len() >= note::MAX_NOTES).min(closed.len()));
    let mut all: Vec<Incident> = closed.iter().filter_map(Draft::finish).collect();
    all.extend(notes.iter().filter(|note| matches!(note.fact, Fact::Unblocked { .. })).filter_map(outage::incident));
    all.sort_by_key(|incident| incident.ended_at);
    open.notes.extend(blocked);
    all.extend(if open.has_begun() { open.finish() } else { blocked.and_then(outage::incident) });
    all
}

#[derive(Default)]
struct Story<'n> {
    closed: Vec<Draft<'n>>,
    /// Collects the notes until a member leads again.
    open: Draft<'n>,
    /// The beginning of an outage that has not ended. If the leader stops meanwhile, both are one incident.
    blocked: Option<&'n Note>,
}

impl<'n> Story<'n> {
    fn add(&mut self, note: &'n Note, all: &[Note]) {
        let author = note.member.as_str();
        match &note.fact {
            Fact::Requested { .. } => self.open.notes.push(note),
            Fact::Blocked { .. } => self.blocked = Some(note),
            Fact::Unblocked { .. } => drop(self.blocked.take_if(|blocked| blocked.member == author)),
            Fact::Stopped { timeline, .. } => {
                let blocked = self.blocked.take_if(|blocked| blocked.member == author);
                let draft = self.about(author, *timeline);
                draft.notes.extend(blocked);
                draft.push_about(author, *timeline, note);
            }
            Fact::Vacancy(Vacancy { leader, timeline, .. }) => {
                self.about(leader, *timeline).push_about(leader, *timeline, note);
            }
            Fact::Ended { timeline, .. } | Fact::Unmanaged { timeline } => {
                self.about(author, *timeline).notes.push(note);
            }
            Fact::Resumed(resumed) => self.close(note, author, resumed.timeline),
            Fact::Observed { leader, timeline } if self.open.is_only_vacancy_of(leader, *timeline) => {
                // The primary has taken its lock again without stopping.
                self.open = Draft::default();
            }
            Fact::Observed { leader, timeline } => {
                let takes_notes = all.iter().any(|other| other.member == *leader);
                if self.open.has_begun() && !takes_notes {
                    self.close(note, leader, *timeline);
                }
            }
            Fact::Redundant => {
                let is_meant = |draft: &&mut Draft<'n>| draft.end.is_some_and(|(_, leader, _)| leader == author);
                self.closed.iter_mut().rev().find(is_meant).into_iter().for_each(|draft| draft.notes.push(note));
            }
            Fact::Reported { .. } => {}
        }
    }

    /// The incident that ended this leadership. A note about it can be made long afterwards, as by a host that returns.
    fn about(&mut self, leader: &str, timeline: Timeline) -> &mut Draft<'n> {
        let began = |draft: &Draft<'n>| draft.end.is_some_and(|(_, name, first)| name == leader && first <= timeline);
        let ended = |draft: &&mut Draft<'n>| {
            draft.old_leader() == Some(leader) && draft.end.is_some_and(|(.., next)| next >= timeline)
        };
        let is_open = self.open.old_leader() == Some(leader);
        let earlier = self.closed.iter_mut().rev().take_while(|draft| !is_open && !began(draft)).find(ended);
        earlier.unwrap_or(&mut self.open)
    }

    fn close(&mut self, note: &'n Note, leader: &'n str, timeline: Timeline) {
        self.open.notes.extend(self.blocked.take());
        self.closed.push(Draft { end: Some((note, leader, timeline)), ..std::mem::take(&mut self.open) });
    }
}
