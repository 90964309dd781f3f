//! The sessions and queries of an upgrade.

use crate::postgres::PgError;
use crate::postgres::connection::conninfo::Conninfo;
use crate::postgres::connection::local;
use crate::postgres::connection::options::SessionOptions;
use crate::postgres::connection::session::Session;
use crate::postgres::instance::Instance;
use crate::postgres::monitoring::host::DATABASES;
use std::time::Duration;

pub(super) const QUERY_TIMEOUT: Duration = Duration::from_secs(120);

pub(super) async fn connect(conn: &Conninfo) -> Result<Session, PgError> {
    Ok(Session::open(conn, &SessionOptions::unlimited()).await?)
}

/// A session with one database of the local server.
pub(super) async fn connect_to(instance: &Instance, database: &str) -> Result<Session, PgError> {
    let mut conn = local::conninfo(instance);
    conn.insert("dbname".to_owned(), database.to_owned());
    let session = connect(&conn).await?;
    session.use_own_role().await?;
    Ok(session)
}

/// The values of the first column that are not null.
pub(super) async fn column(session: &Session, sql: &str) -> Result<Vec<String>, PgError> {
    let rows = session.query_within(sql, QUERY_TIMEOUT).await?;
    Ok(rows.iter().filter_map(|row| row.text(0).map(str::to_owned)).collect())
}

pub(super) async fn databases(session: &Session) -> Result<Vec<String>, PgError> {
    column(session, DATABASES).await
}
