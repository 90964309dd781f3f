//! SQL connections: libpq keywords in, rows of the simple protocol out, a deadline on everything.

use super::conninfo::Conninfo;
use super::driver_config;
use super::options::{STATEMENT_TIMEOUT, SessionOptions};
use super::sql_error::{SqlError, Stage};
use super::tls::Tls;
use super::wire::{Endpoint, endpoints};
use crate::types::PgVersion;
use std::cell::Cell;
use std::future::Future;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::timeout;
use tokio_postgres::{SimpleQueryMessage, SimpleQueryRow};
use tracing::debug;

/// How long after its own `statement_timeout` a server may be silent before the connection is given up.
const GRACE: Duration = Duration::from_millis(500);
/// How long a session that is no longer needed may take to say goodbye.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Tells any thread whether a session has ended. The default one never does.
#[derive(Clone, Debug, Default)]
pub struct SessionEnd(Option<Weak<()>>);

impl SessionEnd {
    /// Of a session that ends when this token is dropped.
    #[must_use]
    pub fn with(token: &Arc<()>) -> Self {
        Self(Some(Arc::downgrade(token)))
    }

    /// Whether its connection is closed.
    #[must_use]
    pub fn has_come(&self) -> bool {
        self.0.as_ref().is_some_and(|token| token.strong_count() == 0)
    }
}

/// An open session. Dropping it closes it.
pub struct Session {
    client: tokio_postgres::Client,
    tls: Tls,
    version: PgVersion,
    end: SessionEnd,
    statement_timeout: Duration,
    /// Tells the driver to end: with a message at once, without (dropped) after a goodbye.
    closer: Cell<Option<oneshot::Sender<()>>>,
}

impl Session {
    /// Connects by the options, host by host, with and without TLS as `sslmode` says.
    pub async fn open(conn: &Conninfo, options: &SessionOptions) -> Result<Self, SqlError> {
        let places = endpoints(conn)?;
        let tls = Tls::of(conn, places.iter().all(|p| matches!(p, Endpoint::Socket(..))))?;
        let patience = options.connect_timeout.saturating_mul(u32::try_from(places.len()).unwrap_or(1));
        let attempts = tls.attempts();
        let connecting = async {
            let mut last = SqlError::new(Stage::Connect, "no way to connect");
            for attempt in attempts {
                let config = driver_config::build(conn, &places, options, *attempt, &tls)?;
                match open_once(&config, &tls).await {
                    Ok(opened) => return Ok(opened),
                    Err(error) if Tls::worth_another(&error) => last = error,
                    Err(error) => return Err(error),
                }
            }
            Err(last)
        };
        let (client, closer, version, end) = match timeout(patience, connecting).await {
            Ok(opened) => opened?,
            Err(_) => return Err(SqlError::new(Stage::Connect, "timeout expired")),
        };
        let closer = Cell::new(Some(closer));
        Ok(Self { client, tls, version, end, statement_timeout: options.statement_timeout, closer })
    }

    /// `server_version` of the server.
    #[must_use]
    pub fn version(&self) -> PgVersion {
        self.version
    }

    /// Its end, for other threads.
    #[must_use]
    pub fn end(&self) -> SessionEnd {
        self.end.clone()
    }

    /// Whether the session cannot be used any more.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.client.is_closed()
    }

    /// Runs a statement within the session's `statement_timeout`.
    pub async fn query(&self, sql: &str) -> Result<Vec<Row>, SqlError> {
        let limit = if self.statement_timeout.is_zero() { STATEMENT_TIMEOUT } else { self.statement_timeout };
        self.query_within(sql, limit + GRACE).await
    }

    /// Runs a statement. If the answer does not come in time, it is cancelled and the connection is dropped.
    pub async fn query_within(&self, sql: &str, patience: Duration) -> Result<Vec<Row>, SqlError> {
        let Ok(answer) = timeout(patience, self.client.simple_query(sql)).await else {
            self.give_up();
            let message = format!("no answer from the server within {} seconds", patience.as_secs_f32());
            return Err(SqlError::new(Stage::TimedOut, message));
        };
        let messages = answer.map_err(|error| {
            let stage = if error.as_db_error().is_some() { Stage::Statement } else { Stage::Lost };
            // The server says goodbye with a message (57P01 to 57P03) before it closes the connection.
            let ended = error.code().is_some_and(|c| c.code().starts_with("57P0"));
            SqlError::from_driver(if ended { Stage::Lost } else { stage }, &error)
        })?;
        let rows = messages.into_iter().filter_map(|message| match message {
            SimpleQueryMessage::Row(row) => Some(Row(row)),
            _ => None,
        });
        Ok(rows.collect())
    }

    /// Sends a cancel request (without waiting for it) and drops the connection.
    fn give_up(&self) {
        let (tls, token) = (self.tls.clone(), self.client.cancel_token());
        tokio::spawn(async move {
            match timeout(CLOSE_TIMEOUT, token.cancel_query(tls)).await {
                Ok(Ok(())) => {}
                Ok(Err(error)) => debug!("cancel request failed: {error}"),
                Err(_) => debug!("cancel request was not taken in time"),
            }
        });
        if let Some(closer) = self.closer.take()
            && closer.send(()).is_err()
        {
            debug!("the connection was closed already");
        }
    }
}

