//! What one member has observed. Notes never change, so members can merge theirs in any order.

use crate::ha::Cause;
use crate::types::{Lsn, Timeline, Wall};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeSet;

/// About 40 incidents.
pub const MAX_NOTES: usize = 400;
/// The size of one note as JSON.
const MAX_BYTES: usize = 4096;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Note {
    pub at: Wall,
    /// The author.
    pub member: String,
    pub fact: Fact,
}

/// Add variants, not fields. An older agent skips an unknown variant, but would send back a copy without the field.
/// Those marked "0.1" are written only by that version. They stay, so that its notes are read and passed on.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Fact {
    /// The REST API has accepted a request that stops the leader or chooses one.
    Requested { cause: Cause, by: String },
    /// The author's server has stopped as the leader.
    Stopped { cause: Cause, timeline: Timeline, requested_by: Option<String> },
    /// The author's data directory can have been replaced by an older copy since that stop.
    Unmanaged { timeline: Timeline },
    /// Another member no longer holds the leader lock.
    Vacancy(Vacancy),
    /// The author's server leads.
    Resumed(Box<Resumed>),
    /// The DCS shows a running leader. A leader notes this about itself if it has no start to report.
    Observed { leader: String, timeline: Timeline },
    /// The author's former primary has no commit at or after `lsn`, where its shutdown begins.
    Ended {
        timeline: Timeline,
        lsn: Lsn,
        after_crash: bool,
        /// 0.1: when it last wrote WAL before the crash.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        last_write: Option<Wall>,
    },
    /// A standby streams from the author again.
    Redundant,
    /// The author has counted the incident that a note of this time ended. No other member posts it.
    Reported { resumed_at: Wall },
    /// The author's primary completes no commits, although its postmaster runs.
    Blocked { cause: Cause },
    /// It completes commits again. An outage between two cycles has only this note.
    Unblocked { cause: Cause, timeline: Timeline, since: Wall },
    /// The author's data directory, or in 0.1 the DCS, shows a leader that has not reported its start.
    Promoted {
        leader: String,
        timeline: Timeline,
        /// The note has the time of the promotion.
        is_timed: bool,
    },
    /// 0.1: another member has reserved this timeline, and has lost the lock before it published the timeline.
    Reserved {
        leader: String,
        timeline: Timeline,
        /// The note has the time of the reservation.
        is_timed: bool,
    },
    /// 0.1: the position in the `status` key when the author's server stopped as the leader.
    Published { timeline: Timeline, lsn: Lsn },
    /// The author holds the leader lock, and cannot tell from its own reads that no member has led unnoticed.
    Gap(Gap),
    /// A member has joined, or has changed between this agent and Python Patroni or an older agent.
    Member { name: String, reserves_timelines: bool },
    /// 0.1: the author asks these members whether they have led during a gap.
    Inquiry { members: BTreeSet<String> },
    /// 0.1: it asks this member too.
    Asked { resumed_at: Wall, name: String },
    /// 0.1: the response.
    Confirmed { resumed_at: Wall, timeline: Option<Timeline> },
    /// The author begins a series of attempts to post that incident. If one is accepted, `Posted` has the same `until`.
    Posting { resumed_at: Wall, until: Wall },
    /// The webhook has accepted the incident that ended at this time, with the preceding ones.
    Posted { until: Wall },
    /// The hashes of the critical findings that were reported and still hold. It replaces the earlier such notes.
    Findings { reported: BTreeSet<u32> },
}

