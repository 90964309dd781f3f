//! The state of a demotion, and of the agent's shutdown.

use crate::cluster::{Revision, Role};
use crate::ha::{Exit, JobId, JobResult};
use crate::types::{Lsn, Mono, UnchangedLsn};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// How a primary is taken out of service.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DemoteMode {
    /// The DCS is unreachable: fast stop, lock untouched, then start as a standby without an upstream.
    Offline,
    /// A requested failover: checkpoint, fast stop, then release the lock and publish the final position.
    Graceful,
    /// The primary is unhealthy: immediate stop, then release the lock.
    Immediate,
    /// The lock is lost: immediate stop, leader key untouched.
    ImmediateNolock,
    /// The cluster became a standby cluster: fast stop, archive the shutdown checkpoint, then follow the remote server.
    /// The lock is kept, or handed over if archiving is off.
    Cluster,
}

impl DemoteMode {
    /// The name in log lines.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Offline => "offline",
            Self::Graceful => "graceful",
            Self::Immediate => "immediate",
            Self::ImmediateNolock => "immediate-nolock",
            Self::Cluster => "demote-cluster",
        }
    }

    /// Whether the server is stopped without a shutdown checkpoint.
    #[must_use]
    pub fn is_immediate(self) -> bool {
        matches!(self, Self::Immediate | Self::ImmediateNolock)
    }

    /// Whether this demotion releases the leader lock once the server is down.
    #[must_use]
    pub fn releases(self) -> bool {
        matches!(self, Self::Graceful | Self::Immediate)
    }

    /// Whether the leader lock is renewed while the server stops.
    #[must_use]
    pub fn keeps_lock(self) -> bool {
        self.releases() || self == Self::Cluster
    }
}

/// The archiving state of the WAL segment that contains the shutdown checkpoint.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Archiving {
    /// It is not archived.
    #[default]
    Off,
    /// It will be archived as soon as the server is down.
    Due,
    /// The job has been started.
    Begun(JobId),
}

/// The leader's wait for a candidate to receive WAL, before a switchover.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct LinkCheck {
    pub since: Mono,
    /// The position of each candidate when it was first checked.
    pub received: BTreeMap<String, Lsn>,
    /// The revision of the `failover` key. `None` after the leader has rewritten it, which is no new request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub request: Option<Revision>,
}

/// A demotion in progress: stop, release the lock, wait for a new leader, start as a standby.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Demotion {
    pub mode: DemoteMode,
    /// The stop job, once started.
    pub stop: Option<JobId>,
    /// The stop job's result.
    pub stopped: Option<JobResult>,
    /// The role to pass to `on_stop`.
    pub role: Role,
    pub archiving: Archiving,
    /// The leader lock has been released.
    pub released: bool,
    /// Until when to wait for a new leader, once the server is down and the lock is released.
    pub wait_until: Option<Mono>,
    /// The position of the furthest candidate, while the stopped primary of a switchover waits for one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub received: Option<UnchangedLsn>,
    /// When the candidate of a switchover last responded during the stop.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub candidate_seen_at: Option<Mono>,
}

/// The progress of the agent's shutdown.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ProcessEnd {
    pub exit: Exit,
    /// When the shutdown began.
    pub since: Mono,
    /// The stop job, once started.
    pub stop: Option<JobId>,
    /// The stop job's result.
    pub stopped: Option<JobResult>,
    /// The first stop failed and was retried in immediate mode. There is no third attempt.
    pub escalated: bool,
    /// The leader lock has been released.
    pub released: bool,
}

impl ProcessEnd {
    #[must_use]
    pub fn new(exit: Exit, now: Mono) -> Self {
        Self { exit, since: now, stop: None, stopped: None, escalated: false, released: false }
    }
}
