//! Turns the operator's target into a backup and a point in the WAL.

use super::dropped::{self, Loss};
use super::recovery::Recovery;
use super::survey::{Contents, Survey};
use super::{branches, commit_time, failure};
use crate::cluster::backup::{Plan, Point, Target, utc};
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

/// Changes to the history with the target. A time means the data that the cluster had then.
async fn choose_history(
    recovery: &mut Recovery<'_>,
    contents: &Contents<'_>,
    target: &Target,
    wanted: Option<Timeline>,
) -> Result<(), PgError> {
    let found = match (wanted, target) {
        (None, Target::Time(time)) => commit_time::abandoned_at(recovery, contents, *time).await?,
        (None, Target::Lsn(lsn)) => require_unambiguous(&recovery.survey, *lsn).map(|()| None)?,
        _ => wanted,
    };
    if let Some(timeline) = found.filter(|timeline| *timeline != recovery.survey.archive.timeline) {
        let known =
            recovery.live.as_ref().filter(|_| !contents.is_superseded).and_then(|dir| local_history(dir, timeline));
        recovery.follow(contents.survey(timeline, known, recovery.activity).await?);
    }
    let is_from_member = found.is_none() && recovery.live.is_some() && !contents.is_superseded;
    if wanted.is_none() && !is_from_member {
        Box::pin(branches::require_latest(recovery, contents, target)).await?;
    }
    Ok(())
}

fn require_unambiguous(current: &Survey, lsn: Lsn) -> Result<(), PgError> {
    let (archive, lines) = (&current.archive, history::parse(&current.history));
    let is_after_restore = lines.iter().any(|line| line.is_restore() && line.lsn < lsn);
    let has_left = |of: Timeline| of != archive.timeline && lines.iter().all(|it| it.timeline != of || it.lsn < lsn);
    match archive.runs.iter().rfind(|(of, run)| run.contains(&archive.number(lsn)) && has_left(*of)) {
        Some((other, _)) if is_after_restore => Err(PgError::Conclusive(format!(
            "LSN {lsn} is ambiguous after an earlier restore. Add --timeline {} for the current history, or \
             --timeline {other} for the discarded one",
            archive.timeline
        ))),
        _ => Ok(()),
    }
}

/// Leaves the backup of the plan unpacked.
pub(super) async fn resolve(
    recovery: &mut Recovery<'_>,
    contents: &Contents<'_>,
    target: &Target,
    timeline: Option<Timeline>,
) -> Result<Resolved, PgError> {
    choose_history(recovery, contents, target, timeline).await?;
    let Some(last) = recovery.survey.catalog.windows.last().cloned() else { return recovery.survey.outside(target) };
    let (mut loss, mut warnings) = (None, Vec::new());
    let (repository, kept) = (recovery.repository.name.clone(), recovery.repository.kept.clone());
    let (point, mut description) = match target {
        Target::Time(time) => commit_time::find(recovery, contents, *time).await?,
        Target::Lsn(lsn) => (Point::Before(*lsn), target.to_string()),
        Target::Name(name) => {
            recovery.prepare_reading(last.last_lsn()).await?;
            let lsn = find_name(recovery, name, &mut warnings).await?;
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
            let point = last_record(recovery, last.to_lsn).await?;
            let start = recovery.unpack_for(point.lsn()).await?.start_lsn;
            let description = match &kept {
                Some(name) => format!("the end of the kept backup {name}, which was taken at {}", utc(last.from)),
                None => {
                    format!("{target} ({})", commit_time::describe_end(recovery.reader(), start..last.to_lsn).await?)
                }
            };
            (point, description)
        }
        Target::SegmentsBefore(lsn) => (last_record(recovery, *lsn).await?, "the state before the restore".to_owned()),
    };
    let backup = recovery.unpack_for(point.lsn()).await?;
    warnings.extend(recovery.warnings(&backup, point.lsn()));
    let timeline = recovery.survey.archive.timeline;
    recovery.activity.begin("replaying WAL");
    if let (Some(name), None, true) = (&repository, &kept, target.depends_on_end()) {
        warnings.push(format!(
            "the WAL in the repository {name} ends at LSN {}. Commits that it has not got from the first one are missing",
            last.to_lsn
        ));
    }
    description.extend(repository.iter().map(|name| format!(", from the repository {name}")));
    Ok(Resolved { plan: Plan { backup: backup.label, timeline, point, description, repository, kept }, loss, warnings })
}

pub(super) async fn last_record(recovery: &mut Recovery<'_>, before: Lsn) -> Result<Point, PgError> {
    let archive = &recovery.survey.archive;
    let range = archive.start_of(archive.number(before).saturating_sub(1))..archive.start_of(archive.number(before));
    recovery.prepare_reading(Lsn(range.end.0.saturating_sub(1))).await?;
    match recovery.reader().scan(range, None, |_| Some(())).await?.last() {
        Some((lsn, ())) => Ok(Point::After(*lsn)),
        None => failure("the last segment has no complete record; choose an earlier target"),
    }
}

async fn find_name(recovery: &Recovery<'_>, name: &str, warnings: &mut Vec<String>) -> Result<Lsn, PgError> {
    recovery.activity.begin("searching the WAL");
    let (wanted, mut found) = (format!("RESTORE_POINT {name}"), Vec::new());
    let is_wanted = move |description: &str| (description == wanted).then_some(());
    for window in &recovery.survey.catalog.windows {
        let range = window.from_lsn..window.to_lsn;
        let (points, damage) = recovery.reader().scan_until_damage(range, Some("XLOG"), is_wanted.clone()).await?;
        found.extend(points);
        let Some(damage) = damage else { continue };
        if found.is_empty() {
            return failure(damage.reason);
        }
        warnings.push(format!("a later restore point of the same name may exist, because {}", damage.reason));
    }
    match found.as_slice() {
        [] => failure(format!("the archived WAL has no restore point {name}; see patronictl backup list")),
        [(lsn, ())] => Ok(*lsn),
        all => {
            let list: Vec<String> = all.iter().rev().take(10).map(|(lsn, ())| lsn.to_string()).collect();
            let text =
                format!("the name {name} is ambiguous; use --to-lsn with one of {}, newest first", list.join(", "));
            Err(PgError::Conclusive(text))
        }
    }
}
