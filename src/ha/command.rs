//! What a decision may ask for, and what may come of it.

use super::{Job, JobId};
use crate::cluster::{
    CallbackEvent, Cluster, FailsafeAnswer, FailsafeCall, History, MemberData, NodeStatus, PeerStatus, Revision, Role,
    SlotPlan, SlotReport, Status, SyncNames, SyncState, TimelineState, Upstream,
};
use crate::types::{Lsn, Mono, SystemId, Timeline};
use indexmap::IndexMap;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;

/// Something to do, carried out by an actor. Its outcome comes back as [`Outcome`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Command {
    // --- store ---
    /// Read the cluster again. [`Outcome::Cluster`].
    ReloadCluster,
    /// Write my member key (bound to my session; the session skips it when nothing changed).
    TouchMember(Box<MemberData>),
    /// Create the leader key, bound to my session. [`Outcome::Leased`] or [`Outcome::Conflict`].
    AcquireLeader,
    /// Renew my leader key. [`Outcome::Leased`], or [`Outcome::Conflict`] when somebody else holds it or it is gone for good.
    RenewLeader,
    /// Write `status` when it changed.
    WriteStatus(Status),
    /// Delete the leader key if it is mine, after writing this position to `status`.
    ReleaseLeader {
        /// Position for `status.optime`.
        optime: Option<Lsn>,
    },
    /// Create `initialize` if absent: empty for the bootstrap race, or a system identifier. [`Outcome::Conflict`]: it exists.
    Initialize {
        /// `None` writes the empty text.
        system_id: Option<SystemId>,
        /// Only create; otherwise write whatever is there.
        create_only: bool,
    },
    /// Delete `initialize` (a bootstrap failed).
    CancelInitialize,
    /// Write the dynamic configuration.
    WriteConfig {
        /// The whole object.
        data: serde_json::Map<String, serde_json::Value>,
        /// Only if the key has this version still.
        expect: Option<Revision>,
    },
    /// Write `failover`; all `None` writes `{}`.
    WriteFailover {
        /// `leader`.
        leader: Option<String>,
        /// `member`.
        candidate: Option<String>,
        /// `scheduled_at` as it was written.
        scheduled_at: Option<String>,
        /// Only if the key has this version still.
        expect: Option<Revision>,
    },
    /// Write `history`.
    WriteHistory(History),
    /// Write `failsafe` (name to `api_url`) when it changed.
    WriteFailsafe(IndexMap<String, String>),
    /// Write `sync` over the version that the value names (`None`: only if absent). [`Outcome::Written`].
    WriteSync(SyncState),
    /// Write `timeline` over the version that the value names (`None`: only if absent). [`Outcome::Written`].
    WriteTimeline(Box<TimelineState>),
    /// Delete `sync` if it has this version still.
    DeleteSync(Revision),

    // --- members ---
    /// GET the `api_url` of these members (name, URL) at once, 2 s for all. [`Outcome::Peers`] in the same order.
    PollPeers(Vec<(String, String)>),
    /// The same, with one more whose member key has run out together with its leader key: its answer counts, but is not
    /// waited for when all others have answered. It comes last in [`Outcome::Peers`].
    PollPeersAndLost {
        /// Name and URL of members that are there.
        members: Vec<(String, String)>,
        /// Who is not.
        lost: (String, String),
    },
    /// POST /failsafe to these members (name, `api_url`) at once: 2 s for a try, two tries. [`Outcome::Failsafe`], with an
    /// answer for each.
    CallFailsafe {
        /// What they are told.
        call: Box<FailsafeCall>,
        /// For how long I may go on when all agree, from the moment before the first is asked.
        ttl: Duration,
        /// Who is asked.
        members: Vec<(String, String)>,
    },

    // --- server, short ---
    /// Start a long job. [`Outcome::JobStarted`], or [`Outcome::Conflict`] when another one runs. An immediate
    /// [`Job::Stop`] never waits: it takes the place of whatever job runs, whose end is reported as
    /// [`super::JobResult::Cancelled`]. (Where it is refused all the same, the rules cancel the job and ask again.)
    StartJob(Job),
    /// Cancel the running job if it still can be.
    CancelJob,
    /// Set the published role.
    SetRole(Role),
    /// Compare wanted with actual recovery settings. [`Outcome::RecoveryCheck`].
    CheckRecovery {
        /// Whom to follow; `None`: nobody (archive only).
        upstream: Option<Box<Upstream>>,
    },
    /// Write recovery settings and reload (when [`Outcome::RecoveryCheck`] says that this is enough), and set the role.
    ReloadRecovery {
        /// Whom to follow.
        upstream: Option<Box<Upstream>>,
        /// Role from now on.
        role: Role,
    },
    /// CHECKPOINT in the background, after a promotion. Does not count as a job. Outcome at once; it wakes a cycle when
    /// done. Asked for in each cycle until control data shows the timeline: one at a time is run.
    CheckpointAfterPromote,
    /// Resume WAL replay that was paused by a parameter shortage (14+).
    ResumeReplay,
    /// My own timeline by IDENTIFY_SYSTEM on a replication connection to my server. [`Outcome::Timeline`].
    QueryOwnTimeline,
    /// Ask a leader for its place in history: connect as rewind user (in_recovery, read-write) and by replication
    /// (IDENTIFY_SYSTEM, TIMELINE_HISTORY when its timeline is above 1). [`Outcome::LeaderPoint`].
    QueryLeader(Box<Upstream>),
    /// Ask another member's server whether it accepts writes. [`Outcome::Writable`].
    ProbeServer(Box<Upstream>),
    /// Ask a server with the same history for the WAL that my standby is waiting for. [`Outcome::WalRemoved`].
    ProbeWal {
        /// The server.
        upstream: Box<Upstream>,
        /// The end of the standby's WAL.
        from: Lsn,
    },
    /// End of the latest checkpoint record in my WAL by pg_waldump. [`Outcome::Lsn`].
    QueryCheckpointEnd {
        /// Timeline to read on.
        timeline: Timeline,
        /// Where the record starts.
        lsn: Lsn,
    },
    /// My server's history file of this timeline, its last line completed with the file's modification time and my name.
    /// [`Outcome::History`].
    ReadHistory(Timeline),
    /// Whether my server archives its WAL. [`Outcome::Archiving`].
    QueryArchiving,
    /// Slots that should be here, and may be dropped otherwise. [`Outcome::Slots`].
    SyncSlots(SlotPlan),
    /// Set `synchronous_standby_names`. [`Outcome::Status`]: what the server says after it has taken the change in (or
    /// did not in two seconds: the status shows it), in a moment at which what a primary has written since is long
    /// enough after the change that its commits have waited for the new list. [`Outcome::Unknown`]: it may come still.
    SetSyncNames(SyncNames),
    /// Write a little WAL, so that standbys have something to confirm.
    ProduceWal,
    /// From now on `hot_standby_feedback` is on whatever the settings say, or no more so (PG-28). Outcome at once; files
    /// are rewritten, and a server that runs reloads them, in the background.
    EnforceFeedback(bool),

    // --- others ---
    /// Run a callback.
    Callback {
        /// Which.
        event: CallbackEvent,
        /// Role argument.
        role: Role,
    },
    /// Activate the watchdog. Ok, or Failed when it is required and cannot be. (It is fed without a command, by every
    /// renewal of the right to lead.)
    WatchdogActivate,
    /// Disable it.
    WatchdogDisable,
}

