//! What the rules have decided, and why. The history, Kubernetes Events and incidents render these events.

use super::Decision;
use super::election::ElectionResult;
use crate::types::Lsn;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// This member has created the leader key.
    LockAcquired,
    /// It has the lock because it won this election as a standby.
    Elected(Box<Victory>),
    Promoting,
    PromotionFailed,
    /// A server that is a primary already becomes the leader.
    Leading,
    /// The server stops in order to give up its role.
    Demoting(Cause),
    /// The server stops or restarts without a demotion.
    Stopping(Cause),
    /// The lock is given up, because the server cannot lead.
    Resigned,
    /// The lock was lost or released in maintenance mode, which leaves the server alone.
    LockEndedInPause,
    DcsUnreachable,
    /// The primary continues without the DCS.
    Failsafe,
    /// A crashed primary is started again.
    RestartingPrimary,
    /// The server starts as a standby.
    Starting,
    StartFailed,
    /// Crash recovery, a rewind or a new copy begins.
    Repairing,
    /// This member cannot or may not take its next step.
    Blocked,
}

impl Event {
    /// The event that a rule emits by ending the cycle.
    pub fn of_rule(rule: &Decision) -> Option<Self> {
        use Decision as D;
        match rule {
            D::Promoted | D::PromotedWithLock | D::AcquiredStandbyLock => Some(Self::Promoting),
            D::BecameStandbyLeader => Some(Self::Promoting),
            D::AcquiredLock | D::Initialized => Some(Self::Leading),
            D::PromotionTimedOut | D::PromotionCancelled | D::LostLeaderBeforePromote => Some(Self::PromotionFailed),
            D::NotPromotedWithoutWatchdog | D::NotPromotedDiskFull => Some(Self::PromotionFailed),
            D::NotPromotedAfterFailures | D::LostLockNotPromoting => Some(Self::PromotionFailed),
            D::ResignedWithoutProgress | D::ReleasedWithoutData(_) => Some(Self::Resigned),
            D::LostLockPaused | D::ReleasedNotPrimary | D::ReleasedSystemIdMismatch => Some(Self::LockEndedInPause),
            D::PausedReleasedNotRunning => Some(Self::LockEndedInPause),
            D::StoreSilent | D::LeaseOutlastsStore(_) => Some(Self::DcsUnreachable),
            D::FailsafeLeader => Some(Self::Failsafe),
            D::StartingPrimary => Some(Self::RestartingPrimary),
            D::StartingSecondary | D::StartingReadOnly | D::StartingStandbyLeader => Some(Self::Starting),
            D::StartingBehindRemote | D::StartingAfterDemotion => Some(Self::Starting),
            D::CrashRecovery | D::Rewinding(_) | D::ReinitializingDiverged => Some(Self::Repairing),
            D::ReinitializingMissingWal => Some(Self::Repairing),
            D::FailedStart | D::ReleasedAfterFailedStart | D::StartTimedOut => Some(Self::StartFailed),
            D::StartTimedOutAlone | D::CrashRecoveryTimedOut | D::BootstrapFailed => Some(Self::StartFailed),
            D::SystemIdMismatch(..) | D::InvalidSystemId | D::DataDirInaccessible(_) => Some(Self::StartFailed),
            D::JobRefused(..) | D::NotAllowedFollowing | D::NotHealthiestFollowing => Some(Self::Blocked),
            D::AwaitingMembers | D::RecoveryTargetPending(_) | D::Bug | D::ServerSilent => Some(Self::Blocked),
            D::JoinAborted | D::WalStalled => Some(Self::Blocked),
            // These have emitted their event with its cause.
            D::DemotedOffline | D::DemotedMute | D::DemotedWalStalled | D::DemotedDiskFull => None,
            D::LostRaceDemoted | D::NotAllowedDemoted | D::NotHealthiestDemoted | D::DemotingCluster => None,
            D::LostLockDemoted | D::DemotingFor(_) | D::DemotedWithoutWatchdog | D::DemotedWithoutLock => None,
            D::DemotedInStandbyCluster | D::FailedOverAfterCrash | D::LostLeaderDuringJob(_) => None,
            D::LostLeaderWhileStarting | D::RestartInitiated | D::Stopping => None,
            // Steady states and intermediate steps.
            D::PromotionUnfinished | D::LeaderDuringJob(_) | D::JobInProgress(_) | D::StillStarting(_) => None,
            D::AwaitingNewLeader | D::Bootstrapping | D::InitializeLost | D::BootstrappingStandbyLeader => None,
            D::Cloning(_) | D::CloningWithoutLeader | D::WaitingForLeader | D::WaitingForStandbyLeader => None,
            D::WaitingForEndOfRecovery | D::PostBootstrap | D::PausedWithoutData | D::PausedNotRunning => None,
            D::RewindPending(_) | D::CheckingPgRewind | D::RemovingData | D::RaceBackoff(_) => None,
            D::LostRaceFollowing | D::Leader | D::StandbyLeader | D::WaitingForPromotion | D::LockKept => None,
            D::PromotionPostponed | D::AwaitingVotes | D::CatchingUp(_) | D::Replica(_) => None,
            D::StandbyReplica(_) | D::KeepsOldStandbyLeader | D::PausedPrimaryWithoutLock => None,
            D::PausedNoUpstream | D::CopyingSlots(_) | D::Operation(_) => None,
        }
    }
}

