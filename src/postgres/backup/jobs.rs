//! The regular work on a repository: markers, the catalog, backups and verifications.

use super::archive::segment_name;
use super::pgbackrest::Repository;
use super::recovery::{Placement, Recovery};
use super::scratch::{self, Ending, Installation, Scratch};
use super::survey::{Contents, Survey};
use super::target::local_history;
use super::work_directory::{WorkDirectory, tablespaces};
use super::{QUERY_TIMEOUT, failure, on_disk, relay};
use crate::cluster::backup::{ArchiveMark, Catalog, Point, WalPoint};
use crate::postgres::PgError;
use crate::postgres::connection::options::SessionOptions;
use crate::postgres::connection::{conninfo, local};
use crate::postgres::data_dir::history;
use crate::postgres::instance::Instance;
use crate::postgres::monitoring::host::DATABASES;
use crate::postgres::process::activity::unchanged_for;
use crate::postgres::process::program::pause;
use crate::postgres::process::task_activity::Activity;
use crate::postgres::provision::archive::ready_segments;
use crate::types::{Lsn, PgVersion, Timeline};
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
const READERS: &str = "SELECT slot_type || ' slot', slot_name::text FROM pg_catalog.pg_replication_slots \
    WHERE NOT temporary UNION SELECT 'replication client', application_name FROM pg_catalog.pg_stat_replication";
/// Statements for the current database. Nobody would release the locks of a prepared transaction, an event trigger can
/// forbid the installation of amcheck, and pg_amcheck cannot use the version of it that an upgrade has kept.
const PREPARATIONS: &str = "SELECT pg_catalog.format('ROLLBACK PREPARED %L', gid), 1 FROM pg_catalog.pg_prepared_xacts \
        WHERE database = pg_catalog.current_database() \
    UNION ALL SELECT 'UPDATE pg_catalog.pg_event_trigger SET evtenabled = $$D$$ WHERE evtenabled <> $$D$$', 2 \
    UNION ALL SELECT 'ALTER EXTENSION amcheck UPDATE', 3 FROM pg_catalog.pg_available_extensions \
        WHERE name = 'amcheck' AND installed_version <> default_version ORDER BY 2";
/// Finds the advisory lock that pgBackRest holds during a backup.
const BACKUP_LOCK: &str = "SELECT FROM pg_catalog.pg_locks WHERE locktype = 'advisory' AND objsubid = 1 \
    AND (classid::int8 << 32) | objid::int8 = 12340078987004321";
const LOCK_POLL: Duration = Duration::from_secs(1);
const LOCK_ROUNDS: u32 = 120;
/// A rollback can have many files to remove.
const PREPARATION_TIMEOUT: Duration = Duration::from_mins(10);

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

async fn survey(
    instance: &Instance,
    repository: &Repository,
    system_id: &str,
    at: Timeline,
    activity: &Activity,
) -> Result<Survey, PgError> {
    let contents = Contents::read(repository, Some(system_id)).await?;
    contents.survey(at, local_history(&instance.data_dir(), at), activity).await
}

pub async fn catalog(
    instance: &Instance,
    repository: &Repository,
    system_id: &str,
    at: Timeline,
) -> Result<Catalog, PgError> {
    let activity = &Activity::new(instance.clock().clone());
    let mut catalog = survey(instance, repository, system_id, at, activity).await?.catalog;
    let live = tablespaces(&instance.data_dir());
    if let Some(last) = catalog.backups.last().filter(|_| !live.is_empty()) {
        let saved = repository.tablespaces(&last.label).await?;
        catalog.lacks_tablespace = live.keys().any(|oid| !saved.contains_key(oid));
    }
    Ok(catalog)
}

pub async fn back_up(
    instance: &Instance,
    repository: &Repository,
    is_full: bool,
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
    drop(session);
    repository.back_up(instance, is_full, activity).await
}

/// Waits until a further repository has the WAL of its newest backup.
pub async fn await_wal_of_backup(repository: &Repository, activity: &Activity) -> Result<(), PgError> {
    let stanza = repository.read_stanza().await?;
    let Some((backup, _)) = stanza.as_ref().and_then(|it| it.backups.last()) else { return Ok(()) };
    relay::await_wal(repository, backup.end(), relay::PATIENCE, activity).await
}

