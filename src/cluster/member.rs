//! `members/<name>`: what each agent publishes about itself.

use super::{CopyState, GuardState, Revision, SlotCopies};
use crate::types::{Lsn, MemberName, Timeline};
use indexmap::IndexMap;
use serde::{Deserialize, Serialize};

/// The state of a PostgreSQL server according to its agent. The number is the value of the metric
/// `patroni_postgres_state`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum PgState {
    #[serde(rename = "initializing new cluster")]
    Initdb = 0,
    #[serde(rename = "initdb failed")]
    InitdbFailed = 1,
    #[serde(rename = "running custom bootstrap script")]
    CustomBootstrap = 2,
    #[serde(rename = "custom bootstrap failed")]
    CustomBootstrapFailed = 3,
    /// The data directory is being cloned.
    #[serde(rename = "creating replica")]
    CreatingReplica = 4,
    /// The server accepts connections.
    #[serde(rename = "running")]
    Running = 5,
    /// The postmaster is running but still rejects connections.
    #[serde(rename = "starting")]
    Starting = 6,
    /// First start after a custom bootstrap.
    #[serde(rename = "starting after custom bootstrap")]
    BootstrapStarting = 7,
    /// The postmaster exited before it was ready.
    #[serde(rename = "start failed")]
    StartFailed = 8,
    /// A requested restart is in progress.
    #[serde(rename = "restarting")]
    Restarting = 9,
    /// The server did not come back after a restart.
    #[serde(rename = "restart failed")]
    RestartFailed = 10,
    #[serde(rename = "stopping")]
    Stopping = 11,
    /// The server is stopped, as intended.
    #[serde(rename = "stopped")]
    Stopped = 12,
    #[serde(rename = "stop failed")]
    StopFailed = 13,
    /// The postmaster exited unexpectedly.
    #[serde(rename = "crashed")]
    Crashed = 14,
}

impl PgState {
    /// All states, in numeric order.
    pub const ALL: [Self; 15] = [
        Self::Initdb,
        Self::InitdbFailed,
        Self::CustomBootstrap,
        Self::CustomBootstrapFailed,
        Self::CreatingReplica,
        Self::Running,
        Self::Starting,
        Self::BootstrapStarting,
        Self::StartFailed,
        Self::Restarting,
        Self::RestartFailed,
        Self::Stopping,
        Self::Stopped,
        Self::StopFailed,
        Self::Crashed,
    ];

    /// The value in the member key and the REST API.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Initdb => "initializing new cluster",
            Self::InitdbFailed => "initdb failed",
            Self::CustomBootstrap => "running custom bootstrap script",
            Self::CustomBootstrapFailed => "custom bootstrap failed",
            Self::CreatingReplica => "creating replica",
            Self::Running => "running",
            Self::Starting => "starting",
            Self::BootstrapStarting => "starting after custom bootstrap",
            Self::StartFailed => "start failed",
            Self::Restarting => "restarting",
            Self::RestartFailed => "restart failed",
            Self::Stopping => "stopping",
            Self::Stopped => "stopped",
            Self::StopFailed => "stop failed",
            Self::Crashed => "crashed",
        }
    }
}

impl std::fmt::Display for PgState {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.pad(self.as_str())
    }
}

/// The role of a server according to its agent. `master` is read as `primary`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Role {
    /// Runs as a primary, or did so before a crash.
    #[serde(alias = "master")]
    Primary,
    Replica,
    /// The leader of a standby cluster.
    StandbyLeader,
    /// Promotion was requested but is not confirmed yet.
    Promoted,
    /// A former primary that was stopped for demotion.
    Demoted,
    /// No data directory.
    Uninitialized,
}

impl Role {
    /// The value in the member key and the REST API.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Primary => "primary",
            Self::Replica => "replica",
            Self::StandbyLeader => "standby_leader",
            Self::Promoted => "promoted",
            Self::Demoted => "demoted",
            Self::Uninitialized => "uninitialized",
        }
    }
}

impl std::fmt::Display for Role {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.pad(self.as_str())
    }
}

/// Why a standby cannot follow the leader. Such a standby is not synchronous, and the proxy sends no readers to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ReplicationFault {
    /// It has replayed WAL that is not in the cluster's history.
    Diverged,
    /// The WAL that it needs next has been removed.
    MissingWal,
}

