//! The regular work on a repository: markers, backups and their expiry.

use super::archive::{Archive, segment_name};
use super::output::{DEFAULT_RETENTION, SEGMENT_SIZE, Stanza};
use super::pgbackrest::Repository;
use super::survey::Contents;
use super::target::local_history;
use super::{QUERY_TIMEOUT, failure, on_disk, relay};
use crate::cluster::backup::{ArchiveMark, Backup, Catalog, WalPoint, expiry};
use crate::config::backup::Policy;
use crate::postgres::PgError;
use crate::postgres::connection::local;
use crate::postgres::connection::options::SessionOptions;
use crate::postgres::data_dir::history;
use crate::postgres::instance::Instance;
use crate::postgres::process::activity::unchanged_for;
use crate::postgres::process::program::pause;
use crate::postgres::process::task_activity::Activity;
use crate::postgres::provision::archive::ready_segments;
use crate::types::{Lsn, Timeline, Wall};
use std::time::Duration;

const ARCHIVE_POLL: Duration = Duration::from_millis(50);
const ARCHIVE_TIMEOUT: Duration = Duration::from_secs(30);
/// Together with that, it is less than patronictl waits for a response.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(15);
/// A transaction with an ID has a commit record.
const MARKER: &str = "SELECT pg_catalog.pg_current_wal_insert_lsn(), pg_catalog.txid_current(), \
    pg_catalog.set_config('synchronous_commit', 'local', false)";
const SWITCH: &str = "SELECT pg_catalog.pg_switch_wal(), setting, \
    pg_catalog.pg_walfile_name(pg_catalog.pg_current_wal_lsn()) FROM pg_catalog.pg_settings WHERE name = 'wal_segment_size'";
const SIZE: &str = "SELECT setting FROM pg_catalog.pg_settings WHERE name = 'wal_segment_size'";
const READERS: &str = "SELECT slot_type || ' slot', slot_name::text FROM pg_catalog.pg_replication_slots \
    WHERE NOT temporary UNION SELECT 'replication client', application_name FROM pg_catalog.pg_stat_replication";
/// Finds the advisory lock that pgBackRest holds during a backup.
const BACKUP_LOCK: &str = "SELECT FROM pg_catalog.pg_locks WHERE locktype = 'advisory' AND objsubid = 1 \
    AND (classid::int8 << 32) | objid::int8 = 12340078987004321";
const LOCK_POLL: Duration = Duration::from_secs(1);
const LOCK_ROUNDS: u32 = 120;

/// Commits a marker on the primary, and waits up to 30 s until it is archived.
pub async fn mark(instance: &Instance) -> Result<ArchiveMark, PgError> {
    mark_until(instance, async |_| tokio::time::sleep(ARCHIVE_TIMEOUT).await).await
}

/// Like [`mark`], but waits for as long as the archiver completes earlier segments.
pub async fn mark_after_backlog(instance: &Instance) -> Result<ArchiveMark, PgError> {
    let backlog = async |segment: &String| {
        let marks = instance.wal_dir().join("archive_status");
        let ready = on_disk("read archive_status", move || ready_segments(&marks)).await.unwrap_or_default();
        Some(ready.iter().filter(|name| *name < segment).count() as u64)
    };
    mark_until(instance, async |segment| unchanged_for(ARCHIVE_TIMEOUT, async || backlog(&segment).await).await).await
}

async fn mark_until(instance: &Instance, limit: impl AsyncFnOnce(String)) -> Result<ArchiveMark, PgError> {
    let session = local::open(instance, &SessionOptions::unlimited()).await?;
    let lsn = session.query_within(MARKER, QUERY_TIMEOUT).await?.first().and_then(|row| row.parse(0));
    let switched = session.query_within(SWITCH, QUERY_TIMEOUT).await?.first().and_then(|row| {
        let (end, size): (Lsn, u64) = (row.parse(0)?, row.parse(1)?);
        let timeline = Timeline(u32::from_str_radix(row.text(2)?.get(..8)?, 16).ok()?);
        Some((timeline, segment_name(timeline, end.0.saturating_sub(1).checked_div(size)?, size)))
    });
    let (Some(lsn), Some((timeline, segment))) = (lsn, switched) else { return failure("the WAL position is unknown") };
    let rows = session.query_within(READERS, QUERY_TIMEOUT).await?;
    let readers = rows.iter().filter_map(|row| Some((row.text(0)?.to_owned(), row.text(1)?.to_owned()))).collect();
    let ready = instance.wal_dir().join(format!("archive_status/{segment}.ready"));
    let archiver = async {
        while ready.exists() {
            tokio::time::sleep(ARCHIVE_POLL).await;
        }
    };
    tokio::select! {
        () = archiver => {}
        () = limit(segment.clone()) => {}
    }
    // `archive_command` can succeed without storing anything. The restore itself reports an unreadable repository.
    let lookup = tokio::time::timeout(LOOKUP_TIMEOUT, is_stored(instance, &segment));
    let is_archived = !ready.exists() && lookup.await != Ok(Ok(false));
    Ok(ArchiveMark { marker: WalPoint { timeline, lsn }, is_archived, readers })
}

