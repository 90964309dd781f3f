//! The commands that the rules can issue, and their outcomes.

use super::{Job, JobId};
use crate::cluster::membership::Membership;
use crate::cluster::operation::{RestoreReport, RestoreTask, TaskState, UpgradeTask};
use crate::cluster::{
    ArchiveAccess, CallbackEvent, Cluster, History, MemberData, NodeStatus, Operation, PeerStatus, PendingRestart,
    Revision, Role, SenderWal, SlotPlan, SlotReport, Status, SyncNames, SyncState, TimelineStart, TimelineState,
    Upstream,
};
use crate::reports::host::HostTask;
use crate::reports::{FailsafeAnswer, FailsafeCall};
use crate::types::{Lsn, Mono, SystemId, Timeline};
use indexmap::IndexMap;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;

/// An action that an actor executes. The result is an [`Outcome`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Command {
    // --- DCS ---
    /// Read the cluster again. [`Outcome::Cluster`].
    ReloadCluster,
    /// Write this member's key, bound to its session. The write is skipped when nothing has changed.
    TouchMember(Box<MemberData>),
    /// Create the leader key, bound to this member's session. [`Outcome::Leased`] or [`Outcome::Conflict`].
    AcquireLeader,
    /// Renew the leader lock. [`Outcome::Leased`], or [`Outcome::Conflict`] if another member holds it or it has
    /// expired.
    RenewLeader,
    /// Write `status` if it has changed.
    WriteStatus(Status),
    /// Write the position to `status`, then delete the leader key if this member holds it.
    ReleaseLeader {
        /// Position for `status.optime`.
        optime: Option<Lsn>,
    },
    /// Create `initialize` if absent: empty for the bootstrap race, or a system identifier. [`Outcome::Conflict`]: it
    /// exists.
    Initialize {
        /// `None` writes an empty string.
        system_id: Option<SystemId>,
        /// Do not overwrite an existing key.
        create_only: bool,
    },
    /// Delete `initialize` (a bootstrap failed).
    CancelInitialize,
    /// Write the dynamic configuration.
    WriteConfig {
        data: serde_json::Map<String, serde_json::Value>,
        /// Write only if the key still has this revision.
        expect: Option<Revision>,
    },
    /// Write `failover`; all `None` writes `{}`.
    WriteFailover {
        leader: Option<String>,
        /// Stored as `member`.
        candidate: Option<String>,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        site: Option<String>,
        /// The original string.
        scheduled_at: Option<String>,
        /// Write only if the key still has this revision.
        expect: Option<Revision>,
    },
    /// Write `history`.
    WriteHistory(History),
    /// Write `failsafe` (name to `api_url`) if it has changed.
    WriteFailsafe(IndexMap<String, String>),
    /// Compare-and-swap `sync` against the value's revision (`None`: the key must be absent). [`Outcome::Written`].
    WriteSync(SyncState),
    /// Compare-and-swap `timeline` against the value's revision (`None`: the key must be absent). [`Outcome::Written`].
    WriteTimeline(Box<TimelineState>),
    /// Compare-and-swap `operation` against the value's revision. [`Outcome::Written`].
    WriteOperation(Box<Operation>),
    /// Compare-and-swap `membership` against the value's revision. [`Outcome::Written`].
    WriteMembership(Box<Membership>),
    /// Delete `sync` if it still has this revision.
    DeleteSync(Revision),

    // --- members ---
    /// GET the `api_url` of these members (name, URL) in parallel, with a total timeout of 2 s. [`Outcome::Peers`] in
    /// the same order.
    PollPeers(Vec<(String, String)>),
    /// Like `PollPeers`, plus a former leader whose member key expired together with the leader key. Its response
    /// counts, but is not awaited once all others have responded. It is last in [`Outcome::Peers`].
    PollPeersAndLost {
        /// Name and URL of the members that have a key.
        members: Vec<(String, String)>,
        /// Name and URL of the former leader.
        lost: (String, String),
    },
    /// POST /failsafe to these members (name, `api_url`) in parallel, with two attempts of 2 s each.
    /// [`Outcome::Failsafe`], with one response per member.
    CallFailsafe {
        call: Box<FailsafeCall>,
        /// How long this member stays primary if all accept, counted from before the first request.
        ttl: Duration,
        members: Vec<(String, String)>,
    },
    /// Look up the host names of these URLs in the background, so that failsafe calls work without DNS.
    ResolvePeers(Vec<String>),
    /// POST /wake to the member with this URL, in the background. A changed member key does not start a cycle there.
    WakePeer(String),
    /// POST /wakeup to the Python member with this URL, in the background, so that it stops waiting for a new leader.
    AnnounceLeader(String),
    /// GET /operation on the members of another cluster, within 2 s. [`Outcome::Operation`] is the first response that
    /// has this `id`.
    ReadOperation {
        id: String,
        api_urls: Vec<String>,
    },

    // --- PostgreSQL ---
    /// Start a job. [`Outcome::JobStarted`], or [`Outcome::Conflict`] if another job is running. An immediate
    /// [`Job::Stop`] never waits: it replaces the running job, which ends with [`super::JobResult::Cancelled`]. If it
    /// is refused anyway, the rules cancel the job and retry.
    StartJob(Job),
    /// Cancel the running job if that is still possible.
    CancelJob,
    /// Start this task unless it is running or has ended, and cancel any other. [`Outcome::Task`] is immediate, and the
    /// end of the task triggers a cycle.
    RunTask(Box<UpgradeTask>),
    /// Like `RunTask`, for a restore. [`Outcome::RestoreTask`].
    RunRestoreTask(Box<RestoreTask>),
    /// Set the published role.
    SetRole(Role),
    /// Compare the desired recovery settings with the current ones. [`Outcome::RecoveryCheck`].
    CheckRecovery {
        /// `None`: recover from the archive only.
        upstream: Option<Box<Upstream>>,
    },
    /// Write the recovery settings, reload, and set the role. Used when [`Outcome::RecoveryCheck`] needs no restart.
    ReloadRecovery {
        upstream: Option<Box<Upstream>>,
        role: Role,
    },
    /// Apply the settings, wait until the server has read them, and return [`Outcome::PendingRestart`].
    QueryPendingRestart,
    /// Write the record of an upgrade or a switch durably to the data directory.
    SaveUpgrade(Box<Operation>),
    /// [`Outcome::Operation`] with the saved record of an upgrade.
    ReadSavedUpgrade,
    /// Write the record of a restore durably to the data directory.
    SaveRestore(Box<Operation>),
    ReadSavedRestore,
    /// Read the identity of the local timeline from the data directory. [`Outcome::Identity`].
    ReadIdentity,
    /// Clear `primary_conninfo` and end the WAL receiver. After [`Outcome::Ok`] the standby confirms no commit.
    Detach,
    /// Set which files `restore_command` may fetch, now and after later starts.
    LimitArchive(ArchiveAccess),
    /// Run CHECKPOINT in the background after a promotion. It is not a job: the outcome is immediate, and completion
    /// triggers a cycle. It is issued in every cycle until the control file shows the new timeline; only one runs at a
    /// time.
    CheckpointAfterPromote,
    /// Resume WAL replay that PostgreSQL 14+ has paused because of insufficient parameter settings.
    ResumeReplay,
    /// Terminates the sessions that block WAL replay.
    EndRecoveryConflicts,
    /// Terminates the WAL senders of a stopping primary that have made no progress for so long. The keys are the slot
    /// names of members.
    EndStalledSenders(std::collections::BTreeMap<String, Duration>),
    /// Lets a stop terminate the WAL senders of the clients that are no members: the shutdown checkpoint is written, or
    /// it has not begun in a service stop whose successor has all WAL. Holds the slot names of the members.
    EndOtherSenders(std::collections::BTreeSet<String>),
    /// Run IDENTIFY_SYSTEM on a replication connection to the local server. [`Outcome::Timeline`].
    QueryOwnTimeline,
    /// Query a leader's timeline history. Connects as the rewind user (recovery and read-write state) and by
    /// replication (IDENTIFY_SYSTEM, and TIMELINE_HISTORY if its timeline is above 1). [`Outcome::LeaderPoint`].
    QueryLeader(Box<Upstream>),
    /// Ask another member's server by replication connection which WAL it has. [`Outcome::SenderWal`].
    QuerySender(Box<Upstream>),
    /// Check whether another member's server accepts writes. [`Outcome::Writable`], or [`Outcome::Unknown`] if it has
    /// not responded within [`Command::PROBE_TIMEOUT`].
    ProbeServer(Box<Upstream>),
    /// Open a new connection to another member's server, or continue to wait for it. [`Outcome::Unknown`]: there is no
    /// response yet. [`Outcome::Failed`]: there has been none for [`Command::CONNECTION_TIMEOUT`].
    AwaitConnection(Box<Upstream>),
    /// Request the WAL that the local standby needs from a server with the same history. [`Outcome::WalRemoved`].
    ProbeWal {
        upstream: Box<Upstream>,
        /// The end of the standby's WAL.
        from: Lsn,
    },
    /// Find the end of the latest local checkpoint record with pg_waldump. [`Outcome::Lsn`].
    QueryCheckpointEnd {
        timeline: Timeline,
        /// The start of the record.
        lsn: Lsn,
    },
    /// Check in `pg_wal` whether a commit may end after this position. [`Outcome::WalReaches`].
    CheckOwnCommits {
        timeline: Timeline,
        lsn: Lsn,
    },
    /// Check in `pg_wal` whether the local WAL reaches this position. [`Outcome::WalReaches`].
    CheckOwnWal {
        timeline: Timeline,
        lsn: Lsn,
    },
    /// Read the local history file of this timeline. Its last line gets the file's modification time and this member's
    /// name. [`Outcome::History`].
    ReadHistory(Timeline),
    /// Check whether the local server archives WAL. [`Outcome::Archiving`].
    QueryArchiving,
    /// Bring the local replication slots in line with the plan. [`Outcome::Slots`].
    SyncSlots(SlotPlan),
    /// Set `synchronous_standby_names`. [`Outcome::Status`] is the status after the server has applied the change, or
    /// after two seconds if it has not. It is taken late enough that commits beyond its WAL position have waited for
    /// the new list. [`Outcome::Unknown`]: the change may still take effect.
    SetSyncNames(SyncNames),
    /// Write a little WAL, so that standbys have something to confirm.
    ProduceWal,
    /// Read the status of the local server again. [`Outcome::Status`].
    QueryOwnStatus,
    /// Start or stop forcing `hot_standby_feedback` on, regardless of the configuration. The outcome is immediate; the
    /// files are rewritten and reloaded in the background.
    EnforceFeedback(bool),
    /// For each logical slot, whether its consumer can continue on the next primary. A stop does not wait for those.
    SetSlotSafety(std::collections::BTreeMap<String, bool>),

    // --- others ---
    /// Like `RunTask`, for the membership directory. [`Outcome::HostTask`].
    RunHostTask(Box<HostTask>),
    /// Run a callback.
    Callback {
        event: CallbackEvent,
        role: Role,
    },
    /// Pause the PgBouncer pools of all members, and wait until they are idle or `pause_timeout` has passed.
    PausePools,
    /// Activate the watchdog. Fails if it is required and cannot be activated. Feeding needs no command: it follows
    /// every renewal of the right to lead.
    WatchdogActivate,
    WatchdogDisable,
}

