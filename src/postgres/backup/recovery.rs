//! Restores backups into a directory, reads the archived WAL, and replays it there.

use super::archive::segment_name;
use super::pgbackrest::Repository;
use super::reader::Reader;
use super::scratch::{self, Ending, Installation, Launch, Scratch};
use super::survey::Survey;
use super::work_directory::{self, tablespaces};
use super::{failure, on_disk, space};
use crate::cluster::backup::{Backup, Point, Target};
use crate::postgres::PgError;
use crate::postgres::process::task_activity::Activity;
use crate::types::{Lsn, Timeline};
use std::collections::BTreeMap;
use std::path::PathBuf;

const WAL_PAGE: u64 = 8192;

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
    /// The operator has not chosen this host, so an estimate of the space is enough to give up.
    pub is_optional: bool,
    unpacked: Option<Unpacked>,
    /// The backups that could not be restored, with the reasons.
    pub failed: BTreeMap<String, String>,
}

struct Unpacked {
    backup: Backup,
    has_run: bool,
    /// The creation of a tablespace that this host's member uses. Its replay would overwrite that member's files.
    /// Unreadable WAL may contain one. The text is the error for a later target.
    barrier: Option<(Lsn, String)>,
}

impl<'a> Recovery<'a> {
    pub fn new(
        repository: &'a Repository,
        installation: Installation,
        survey: Survey,
        (dir, placement): (PathBuf, Placement),
        live: Option<PathBuf>,
        activity: &'a Activity,
    ) -> Self {
        Self {
            repository,
            installation,
            survey,
            dir,
            placement,
            live,
            activity,
            is_optional: false,
            unpacked: None,
            failed: BTreeMap::new(),
        }
    }

    /// Changes to another history, or to another choice of backups.
    pub fn follow(&mut self, survey: Survey) {
        (self.survey, self.unpacked) = (survey, None);
    }

    /// Makes the directory equal to the best backup that leads to `lsn` and can be restored.
    pub async fn unpack_for(&mut self, lsn: Lsn) -> Result<Backup, PgError> {
        let candidates: Vec<Backup> = self.survey.catalog.candidates(lsn).into_iter().cloned().collect();
        for backup in &candidates {
            if !self.failed.contains_key(&backup.label) && self.unpack(backup, false).await? {
                return Ok(backup.clone());
            }
        }
        match candidates.first().and_then(|best| self.failed.get(&best.label)) {
            Some(reason) => failure(reason),
            None => self.survey.outside(Target::Lsn(lsn)),
        }
    }

    /// Makes the directory equal to this backup. `is_present`: an earlier task has restored it, and no server has run since.
    pub async fn unpack_label(&mut self, label: &str, is_present: bool) -> Result<(), PgError> {
        let Some(backup) = self.survey.catalog.backups.iter().find(|it| it.label == label).cloned() else {
            return failure(format!("the backup {label} or its WAL is no longer in the repository"));
        };
        self.unpack(&backup, is_present).await?;
        self.failed.get(label).map_or(Ok(()), failure)
    }

    /// pgBackRest fetches WAL only for a data directory, and that of any backup serves.
    pub async fn prepare_reading(&mut self, lsn: Lsn) -> Result<(), PgError> {
        if self.unpacked.is_none() {
            self.unpack_for(lsn).await?;
        }
        Ok(())
    }

    /// What the operator must know about the choice of this backup.
    pub fn warnings(&self, used: &Backup, lsn: Lsn) -> Vec<String> {
        let (mut warnings, label): (Vec<String>, _) = (self.failed.values().cloned().collect(), &used.label);
        let is_skipped = |it: &&Backup| it.has_bad_pages && it.stop_lsn > used.stop_lsn;
        if used.has_bad_pages {
            warnings
                .push(format!("the backup {label} has pages with a wrong checksum, so the restored data is damaged"));
        } else if let Some(bad) = self.survey.catalog.candidates(lsn).into_iter().find(is_skipped) {
            warnings.push(format!("the backup {} has pages with a wrong checksum, so {label} is used", bad.label));
        }
        warnings
    }

    /// `false`: pgBackRest could not restore this backup.
    async fn unpack(&mut self, backup: &Backup, is_present: bool) -> Result<bool, PgError> {
        if self.unpacked.as_ref().is_some_and(|it| it.backup == *backup && !it.has_run) {
            return Ok(true);
        }
        self.unpacked = None;
        scratch::end_leftovers(&self.dir, &self.installation.postgres).await;
        let own = match self.repository.tablespaces(&backup.label).await {
            Ok(own) => own,
            Err(error) => return self.reject(backup, error).await,
        };
        let live = self.live.as_deref().map(tablespaces).unwrap_or_default();
        let place = |(oid, location): (&String, &PathBuf)| match &self.placement {
            Placement::Original => (oid.clone(), location.clone()),
            Placement::Below(parent) => (oid.clone(), parent.join(oid)),
            Placement::Beside => (oid.clone(), work_directory::staged_in(live.get(oid).unwrap_or(location))),
        };
        let places: BTreeMap<String, PathBuf> = own.iter().map(place).collect();
        if !self.dir.join("base").exists() {
            space::require_total(&self.dir, &places, backup.size)?;
            if self.is_optional {
                let (dir, places, live, size) = (self.dir.clone(), places.clone(), live.clone(), backup.size);
                on_disk("measure the tablespaces", move || Ok(space::require_each(&dir, &places, &live, size)))
                    .await??;
            }
        }
        let (dir, kept) = (self.dir.clone(), places.clone());
        on_disk("prepare the directory", move || work_directory::clear_leftovers(&dir, &kept)).await?;
        let maps = places.iter().map(|(oid, path)| format!("--tablespace-map={oid}={}", path.display()));
        let program = || self.repository.restore(backup, &self.dir, self.activity).args(maps);
        if !is_present {
            let restored = tokio::select! {
                restored = self.repository.run(program()) => restored,
                full = space::watch(&self.dir, &places) => return Err(full),
            };
            if let Err(error) = restored {
                return self.reject(backup, error).await;
            }
        }
        let limit = Timeline(self.survey.archive.timeline.0.saturating_add(1));
        self.survey.write_histories(self.dir.join("pg_wal"), limit).await?;
        let is_abandoned = self.survey.archive.runs.iter().any(|(timeline, _)| *timeline >= limit);
        let barrier = match live.keys().any(|oid| is_abandoned || !own.contains_key(oid)) {
            true => self.find_barrier(backup, &live).await?,
            false => None,
        };
        self.unpacked = Some(Unpacked { backup: backup.clone(), has_run: false, barrier });
        Ok(true)
    }

