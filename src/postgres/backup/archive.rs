//! Which segments a history needs, and which of them the archive has. `pgbackrest verify` does not report a missing one.

use crate::cluster::backup::{Backup, Window};
use crate::postgres::data_dir::history;
use crate::postgres::data_dir::names::is_segment;
use crate::types::{Lsn, Timeline};
use std::ops::Range;

#[derive(Clone, Debug)]
pub(super) struct Archive {
    pub segment_size: u64,
    /// The end of the history, and its ancestors with their switch points.
    pub timeline: Timeline,
    pub ancestors: Vec<(Timeline, Lsn)>,
    /// Consecutive segment numbers. An archive can have millions of segments.
    pub runs: Vec<(Timeline, Range<u64>)>,
}

/// A timeline and a segment number. They sort like the names of the files.
pub(super) type Segment = (Timeline, u64);

pub(super) fn segment_name(timeline: Timeline, number: u64, size: u64) -> String {
    let per_file = ((1 << 32) / size.max(1)).max(1);
    format!("{:08X}{:08X}{:08X}", timeline.0, number / per_file, number % per_file)
}

/// The switch points of a history file. If a recovery has stopped on an ancestor of its target timeline, PostgreSQL lists
/// the later ones too, although their WAL is not part of this history.
pub(super) fn ancestors(history: &str) -> Vec<(Timeline, Lsn)> {
    let mut lines: Vec<_> = history::parse(history).iter().map(|line| (line.timeline, line.lsn)).collect();
    let mut limit = Lsn(u64::MAX);
    for (_, end) in lines.iter_mut().rev() {
        limit = limit.min(*end);
        *end = limit;
    }
    lines
}

/// For backups that do not record it: the size with which each one's position lies in its first segment.
pub(super) fn infer_segment_size(backups: &[(Backup, String)]) -> u64 {
    const DEFAULT_SIZE: u64 = 16 << 20;
    let fits =
        |size: &u64| backups.iter().all(|(it, name)| segment_name(it.timeline, it.start_lsn.0 / size, *size) == *name);
    [DEFAULT_SIZE].into_iter().chain((20..=30).map(|bits| 1 << bits)).find(fits).unwrap_or(DEFAULT_SIZE)
}

impl Archive {
    /// A history without any segments.
    pub fn new(segment_size: u64, timeline: Timeline, history: &str) -> Self {
        Self { segment_size, timeline, ancestors: ancestors(history), runs: Vec::new() }
    }

    /// Adds a path of the repository, if it is a complete segment. The paths come in descending order.
    pub fn add(&mut self, path: &str) -> Option<()> {
        let (name, rest) = path.rsplit('/').next()?.split_once('-')?;
        if !is_segment(name) || rest.ends_with(".tmp") {
            return None;
        }
        let part = |at: usize| u32::from_str_radix(name.get(at..at + 8)?, 16).ok();
        let number = u64::from(part(8)?) * ((1 << 32) / self.segment_size) + u64::from(part(16)?);
        match (self.runs.last_mut(), Timeline(part(0)?)) {
            (Some((last, run)), timeline) if *last == timeline && run.start == number + 1 => run.start = number,
            (_, timeline) => self.runs.push((timeline, number..number + 1)),
        }
        Some(())
    }

    pub fn number(&self, lsn: Lsn) -> u64 {
        lsn.0 / self.segment_size
    }

    pub fn start_of(&self, number: u64) -> Lsn {
        Lsn(number.saturating_mul(self.segment_size))
    }

    /// The switch point of an ancestor.
    pub fn end_of(&self, timeline: Timeline) -> Option<Lsn> {
        self.ancestors.iter().find(|(of, _)| *of == timeline).map(|(_, end)| *end)
    }

    /// The segment of a switch point is read from the later timeline.
    pub fn timeline_of(&self, number: u64) -> Timeline {
        let ancestor = self.ancestors.iter().find(|(_, end)| number < self.number(*end));
        ancestor.map_or(self.timeline, |(timeline, _)| *timeline)
    }

    pub fn name(&self, number: u64) -> String {
        segment_name(self.timeline_of(number), number, self.segment_size)
    }

