//! SQL sessions over the simple query protocol, configured by libpq keywords. Every operation has a timeout.

use super::conninfo::Conninfo;
use super::driver_config;
use super::options::{STATEMENT_TIMEOUT, SessionOptions};
use super::session_defaults;
use super::sql_error::{SqlError, Stage};
use super::tls::Tls;
use super::wire::{Endpoint, endpoints};
use crate::net::Failures;
use crate::types::PgVersion;
use std::cell::Cell;
use std::future::Future;
use std::sync::{Arc, Weak};
use std::task::{Poll, ready};
use std::time::Duration;
use tokio::sync::{oneshot, watch};
use tokio::time::timeout;
use tokio_postgres::{AsyncMessage, SimpleQueryMessage, SimpleQueryRow};
use tracing::debug;

/// How long to wait beyond `statement_timeout` before dropping the connection.
const GRACE: Duration = Duration::from_millis(500);
const ROLE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long closing a session may take.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Lets any thread check whether a session has closed. The default value never reports that.
#[derive(Clone, Debug, Default)]
pub struct SessionEnd(Option<Weak<()>>);

impl SessionEnd {
    /// For a session that closes when this token is dropped.
    #[must_use]
    pub fn with(token: &Arc<()>) -> Self {
        Self(Some(Arc::downgrade(token)))
    }

    /// Whether the connection is closed.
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
    /// Stops the driver: immediately if a message is sent, cleanly if it is dropped.
    closer: Cell<Option<oneshot::Sender<()>>>,
    messages: Messages,
}

/// While a caller wants them: the prefix of the server's messages to keep, and those that have arrived.
type Messages = watch::Sender<Option<(&'static str, Vec<String>)>>;

impl Session {
    /// Connects, trying each host with and without TLS according to `sslmode`.
    pub async fn open(conn: &Conninfo, options: &SessionOptions) -> Result<Self, SqlError> {
        let places = endpoints(conn)?;
        let tls = Tls::of(conn, places.iter().all(|p| matches!(p, Endpoint::Socket(..))))?;
        let time_limit = options.connect_timeout.saturating_mul(u32::try_from(places.len()).unwrap_or(1));
        let mut failures = Failures::default();
        // The driver could try all addresses, but it reports only the last error.
        let connecting = async {
            for place in &places {
                let addresses = addresses(conn, place).await.map_err(|error| failures.add(error));
                for address in addresses.unwrap_or_default() {
                    match open_at(conn, address, options, &tls).await {
                        Ok(opened) => return Some(opened),
                        Err(error) => failures.add(error),
                    }
                }
            }
            None
        };
        let opened = timeout(time_limit, connecting).await;
        if opened.is_err() {
            failures.add(SqlError::unanswered("timeout expired"));
        }
        let Ok(Some((client, closer, version, end, messages))) = opened else {
            return Err(failures.or(SqlError::new(Stage::Connect, "no address to connect to")));
        };
        let closer = Cell::new(Some(closer));
        let session =
            Self { client, tls, version, end, statement_timeout: options.statement_timeout, closer, messages };
        if !options.bare {
            let set = session.query_within(&session_defaults::statements(version), options.connect_timeout).await;
            set.map_err(|error| SqlError { stage: Stage::Connect, ..error })?;
        }
        Ok(session)
    }

    /// Leaves a default role, provided that the login role is a superuser. Returns whether it is.
    pub async fn use_own_role(&self) -> Result<bool, SqlError> {
        let rows = self.query_within(session_defaults::USE_OWN_ROLE, ROLE_TIMEOUT).await?;
        let is_superuser = rows.first().and_then(|row| row.text(0)) == Some("on");
        if !is_superuser {
            self.query_within("RESET ROLE", ROLE_TIMEOUT).await?;
        }
        Ok(is_superuser)
    }

    #[must_use]
    pub fn version(&self) -> PgVersion {
        self.version
    }

    /// A handle that lets other threads check whether this session has closed.
    #[must_use]
    pub fn end(&self) -> SessionEnd {
        self.end.clone()
    }

    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.client.is_closed()
    }

    /// Runs a statement within the session's `statement_timeout`.
    pub async fn query(&self, sql: &str) -> Result<Vec<Row>, SqlError> {
        let limit = if self.statement_timeout.is_zero() { STATEMENT_TIMEOUT } else { self.statement_timeout };
        self.query_within(sql, limit + GRACE).await
    }

    /// Runs a statement. On timeout, the statement is cancelled and the connection is dropped.
    pub async fn query_within(&self, sql: &str, time_limit: Duration) -> Result<Vec<Row>, SqlError> {
        let Ok(response) = timeout(time_limit, self.client.simple_query(sql)).await else {
            self.give_up();
            let message = format!("no response from the server within {} seconds", time_limit.as_secs_f32());
            return Err(SqlError::new(Stage::TimedOut, message));
        };
        let messages = response.map_err(|error| {
            let stage = if error.as_db_error().is_some() { Stage::Statement } else { Stage::Lost };
            // The server sends an error (57P01 to 57P03) before it closes the connection.
            let ended = error.code().is_some_and(|c| c.code().starts_with("57P0"));
            SqlError::from_driver(if ended { Stage::Lost } else { stage }, &error)
        })?;
        let rows = messages.into_iter().filter_map(|message| match message {
            SimpleQueryMessage::Row(row) => Some(Row(row)),
            _ => None,
        });
        Ok(rows.collect())
    }

    /// Like [`Self::query_within`]. Also returns the server's messages that begin with `prefix`, each with its detail,
    /// even if the statement fails.
    pub async fn query_with_messages(
        &self,
        sql: &str,
        prefix: &'static str,
        time_limit: Duration,
    ) -> (Result<Vec<Row>, SqlError>, Vec<String>) {
        self.messages.send_replace(Some((prefix, Vec::new())));
        let rows = self.query_within(sql, time_limit).await;
        let (_, messages) = self.messages.send_replace(None).unwrap_or_default();
        (rows, messages)
    }

    /// Sends a cancel request (without waiting for it) and drops the connection.
    fn give_up(&self) {
        let (tls, token) = (self.tls.clone(), self.client.cancel_token());
        tokio::spawn(async move {
            match timeout(CLOSE_TIMEOUT, token.cancel_query(tls)).await {
                Ok(Ok(())) => {}
                Ok(Err(error)) => debug!("cancel request failed: {error}"),
                Err(_) => debug!("cancel request timed out"),
            }
        });
        if let Some(closer) = self.closer.take()
            && closer.send(()).is_err()
        {
            debug!("the connection was already closed");
        }
    }
}

