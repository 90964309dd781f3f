//! Gaps in the WAL archive: which files a change of the primary has left out, who archives them, and how much WAL a
//! member keeps for that. A standby marks streamed segments as archived, so PostgreSQL never does this itself.

use crate::cluster::archive::{ArchiveGap, ArchiveOffer, ArchiveRecord, WalFile, WalRange};
use crate::cluster::{Branch, Cluster, History, Member, NodeStatus, PgState};
use crate::types::{Timeline, Wall};
use jiff::SignedDuration;
use std::collections::BTreeSet;

/// Limits the size of the keys.
const MAX_RANGES: usize = 32;
/// How long a member can still fill a gap that a backup has superseded.
const SUPERSEDED_LIFETIME: SignedDuration = SignedDuration::from_hours(7 * 24);
/// How long the archiver of a former primary that is shutting down has its files to itself.
const SHUTDOWN_TIMEOUT: SignedDuration = SignedDuration::from_mins(5);
const MAX_KEPT_BYTES: u64 = 16 << 30;

/// The contents of a member's WAL directory.
#[derive(Clone, Debug, Default)]
pub struct LocalWal {
    pub files: BTreeSet<WalFile>,
    /// The files with a `.ready` mark, and those with a `.done` mark.
    pub ready: BTreeSet<WalFile>,
    pub done: BTreeSet<WalFile>,
    /// The first segment of the last base backup.
    pub backup: Option<WalFile>,
    pub free_bytes: u64,
}

impl LocalWal {
    fn first_ready(&self, timeline: Timeline) -> Option<WalFile> {
        self.ready.iter().copied().find(|file| file.timeline == timeline)
    }

    /// What the stopped primary of this timeline has archived. Only its marks prove that.
    #[must_use]
    pub fn archived_as_primary(&self, timeline: Timeline) -> Option<WalRange> {
        let limit = self.first_ready(timeline).map_or(u64::MAX, |file| file.number);
        let last = self.done.iter().rfind(|file| file.timeline == timeline && file.number < limit)?;
        Some(WalRange { timeline, start: 0, end: last.number + 1 })
    }
}

/// The published record, unless it describes other data, as after a major upgrade.
#[must_use]
pub fn published(cluster: &Cluster) -> Option<&ArchiveRecord> {
    cluster.status.archive.as_deref().filter(|record| Some(&record.system_id) == cluster.initialize.as_ref())
}

/// The record for the leader's next write of `status`. A report can still be that of an earlier role.
#[must_use]
pub fn to_publish(cluster: &Cluster, status: Option<&NodeStatus>) -> Option<Box<ArchiveRecord>> {
    let own = status.and_then(|status| {
        let record = status.archive.as_ref()?.record.as_ref()?;
        (record.is_withdrawn() || record.next.timeline == status.timeline).then(|| Box::new(record.clone()))
    });
    own.or_else(|| cluster.status.archive.clone())
}

/// What the primary knows.
pub struct Primary<'a> {
    pub system_id: &'a str,
    pub segment_size: u64,
    /// The segment that it was writing before `wal` was listed.
    pub current: WalFile,
    pub history: &'a History,
    pub wal: &'a LocalWal,
    /// What any member has archived or found in the archive.
    pub archived: &'a [WalRange],
    pub now: Wall,
}

