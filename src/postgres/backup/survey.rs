//! Reads what a repository can restore along one history.

use super::archive::{Archive, ancestors, infer_segment_size};
use super::output::Stanza;
use super::pgbackrest::Repository;
use super::{failure, on_disk};
use crate::cluster::backup::{Backup, Catalog, Target, utc};
use crate::postgres::PgError;
use crate::postgres::data_dir::history;
use crate::postgres::process::task_activity::Activity;
use crate::sys::durable;
use crate::types::{Timeline, Wall};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;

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
    pub repository: &'a Repository,
    pub stanza: Stanza,
    pub timelines: BTreeSet<Timeline>,
    /// The backups of the generations before it.
    pub earlier: Vec<Backup>,
    /// A later generation exists, or this is a kept backup. The timeline and the settings of a member do not apply.
    pub is_superseded: bool,
    /// The only backup that may be used.
    pub label: Option<String>,
}

/// The generation with this backup, or else the one that had the data at the target.
fn generation_for(all: &[Stanza], target: &Target, label: Option<&str>) -> Option<usize> {
    let with = |test: &dyn Fn(&Backup) -> bool| all.iter().rposition(|it| it.backups.iter().any(|(it, _)| test(it)));
    match (label, target) {
        (Some(label), _) => with(&|backup| backup.label == label),
        (None, Target::Time(time)) => with(&|backup| backup.ended_at <= *time),
        (None, _) => None,
    }
}

/// The timelines that a restore has begun, according to the history file of `timeline`.
fn restores_in(history: &str, timeline: Timeline) -> BTreeSet<Timeline> {
    let lines = history::parse(history);
    let children = lines.iter().skip(1).map(|line| line.timeline).chain([timeline]);
    lines.iter().zip(children).filter(|(line, _)| line.is_restore()).map(|(_, child)| child).collect()
}

impl<'a> Contents<'a> {
    /// Reads the newest generation.
    pub async fn read(repository: &'a Repository, system_id: Option<&str>) -> Result<Self, PgError> {
        Self::read_for(repository, system_id, &Target::Latest, None).await
    }

    pub async fn read_for(
        repository: &'a Repository,
        system_id: Option<&str>,
        target: &Target,
        label: Option<&str>,
    ) -> Result<Self, PgError> {
        let (place, mut all) = (&repository.place, repository.generations().await?);
        if let (Some(name), true) = (&repository.kept, all.iter().all(|it| it.backups.is_empty())) {
            return failure(format!("there is no kept backup {name} in that repository; see patronictl backup list"));
        }
        // A kept backup outlives a major upgrade, which changes the system identifier.
        let system_id = system_id.filter(|_| repository.kept.is_none());
        if system_id.zip(all.last()).is_some_and(|(own, newest)| own != newest.system_id) {
            return failure(format!("{place} has the backups of another cluster; choose another path or stanza"));
        }
        let backups_of =
            |all: &[Stanza]| -> Vec<Backup> { all.iter().flat_map(|it| &it.backups).map(|it| it.0.clone()).collect() };
        let count = match (generation_for(&all, target, label), label) {
            (Some(index), _) => index + 1,
            (None, Some(label)) if !all.is_empty() => {
                let known: Vec<_> = backups_of(&all).into_iter().rev().take(10).map(|it| it.label).collect();
                return failure(format!("{place} has no backup {label}; its newest are {}", known.join(", ")));
            }
            (None, _) => all.len(),
        };
        let is_superseded = count < all.len() || repository.kept.is_some();
        all.truncate(count);
        let Some(stanza) = all.pop() else {
            return failure(format!("{place} has no backups; if it is a directory, check that it is mounted"));
        };
        let files = repository.files(&stanza.archive, r"\.history$").await?;
        let number = |name: &String| u32::from_str_radix(name.strip_suffix(".history")?, 16).ok().map(Timeline);
        let (timelines, label) = (files.keys().filter_map(number).collect(), label.map(str::to_owned));
        Ok(Self { repository, stanza, timelines, earlier: backups_of(&all), is_superseded, label })
    }

