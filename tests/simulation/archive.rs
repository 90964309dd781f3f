//! The WAL archive, and what `restore_command` does with it. Like PostgreSQL, a standby without a WAL receiver follows
//! the newest timeline whose history file it gets.

use super::wal::{BranchId, Position};
use super::world::Inner;
use patroni::cluster::ArchiveAccess;
use patroni::types::{Lsn, Mono, Timeline};
use std::collections::BTreeMap;

/// The archive lags behind a primary by up to this many bytes.
const SEGMENT: u64 = 256 * 1024;

#[derive(Default)]
pub struct Archive {
    pub is_used: bool,
    /// Every `restore_command` hangs.
    pub is_down: bool,
    /// The members' `restore_command` is in an included file, where their agents cannot limit it.
    pub ignores_limits: bool,
    /// The end of the archived WAL of each timeline. The first branch of a number keeps it.
    timelines: BTreeMap<Timeline, Position>,
}

impl Archive {
    pub fn has(&self, timeline: Timeline) -> bool {
        self.timelines.contains_key(&timeline)
    }

    pub fn newest(&self) -> Timeline {
        self.timelines.keys().last().copied().unwrap_or_default()
    }
}

impl Inner {
    fn access(&self, node: usize) -> ArchiveAccess {
        match (self.archive.is_used, self.archive.ignores_limits) {
            (false, _) => ArchiveAccess::Closed,
            (true, true) => ArchiveAccess::Open,
            (true, false) => self.nodes[node].server.archive_access,
        }
    }

    /// Whether the startup process waits for `restore_command`, so that it neither starts to stream nor ends recovery.
    pub fn waits_for_archive(&self, node: usize) -> bool {
        self.archive.is_down && self.access(node) != ArchiveAccess::Closed
    }

    /// Whether a `restore_command` hangs now.
    pub fn is_fetching(&self, node: usize) -> bool {
        let Some(process) = &self.nodes[node].server.process else { return false };
        process.in_recovery && (!process.streaming || process.promote_at.is_some()) && self.waits_for_archive(node)
    }

    /// The archived end of the newest timeline that this standby can see.
    fn latest_visible(&self, node: usize) -> Option<Position> {
        let limit = match self.access(node) {
            _ if self.archive.is_down => return None,
            ArchiveAccess::Closed => return None,
            ArchiveAccess::UpTo(limit) => limit,
            ArchiveAccess::Open => Timeline(u32::MAX),
        };
        self.archive.timelines.range(..=limit).next_back().map(|(_, end)| *end)
    }

    /// A promotion takes a number above those that it sees in the archive.
    pub fn newest_visible(&self, node: usize) -> Timeline {
        self.latest_visible(node).map(|end| self.wal.timeline(end.branch)).unwrap_or_default()
    }

    pub(super) fn use_archive(&mut self, node: usize, now: Mono) {
        let server = &self.nodes[node].server;
        let (Some(process), Some(data)) = (&server.process, &server.data) else { return };
        if !self.archive.is_used || self.archive.is_down || !server.ready(now) {
            return;
        }
        if !process.in_recovery {
            let archived = self.archive.timelines.entry(self.wal.timeline(data.end.branch)).or_insert(data.end);
            if archived.branch == data.end.branch && data.end.lsn.ahead_of(archived.lsn) >= SEGMENT {
                *archived = data.end;
            }
        } else if !process.streaming && now >= process.replayed_at {
            self.recover_from_archive(node, data.replayed, now);
        }
    }

    /// Local WAL after `replayed` is dropped if the newest timeline forks before its end.
    pub(super) fn recover_from_archive(&mut self, node: usize, replayed: Lsn, now: Mono) {
        let Some((own, target)) = self.nodes[node].server.end().zip(self.latest_visible(node)) else { return };
        let timeline = self.wal.timeline(target.branch);
        let is_later = timeline > self.wal.timeline(own.branch) || target.branch == own.branch && target.lsn > own.lsn;
        if !is_later || !self.wal.contains(target, self.wal.along(own, replayed)) {
            return;
        }
        let is_foreign = self.is_foreign(target);
        let data = self.nodes[node].server.data.as_mut().unwrap();
        (data.end, data.newest_timeline) = (target, data.newest_timeline.max(timeline));
        data.replayed = data.replayed.min(target.lsn);
        if is_foreign {
            data.checkpoint_timeline = timeline;
        }
        if target.branch != own.branch {
            self.log(now, format!("{} follows the archive to {}", self.name(node), self.wal.show(target)));
        }
    }

    /// A test restore is promoted at this position, with archiving left on.
    pub fn archive_drill(&mut self, at: Position, now: Mono) {
        let branch = self.wal.fork(at, self.archive.newest());
        let end = Position { branch, lsn: Lsn(at.lsn.0 + 1024) };
        self.foreign_branches.push(branch);
        self.archive.timelines.insert(self.wal.timeline(branch), end);
        self.log(now, format!("a test restore is archived up to {}", self.wal.show(end)));
    }

    /// `archive_command` would fail forever on the history file of a number that the archive has.
    pub(super) fn check_archived_number(&mut self, branch: BranchId, now: Mono) {
        let timeline = self.wal.timeline(branch);
        if !self.archive.is_down && self.archive.timelines.contains_key(&timeline) {
            self.violate(now, format!("a promotion reuses timeline {timeline} of the archive"));
        }
    }
}