async fn is_stored(instance: &Instance, segment: &str) -> Result<bool, PgError> {
    let repository = Repository::of(&instance.settings(), &tokio::sync::watch::channel(false).1)?;
    let Some(stanza) = repository.read_stanza().await? else { return Ok(false) };
    Ok(repository.archived_at(&stanza.archive, segment).await?.is_some())
}

/// On the primary: creates the stanza if `is_new`, or continues it after one of the `former` system identifiers.
pub async fn register(
    instance: &Instance,
    repository: &Repository,
    (system_id, former): (&str, &[String]),
    is_new: bool,
) -> Result<(), PgError> {
    let session = local::open(instance, &SessionOptions::unlimited()).await?;
    repository.require_support(session.version().number()).await?;
    match repository.read_stanza().await? {
        None if is_new => repository.register(instance, false).await?,
        Some(it) if it.system_id != system_id && former.contains(&it.system_id) => {
            repository.register(instance, true).await?
        }
        _ => {}
    }
    if session.query("SHOW archive_mode").await?.first().and_then(|row| row.text(0)) != Some("on") {
        let scope = &instance.settings().scope;
        return failure(format!("archive_mode needs a restart; run patronictl restart {scope} --rolling --pending"));
    }
    Ok(())
}

/// On the primary: archives the history files that the repository lacks. PostgreSQL offers each only once, possibly
/// while the backups were disabled.
pub async fn archive_histories(
    instance: &Instance,
    repository: &Repository,
    system_id: &str,
    current: Timeline,
) -> Result<(), PgError> {
    let Some(own) = local_history(&instance.data_dir(), current) else { return Ok(()) };
    let contents = Contents::read(repository, Some(system_id)).await?;
    // pgBackRest expires the earlier files.
    let Some(oldest) = contents.backups().map(|backup| backup.timeline).min() else { return Ok(()) };
    for timeline in history::parse(&own).into_iter().map(|line| line.timeline).chain([current]) {
        let (wal_dir, name) = (instance.wal_dir(), history::file_name(timeline));
        let is_missing = timeline > oldest && !contents.timelines.contains(&timeline);
        let awaits_archiver = wal_dir.join(format!("archive_status/{name}.ready")).exists();
        if is_missing && !awaits_archiver && wal_dir.join(&name).exists() {
            repository.push(&wal_dir.join(name)).await?;
        }
    }
    Ok(())
}

/// Fails unless this member can read the cluster's stanza.
pub async fn probe(repository: &Repository, system_id: &str) -> Result<(), PgError> {
    Contents::read(repository, Some(system_id)).await.map(drop)
}

pub async fn back_up(
    instance: &Instance,
    repository: &Repository,
    (is_full, has_inherited): (bool, bool),
    activity: &Activity,
) -> Result<(), PgError> {
    // The session of an interrupted backup keeps pgBackRest's lock until its checkpoint has ended.
    let session = local::open(instance, &SessionOptions::unlimited()).await?;
    for _ in 0..LOCK_ROUNDS {
        if session.query_within(BACKUP_LOCK, QUERY_TIMEOUT).await?.is_empty() {
            break;
        }
        activity.begin("waiting for the end of another pgBackRest backup");
        pause(LOCK_POLL, &repository.cancel).await?;
    }
    let rows = session.query_within(SIZE, QUERY_TIMEOUT).await?;
    drop(session);
    let size = rows.first().and_then(|row| row.text(0)).map(|size| format!("{SEGMENT_SIZE}={size}"));
    let is_default = instance.settings().backup.policy.as_ref().is_some_and(|policy| !policy.has_retention);
    let annotations: Vec<String> = size
        .into_iter()
        .chain(is_default.then(|| format!("{DEFAULT_RETENTION}={}", if has_inherited { "suspended" } else { "y" })))
        .collect();
    repository.back_up(instance, is_full, &annotations, activity).await
}

