//! Long work of the supervisor: its kinds, phases and results.

use crate::cluster::{Role, StopMode, Upstream, WantedSlot};
use crate::types::{Lsn, Mono, Timeline};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Work that takes long. One at a time; the cycle goes on beside it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Job {
    /// Start as primary with the present files (after a crash), waiting up to `timeout` for readiness.
    StartPrimary {
        /// The timeout.
        timeout: Duration,
    },
    /// Write recovery settings and start (or, when running, restart) as a standby.
    Follow {
        /// Whom to follow; `None`: nobody.
        upstream: Option<Box<Upstream>>,
        /// Role afterwards.
        role: Role,
        /// The timeout; `None`: `pg_ctl_timeout`.
        timeout: Option<Duration>,
    },
    /// Stop.
    Stop {
        /// How.
        mode: StopMode,
        /// CHECKPOINT first, so that the shutdown is short.
        checkpoint: bool,
        /// After this: immediate, then SIGKILL to all. `None`: wait.
        timeout: Option<Duration>,
        /// Role from now on (`demoted` for a primary that must step down); `None`: kept.
        role: Option<Role>,
    },
    /// Stop and start in the same role.
    Restart {
        /// The timeout of the start; `None`: `pg_ctl_timeout`.
        timeout: Option<Duration>,
    },
    /// `pre_promote`, then promote and wait for production.
    Promote {
        /// How long to wait for "in production".
        wait: Duration,
        /// The lowest number that the new timeline may have; `None`: PostgreSQL chooses.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        timeline: Option<Timeline>,
    },
    /// pg_rewind (with the archive steps around it) from this leader; the server is stopped first.
    Rewind {
        /// The leader.
        upstream: Box<Upstream>,
    },
    /// Crash recovery in single-user mode.
    CrashRecovery,
    /// initdb or the custom method, then the first start.
    Bootstrap,
    /// Users, `post_bootstrap` script, checkpoint.
    PostBootstrap,
    /// Wipe the data directory, copy from `source` by the configured methods, write recovery settings, start following `upstream`.
    Clone {
        /// Whom to copy; `None`: methods without a leader.
        source: Option<Box<Upstream>>,
        /// Whom to follow afterwards.
        upstream: Option<Box<Upstream>>,
        /// pg_basebackup from the leader only, whatever methods are configured.
        basebackup_only: bool,
    },
    /// Stop at once, then as `Clone`.
    Reinitialize {
        /// Whom to copy.
        source: Option<Box<Upstream>>,
        /// Whom to follow afterwards.
        upstream: Option<Box<Upstream>>,
        /// pg_basebackup from the leader only.
        basebackup_only: bool,
    },
    /// Copy the state of these logical slots from the leader, with a restart of this standby in between. Without
    /// anything to copy the server runs on.
    CopySlots {
        /// The leader.
        upstream: Box<Upstream>,
        /// Slots as the configuration has them.
        slots: Vec<WantedSlot>,
    },
    /// After a clean stop: give the segment that ends with the shutdown checkpoint to `archive_command`, so that a server
    /// fed from the archive can replay all of it. That it could not be archived is only logged.
    ArchiveCheckpoint,
    /// A failed bootstrap: stop, move the data directory aside (`<data_dir>.failed`).
    MoveDataAside,
    /// The user's setting asks for it: remove the data directory.
    RemoveData,
}

/// Which [`Job`], without its values.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[allow(missing_docs)]
pub enum JobKind {
    StartPrimary,
    Follow,
    Stop,
    Restart,
    Promote,
    Rewind,
    CrashRecovery,
    Bootstrap,
    PostBootstrap,
    Clone,
    Reinitialize,
    CopySlots,
    ArchiveCheckpoint,
    MoveDataAside,
    RemoveData,
}

impl JobKind {
    /// Whether a server that runs is stopped on the way to something else, which scripts are told of as of any stop.
    /// (What demotions and the end of the process stop is told of by their own rules, a restart is told of as such.)
    #[must_use]
    pub fn stops_on_its_way(self) -> bool {
        matches!(self, Self::Rewind | Self::Reinitialize | Self::CopySlots)
    }

