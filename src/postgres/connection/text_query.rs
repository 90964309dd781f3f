//! SQL of a person: any statements at once, the first result as text together with the types of its columns. (The
//! driver's simple protocol does not tell types, and its extended one takes a single statement.)

use super::conninfo::Conninfo;
use super::replication::{authenticate, texts};
use super::sql_error::{SqlError, Stage};
use super::tls::{Attempt, Tls};
use super::wire::{Endpoint, Wire, endpoints, server_error};
use fallible_iterator::FallibleIterator;
use postgres_protocol::message::backend::{Message, RowDescriptionBody};
use postgres_protocol::message::frontend;
use std::time::Duration;
use tokio::time::timeout;

/// Values are written alike whatever the server is set to.
const SETTINGS: &str = "-c DateStyle=ISO -c IntervalStyle=postgres -c bytea_output=hex";

/// A session. Dropping it closes it.
pub struct TextSession {
    wire: Wire,
}

/// What the first of the statements gave.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    /// Rows.
    Rows {
        /// Name and type (OID) of each column.
        columns: Vec<(String, u32)>,
        /// Values; `None` is null.
        rows: Vec<Vec<Option<String>>>,
    },
    /// No rows: the command tag, none for an empty statement.
    Done(Option<String>),
    /// COPY from or to the client, which this session does not do.
    Copy,
}

impl TextSession {
    /// Connects, host by host, with and without TLS as `sslmode` says; `patience` is for each of these attempts.
    ///
    /// # Errors
    /// That of the last attempt, in libpq's words.
    pub async fn open(conn: &Conninfo, application_name: &str, patience: Duration) -> Result<Self, SqlError> {
        let given = conn.get("options").filter(|given| !given.is_empty());
        let options = given.map_or_else(|| SETTINGS.to_owned(), |given| format!("{given} {SETTINGS}"));
        Self::open_with(conn, &[("application_name", application_name), ("options", &options)], patience).await
    }

    /// The same with other startup parameters: PgBouncer's console refuses `options`.
    ///
    /// # Errors
    /// As [`Self::open`].
    pub async fn open_with(conn: &Conninfo, parameters: &[(&str, &str)], patience: Duration) -> Result<Self, SqlError> {
        let places = endpoints(conn)?;
        let tls = Tls::of(conn, places.iter().all(|p| matches!(p, Endpoint::Socket(..))))?;
        let mut last = SqlError::new(Stage::Connect, "no host");
        for place in &places {
            for attempt in tls.attempts() {
                let connecting = log_in(place, *attempt, &tls, conn, parameters);
                match timeout(patience, connecting).await {
                    Ok(Ok(wire)) => return Ok(Self { wire }),
                    Ok(Err(error)) => last = told_with_place(place, error),
                    Err(_) => last = SqlError::new(Stage::Connect, "connection timeout expired"),
                }
                if !Tls::worth_another(&last) {
                    break;
                }
            }
        }
        Err(last)
    }

    /// Runs statements and answers as the last of them, as libpq's `PQexec` does. There is no deadline: how long they may
    /// take knows who wrote them.
    ///
    /// # Errors
    /// The server refused one of them, or the connection broke.
    pub async fn run(&mut self, sql: &str) -> Result<Answer, SqlError> {
        self.wire.send(|out| frontend::query(sql, out)).await?;
        let (mut last, mut copies, mut failure) = (Answer::Done(None), false, None);
        // Rows belong to the description before them.
        let (mut described, mut rows) = (None, Vec::new());
        loop {
            match self.wire.receive().await? {
                Message::RowDescription(body) => described = Some(columns(&body)?),
                Message::DataRow(body) => rows.push(texts(&body)?),
                Message::CommandComplete(body) => {
                    last = match described.take() {
                        Some(columns) => Answer::Rows { columns, rows: std::mem::take(&mut rows) },
                        None => Answer::Done(body.tag().ok().map(str::to_owned)),
                    };
                }
                Message::EmptyQueryResponse => last = Answer::Done(None),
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
            _ if copies => Ok(Answer::Copy),
            Some(error) => Err(error),
            None => Ok(last),
        }
    }
}

fn columns(body: &RowDescriptionBody) -> Result<Vec<(String, u32)>, SqlError> {
    let fields = body.fields().map(|field| Ok((field.name().to_owned(), field.type_oid()))).collect();
    fields.map_err(|e| SqlError::new(Stage::Lost, e.to_string()))
}

/// libpq names the place in front of whatever goes wrong there.
fn told_with_place(place: &Endpoint, error: SqlError) -> SqlError {
    let Endpoint::Tcp { address, port, .. } = place else { return error };
    let message = error.message.trim_end_matches(" (os error 111)");
    let message = match message {
        refused if refused.starts_with("connection to server") && refused.ends_with("Connection refused") => {
            format!("{refused}\n\tIs the server running on that host and accepting TCP/IP connections?")
        }
        placed if placed.starts_with("connection to server") => error.message.clone(),
        "no password supplied" => {
            format!("connection to server at \"{address}\", port {port} failed: fe_sendauth: no password supplied")
        }
        other => format!("connection to server at \"{address}\", port {port} failed: {other}"),
    };
    SqlError { message, ..error }
}

async fn log_in(
    place: &Endpoint,
    attempt: Attempt,
    tls: &Tls,
    conn: &Conninfo,
    parameters: &[(&str, &str)],
) -> Result<Wire, SqlError> {
    let mut wire = Wire::open(place, attempt, tls).await?;
    let get = |name: &str| conn.get(name).map(String::as_str).filter(|value| !value.is_empty());
    let user = get("user").ok_or_else(|| SqlError::new(Stage::Options, "no user name for the connection"))?;
    let login = [("user", user), ("database", get("dbname").unwrap_or(user)), ("client_encoding", "UTF8")];
    let parameters = login.into_iter().chain(parameters.iter().copied());
    wire.send(|out| frontend::startup_message(parameters, out)).await?;
    authenticate(&mut wire, user, conn).await?;
    loop {
        match wire.receive().await? {
            Message::ReadyForQuery(_) => return Ok(wire),
            Message::ErrorResponse(body) => return Err(server_error(Stage::Connect, &body)),
            _ => {}
        }
    }
}