/// A row of the simple query protocol, with every value as text.
#[derive(Debug)]
pub struct Row(SimpleQueryRow);

impl Row {
    /// `None` if the value is null or the column does not exist.
    #[must_use]
    pub fn text(&self, column: usize) -> Option<&str> {
        self.0.try_get(column).ok().flatten()
    }

    /// Like `text`, with columns counted from the end.
    #[must_use]
    pub fn from_end(&self, column: usize) -> Option<&str> {
        self.text(self.0.len().checked_sub(column + 1)?)
    }

    #[must_use]
    pub fn flag(&self, column: usize) -> bool {
        self.text(column) == Some("t")
    }

    /// `None` if the value is null or cannot be parsed.
    #[must_use]
    pub fn parse<T: std::str::FromStr>(&self, column: usize) -> Option<T> {
        self.text(column)?.parse().ok()
    }
}

type Opened = (tokio_postgres::Client, oneshot::Sender<()>, PgVersion, SessionEnd, Messages);

/// Resolves an endpoint to one endpoint per address.
async fn addresses(conn: &Conninfo, place: &Endpoint) -> Result<Vec<Endpoint>, SqlError> {
    let is_name = conn.get("hostaddr").is_none_or(String::is_empty);
    let (Endpoint::Tcp { name, address, port }, true) = (place, is_name) else { return Ok(vec![place.clone()]) };
    let found = tokio::net::lookup_host((address.as_str(), *port)).await;
    let found = found.map_err(|error| SqlError::unconnected(format!("error connecting to server: {error}"), &error))?;
    Ok(found.map(|at| Endpoint::Tcp { name: name.clone(), address: at.ip().to_string(), port: *port }).collect())
}

/// Connects to one address, with and without TLS according to `sslmode`.
async fn open_at(conn: &Conninfo, place: Endpoint, options: &SessionOptions, tls: &Tls) -> Result<Opened, SqlError> {
    let mut last = None;
    for attempt in tls.attempts() {
        let config = driver_config::build(conn, std::slice::from_ref(&place), options, *attempt, tls)?;
        match open_once(&config, tls).await {
            Err(error) if Tls::worth_another(&error) => last = Some(error.after(last)),
            other => return other.map_err(|error| error.after(last)),
        }
    }
    Err(last.unwrap_or_else(|| SqlError::new(Stage::Connect, "no address to connect to")))
}

