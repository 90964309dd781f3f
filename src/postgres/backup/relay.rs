//! Copies WAL from the first repository to another one, or to a kept backup. `archive_command` knows only the first, so
//! nothing here can delay a commit or fill the primary's disk.
//!
//! Only the leader may write to a repository in this way: pgBackRest's temporary files have the same name on all hosts.

use super::archive::{Archive, Segment, segment_name};
use super::pgbackrest::Repository;
use super::survey::Contents;
use super::target::local_history;
use super::{failure, on_disk, reader};
use crate::cluster::backup::WalPoint;
use crate::postgres::PgError;
use crate::postgres::data_dir::history;
use crate::postgres::process::program::pause;
use crate::postgres::process::task_activity::Activity;
use crate::postgres::upgrade::layout::{entries, remove};
use crate::types::Timeline;
use std::collections::VecDeque;
use std::ops::Range;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

const POLL: Duration = Duration::from_millis(250);
/// How long a backup or a verification waits for its WAL while none arrives.
pub(super) const PATIENCE: Duration = Duration::from_mins(2);

pub struct Relay<'a> {
    from: Contents<'a>,
    to: Contents<'a>,
    data_dir: PathBuf,
    size: u64,
    /// The first segments of the oldest and of the newest backup.
    backups: (Segment, Segment),
    /// The next listing covers these segments.
    first: Segment,
    last: Segment,
    pending: VecDeque<(Timeline, Range<u64>)>,
    /// The timeline of the last segment that this has copied.
    timeline: Option<Timeline>,
    hole: Option<Segment>,
    has_news: bool,
}

/// The first segment of each backup.
fn starts<'a>(contents: &'a Contents<'_>) -> impl Iterator<Item = Segment> + 'a {
    let size = contents.segment_size();
    contents.backups().map(move |backup| (backup.timeline, backup.start_lsn.0 / size))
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
        let Some(backups) = starts(&to).min().zip(starts(&to).max()) else { return Ok(None) };
        let (from, size) = (Contents::read(from, Some(system_id)).await?, to.segment_size());
        let mut relay = Self {
            from,
            to,
            data_dir,
            size,
            backups,
            first: backups.0,
            last: (end.timeline, end.lsn.0 / size),
            pending: VecDeque::new(),
            timeline: None,
            hole: None,
            has_news: false,
        };
        relay.copy_histories().await?;
        Ok(Some(relay))
    }

    fn name(&self, (timeline, number): Segment) -> String {
        segment_name(timeline, number, self.size)
    }

    async fn copy_histories(&mut self) -> Result<(), PgError> {
        let lacking = self.from.timelines.difference(&self.to.timelines);
        let lacking: Vec<_> = lacking.filter(|it| (self.backups.0.0..=self.last.0).contains(it)).copied().collect();
        for timeline in lacking {
            if self.copy(&history::file_name(timeline)).await? {
                self.to.timelines.insert(timeline);
                self.has_news = true;
            }
        }
        Ok(())
    }

    /// No restore reaches the segments of a timeline without its history file. The first repository may have got that
    /// only after the last look, or have lost it.
    async fn precede_with_history(&mut self, timeline: Timeline) -> Result<(), PgError> {
        let is_lacking = |relay: &Self| timeline > relay.backups.0.0 && !relay.to.timelines.contains(&timeline);
        if is_lacking(self) {
            self.from = Contents::read(self.from.repository, Some(&self.to.stanza.system_id)).await?;
            self.copy_histories().await?;
        }
        let is_real = |text: String| !history::is_placeholder(text.as_bytes());
        if is_lacking(self) && local_history(&self.data_dir, timeline).is_some_and(is_real) {
            let name = history::file_name(timeline);
            self.push(&name, &self.data_dir.join("pg_wal").join(&name)).await?;
            self.to.timelines.insert(timeline);
        }
        Ok(())
    }

    /// Finds the segments that have reached the first repository since the last listing.
    pub async fn list(&mut self, activity: &Activity) -> Result<(), PgError> {
        let (empty, oldest) = (Archive::new(self.size, self.last.0, ""), self.name(self.first));
        let from = self.from.list(empty.clone(), &oldest, activity).await?;
        let to = self.to.list(empty, &oldest, activity).await?;
        self.pending = from.lacking_in(&to, self.first, self.last).into();
        // Parallel archiving fills a hole later. One before the newest backup no longer needs to be watched.
        self.hole = from.before_hole(&to, self.first.max(self.backups.1)).filter(|hole| *hole < self.last);
        let ends = from.runs.iter().map(|(timeline, run)| (*timeline, run.end.saturating_sub(1)));
        self.first = self.hole.unwrap_or_else(|| ends.filter(|end| *end <= self.last).fold(self.first, Segment::max));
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
        if self.timeline.replace(timeline) != Some(timeline) {
            self.precede_with_history(timeline).await?;
            self.has_news = true;
        }
        let is_copied = self.copy(&self.name(segment)).await?;
        self.has_news |= !is_copied;
        Ok(true)
    }

    /// The segment before the first one that neither repository had at the last listing, although later ones exist.
    #[must_use]
    pub fn hole(&self) -> Option<(Timeline, u64)> {
        self.hole
    }

    /// Whether the copy since the last call can have opened or closed a gap, other than at [`Self::hole`].
    pub fn take_news(&mut self) -> bool {
        std::mem::take(&mut self.has_news)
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
            Ok(()) => self.push(name, &path).await.map(|()| true),
            Err(PgError::Program(reason)) => {
                tracing::warn!("{name} cannot be copied from {} to {}: {reason}", from.place, to.place);
                Ok(false)
            }
            Err(other) => Err(other),
        };
        on_disk("remove the fetched WAL", move || remove(&dir)).await.and(result)
    }

    /// A former leader whose host was frozen can still have the temporary file open. pgBackRest would use the same file,
    /// and that writer would later damage the finished one. After this removal it writes to a file without a name.
    async fn push(&self, name: &str, file: &Path) -> Result<(), PgError> {
        if let Some(root) = self.to.repository.directory() {
            let below = name.get(..16).filter(|_| !name.ends_with(".history")).unwrap_or_default();
            let (dir, name) = (root.join(&self.to.stanza.archive).join(below), name.to_owned());
            let clear = move || {
                let is_left = |file: &str| file.starts_with(&name) && file.ends_with(".tmp");
                let left = entries(&dir).unwrap_or_default().into_iter();
                left.filter(|it| is_left(&it.file_name().to_string_lossy())).try_for_each(|it| remove(&it.path()))
            };
            on_disk("remove an unfinished file from the repository", clear).await?;
        }
        self.to.repository.push(file).await
    }
}

