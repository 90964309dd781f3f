//! Runs user-supplied SQL: several statements at once, with the last result as text plus its column types. The driver's
//! simple protocol does not report types, and its extended protocol takes only one statement.

use super::conninfo::Conninfo;
use super::passfile::Purpose;
use super::replication::{authenticate, texts};
use super::sql_error::{SqlError, Stage};
use super::tls::Tls;
use super::wire::{Endpoint, Socket, Wire, endpoints, server_error};
use crate::net::{Failures, Reach};
use fallible_iterator::FallibleIterator;
use postgres_protocol::message::backend::{Message, RowDescriptionBody};
use postgres_protocol::message::frontend;
use std::time::Duration;
use tokio::time::timeout;

/// Makes the output format independent of the server's settings.
const SETTINGS: &str = "-c DateStyle=ISO -c IntervalStyle=postgres -c bytea_output=hex";

/// A session. Dropping it closes it.
pub struct TextSession {
    wire: Wire,
}

/// The result of the last statement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum QueryResult {
    Rows {
        /// Name and type (OID) of each column.
        columns: Vec<(String, u32)>,
        /// Values; `None` is null.
        rows: Vec<Vec<Option<String>>>,
    },
    /// No rows. Holds the command tag, or `None` for an empty statement.
    Done(Option<String>),
    /// COPY from or to the client, which is not supported.
    Copy,
}

impl TextSession {
    /// Connects, trying each host with and without TLS according to `sslmode`. `time_limit` applies to each attempt.
    ///
    /// # Errors
    /// The error of the attempt that got furthest, worded like libpq's.
    pub async fn open(conn: &Conninfo, application_name: &str, time_limit: Duration) -> Result<Self, SqlError> {
        let given = conn.get("options").filter(|given| !given.is_empty());
        let options = given.map_or_else(|| SETTINGS.to_owned(), |given| format!("{given} {SETTINGS}"));
        Self::open_with(conn, &[("application_name", application_name), ("options", &options)], time_limit).await
    }

    /// Like [`Self::open`], with other startup parameters. PgBouncer's console rejects `options`.
    pub async fn open_with(
        conn: &Conninfo,
        parameters: &[(&str, &str)],
        time_limit: Duration,
    ) -> Result<Self, SqlError> {
        let places = endpoints(conn)?;
        let tls = Tls::of(conn, places.iter().all(|p| matches!(p, Endpoint::Socket(..))))?;
        let connect = async |place, attempt| {
            let socket = Socket::connect(place).await.map_err(|error| with_hint(place, error))?;
            let login = async { log_in(Wire::over(socket, attempt, &tls).await?, place, conn, parameters).await };
            login.await.map_err(|error| with_endpoint(place, error))
        };
        let mut failures = Failures::default();
        for place in &places {
            let mut earlier = None;
            for attempt in tls.attempts() {
                let error = match timeout(time_limit, connect(place, *attempt)).await {
                    Ok(Ok(wire)) => return Ok(Self { wire }),
                    Ok(Err(error)) => error,
                    Err(_) => SqlError::unanswered("connection timeout expired"),
                };
                let again = Tls::worth_another(&error);
                failures.add(error.clone().after(earlier.replace(error)));
                if !again {
                    break;
                }
            }
        }
        Err(failures.or(SqlError::new(Stage::Connect, "no host")))
    }

    /// Runs statements and returns the last result, like libpq's `PQexec`. There is no timeout, because only the user
    /// knows how long they may take.
    ///
    /// # Errors
    /// The server rejected a statement, or the connection was lost.
    pub async fn run(&mut self, sql: &str) -> Result<QueryResult, SqlError> {
        self.wire.send(|out| frontend::query(sql, out)).await?;
        let (mut last, mut copies, mut failure) = (QueryResult::Done(None), false, None);
        // Rows belong to the preceding RowDescription.
        let (mut described, mut rows) = (None, Vec::new());
        loop {
            match self.wire.receive().await? {
                Message::RowDescription(body) => described = Some(columns(&body)?),
                Message::DataRow(body) => rows.push(texts(&body)?),
                Message::CommandComplete(body) => {
                    last = match described.take() {
                        Some(columns) => QueryResult::Rows { columns, rows: std::mem::take(&mut rows) },
                        None => QueryResult::Done(body.tag().ok().map(str::to_owned)),
                    };
                }
                Message::EmptyQueryResponse => last = QueryResult::Done(None),
                Message::CopyOutResponse(_) => copies = true,
                Message::CopyInResponse(_) => {
                    copies = true;
                    self.wire.send(|out| frontend::copy_fail("there is nothing to copy from", out)).await?;
                }
                Message::ErrorResponse(body) => failure = Some(server_error(Stage::Statement, &body)),
                Message::ReadyForQuery(_) => break,
                _ => {}
            }
        }
        match failure {
            _ if copies => Ok(QueryResult::Copy),
            Some(error) => Err(error),
            None => Ok(last),
        }
    }
}

fn columns(body: &RowDescriptionBody) -> Result<Vec<(String, u32)>, SqlError> {
    let fields = body.fields().map(|field| Ok((field.name().to_owned(), field.type_oid()))).collect();
    fields.map_err(|e| SqlError::new(Stage::Lost, e.to_string()))
}

/// Adds libpq's question to a refused connection.
fn with_hint(place: &Endpoint, error: SqlError) -> SqlError {
    if error.reach != Reach::NoServer || matches!(place, Endpoint::Socket(..)) {
        return error;
    }
    let refused = error.message.trim_end_matches(" (os error 111)");
    let message = format!("{refused}\n\tIs the server running on that host and accepting TCP/IP connections?");
    SqlError { message, ..error }
}

/// Prefixes an error of the login with the host and port, as libpq does.
fn with_endpoint(place: &Endpoint, error: SqlError) -> SqlError {
    let Endpoint::Tcp { address, port, .. } = place else { return error };
    SqlError { message: format!("connection to server at \"{address}\", port {port} failed: {error}"), ..error }
}

async fn log_in(
    mut wire: Wire,
    place: &Endpoint,
    conn: &Conninfo,
    parameters: &[(&str, &str)],
) -> Result<Wire, SqlError> {
    let get = |name: &str| conn.get(name).map(String::as_str).filter(|value| !value.is_empty());
    let user = get("user").ok_or_else(|| SqlError::new(Stage::Options, "no user name for the connection"))?;
    let login = [("user", user), ("database", get("dbname").unwrap_or(user)), ("client_encoding", "UTF8")];
    let parameters = login.into_iter().chain(parameters.iter().copied());
    wire.send(|out| frontend::startup_message(parameters, out)).await?;
    authenticate(&mut wire, user, conn, place, Purpose::Sql).await?;
    loop {
        match wire.receive().await? {
            Message::ReadyForQuery(_) => return Ok(wire),
            Message::ErrorResponse(body) => return Err(server_error(Stage::Connect, &body)),
            _ => {}
        }
    }
}