async fn open_once(config: &tokio_postgres::Config, tls: &Tls) -> Result<Opened, SqlError> {
    let (client, mut connection) =
        config.connect(tls.clone()).await.map_err(|e| SqlError::from_driver(Stage::Connect, &e))?;
    let version = connection.parameter("server_version").and_then(PgVersion::from_full);
    let version = version.ok_or_else(|| SqlError::new(Stage::Connect, "the server did not report its version"))?;
    let (closer, closed) = oneshot::channel();
    let token = Arc::new(());
    let end = SessionEnd::with(&token);
    let messages = Messages::default();
    let collected = messages.clone();
    let connection = std::future::poll_fn(move |context| {
        while let Some(message) = ready!(connection.poll_message(context)).transpose()? {
            let AsyncMessage::Notice(notice) = message else { continue };
            collected.send_modify(|collected| {
                if let Some((prefix, texts)) = collected
                    && notice.message().starts_with(*prefix)
                {
                    texts.push(format!("{}\n{}", notice.message(), notice.detail().unwrap_or_default()));
                }
            });
        }
        Poll::Ready(Ok(()))
    });
    tokio::spawn(async move {
        drive(connection, closed).await;
        drop(token);
    });
    Ok((client, closer, version, end, messages))
}

/// Drives a connection until it closes or its session is dropped.
async fn drive(connection: impl Future<Output = Result<(), tokio_postgres::Error>>, closed: oneshot::Receiver<()>) {
    let mut connection = std::pin::pin!(connection);
    tokio::select! {
        result = &mut connection => {
            if let Err(error) = result {
                debug!("connection ended: {error}");
            }
        }
        // A message means close now. If the sender was dropped, let the Terminate message go out first.
        at_once = closed => if at_once.is_err() && timeout(CLOSE_TIMEOUT, &mut connection).await.is_err() {
            debug!("connection did not close in time and was dropped");
        },
    }
}

/// Quotes a string as an SQL literal.
#[must_use]
pub fn literal(text: &str) -> String {
    postgres_protocol::escape::escape_literal(text).trim_start().to_owned()
}

/// Quotes a name as an SQL identifier.
#[must_use]
pub fn identifier(name: &str) -> String {
    postgres_protocol::escape::escape_identifier(name)
}

/// Runs CHECKPOINT on a new connection. With `only_primary`, a server in recovery is an error.
pub async fn checkpoint_by(conn: &Conninfo, only_primary: bool, time_limit: Duration) -> Result<(), SqlError> {
    let work = async {
        let mut options = SessionOptions::unlimited();
        options.connect_timeout = options.connect_timeout.min(time_limit);
        let session = Session::open(conn, &options).await?;
        if only_primary {
            let rows = session.query(IN_RECOVERY).await?;
            if rows.first().is_none_or(|row| row.flag(0)) {
                return Err(SqlError::new(Stage::Statement, "is_in_recovery=true"));
            }
        }
        // Flushing unlogged relations now shortens the shutdown checkpoint.
        let sql = if session.version().at_least(190_000) { "CHECKPOINT (FLUSH_UNLOGGED)" } else { "CHECKPOINT" };
        session.query_within(sql, time_limit).await
    };
    match timeout(time_limit, work).await {
        Ok(result) => result.map(|_| ()),
        Err(_) => Err(SqlError::new(Stage::TimedOut, "CHECKPOINT timed out")),
    }
}

/// All versions.
pub const IN_RECOVERY: &str = "SELECT pg_catalog.pg_is_in_recovery()";

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_refused_login_is_not_hidden_by_a_later_address() {
        use tokio::io::{AsyncReadExt, AsyncWriteExt};
        let server = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        // Bound but not listening.
        let closed = tokio::net::TcpSocket::new_v4().unwrap();
        closed.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let ports = format!("{},{}", server.local_addr().unwrap().port(), closed.local_addr().unwrap().port());
        let pairs = [("host", "127.0.0.1,127.0.0.1"), ("port", &ports), ("user", "u"), ("sslmode", "disable")];
        let conn: Conninfo = pairs.into_iter().map(|(key, value)| (key.to_owned(), value.to_owned())).collect();
        tokio::spawn(async move {
            while let Ok((mut client, _)) = server.accept().await {
                assert!(client.read(&mut [0; 1024]).await.unwrap() > 0);
                client.write_all(b"E\0\0\0\x17SFATAL\0C28P01\0Mno\0\0").await.unwrap();
            }
        });
        for error in [
            Session::open(&conn, &SessionOptions::unlimited()).await.err(),
            super::super::text_query::TextSession::open(&conn, "test", Duration::from_secs(10)).await.err(),
            super::super::replication::ReplicationSession::open(&conn).await.err(),
        ] {
            assert!(error.as_ref().is_some_and(|error| error.is("28P01")), "{error:?}");
        }
    }

    #[test]
    fn literals_and_identifiers_are_escaped() {
        assert_eq!(literal("it's"), "'it''s'");
        assert_eq!(literal("a\\'b"), "E'a\\\\''b'");
        assert_eq!(identifier("we\"ird"), "\"we\"\"ird\"");
        assert_eq!(SessionOptions::unlimited().application_name, "Patroni");
    }
}