/// What came of a [`Command`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Outcome {
    /// Done.
    Ok,
    /// Refused by a condition: somebody else was first, or holds it.
    Conflict,
    /// The store (or the other side) could not be reached: surely not done.
    Unreachable(String),
    /// No answer in time: perhaps done.
    Unknown(String),
    /// A local step failed: for the log.
    Failed(String),
    /// The leader key is mine until this moment, counted from before the request was sent.
    Leased {
        /// End of the lease.
        until: Mono,
        /// How long the store took to answer.
        #[serde(default)]
        took: Duration,
    },
    /// The cluster.
    Cluster(Arc<Cluster>),
    /// The members' answers, in the order asked.
    Peers(Vec<PeerStatus>),
    /// The members' answers to [`Command::CallFailsafe`].
    Failsafe {
        /// If all of them agree, they leave the lead to me until then.
        until: Mono,
        /// Their answers, in the order asked.
        answers: Vec<FailsafeAnswer>,
    },
    /// What [`Command::CheckRecovery`] found.
    RecoveryCheck {
        /// Something differs.
        change: bool,
        /// A reload is not enough.
        restart: bool,
    },
    /// A job runs.
    JobStarted(JobId),
    /// A history.
    History(History),
    /// A timeline.
    Timeline(Timeline),
    /// A position.
    Lsn(Lsn),
    /// What a leader said of itself.
    LeaderPoint {
        /// It accepts writes.
        read_write: bool,
        /// Its timeline.
        timeline: Timeline,
        /// Its position by IDENTIFY_SYSTEM.
        lsn: Lsn,
        /// Its history file, lines of (timeline, switch point), empty on timeline 1.
        history: Vec<(Timeline, Lsn)>,
    },
    /// The server could be reached and is not in recovery.
    Writable(bool),
    /// The server has my history and is ahead of my standby. `true`: it has removed the WAL that the standby needs next.
    WalRemoved(bool),
    /// WAL is archived.
    Archiving(bool),
    /// A key was written and has this version now.
    Written(Revision),
    /// The server's answer to the status query.
    Status(Box<NodeStatus>),
    /// Slots now on my server.
    Slots(SlotReport),
}

impl Outcome {
    /// The leader key until this moment, got at once.
    #[cfg(test)]
    #[must_use]
    pub fn leased(until: Mono) -> Self {
        Self::Leased { until, took: Duration::ZERO }
    }

    /// Whether the store gave no clear answer: neither done nor refused.
    #[must_use]
    pub fn is_silence(&self) -> bool {
        matches!(self, Self::Unreachable(_) | Self::Unknown(_))
    }

    /// The right to lead that this outcome gives, and its end: the leader key, or the word of all members while there is
    /// no store. The one place that says so; the fence, the REST API and the rules ask here.
    #[must_use]
    pub fn right_to_lead(&self) -> Option<Mono> {
        match self {
            Self::Leased { until, .. } => Some(*until),
            Self::Failsafe { until, answers } if answers.iter().all(|a| a.accepted) => Some(*until),
            _ => None,
        }
    }
}
