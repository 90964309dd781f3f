//! The sessions of the proxy's session port, as the REST API shows them.

use serde::{Deserialize, Serialize};
use std::fmt;
use std::net::SocketAddr;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Listing {
    Plain,
    /// Each session reads its state as for a move.
    Checked,
}

/// Why a session does not continue on the next primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Reason {
    Transaction,
    TemporaryObjects,
    AdvisoryLocks,
    HeldCursors,
    ComputedSettings,
    ChangedFunctions,
    PreparedStatement,
    HiddenState,
    TooLarge,
    Protocol,
    Settings,
    Login,
    NoPrimary,
    Cancel,
    Unplanned,
    Restore,
    Listening,
    ProxyStop,
    /// Also stands for the reasons of later versions.
    #[serde(other)]
    Unreadable,
}

impl Reason {
    /// The label in metrics, and an explanation.
    #[must_use]
    pub fn words(self) -> (&'static str, &'static str) {
        match self {
            Self::Transaction => ("transaction", "a transaction outlasts proxy.hold_timeout"),
            Self::TemporaryObjects => ("temporary_objects", "temporary objects cannot move"),
            Self::AdvisoryLocks => ("advisory_locks", "advisory locks cannot move"),
            Self::HeldCursors => ("held_cursors", "cursors WITH HOLD cannot move"),
            Self::ChangedFunctions => {
                ("changed_functions", "a function was changed or dropped since the login; see proxy.session_settings")
            }
            Self::ComputedSettings => {
                ("computed_settings", "names of settings are computed; list them in proxy.session_settings")
            }
            Self::PreparedStatement => ("prepared_statement", "a statement cannot be prepared again as it was"),
            Self::HiddenState => ("hidden_state", "the effect of LOAD or setseed cannot move"),
            Self::TooLarge => ("too_large", "a statement or the state was too large to examine"),
            Self::Protocol => ("protocol", "the proxy did not understand a message"),
            Self::Settings => ("settings", "the settings or the role cannot be restored"),
            Self::Login => ("login", "the next primary refused the login"),
            Self::NoPrimary => ("no_primary", "there was no primary within proxy.wait_timeout"),
            Self::Cancel => ("cancel", "an incomplete request was cancelled"),
            Self::Unplanned => ("unplanned", "the server was lost, or it ended the session"),
            Self::Restore => ("restore", "the data was set back to an earlier state"),
            Self::Listening => ("listening", "LISTEN could miss notifications; see proxy.move_listeners"),
            Self::ProxyStop => ("proxy_stop", "the member of this proxy is stopping"),
            Self::Unreadable => ("unreadable", "the state could not be read"),
        }
    }

    #[must_use]
    pub fn with(self, detail: impl fmt::Display) -> Obstacle {
        Obstacle { reason: self, detail: Some(detail.to_string().replace(char::is_control, " ")) }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Obstacle {
    pub reason: Reason,
    pub detail: Option<String>,
}

impl From<Reason> for Obstacle {
    fn from(reason: Reason) -> Self {
        Self { reason, detail: None }
    }
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.reason.words().1)?;
        self.detail.as_ref().map_or(Ok(()), |detail| write!(f, " ({detail})"))
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionInfo {
    pub client: SocketAddr,
    pub user: String,
    pub database: String,
    pub tls: bool,
    /// The member and the process that serve it, or served it last.
    pub server: String,
    pub pid: i32,
    pub held: bool,
    pub moves: u32,
    /// Why a switchover would close it. Only a check looks for this.
    pub obstacle: Option<Obstacle>,
}
