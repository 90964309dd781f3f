//! Errors of connections and statements.

use crate::postgres::PgError;

/// A failed connection or statement.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct SqlError {
    pub stage: Stage,
    /// The SQLSTATE, if the server sent one.
    pub code: Option<String>,
    pub message: String,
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
        Self { stage, code: None, message: message.into() }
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
            return Self { stage, code: Some(db.code().code().to_owned()), message };
        }
        let mut message = error.to_string();
        // The driver has no error kind for the handshake, so match the message.
        let stage = if message.starts_with("error performing TLS handshake") { Stage::Tls } else { stage };
        let mut source = std::error::Error::source(error);
        while let Some(cause) = source {
            let text = cause.to_string();
            if !message.contains(&text) {
                message = format!("{message}: {text}");
            }
            source = cause.source();
        }
        Self::new(stage, message)
    }
}

impl From<SqlError> for PgError {
    fn from(error: SqlError) -> Self {
        match error.stage {
            Stage::Statement => Self::Sql(error.message),
            Stage::TimedOut => Self::TimedOut(error.message),
            Stage::Options | Stage::Tls | Stage::Connect | Stage::Lost => Self::NoConnection(error.message),
        }
    }
}
