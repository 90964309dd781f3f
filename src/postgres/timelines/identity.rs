//! The file in the data directory that stores the identity of its timeline. These functions block.
//!
//! The WAL record is not permanent: its segment is recycled, or overwritten by streaming from another timeline of the
//! same number. pg_basebackup and pg_rewind copy the file together with the data that it describes.

use super::first_record::{Layout, crc_of_promotion};
use crate::cluster::TimelineStart;
use crate::postgres::data_dir::history::{self, HistoryFiles};
use crate::postgres::data_dir::names::is_segment;
use crate::postgres::files;
use crate::types::Timeline;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

pub const FILE: &str = "patroni.timeline";

/// The content of the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stored {
    pub timeline: Timeline,
    /// `None`: the identity is unknown, and the record in `pg_wal` may be left from replaced data.
    pub crc: Option<u32>,
}

impl From<TimelineStart> for Stored {
    fn from(start: TimelineStart) -> Self {
        Self { timeline: start.timeline, crc: Some(start.crc) }
    }
}

impl Stored {
    /// Invalid content is treated as a missing file.
    pub fn parse(content: &[u8]) -> Option<Self> {
        serde_json::from_slice(content).ok()
    }
}

pub fn read(data_dir: &Path) -> io::Result<Option<Stored>> {
    match fs::read(data_dir.join(FILE)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        content => Ok(Stored::parse(&content?)),
    }
}

/// Writes the file, unless it already has this timeline or a later one.
pub fn advance(data_dir: &Path, stored: Stored) -> io::Result<()> {
    if read(data_dir)?.is_some_and(|old| old.timeline >= stored.timeline) {
        return Ok(());
    }
    let content = serde_json::to_string(&stored)? + "\n";
    files::write(&data_dir.join(FILE), content.as_bytes(), files::data_file_mode(data_dir)).map_err(io::Error::other)
}

/// The newest timeline after `after` whose first record is in the WAL directory.
pub fn in_wal(wal_dir: &Path, layout: &Layout, after: Timeline) -> io::Result<Option<TimelineStart>> {
    let newer = HistoryFiles::list(wal_dir)?.real.into_iter().rev().take_while(|timeline| *timeline > after);
    // History files are never removed, and each repeats all earlier ones. Reading thousands would take seconds.
    let with_segments = timelines_with_segments(wal_dir)?;
    for timeline in newer.filter(|timeline| with_segments.contains(timeline)) {
        let text = fs::read(wal_dir.join(history::file_name(timeline)))?;
        let Some(parent) = history::parse(&String::from_utf8_lossy(&text)).pop() else { continue };
        let mut bytes = Vec::new();
        for (name, offset, length) in layout.parts(timeline, parent.lsn) {
            let mut part = vec![0; usize::try_from(length).map_err(io::Error::other)?];
            match File::open(wal_dir.join(name)).and_then(|file| file.read_exact_at(&mut part, offset)) {
                Ok(()) => bytes.extend(part),
                Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::UnexpectedEof) => break,
                Err(error) => return Err(error),
            }
        }
        if let Some(crc) = crc_of_promotion(&bytes, timeline, parent.timeline) {
            return Ok(Some(TimelineStart { timeline, crc }));
        }
    }
    Ok(None)
}

fn timelines_with_segments(wal_dir: &Path) -> io::Result<BTreeSet<Timeline>> {
    let mut found = BTreeSet::new();
    let entries = match fs::read_dir(wal_dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(found),
        entries => entries?,
    };
    for entry in entries {
        let name = entry?.file_name();
        let segment = name.to_str().filter(|name| is_segment(name));
        found.extend(segment.and_then(|name| u32::from_str_radix(name.get(..8)?, 16).ok()).map(Timeline));
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_history_of_a_timeline_without_segments_is_not_read() {
        let (dir, layout) = (tempfile::tempdir().unwrap(), Layout::new(8192, 16 << 20).unwrap());
        // Reading this file fails. The link is too long for a placeholder.
        std::os::unix::fs::symlink("x".repeat(100), dir.path().join("0000001A.history")).unwrap();
        assert_eq!(in_wal(dir.path(), &layout, Timeline(1)).unwrap(), None);
        fs::write(dir.path().join("0000001A0000000000000001"), "").unwrap();
        assert!(in_wal(dir.path(), &layout, Timeline(1)).is_err());
    }

    #[test]
    fn only_a_later_timeline_replaces_the_identity() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join(FILE), r#"{"timeline":9,"crc":1"#).unwrap();
        for (timeline, crc, expected) in [(3, 7, (3, 7)), (3, 8, (3, 7)), (2, 9, (3, 7)), (5, 1, (5, 1))] {
            advance(dir.path(), Stored { timeline: Timeline(timeline), crc: Some(crc) }).unwrap();
            let text = format!("{{\"timeline\":{},\"crc\":{}}}\n", expected.0, expected.1);
            assert_eq!(fs::read_to_string(dir.path().join(FILE)).unwrap(), text);
        }
    }
}
