//! Long-running jobs of the supervisor: their kinds, phases and results.

use crate::cluster::{Fork, Role, ServerFacts, StopMode, Upstream, WantedSlot};
use crate::types::{Lsn, Mono, Timeline};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// A long-running operation. Only one runs at a time, and HA cycles continue meanwhile.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Job {
    /// Start as a primary with the existing files (after a crash), waiting up to `timeout` for readiness.
    StartPrimary {
        timeout: Duration,
    },
    /// Write recovery settings and start (or, when running, restart) as a standby.
    Follow {
        /// `None`: recover from the archive only.
        upstream: Option<Box<Upstream>>,
        /// The role after the start.
        role: Role,
        /// `None`: `pg_ctl_timeout`.
        timeout: Option<Duration>,
    },
    Stop {
        mode: StopMode,
        /// CHECKPOINT first, so that the shutdown is short.
        checkpoint: bool,
        /// After this time, escalate to an immediate stop and then to SIGKILL for all processes. `None`: no limit.
        timeout: Option<Duration>,
        /// The new role (`demoted` for a primary that steps down). `None`: unchanged.
        role: Option<Role>,
    },
    /// Stop and start in the same role.
    Restart {
        /// The timeout of the start; `None`: `pg_ctl_timeout`.
        timeout: Option<Duration>,
    },
    /// Run `pre_promote`, and look for timelines in the archive. [`JobResult::Prepared`].
    PreparePromotion {
        /// The first number to look for. `None`: there is no `restore_command`.
        timeline: Option<Timeline>,
        /// The timeout of each lookup.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        timeout: Option<Duration>,
    },
    /// Promote, and wait for the end of recovery.
    Promote {
        /// How long to wait for "in production".
        wait: Duration,
        /// The lowest number that the new timeline may have; `None`: PostgreSQL chooses.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        timeline: Option<Timeline>,
    },
    /// Stop the server and run pg_rewind from this leader, including the archiving steps before and after it.
    Rewind {
        upstream: Box<Upstream>,
    },
    /// Like `Follow` as a replica, and give the stopped server the beginning of the next timeline from `source`, unless
    /// it has replayed beyond the fork. [`JobResult::TryAgain`] if a running server was left alone.
    Redirect {
        source: Box<Upstream>,
        fork: Fork,
        upstream: Option<Box<Upstream>>,
    },
    /// Crash recovery in single-user mode.
    CrashRecovery,
    /// initdb or the custom method, then the first start.
    Bootstrap,
    /// Create users, run the `post_bootstrap` script, and checkpoint.
    PostBootstrap,
    /// Wipe the data directory, copy from `source` by the configured methods, write recovery settings, start following
    /// `upstream`.
    Clone {
        /// `None`: use only the methods that need no leader.
        source: Option<Box<Upstream>>,
        upstream: Option<Box<Upstream>>,
        /// pg_basebackup from the leader only, whatever methods are configured.
        basebackup_only: bool,
    },
    /// Immediate stop, then as `Clone`.
    Reinitialize {
        source: Option<Box<Upstream>>,
        upstream: Option<Box<Upstream>>,
        /// pg_basebackup from the leader only.
        basebackup_only: bool,
    },
    /// Like `Reinitialize` with pg_basebackup, but the old data is kept until the copy is complete.
    /// [`JobResult::TryAgain`] if there is no room for both.
    CopyBeside {
        source: Box<Upstream>,
        upstream: Option<Box<Upstream>>,
    },
    /// Copy these logical slots from the leader, which restarts this standby. If there is nothing to copy, the server
    /// keeps running.
    CopySlots {
        upstream: Box<Upstream>,
        slots: Vec<WantedSlot>,
    },
    /// After a clean stop, pass the segment with the shutdown checkpoint to `archive_command`, so that a server that
    /// recovers from the archive can replay all WAL. A failure is only logged.
    ArchiveCheckpoint,
    /// After a failed bootstrap, stop the server and rename the data directory to `<data_dir>.failed`.
    MoveDataAside,
    RemoveData,
}

