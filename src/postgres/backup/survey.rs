//! Reads what a repository can restore along one history.

use super::archive::{Archive, ancestors, segment_size};
use super::pgbackrest::{Repository, Stanza};
use super::{failure, on_disk};
use crate::cluster::backup::{Catalog, utc};
use crate::postgres::PgError;
use crate::postgres::data_dir::history;
use crate::sys::durable;
use crate::types::{Timeline, Wall};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};

pub(super) struct Survey {
    pub catalog: Catalog,
    pub archive: Archive,
    /// Where the repository has it.
    pub directory: String,
    pub major: u32,
    /// The history file of the timeline.
    pub history: String,
}

/// A stanza, and the history files in its archive.
pub(super) struct Contents<'a> {
    repository: &'a Repository,
    stanza: Stanza,
    /// With the time when each was archived.
    pub timelines: BTreeMap<Timeline, Wall>,
}

impl<'a> Contents<'a> {
    pub async fn read(repository: &'a Repository, system_id: Option<&str>) -> Result<Self, PgError> {
        let place = &repository.place;
        let Some(stanza) = repository.read_stanza().await? else {
            return failure(format!("{place} has no backups; if it is a directory, check that it is mounted"));
        };
        if system_id.is_some_and(|own| own != stanza.system_id) {
            return failure(format!("{place} has the backups of another cluster; choose another path or stanza"));
        }
        let files = repository.files(&stanza.archive, r"\.history$").await?;
        let number = |name: &str| u32::from_str_radix(name.strip_suffix(".history")?, 16).ok().map(Timeline);
        let timelines = files.into_iter().filter_map(|(name, time)| Some((number(&name)?, time))).collect();
        Ok(Self { repository, stanza, timelines })
    }

    /// `None`: the archive lacks the file, or has a placeholder.
    async fn history(&self, timeline: Timeline) -> Result<Option<String>, PgError> {
        if !self.timelines.contains_key(&timeline) {
            return Ok(None);
        }
        let text = self.repository.read(&format!("{}/{}", self.stanza.archive, history::file_name(timeline))).await?;
        Ok(Some(text).filter(|text| !history::is_placeholder(text.as_bytes())))
    }

    /// The newest timeline below this one that had a primary.
    pub async fn newest_before(&self, limit: Timeline) -> Result<Timeline, PgError> {
        let of_backups = self.stanza.backups.iter().map(|(backup, _)| backup.timeline).filter(|it| *it < limit);
        let oldest = of_backups.max().unwrap_or(Timeline(1));
        for timeline in self.timelines.keys().rev().filter(|it| (oldest..limit).contains(it)) {
            if self.history(*timeline).await?.is_some() {
                return Ok(*timeline);
            }
        }
        Ok(oldest)
    }

    /// The history that the cluster was on at this time, if a restore has left it since.
    pub async fn abandoned_at(&self, time: Wall) -> Result<Option<Timeline>, PgError> {
        if self.stanza.backups.iter().all(|(backup, _)| backup.ended_at > time) {
            return Ok(None);
        }
        for (timeline, _) in self.timelines.iter().filter(|(_, archived_at)| **archived_at > time) {
            let lines = history::parse(&self.history(*timeline).await?.unwrap_or_default());
            if lines.last().is_some_and(|line| line.is_recovery_target()) {
                return self.newest_before(*timeline).await.map(Some);
            }
        }
        Ok(None)
    }

    /// `known` is the timeline's history file according to a member. The archive may not have it.
    pub async fn survey(&self, timeline: Timeline, known: Option<String>, now: Wall) -> Result<Survey, PgError> {
        let (repository, stanza) = (self.repository, &self.stanza);
        let history = match known.filter(|text| !history::is_placeholder(text.as_bytes())) {
            Some(text) => text,
            None => self.history(timeline).await?.unwrap_or_default(),
        };
        let ancestors = ancestors(&history);
        let empty = Archive { segment_size: segment_size(&stanza.backups), timeline, ancestors, runs: Vec::new() };
        let shared = Arc::new(Mutex::new(empty));
        let filled = Arc::clone(&shared);
        let add = move |path: &str| filled.lock().unwrap_or_else(PoisonError::into_inner).add(path).unwrap_or_default();
        repository.walk(&stanza.archive, add).await?;
        let archive = shared.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let (backups, mut windows) = archive.windows(stanza.backups.iter().map(|(backup, _)| backup.clone()).collect());
        for window in &mut windows {
            let name = archive.name(archive.number(window.to_lsn).saturating_sub(1));
            window.to = repository.archived_at(&stanza.archive, &name).await?.unwrap_or_default().max(window.from);
        }
        let (place, system_id) = (repository.place.clone(), stanza.system_id.clone());
        let catalog =
            Catalog { checked_at: now, place, system_id, timeline, backups, windows, lacks_tablespace: false };
        Ok(Survey { catalog, archive, directory: stanza.archive.clone(), major: stanza.major, history })
    }
}

impl Survey {
    /// The error for a target that no window has.
    pub fn outside<T>(&self, target: impl std::fmt::Display) -> Result<T, PgError> {
        let windows = self.catalog.windows.iter().rev().take(3).rev().map(|it| {
            let hole = it.missing.as_ref().map(|name| format!("; the segment {name} is missing")).unwrap_or_default();
            format!("from {} to {} (LSN {} to {}{hole})", utc(it.from), utc(it.to), it.from_lsn, it.to_lsn)
        });
        failure(match windows.collect::<Vec<_>>().join(" and ") {
            list if list.is_empty() => {
                format!("no backup leads to timeline {}; see patronictl backup list", self.archive.timeline)
            }
            list => format!("{target} cannot be reached: a restore is possible {list}"),
        })
    }

    /// Gives a restored directory a history file for each number below `limit`, so that recovery does not depend on those
    /// in the archive. A number outside this history gets a placeholder.
    pub async fn write_histories(&self, wal_dir: PathBuf, limit: Timeline) -> Result<(), PgError> {
        let (lines, own, text) = (history::parse(&self.history), self.archive.timeline, self.history.clone());
        let write = move || {
            for timeline in (2..limit.0).map(Timeline) {
                let earlier = lines.iter().take_while(|line| line.timeline < timeline);
                let content = match timeline {
                    _ if timeline == own => text.clone(),
                    _ if lines.iter().all(|line| line.timeline != timeline) => history::PLACEHOLDER.to_owned(),
                    _ => earlier.map(|line| format!("{}\t{}\t{}\n", line.timeline, line.lsn, line.reason)).collect(),
                };
                let path = wal_dir.join(history::file_name(timeline));
                if !path.exists() {
                    durable::replace(&path, content.as_bytes(), 0o600)?;
                }
            }
            Ok(())
        };
        on_disk("write the history files", write).await
    }
}