/// An election as its winner has seen it, for the record of the incident.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Victory {
    pub result: ElectionResult,
    /// The switchover or manual failover that was due.
    pub cause: Option<Cause>,
    pub is_synchronous: bool,
    /// The highest position of a standby on the cluster's history.
    pub furthest: Option<Lsn>,
}

/// Why writes stopped. The planned causes come first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Cause {
    Switchover,
    ManualFailover,
    Restart,
    Operation,
    Restore,
    Shutdown,
    Demotion,
    Promotion,
    Crash,
    Unresponsive,
    WalStall,
    DiskFull,
    Watchdog,
    DcsUnreachable,
    LockLost,
    LeaderLost,
    BackendCrash,
    CommitsBlocked,
}

impl Cause {
    #[must_use]
    pub fn is_planned(self) -> bool {
        self <= Self::Promotion
    }
}

impl Cause {
    /// Each with its name in JSON and in metrics, and what happened to the old leader.
    pub const ALL: [(Self, &'static str, &'static str); 18] = [
        (Self::Switchover, "switchover", "handed over in a switchover"),
        (Self::ManualFailover, "manual_failover", "stepped down for a manual failover"),
        (Self::Restart, "restart", "restarted PostgreSQL on request"),
        (Self::Operation, "operation", "stopped PostgreSQL for an upgrade, a restore or a switch between clusters"),
        (Self::Restore, "restore", "had its data replaced by a restore"),
        (Self::Shutdown, "shutdown", "was shut down, or its PostgreSQL was stopped in maintenance mode"),
        (Self::Demotion, "demotion", "was demoted, because the cluster became a standby cluster"),
        (Self::Promotion, "promotion", "was promoted, because the cluster is no longer a standby cluster"),
        (Self::Crash, "crash", "lost its PostgreSQL, which crashed or was stopped without the agent"),
        (Self::Unresponsive, "unresponsive", "stopped PostgreSQL, which no longer responded"),
        (Self::WalStall, "wal_stall", "stopped PostgreSQL, which could not flush its WAL"),
        (Self::DiskFull, "disk_full", "stepped down, because its disk was full"),
        (Self::Watchdog, "watchdog", "stepped down, because its required watchdog did not work"),
        (Self::DcsUnreachable, "dcs_unreachable", "stepped down, because it could not reach the DCS"),
        (Self::LockLost, "lock_lost", "stepped down, because it had lost the leader lock"),
        (Self::LeaderLost, "leader_lost", "was lost without a report: its host, network or agent has probably failed"),
        (Self::BackendCrash, "backend_crash", "ran crash recovery, because a PostgreSQL process had crashed"),
        (
            Self::CommitsBlocked,
            "commits_blocked",
            "could not complete commits, because no synchronous standby confirmed them",
        ),
    ];

    fn words(self) -> (&'static str, &'static str) {
        Self::ALL.iter().find(|(cause, ..)| *cause == self).map(|(_, name, text)| (*name, *text)).unwrap_or_default()
    }

    #[must_use]
    pub fn name(self) -> &'static str {
        self.words().0
    }

    #[must_use]
    pub fn sentence(self, leader: &str) -> String {
        format!("{leader} {}.", self.words().1)
    }

    /// Whether commits can have stopped long before the server did.
    #[must_use]
    pub fn is_noticed_late(self) -> bool {
        matches!(self, Self::Unresponsive | Self::WalStall | Self::DcsUnreachable | Self::LockLost)
    }
}
