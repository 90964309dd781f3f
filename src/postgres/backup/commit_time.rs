//! Finds the last commit up to a time.
//!
//! `recovery_target_time` replays everything before the next commit. That can include a DROP DATABASE, whose removal of
//! the files is not transactional.

use super::reader::Reader;
use super::recovery::Recovery;
use super::survey::Contents;
use super::{failure, wal};
use crate::cluster::backup::{Point, Target, utc};
use crate::postgres::PgError;
use crate::types::{Lsn, Timeline, Wall};
use std::ops::Range;

/// Segments that are read at once.
const STEP: u64 = 3;
/// A long transaction at the end of the archive must not double the time of a restore.
pub(super) const DESCRIBED_SEGMENTS: usize = 32;

/// The history that the cluster was on at this time, if a restore has left it since. Only the times in backups and in
/// commits count, because a copy of the repository gives its files new ones.
pub(super) async fn abandoned_at(
    recovery: &mut Recovery<'_>,
    contents: &Contents<'_>,
    time: Wall,
) -> Result<Option<Timeline>, PgError> {
    for restored in contents.restores_since_backup(time, &recovery.survey).await? {
        let left = contents.newest_before(restored).await?;
        let has_later_backup = contents.backups().any(|it| it.timeline < restored && it.ended_at > time);
        let usable = recovery.survey.catalog.backups.iter().rfind(|it| it.ended_at <= time).map(|it| it.stop_lsn);
        let (false, Some(lsn)) = (has_later_backup, usable) else { return Ok(Some(left)) };
        recovery.prepare_reading(lsn).await?;
        let listed = &recovery.survey.archive;
        let (old, new) = (contents.along(left, listed).await?, contents.along(restored, listed).await?);
        // The former primary still commits for a moment after the restored timeline has begun.
        let is_earlier = async {
            Ok(first_commit(Reader { archive: &new, ..recovery.reader() }).await?.is_none_or(|at| at > time)
                || last_commit(Reader { archive: &old, ..recovery.reader() }).await? > Some(time))
        };
        match is_earlier.await {
            Ok(true) => return Ok(Some(left)),
            Ok(false) => {}
            Err(PgError::Program(reason)) => {
                return failure(format!(
                    "a restore has replaced timeline {left} by {restored}, and its time is unknown; choose the history \
                     with --timeline. The cause: {reason}"
                ));
            }
            Err(other) => return Err(other),
        }
    }
    Ok(None)
}

/// The first archived commit after the last switch point.
async fn first_commit(reader: Reader<'_>) -> Result<Option<Wall>, PgError> {
    let archive = reader.archive;
    let start = archive.ancestors.last().map(|(_, end)| *end).unwrap_or_default();
    for run in archive.own_runs() {
        let range = start..archive.start_of(run.end);
        for number in run.start.max(archive.number(start))..run.end {
            if let Some((_, at)) = commits(reader, &range, number, Wall::MIN).await?.first() {
                return Ok(Some(*at));
            }
        }
    }
    Ok(None)
}

async fn last_commit(reader: Reader<'_>) -> Result<Option<Wall>, PgError> {
    for run in reader.archive.own_runs().into_iter().rev() {
        let range = Lsn(0)..reader.archive.start_of(run.end);
        for number in run.rev() {
            if let Some((_, at)) = commits(reader, &range, number, Wall::MAX).await?.last() {
                return Ok(Some(*at));
            }
        }
    }
    Ok(None)
}

/// The time of the last commit in a range, if one of its last `limit` segments has any.
pub(super) async fn last_in(reader: Reader<'_>, range: Range<Lsn>, limit: usize) -> Result<Option<Wall>, PgError> {
    let archive = reader.archive;
    for number in (archive.number(range.start)..range.end.0.div_ceil(archive.segment_size)).rev().take(limit) {
        let part = archive.start_of(number).max(range.start)..archive.start_of(number + 1).min(range.end);
        if let Some((_, at)) = reader.scan(part, Some("Transaction"), wal::commit_time).await?.last() {
            return Ok(Some(*at));
        }
    }
    Ok(None)
}

/// Describes the end of the WAL that a restore replays, for the operator.
pub(super) async fn describe_end(reader: Reader<'_>, range: Range<Lsn>) -> Result<String, PgError> {
    let end = range.end;
    match last_in(reader, range, DESCRIBED_SEGMENTS).await {
        Ok(Some(at)) => Ok(format!("last commit: {}", precise(at))),
        // The replay reports damage.
        Ok(None) | Err(PgError::Program(_)) => Ok(format!("LSN {end}")),
        Err(other) => Err(other),
    }
}

fn precise(time: Wall) -> String {
    time.strftime("%Y-%m-%d %H:%M:%S%.6f UTC").to_string()
}