    pub fn backups(&self) -> impl Iterator<Item = &Backup> {
        self.stanza.backups.iter().map(|(backup, _)| backup)
    }

    pub fn segment_size(&self) -> u64 {
        self.stanza.annotated_size.unwrap_or_else(|| infer_segment_size(&self.stanza.backups))
    }

    /// `None`: the archive lacks the file, or has a placeholder.
    pub async fn history(&self, timeline: Timeline) -> Result<Option<String>, PgError> {
        if !self.timelines.contains(&timeline) {
            return Ok(None);
        }
        let text = self.repository.read(&format!("{}/{}", self.stanza.archive, history::file_name(timeline))).await?;
        Ok(Some(text).filter(|text| !history::is_placeholder(text.as_bytes())))
    }

    /// The newest timeline below this one that had a primary.
    pub async fn newest_before(&self, limit: Timeline) -> Result<Timeline, PgError> {
        let of_backups = self.backups().map(|backup| backup.timeline).filter(|it| *it < limit);
        let oldest = of_backups.max().unwrap_or(Timeline(1));
        for timeline in self.timelines.iter().rev().filter(|it| (oldest..limit).contains(it)) {
            if self.history(*timeline).await?.is_some() {
                return Ok(*timeline);
            }
        }
        Ok(oldest)
    }

    /// The timelines that a restore has begun after the last backup before this time.
    pub async fn restores_since_backup(&self, time: Wall, current: &Survey) -> Result<BTreeSet<Timeline>, PgError> {
        let Some(last) = self.backups().filter(|it| it.ended_at <= time).map(|it| it.timeline).max() else {
            return Ok(BTreeSet::new());
        };
        // The archive lacks the history file of a timeline that began without archiving.
        let mut found = restores_in(&current.history, current.archive.timeline);
        found.retain(|timeline| *timeline > last);
        for timeline in self.timelines.iter().filter(|it| **it > last) {
            let history = self.history(*timeline).await?.unwrap_or_default();
            found.extend(restores_in(&history, *timeline).into_iter().filter(|restored| *restored > last));
        }
        Ok(found)
    }

    /// The newest timeline after this one that a restore has begun.
    pub async fn restored_after(&self, limit: Timeline) -> Result<Option<Timeline>, PgError> {
        for timeline in self.timelines.iter().rev().filter(|it| **it > limit) {
            let history = self.history(*timeline).await?.unwrap_or_default();
            if let Some(restored) = restores_in(&history, *timeline).last().filter(|it| **it > limit) {
                return Ok(Some(*restored));
            }
        }
        Ok(None)
    }

    /// The highest timeline in the repository, if it is above that of the listing. A restore that has only the repository
    /// follows it or, without its history file, asks the operator.
    pub async fn above(&self, listed: &Archive) -> Result<Option<Timeline>, PgError> {
        let mut highest = listed.runs.iter().map(|(timeline, _)| *timeline).max();
        if self.timelines.last().is_some_and(|last| *last > listed.timeline) {
            highest = highest.max(Some(self.newest_before(Timeline(u32::MAX)).await?));
        }
        Ok(highest.filter(|highest| *highest > listed.timeline))
    }

    /// The segments of a listing along another history. The file of an ancestor may be missing in the archive.
    pub async fn along(&self, timeline: Timeline, listed: &Archive) -> Result<Archive, PgError> {
        let ancestors = match listed.timeline == timeline || listed.end_of(timeline).is_some() {
            true => listed.ancestors.iter().copied().take_while(|(of, _)| *of < timeline).collect(),
            false => ancestors(&self.history(timeline).await?.unwrap_or_default()),
        };
        Ok(Archive { timeline, ancestors, ..listed.clone() })
    }

