//! Errors of connections and statements.

use crate::net::{Attempted, Reach};
use crate::postgres::PgError;
use std::io;

/// The server is starting, stopping or recovering.
const CANNOT_CONNECT_NOW: &str = "57P03";

/// A failed connection or statement.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct SqlError {
    pub stage: Stage,
    /// The SQLSTATE, if the server sent one.
    pub code: Option<String>,
    pub message: String,
    pub reach: Reach,
}

/// The stage at which an [`SqlError`] occurred.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// The connection options are invalid.
    Options,
    /// The TLS handshake.
    Tls,
    /// Establishing the connection.
    Connect,
    /// The server rejected a statement.
    Statement,
    /// The connection was lost during a statement.
    Lost,
    /// The server did not respond in time.
    TimedOut,
}

impl SqlError {
    /// An error without SQLSTATE.
    pub fn new(stage: Stage, message: impl Into<String>) -> Self {
        Self { stage, code: None, message: message.into(), reach: Reach::Server }
    }

    /// No connection was established. The message describes `error`.
    pub fn unconnected(message: impl Into<String>, error: &io::Error) -> Self {
        Self { reach: error.reach(), ..Self::new(Stage::Connect, message) }
    }

    /// The time limit for the connection has passed.
    pub fn unanswered(message: &str) -> Self {
        Self::unconnected(message, &io::ErrorKind::TimedOut.into())
    }

    /// Whether the server sent this SQLSTATE.
    #[must_use]
    pub fn is(&self, code: &str) -> bool {
        self.code.as_deref() == Some(code)
    }

    /// Adds the error of the attempt in the other TLS mode, which may be the real cause.
    #[must_use]
    pub fn after(self, earlier: Option<Self>) -> Self {
        match earlier {
            Some(earlier) if earlier != self => Self { message: format!("{earlier}; then {self}"), ..self },
            _ => self,
        }
    }

    /// Converts a driver error, formatted as libpq would.
    #[must_use]
    pub fn from_driver(stage: Stage, error: &tokio_postgres::Error) -> Self {
        if let Some(db) = error.as_db_error() {
            let message = format!("{}:  {}", db.severity(), db.message());
            return Self { code: Some(db.code().code().to_owned()), ..Self::new(stage, message) };
        }
        let mut message = error.to_string();
        // The driver has no error kind for the handshake, so match the message.
        let stage = if message.starts_with("error performing TLS handshake") { Stage::Tls } else { stage };
        let mut source = std::error::Error::source(error);
        let system = source.and_then(|cause| cause.downcast_ref::<io::Error>()).filter(|_| stage == Stage::Connect);
        let reach = system
            .filter(|it| it.raw_os_error().is_some() || it.kind() == io::ErrorKind::TimedOut)
            .map(Attempted::reach);
        while let Some(cause) = source {
            let text = cause.to_string();
            if !message.contains(&text) {
                message = format!("{message}: {text}");
            }
            source = cause.source();
        }
        Self { reach: reach.unwrap_or(Reach::Server), ..Self::new(stage, message) }
    }
}

impl Attempted for SqlError {
    fn reach(&self) -> Reach {
        self.reach
    }
}

impl From<SqlError> for PgError {
    fn from(error: SqlError) -> Self {
        match error.stage {
            _ if error.reach == Reach::NoServer || error.is(CANNOT_CONNECT_NOW) => Self::ServerDown(error.message),
            Stage::Statement => Self::Sql(error.message),
            Stage::TimedOut => Self::TimedOut(error.message),
            Stage::Options | Stage::Tls | Stage::Connect | Stage::Lost => Self::NoConnection(error.message),
        }
    }
}
