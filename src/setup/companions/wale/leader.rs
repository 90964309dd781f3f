//! Measures how much WAL the leader has written since a backup.

use super::backup::Backup;
use crate::postgres::connection::conninfo;
use crate::postgres::connection::options::SessionOptions;
use crate::postgres::connection::session::Session;
use crate::types::{Lsn, PgVersion};
use anyhow::{Context as _, Result};
use std::time::Duration;

/// Per query.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The default. Before PostgreSQL 11, it could only be changed at compile time.
const SEGMENT_SIZE: u64 = 16 << 20;

/// Bytes of WAL from the backup's start to the server's current position (on a standby: received or replayed).
pub async fn written_since(connstring: &str, backup: &Backup) -> Result<u64> {
    let conn = conninfo::parse(connstring).context("the connection string is invalid")?;
    let options = SessionOptions { statement_timeout: TIMEOUT, ..SessionOptions::short("") };
    let session = Session::open(&conn, &options).await?;
    let rows = session.query(&query(session.version())).await?;
    let row = rows.first().context("the query returned no rows")?;
    let end: Lsn = row.text(0).unwrap_or_default().parse()?;
    let segment_size = row.parse(1).unwrap_or(SEGMENT_SIZE);
    Ok(end.ahead_of(backup.start(segment_size)))
}

fn query(version: PgVersion) -> String {
    let (wal, lsn) = if version.at_least(100_000) { ("wal", "lsn") } else { ("xlog", "location") };
    let size = if version.at_least(110_000) {
        "(SELECT setting FROM pg_catalog.pg_settings WHERE name = 'wal_segment_size')"
    } else {
        "NULL"
    };
    format!(
        "SELECT CASE WHEN pg_catalog.pg_is_in_recovery() \
         THEN GREATEST(pg_catalog.pg_last_{wal}_receive_{lsn}(), pg_catalog.pg_last_{wal}_replay_{lsn}()) \
         ELSE pg_catalog.pg_current_{wal}_{lsn}() END, {size}"
    )
}