/// Returns the point and its description.
pub(super) async fn find(
    recovery: &mut Recovery<'_>,
    contents: &Contents<'_>,
    time: Wall,
) -> Result<(Point, String), PgError> {
    let (catalog, seconds) = (recovery.survey.catalog.clone(), time.as_second());
    let window = catalog.windows.iter().rfind(|it| it.from <= time);
    let Some(window) = window else { return recovery.survey.outside(Target::Time(time)) };
    let mut backups = catalog.backups.iter().filter(|backup| backup.stop_lsn <= window.to_lsn);
    // pgBackRest records whole seconds.
    let backup = backups.rfind(|it| it.ended_at.as_second() < seconds || it.stop_lsn == window.from_lsn);
    let Some(backup) = backup else { return recovery.survey.outside(Target::Time(time)) };
    recovery.prepare_reading(backup.stop_lsn).await?;

    let (archive, range) = (&recovery.survey.archive, backup.start_lsn..window.to_lsn);
    let (first, end) = (archive.number(range.start), archive.number(range.end));
    let guess = first_archived_after(recovery, first..end, time).await?;
    let (mut last, mut is_passed) = (None, false);
    for number in (guess..end).filter(|number| (number - guess) % STEP == 0) {
        let commits = commits(recovery.reader(), &range, number, time).await?;
        last = commits.iter().take_while(|(_, at)| *at <= time).last().copied().or(last);
        is_passed = commits.iter().any(|(_, at)| *at > time);
        if is_passed {
            break;
        }
    }
    let mut number = guess;
    while last.is_none() && number > first {
        number = number.saturating_sub(STEP).max(first);
        last = commits(recovery.reader(), &range, number, time)
            .await?
            .into_iter()
            .take_while(|(_, at)| *at <= time)
            .last();
    }
    // The end of a backup is a switch of the segment, so that proves as much as a later commit.
    is_passed |= catalog.backups.iter().any(|it| it.stop_lsn <= window.to_lsn && it.ended_at >= time);
    let of_last = last.map(|(_, at)| format!(" (last commit: {})", precise(at)));
    let description = utc(time) + &of_last.unwrap_or_default();
    let generation = if contents.is_superseded { format!(" --backup {}", backup.label) } else { String::new() };
    match last.filter(|(lsn, _)| *lsn >= backup.stop_lsn) {
        _ if !is_passed && window.missing.is_some() => recovery.survey.outside(Target::Time(time)),
        // Only a later commit proves that the archive has all earlier ones.
        _ if !is_passed => failure(format!(
            "the archive ends before any commit after {description}; for all of it, use --to latest --timeline {}{generation}",
            archive.timeline
        )),
        Some((lsn, _)) => Ok((Point::After(lsn), description)),
        None if ends_after(recovery, backup.stop_lsn, &range, time).await? => {
            recovery.survey.outside(Target::Time(time))
        }
        None => Ok((Point::Before(backup.stop_lsn), description)),
    }
}

/// Whether the backup itself contains a later commit.
async fn ends_after(recovery: &Recovery<'_>, stop: Lsn, range: &Range<Lsn>, time: Wall) -> Result<bool, PgError> {
    let commits =
        commits(recovery.reader(), range, recovery.survey.archive.number(stop).saturating_sub(STEP), time).await?;
    Ok(commits.iter().any(|(lsn, at)| *lsn < stop && *at > time))
}

/// Those from this segment on. One more segment is read, because a record can continue there. Damage after a commit
/// that is later than `until` is no error.
async fn commits(
    reader: Reader<'_>,
    range: &Range<Lsn>,
    number: u64,
    until: Wall,
) -> Result<Vec<(Lsn, Wall)>, PgError> {
    let archive = reader.archive;
    let part = archive.start_of(number).max(range.start)..archive.start_of(number + STEP + 1).min(range.end);
    let (found, damage) = reader.scan_until_damage(part, Some("Transaction"), wal::commit_time).await?;
    let Some(damage) = damage else { return Ok(found) };
    match found.iter().map(|(_, at)| *at).max() {
        Some(last) if last > until => Ok(found),
        Some(last) => failure(format!("{}. A target before {} does not need that WAL", damage.reason, utc(last))),
        None => failure(damage.reason),
    }
}

/// A binary search. The result only saves reading, so wrong times of the files do no harm.
async fn first_archived_after(recovery: &Recovery<'_>, mut numbers: Range<u64>, time: Wall) -> Result<u64, PgError> {
    while numbers.end.saturating_sub(numbers.start) > STEP {
        let (middle, survey) = (numbers.start.midpoint(numbers.end), &recovery.survey);
        match recovery.repository.archived_at(&survey.directory, &survey.archive.name(middle)).await? {
            Some(at) if at.as_second() < time.as_second() => numbers.start = middle,
            _ => numbers.end = middle,
        }
    }
    Ok(numbers.start)
}
