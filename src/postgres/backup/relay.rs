//! Copies WAL from the first repository to another one, or to a kept backup. `archive_command` knows only the first, so
//! nothing here can delay a commit or fill the primary's disk.
//!
//! Only the leader may write to a repository in this way: pgBackRest's temporary files have the same name on all hosts.

use super::archive::{Archive, Segment, segment_name, segment_size};
use super::pgbackrest::Repository;
use super::survey::Contents;
use super::{failure, on_disk, reader};
use crate::cluster::backup::{Copied, WalPoint};
use crate::postgres::PgError;
use crate::postgres::data_dir::history;
use crate::postgres::process::program::pause;
use crate::postgres::process::task_activity::Activity;
use crate::postgres::upgrade::layout::remove;
use crate::types::{Lsn, Timeline};
use std::collections::VecDeque;
use std::ops::Range;
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;
use std::time::Duration;

const POLL: Duration = Duration::from_millis(250);
/// How long a backup or a verification waits for its WAL while none arrives.
pub(super) const PATIENCE: Duration = Duration::from_mins(2);

pub struct Relay<'a> {
    from: Contents<'a>,
    to: Contents<'a>,
    data_dir: PathBuf,
    size: u64,
    /// The next listing covers these segments.
    first: Segment,
    last: Segment,
    pending: VecDeque<(Timeline, Range<u64>)>,
    /// The last segment that this has copied.
    copied: Option<Segment>,
    /// The segment that would continue the copy without a hole.
    expected: Option<Segment>,
    has_jumped: bool,
}

impl<'a> Relay<'a> {
    /// Prepares to copy the WAL from the start of the oldest backup in `to` up to `end`, and copies the history files.
    /// `None`: `to` has no backup that needs WAL.
    pub async fn new(
        (from, to): (&'a Repository, &'a Repository),
        (system_id, data_dir): (&str, PathBuf),
        end: WalPoint,
    ) -> Result<Option<Self>, PgError> {
        let to = Contents::read(to, Some(system_id)).await?;
        let size = segment_size(&to.stanza.backups);
        let Some(first) = to.backups().map(|it| (it.timeline, it.start_lsn.0 / size)).min() else { return Ok(None) };
        let (from, last) = (Contents::read(from, Some(system_id)).await?, (end.timeline, end.lsn.0 / size));
        let relay = Self {
            from,
            to,
            data_dir,
            size,
            first,
            last,
            pending: VecDeque::new(),
            copied: None,
            expected: None,
            has_jumped: false,
        };
        let lacking = relay.from.timelines.difference(&relay.to.timelines);
        for timeline in lacking.filter(|it| (first.0..=last.0).contains(it)) {
            relay.copy(&history::file_name(*timeline)).await?;
        }
        Ok(Some(relay))
    }

    fn name(&self, (timeline, number): Segment) -> String {
        segment_name(timeline, number, self.size)
    }

    /// Finds the segments that have reached the first repository since the last listing.
    pub async fn list(&mut self, activity: &Activity) -> Result<(), PgError> {
        let (empty, oldest) = (Archive::new(self.size, self.last.0, ""), self.name(self.first));
        let from = self.from.list(empty.clone(), &oldest, activity).await?;
        let to = self.to.list(empty, &oldest, activity).await?;
        self.pending = from.lacking_in(&to, self.first, self.last).into();
        let ends = from.runs.iter().map(|(timeline, run)| (*timeline, run.end.saturating_sub(1)));
        self.first = ends.filter(|end| *end <= self.last).fold(self.first, Segment::max);
        Ok(())
    }

    /// Copies the oldest segment of the last listing, so that no hole appears meanwhile. `false`: none is left.
    pub async fn copy_next(&mut self) -> Result<bool, PgError> {
        let Some((timeline, mut run)) = self.pending.pop_front() else { return Ok(false) };
        let segment = (timeline, run.start);
        run.start += 1;
        if !run.is_empty() {
            self.pending.push_front((timeline, run));
        }
        if self.copy(&self.name(segment)).await? {
            self.has_jumped |= self.expected.replace((timeline, segment.1 + 1)) != Some(segment);
            self.copied = Some(segment);
        }
        Ok(true)
    }

    /// Whether a segment since the last call did not follow the one before it. It may have opened or closed a gap.
    pub fn take_jump(&mut self) -> bool {
        std::mem::take(&mut self.has_jumped)
    }

    /// How far the copy has got since the last call.
    pub async fn take_progress(&mut self) -> Result<Option<Copied>, PgError> {
        let Some(segment) = self.copied.take() else { return Ok(None) };
        let at = self.from.repository.archived_at(&self.from.stanza.archive, &self.name(segment)).await?;
        Ok(at.map(|at| Copied { lsn: Lsn((segment.1 + 1).saturating_mul(self.size)), at }))
    }

    /// `false`: the file is damaged or has expired. The hole then ends a restore window, and causes a new backup.
    async fn copy(&self, name: &str) -> Result<bool, PgError> {
        let (from, to) = (self.from.repository, self.to.repository);
        let dir = to.config_file.with_file_name(if to.kept.is_some() { "wal-kept" } else { "wal" });
        let (path, made) = (dir.join(name), dir.clone());
        let make = move || remove(&made).and_then(|()| std::fs::DirBuilder::new().mode(0o700).create(&made));
        on_disk("make a directory for WAL", make).await?;
        let fetch = async || match name.ends_with(".history") {
            true => from.fetch_segment(name, &path, &self.data_dir).await,
            false => reader::fetch((from, self.size, &self.data_dir), name, path.clone()).await,
        };
        let mut fetched = fetch().await;
        if fetched.is_err() {
            // An outage of the repository is no damage.
            Contents::read(from, None).await?;
            fetched = fetch().await;
        }
        let result = match fetched {
            Ok(()) => to.push(&path).await.map(|()| true),
            Err(PgError::Program(reason)) => {
                tracing::warn!("{name} cannot be copied from {} to {}: {reason}", from.place, to.place);
                Ok(false)
            }
            Err(other) => Err(other),
        };
        on_disk("remove the fetched WAL", move || remove(&dir)).await.and(result)
    }
}

/// Waits until a repository has the segment with this position, for as long as it gets other segments.
pub async fn await_wal(
    repository: &Repository,
    point: WalPoint,
    patience: Duration,
    activity: &Activity,
) -> Result<(), PgError> {
    let (contents, clock) = (Contents::read(repository, None).await?, activity.clock());
    let size = segment_size(&contents.stanza.backups);
    let (number, empty) = (point.lsn.0 / size, Archive::new(size, point.timeline, ""));
    let (name, mut seen, mut changed_at) = (segment_name(point.timeline, number, size), Vec::new(), clock.mono());
    // Only a longer wait needs the whole listing, which shows whether earlier segments arrive.
    let mut oldest = name.as_str();
    loop {
        let runs = contents.list(empty.clone(), oldest, activity).await?.runs;
        if runs.iter().any(|(timeline, run)| *timeline == point.timeline && run.contains(&number)) {
            return Ok(());
        }
        activity.begin(&format!("waiting for the WAL up to {name}"));
        if runs != seen {
            (seen, changed_at) = (runs, clock.mono());
        }
        let idle = clock.mono().since(changed_at);
        if idle >= patience {
            return failure(format!("the segment {name} has not reached {}; see patronictl doctor", repository.place));
        }
        if idle >= patience / 2 {
            oldest = "";
        }
        pause(if oldest.is_empty() { patience / 10 } else { POLL }, &repository.cancel).await?;
    }
}
