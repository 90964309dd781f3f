//! Finds the discarded transactions whose outcome pg_rewind would leave in the data files.
//!
//! A reader marks a row with the outcome of its transaction, and a standby writes no WAL for these hint bits. pg_rewind
//! and the recovery after it replace only the pages that have WAL since the last common checkpoint. So if a transaction
//! has changed a page before that checkpoint, and a standby has replayed its commit after the fork, the rewound page can
//! still show that commit. A primary is not affected, because it logs a page before it sets a hint bit.

use super::archive::restore_segment;
use super::own_wal;
use crate::cluster::ControlData;
use crate::postgres::data_dir::{history, waldump};
use crate::postgres::instance::Instance;
use crate::postgres::process::program::Program;
use crate::postgres::{Cancel, LeaderPoint, PgError};
use crate::types::{Lsn, Timeline};
use parking_lot::Mutex;
use std::ops::Range;
use std::sync::Arc;

const DEFAULT_SEGMENT_SIZE: u64 = 16 << 20;
const PAGE_SIZE: u64 = 8192;
const PAGE_HEADER: u64 = 24;
const SEGMENT_HEADER: u64 = 40;

/// The WAL of the stopped server.
struct LocalWal<'a> {
    instance: &'a Instance,
    timeline: Timeline,
    ancestors: Vec<(Timeline, Lsn)>,
    segment_size: u64,
    restore_command: Option<&'a str>,
    cancel: &'a Cancel,
}

/// Such a transaction, if there is one. Fails if the WAL that pg_rewind needs cannot be read.
pub(super) async fn find_transaction(
    instance: &Instance,
    control: &ControlData,
    leader: &LeaderPoint,
    restore_command: Option<&str>,
    cancel: &Cancel,
) -> Result<Option<u32>, PgError> {
    let timeline = own_wal::timeline(control);
    let ancestors: Vec<_> = history::read(instance, timeline)?.lines.iter().map(|it| (it.timeline, it.lsn)).collect();
    // A standby sets no hint bit for a commit after its minimum recovery point.
    let end = if own_wal::is_standby(control) { control.min_recovery_lsn } else { control.checkpoint_lsn };
    // Without a common timeline, pg_rewind refuses the data directory.
    let Some((fork_timeline, fork)) = find_fork(&ancestors, (timeline, end), leader) else { return Ok(None) };
    let written = own_wal::written_until(&instance.data_dir(), control).filter(|_| fork_timeline == timeline);
    let segment_size = control.segment_size().unwrap_or(DEFAULT_SEGMENT_SIZE);
    let wal = LocalWal { instance, timeline, ancestors, segment_size, restore_command, cancel };
    let replayed = fork.max(written.unwrap_or_default())..wal.readable_end(end);
    if replayed.is_empty() {
        return Ok(None);
    }
    let older = |oldest: Option<u32>, line: &str| match (oldest, ended_transaction(line)) {
        (Some(oldest), Some(xid)) if precedes(xid, oldest) => Some(xid),
        (oldest, xid) => oldest.or(xid),
    };
    let (oldest, error) = wal.scan(replayed, "Transaction", older).await?;
    if let Some(error) = error {
        return Err(PgError::Program(error));
    }
    let Some(oldest) = oldest else { return Ok(None) };
    Ok(precedes(oldest, wal.next_xid_at_last_checkpoint(fork).await?).then_some(oldest))
}

/// The last position that both histories have.
fn find_fork(ancestors: &[(Timeline, Lsn)], end: (Timeline, Lsn), leader: &LeaderPoint) -> Option<(Timeline, Lsn)> {
    let own = ancestors.iter().copied().chain([end]);
    let theirs = leader.history.iter().copied().chain([(leader.timeline, Lsn(u64::MAX))]);
    let mut common = None;
    for ((timeline, own_end), (_, their_end)) in own.zip(theirs).take_while(|(own, theirs)| own.0 == theirs.0) {
        common = Some((timeline, own_end.min(their_end)));
        if own_end != their_end {
            break;
        }
    }
    common
}

fn precedes(xid: u32, other: u32) -> bool {
    xid.wrapping_sub(other).cast_signed() < 0
}

/// The transaction whose outcome this record decides. Any other one that was open at the fork is aborted in both histories.
fn ended_transaction(line: &str) -> Option<u32> {
    let (header, description) = line.split_once("desc: ")?;
    let description = description.get(..30).unwrap_or(description).to_lowercase().replace('_', " ");
    let prepared = ["commit prepared ", "abort prepared "].iter().find_map(|kind| description.strip_prefix(kind));
    match prepared {
        Some(rest) => rest.split(':').next()?.parse().ok(),
        None if description.starts_with("commit") => header.split_once("tx:")?.1.split(',').next()?.trim().parse().ok(),
        None => None,
    }
}

/// The first transaction that began after this record, if it is a checkpoint.
fn next_xid(line: &str) -> Option<u32> {
    let description = line.split_once("desc: ")?.1;
    if !description.to_lowercase().starts_with("checkpoint") {
        return None;
    }
    let with_epoch = description.split_once("; xid ")?.1.split(';').next()?;
    with_epoch.rsplit([':', '/']).next()?.parse().ok()
}

