//! What the WAL archive has and lacks: `archive` in the `status` key and in the member keys.

use crate::types::{Timeline, Wall};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// How long a stop or a rejoin waits while the built-in `archive_command` completes no file.
pub const ARCHIVER_TIMEOUT: Duration = Duration::from_secs(10);

/// A segment, or the history file of a timeline. Files are archived in this order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct WalFile {
    pub timeline: Timeline,
    /// WAL begins in segment 1, so 0 stands for the history file.
    pub number: u64,
}

fn segments_per_id(segment_size: u64) -> u64 {
    ((1_u64 << 32) / segment_size.max(1)).max(1)
}

impl WalFile {
    #[must_use]
    pub fn is_history(self) -> bool {
        self.number == 0
    }

    #[must_use]
    pub fn name(self, segment_size: u64) -> String {
        let (timeline, per_id) = (self.timeline.0, segments_per_id(segment_size));
        match self.is_history() {
            true => format!("{timeline:08X}.history"),
            false => format!("{timeline:08X}{:08X}{:08X}", self.number / per_id, self.number % per_id),
        }
    }

    #[must_use]
    pub fn parse(name: &str, segment_size: u64) -> Option<Self> {
        let part = |at: usize| u32::from_str_radix(name.get(at..at + 8)?, 16).ok();
        let number = match name.get(8..)? {
            ".history" => 0,
            _ => u64::from(part(8)?) * segments_per_id(segment_size) + u64::from(part(16)?),
        };
        Some(Self { timeline: Timeline(part(0)?), number }).filter(|file| file.name(segment_size) == name)
    }
}

/// Consecutive files of one timeline, without `end`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WalRange {
    pub timeline: Timeline,
    pub start: u64,
    pub end: u64,
}

impl WalRange {
    #[must_use]
    pub fn contains(self, file: WalFile) -> bool {
        self.timeline == file.timeline && (self.start..self.end).contains(&file.number)
    }

    pub fn files(self) -> impl DoubleEndedIterator<Item = WalFile> {
        (self.start..self.end).map(move |number| WalFile { timeline: self.timeline, number })
    }

    #[must_use]
    pub fn intersection(self, other: Self) -> Option<Self> {
        let (start, end) = (self.start.max(other.start), self.end.min(other.end));
        (self.timeline == other.timeline && start < end).then_some(Self { start, end, ..self })
    }

    #[must_use]
    pub fn without(self, others: &[Self]) -> Vec<Self> {
        let split = |range: Self, other: Self| match range.intersection(other) {
            Some(cut) => vec![Self { end: cut.start, ..range }, Self { start: cut.end, ..range }],
            None => vec![range],
        };
        others.iter().fold(vec![self], |left, other| {
            left.into_iter().flat_map(|range| split(range, *other)).filter(|range| range.start < range.end).collect()
        })
    }

    /// Adds a file, to the range that it continues if there is one.
    pub fn append(ranges: &mut Vec<Self>, WalFile { timeline, number }: WalFile) {
        let end = number.saturating_add(1);
        match ranges.iter_mut().find(|range| range.timeline == timeline && range.end == number) {
            Some(range) => range.end = end,
            None => ranges.push(Self { timeline, start: number, end }),
        }
    }

    /// The names of the first and the last file.
    #[must_use]
    pub fn names(self, segment_size: u64) -> String {
        let mut names = self.files().map(|file| file.name(segment_size));
        names.next().into_iter().chain(names.next_back()).collect::<Vec<_>>().join(" to ")
    }
}

/// Files of an earlier timeline that its primary was not seen to archive.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArchiveGap {
    pub files: WalRange,
    pub since: Wall,
    /// A later base backup does not need these files.
    pub is_superseded: bool,
}

/// The primary's record: the cluster's history is archived from `first` up to `next`, except for the gaps. The default
/// value withdraws the record.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ArchiveRecord {
    pub system_id: String,
    pub segment_size: u64,
    /// Nothing is known about earlier files.
    pub first: WalFile,
    /// The first file of the primary's timeline that is not archived.
    pub next: WalFile,
    /// The segment of the parent timeline in which that timeline began.
    pub fork: Option<WalFile>,
    pub gaps: Vec<ArchiveGap>,
}

impl ArchiveRecord {
    #[must_use]
    pub fn is_withdrawn(&self) -> bool {
        self.system_id.is_empty()
    }

    #[must_use]
    pub fn is_in_gap(&self, file: WalFile) -> bool {
        self.gaps.iter().any(|gap| gap.files.contains(file))
    }
}

/// What a member can contribute to the gaps.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ArchiveOffer {
    /// The files that it can archive.
    pub has: Vec<WalRange>,
    /// The files that it has archived or found in the archive.
    pub archived: Vec<WalRange>,
    /// The member's last attempt has failed.
    pub is_failing: bool,
}

/// What this member has to publish.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ArchiveReport {
    /// `None` leaves the published record as it is.
    pub record: Option<ArchiveRecord>,
    pub offer: Option<ArchiveOffer>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_depend_on_the_segment_size() {
        for (name, size, number) in [
            ("0000000A0000000100000002", 16 << 20, Some(258)),
            ("0000000A0000000100000002", 1 << 20, Some(4098)),
            ("0000000A.history", 16 << 20, Some(0)),
            ("0000000A0000000100000002.partial", 16 << 20, None),
            ("archive_status", 16 << 20, None),
        ] {
            assert_eq!(WalFile::parse(name, size), number.map(|number| WalFile { timeline: Timeline(10), number }));
        }
    }
}
