//! Checks a timeline that was chosen only for its number. A promotion by mistake has a higher one than the cluster, which
//! goes on without it.

use super::archive::Archive;
use super::reader::Reader;
use super::recovery::Recovery;
use super::survey::Contents;
use super::{failure, wal};
use crate::cluster::backup::{Backup, Target, utc};
use crate::postgres::PgError;
use crate::postgres::data_dir::history;
use crate::types::{Lsn, Timeline, Wall};
use std::collections::BTreeMap;
use std::ops::Range;

/// A former primary commits for a moment after a failover or a restore, and the clocks of the hosts differ.
const OVERLAP_SECONDS: i64 = 300;
const END: Lsn = Lsn(u64::MAX);

/// The part of a lower timeline that is outside the chosen history.
#[derive(Debug, PartialEq)]
struct Branch {
    timeline: Timeline,
    start: Lsn,
    /// When its last backup began.
    backup: Option<Wall>,
    commit: Option<Wall>,
}

impl Branch {
    /// Whether it was in use after the last activity of the chosen history.
    fn outlasts(&self, activity: Option<Wall>) -> bool {
        let activity = activity.unwrap_or(Wall::UNIX_EPOCH);
        self.backup.is_some_and(|at| at > activity)
            || self.commit.is_some_and(|at| at.duration_since(activity).as_secs() > OVERLAP_SECONDS)
    }

    fn describe(&self) -> String {
        describe(self.timeline, self.backup.max(self.commit))
    }
}

fn describe(timeline: Timeline, activity: Option<Wall>) -> String {
    format!("--timeline {timeline} (last known activity: {})", activity.map_or("none".to_owned(), utc))
}

/// The branches in the listing, without their commits.
fn branches(archive: &Archive, backups: &[&Backup]) -> Vec<Branch> {
    let mut starts = BTreeMap::new();
    for (timeline, run) in archive.runs.iter().filter(|(timeline, _)| *timeline < archive.timeline) {
        let start = archive.end_of(*timeline).unwrap_or(archive.start_of(run.start));
        if archive.start_of(run.end) > start {
            starts.entry(*timeline).or_insert(start);
        }
    }
    let branch = |(timeline, start): (Timeline, Lsn)| {
        let own = backups.iter().filter(|it| it.timeline == timeline && it.stop_lsn > start);
        Branch { timeline, start, backup: own.map(|it| it.started_at).max(), commit: None }
    };
    starts.into_iter().map(branch).collect()
}

/// Fails with a list of the branches if one of them was in use after the recovery's history.
pub(super) async fn require_latest(
    recovery: &mut Recovery<'_>,
    contents: &Contents<'_>,
    target: &Target,
) -> Result<(), PgError> {
    require_histories(recovery, contents).await?;
    let mut others = branches(&recovery.survey.archive, &contents.backups().collect::<Vec<_>>());
    let Some(first_fork) = others.iter().map(|branch| branch.start).min() else { return Ok(()) };
    let (chosen, backups) = (recovery.survey.archive.timeline, &recovery.survey.catalog.backups);
    let time = if let Target::Time(time) = target { *time } else { Wall::MAX };
    let Some(base) = backups.iter().rfind(|it| it.ended_at <= time).map(|it| it.stop_lsn) else {
        // The chosen history cannot be restored. The normal error is returned, unless another one can.
        others.retain(|branch| branch.backup.is_some_and(|at| at <= time));
        return refuse(format!("no backup leads to timeline {chosen}"), others.iter().map(Branch::describe).collect());
    };
    let last_backup = contents.backups().filter(|it| it.timeline == chosen).chain(backups).map(|it| it.ended_at).max();
    recovery.prepare_reading(base).await?;
    recovery.activity.begin("comparing the timelines");
    let activity = last_activity(recovery, END).await?.max(last_backup);
    for branch in &mut others {
        let (recorded, unreadable) = last_time(recovery, branch.timeline, branch.start..END).await?;
        branch.commit = recorded.max(unreadable);
    }
    others.retain(|branch| branch.outlasts(activity));
    // Before the first fork, all histories are the same.
    if others.is_empty() || time < Wall::MAX && last_activity(recovery, first_fork).await? > Some(time) {
        return Ok(());
    }
    refuse(
        format!("a lower timeline was in use after timeline {chosen}, which may be from a promotion by mistake"),
        others.iter().map(Branch::describe).chain([describe(chosen, activity)]).collect(),
    )
}

