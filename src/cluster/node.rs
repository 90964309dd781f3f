//! The observed state of one PostgreSQL server, from SQL, the control file or its agent's REST API.

use super::upgrade_files::UpgradeFiles;
use crate::types::{Lsn, Mono, PgVersion, SystemId, Timeline, Wall};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// The result of the status query that runs in each cycle.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct NodeStatus {
    /// `pg_is_in_recovery()`.
    pub in_recovery: bool,
    /// Timeline of the WAL being written (0 on a standby).
    pub timeline: Timeline,
    /// Write position of a primary.
    pub write_lsn: Lsn,
    /// Replay position of a standby.
    pub replay_lsn: Option<Lsn>,
    /// Position received by streaming or from the archive on a standby.
    pub receive_lsn: Option<Lsn>,
    /// Replay is paused, manually or because a parameter is lower than on the primary.
    pub replay_paused: bool,
    /// Replay waits for `recovery_min_apply_delay` at this moment (10+).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub awaits_delay: bool,
    /// The timeline in the control file, read through SQL (9.6+).
    pub control_timeline: Option<Timeline>,
    /// The WAL receiver (9.6+), when there is one.
    pub receiver: Option<WalReceiver>,
    /// The server's `restore_command` (12+), which shows whether archive recovery is possible.
    pub restore_command: Option<String>,
    /// Rows of `pg_stat_replication`.
    pub replication: Vec<ReplicationConnection>,
    /// Commit time of the last replayed transaction.
    pub replayed_timestamp: Option<String>,
    /// Start time of the postmaster, in PostgreSQL's text format with a time zone.
    pub postmaster_start_time: Option<String>,
    /// The value in effect on the server.
    pub synchronous_standby_names: String,
    /// The value in effect on the server.
    pub synchronous_commit: String,
    /// The server shows `synchronous_standby_names`, but commits do not wait for a standby yet.
    #[serde(default)]
    pub waits_for_nobody_yet: bool,
    /// The standby is still replaying its local WAL after a start, so its positions understate the WAL that it has.
    #[serde(default)]
    pub replays_own_wal: bool,
    /// The record that started the server's timeline.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub timeline_start: Option<TimelineStart>,
    /// The last lines of the history file of that timeline.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub switch_points: Vec<(Timeline, Lsn)>,
    /// The end of the last complete record, if a standby has received WAL up to a page boundary and not replayed it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub complete_lsn: Option<Lsn>,
    /// Where recovery ended, on a primary that has not been restarted since its promotion.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub promoted_at: Option<Lsn>,
    /// Whether a primary has WAL that is not flushed.
    #[serde(default)]
    pub wal_flush: WalFlush,
    /// Only after a change of `synchronous_standby_names`: a position that all commits until that change precede.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub commits_end: Option<Lsn>,
    /// The WAL senders whose standbys have stopped confirming while another standby is ahead.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub stalled_senders: Vec<i32>,
    /// When the oldest statement began that waits for a synchronous standby (10+).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub oldest_sync_wait: Option<Wall>,
    /// The last periods in which no synchronous standby confirmed the commits that waited, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub commit_waits: Vec<CommitWait>,
    /// When a primary's background processes started (10+).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub process_starts: Option<ProcessStarts>,
    /// What the agent found out about the WAL archive after the previous cycle.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub archive: Option<Box<super::archive::ArchiveReport>>,
    /// A primary's logical slots, with `keep_logical_slots`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub logical_slots: Vec<super::LogicalSlot>,
    /// The slots of the tables that a primary's subscribers synchronize for the first time, unless they are ignored.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub table_sync_slots: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommitWait {
    pub since: Wall,
    /// `None`: commits are still blocked.
    pub until: Option<Wall>,
}

/// The postmaster replaces these processes after a backend has crashed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProcessStarts {
    /// From PostgreSQL 15 on, it starts before crash recovery.
    pub checkpointer: Wall,
    /// It starts after recovery.
    pub wal_writer: Option<Wall>,
}

/// The state of a primary's most recent WAL.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum WalFlush {
    /// All WAL is flushed, or the server does not report it.
    #[default]
    Done,
    /// Some WAL is not flushed, and no process was seen waiting for it.
    Pending,
    /// A process waits for a write or a flush of WAL.
    Awaited,
}

/// The WAL record with which a promotion started a timeline. It contains the promotion time, so it distinguishes two
/// timelines with the same number, even if they branch off at the same position.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TimelineStart {
    pub timeline: Timeline,
    pub crc: u32,
}

impl NodeStatus {
    /// Whether the WAL receiver is streaming.
    #[must_use]
    pub fn is_streaming(&self) -> bool {
        self.receiver.as_ref().is_some_and(|receiver| receiver.status == "streaming")
    }