impl LocalWal<'_> {
    /// WAL can be read only forwards, so this tries one segment after the other.
    async fn next_xid_at_last_checkpoint(&self, before: Lsn) -> Result<u32, PgError> {
        for number in (0..before.0.div_ceil(self.segment_size)).rev() {
            // A record can continue in the next segment.
            let range = Lsn(number * self.segment_size)..before.min(Lsn((number + 2) * self.segment_size));
            // pg_waldump fails if no record begins in the range. For damaged WAL, pg_rewind fails too.
            if let (Some(xid), _) = self.scan(range, "XLOG", |last, line| next_xid(line).or(last)).await? {
                return Ok(xid);
            }
        }
        Err(PgError::Program(format!("there is no checkpoint before {before}")))
    }

    /// Folds the records of one resource manager. Also returns the error of pg_waldump, if any.
    async fn scan(
        &self,
        range: Range<Lsn>,
        manager: &str,
        fold: fn(Option<u32>, &str) -> Option<u32>,
    ) -> Result<(Option<u32>, Option<String>), PgError> {
        // pg_waldump reads the files of one timeline only, so it gets links with such names.
        let failed = |error: std::io::Error| PgError::File(format!("could not link the WAL: {error}"));
        let links = crate::sys::temporary::private_directory().map_err(failed)?;
        let wal_dir = std::path::absolute(self.instance.wal_dir()).map_err(failed)?;
        for number in range.start.0 / self.segment_size..range.end.0.div_ceil(self.segment_size) {
            let link = links.path().join(self.name(self.timeline, number));
            std::os::unix::fs::symlink(wal_dir.join(self.require(number).await?), link).map_err(failed)?;
        }
        let result = Arc::new(Mutex::new(None));
        let shared = Arc::clone(&result);
        let program = Program::of_server(self.instance, waldump::name(self.instance)).env("LC_ALL", "C").keep_output();
        let program = program.arg("-p").arg(links.path()).args(["-t", &self.timeline.to_string(), "-r", manager]);
        let program = program.args(["-s", &range.start.to_string(), "-e", &self.readable_end(range.end).to_string()]);
        let program = program.read_lines(move |line| {
            let mut value = shared.lock();
            *value = fold(*value, line);
        });
        // A program that cannot be run proves nothing about the data directory.
        let finished = program.run(self.cancel).await.map_err(|error| match error {
            PgError::Program(reason) => PgError::File(reason),
            other => other,
        })?;
        let value = *result.lock();
        Ok((value, (!finished.success()).then(|| finished.stderr.trim().to_owned())))
    }

    /// pg_waldump takes the bytes after a page header for a record, even if its range ends there.
    fn readable_end(&self, end: Lsn) -> Lsn {
        let header = if end.0 % self.segment_size < PAGE_SIZE { SEGMENT_HEADER } else { PAGE_HEADER };
        if end.0 % PAGE_SIZE == header { Lsn(end.0 - header) } else { end }
    }

    fn name(&self, timeline: Timeline, number: u64) -> String {
        let per_file = ((1 << 32) / self.segment_size).max(1);
        format!("{:08X}{:08X}{:08X}", timeline.0, number / per_file, number % per_file)
    }

    /// The name of this segment in the WAL directory. The segment of a switch point is that of the later timeline.
    async fn require(&self, number: u64) -> Result<String, PgError> {
        let ancestor = self.ancestors.iter().find(|(_, end)| number < end.0 / self.segment_size);
        let name = self.name(ancestor.map_or(self.timeline, |(timeline, _)| *timeline), number);
        let path = self.instance.wal_dir().join(&name);
        if let Some(command) = self.restore_command
            && !path.exists()
        {
            restore_segment(self.instance, command, &name, self.cancel).await?;
        }
        if path.exists() { Ok(name) } else { Err(PgError::Program(format!("the WAL segment {name} is missing"))) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(xid: u32, description: &str) -> String {
        format!("rmgr: X len (rec/tot): 34/ 34, tx: {xid:10}, lsn: 0/03000028, prev 0/02000110, desc: {description}")
    }

    #[test]
    fn commits_and_the_ends_of_prepared_transactions_decide_an_outcome() {
        for (xid, description, expected) in [
            (735, "COMMIT 2030-01-01 00:00:00.000000 UTC; rels: base/5/16390; subxacts: 736", Some(735)),
            (0, "COMMIT_PREPARED 4294967290: 2030-01-01 00:00:00.000000 UTC", Some(4_294_967_290)),
            (0, "ABORT_PREPARED 740: 2030-01-01 00:00:00.000000 UTC", Some(740)),
            (735, "commit: 2030-01-01 00:00:00.000000 UTC", Some(735)),
            (735, "ABORT 2030-01-01 00:00:00.000000 UTC", None),
            (735, "PREPARE gid desc: COMMIT", None),
        ] {
            assert_eq!(ended_transaction(&record(xid, description)), expected, "{description}");
        }
        assert!(precedes(735, 736) && !precedes(736, 736) && precedes(4_294_967_290, 5));
    }

    #[test]
    fn a_checkpoint_names_the_next_transaction() {
        let online = "CHECKPOINT_ONLINE redo 0/3000028; tli 1; prev tli 1; fpw true; xid 2:736; oldest xid 727 in DB 1";
        assert_eq!(next_xid(&record(0, online)), Some(736));
        assert_eq!(next_xid(&record(0, "CHECKPOINT_REDO wal_level replica")), None);
        assert_eq!(next_xid(&record(0, "RESTORE_POINT ; xid 0:1;")), None);
    }
}