/// The WAL of a timeline without its history file cannot be replayed, and can have any number of commits.
async fn require_histories(recovery: &Recovery<'_>, contents: &Contents<'_>) -> Result<(), PgError> {
    let Some(highest) = contents.above(&recovery.survey.archive).await? else { return Ok(()) };
    let known = contents.newest_before(Timeline(u32::MAX)).await?;
    if highest <= known {
        return Ok(());
    }
    failure(format!(
        "the repository has WAL of timeline {highest}, but lacks its history file {}. Use another repository, or archive \
         that file from the pg_wal of a member. To restore without the commits on timeline {highest}, add --timeline {known}",
        history::file_name(highest)
    ))
}

fn refuse(reason: String, choices: Vec<String>) -> Result<(), PgError> {
    match choices.is_empty() {
        true => Ok(()),
        false => failure(format!("{reason}. Choose the history with {}", choices.join(" or "))),
    }
}

/// The last commit or promotion on the chosen history before `limit`. The times of files do not count, because a copy of
/// the repository would make any history look recent.
async fn last_activity(recovery: &Recovery<'_>, limit: Lsn) -> Result<Option<Wall>, PgError> {
    let archive = &recovery.survey.archive;
    for (timeline, end) in archive.ancestors.iter().copied().chain([(archive.timeline, END)]).rev() {
        if let (Some(time), _) = last_time(recovery, timeline, Lsn(0)..end.min(limit)).await? {
            return Ok(Some(time));
        }
    }
    Ok(None)
}

/// The last commit or promotion in the segments of one timeline, and the time of the newest unreadable file after it.
async fn last_time(
    recovery: &Recovery<'_>,
    timeline: Timeline,
    range: Range<Lsn>,
) -> Result<(Option<Wall>, Option<Wall>), PgError> {
    let archive = &Archive { timeline, ancestors: Vec::new(), ..recovery.survey.archive.clone() };
    let (reader, mut unreadable) = (Reader { archive, ..recovery.reader() }, None);
    let select = |text: &str| wal::commit_time(text).or_else(|| wal::promotion_time(text));
    for number in archive.own_runs().into_iter().flatten().rev() {
        let part = archive.start_of(number).max(range.start)..archive.start_of(number + 1).min(range.end);
        if part.is_empty() {
            continue;
        }
        let (found, damage) = reader.scan_until_damage(part, None, select).await?;
        if damage.is_some() && unreadable.is_none() {
            unreadable = recovery.repository.archived_at(&recovery.survey.directory, &archive.name(number)).await?;
        }
        if let Some((_, time)) = found.last() {
            return Ok((Some(*time), unreadable));
        }
    }
    Ok((None, unreadable))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(second: i64) -> Option<Wall> {
        Wall::from_second(second).ok()
    }

    #[test]
    fn only_wal_and_backups_outside_the_history_form_a_branch() {
        let backup = |stop, second| Backup {
            timeline: Timeline(1),
            stop_lsn: Lsn(stop),
            started_at: at(second).unwrap(),
            ..Backup::default()
        };
        let found = |runs: &[(u32, Range<u64>)], backups: &[&Backup]| {
            let runs = runs.iter().map(|(timeline, run)| (Timeline(*timeline), run.clone())).collect();
            let ancestors = vec![(Timeline(1), Lsn(550))];
            let archive = Archive { segment_size: 100, timeline: Timeline(3), ancestors, runs };
            branches(&archive, backups).iter().map(|it| (it.timeline.0, it.start.0, it.backup)).collect::<Vec<_>>()
        };
        let (shared, later) = (&backup(200, 10), &backup(700, 20));
        assert_eq!(found(&[(1, 1..5), (3, 5..9), (4, 6..7)], &[shared]), []);
        assert_eq!(found(&[(1, 1..6), (2, 4..5)], &[shared]), [(1, 550, None), (2, 400, None)]);
        assert_eq!(found(&[(1, 1..8)], &[shared, later]), [(1, 550, at(20))]);
    }

    #[test]
    fn a_later_backup_or_much_later_commits_leave_the_choice_to_the_operator() {
        for (backup, commit, activity, expected) in [
            (at(999), at(1300), at(1000), false),
            (at(1001), None, at(1000), true),
            (None, at(1301), at(1000), true),
            (None, at(1000), None, true),
            (None, None, None, false),
        ] {
            let branch = Branch { timeline: Timeline(1), start: Lsn(0), backup, commit };
            assert_eq!(branch.outlasts(activity), expected, "{branch:?}");
        }
    }
}