impl Primary<'_> {
    /// The record that follows `before`.
    #[must_use]
    pub fn record(&self, before: Option<&ArchiveRecord>) -> ArchiveRecord {
        let before = before.filter(|before| before.system_id == self.system_id);
        let next = self.wal.first_ready(self.current.timeline).unwrap_or(self.current);
        let mut gaps = Vec::new();
        for gap in before.map(|before| self.inherit(before)).unwrap_or_default() {
            let is_superseded = gap.is_superseded || self.wal.backup.is_some_and(|at| at.timeline > gap.files.timeline);
            let left = gap.files.without(self.archived);
            gaps.extend(left.into_iter().map(|files| ArchiveGap { files, is_superseded, ..gap }));
        }
        gaps.retain(|gap| !gap.is_superseded || self.now.duration_since(gap.since) < SUPERSEDED_LIFETIME);
        limit(&mut gaps);
        ArchiveRecord {
            system_id: self.system_id.to_owned(),
            segment_size: self.segment_size,
            first: before.map_or(next, |before| before.first.min(next)),
            next,
            fork: self.history.end().map(|(timeline, lsn)| WalFile { timeline, number: lsn.0 / self.segment_size }),
            gaps,
        }
    }

    /// The earlier gaps and what the earlier primaries left, as far as recovery to this timeline needs them.
    fn inherit(&self, before: &ArchiveRecord) -> Vec<ArchiveGap> {
        if before.next.timeline == self.current.timeline {
            return before.gaps.clone();
        }
        let lines = &self.history.lines;
        let is_ancestor = lines.iter().any(|line| line.timeline == before.next.timeline);
        let is_restored = lines.last().is_some_and(|line| line.is_restore());
        // A standby that never followed the last primary can have more of the parent timeline than that one had.
        let from = if is_ancestor || is_restored { before.next } else { before.fork.unwrap_or(before.next) };
        let mut gaps = Vec::new();
        for needed in self.ancestor_files() {
            let clip = |gap: &ArchiveGap| Some(ArchiveGap { files: gap.files.intersection(needed)?, ..*gap });
            gaps.extend(before.gaps.iter().filter_map(clip));
            if needed.timeline >= from.timeline {
                let start = if needed.timeline == from.timeline { from.number } else { 0 };
                let left = needed.intersection(WalRange { start, ..needed });
                gaps.extend(left.map(|files| ArchiveGap { files, since: self.now, is_superseded: false }));
            }
        }
        gaps
    }

    /// The segment with a switch point belongs to the later timeline.
    fn ancestor_files(&self) -> Vec<WalRange> {
        let (mut ranges, mut start) = (Vec::new(), 1);
        for line in &self.history.lines {
            let (timeline, end) = (line.timeline, line.lsn.0 / self.segment_size);
            if timeline.0 > 1 {
                ranges.push(WalRange { timeline, start: 0, end: 1 });
            }
            ranges.push(WalRange { timeline, start, end });
            start = end;
        }
        ranges
    }
}

/// Joins neighbours, so that no missing file is forgotten. The oldest gap is dropped only if there are none.
fn limit(gaps: &mut Vec<ArchiveGap>) {
    let mut excess = gaps.len().saturating_sub(MAX_RANGES);
    gaps.dedup_by(|later, earlier| {
        let joins = excess > 0 && earlier.files.timeline == later.files.timeline && earlier.files.start > 0;
        if joins {
            earlier.files.end = later.files.end;
            excess -= 1;
        }
        joins
    });
    gaps.drain(..excess);
}

/// The segment that a server replays or writes. Its earlier files are complete. `None`: it is not known to be on the
/// cluster's history.
#[must_use]
pub fn reached(cluster: &Cluster, member: &str, status: &NodeStatus, segment_size: u64) -> Option<WalFile> {
    let mut end = status.wal_end();
    end.timeline = end.timeline().or(status.control_timeline);
    if cluster.lineage().locate_server(member, end)?.branch != Branch::Published {
        return None;
    }
    Some(WalFile { timeline: end.timeline?, number: end.replayed.0 / segment_size })
}

/// The files of the gaps that a member has. A later file can be a recycled one, or still be incomplete.
#[must_use]
pub fn available(record: &ArchiveRecord, wal: &LocalWal, reached: WalFile) -> Vec<WalRange> {
    let mut ranges = Vec::new();
    for file in &wal.files {
        if record.is_in_gap(*file) && file.timeline <= reached.timeline && file.number < reached.number {
            WalRange::append(&mut ranges, *file);
        }
    }
    ranges.truncate(MAX_RANGES);
    ranges
}

/// The value for the member key. `None`: the member has nothing to contribute.
#[must_use]
pub fn offer(record: &ArchiveRecord, own: &ArchiveOffer) -> Option<ArchiveOffer> {
    let in_gaps = record.gaps.iter().flat_map(|gap| own.archived.iter().filter_map(|it| it.intersection(gap.files)));
    let offer = ArchiveOffer { archived: in_gaps.take(MAX_RANGES).collect(), ..own.clone() };
    Some(offer).filter(|offer| !offer.has.is_empty() || !offer.archived.is_empty())
}