    /// Whether the server cannot accept writes while this runs, nor because of it.
    #[must_use]
    pub fn makes_no_primary(self) -> bool {
        match self {
            Self::Follow
            | Self::Rewind
            | Self::CrashRecovery
            | Self::Clone
            | Self::Reinitialize
            | Self::CopySlots
            | Self::ArchiveCheckpoint
            | Self::MoveDataAside
            | Self::RemoveData => true,
            Self::StartPrimary | Self::Stop | Self::Restart | Self::Promote | Self::Bootstrap | Self::PostBootstrap => {
                false
            }
        }
    }
}

impl Job {
    /// Whether the job shuts the server down cleanly, which leaves time to notify others. Without a CHECKPOINT and with a new
    /// role the lock may be lost already.
    #[must_use]
    pub fn is_stop_in_order(&self) -> bool {
        let Self::Stop { mode, checkpoint, role, .. } = self else { return false };
        *mode == StopMode::Fast && (*checkpoint || role.is_none())
    }

    /// Which job it is.
    #[must_use]
    pub fn kind(&self) -> JobKind {
        match self {
            Self::StartPrimary { .. } => JobKind::StartPrimary,
            Self::Follow { .. } => JobKind::Follow,
            Self::Stop { .. } => JobKind::Stop,
            Self::Restart { .. } => JobKind::Restart,
            Self::Promote { .. } => JobKind::Promote,
            Self::Rewind { .. } => JobKind::Rewind,
            Self::CrashRecovery => JobKind::CrashRecovery,
            Self::Bootstrap => JobKind::Bootstrap,
            Self::PostBootstrap => JobKind::PostBootstrap,
            Self::Clone { .. } => JobKind::Clone,
            Self::Reinitialize { .. } => JobKind::Reinitialize,
            Self::CopySlots { .. } => JobKind::CopySlots,
            Self::ArchiveCheckpoint => JobKind::ArchiveCheckpoint,
            Self::MoveDataAside => JobKind::MoveDataAside,
            Self::RemoveData => JobKind::RemoveData,
        }
    }
}

/// Names a job of this agent process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct JobId(pub u64);

/// A running job.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct JobReport {
    /// Which.
    pub id: JobId,
    /// What.
    pub job: Job,
    /// How far.
    pub phase: JobPhase,
    /// When it began.
    pub since: Mono,
    /// It was told to cancel.
    pub cancelled: bool,
}

/// How far a job is.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum JobPhase {
    /// Started, or in a step that no rule asks about.
    Working,
    /// Stop: the CHECKPOINT before it.
    Checkpoint,
    /// Stop: the postmaster has the signal.
    Stopping,
    /// Stop: control data says "shut down" but the postmaster lives still (archiving, WAL senders).
    ShutDown {
        /// Location of the shutdown checkpoint.
        checkpoint: Lsn,
        /// What to publish on release: the WAL switch record before it if there is one, else the checkpoint.
        release: Lsn,
    },
    /// Promote: the `pre_promote` script runs; may be cancelled.
    PrePromote,
    /// Promote: the signal is given; no way back.
    Promoting,
    /// Start: the postmaster lives and is not ready.
    WaitReady,
    /// Copy of a base backup.
    Copying,
}

/// A job that ended.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct JobEnd {
    /// Which.
    pub id: JobId,
    /// What.
    pub job: Job,
    /// How.
    pub result: JobResult,
    /// When.
    pub at: Mono,
}

/// How a job ended.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum JobResult {
    /// It did what it should.
    Done,
    /// A clean stop: what was last in control data.
    Stopped {
        /// Location of the shutdown checkpoint.
        checkpoint: Lsn,
        /// What to publish on release.
        release: Lsn,
    },
    /// Start or restart: the server runs but is not ready within the timeout.
    StillStarting,
    /// It was cancelled.
    Cancelled,
    /// Promote: the `pre_promote` script failed.
    PrePromoteFailed,
    /// It failed: for the log.
    Failed(String),
    /// Rewind: the leader is gone or not fit; try again later.
    TryAgain(String),
}
