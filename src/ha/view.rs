//! All inputs of a decision.

use super::memory::FailsafeCaller;
use super::{Command, JobEnd, JobReport, Memory, Outcome, PendingRequest};
use crate::cluster::operation::Restored;
use crate::cluster::{
    Cluster, GuardState, MemberTags, NodeStatus, PendingRestart, PgState, Readiness, Role, ServerFacts,
};
use crate::config::DynamicConfig;
use crate::reports::PromoteSignal;
use crate::reports::host::HostReport;
use crate::types::{Mono, PgVersion, Wall};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// The state at the start of a cycle, and the outcomes of the cycle's commands so far.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct View {
    /// Number of the cycle, from 1.
    pub cycle: u64,
    /// The monotonic time of the decision.
    pub now: Mono,
    /// The wall-clock time, for display and schedules.
    pub wall: Wall,
    pub me: Me,
    /// The effective dynamic settings.
    pub global: DynamicConfig,
    /// The DCS as read at the start of this cycle. A failed read does not mean that the lock is lost.
    pub cluster: Result<Arc<Cluster>, StoreFailure>,
    pub server: ServerReport,
    /// The result of this cycle's status query. `None`: the server is not running, is starting, or the query failed
    /// twice.
    pub status: Option<NodeStatus>,
    pub watchdog: WatchdogReport,
    /// Only in a cluster that `patroni init` created.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host: Option<Box<HostReport>>,
    /// REST requests that have no response yet.
    pub requests: Vec<PendingRequest>,
    /// The agent received SIGTERM or SIGINT.
    pub stopping: bool,
    /// The primary that last sent POST /failsafe.
    #[serde(default)]
    pub caller: Option<FailsafeCaller>,
    pub memory: Memory,
    /// The commands executed in this cycle and their outcomes, in order.
    pub done: Vec<(Command, Outcome)>,
}

impl View {
    /// The generation of the last restore, according to the DCS or to the data directory.
    #[must_use]
    pub fn restored<'a>(&'a self, cluster: &'a Cluster) -> Option<&'a Restored> {
        let stored = cluster.operation.as_ref().and_then(|operation| operation.restored.as_ref());
        let saved = self.server.facts.upgrade_files.as_ref().and_then(|it| it.restore.as_ref()?.restored.as_ref());
        let applies = |restored: &&Restored| cluster.initialize.as_ref().is_none_or(|id| *id == restored.system_id);
        saved.into_iter().chain(stored).filter(applies).max_by_key(|restored| restored.timeline)
    }
}

/// The local configuration that the rules read.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Me {
    /// Member name.
    pub name: String,
    /// `postgres://host:port/db` of the server.
    pub conn_url: String,
    /// `http[s]://host:port/patroni`.
    pub api_url: String,
    /// Address of a connection pool.
    pub proxy_url: Option<String>,
    /// The configured tags. The methods of `MemberTags` resolve contradictions.
    pub tags: MemberTags,
    /// There is a `bootstrap` section.
    pub may_bootstrap: bool,
    /// The ID of a cluster from `patroni init` that has had data, if a bootstrap would run initdb.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub no_initdb_for: Option<String>,
    /// `bootstrap.dcs` or, later, the dynamic configuration last seen: what a leader writes when `config` is missing.
    pub dynamic_config: Arc<serde_json::Map<String, serde_json::Value>>,
    /// Some replica creation method works without a leader (`no_leader`).
    pub replica_method_without_leader: bool,
    /// `create_replica_methods` is set, and lacks pg_basebackup.
    #[serde(rename = "has_replica_scripts", default, skip_serializing_if = "std::ops::Not::not")]
    pub lacks_basebackup: bool,
    /// As a standby, it has `recovery_min_apply_delay`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_delayed: bool,
    /// Its length. Journals of earlier versions have only `is_delayed`.
    #[serde(default, skip_serializing_if = "std::time::Duration::is_zero")]
    pub delay: std::time::Duration,
    /// A `pre_promote` script is configured.
    pub has_pre_promote: bool,
    /// A standby gets a `restore_command` from the agent's configuration.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_restore_command: bool,
    /// The DCS type ("etcd3"), for rules that depend on it.
    pub store: String,
    /// The Citus group. No rule reads it; it is recorded for the journal.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub citus_group: Option<u32>,
    /// The data centre or zone.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub site: Option<String>,
    /// The address of this agent's node of the embedded store.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub raft_address: Option<String>,
    /// The value for the member key. `None` in the journal of an agent that did not publish it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reserves_timelines: Option<bool>,
    /// Likewise.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub records_unfenced: Option<bool>,
    /// The agent is the main process of a container, so its exit kills PostgreSQL.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub ends_container: bool,
    /// The command with which an operator deletes the cluster's state from the DCS, and nothing else.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub removal_command: String,
}

