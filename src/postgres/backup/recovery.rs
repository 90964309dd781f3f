//! Restores backups into a directory, reads the archived WAL, and replays it there.

use super::activity::Activity;
use super::archive::segment_name;
use super::pgbackrest::Repository;
use super::scratch::{self, Ending, Installation, Launch, RESERVE, Scratch};
use super::survey::Survey;
use super::work_directory::{self, tablespaces};
use super::{failure, on_disk, wal};
use crate::cluster::backup::{Backup, Point};
use crate::postgres::PgError;
use crate::postgres::upgrade::layout::remove;
use crate::types::{Lsn, Timeline};
use std::collections::BTreeMap;
use std::ops::Range;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};

/// Segments for one run of `pg_waldump`.
const BATCH: u64 = 8;

/// Where the tablespaces of a backup go.
pub(super) enum Placement {
    Original,
    Below(PathBuf),
    /// Into a hidden directory of their location, from which a rename puts them in place.
    Beside,
}

pub(super) struct Recovery<'a> {
    pub repository: &'a Repository,
    pub installation: Installation,
    pub survey: Survey,
    pub dir: PathBuf,
    pub placement: Placement,
    /// The data directory of this host's member.
    pub live: Option<PathBuf>,
    pub activity: &'a Activity,
    pub unpacked: Option<Unpacked>,
}

pub(super) struct Unpacked {
    backup: Backup,
    has_run: bool,
    /// The creation of a tablespace that this host's member uses. Its replay would overwrite that member's files.
    barrier: Option<(Lsn, PathBuf)>,
}

