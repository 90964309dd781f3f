//! Session options.

use std::time::Duration;

/// The connection timeout per host.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// The `statement_timeout` of the agent's sessions.
pub const STATEMENT_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone, Debug)]
pub struct SessionOptions {
    pub application_name: String,
    /// `statement_timeout`; zero for none.
    pub statement_timeout: Duration,
    /// Applies to each host.
    pub connect_timeout: Duration,
    /// Do not set any session parameters, not even the application name.
    pub bare: bool,
    /// Keep the statements out of pg_stat_statements. Only a superuser may set this, so it is used for the local
    /// server.
    pub untracked: bool,
}

impl SessionOptions {
    /// Options for short statements. The application name is `Patroni <purpose>`, or `Patroni` if `purpose` is empty.
    #[must_use]
    pub fn short(purpose: &str) -> Self {
        Self {
            application_name: format!("Patroni {purpose}").trim_end().to_owned(),
            statement_timeout: STATEMENT_TIMEOUT,
            connect_timeout: CONNECT_TIMEOUT,
            bare: false,
            untracked: false,
        }
    }

    /// For the superuser on the local server.
    #[must_use]
    pub fn untracked(self) -> Self {
        Self { untracked: true, ..self }
    }

    /// Options for reading the server's settings without overriding any.
    #[must_use]
    pub fn bare() -> Self {
        Self { bare: true, ..Self::unlimited() }
    }

    /// Options without a server-side statement timeout.
    #[must_use]
    pub fn unlimited() -> Self {
        Self { statement_timeout: Duration::ZERO, ..Self::short("") }
    }
}