impl Me {
    /// Whether it can confirm commits at once when another standby fails. A delayed standby connects to a new primary
    /// only when its delay has passed.
    #[must_use]
    pub fn may_confirm(&self) -> bool {
        self.tags.may_confirm() && !self.is_delayed
    }
}

/// Why the DCS could not be read.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreFailure {
    pub reason: String,
    /// A node of the embedded store reports that this host was removed from the cluster.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_revoked: bool,
}

/// The supervisor's report about the server.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ServerReport {
    /// The published state.
    pub state: PgState,
    pub state_since: Mono,
    /// The published role. It survives a crash of the server.
    pub role: Role,
    /// The data directory, control file and process, as checked at the start of this cycle.
    pub facts: ServerFacts,
    /// What the task of an upgrade is doing.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub task_activity: String,
    /// The result of the last readiness probe.
    pub readiness: Readiness,
    /// The time of that probe.
    #[serde(default)]
    pub probed_at: Option<Mono>,
    /// Version of the running (or last running) server.
    pub version: Option<PgVersion>,
    /// Why a restart is pending; empty if none is.
    pub pending_restart: PendingRestart,
    /// The running job.
    pub job: Option<JobReport>,
    /// Jobs that ended since the previous cycle (oldest first).
    pub ended: Vec<JobEnd>,
    /// The running standby may have been told to end recovery. No command sets or clears this.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub promote_signal: Option<PromoteSignal>,
    /// Whether pg_rewind can be executed, once that is known.
    pub pg_rewind_works: Option<bool>,
    /// Only the agent is still connected. This is the safe point of a shutdown, and is meaningful only while stopping.
    pub no_clients: bool,
    /// The postmaster that was last asked to stop or has exited, and when.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_stop: Option<(crate::cluster::Postmaster, Mono)>,
    /// After crash recovery in single-user mode: the WAL switch or the shutdown checkpoint with which it ended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recovered_until: Option<crate::types::Lsn>,
    /// The shutdown checkpoint of the primary that a job has stopped, until the next job or start.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shutdown_checkpoint: Option<crate::types::Lsn>,
    /// How long a new connection to the primary has been waiting for the postmaster.
    #[serde(default, skip_serializing_if = "std::time::Duration::is_zero")]
    pub connection_wait: std::time::Duration,
    /// Set while the primary rejects the status query, for example because a catalog is locked.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub status_error: Option<StatusError>,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct StatusError {
    /// When the server last sent an error.
    pub at: Mono,
    /// From a query that reads no table.
    pub flush: Option<FlushState>,
}

/// The flush position of a primary at one moment.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct FlushState {
    pub at: Mono,
    pub lsn: crate::types::Lsn,
    pub wal_flush: crate::cluster::WalFlush,
}

impl ServerReport {
    /// Whether the running postmaster has been asked to stop.
    #[must_use]
    pub fn is_stopping(&self) -> bool {
        self.last_stop.is_some_and(|(stopped, _)| self.facts.postmaster == Some(stopped))
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WatchdogReport {
    /// `mode: required`.
    pub required: bool,
    /// The device is open and counting.
    pub active: bool,
    /// It could be activated (or is not required).
    pub healthy: bool,
    /// It must be activated before this member leads, because one is available or required.
    pub wanted: bool,
    /// The guard process, which is used instead of a device.
    #[serde(default)]
    pub guard: GuardState,
    /// A device resets the machine when it is not fed in time, which is some seconds before the lease ends.
    #[serde(default)]
    pub resets: bool,
}