impl ReplicationFault {
    /// The display name.
    #[must_use]
    pub fn label(self) -> &'static str {
        match self {
            Self::Diverged => "diverged",
            Self::MissingWal => "missing WAL",
        }
    }
}

/// Why a standby with [`ReplicationFault::MissingWal`] is not being copied again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CopyObstacle {
    SettingOff,
    Paused,
    StandbyCluster,
    CopiedRecently,
    Synchronous,
    NoPrimary,
    /// The old data would have to be deleted first, because the disk has no room for a second copy.
    NoRoom,
    /// The same, because no replica method can write beside the old data.
    NoBasebackup,
    OtherGoesFirst,
    /// The leader has not shown that it has all of the standby's data.
    Unverified,
}

impl CopyObstacle {
    /// The reason, and what the operator can do.
    #[must_use]
    pub fn advice(self) -> &'static str {
        match self {
            Self::SettingOff => {
                "Run `patronictl reinit` for it, provide a restore_command, or set remove_data_directory_on_missing_wal."
            }
            Self::Paused => {
                "It is not copied in maintenance mode. Run `patronictl resume`, or `patronictl reinit` for it."
            }
            Self::StandbyCluster => {
                "A member of a standby cluster is not copied automatically. Run `patronictl reinit` for it."
            }
            Self::CopiedRecently => {
                "It was copied less than an hour ago. Retain more WAL, and run `patronictl reinit` for it."
            }
            Self::Synchronous => "It is copied when the leader has removed it from the synchronous standbys.",
            Self::NoPrimary => "It is copied when the cluster has a running primary.",
            Self::NoRoom => {
                "Its disk has no room for a second copy, and no other standby or backup can replace its data meanwhile. \
                 Free some space and restart its agent, or run `patronictl reinit` for it, which deletes its data first."
            }
            Self::NoBasebackup => {
                "Its replica methods must delete its data first, and no other standby or backup can replace that \
                 meanwhile. Add basebackup to create_replica_methods, or run `patronictl reinit` for it."
            }
            Self::OtherGoesFirst => "It must delete its data first, and waits until another standby has been copied.",
            Self::Unverified => {
                "The leader has not shown that it has all data of this standby. Read its log before you run \
                 `patronictl reinit` for it."
            }
        }
    }
}

/// Why a restart is pending: the current and the new value of each parameter.
pub type PendingRestart = IndexMap<String, PendingRestartValue>;

/// One entry of [`PendingRestart`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingRestartValue {
    /// The value in the running server.
    pub old_value: String,
    /// The value after a restart.
    pub new_value: String,
}

/// A scheduled restart, as shown in the member key.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ScheduledRestartData {
    /// ISO 8601 with a time zone, as requested.
    pub schedule: String,
    /// Start time of the postmaster to be restarted. The restart is cancelled if that postmaster is replaced.
    pub postmaster_start_time: Option<String>,
    /// Other filters and values as the client sent them (role, postgres_version, restart_pending, timeout).
    #[serde(flatten)]
    pub rest: serde_json::Map<String, serde_json::Value>,
}

/// A member's tags as written, interpreted by Patroni's rules. Values keep their type and order: the string `'1'` stays
/// a string in the member key.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct MemberTags(pub serde_json::Map<String, serde_json::Value>);

