//! What can be restored from a repository, along one history.

use crate::types::{Lsn, Timeline, Wall};
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Catalog {
    pub checked_at: Wall,
    /// The repository and the stanza.
    pub place: String,
    pub system_id: String,
    /// The end of the history.
    pub timeline: Timeline,
    /// Those on that history whose own WAL is complete, oldest first.
    pub backups: Vec<Backup>,
    /// Oldest first. There are several if the archive has holes.
    pub windows: Vec<Window>,
    /// A tablespace was created after the last backup.
    pub lacks_tablespace: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Backup {
    pub label: String,
    pub is_full: bool,
    pub started_at: Wall,
    pub ended_at: Wall,
    pub timeline: Timeline,
    pub start_lsn: Lsn,
    pub stop_lsn: Lsn,
    /// Bytes of the data directory, and bytes that this backup added to the repository.
    pub size: u64,
    pub stored: u64,
    /// pgBackRest found pages with a wrong checksum.
    pub has_bad_pages: bool,
}

/// A backup and the consecutive segments after it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Window {
    pub from: Wall,
    /// When the last segment was archived.
    pub to: Wall,
    pub from_lsn: Lsn,
    /// The end of that segment.
    pub to_lsn: Lsn,
    /// The next segment, if the archive has later ones.
    pub missing: Option<String>,
}

impl Catalog {
    /// The window that grows as WAL is archived.
    #[must_use]
    pub fn open_window(&self) -> Option<&Window> {
        self.windows.last().filter(|window| window.missing.is_none())
    }

    #[must_use]
    pub fn last_full(&self) -> Option<&Backup> {
        self.backups.iter().rfind(|backup| backup.is_full)
    }

    /// The part that the DCS keeps.
    #[must_use]
    pub fn abridged(mut self) -> Self {
        const WINDOWS: usize = 4;
        let last = self.backups.last().filter(|last| !last.is_full);
        self.backups = self.last_full().into_iter().chain(last).cloned().collect();
        self.windows.drain(..self.windows.len().saturating_sub(WINDOWS));
        self
    }
}