    /// The parts of the runs that belong to this history, in order.
    pub fn own_runs(&self) -> Vec<Range<u64>> {
        let ends = self.ancestors.iter().map(|(timeline, end)| (*timeline, self.number(*end)));
        let (mut own, mut start) = (Vec::new(), 0);
        for (timeline, end) in ends.chain([(self.timeline, u64::MAX)]) {
            let runs = self.runs.iter().filter(|(of, _)| *of == timeline);
            own.extend(runs.map(|(_, run)| run.start.max(start)..run.end.min(end)).filter(|run| !run.is_empty()));
            start = end;
        }
        own.sort_by_key(|run| run.start);
        own
    }

    /// The segments of any history, from `first` to `last` in the order of their names, that `other` lacks.
    pub fn lacking_in(&self, other: &Self, first: Segment, last: Segment) -> Vec<(Timeline, Range<u64>)> {
        let mut lacking = Vec::new();
        for (timeline, run) in self.runs.iter().filter(|(timeline, _)| (first.0..=last.0).contains(timeline)) {
            let mut start = if *timeline == first.0 { run.start.max(first.1) } else { run.start };
            let end = if *timeline == last.0 { run.end.min(last.1.saturating_add(1)) } else { run.end };
            for (_, present) in other.runs.iter().filter(|(of, _)| of == timeline) {
                lacking.push((*timeline, start..present.start.min(end)));
                start = start.max(present.end);
            }
            lacking.push((*timeline, start..end));
        }
        lacking.retain(|(_, run)| !run.is_empty());
        lacking
    }

    /// The last segment before the first hole in both archives together, unless that hole is before `from`.
    pub fn before_hole(&self, other: &Self, from: Segment) -> Option<Segment> {
        let mut runs: Vec<_> = self.runs.iter().chain(&other.runs).collect();
        runs.sort_by_key(|(timeline, run)| (*timeline, run.start));
        let mut last: Option<Segment> = None;
        for (timeline, run) in runs {
            if let Some(last) = last.filter(|last| run.start > last.1 + 1 && *last >= from) {
                return Some(last);
            }
            last = last.max(Some((*timeline, run.end.saturating_sub(1))));
        }
        None
    }

