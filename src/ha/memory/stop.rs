//! The state of stops that are planned: before a switchover, on schedule, and with the agent.

use crate::cluster::{Revision, ScheduledRestartData};
use crate::ha::{Exit, JobId, JobResult};
use crate::types::{Lsn, Mono, Wall};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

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

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ScheduledRestart {
    pub at: Wall,
    /// As shown in the member key.
    pub data: ScheduledRestartData,
}
