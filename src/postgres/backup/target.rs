//! Turns the operator's target into a backup and a point in the WAL.

use super::dropped::{self, Loss};
use super::recovery::Recovery;
use super::survey::{Contents, Survey};
use super::{commit_time, failure};
use crate::cluster::backup::{Backup, Plan, Point, Target, utc};
use crate::postgres::PgError;
use crate::postgres::data_dir::history;
use crate::types::{Lsn, Timeline};
use std::path::Path;

pub(super) struct Resolved {
    pub plan: Plan,
    pub loss: Option<Loss>,
    pub warnings: Vec<String>,
}

pub(super) fn local_history(data_dir: &Path, timeline: Timeline) -> Option<String> {
    std::fs::read_to_string(data_dir.join("pg_wal").join(history::file_name(timeline))).ok()
}

/// The history with the target, if it is not `current`'s. A time means the data that the cluster had then.
pub(super) async fn other_timeline(
    contents: &Contents<'_>,
    current: &Survey,
    target: &Target,
    wanted: Option<Timeline>,
) -> Result<Option<Timeline>, PgError> {
    let archive = &current.archive;
    let found = match (wanted, target) {
        (None, Target::Time(time)) => contents.abandoned_at(*time).await?,
        (None, Target::Lsn(lsn)) => {
            let lines = history::parse(&current.history);
            let is_after_restore = lines.iter().any(|line| line.is_recovery_target() && line.lsn < *lsn);
            let has_left =
                |of: Timeline| of != archive.timeline && lines.iter().all(|it| it.timeline != of || it.lsn < *lsn);
            let other = archive.runs.iter().rfind(|(of, run)| run.contains(&archive.number(*lsn)) && has_left(*of));
            if let Some((other, _)) = other.filter(|_| is_after_restore) {
                return failure(format!(
                    "LSN {lsn} is ambiguous after an earlier restore. Add --timeline {} for the current history, or \
                     --timeline {other} for the discarded one",
                    archive.timeline
                ));
            }
            None
        }
        _ => wanted,
    };
    Ok(found.filter(|timeline| *timeline != archive.timeline))
}

/// Leaves the backup of the plan unpacked.
pub(super) async fn resolve(recovery: &mut Recovery<'_>, target: &Target) -> Result<Resolved, PgError> {
    let Some(last) = recovery.survey.catalog.windows.last().cloned() else { return recovery.survey.outside(target) };
    let (mut loss, mut warnings) = (None, Vec::new());
    let (point, description) = match target {
        Target::Time(time) => commit_time::find(recovery, *time).await?,
        Target::Lsn(lsn) => (Point::Before(*lsn), target.to_string()),
        Target::Name(name) => {
            let lsn = find_name(recovery, name).await?;
            (Point::After(lsn), format!("{target} (LSN {lsn})"))
        }
        Target::BeforeDrop(table) => {
            let found = loss.insert(dropped::find(recovery, table, &mut warnings).await?);
            (Point::Before(found.lsn), format!("just before {}", found.describe(table)))
        }
        Target::Latest => {
            warnings.extend(
                last.missing.map(|it| format!("the archive lacks the segment {it}, so later WAL is not replayed")),
            );
            (last_record(recovery, last.to_lsn).await?, format!("{target}, which was written at {}", utc(last.to)))
        }
        Target::SegmentsBefore(lsn) => (last_record(recovery, *lsn).await?, "the state before the restore".to_owned()),
    };
    let backup = backup_for(&recovery.survey, point)?;
    recovery.unpack(&backup).await?;
    let timeline = recovery.survey.archive.timeline;
    recovery.activity.begin("replaying WAL");
    Ok(Resolved { plan: Plan { backup: backup.label, timeline, point, description }, loss, warnings })
}

/// The newest backup from which the WAL is complete up to this point.
pub(super) fn backup_for(survey: &Survey, point: Point) -> Result<Backup, PgError> {
    let (catalog, lsn) = (&survey.catalog, point.lsn());
    let is_covered = catalog.windows.iter().any(|window| (window.from_lsn..window.to_lsn).contains(&lsn));
    let found = catalog.backups.iter().rfind(|backup| is_covered && backup.stop_lsn <= lsn);
    found.cloned().map_or_else(|| survey.outside(Target::Lsn(lsn)), Ok)
}

async fn last_record(recovery: &mut Recovery<'_>, before: Lsn) -> Result<Point, PgError> {
    let archive = &recovery.survey.archive;
    let range = archive.start_of(archive.number(before).saturating_sub(1))..archive.start_of(archive.number(before));
    let backup = backup_for(&recovery.survey, Point::Before(Lsn(range.end.0.saturating_sub(1))))?;
    recovery.unpack(&backup).await?;
    match recovery.scan(range, None, |_| Some(())).await?.last() {
        Some((lsn, ())) => Ok(Point::After(*lsn)),
        None => failure("the last segment has no complete record; choose an earlier target"),
    }
}

async fn find_name(recovery: &mut Recovery<'_>, name: &str) -> Result<Lsn, PgError> {
    let newest = recovery.survey.catalog.backups.last().cloned().unwrap_or_default();
    recovery.unpack(&newest).await?;
    recovery.activity.begin("searching the WAL");
    let (wanted, mut found) = (format!("RESTORE_POINT {name}"), Vec::new());
    let is_wanted = move |description: &str| (description == wanted).then_some(());
    for window in &recovery.survey.catalog.windows {
        found.extend(recovery.scan(window.from_lsn..window.to_lsn, Some("XLOG"), is_wanted.clone()).await?);
    }
    match found.as_slice() {
        [] => failure(format!("the archived WAL has no restore point {name}; see patronictl backup list")),
        [(lsn, ())] => Ok(*lsn),
        all => {
            let list: Vec<String> = all.iter().rev().take(10).map(|(lsn, ())| lsn.to_string()).collect();
            failure(format!("the name {name} is ambiguous; use --to-lsn with one of {}, newest first", list.join(", ")))
        }
    }
}
