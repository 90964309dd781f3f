//! What a member finds when it logs in to a server of another cluster (POST /probe).

use crate::types::{Lsn, Timeline, address};
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServerProbe {
    pub host: String,
    pub port: u16,
    /// From a replication connection. `None` if that failed.
    pub identity: Option<ServerIdentity>,
    /// From an SQL session of the rewind user. `None` if that failed.
    pub state: Option<ServerState>,
    /// Why one of the two is missing.
    pub error: Option<String>,
}

/// The result of IDENTIFY_SYSTEM.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServerIdentity {
    pub system_id: String,
    pub timeline: Timeline,
    pub lsn: Lsn,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServerState {
    pub accepts_writes: bool,
    pub physical_slots: Vec<String>,
    pub logical_slots: Vec<String>,
}

impl ServerProbe {
    /// The most servers that one request probes.
    pub const LIMIT: usize = 32;

    #[must_use]
    pub fn failed(host: &str, port: u16, error: String) -> Self {
        Self { host: host.to_owned(), port, identity: None, state: None, error: Some(error) }
    }

    #[must_use]
    pub fn address(&self) -> String {
        address::join(&self.host, self.port)
    }

    #[must_use]
    pub fn accepts_writes(&self) -> bool {
        self.state.as_ref().is_some_and(|state| state.accepts_writes)
    }
}