/// Waits until `to` has the WAL that `first` has now, from its newest backup up to this timeline, for as long as it gets
/// other segments. It succeeds if `first` cannot be read.
pub(super) async fn await_copy(
    (first, to): (&Repository, &Repository),
    timeline: Timeline,
    patience: Duration,
    activity: &Activity,
) -> Result<(), PgError> {
    let (to, clock) = (Contents::read(to, None).await?, activity.clock());
    let (Some(start), size) = (starts(&to).max(), to.segment_size()) else { return Ok(()) };
    let (empty, oldest) = (Archive::new(size, timeline, ""), segment_name(start.0, start.1, size));
    let listing =
        async { Contents::read(first, Some(&to.stanza.system_id)).await?.list(empty.clone(), &oldest, activity).await };
    let wanted = match listing.await {
        Err(PgError::Program(_)) => return Ok(()),
        other => other?,
    };
    let (mut seen, mut changed_at) = (Vec::new(), clock.mono());
    loop {
        let lacking = wanted.lacking_in(&to.list(empty.clone(), &oldest, activity).await?, start, (timeline, u64::MAX));
        let Some(name) = lacking.first().map(|(of, run)| segment_name(*of, run.start, size)) else { return Ok(()) };
        activity.begin(&format!("waiting for the WAL from {name}"));
        if lacking != seen {
            (seen, changed_at) = (lacking, clock.mono());
        }
        if clock.mono().since(changed_at) >= patience {
            return failure(format!(
                "the segment {name} has not reached {}; see patronictl doctor",
                to.repository.place
            ));
        }
        pause(POLL, &first.cancel).await?;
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
    let size = contents.segment_size();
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