    /// Adds the segments from the directory of `oldest` on to an empty archive.
    pub async fn list(&self, empty: Archive, oldest: &str, activity: &Activity) -> Result<Archive, PgError> {
        let shared = Arc::new(Mutex::new(empty));
        let filled = Arc::clone(&shared);
        let add = move |path: &str| filled.lock().add(path).unwrap_or_default();
        self.repository.walk((&self.stanza.archive, oldest), activity, add).await?;
        let mut archive = shared.lock().clone();
        archive.runs.reverse();
        Ok(archive)
    }

    /// `known` is the timeline's history file according to a member. The archive may not have it.
    pub async fn survey(
        &self,
        timeline: Timeline,
        known: Option<String>,
        activity: &Activity,
    ) -> Result<Survey, PgError> {
        let (repository, stanza, now) = (self.repository, &self.stanza, activity.clock().wall());
        let history = match known.filter(|text| !history::is_placeholder(text.as_bytes())) {
            Some(text) => text,
            None => self.history(timeline).await?.unwrap_or_default(),
        };
        let oldest = stanza.backups.iter().map(|(_, segment)| segment.as_str()).min().unwrap_or_default();
        let empty = Archive::new(self.segment_size(), timeline, &history);
        let archive = self.list(empty, oldest, activity).await?;
        let allowed = self.backups().filter(|backup| self.label.as_ref().is_none_or(|label| *label == backup.label));
        let (backups, windows) = archive.windows(allowed.cloned().collect());
        let (place, system_id) = (repository.place.clone(), stanza.system_id.clone());
        let catalog = Catalog {
            checked_at: now,
            place,
            system_id,
            timeline,
            backups,
            windows,
            earlier: self.earlier.clone(),
            ..Catalog::default()
        };
        Ok(Survey { catalog, archive, directory: stanza.archive.clone(), major: stanza.major, history })
    }
}

impl Survey {
    /// The error for a target that no window has.
    pub fn outside<T>(&self, target: impl std::fmt::Display) -> Result<T, PgError> {
        let windows = self.catalog.windows.iter().rev().take(3).rev().map(|it| {
            let hole =
                it.missing.as_ref().map(|name| format!(", where the segment {name} is missing")).unwrap_or_default();
            format!("from {} (LSN {}) to LSN {}{hole}", utc(it.from), it.from_lsn, it.to_lsn)
        });
        let earlier = self.catalog.earlier.last().map(|it| {
            format!(
                ". For the data from before the last upgrade, use --copy or --from-backup with --backup {}",
                it.label
            )
        });
        let text = match windows.collect::<Vec<_>>().join(" and ") {
            list if list.is_empty() && self.history.is_empty() && self.archive.timeline.0 > 1 => format!(
                "no backup leads to timeline {}, and the repository lacks its history file {}; see patronictl backup list",
                self.archive.timeline,
                history::file_name(self.archive.timeline)
            ),
            list if list.is_empty() => {
                format!("no backup leads to timeline {}; see patronictl backup list", self.archive.timeline)
            }
            list => format!("{target} cannot be reached: a restore is possible {list}"),
        };
        failure(text + &earlier.unwrap_or_default())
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_or_a_label_selects_a_generation_from_before_an_upgrade() {
        let at = |second| Wall::from_second(second).unwrap();
        let all = [(17, 10), (18, 20), (17, 30)].map(|(major, second)| {
            let backup = Backup { label: format!("{second}F"), ended_at: at(second), ..Backup::default() };
            Stanza { major, backups: vec![(backup, String::new())], ..Stanza::default() }
        });
        let by_time = [5, 15, 25, 35].map(|second| generation_for(&all, &Target::Time(at(second)), None));
        assert_eq!(by_time, [None, Some(0), Some(1), Some(2)]);
        assert_eq!([Some("10F"), None].map(|label| generation_for(&all, &Target::Latest, label)), [Some(0), None]);
    }

    #[test]
    fn a_history_file_names_the_restores_of_its_ancestors_too() {
        let history = "1\t0/1\tafter LSN 0/1\n3\t0/2\tno recovery target specified\n4\t0/3\tbefore LSN 0/3\n";
        assert_eq!(restores_in(history, Timeline(6)), [3, 6].map(Timeline).into());
    }
}
