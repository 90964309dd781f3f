//! What the rules have decided, and why. The history, Kubernetes Events and incidents render these events.

use super::Rule;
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
    pub(crate) fn of_rule(rule: &Rule) -> Option<Self> {
        use Rule as R;
        match rule {
            R::Promoted | R::PromotedWithLock | R::AcquiredStandbyLock => Some(Self::Promoting),
            R::BecameStandbyLeader => Some(Self::Promoting),
            R::AcquiredLock | R::Initialized => Some(Self::Leading),
            R::PromotionTimedOut | R::PromotionCancelled | R::LostLeaderBeforePromote => Some(Self::PromotionFailed),
            R::NotPromotedWithoutWatchdog | R::NotPromotedDiskFull => Some(Self::PromotionFailed),
            R::NotPromotedAfterFailures | R::LostLockNotPromoting => Some(Self::PromotionFailed),
            R::ResignedWithoutProgress | R::ReleasedWithoutData(_) => Some(Self::Resigned),
            R::LostLockPaused | R::ReleasedNotPrimary | R::ReleasedSystemIdMismatch => Some(Self::LockEndedInPause),
            R::PausedReleasedNotRunning => Some(Self::LockEndedInPause),
            R::StoreSilent | R::LeaseOutlastsStore(_) => Some(Self::DcsUnreachable),
            R::FailsafeLeader => Some(Self::Failsafe),
            R::StartingPrimary => Some(Self::RestartingPrimary),
            R::StartingSecondary | R::StartingReadOnly | R::StartingStandbyLeader => Some(Self::Starting),
            R::StartingBehindRemote | R::StartingAfterDemotion => Some(Self::Starting),
            R::CrashRecovery | R::Rewinding(_) | R::ReinitializingDiverged => Some(Self::Repairing),
            R::ReinitializingMissingWal => Some(Self::Repairing),
            R::FailedStart | R::ReleasedAfterFailedStart | R::StartTimedOut => Some(Self::StartFailed),
            R::StartTimedOutAlone | R::CrashRecoveryTimedOut | R::BootstrapFailed => Some(Self::StartFailed),
            R::SystemIdMismatch(..) | R::InvalidSystemId | R::DataDirInaccessible(_) => Some(Self::StartFailed),
            R::JobRefused(..) | R::NotAllowedFollowing | R::NotHealthiestFollowing => Some(Self::Blocked),
            R::AwaitingMembers | R::RecoveryTargetPending(_) | R::Bug | R::ServerSilent => Some(Self::Blocked),
            R::JoinAborted | R::WalStalled => Some(Self::Blocked),
            // These have emitted their event with its cause.
            R::DemotedOffline | R::DemotedMute | R::DemotedWalStalled | R::DemotedDiskFull => None,
            R::LostRaceDemoted | R::NotAllowedDemoted | R::NotHealthiestDemoted | R::DemotingCluster => None,
            R::LostLockDemoted | R::DemotingFor(_) | R::DemotedWithoutWatchdog | R::DemotedWithoutLock => None,
            R::DemotedInStandbyCluster | R::FailedOverAfterCrash | R::LostLeaderDuringJob(_) => None,
            R::LostLeaderWhileStarting | R::RestartInitiated | R::Stopping => None,
            // Steady states and intermediate steps.
            R::PromotionUnfinished | R::LeaderDuringJob(_) | R::JobInProgress(_) | R::StillStarting(_) => None,
            R::AwaitingNewLeader | R::Bootstrapping | R::InitializeLost | R::BootstrappingStandbyLeader => None,
            R::Cloning(_) | R::CloningWithoutLeader | R::WaitingForLeader | R::WaitingForStandbyLeader => None,
            R::WaitingForEndOfRecovery | R::PostBootstrap | R::PausedWithoutData | R::PausedNotRunning => None,
            R::RewindPending(_) | R::CheckingPgRewind | R::RemovingData | R::RaceBackoff(_) => None,
            R::LostRaceFollowing | R::Leader | R::StandbyLeader | R::WaitingForPromotion => None,
            R::PromotionPostponed | R::AwaitingVotes | R::CatchingUp(_) | R::Replica(_) => None,
            R::StandbyReplica(_) | R::KeepsOldStandbyLeader | R::PausedPrimaryWithoutLock => None,
            R::PausedNoUpstream | R::CopyingSlots(_) | R::Operation(_) => None,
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
