//! What a member finds when it contacts a server of another cluster, or the other members (POST /probe).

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
    /// How long the fastest of a few such commands took.
    #[serde(skip)]
    pub round_trip: Option<std::time::Duration>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServerState {
    pub accepts_writes: bool,
    pub physical_slots: Vec<String>,
    pub logical_slots: Vec<String>,
    /// The user may call the functions that pg_rewind needs.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub may_rewind: bool,
}

/// Who has confirmed a WAL record that the primary has just written, within 2 s.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Receipts {
    /// By `application_name`.
    pub confirmed: Vec<String>,
    /// A synchronous commit would have waited all the time.
    pub commits_hang: bool,
}

/// Whether another member would admit this one's failsafe call and its pg_rewind.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct MemberProbe {
    pub name: String,
    /// The fastest of a few requests to its server and its REST API.
    pub round_trip_seconds: Option<f64>,
    pub failsafe_error: Option<String>,
    pub rewind_error: Option<String>,
}

impl MemberProbe {
    /// A POST /failsafe with this query parameter only asks whether a call would be admitted. It binds nobody.
    pub const REHEARSAL: &str = "rehearsal";
    /// The response to it.
    pub const ADMITTED: &str = "Admitted";

    pub fn note_round_trip(&mut self, took: Option<std::time::Duration>) {
        let seconds = took.map(|took| took.as_secs_f64());
        self.round_trip_seconds = self.round_trip_seconds.into_iter().chain(seconds).reduce(f64::min);
    }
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

    /// Why pg_rewind could not use this server as its source.
    #[must_use]
    pub fn rewind_error(&self) -> Option<String> {
        match &self.state {
            Some(state) => (!state.may_rewind).then(|| "the user may not call the functions of pg_rewind".to_owned()),
            None => Some(self.error.clone().unwrap_or_default()),
        }
    }

    #[must_use]
    pub fn accepts_writes(&self) -> bool {
        self.state.as_ref().is_some_and(|state| state.accepts_writes)
    }
}
