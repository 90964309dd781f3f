//! Fetches archived WAL and reads it with `pg_waldump`, which checks each record.

use super::archive::{Archive, segment_name};
use super::pgbackrest::Repository;
use super::scratch::Installation;
use super::{failure, on_disk, wal};
use crate::postgres::PgError;
use crate::postgres::process::task_activity::Activity;
use crate::postgres::upgrade::layout::remove;
use crate::types::Lsn;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Segments for one run of `pg_waldump`.
const BATCH: u64 = 8;
/// Backups skip this directory, and the server removes it at a start.
const FETCHED: &str = "base/pgsql_tmp/pgsql_tmp.wal";

#[derive(Clone, Copy)]
pub(super) struct Reader<'a> {
    pub repository: &'a Repository,
    pub installation: &'a Installation,
    pub archive: &'a Archive,
    /// A data directory of the cluster, whose server is stopped.
    pub dir: &'a Path,
    pub activity: &'a Activity,
}

/// Where a scan had to end.
pub(super) struct Damage {
    /// The WAL before this position was read.
    pub lsn: Lsn,
    pub reason: String,
}

/// Fetches a segment of this size for the cluster in `data_dir`. pgBackRest delivers an empty file without an error.
/// None may remain, because `pg_waldump` takes the segment size from any file in the directory.
pub(super) async fn fetch(
    (repository, segment_size, data_dir): (&Repository, u64, &Path),
    name: &str,
    path: PathBuf,
) -> Result<(), PgError> {
    let fetched = repository.fetch_segment(name, &path, data_dir).await;
    let size = path.metadata().map_or(0, |file| file.len());
    if fetched.is_ok() && size == segment_size {
        return Ok(());
    }
    on_disk("remove a damaged segment", move || remove(&path)).await?;
    fetched.and(failure(format!("it has {size} bytes")))
}

impl Reader<'_> {
    /// The records in this range for whose description `select` returns a value.
    pub async fn scan<T: Send + 'static>(
        &self,
        range: Range<Lsn>,
        manager: Option<&str>,
        select: impl Fn(&str) -> Option<T> + Send + Sync + Clone + 'static,
    ) -> Result<Vec<(Lsn, T)>, PgError> {
        match self.scan_until_damage(range, manager, select).await? {
            (found, None) => Ok(found),
            (_, Some(damage)) => failure(damage.reason),
        }
    }

    /// Like [`Self::scan`], but only up to the first WAL that cannot be read, for a target that may lie before it.
    pub async fn scan_until_damage<T: Send + 'static>(
        &self,
        range: Range<Lsn>,
        manager: Option<&str>,
        select: impl Fn(&str) -> Option<T> + Send + Sync + Clone + 'static,
    ) -> Result<(Vec<(Lsn, T)>, Option<Damage>), PgError> {
        let (archive, dir) = (self.archive, self.dir.join(FETCHED));
        let (first, end) = (archive.number(range.start), range.end.0.div_ceil(archive.segment_size));
        let found = Arc::new(Mutex::new(BTreeMap::new()));
        let (mut start, mut damage) = (first, None);
        while start < end && damage.is_none() {
            self.activity.update(|| format!("reading the WAL: segment {} of {}", start - first + 1, end - first));
            let (stop, made) = (end.min(start + BATCH), dir.clone());
            on_disk("make a directory for WAL", move || remove(&made).and_then(|()| std::fs::create_dir_all(&made)))
                .await?;
            for number in start..stop {
                // pg_waldump reads files of one timeline only.
                let path = dir.join(segment_name(archive.timeline, number, archive.segment_size));
                let name = archive.name(number);
                match fetch((self.repository, archive.segment_size, self.dir), &name, path).await {
                    Err(PgError::Program(reason)) => {
                        let reason = format!("the segment {name} cannot be read: {reason}");
                        damage = Some(Damage { lsn: archive.start_of(number), reason });
                        break;
                    }
                    other => other?,
                }
            }
            let stop = damage.as_ref().map_or(stop, |damage| archive.number(damage.lsn));
            if stop == start {
                break;
            }
            let (range, select, shared) = (range.clone(), select.clone(), Arc::clone(&found));
            let program = self.installation.program("pg_waldump").read_lines(move |line| {
                let record = wal::record(line).filter(|(lsn, _)| range.contains(lsn));
                let selected = record.and_then(|(lsn, description)| Some((lsn, select(description)?)));
                shared.lock().extend(selected);
            });
            let bounds = [format!("--start={}", archive.start_of(start)), format!("--end={}", archive.start_of(stop))];
            let program = program.arg("--path").arg(&dir).arg(format!("--timeline={}", archive.timeline)).args(bounds);
            let finished = program.args(manager.map(|it| format!("--rmgr={it}"))).run(&self.repository.cancel).await?;
            if !finished.success() {
                let reason = format!("the archived WAL cannot be read: {}", finished.stderr.trim());
                damage = Some(Damage { lsn: archive.start_of(start), reason });
            }
            // The batches overlap, because a record can continue in the next segment.
            start = if stop == end { end } else { stop - 1 };
        }
        on_disk("remove the fetched WAL", move || remove(&dir)).await?;
        let found = std::mem::take(&mut *found.lock());
        if damage.is_some() {
            // An outage of the repository is no damage.
            self.repository.read_stanza().await?;
        }
        Ok((found.into_iter().collect(), damage))
    }
}
