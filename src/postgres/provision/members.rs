//! Statements on the local server after the members or their secrets have changed.

use super::password::{self, Commit};
use crate::config::settings::Postgresql;
use crate::postgres::connection::conninfo::add_user;
use crate::postgres::connection::listening::Listening;
use crate::postgres::connection::options::SessionOptions;
use crate::postgres::connection::session::{Session, literal};
use crate::postgres::connection::sql_error::SqlError;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(30);

async fn open(postgresql: &Postgresql) -> Result<Session, SqlError> {
    let listening =
        Listening::reported(postgresql).map_or_else(|| Listening::planned(postgresql), |(_, reported)| reported);
    let mut conn = listening.local_address(postgresql.use_unix_socket);
    add_user(&mut conn, &postgresql.superuser);
    conn.insert("dbname".to_owned(), postgresql.database.clone());
    Session::open(&conn, &SessionOptions::unlimited().untracked()).await
}

/// Gives the superuser the configured password, if there is one.
pub async fn set_superuser_password(postgresql: &Postgresql, commit: Commit) -> Result<(), SqlError> {
    let Some(secret) = &postgresql.superuser.password else { return Ok(()) };
    let session = open(postgresql).await?;
    // A SCRAM hash works with either method in pg_hba.conf, and init's lines require one.
    let user = session.query("SET password_encryption = 'scram-sha-256'; SELECT CURRENT_USER").await?;
    let name = user.first().and_then(|row| row.text(0)).unwrap_or_default();
    password::set(&session, name, secret.reveal(), commit).await
}

/// Terminates the WAL senders of a member, if a server is running.
pub async fn end_replication(postgresql: &Postgresql, member: &str) -> Result<(), SqlError> {
    if Listening::reported(postgresql).is_none() {
        return Ok(());
    }
    let sql = format!(
        "SELECT pg_catalog.pg_terminate_backend(pid) FROM pg_catalog.pg_stat_replication \
         WHERE application_name = {} AND usename = {}",
        literal(member),
        literal(postgresql.replication.username.as_deref().unwrap_or_default())
    );
    open(postgresql).await?.query_within(&sql, TIMEOUT).await.map(drop)
}
