//! What a repository can restore on the cluster's history. A restore after the loss of all hosts has only the repository,
//! so a member's files may show that something is missing, but never make up for it.

use super::archive::{Archive, ancestors};
use super::pgbackrest::Repository;
use super::reader::Reader;
use super::scratch::Installation;
use super::survey::{Contents, Survey};
use super::target::local_history;
use super::work_directory::tablespaces;
use super::{commit_time, on_disk};
use crate::cluster::backup::{Backup, Catalog, Window};
use crate::postgres::PgError;
use crate::postgres::data_dir::history;
use crate::postgres::instance::Instance;
use crate::postgres::process::task_activity::Activity;
use crate::postgres::upgrade::layout::remove;
use crate::types::{Lsn, Timeline, Wall};
use jiff::SignedDuration;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::PathBuf;

/// The end of a window is looked for in this many segments, and in this many windows.
const READ_SEGMENTS: usize = 4;
const READ_WINDOWS: usize = 4;
/// How long the leader may take to copy a segment that has filled a hole in the first repository.
const COPY_DELAY: SignedDuration = SignedDuration::from_secs(30);

/// `known` is an earlier catalog, which saves reading the WAL again.
pub async fn read(
    instance: &Instance,
    repository: &Repository,
    (system_id, timeline): (&str, Timeline),
    known: Option<&Catalog>,
) -> Result<Catalog, PgError> {
    let activity = &Activity::new(instance.clock().clone());
    let contents = Contents::read(repository, Some(system_id)).await?;
    let mut survey = contents.survey(timeline, None, activity).await?;
    survey.catalog.foreign_timeline = contents.above(&survey.archive).await?;
    let own = local_history(&instance.data_dir(), timeline).filter(|text| !history::is_placeholder(text.as_bytes()));
    match own.map(|text| ancestors(&text)).filter(|own| *own != survey.archive.ancestors) {
        Some(own) if survey.history.is_empty() => add_earlier_timelines(&contents, &mut survey, own).await?,
        // Another server has begun a timeline with the same number.
        Some(_) => survey.catalog.foreign_timeline = survey.catalog.foreign_timeline.or(Some(timeline)),
        None => {}
    }
    date_windows(instance, repository, &mut survey, known, activity).await;
    let mut catalog = survey.catalog;
    let since = catalog.checked_at - if repository.is_relayed() { COPY_DELAY } else { SignedDuration::ZERO };
    if let Some(last) = catalog.windows.last_mut() {
        let is_lag =
            !last.lacks_history() && last.missing.take_if(|name| is_on_its_way(instance, name, since)).is_some();
        catalog.is_unsettled = is_lag || last.lacks_history();
    }
    let live = tablespaces(&instance.data_dir());
    if let Some(last) = catalog.backups.last().filter(|_| !live.is_empty()) {
        let saved = repository.tablespaces(&last.label).await?;
        catalog.lacks_tablespace = live.keys().any(|oid| !saved.contains_key(oid));
    }
    Ok(catalog)
}

/// Without the history file of the cluster's timeline, the backups of its ancestors lead only to the end of the newest
/// ancestor that the repository knows.
async fn add_earlier_timelines(
    contents: &Contents<'_>,
    survey: &mut Survey,
    own: Vec<(Timeline, Lsn)>,
) -> Result<(), PgError> {
    let is_earlier = |backup: &&Backup| own.iter().any(|(of, end)| *of == backup.timeline && backup.stop_lsn <= *end);
    let backups: Vec<Backup> = contents.backups().filter(is_earlier).cloned().collect();
    for (ancestor, end) in own.iter().rev().take_while(|(of, _)| backups.iter().any(|it| it.timeline <= *of)) {
        let history = contents.history(*ancestor).await?;
        if history.is_none() && backups.iter().all(|backup| backup.timeline != *ancestor) {
            continue;
        }
        let mut archive = Archive::new(survey.archive.segment_size, *ancestor, &history.unwrap_or_default());
        let last = archive.number(*end);
        archive.runs = survey.archive.runs.iter().map(|(of, run)| (*of, run.start..run.end.min(last))).collect();
        let (backups, mut windows) = archive.windows(backups);
        if let Some(window) = windows.last_mut() {
            window.missing.get_or_insert_with(|| history::file_name(survey.archive.timeline));
        }
        survey.catalog.backups.splice(..0, backups);
        survey.catalog.windows.splice(..0, windows);
        break;
    }
    survey.archive.ancestors = own;
    Ok(())
}