/// Whether the newest backup of a further repository can still get its WAL, because no later segment has arrived.
pub async fn lacks_wal_of_backup(
    repository: &Repository,
    timeline: Timeline,
    activity: &Activity,
) -> Result<bool, PgError> {
    let contents = Contents::read(repository, None).await?;
    let Some((backup, first)) = contents.stanza.backups.last().filter(|it| it.0.timeline == timeline) else {
        return Ok(false);
    };
    let archive = contents.list(Archive::new(contents.segment_size(), timeline, ""), first, activity).await?;
    Ok(archive.runs.iter().all(|(of, run)| *of != timeline || run.end <= archive.number(backup.end().lsn)))
}

/// Waits until a further repository has the WAL of its newest backup.
pub async fn await_wal_of_backup(repository: &Repository, activity: &Activity) -> Result<(), PgError> {
    let stanza = repository.read_stanza().await?;
    let Some((backup, _)) = stanza.as_ref().and_then(|it| it.backups.last()) else { return Ok(()) };
    relay::await_wal(repository, backup.end(), relay::PATIENCE, activity).await
}

/// Removes the backups beyond the retention. pgBackRest keeps the newest full one, whichever history that is on.
pub async fn expire(instance: &Instance, repository: &Repository, catalog: &Catalog) -> Result<(), PgError> {
    let contents = Contents::read(repository, Some(&catalog.system_id)).await?;
    if contents.backups().filter(|backup| backup.is_full).last() != catalog.last_full() {
        return Ok(());
    }
    let all: Vec<Backup> = contents.earlier.iter().chain(contents.backups()).cloned().collect();
    let is_good = |it: &Backup| !it.has_bad_pages && (catalog.backups.contains(it) || contents.earlier.contains(it));
    let retention = instance.settings().backup.policy.as_ref().and_then(Policy::limit);
    repository.expire(retention.and_then(|it| expiry::safe_count(&all, is_good, it, instance.clock().wall()))).await
}

/// The backups that are older than the default retention, unless that has applied to the stanza since they were taken.
pub(super) fn inherited(generations: &[Stanza], now: Wall) -> Vec<&Backup> {
    let all = generations.iter().flat_map(|stanza| stanza.backups.iter().map(move |(backup, _)| (stanza, backup)));
    let since = all.rev().take_while(|(stanza, backup)| stanza.under_default.get(&backup.label) != Some(&true));
    let is_old = |backup: &&Backup| {
        Duration::try_from(now.duration_since(backup.ended_at)).is_ok_and(|age| age > Policy::DEFAULT_RETENTION)
    };
    let mut old: Vec<&Backup> = since.map(|(_, backup)| backup).filter(is_old).collect();
    old.reverse();
    old
}

/// Without `is_suspected`, only a backup that was taken while the expiry was suspended shows it. The backups of a running
/// cluster need not have any annotation.
pub async fn has_inherited(repository: &Repository, is_suspected: bool, now: Wall) -> Result<bool, PgError> {
    let generations = repository.generations().await?;
    let was_suspended = generations.iter().any(|stanza| stanza.under_default.values().any(|has_applied| !has_applied));
    Ok((is_suspected || was_suspended) && !inherited(&generations, now).is_empty())
}

/// Whether a backup is beyond the retention. No new backup replaces it, so the one that would stay is read.
pub async fn can_free_space(repository: &Repository, catalog: &Catalog, activity: &Activity) -> Result<bool, PgError> {
    let Some(kept) = catalog.backups.last() else { return Ok(false) };
    if !repository.has_expired_backups().await? {
        return Ok(false);
    }
    activity.begin(&format!("checking the backup {} before older ones expire", kept.label));
    if !repository.is_intact(kept).await? {
        return failure(format!("the backup {} is damaged", kept.label));
    }
    Ok(true)
}
