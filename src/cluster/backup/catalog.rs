//! What can be restored from a repository, along one history.

use crate::types::{Lsn, Timeline, Wall};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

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
    /// The backups from before the last major upgrade or its rollback, oldest first.
    pub earlier: Vec<Backup>,
    /// A timeline outside the history that a restore without the cluster would follow, or ask about.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub foreign_timeline: Option<Timeline>,
    /// A file that the last window needs is probably on its way.
    #[serde(skip)]
    pub is_unsettled: bool,
    /// This and the following fields are only in a listing for the operator.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub kept: Vec<KeptBackup>,
    /// The names of the kept backups of the repository's other stanzas.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub kept_elsewhere: BTreeMap<String, Vec<String>>,
    /// Oldest first, or why they cannot be read.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub verifications: Option<Result<Vec<super::RunEnd>, String>>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct KeptBackup {
    pub name: String,
    /// PostgreSQL's major version.
    pub major: Option<u32>,
    pub backup: Option<Backup>,
    /// Why it cannot be restored.
    pub error: Option<String>,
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
    /// The repository has all commits up to this time.
    pub to: Wall,
    pub from_lsn: Lsn,
    /// The end of that segment.
    pub to_lsn: Lsn,
    /// The next segment if the archive has later ones, or the history file that leads to it.
    pub missing: Option<String>,
}

impl Backup {
    /// The last position in the WAL that it needs.
    #[must_use]
    pub fn end(&self) -> super::WalPoint {
        super::WalPoint { timeline: self.timeline, lsn: Lsn(self.stop_lsn.0.saturating_sub(1)) }
    }
}

impl Window {
    /// The last position in it.
    #[must_use]
    pub fn last_lsn(&self) -> Lsn {
        Lsn(self.to_lsn.0.saturating_sub(1))
    }

    #[must_use]
    pub fn lacks_history(&self) -> bool {
        self.missing.as_ref().is_some_and(|name| name.ends_with(".history"))
    }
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

    /// The backups from which the WAL is complete up to `lsn`, in the order in which a restore tries them: the newest
    /// first, and those with bad pages last.
    #[must_use]
    pub fn candidates(&self, lsn: Lsn) -> Vec<&Backup> {
        let Some(window) = self.windows.iter().find(|it| (it.from_lsn..it.to_lsn).contains(&lsn)) else {
            return Vec::new();
        };
        let mut found: Vec<_> =
            self.backups.iter().rev().filter(|it| (window.from_lsn..=lsn).contains(&it.stop_lsn)).collect();
        found.sort_by_key(|backup| backup.has_bad_pages);
        found
    }

    /// The windows of an earlier catalog that a window of this one continues.
    pub fn earlier_ends<'a>(
        &self,
        known: Option<&'a Self>,
        window: &Window,
    ) -> impl Iterator<Item = &'a Window> + use<'a> {
        let (known, range) = (
            known.filter(|it| it.place == self.place && it.system_id == self.system_id && it.timeline == self.timeline),
            window.from_lsn..=window.to_lsn,
        );
        known.into_iter().flat_map(|it| &it.windows).filter(move |it| range.contains(&it.to_lsn))
    }

    /// Checks the label or name of a backup. A typing error must not enter the list as a failed verification.
    ///
    /// # Errors
    /// A message for the operator.
    pub fn require(&self, backup: &str) -> Result<(), String> {
        let labels = self.backups.iter().chain(&self.earlier).map(|it| &it.label);
        let is_known = labels.chain(self.kept.iter().map(|kept| &kept.name)).any(|known| known == backup);
        is_known.then_some(()).ok_or_else(|| format!("there is no backup {backup}; see patronictl backup list"))
    }

    /// Checks the name for a new kept backup. An attempt that has failed can be completed.
    ///
    /// # Errors
    /// A message for the operator.
    pub fn require_unused(&self, name: &str) -> Result<(), String> {
        let complete = self.kept.iter().find(|kept| kept.name == name && kept.error.is_none());
        match complete.and_then(|kept| kept.backup.as_ref()).map(|backup| super::target::utc(backup.ended_at)) {
            Some(time) => {
                Err(format!("the kept backup {name} exists since {time}; choose another name, or release it first"))
            }
            None => Ok(()),
        }
    }

    /// The part that the DCS keeps.
    #[must_use]
    pub fn abridged(mut self) -> Self {
        const WINDOWS: usize = 4;
        let last = self.backups.last().filter(|last| !last.is_full);
        self.backups = self.last_full().into_iter().chain(last).cloned().collect();
        self.earlier.clear();
        self.windows.drain(..self.windows.len().saturating_sub(WINDOWS));
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_earlier_end_counts_only_for_the_window_that_has_it() {
        let window = |(from, to)| Window { from_lsn: Lsn(from), to_lsn: Lsn(to), ..Window::default() };
        let (new, mut known) = (Catalog::default(), Catalog { windows: vec![window((10, 15))], ..Catalog::default() });
        let count = |known: &Catalog, own| new.earlier_ends(Some(known), &window(own)).count();
        assert_eq!([(10, 20), (30, 70), (10, 14)].map(|own| count(&known, own)), [1, 0, 0]);
        known.timeline = Timeline(7);
        assert_eq!(count(&known, (10, 20)), 0);
    }

    #[test]
    fn a_backup_with_bad_pages_is_the_last_choice_within_its_window() {
        let backup = |stop| Backup { stop_lsn: Lsn(stop), has_bad_pages: stop == 50, ..Backup::default() };
        let window = |(from, to)| Window { from_lsn: Lsn(from), to_lsn: Lsn(to), ..Window::default() };
        let (backups, windows) = ([10, 30, 40, 50, 60].map(backup).into(), [(10, 20), (30, 70)].map(window).into());
        let catalog = Catalog { backups, windows, ..Catalog::default() };
        let stops = |lsn| catalog.candidates(Lsn(lsn)).iter().map(|it| it.stop_lsn.0).collect::<Vec<_>>();
        assert_eq!([15, 25, 55].map(stops), [vec![10], vec![], vec![40, 30, 50]]);
    }
}