/// Parallel archiving stores segments out of order. One that the primary's archiver has not finished, or only since
/// `since`, is part of the archive lag, and no gap.
fn is_on_its_way(instance: &Instance, segment: &str, since: Wall) -> bool {
    let mark = |suffix: &str| instance.wal_dir().join(format!("archive_status/{segment}.{suffix}")).metadata().ok();
    // The rename to `.done` leaves the time of modification as it was.
    let done_at = || mark("done").and_then(|it| Wall::new(it.ctime(), it.ctime_nsec().try_into().ok()?).ok());
    mark("ready").is_some() || done_at() >= Some(since)
}

/// Moves the end of each window to its last commit. The time of a file can be hours later, as after an outage. If the WAL
/// cannot be read, the earlier end stays.
async fn date_windows(
    instance: &Instance,
    repository: &Repository,
    survey: &mut Survey,
    known: Option<&Catalog>,
    activity: &Activity,
) {
    let mut windows = survey.catalog.windows.clone();
    for (age, window) in windows.iter_mut().rev().enumerate() {
        let earlier: Vec<&Window> = survey.catalog.earlier_ends(known, window).collect();
        window.to = earlier.iter().map(|it| it.to).fold(window.to, Wall::max);
        if age >= READ_WINDOWS || earlier.iter().any(|it| it.to_lsn == window.to_lsn) {
            continue;
        }
        match last_commit(instance, repository, survey, window, activity).await {
            Ok(time) => {
                // `restore --to` needs a commit after its target.
                let second = time.and_then(|time| Wall::from_second(time.as_second()).ok());
                window.to = window.to.max(second.unwrap_or_default());
            }
            Err(error) => tracing::debug!("Could not read the last WAL in {}: {error}", repository.place),
        }
    }
    survey.catalog.windows = windows;
}

fn scratch_parent(instance: &Instance) -> PathBuf {
    instance.settings().backup.dir.join("last-commit")
}

/// Removes what an agent that was killed has left.
pub async fn remove_scratch(instance: &Instance) -> Result<(), PgError> {
    let parent = scratch_parent(instance);
    on_disk("remove the fetched WAL", move || remove(&parent)).await
}

async fn last_commit(
    instance: &Instance,
    repository: &Repository,
    survey: &Survey,
    window: &Window,
    activity: &Activity,
) -> Result<Option<Wall>, PgError> {
    let (parent, control) = (scratch_parent(instance), instance.data_dir().join("global/pg_control"));
    // pgBackRest needs only the control file of a data directory.
    let prepare = move || {
        std::fs::DirBuilder::new().recursive(true).mode(0o700).create(&parent)?;
        let dir = tempfile::tempdir_in(parent)?;
        std::fs::create_dir(dir.path().join("global"))?;
        std::fs::copy(control, dir.path().join("global/pg_control")).map(|_| dir)
    };
    let dir = on_disk("make a directory for WAL", prepare).await?;
    let installation = &Installation::without_parameters(instance, survey.major).await?;
    let reader = Reader { repository, installation, archive: &survey.archive, dir: dir.path(), activity };
    let ends = survey.catalog.backups.iter().map(|backup| backup.stop_lsn).filter(|end| *end <= window.to_lsn);
    commit_time::last_in(reader, ends.fold(window.from_lsn, Lsn::max)..window.to_lsn, READ_SEGMENTS).await
}
