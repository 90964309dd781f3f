//! Tests which standbys confirm new WAL. An idle primary cannot tell a stalled standby from one that has caught up.

use crate::cluster::sync_list;
use crate::postgres::PgError;
use crate::postgres::configuration::sync_names::PRODUCE_WAL;
use crate::postgres::connection::local;
use crate::postgres::connection::options::SessionOptions;
use crate::postgres::instance::Instance;
use crate::reports::Receipts;
use crate::types::Lsn;
use std::time::Duration;

/// A standby that needs longer lags.
const TIMEOUT: Duration = Duration::from_secs(2);
/// The highest `wal_writer_delay`.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(10);
const POLL: Duration = Duration::from_millis(50);

/// Commits an empty transaction that waits for no standby. For a primary of PostgreSQL 10 or later.
///
/// # Errors
/// A statement fails.
pub async fn test(instance: &Instance) -> Result<Receipts, PgError> {
    let (session, clock) = (local::open(instance, &SessionOptions::short("probe")).await?, instance.clock());
    let before = session.query("SELECT pg_catalog.pg_current_wal_insert_lsn()").await?;
    let before: Lsn = before.first().and_then(|row| row.parse(0)).unwrap_or_default();
    session.query(PRODUCE_WAL).await?;
    let look = format!(
        "SELECT pg_catalog.pg_current_wal_flush_lsn() > '{before}', \
             pg_catalog.current_setting('synchronous_standby_names'), application_name, flush_lsn > '{before}', \
             sync_state IN ('sync', 'quorum') \
         FROM (SELECT) one LEFT JOIN pg_catalog.pg_stat_replication ON true"
    );
    let (mut deadline, mut commits_hang) = (clock.mono() + FLUSH_TIMEOUT, true);
    loop {
        let rows = session.query(&look).await?;
        let list = rows.first().and_then(|row| sync_list::parse(row.text(1)?).ok()).unwrap_or_default();
        let confirmed = || rows.iter().filter(|row| row.flag(3));
        commits_hang &= confirmed().filter(|row| row.flag(4)).count() < list.num;
        if rows.first().is_some_and(|row| row.flag(0)) {
            deadline = deadline.min(clock.mono() + TIMEOUT);
        }
        let is_complete = !commits_hang && rows.iter().all(|row| row.flag(3) || row.text(2).is_none());
        if is_complete || clock.mono() >= deadline {
            let confirmed = confirmed().filter_map(|row| row.text(2)).map(str::to_owned).collect();
            return Ok(Receipts { confirmed, commits_hang });
        }
        tokio::time::sleep(POLL).await;
    }
}