/// A [`Job`] without its parameters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum JobKind {
    StartPrimary,
    Follow,
    Stop,
    Restart,
    PreparePromotion,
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
    #[must_use]
    pub fn is_part_of_promotion(self) -> bool {
        matches!(self, Self::PreparePromotion | Self::Promote)
    }

    /// Whether the job stops a running server as an intermediate step, which triggers `on_stop`. Demotion and agent
    /// shutdown run that callback from their own rules, and a restart triggers `on_restart`.
    #[must_use]
    pub fn stops_on_its_way(self) -> bool {
        matches!(self, Self::Rewind | Self::Reinitialize | Self::CopySlots)
    }

    /// Whether the server cannot accept writes during or as a result of this job.
    #[must_use]
    pub fn makes_no_primary(self) -> bool {
        match self {
            Self::Follow
            | Self::PreparePromotion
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
    /// The server from which this job replaces existing data.
    #[must_use]
    pub fn source_of_new_copy(&self) -> Option<&Upstream> {
        match self {
            Self::Reinitialize { source, .. } => source.as_deref(),
            Self::CopyBeside { source, .. } => Some(source),
            _ => None,
        }
    }

    /// Whether the job starts a server with these files as a primary, without a promotion.
    #[must_use]
    pub fn starts_primary(&self, facts: &ServerFacts) -> bool {
        match self {
            Self::StartPrimary { .. } | Self::Bootstrap => true,
            Self::Restart { .. } => !facts.recovery_files,
            _ => false,
        }
    }

    /// Whether the job shuts the server down cleanly, which leaves time to notify others. Without a CHECKPOINT and with
    /// a new role the lock may be lost already.
    #[must_use]
    pub fn is_stop_in_order(&self) -> bool {
        let Self::Stop { mode, checkpoint, role, .. } = self else { return false };
        let skips_checkpoint = !*checkpoint && role.is_some();
        *mode == StopMode::Fast && !skips_checkpoint
    }

    /// Whether this is the stop of a primary for an upgrade, a restore or `switch-cluster`, which need its last WAL in
    /// the archive and have their own timeout.
    #[must_use]
    pub fn needs_archiver(&self) -> bool {
        matches!(self, Self::Stop { mode: StopMode::Fast, checkpoint: true, role: None, .. })
    }

    #[must_use]
    pub fn kind(&self) -> JobKind {
        match self {
            Self::StartPrimary { .. } => JobKind::StartPrimary,
            Self::Follow { .. } | Self::Redirect { .. } => JobKind::Follow,
            Self::Stop { .. } => JobKind::Stop,
            Self::Restart { .. } => JobKind::Restart,
            Self::PreparePromotion { .. } => JobKind::PreparePromotion,
            Self::Promote { .. } => JobKind::Promote,
            Self::Rewind { .. } => JobKind::Rewind,
            Self::CrashRecovery => JobKind::CrashRecovery,
            Self::Bootstrap => JobKind::Bootstrap,
            Self::PostBootstrap => JobKind::PostBootstrap,
            Self::Clone { .. } => JobKind::Clone,
            Self::Reinitialize { .. } | Self::CopyBeside { .. } => JobKind::Reinitialize,
            Self::CopySlots { .. } => JobKind::CopySlots,
            Self::ArchiveCheckpoint => JobKind::ArchiveCheckpoint,
            Self::MoveDataAside => JobKind::MoveDataAside,
            Self::RemoveData => JobKind::RemoveData,
        }
    }
}

/// Identifies a job within this agent process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct JobId(pub u64);

/// A running job.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct JobReport {
    pub id: JobId,
    pub job: Job,
    pub phase: JobPhase,
    /// When it started.
    pub since: Mono,
    /// Cancellation was requested.
    pub cancelled: bool,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum JobPhase {
    /// Any step that the rules do not distinguish.
    Working,
    /// Stop: the preceding CHECKPOINT is running.
    Checkpoint,
    /// Stop: the postmaster has been signalled.
    Stopping,
    /// Stop: the control file says "shut down", but the postmaster is still running (archiver, WAL senders).
    ShutDown {
        /// Location of the shutdown checkpoint.
        checkpoint: Lsn,
        /// What to publish on release: the WAL switch record before it if there is one, else the checkpoint.
        release: Lsn,
    },
    /// PreparePromotion: the `pre_promote` script runs; may be cancelled.
    PrePromote,
    /// Promote: the server has been signalled; this cannot be undone.
    Promoting,
    /// Start: the postmaster is running but not ready.
    WaitReady,
    /// A base backup is being copied.
    Copying,
}

/// A finished job.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct JobEnd {
    pub id: JobId,
    pub job: Job,
    pub result: JobResult,
    pub at: Mono,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum JobResult {
    Done,
    /// A clean stop, with the final positions from the control file.
    Stopped {
        /// Location of the shutdown checkpoint.
        checkpoint: Lsn,
        /// What to publish on release.
        release: Lsn,
    },
    /// Start or restart: the server runs but is not ready within the timeout.
    StillStarting,
    Cancelled,
    /// PreparePromotion: the member may be promoted.
    Prepared {
        /// The newest timeline that was found in the archive, or 0.
        archived: Timeline,
    },
    /// PreparePromotion: the `pre_promote` script failed.
    PrePromoteFailed,
    /// The error message.
    Failed(String),
    /// Nothing has changed; retry later. Rewind, Redirect: the leader is not available. CopyBeside: there is no room.
    TryAgain(String),
}