/// Removes the backups beyond the retention. pgBackRest keeps the newest full one, whichever history that is on.
pub async fn expire(repository: &Repository, catalog: &Catalog) -> Result<(), PgError> {
    let contents = Contents::read(repository, Some(&catalog.system_id)).await?;
    if contents.backups().filter(|backup| backup.is_full).last() != catalog.last_full() {
        return Ok(());
    }
    repository.expire().await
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

/// Restores up to the marker, checks the result, and removes it. Returns the time until the server was ready.
pub async fn verify(
    instance: &Instance,
    repository: &Repository,
    (system_id, marker): (&str, WalPoint),
    activity: &Activity,
) -> Result<Duration, PgError> {
    remove_verification(instance).await?;
    if repository.is_relayed() {
        relay::await_wal(repository, marker, relay::PATIENCE, activity).await?;
    }
    let survey = survey(instance, repository, system_id, marker.timeline, activity).await?;
    let installation = Installation::of(instance, survey.major).await?;
    let (dir, live) = (verification_directory(instance).scratch(), Some(instance.data_dir()));
    let placement = Placement::Below(dir.with_file_name("tablespaces"));
    let recovery = Recovery::new(repository, installation, survey, (dir, placement), live, activity);
    let result = restore_and_check(recovery, Point::After(marker.lsn), &instance.settings().postgresql.database).await;
    remove_verification(instance).await.and(result)
}

fn verification_directory(instance: &Instance) -> WorkDirectory {
    let purpose = instance.settings().backup.name.as_ref().map_or("verify".to_owned(), |name| format!("verify-{name}"));
    WorkDirectory::new(&instance.data_dir(), &purpose)
}

/// Also removes what an agent that was killed has left.
pub async fn remove_verification(instance: &Instance) -> Result<(), PgError> {
    let directory = verification_directory(instance);
    scratch::end_leftovers(&directory.scratch(), &instance.bin("postgres")).await;
    on_disk("remove the scratch directory", move || directory.remove()).await
}

/// Removes what would block or fail pg_amcheck on sound data. Only for a copy that is removed afterwards.
async fn prepare_for_amcheck(server: &Scratch, database: &str) -> Result<(), PgError> {
    let session = server.connect(database).await?;
    for row in session.query_within(PREPARATIONS, QUERY_TIMEOUT).await? {
        session.query_within(row.text(0).unwrap_or_default(), PREPARATION_TIMEOUT).await?;
    }
    Ok(())
}

async fn restore_and_check(mut recovery: Recovery<'_>, point: Point, database: &str) -> Result<Duration, PgError> {
    let (activity, major) = (recovery.activity, recovery.survey.major);
    let began = activity.clock().mono();
    recovery.unpack_for(point.lsn()).await?;
    // A restore would go on with an older backup, but the operator must learn of the damage.
    if let Some(reason) = recovery.failed.values().next_back() {
        return failure(reason);
    }
    activity.begin("replaying WAL");
    let server = recovery.replay(point, Ending::Promote).await?;
    let took = activity.clock().mono().since(began);
    if major >= 14 {
        activity.begin("running pg_amcheck");
        for row in server.connect(database).await?.query_within(DATABASES, QUERY_TIMEOUT).await? {
            let name = row.text(0).unwrap_or_default();
            // pg_amcheck decides whether this is a failure.
            if let Err(error) = prepare_for_amcheck(&server, name).await {
                tracing::warn!("Could not prepare the database {name} of the restored copy for pg_amcheck: {error}");
            }
        }
        let conn = conninfo::format(&server.conninfo(database), PgVersion(major * 10_000));
        let program = recovery.installation.program("pg_amcheck").arg(format!("--maintenance-db={conn}"));
        // The copy has no other client, so a lock that is still held would never be released.
        let program = program.env("PGOPTIONS", &(server.options() + " -c lock_timeout=10min"));
        let finished = program.args(["--all", "--install-missing"]).run(&recovery.repository.cancel).await?;
        if !finished.success() {
            let report: Vec<&str> =
                finished.stdout.lines().chain(finished.stderr.lines()).map(str::trim).take(6).collect();
            return failure(format!("pg_amcheck has failed on the restored data: {}", report.join(" ")));
        }
    }
    recovery.stop(server).await?;
    Ok(took)
}