/// What the members have archived, including what this one has not published yet.
#[must_use]
pub fn archived_by_members(cluster: &Cluster, own: &[WalRange]) -> Vec<WalRange> {
    let offers = cluster.members.iter().filter_map(|member| member.data.archive.as_deref());
    offers.flat_map(|offer| &offer.archived).chain(own).copied().collect()
}

/// A member's share of the gaps.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Duties {
    pub archive: Vec<WalRange>,
    /// No member has these files. The leader looks for them in the archive.
    pub look_up: Vec<WalRange>,
}

/// Each file goes to one member that offers it in the DCS: one that is not failing, the leader first, then by name.
#[must_use]
pub fn duties(cluster: &Cluster, me: &str, own_archived: &[WalRange], now: Wall) -> Duties {
    let mut duties = Duties::default();
    let Some((record, leader)) = published(cluster).zip(cluster.leader_name()) else { return duties };
    let is_stopping = cluster.members.iter().any(|member| member.data.state == Some(PgState::Stopping));
    let is_due = |gap: &&ArchiveGap| !is_stopping || now.duration_since(gap.since) >= SHUTDOWN_TIMEOUT;
    let mut offers: Vec<(&Member, &ArchiveOffer)> =
        cluster.members.iter().filter_map(|member| Some((member, member.data.archive.as_deref()?))).collect();
    offers.sort_by_key(|(member, offer)| (offer.is_failing, member.name != *leader));
    let archived = archived_by_members(cluster, own_archived);
    for gap in record.gaps.iter().filter(is_due) {
        let mut left = gap.files.without(&archived);
        for (member, offer) in &offers {
            if member.name == me {
                duties.archive.extend(left.iter().flat_map(|a| offer.has.iter().filter_map(|b| a.intersection(*b))));
            }
            left = left.into_iter().flat_map(|range| range.without(&offer.has)).collect();
        }
        if leader.as_str() == me && !gap.is_superseded {
            duties.look_up.extend(left);
        }
    }
    duties
}

/// A former primary's `.ready` marks of files that others have archived. After its next promotion they would block an
/// `archive_command` that refuses to overwrite a file.
#[must_use]
pub fn stale_marks(record: &ArchiveRecord, wal: &LocalWal) -> Vec<WalFile> {
    let is_covered = |file: &WalFile| *file >= record.first && file.timeline < record.next.timeline;
    wal.ready.iter().copied().filter(|file| is_covered(file) && !record.is_in_gap(*file)).collect()
}

/// Whether this is an unarchived segment that the server could remove. A primary keeps what its own archiver needs.
fn needs_retention(record: &ArchiveRecord, status: &NodeStatus, file: WalFile) -> bool {
    !file.is_history() && (record.is_in_gap(file) || status.in_recovery && file >= record.next)
}

/// The bytes of WAL to keep so that unarchived segments stay. The value allows for growth and changes in few steps.
#[must_use]
pub fn wanted_retention(record: &ArchiveRecord, wal: &LocalWal, status: &NodeStatus) -> u64 {
    let oldest = wal.files.iter().filter(|file| needs_retention(record, status, **file)).map(|file| file.number).min();
    let Some(oldest) = oldest else { return 0 };
    let distance = status.position().0.saturating_sub(oldest.saturating_mul(record.segment_size));
    (distance.min(1 << 60) * 2).next_power_of_two()
}

/// At most a quarter of the space that WAL could take beyond `max_wal_size`. A former primary only leaves a reserve,
/// because it can have the only copy of what its archiver has left.
#[must_use]
pub fn retention_limit(record: &ArchiveRecord, wal: &LocalWal, status: &NodeStatus, max_wal_size: u64) -> u64 {
    let used = wal.files.iter().filter(|file| !file.is_history()).count() as u64 * record.segment_size;
    let is_left = |file: &&WalFile| status.in_recovery && needs_retention(record, status, **file);
    let left = wal.ready.iter().filter(is_left).count() as u64 * record.segment_size;
    let space = wal.free_bytes.saturating_add(used);
    let share = match left {
        0 => (space.saturating_sub(max_wal_size) / 4).min(MAX_KEPT_BYTES),
        _ => space.saturating_sub(max_wal_size.max(space / 4)).saturating_sub(left),
    };
    left + share.checked_ilog2().map_or(0, |power| 1 << power)
}

#[cfg(test)]
#[path = "archive_gaps_tests.rs"]
mod tests;