    /// The backups that can be restored on this history, and their windows. Each ends at the time of its last backup.
    pub fn windows(&self, mut backups: Vec<Backup>) -> (Vec<Backup>, Vec<Window>) {
        let (runs, mut windows) = (self.own_runs(), Vec::<Window>::new());
        backups.sort_by_key(|backup| backup.stop_lsn);
        backups.retain(|backup| {
            let is_ancestor = self.ancestors.iter().any(|(of, end)| *of == backup.timeline && backup.stop_lsn <= *end);
            let first = self.number(backup.start_lsn);
            let end = runs.iter().fold(first, |next, run| if run.contains(&next) { run.end } else { next });
            let to_lsn = self.start_of(end);
            let is_usable = (is_ancestor || backup.timeline == self.timeline) && to_lsn >= backup.stop_lsn;
            if is_usable && windows.last().is_none_or(|window| window.to_lsn != to_lsn) {
                let missing = runs.iter().any(|run| run.start > end).then(|| self.name(end));
                let from = backup.ended_at;
                windows.push(Window { from, to: from, from_lsn: backup.stop_lsn, to_lsn, missing });
            }
            windows.last_mut().filter(|_| is_usable).into_iter().for_each(|it| it.to = it.to.max(backup.ended_at));
            is_usable
        });
        (backups, windows)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SIZE: u64 = 16 << 20;

    fn backup(timeline: u32, segment: u64) -> Backup {
        let (start_lsn, stop_lsn) = (Lsn(segment * SIZE + 40), Lsn(segment * SIZE + 256));
        Backup { timeline: Timeline(timeline), start_lsn, stop_lsn, ..Backup::default() }
    }

    /// Timeline 3 has left timeline 1 in segment 0x100.
    fn windows(segments: &[(u32, u64)], backups: Vec<Backup>) -> (usize, Vec<(u64, Option<String>)>) {
        let ancestors = vec![(Timeline(1), Lsn(0x100 * SIZE + 80))];
        let mut archive = Archive { segment_size: SIZE, timeline: Timeline(3), ancestors, runs: Vec::new() };
        for (timeline, number) in segments.iter().rev() {
            archive.add(&format!("x/{}-0a.zst", segment_name(Timeline(*timeline), *number, SIZE))).unwrap();
        }
        for rest in [".partial-0a.zst", "-0a.zst.pgbackrest.tmp", ".00000028.backup"] {
            assert_eq!(archive.add(&format!("x/0000000100000000000000FF{rest}")), None);
        }
        let (usable, windows) = archive.windows(backups);
        (usable.len(), windows.into_iter().map(|it| (it.to_lsn.0 / SIZE, it.missing)).collect())
    }

    #[test]
    fn a_window_follows_the_history_and_skips_an_abandoned_branch() {
        let segments = [(1, 0xFE), (1, 0xFF), (1, 0x100), (1, 0x101), (1, 0x105), (2, 0x106), (3, 0x100), (3, 0x101)];
        let backups = vec![backup(1, 0xFE), backup(1, 0x101), backup(2, 0x106), backup(3, 0x101)];
        assert_eq!(windows(&segments, backups), (2, vec![(0x102, None)]));
    }

    #[test]
    fn a_missing_segment_ends_a_window() {
        let (segments, missing) = ([(1, 0xFE), (3, 0x100), (3, 0x101)], Some("0000000100000000000000FF".to_owned()));
        let backups = vec![backup(1, 0xFE), backup(1, 0xFF), backup(3, 0x101)];
        assert_eq!(windows(&segments, backups), (2, vec![(0xFF, missing), (0x102, None)]));
    }

    #[test]
    fn a_copy_lacks_the_holes_and_the_end_within_the_bounds() {
        let runs =
            |all: &[(u32, Range<u64>)]| all.iter().map(|(of, run)| (Timeline(*of), run.clone())).collect::<Vec<_>>();
        let archive = |all| Archive { runs: runs(all), ..Archive::new(SIZE, Timeline(1), "") };
        let source = archive(&[(1, 0..9), (2, 3..20), (2, 22..30), (3, 25..40), (4, 39..41)]);
        let copy = archive(&[(2, 5..8), (2, 10..23), (3, 45..50)]);
        let lacking = source.lacking_in(&copy, (Timeline(2), 4), (Timeline(3), 30));
        assert_eq!(lacking, runs(&[(2, 4..5), (2, 8..10), (2, 23..30), (3, 25..31)]));
    }

    #[test]
    fn a_hole_is_where_neither_archive_has_a_segment() {
        let archive = |all: &[(u32, Range<u64>)]| Archive {
            runs: all.iter().map(|(of, run)| (Timeline(*of), run.clone())).collect(),
            ..Archive::new(SIZE, Timeline(1), "")
        };
        let source = archive(&[(1, 2..4), (1, 6..9), (1, 10..20), (2, 15..17), (3, 18..19)]);
        let hole = |from| source.before_hole(&archive(&[(1, 0..7)]), (Timeline(1), from)).map(|it| (it.0.0, it.1));
        assert_eq!([0, 8, 9].map(hole), [Some((1, 8)), Some((1, 8)), Some((2, 16))]);
        assert_eq!(archive(&[(1, 0..9), (2, 5..7), (3, 7..8)]).before_hole(&archive(&[]), (Timeline(1), 0)), None);
    }

    #[test]
    fn a_history_that_goes_back_ends_its_earlier_timelines_there() {
        let ends: Vec<u64> =
            ancestors("1\t0/1\tx\n2\t0/7\tx\n3\t0/4\tx\n4\t0/5\tx\n").iter().map(|it| it.1.0).collect();
        assert_eq!(ends, [1, 4, 4, 5]);
    }

    #[test]
    fn the_segment_size_follows_from_the_backups() {
        assert_eq!(infer_segment_size(&[(backup(1, 8), "000000010000000000000002".to_owned())]), 64 << 20);
    }
}