impl Recovery<'_> {
    /// Makes the directory equal to this backup.
    pub async fn unpack(&mut self, backup: &Backup) -> Result<(), PgError> {
        if self.unpacked.as_ref().is_some_and(|it| it.backup == *backup && !it.has_run) {
            return Ok(());
        }
        scratch::end_leftovers(&self.dir, &self.installation.postgres).await;
        let (own, live) = (self.repository.tablespaces(&backup.label).await?, self.live.as_deref().map(tablespaces));
        let live = live.unwrap_or_default();
        let place = |(oid, location): (&String, &PathBuf)| match &self.placement {
            Placement::Original => (oid.clone(), location.clone()),
            Placement::Below(parent) => (oid.clone(), parent.join(oid)),
            Placement::Beside => (oid.clone(), work_directory::staged_in(live.get(oid).unwrap_or(location))),
        };
        let places: BTreeMap<String, PathBuf> = own.iter().map(place).collect();
        if !self.dir.join("base").exists() {
            self.require_space(backup, &places)?;
        }
        let (dir, kept) = (self.dir.clone(), places.clone());
        on_disk("prepare the directory", move || work_directory::clear_leftovers(&dir, &kept)).await?;
        let maps = places.iter().map(|(oid, path)| format!("--tablespace-map={oid}={}", path.display()));
        self.repository.run(self.repository.restore(backup, &self.dir, self.activity).args(maps)).await?;
        let limit = Timeline(self.survey.archive.timeline.0.saturating_add(1));
        self.survey.write_histories(self.dir.join("pg_wal"), limit).await?;
        let is_abandoned = self.survey.archive.runs.iter().any(|(timeline, _)| *timeline >= limit);
        let barrier = match live.keys().any(|oid| is_abandoned || !own.contains_key(oid)) {
            true => self.find_barrier(backup, &live).await?,
            false => None,
        };
        self.unpacked = Some(Unpacked { backup: backup.clone(), has_run: false, barrier });
        Ok(())
    }

    fn require_space(&self, backup: &Backup, places: &BTreeMap<String, PathBuf>) -> Result<(), PgError> {
        let device = |path: &PathBuf| path.ancestors().find_map(|it| it.metadata().ok()).map(|it| it.dev());
        let disks: BTreeMap<_, _> =
            places.values().chain([&self.dir]).map(|it| (device(it), scratch::free_bytes(it))).collect();
        let (free, needed) = (disks.into_values().flatten().sum::<u64>(), backup.size + backup.size / 10 + RESERVE);
        if free < needed {
            let (dir, needed, free) = (self.dir.display(), needed >> 20, free >> 20);
            return failure(format!(
                "{dir} needs {needed} MiB, but {free} MiB are free; free space, or use another host"
            ));
        }
        Ok(())
    }

    fn window_end(&self, backup: &Backup) -> Lsn {
        let mut ends = self.survey.catalog.windows.iter().map(|window| window.to_lsn);
        ends.find(|end| *end >= backup.stop_lsn).unwrap_or_default()
    }

    async fn find_barrier(
        &self,
        backup: &Backup,
        live: &BTreeMap<String, PathBuf>,
    ) -> Result<Option<(Lsn, PathBuf)>, PgError> {
        let location =
            |text: &str| Some(PathBuf::from(text.strip_prefix("CREATE ")?.split_once('"')?.1.strip_suffix('"')?));
        let created = self.scan(backup.start_lsn..self.window_end(backup), Some("Tablespace"), location).await?;
        let is_live = |path: &PathBuf| live.values().any(|it| it.canonicalize().ok() == path.canonicalize().ok());
        Ok(created.into_iter().find(|(_, path)| is_live(path)))
    }

    fn require_safe(&self, point: Point) -> Result<(), PgError> {
        match self.unpacked.as_ref().and_then(|unpacked| unpacked.barrier.as_ref()) {
            Some((barrier, location)) if point.lsn() >= *barrier && point != Point::Before(*barrier) => {
                failure(format!(
                    "the tablespace in {} was created at LSN {barrier}, between the backup and the target, and recovery would \
                 overwrite its files. Choose a target before that or after the next backup, or run patroni init \
                 --from-backup on another host",
                    location.display()
                ))
            }
            _ => Ok(()),
        }
    }

    /// The timeline that contains the point. PostgreSQL makes the target timeline the parent of the next one, so a later
    /// one would give a history that includes discarded WAL.
    async fn timeline_for(&self, point: Point) -> Result<Timeline, PgError> {
        let archive = &self.survey.archive;
        let Some((timeline, end)) = archive.ancestors.iter().find(|(_, end)| point.lsn() < *end) else {
            return Ok(archive.timeline);
        };
        let (last, wal_dir) = (archive.number(*end), self.dir.join("pg_wal"));
        let is_near = archive.number(point.lsn()) + 1 >= last;
        let is_archived = self.survey.catalog.windows.iter().any(|it| it.from_lsn <= point.lsn() && *end < it.to_lsn);
        if is_near && is_archived {
            // After a failover, the archive has the end of this timeline only in the first segment of the next.
            let name = segment_name(*timeline, last, archive.segment_size);
            let done = wal_dir.join(format!("archive_status/{name}.done"));
            on_disk("mark a segment as archived", move || crate::sys::durable::replace(&done, b"", 0o600)).await?;
            self.repository.fetch_segment(&archive.name(last), &wal_dir.join(name), &self.dir).await?;
        }
        Ok(*timeline)
    }

    /// Replays the unpacked backup up to this point. A later call can continue to a later point.
    pub async fn replay(&mut self, point: Point, ending: Ending) -> Result<Scratch, PgError> {
        self.require_safe(point)?;
        self.unpacked.iter_mut().for_each(|unpacked| unpacked.has_run = true);
        let (restore_command, timeline) = (self.repository.restore_command(&self.dir), self.timeline_for(point).await?);
        let launch =
            Launch { installation: &self.installation, dir: &self.dir, restore_command, timeline, point, ending };
        launch.run(self.activity, &self.repository.cancel).await
    }

    pub async fn stop(&self, server: Scratch) -> Result<(), PgError> {
        server.stop(self.activity, &self.repository.cancel).await
    }

    /// The records in this range for whose description `select` returns a value. A backup must have been unpacked.
    pub async fn scan<T: Send + 'static>(
        &self,
        range: Range<Lsn>,
        manager: Option<&str>,
        select: impl Fn(&str) -> Option<T> + Send + Sync + Clone + 'static,
    ) -> Result<Vec<(Lsn, T)>, PgError> {
        let (archive, dir) = (&self.survey.archive, self.dir.join("pg_wal/scan"));
        let (first, end) = (archive.number(range.start), range.end.0.div_ceil(archive.segment_size));
        let found = Arc::new(Mutex::new(BTreeMap::new()));
        let mut start = first;
        while start < end {
            self.activity.update(|| format!("searching the WAL: segment {} of {}", start - first + 1, end - first));
            let (stop, made) = (end.min(start + BATCH), dir.clone());
            on_disk("make a directory for WAL", move || remove(&made).and_then(|()| std::fs::create_dir(&made)))
                .await?;
            for number in start..stop {
                // pg_waldump reads files of one timeline only.
                let path = dir.join(segment_name(archive.timeline, number, archive.segment_size));
                self.repository.fetch_segment(&archive.name(number), &path, &self.dir).await?;
            }
            let (range, select, shared) = (range.clone(), select.clone(), Arc::clone(&found));
            let program = self.installation.program("pg_waldump").read_lines(move |line| {
                let record = wal::record(line).filter(|(lsn, _)| range.contains(lsn));
                let selected = record.and_then(|(lsn, description)| Some((lsn, select(description)?)));
                shared.lock().unwrap_or_else(PoisonError::into_inner).extend(selected);
            });
            let bounds = [format!("--start={}", archive.start_of(start)), format!("--end={}", archive.start_of(stop))];
            let program = program.arg("--path").arg(&dir).arg(format!("--timeline={}", archive.timeline)).args(bounds);
            let finished = program.args(manager.map(|it| format!("--rmgr={it}"))).run(&self.repository.cancel).await?;
            if !finished.success() {
                return failure(format!("the archived WAL cannot be read: {}", finished.stderr.trim()));
            }
            // The batches overlap, because a record can continue in the next segment.
            start = if stop == end { end } else { stop - 1 };
        }
        on_disk("remove the fetched WAL", move || remove(&dir)).await?;
        let found = std::mem::take(&mut *found.lock().unwrap_or_else(PoisonError::into_inner));
        Ok(found.into_iter().collect())
    }
}
