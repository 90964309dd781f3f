//! The files of the WAL directory and their archive marks.

use crate::cluster::archive::WalFile;
use crate::cluster::archive_gaps::LocalWal;
use crate::postgres::PgError;
use crate::sys::durable;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};
use tokio::sync::Semaphore;

const DISK_TIMEOUT: Duration = Duration::from_secs(60);
/// The copy for a new member has this label, and is no backup.
const DEFAULT_LABEL: &str = "LABEL: pg_basebackup base backup";
/// The offset of the start position in a segment's header.
const POSITION_AT: u64 = 8;

/// Runs blocking work. A hung disk holds up only a few threads.
pub(super) struct Disk(Arc<Semaphore>);

impl Default for Disk {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(3)))
    }
}

impl Disk {
    pub(super) async fn run<T: Send + 'static>(
        &self,
        path: PathBuf,
        work: impl FnOnce(&Path) -> io::Result<T> + Send + 'static,
    ) -> Result<T, PgError> {
        let shown = path.display().to_string();
        let hung = || PgError::TimedOut(format!("{shown}: the disk does not respond"));
        let permit = Arc::clone(&self.0).try_acquire_owned().map_err(|_| hung())?;
        let task = tokio::task::spawn_blocking(move || {
            let _permit = permit;
            work(&path)
        });
        let joined = tokio::time::timeout(DISK_TIMEOUT, task).await.map_err(|_| hung())?;
        joined.map_err(io::Error::other).flatten().map_err(|error| PgError::File(format!("{shown}: {error}")))
    }
}

pub(super) fn list(wal_dir: &Path, segment_size: u64) -> io::Result<LocalWal> {
    let disk = rustix::fs::statvfs(wal_dir)?;
    let mut wal = LocalWal { free_bytes: disk.f_bavail.saturating_mul(disk.f_frsize), ..LocalWal::default() };
    let parse = |name: &str| WalFile::parse(name, segment_size);
    for entry in fs::read_dir(wal_dir)?.chain(fs::read_dir(wal_dir.join("archive_status"))?) {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        match name.rsplit_once('.') {
            Some((file, "ready")) => wal.ready.extend(parse(file)),
            Some((file, "done")) => wal.done.extend(parse(file)),
            Some((file, "backup")) if is_backup(&entry.path()) => {
                wal.backup = wal.backup.max(file.split('.').next().and_then(parse));
            }
            _ => wal.files.extend(parse(&name)),
        }
    }
    Ok(wal)
}

pub(super) fn count_ready(wal_dir: &Path) -> io::Result<usize> {
    let marks = fs::read_dir(wal_dir.join("archive_status"))?.flatten();
    Ok(marks.filter(|mark| mark.path().extension().is_some_and(|it| it == "ready")).count())
}

fn is_backup(path: &Path) -> bool {
    let is_label = |line: &str| line.starts_with("LABEL: ") && line != DEFAULT_LABEL;
    fs::read(path).is_ok_and(|text| String::from_utf8_lossy(&text).lines().any(is_label))
}

pub(super) fn mark(wal_dir: &Path, name: &str, status: &str) -> PathBuf {
    wal_dir.join("archive_status").join(format!("{name}.{status}"))
}

fn unless(kind: io::ErrorKind, result: io::Result<()>) -> io::Result<()> {
    result.or_else(|error| if error.kind() == kind { Ok(()) } else { Err(error) })
}

pub(super) fn mark_done(wal_dir: &Path, name: &str) -> io::Result<()> {
    unless(io::ErrorKind::NotFound, durable::rename(&mark(wal_dir, name, "ready"), &mark(wal_dir, name, "done")))
}

pub(super) fn remove_scratch(scratch: &Path) -> io::Result<()> {
    unless(io::ErrorKind::NotFound, fs::remove_dir_all(scratch))
}

/// Creates nothing in a data directory that has been emptied. Backup tools expect `archive_status` beside a segment.
pub(super) fn create_scratch(scratch: &Path) -> io::Result<()> {
    remove_scratch(scratch)?;
    unless(io::ErrorKind::AlreadyExists, scratch.parent().map_or(Ok(()), fs::create_dir))?;
    fs::create_dir(scratch)?;
    fs::create_dir(scratch.join("archive_status"))
}

/// Whether the file at `path` has the size and the position of `file`. An interrupted `cp` leaves a shorter one.
pub(super) fn is_complete(path: &Path, file: WalFile, segment_size: u64) -> io::Result<bool> {
    if !path.try_exists()? {
        return Ok(false);
    }
    let (opened, mut position) = (fs::File::open(path)?, [0; 8]);
    let length = opened.metadata()?.len();
    if file.is_history() {
        return Ok(length > 0);
    }
    if length != segment_size {
        return Ok(false);
    }
    opened.read_exact_at(&mut position, POSITION_AT)?;
    Ok(Some(u64::from_ne_bytes(position)) == file.number.checked_mul(segment_size))
}

/// The server can recycle a segment while a command reads it, so the command gets a copy. Recycling begins with a
/// rename: the copy is intact if the name still exists afterwards.
pub(super) fn copy(source: &Path, scratch: &Path, file: WalFile, segment_size: u64) -> io::Result<()> {
    let name = file.name(segment_size);
    create_scratch(scratch)?;
    fs::copy(source, scratch.join(&name))?;
    if !source.try_exists()? || !is_complete(&scratch.join(&name), file, segment_size)? {
        return Err(io::Error::other("the file has been recycled"));
    }
    fs::write(mark(scratch, &name, "ready"), "")
}
