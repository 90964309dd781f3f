//! Rebuilds indexes on the new primary, one at a time and without blocking clients.

use super::sql::{self, column};
use super::{Work, indexes};
use crate::postgres::PgError;
use crate::postgres::connection::local;
use crate::postgres::connection::session::Session;
use crate::postgres::data_dir::stale_indexes::{StaleIndex, StaleIndexes};
use crate::postgres::process::program::pause;
use std::time::Duration;
use tracing::{info, warn};

const POLL: Duration = Duration::from_millis(500);
const BUILD_TIMEOUT: Duration = Duration::from_hours(7 * 24);
/// A build waits for all older transactions.
const LOCK_TIMEOUT: &str = "SET lock_timeout = '10min'";
/// What must remain free on a disk, and below `max_slot_wal_keep_size`.
const RESERVE: u64 = 64 << 20;
/// The next build begins when the standbys lack no more WAL than this.
const MAX_LAG: u64 = 64 << 20;
const LAG_TIMEOUT: Duration = Duration::from_mins(10);
/// The rebuild continues after this many restarts of the server. It may be their cause.
const MOST_RESTARTS: usize = 3;
const RESTART_TIMEOUT: Duration = Duration::from_mins(5);

const INDEX: &str = "SELECT pg_catalog.format('%s.%I', relnamespace::regnamespace, relname), \
    pg_catalog.pg_relation_size(oid) FROM pg_catalog.pg_class WHERE oid = ";
/// What a failed build leaves, unless someone is building an index of that table.
const LEFTOVERS: &str = "SELECT pg_catalog.format('DROP INDEX CONCURRENTLY IF EXISTS %s.%I', relnamespace::regnamespace, relname) \
    FROM pg_catalog.pg_index JOIN pg_catalog.pg_class c ON c.oid = indexrelid \
    WHERE NOT indisvalid AND relname ~ '_cc(new|old)[0-9]*$' AND indrelid NOT IN (SELECT relid \
        FROM pg_catalog.pg_stat_progress_create_index WHERE datname = pg_catalog.current_database())";
/// The lag of the physical standbys, and the WAL that can be written before a slot is invalidated.
const WAL: &str = "SELECT (SELECT pg_catalog.max(pg_catalog.pg_current_wal_lsn() - flush_lsn) FROM pg_catalog.pg_stat_replication \
        JOIN pg_catalog.pg_stat_activity a USING (pid) WHERE datid IS NULL), \
    (SELECT GREATEST(0, pg_catalog.min(safe_wal_size)) FROM pg_catalog.pg_replication_slots HAVING count(safe_wal_size) > 0)";
const PHASE: &str = "SELECT phase || coalesce(', ' || 100 * blocks_done / NULLIF(blocks_total, 0) || '%', '') \
    FROM pg_catalog.pg_stat_progress_create_index WHERE pid = ";
/// The builds of an agent that was killed.
const END_EARLIER: &str = "SELECT pg_catalog.pg_terminate_backend(pid, 10000) FROM pg_catalog.pg_stat_activity \
    WHERE application_name = 'Patroni' AND query LIKE 'REINDEX INDEX CONCURRENTLY %'";

/// Stores the list of the indexes to rebuild, unless an interrupted attempt has.
pub(super) async fn plan(work: &Work<'_>) -> Result<(), PgError> {
    if StaleIndexes::left(work.instance).await.is_some_and(|list| list.upgrade == work.task.id) {
        return Ok(());
    }
    let mut found = Vec::new();
    for database in sql::databases(&sql::connect(&local::conninfo(work.instance)).await?).await? {
        let session = sql::connect_to(work.instance, &database).await?;
        found.extend(indexes::find(&session, &database, (work.task.from, work.task.to)).await?);
    }
    if found.is_empty() {
        return Ok(());
    }
    StaleIndexes { upgrade: work.task.id.clone(), major: work.task.to, indexes: found }.write(work.instance)
}

/// The error names the indexes that are left.
pub(super) async fn run(work: &Work<'_>) -> Result<(), PgError> {
    let (clock, mut restarts) = (work.instance.clock(), 0);
    let mut monitor = sql::connect(&local::conninfo(work.instance)).await?;
    loop {
        let result = rebuild_all(work, &monitor).await;
        let has_failed = result.as_ref().is_err_and(|error| *error != PgError::Cancelled);
        if !has_failed || restarts == MOST_RESTARTS || column(&monitor, "SELECT 1").await.is_ok() {
            return result;
        }
        // The server has been restarted.
        let until = clock.mono() + RESTART_TIMEOUT;
        restarts += 1;
        monitor = loop {
            pause(POLL, work.cancel).await?;
            match sql::connect(&local::conninfo(work.instance)).await {
                Ok(session) => break session,
                Err(_) if clock.mono() >= until => return result,
                Err(_) => {}
            }
        };
    }
}

