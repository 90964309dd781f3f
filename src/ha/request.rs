//! Requests from the REST API to the HA cycle, and their responses.

use crate::cluster::Role;
use crate::types::{Mono, Wall};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Identifies a request within this agent process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct RequestId(pub u64);

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PendingRequest {
    pub id: RequestId,
    pub request: Request,
    /// When it was received.
    pub at: Mono,
}

/// A request that has passed the checks that need no knowledge of the cluster.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Request {
    /// Restart the server (POST /restart).
    Restart {
        /// `None`: now.
        schedule: Option<Wall>,
        /// `schedule` as the client wrote it.
        schedule_text: Option<String>,
        filter: RestartFilter,
        /// The timeout of the start.
        timeout: Option<Duration>,
        /// The entire body as the client wrote it (for the member key).
        body: serde_json::Map<String, serde_json::Value>,
    },
    /// Cancel the scheduled restart (DELETE /restart).
    CancelRestart,
    /// Reinitialize the data directory (POST /reinitialize).
    Reinitialize {
        /// Cancel the running job.
        force: bool,
        /// pg_basebackup from the leader.
        from_leader: bool,
    },
    /// Check the `failover` key now, because a switchover was just requested.
    Wake,
}

/// Conditions of a restart.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct RestartFilter {
    /// Only in this role.
    pub role: Option<Role>,
    /// Only when the server is older than this version (as written).
    pub postgres_version: Option<String>,
    /// Only when a restart is pending.
    pub restart_pending: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Response {
    pub kind: ResponseKind,
    /// Patroni's text.
    pub text: String,
}

/// How a request ended; the REST API gives each its status code.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ResponseKind {
    /// 200
    Done,
    /// 202
    Scheduled,
    /// 404
    NotFound,
    /// 409
    Conflict,
    /// 503
    NotDone,
}