impl Command {
    /// The timeout of a login, which the probe of a frozen server uses up.
    pub const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
    /// How long a switchover waits for its candidate to accept a connection. The primary serves meanwhile.
    pub const CONNECTION_TIMEOUT: Duration = Duration::from_secs(10);
}

/// The result of a [`Command`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Outcome {
    Ok,
    /// A precondition failed: another member wrote the key first, or holds it.
    Conflict,
    /// The DCS or the other server was unreachable. The command had no effect.
    Unreachable(String),
    /// The request timed out. The command may have taken effect.
    Unknown(String),
    /// A local step failed with this message.
    Failed(String),
    /// This member holds the leader lock.
    Leased {
        /// When the lease expires, counted from before the request was sent.
        until: Mono,
        /// The response time of the DCS.
        #[serde(default)]
        took: Duration,
    },
    Cluster(Arc<Cluster>),
    /// The members' responses, in request order.
    Peers(Vec<PeerStatus>),
    /// The members' responses to [`Command::CallFailsafe`].
    Failsafe {
        /// If all accepted, no other member takes the lock before this time.
        until: Mono,
        /// In request order.
        answers: Vec<FailsafeAnswer>,
    },
    /// The result of [`Command::CheckRecovery`].
    RecoveryCheck {
        /// The settings differ.
        change: bool,
        /// A reload is not enough.
        restart: bool,
    },
    JobStarted(JobId),
    History(History),
    Timeline(Timeline),
    Lsn(Lsn),
    /// The result of [`Command::QueryLeader`].
    LeaderPoint {
        read_write: bool,
        timeline: Timeline,
        /// The position from IDENTIFY_SYSTEM.
        lsn: Lsn,
        /// The lines of the history file as (timeline, switch point). Empty on timeline 1.
        history: Vec<(Timeline, Lsn)>,
    },
    SenderWal(SenderWal),
    Identity(Option<TimelineStart>),
    PendingRestart(PendingRestart),
    /// Whether the server is reachable and not in recovery.
    Writable(bool),
    /// The server has the same history and is ahead of the local standby. `true`: it has removed the WAL that the
    /// standby needs next.
    WalRemoved(bool),
    WalReaches(bool),
    Archiving(bool),
    /// The new revision of the key.
    Written(Revision),
    /// The result of the status query.
    Status(Box<NodeStatus>),
    Slots(SlotReport),
    Task(TaskState),
    RestoreTask {
        state: TaskState<RestoreReport>,
        /// What a running task is doing.
        activity: String,
    },
    HostTask(TaskState<Option<Membership>>),
    /// The record of another cluster.
    Operation(Box<Operation>),
}

impl Outcome {
    /// A lease that was granted without delay.
    #[cfg(any(test, feature = "testing"))]
    #[must_use]
    pub fn leased(until: Mono) -> Self {
        Self::Leased { until, took: Duration::ZERO }
    }

    /// Until when this outcome gives the right to lead, either by the leader lock or by the consent of all members in
    /// failsafe mode. The fence, the REST API and the rules all use this definition.
    #[must_use]
    pub fn right_to_lead(&self) -> Option<Mono> {
        match self {
            Self::Leased { until, .. } => Some(*until),
            Self::Failsafe { until, answers: responses } if responses.iter().all(|a| a.accepted) => Some(*until),
            _ => None,
        }
    }
}