/// A row of the simple protocol: every value as text.
#[derive(Debug)]
pub struct Row(SimpleQueryRow);

impl Row {
    /// The text of a column; `None` for null (and for a column that is not there).
    #[must_use]
    pub fn text(&self, column: usize) -> Option<&str> {
        self.0.try_get(column).ok().flatten()
    }

    /// The text of a column, counted from the last one.
    #[must_use]
    pub fn from_end(&self, column: usize) -> Option<&str> {
        self.text(self.0.len().checked_sub(column + 1)?)
    }

    /// A boolean column.
    #[must_use]
    pub fn flag(&self, column: usize) -> bool {
        self.text(column) == Some("t")
    }

    /// A column in whatever type can be read from its text; `None` also when it cannot.
    #[must_use]
    pub fn parse<T: std::str::FromStr>(&self, column: usize) -> Option<T> {
        self.text(column)?.parse().ok()
    }
}

type Opened = (tokio_postgres::Client, oneshot::Sender<()>, PgVersion, SessionEnd);

async fn open_once(config: &tokio_postgres::Config, tls: &Tls) -> Result<Opened, SqlError> {
    let (client, connection) =
        config.connect(tls.clone()).await.map_err(|e| SqlError::from_driver(Stage::Connect, &e))?;
    let version = connection.parameter("server_version").and_then(PgVersion::from_full);
    let version = version.ok_or_else(|| SqlError::new(Stage::Connect, "the server does not tell its version"))?;
    let (closer, closed) = oneshot::channel();
    let token = Arc::new(());
    let end = SessionEnd::with(&token);
    tokio::spawn(async move {
        drive(connection, closed).await;
        drop(token);
    });
    Ok((client, closer, version, end))
}

/// Moves the messages of one connection until it ends or its session is dropped.
async fn drive(connection: impl Future<Output = Result<(), tokio_postgres::Error>>, closed: oneshot::Receiver<()>) {
    let mut connection = std::pin::pin!(connection);
    tokio::select! {
        result = &mut connection => {
            if let Err(error) = result {
                debug!("connection ended: {error}");
            }
        }
        // A message: at once. The sender was dropped: the client has said goodbye, let it be sent.
        at_once = closed => if at_once.is_err() && timeout(CLOSE_TIMEOUT, &mut connection).await.is_err() {
            debug!("connection did not close in time and was dropped");
        },
    }
}

/// A text as an SQL literal.
#[must_use]
pub fn literal(text: &str) -> String {
    postgres_protocol::escape::escape_literal(text).trim_start().to_owned()
}

/// A name as an SQL identifier.
#[must_use]
pub fn identifier(name: &str) -> String {
    postgres_protocol::escape::escape_identifier(name)
}

/// CHECKPOINT by these connection options; with `only_primary` it is an error when the server is in recovery.
pub async fn checkpoint_by(conn: &Conninfo, only_primary: bool, patience: Duration) -> Result<(), SqlError> {
    let work = async {
        let mut options = SessionOptions::unlimited();
        options.connect_timeout = options.connect_timeout.min(patience);
        let session = Session::open(conn, &options).await?;
        if only_primary {
            let rows = session.query(IN_RECOVERY).await?;
            if rows.first().is_none_or(|row| row.flag(0)) {
                return Err(SqlError::new(Stage::Statement, "is_in_recovery=true"));
            }
        }
        session.query_within("CHECKPOINT", patience).await
    };
    match timeout(patience, work).await {
        Ok(result) => result.map(|_| ()),
        Err(_) => Err(SqlError::new(Stage::TimedOut, "CHECKPOINT took too long")),
    }
}

/// All versions.
pub const IN_RECOVERY: &str = "SELECT pg_catalog.pg_is_in_recovery()";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn literals_and_identifiers_cannot_be_left() {
        assert_eq!(literal("it's"), "'it''s'");
        assert_eq!(literal("a\\'b"), "E'a\\\\''b'");
        assert_eq!(identifier("we\"ird"), "\"we\"\"ird\"");
        assert_eq!(SessionOptions::unlimited().application_name, "Patroni");
    }
}
