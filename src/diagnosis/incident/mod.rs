//! Incidents: one record for each change of leader and each outage, put together from the notes of all members.

mod draft;
mod note;
#[cfg(test)]
mod tests;

pub use note::{Cause, Fact, Note, Resumed, Vacancy, merge, parse_notes};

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
    /// Whether its new leader has passed it on.
    #[serde(skip)]
    pub is_reported: bool,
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

/// The incidents of these sorted notes, oldest first.
#[must_use]
pub fn incidents(notes: &[Note]) -> Vec<Incident> {
    let mut story = Story::default();
    notes.iter().for_each(|note| story.add(note, notes));
    let Story { mut closed, open } = story;
    // The notes of the oldest one may be incomplete.
    closed.drain(..usize::from(notes.len() >= note::MAX_NOTES).min(closed.len()));
    closed.iter().chain(Some(&open).filter(|open| open.has_begun())).filter_map(Draft::finish).collect()
}

#[derive(Default)]
struct Story<'n> {
    closed: Vec<Draft<'n>>,
    /// Collects the notes until a member leads again.
    open: Draft<'n>,
}

impl<'n> Story<'n> {
    fn add(&mut self, note: &'n Note, all: &[Note]) {
        let author = note.member.as_str();
        match &note.fact {
            Fact::Requested { .. } => self.open.notes.push(note),
            Fact::Stopped { timeline, .. } => self.about(author, *timeline).push_about(author, *timeline, note),
            Fact::Vacancy(Vacancy { leader, timeline, .. }) => {
                self.about(leader, *timeline).push_about(leader, *timeline, note);
            }
            Fact::Ended { timeline, .. } => self.about(author, *timeline).notes.push(note),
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
            Fact::Redundant | Fact::Reported { .. } => {
                let is_meant = |draft: &&mut Draft<'n>| match note.fact {
                    Fact::Reported { resumed_at } => draft.end.is_some_and(|(end, ..)| end.at == resumed_at),
                    _ => draft.end.is_some_and(|(_, leader, _)| leader == author),
                };
                self.closed.iter_mut().rev().find(is_meant).into_iter().for_each(|draft| draft.notes.push(note));
            }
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
        self.closed.push(Draft { end: Some((note, leader, timeline)), ..std::mem::take(&mut self.open) });
    }
}