/// The DCS as the new holder of the lock found it.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Gap {
    /// The position in the `status` key.
    pub published: Option<Lsn>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Vacancy {
    pub leader: String,
    pub timeline: Timeline,
    /// The position that it published last.
    pub published: Option<Lsn>,
    /// The time of the last commit that the author has replayed, if that is recent.
    pub last_commit: Option<Wall>,
    /// When the author last saw a stream that has been closed since.
    pub last_streamed: Option<Wall>,
    /// One `ttl` before the note.
    pub earliest: Option<Wall>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Resumed {
    pub timeline: Timeline,
    /// The timeline and the position at which its recovery ended, unless that is not in the published history.
    pub promoted_from: Option<(Timeline, Lsn)>,
    /// The time is that of a cycle, not of the event.
    pub is_estimate: bool,
    /// It leads a standby cluster.
    pub is_standby: bool,
    /// The cause, if the old leader reports none.
    pub cause: Option<Cause>,
    pub requested_by: Option<String>,
    /// It won an automatic election in a synchronous mode.
    pub is_synchronous: bool,
    /// Each other member, and why it did not win.
    pub others: Vec<(String, String)>,
    /// The highest position that another standby had.
    pub furthest: Option<Lsn>,
}

/// The last note about a stop of this member, unless a leader has followed.
pub(super) fn open_stop<'n>(member: &str, sorted: impl DoubleEndedIterator<Item = &'n Note>) -> Option<&'n Note> {
    let mut recent = sorted.rev().take_while(|note| !matches!(note.fact, Fact::Resumed(_)));
    recent.find(|note| note.member == member && matches!(note.fact, Fact::Stopped { .. } | Fact::Unmanaged { .. }))
}

/// Matches every timeline. That of a standby leader proves nothing about the order of the leaders.
pub(super) const ANY_TIMELINE: Timeline = Timeline(0);

/// The leader that a note is about.
pub(super) fn subject(note: &Note) -> Option<(&str, Timeline)> {
    match &note.fact {
        Fact::Resumed(resumed) => Some((&note.member, resumed.timeline)),
        Fact::Stopped { timeline, .. }
        | Fact::Unmanaged { timeline }
        | Fact::Ended { timeline, .. }
        | Fact::Published { timeline, .. }
        | Fact::Unblocked { timeline, .. } => Some((&note.member, *timeline)),
        Fact::Blocked { .. } | Fact::Redundant => Some((&note.member, ANY_TIMELINE)),
        Fact::Vacancy(Vacancy { leader, timeline, .. })
        | Fact::Observed { leader, timeline }
        | Fact::Reserved { leader, timeline, .. }
        | Fact::Promoted { leader, timeline, .. } => Some((leader, *timeline)),
        Fact::Requested { .. }
        | Fact::Reported { .. }
        | Fact::Gap(_)
        | Fact::Member { .. }
        | Fact::Inquiry { .. }
        | Fact::Asked { .. }
        | Fact::Confirmed { .. }
        | Fact::Posting { .. }
        | Fact::Posted { .. }
        | Fact::Findings { .. } => None,
    }
}

/// The sorted notes up to this time, inclusive.
pub(super) fn until(at: Wall, notes: &[Note]) -> &[Note] {
    notes.split_at(notes.partition_point(|note| note.at <= at)).0
}

/// Parses a list of notes. Those of a newer agent, and invalid ones, are skipped.
#[must_use]
pub fn parse_notes(list: &Value) -> Vec<Note> {
    let fitting = list.as_array().into_iter().flatten().take(MAX_NOTES).filter(|it| it.to_string().len() <= MAX_BYTES);
    fitting.filter_map(|note| Note::deserialize(note).ok()).collect()
}

/// Adds notes to a sorted list, and keeps the newest. Returns whether the list has changed.
pub fn merge(notes: &mut Vec<Note>, more: Vec<Note>) -> bool {
    let before = notes.clone();
    notes.extend(more);
    notes.sort();
    notes.dedup();
    // A finding that comes and goes must not displace the incidents.
    let is_findings = |note: &Note| matches!(note.fact, Fact::Findings { .. });
    let newest = notes.iter().rfind(|note| is_findings(note)).cloned();
    notes.retain(|note| !is_findings(note) || Some(note) == newest.as_ref());
    notes.drain(..notes.len().saturating_sub(MAX_NOTES));
    *notes != before
}