async fn rebuild_all(work: &Work<'_>, monitor: &Session) -> Result<(), PgError> {
    let Some(StaleIndexes { indexes: mut stale, .. }) = StaleIndexes::left(work.instance).await else { return Ok(()) };
    // The check and `doctor` name these for the operator.
    stale.retain(|index| !index.is_exclusion);
    column(monitor, END_EARLIER).await?;
    let mut first_failure = None;
    for (done, index) in stale.iter().enumerate() {
        let what = format!("rebuilding index {} of {}, {index}", done + 1, stale.len());
        work.activity.update(|| what.clone());
        let Err(error) = rebuild(work, monitor, index, &what).await else { continue };
        if error == PgError::Cancelled {
            return Err(error);
        }
        warn!("Could not rebuild index {index}: {error}");
        // Every other build would wait as long.
        let is_general = matches!(error, PgError::TimedOut(_) | PgError::NoConnection(_) | PgError::ServerDown(_));
        first_failure.get_or_insert(error);
        if is_general {
            break;
        }
    }
    // The list cannot be compared with a server that is down.
    column(monitor, "SELECT 1").await?;
    let left = StaleIndexes::left(work.instance).await.map(|list| list.indexes).unwrap_or_default();
    let Some(error) = first_failure.filter(|_| !left.is_empty()) else { return Ok(()) };
    let names: Vec<String> = left.iter().map(StaleIndex::to_string).collect();
    Err(PgError::Sql(indexes::listing(
        &format!("REINDEX has failed ({error}), so searches can miss rows with"),
        &names,
    )))
}

async fn rebuild(work: &Work<'_>, monitor: &Session, index: &StaleIndex, what: &str) -> Result<(), PgError> {
    let session = sql::connect_to(work.instance, &index.database).await?;
    column(&session, LOCK_TIMEOUT).await?;
    remove_leftovers(&session).await?;
    let rows = session.query_within(&format!("{INDEX}{}", index.oid), sql::QUERY_TIMEOUT).await?;
    let Some((name, size)) = rows.first().and_then(|row| row.text(0).zip(row.parse::<u64>(1))) else { return Ok(()) };
    await_standbys(work, monitor).await?;
    // The new index, its temporary files and its WAL.
    require_room(work, monitor, index, size.saturating_mul(3), size).await?;
    let pid = column(&session, "SELECT pg_catalog.pg_backend_pid()").await?.concat();
    info!("Rebuilding index {index}");
    let statement = format!("REINDEX INDEX CONCURRENTLY {name}");
    let mut build = std::pin::pin!(session.query_within(&statement, BUILD_TIMEOUT));
    let result = tokio::select! {
        result = &mut build => result.map(drop).map_err(|error| match error.is("55P03") {
            true => PgError::TimedOut("a transaction was open for 10 minutes".to_owned()),
            false => error.into(),
        }),
        error = supervise(work, monitor, index, (&pid, what)) => {
            column(monitor, &format!("SELECT pg_catalog.pg_cancel_backend({pid})")).await?;
            build.await.map(drop).map_err(|_| error)
        }
    };
    if result.is_err() {
        // A rollback or `--finish` may be waiting for this task.
        let timeout = if result == Err(PgError::Cancelled) { "SET lock_timeout = '30s'" } else { LOCK_TIMEOUT };
        if let Err(error) = column(&session, timeout).await.and(remove_leftovers(&session).await) {
            warn!("Drop the invalid index that the rebuild of {index} has left: {error}");
        }
    }
    result
}

async fn remove_leftovers(session: &Session) -> Result<(), PgError> {
    for statement in column(session, LEFTOVERS).await? {
        info!("Running {statement}");
        session.query_within(&statement, BUILD_TIMEOUT).await?;
    }
    Ok(())
}

/// Shows the progress of a build, until there is a reason to cancel it.
async fn supervise(work: &Work<'_>, monitor: &Session, index: &StaleIndex, (pid, what): (&str, &str)) -> PgError {
    let round = async || {
        pause(POLL, work.cancel).await?;
        let phase = column(monitor, &format!("{PHASE}{pid}")).await?.concat();
        work.activity.update(|| format!("{what}: {phase}"));
        require_room(work, monitor, index, 0, 0).await
    };
    loop {
        if let Err(error) = round().await {
            return error;
        }
    }
}

async fn wal_figures(monitor: &Session) -> Result<[Option<u64>; 2], PgError> {
    let rows = monitor.query_within(WAL, sql::QUERY_TIMEOUT).await?;
    Ok([0, 1].map(|column| rows.first().and_then(|row| row.parse(column))))
}

/// Waits for as long as the lag shrinks.
async fn await_standbys(work: &Work<'_>, monitor: &Session) -> Result<(), PgError> {
    let clock = work.instance.clock();
    let (mut least, mut since) = (u64::MAX, clock.mono());
    while let [Some(lag), _] = wal_figures(monitor).await?
        && lag > MAX_LAG
    {
        if lag < least {
            (least, since) = (lag, clock.mono());
        } else if clock.mono().since(since) >= LAG_TIMEOUT {
            return Err(PgError::TimedOut("a standby does not keep up".to_owned()));
        }
        work.activity.update(|| format!("waiting for a standby that lacks {} MB of WAL", lag >> 20));
        pause(POLL, work.cancel).await?;
    }
    Ok(())
}

async fn require_room(
    work: &Work<'_>,
    monitor: &Session,
    index: &StaleIndex,
    disk: u64,
    wal: u64,
) -> Result<(), PgError> {
    let file = work.layout.data.join(&index.file);
    for (place, needed) in [(file.with_file_name(""), disk), (work.layout.data.join("pg_wal"), wal)] {
        let statistics = work.on_disk("read the free space", move |_| Ok(rustix::fs::statvfs(&place)?)).await?;
        let (free, needed) = (statistics.f_bavail.saturating_mul(statistics.f_frsize), needed.saturating_add(RESERVE));
        if free < needed {
            return Err(PgError::File(format!("a disk has {} MB free, and needs {} MB", free >> 20, needed >> 20)));
        }
    }
    // A standby that keeps up moves its slot during the build.
    match wal_figures(monitor).await? {
        [_, Some(room)] if room < RESERVE => {
            Err(PgError::Sql("its WAL would invalidate a replication slot".to_owned()))
        }
        _ => Ok(()),
    }
}