    /// The write position on a primary; the larger of the received and replayed positions on a standby.
    #[must_use]
    pub fn position(&self) -> Lsn {
        if self.in_recovery {
            self.receive_lsn.unwrap_or_default().max(self.replay_lsn.unwrap_or_default())
        } else {
            self.write_lsn
        }
    }

    /// The standby's position that commits wait for, depending on `synchronous_commit`.
    #[must_use]
    pub fn confirmed_by(&self, row: &ReplicationConnection) -> Option<Lsn> {
        match self.synchronous_commit.as_str() {
            "remote_apply" => row.replay_lsn,
            "remote_write" => row.write_lsn,
            _ => row.flush_lsn,
        }
    }

    /// The position up to which enough synchronous standbys have confirmed commits, which is the write position if
    /// none is needed. `None`: too few are connected.
    #[must_use]
    pub fn confirmed(&self) -> Option<Lsn> {
        let needed = super::sync_list::parse(&self.synchronous_standby_names).map_or(0, |listed| listed.num);
        let Some(last) = needed.checked_sub(1) else { return Some(self.write_lsn) };
        let rows = self.replication.iter().filter(|row| row.is_synchronous());
        let mut positions: Vec<Lsn> = rows.map(|row| self.confirmed_by(row).unwrap_or_default()).collect();
        positions.sort_unstable_by_key(|lsn| std::cmp::Reverse(*lsn));
        positions.get(last).copied()
    }

    /// Whether a primary's commits would wait for synchronous standbys that are not connected.
    #[must_use]
    pub fn lacks_standbys(&self) -> bool {
        let waits = !self.waits_for_nobody_yet && !matches!(self.synchronous_commit.as_str(), "off" | "local");
        !self.in_recovery && waits && self.confirmed().is_none()
    }

    /// Whether a primary has WAL that its synchronous standbys have not confirmed.
    #[must_use]
    pub fn awaits_confirmation(&self) -> bool {
        !self.in_recovery && self.confirmed() < Some(self.write_lsn)
    }
}

/// A row of `pg_stat_wal_receiver`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct WalReceiver {
    /// `status`: "streaming", "starting", ...
    pub status: String,
    /// `received_tli` while it streams, otherwise 0.
    pub timeline: Timeline,
    /// `slot_name`.
    pub slot_name: Option<String>,
    /// `conninfo` (password masked by the server).
    pub conninfo: Option<String>,
    /// `latest_end_lsn`: the end that the sender last reported.
    pub latest_end_lsn: Option<Lsn>,
}

/// A row of `pg_stat_replication`, with the field names of the REST API.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ReplicationConnection {
    pub usename: Option<String>,
    /// `application_name`: the member's name.
    pub application_name: String,
    pub client_addr: Option<String>,
    /// `state`: "streaming", "catchup", "backup", ...
    pub state: String,
    pub sync_state: String,
    pub sync_priority: i32,
    pub write_lsn: Option<Lsn>,
    pub flush_lsn: Option<Lsn>,
    pub replay_lsn: Option<Lsn>,
    /// `pid` of the WAL sender.
    pub pid: i32,
    /// The replication slot that the connection uses.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub slot_name: Option<String>,
}

impl ReplicationConnection {
    /// Whether its confirmations count for commits.
    #[must_use]
    pub fn is_synchronous(&self) -> bool {
        matches!(self.sync_state.as_str(), "sync" | "quorum")
    }
}

/// A running postmaster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Postmaster {
    pub pid: i32,
    /// Start time in clock ticks since boot (`/proc/PID/stat`, field 22). Together with the PID it identifies the
    /// process uniquely.
    pub start_ticks: u64,
}

/// `Database cluster state` of pg_controldata.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ControlState {
    StartingUp,
    ShutDown,
    ShutDownInRecovery,
    ShuttingDown,
    InCrashRecovery,
    InArchiveRecovery,
    InProduction,
    Unrecognized,
}

/// The parts of pg_controldata's output that the rules need.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ControlData {
    /// `Database system identifier`.
    pub system_id: Option<SystemId>,
    /// `Database cluster state`.
    pub state: ControlState,
    /// `Latest checkpoint location`.
    pub checkpoint_lsn: Lsn,
    /// `Latest checkpoint's REDO location`.
    pub redo_lsn: Lsn,
    /// `Latest checkpoint's TimeLineID`.
    pub timeline: Timeline,
    /// `Minimum recovery ending location`.
    pub min_recovery_lsn: Lsn,
    /// `Min recovery ending loc's timeline`.
    pub min_recovery_timeline: Timeline,
    /// `Data page checksum version` is not zero.
    pub checksums: bool,
    /// `wal_log_hints setting` is on.
    pub wal_log_hints: bool,
    /// All lines as name and value, in order. Used for logging and for the minimum parameter values of a standby.
    pub lines: Arc<[(String, String)]>,
}

