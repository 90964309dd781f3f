//! Incidents: records of changes of leader and of outages, put together from the notes of all members.

mod continuity;
mod draft;
mod findings;
mod lasting;
mod loss;
mod note;
mod observer;
mod outage;
pub mod post;
mod report;
mod restore;
mod strays;
mod terms;
#[cfg(test)]
mod tests;

pub use crate::ha::Cause;
pub use findings::FindingReports;
pub use lasting::{Absences, Isolation};
pub use note::{Fact, Gap, Note, Resumed, Vacancy, merge, parse_notes};
pub use observer::Observer;
pub use report::{Duty, Report, Reporter, unposted};

use super::units::bytes;
use crate::types::{Timeline, Wall};
use draft::Draft;
use serde::Serialize;

/// docs/operating/incidents.md describes the fields.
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
    /// The new leader leads a standby cluster.
    #[serde(skip)]
    pub is_standby: bool,
    /// `None`: it has not ended, or its report is finished.
    #[serde(skip)]
    pub report: Option<Report>,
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
    /// The members that can have led in between without a note.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unconfirmed_by: Vec<String>,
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
        Self { text, min_bytes, max_bytes, synchronous, unconfirmed_by: Vec::new() }
    }
}

impl Incident {
    #[must_use]
    pub fn changes_leader(&self) -> bool {
        self.new_leader.is_some() && (self.new_leader != self.old_leader || self.cause == Cause::Promotion)
    }
}

fn seconds_between(from: Wall, to: Wall) -> Option<f64> {
    u32::try_from(to.duration_since(from).as_millis().max(0)).ok().map(|milliseconds| f64::from(milliseconds) / 1000.0)
}

/// The incidents of these sorted notes, oldest first.
#[must_use]
pub fn incidents(notes: &[Note]) -> Vec<Incident> {
    let terms = terms::terms(notes);
    let draft = |index: usize| {
        let old = index.checked_sub(1).and_then(|previous| terms.get(previous));
        Draft { old, new: terms.get(index), is_first: index <= 1, all: notes }
    };
    // Notes about the end of a term can have been dropped, unless one from before its end is left.
    let is_complete = |term: &terms::Term<'_>| {
        term.began_at().is_some() || term.notes.iter().any(|note| matches!(note.fact, Fact::Unblocked { .. }))
    };
    let first = match notes.len() < note::MAX_NOTES {
        true => usize::from(terms.first().is_none_or(|term| term.resumed().is_none())),
        false => terms.iter().take_while(|term| !is_complete(term)).count() + 1,
    };
    let mut all: Vec<Incident> = (first..terms.len()).filter_map(|index| draft(index).finish()).collect();
    let outages = notes.iter().filter(|note| matches!(note.fact, Fact::Unblocked { .. }));
    all.extend(
        outages.filter_map(|end| Some(Incident { report: Report::of_outage(end, notes), ..outage::incident(end)? })),
    );
    all.sort_by_key(|incident| incident.ended_at);
    all.extend(terms.last().and_then(|last| match last.end() {
        Some(_) => draft(terms.len()).finish(),
        None => last.own_notes().find(|note| matches!(note.fact, Fact::Blocked { .. })).and_then(outage::incident),
    }));
    all
}