/// The JSON of a member key. Fields are written in this order, and absent ones are omitted.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct MemberData {
    /// `postgres://host:port/database`.
    pub conn_url: Option<String>,
    /// `http[s]://host:port/patroni`.
    pub api_url: Option<String>,
    /// `None` if absent or not recognized.
    pub state: Option<PgState>,
    /// `None` if absent or not recognized.
    pub role: Option<Role>,
    /// Version of the agent.
    pub version: Option<String>,
    /// Address of a connection pooler in front of the server.
    pub proxy_url: Option<String>,
    /// Only ever `Some(false)`: a new leader before its checkpoint.
    pub checkpoint_after_promote: Option<bool>,
    pub tags: MemberTags,
    /// `Some(true)` when a restart is pending.
    pub pending_restart: Option<bool>,
    pub pending_restart_reason: Option<PendingRestart>,
    /// The write position on a primary; the larger of the received and replayed positions on a standby.
    pub xlog_location: Option<Lsn>,
    /// Replayed position of a standby.
    pub replay_lsn: Option<Lsn>,
    /// Received position of a standby.
    pub receive_lsn: Option<Lsn>,
    /// `streaming` or `in archive recovery`.
    pub replication_state: Option<String>,
    pub timeline: Option<Timeline>,
    /// A pending scheduled restart.
    pub scheduled_restart: Option<ScheduledRestartData>,
    /// `Some(true)` while the cluster is paused.
    pub pause: Option<bool>,
    /// The state of the guard, if one is configured. Python Patroni ignores this field.
    pub guard: Option<GuardState>,
    /// `Some(true)` if `short_leases` is on and this member supports it. Python Patroni ignores this field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub short_leases: Option<bool>,
    /// Why the standby cannot follow the leader. Python Patroni ignores this field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replication_fault: Option<ReplicationFault>,
    /// Why a standby with missing WAL is not being copied. Python Patroni ignores this field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copy_obstacle: Option<CopyObstacle>,
    /// The data centre or zone.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub site: Option<String>,
    /// The node of the embedded store that runs in this agent. Published only together with `site`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub raft_address: Option<String>,
    /// `Some(true)` if the agent writes the `timeline` key before a promotion. Python Patroni ignores this field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reserves_timelines: Option<bool>,
    /// `Some(true)` if the agent maintains its record in `unfenced` of that key. Python Patroni ignores this field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub records_unfenced: Option<bool>,
    /// The holder of the lock asks the voters to detach and to respond with this number. It differs in each takeover.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ballot: Option<u64>,
    /// Present only while the WAL archive has a gap. Python Patroni ignores this field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub archive: Option<Box<super::archive::ArchiveOffer>>,
    /// With `keep_logical_slots`, a standby's copies of the primary's logical slots. Python Patroni ignores this field.
    #[serde(default, skip_serializing_if = "SlotCopies::is_empty")]
    pub logical_slots: SlotCopies,
    /// `Some(true)` on a standby with `recovery_min_apply_delay`. Python Patroni ignores this field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub delayed: Option<bool>,
    /// `Some(true)` while its replay is held back by that delay. Python Patroni ignores this field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub awaits_delay: Option<bool>,
    /// `Some(true)` while its data is newer than that delay because of a repair. Python Patroni ignores this field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub delay_ended: Option<bool>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Member {
    pub name: MemberName,
    /// Version of the member key.
    pub revision: Revision,
    /// Whether the key is attached to this agent's current session or lease.
    pub own_session: bool,
    pub data: MemberData,
}

impl Member {
    #[must_use]
    pub fn is_delayed(&self) -> bool {
        self.data.delayed == Some(true)
    }

    /// Whether its replay is on schedule. Such a standby need not be streaming: after a restart or a failover,
    /// PostgreSQL connects to the primary only when it has replayed all WAL that it has, which takes up to the delay.
    #[must_use]
    pub fn awaits_delay(&self) -> bool {
        self.data.awaits_delay == Some(true)
    }

    /// Whether a consumer could continue on this logical slot if the member were promoted.
    #[must_use]
    pub fn has_copy_of(&self, slot: &str) -> bool {
        self.data.logical_slots.get(slot) == Some(&CopyState::Ready)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn states_have_patronis_names_and_numbers() {
        let wanted = [
            "initializing new cluster",
            "initdb failed",
            "running custom bootstrap script",
            "custom bootstrap failed",
            "creating replica",
            "running",
            "starting",
            "starting after custom bootstrap",
            "start failed",
            "restarting",
            "restart failed",
            "stopping",
            "stopped",
            "stop failed",
            "crashed",
        ];
        assert_eq!(PgState::ALL.map(PgState::as_str), wanted);
        for (number, state) in PgState::ALL.into_iter().enumerate() {
            assert_eq!(serde_json::to_value(state).unwrap(), wanted[number]);
            assert_eq!(state as usize, number, "{state}: metrics show the number");
        }
    }

    #[test]
    fn roles_have_patronis_names_and_master_is_accepted() {
        let wanted = ["primary", "replica", "standby_leader", "promoted", "demoted", "uninitialized"];
        for text in wanted {
            let role: Role = serde_json::from_value(text.into()).unwrap();
            assert_eq!((role.as_str(), serde_json::to_value(role).unwrap()), (text, text.into()));
        }
        assert_eq!(serde_json::from_value::<Role>("master".into()).unwrap(), Role::Primary);
        assert!(serde_json::from_value::<Role>("slave".into()).is_err());
    }
}