impl ControlData {
    /// The size of a WAL segment in bytes.
    #[must_use]
    pub fn segment_size(&self) -> Option<u64> {
        self.lines.iter().find(|(label, _)| label == "Bytes per WAL segment")?.1.parse().ok()
    }
}

/// What is found at the path of the data directory.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum DataDir {
    /// Missing or empty.
    Empty,
    /// It cannot be read, for this reason.
    Inaccessible(String),
    /// A database cluster, with its major version if PG_VERSION is readable.
    Present(Option<PgVersion>),
}

impl DataDir {
    /// The major version as one number, which is 9 for all of 9.x.
    #[must_use]
    pub fn major(&self) -> Option<u32> {
        match self {
            Self::Present(version) => version.map(PgVersion::number),
            Self::Empty | Self::Inaccessible(_) => None,
        }
    }
}

/// What is known about a server without a connection: data directory, control file and process.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ServerFacts {
    /// When the facts were collected.
    pub at: Mono,
    pub data_dir: DataDir,
    /// The running postmaster of this data directory.
    pub postmaster: Option<Postmaster>,
    /// Control data, when it could be read.
    pub control: Option<ControlData>,
    /// `standby.signal`, `recovery.signal` or `recovery.conf` exists.
    pub recovery_files: bool,
    /// `backup_label` exists.
    pub backup_label: bool,
    /// The file system of the data directory or of its WAL is full.
    #[serde(default)]
    pub disk_full: bool,
    /// The test write to `pg_wal` that a stalled primary has requested does not complete.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub disk_stalled: bool,
    /// The newest timeline in the control file and the history files, which proves that it had a primary. 0 if there is
    /// no data; `None` if it could not be determined.
    #[serde(default)]
    pub newest_timeline: Option<Timeline>,
    /// A bootstrap or base backup started to fill the data directory and has not finished.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unfinished: Option<Unfinished>,
    /// Why the last start failed, until the server accepts connections again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub start_failure: Option<String>,
    /// The recovery target of a restored data directory whose recovery has not ended, as in the configuration file.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recovery_target: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub upgrade_files: Option<Box<UpgradeFiles>>,
    /// The size of the segment that `restore_command` is writing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fetched_bytes: Option<u64>,
    /// The process of the `restore_command` that recovery is waiting for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fetch_pid: Option<i32>,
}

impl ServerFacts {
    #[must_use]
    pub fn without_server(at: Mono, data_dir: DataDir) -> Self {
        Self {
            at,
            data_dir,
            postmaster: None,
            control: None,
            recovery_files: false,
            backup_label: false,
            disk_full: false,
            disk_stalled: false,
            newest_timeline: None,
            start_failure: None,
            recovery_target: None,
            fetched_bytes: None,
            fetch_pid: None,
            upgrade_files: None,
            unfinished: None,
        }
    }
}

/// Which files a standby's `restore_command` may fetch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum ArchiveAccess {
    #[default]
    Open,
    /// All but the history files of later timelines, so that recovery does not follow those.
    UpTo(Timeline),
    /// None. A running command is ended.
    Closed,
}

/// The stage of an unfinished data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Unfinished {
    /// No server has accepted connections on it.
    NeverStarted,
    /// A server was started, but creating the users or running the `post_bootstrap` script has not finished.
    Started,
}

/// The server that a standby streams from, with the parts of its connection string.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Upstream {
    /// The member's name, for messages; "remote member" for a server outside the cluster.
    pub name: String,
    /// libpq keywords: host, port, and any others from the member key or the `standby_cluster` section. The replication
    /// user's name, password and TLS files are added from the local configuration.
    pub conn: indexmap::IndexMap<String, String>,
    /// The slot on the upstream server, if any.
    pub slot: Option<String>,
    /// Recovery parameters that override the local ones, such as `restore_command` of the `standby_cluster` section.
    pub recovery: indexmap::IndexMap<String, String>,
    /// Whether it is a member of this cluster.
    pub is_member: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CallbackEvent {
    OnStart,
    OnStop,
    OnRestart,
    OnReload,
    OnRoleChange,
}

/// The desired value of `synchronous_standby_names`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SyncNames {
    /// The value from the user's parameters.
    Users,
    /// A value computed by the rules.
    Own(String),
}

/// pg_ctl's stop modes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StopMode {
    /// Terminates sessions and writes a shutdown checkpoint (SIGINT).
    Fast,
    /// Aborts all processes without a checkpoint (SIGQUIT).
    Immediate,
}

/// The results of pg_isready.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Readiness {
    /// Connections are accepted.
    Accepting,
    /// The server responds but rejects connections (starting or stopping).
    Rejecting,
    NoResponse,
    /// Not probed.
    Unknown,
}
