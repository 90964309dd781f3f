//! History files for skipped numbers. PostgreSQL gives a new timeline the first number without a history file.
//!
//! A placeholder below a real history file must stay, because standbys fetch the file of every number. A trailing one
//! keeps a standby from starting and hides the real file of its number. These functions block.

use crate::postgres::data_dir::history::{HistoryFiles, PLACEHOLDER, file_name, is_placeholder};
use crate::sys::durable::sync_directory;
use crate::types::Timeline;
use std::fs::{self, File, OpenOptions, Permissions};
use std::io::{self, Read};
use std::os::unix::fs::{FileExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use tracing::{error, info};

/// The maximum number of timelines to skip.
const MAX_GAP: u32 = 1000;

/// Creates the missing history files between `current` and `wanted` and returns their numbers. Failures are logged.
pub fn create(wal_dir: &Path, current: Timeline, wanted: Timeline, mode: u32) -> Vec<Timeline> {
    let numbers = current.0.max(1).saturating_add(1)..wanted.0;
    if numbers.end.saturating_sub(numbers.start) > MAX_GAP {
        error!("Not skipping from timeline {current} to the reserved timeline {wanted}: the gap exceeds {MAX_GAP}");
        return Vec::new();
    }
    let mut created = Vec::new();
    for timeline in numbers.map(Timeline) {
        let path = wal_dir.join(file_name(timeline));
        let synced = OpenOptions::new().write(true).create_new(true).mode(mode).open(&path).and_then(|file| {
            created.push(timeline);
            file.set_permissions(Permissions::from_mode(mode))?;
            write(&file)
        });
        if let Err(reason) = synced
            && reason.kind() != io::ErrorKind::AlreadyExists
        {
            error!("Could not create {}: {reason}. The promotion may reuse a timeline number", path.display());
            break;
        }
    }
    if !created.is_empty() {
        info!("Created {} placeholder history file(s) to promote to timeline {wanted}", created.len());
        if let Err(reason) = sync_directory(wal_dir) {
            error!("Could not fsync {}: {reason}", wal_dir.display());
        }
    }
    created
}

/// Gives an empty or unfinished placeholder its content.
pub fn complete(wal_dir: &Path, timeline: Timeline) -> io::Result<()> {
    // PostgreSQL installs a real file by renaming it, so this handle cannot overwrite one.
    let mut file = OpenOptions::new().read(true).write(true).open(wal_dir.join(file_name(timeline)))?;
    let mut content = Vec::new();
    file.read_to_end(&mut content)?;
    if is_placeholder(&content) && content != PLACEHOLDER.as_bytes() { write(&file) } else { Ok(()) }
}

fn write(file: &File) -> io::Result<()> {
    file.write_all_at(PLACEHOLDER.as_bytes(), 0)?;
    file.sync_all()
}

/// Removes the placeholders that have no real history file above them.
pub fn remove_trailing(wal_dir: &Path) -> io::Result<()> {
    let files = HistoryFiles::list(wal_dir)?;
    let trailing: Vec<_> = files.placeholders.iter().filter(|t| **t > files.newest()).collect();
    for &&timeline in &trailing {
        let path = wal_dir.join(file_name(timeline));
        info!("Removing the unused placeholder history file {}", path.display());
        for file in [marker(wal_dir, timeline, "ready"), marker(wal_dir, timeline, "done"), path] {
            remove_if_present(&file)?;
        }
    }
    if trailing.is_empty() { Ok(()) } else { sync_directory(wal_dir) }
}

/// The archive status file of a history file.
pub fn marker(wal_dir: &Path, timeline: Timeline, status: &str) -> PathBuf {
    wal_dir.join(format!("archive_status/{}.{status}", file_name(timeline)))
}

/// Removes a file, and returns whether it existed.
pub fn remove_if_present(path: &Path) -> io::Result<bool> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        result => result.map(|()| true),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn numbers(timelines: &[Timeline]) -> Vec<u32> {
        timelines.iter().map(|timeline| timeline.0).collect()
    }

    #[test]
    fn only_missing_numbers_are_filled() {
        let dir = tempfile::tempdir().unwrap();
        let fill = |current, wanted| numbers(&create(dir.path(), Timeline(current), Timeline(wanted), 0o600));
        fs::write(dir.path().join("00000003.history"), "x").unwrap();
        for (current, wanted) in [(1, 2), (0, 2), (3, 4), (3, 2), (1, 1003), (1, u32::MAX), (u32::MAX, 0)] {
            assert!(fill(current, wanted).is_empty(), "{current} to {wanted}");
        }
        assert_eq!(fill(1, 6), [2, 4, 5]);
        assert!(fill(1, 6).is_empty());
        assert_eq!(numbers(&HistoryFiles::list(dir.path()).unwrap().real), [3]);
        assert!(create(&dir.path().join("missing"), Timeline(1), Timeline(4), 0o600).is_empty());
    }

    #[test]
    fn only_trailing_placeholders_are_removed() {
        let dir = tempfile::tempdir().unwrap();
        let left = || numbers(&HistoryFiles::list(dir.path()).unwrap().placeholders);
        fs::write(dir.path().join("00000003.history"), "x").unwrap();
        fs::create_dir(dir.path().join("archive_status")).unwrap();
        create(dir.path(), Timeline(1), Timeline(6), 0o600);
        let done = marker(dir.path(), Timeline(4), "done");
        fs::write(&done, "").unwrap();
        assert_eq!(left(), [2, 4, 5]);
        remove_trailing(dir.path()).unwrap();
        assert_eq!(left(), [2]);
        assert!(!done.exists());
    }
}