    /// Excludes a backup from the choice, and returns `false`.
    pub async fn reject(&mut self, backup: &Backup, error: PgError) -> Result<bool, PgError> {
        let PgError::Program(reason) = error else { return Err(error) };
        // If the repository itself has failed, every other backup would fail too.
        self.repository.read_stanza().await?;
        self.failed.insert(backup.label.clone(), format!("the backup {} cannot be restored: {reason}", backup.label));
        Ok(false)
    }

    fn window_end(&self, backup: &Backup) -> Lsn {
        let mut ends = self.survey.catalog.windows.iter().map(|window| window.to_lsn);
        ends.find(|end| *end >= backup.stop_lsn).unwrap_or_default()
    }

    async fn find_barrier(
        &self,
        backup: &Backup,
        live: &BTreeMap<String, PathBuf>,
    ) -> Result<Option<(Lsn, String)>, PgError> {
        let location =
            |text: &str| Some(PathBuf::from(text.strip_prefix("CREATE ")?.split_once('"')?.1.strip_suffix('"')?));
        let range = backup.start_lsn..self.window_end(backup);
        let (created, damage) = self.reader().scan_until_damage(range, Some("Tablespace"), location).await?;
        let is_live = |path: &PathBuf| live.values().any(|it| it.canonicalize().ok() == path.canonicalize().ok());
        let Some((lsn, path)) = created.into_iter().find(|(_, path)| is_live(path)) else {
            // The last record before the damage can continue in it, and has then not been read.
            return Ok(damage.map(|damage| (Lsn(damage.lsn.0.saturating_sub(WAL_PAGE)), damage.reason)));
        };
        let reason = format!(
            "the tablespace in {} was created at LSN {lsn}, between the backup and the target, and recovery would \
             overwrite its files. Choose a target before that or after the next backup, or run patroni init \
             --from-backup on another host",
            path.display()
        );
        Ok(Some((lsn, reason)))
    }

    fn require_safe(&self, point: Point) -> Result<(), PgError> {
        match self.unpacked.as_ref().and_then(|unpacked| unpacked.barrier.as_ref()) {
            Some((barrier, reason)) if point.lsn() >= *barrier && point != Point::Before(*barrier) => failure(reason),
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
        let (size, own_bytes) = (archive.segment_size, (end.0 % archive.segment_size).next_multiple_of(WAL_PAGE));
        if is_near && is_archived && own_bytes > 0 {
            // After a failover, the archive has the end of this timeline only in the first segment of the next.
            let name = segment_name(*timeline, last, archive.segment_size);
            let done = wal_dir.join(format!("archive_status/{name}.done"));
            on_disk("mark a segment as archived", move || crate::sys::durable::replace(&done, b"", 0o600)).await?;
            let path = wal_dir.join(name);
            self.repository.fetch_segment(&archive.name(last), &path, &self.dir).await?;
            // Recovery reads ahead, and ends before its target if it meets a page of the next timeline.
            let clear = move || {
                let file = std::fs::File::options().write(true).open(path)?;
                file.set_len(own_bytes).and_then(|()| file.set_len(size))
            };
            on_disk("clear the end of a segment", clear).await?;
        }
        Ok(*timeline)
    }

    /// Replays the unpacked backup up to this point. A later call can continue to a later point.
    pub async fn replay(&mut self, point: Point, ending: Ending) -> Result<Scratch, PgError> {
        self.require_safe(point)?;
        self.unpacked.iter_mut().for_each(|unpacked| unpacked.has_run = true);
        self.replay_along(self.timeline_for(point).await?, point, ending).await
    }

    /// The WAL of this timeline must be in the archive or in the directory.
    pub async fn replay_along(&self, timeline: Timeline, point: Point, ending: Ending) -> Result<Scratch, PgError> {
        let restore_command = self.repository.restore_command(&self.dir);
        let launch = Launch {
            installation: &self.installation,
            dir: &self.dir,
            major: self.survey.major,
            restore_command,
            timeline,
            point,
            ending,
        };
        launch.run(self.activity, &self.repository.cancel).await
    }

    pub async fn stop(&self, server: Scratch) -> Result<(), PgError> {
        server.stop(self.activity, &self.repository.cancel).await
    }

    /// A backup must have been unpacked.
    pub fn reader(&self) -> Reader<'_> {
        let Self { repository, installation, survey, dir, activity, .. } = self;
        Reader { repository, installation, archive: &survey.archive, dir, activity }
    }
}
