//! The description of each rule for `patronictl explain` and `/ui`. The log sentences are in `sentence.rs`.

use super::Decision;
use super::sentence::STANDBY_START;
use Decision as D;

/// The text with the start of a standby under a name that does not suggest a failure.
#[must_use]
pub(super) fn reworded(text: &str) -> String {
    text.replace(STANDBY_START, "starting PostgreSQL as a standby")
}

/// What the member is doing, as a predicate, and why.
#[must_use]
pub(super) fn plain(rule: &Decision) -> (String, String) {
    let doing = doing(rule).to_owned();
    let (doing, why) = match rule {
        D::LeaderDuringJob(job) => (format!("{doing} ({job})"), "it keeps renewing the leader lock".to_owned()),
        D::JobInProgress(job) => (format!("{doing} ({job})"), "other actions wait until that is done".to_owned()),
        D::JobRefused(job, other) => (format!("{doing} ({job})"), format!("another operation is running ({other})")),
        D::LostLeaderDuringJob(job) => (doing, format!("the leader lock was lost during an operation ({job})")),
        D::StillStarting(left) => (doing, format!("the start times out in {left} s")),
        D::Cloning(from) => (format!("{doing} {from}"), "its data directory is empty".to_owned()),
        D::DataDirInaccessible(error) => (doing, format!("the data directory cannot be read: {error}")),
        D::SystemIdMismatch(own, cluster) => {
            (doing, format!("its data directory has system identifier {own}, but the cluster has {cluster}"))
        }
        D::Rewinding(leader) | D::RewindPending(leader) => (doing, format!("it has diverged from the leader {leader}")),
        D::RaceBackoff(left) => {
            (doing, format!("WAL may still be arriving; it waits up to {left} s more (primary_race_backoff)"))
        }
        D::DemotingFor(action) => (doing, format!("a {action} was requested")),
        D::Replica(leader) => (doing, format!("{leader} holds the leader lock")),
        D::StandbyReplica(leader) => (doing, format!("{leader} holds the leader lock of this standby cluster")),
        D::CopyingSlots(names) => {
            (format!("{doing} ({})", names.join(", ")), "they are missing on this standby".to_owned())
        }
        D::ReleasedWithoutData(empty) => {
            let state = if *empty { "is empty" } else { "cannot be read" };
            (doing, format!("its data directory {state}"))
        }
        fixed => (doing, why(fixed).to_owned()),
    };
    (reworded(&doing), reworded(&why))
}

fn doing(rule: &Decision) -> &'static str {
    match rule {
        D::StoreSilent => "takes no action",
        D::FailsafeLeader => "remains the leader in failsafe mode",
        D::LeaseOutlastsStore(_) => "remains the leader for the rest of its lease",
        D::DemotedOffline | D::DemotedWithoutWatchdog | D::NotAllowedDemoted | D::NotHealthiestDemoted => {
            "is being demoted"
        }
        D::ResignedWithoutProgress => "is giving up the leader lock",
        D::WalStalled => "holds the leader lock but cannot commit",
        D::DemotedMute | D::DemotedDiskFull | D::DemotedWalStalled | D::PromotionTimedOut => {
            "is stopping PostgreSQL for a failover"
        }
        D::LostRaceDemoted | D::LostLockDemoted | D::DemotedWithoutLock => "is being demoted",
        D::DemotingFor(_) => "is handing over to another member",
        D::DemotingCluster | D::DemotedInStandbyCluster => "is being demoted to a standby",
        D::ServerSilent => "is waiting for PostgreSQL",
        D::Bug => "has hit an internal error",
        D::LeaderDuringJob(_) => "is the leader and is running an operation",
        D::JobInProgress(_) => "is running an operation",
        D::JobRefused(..) => "cannot start an operation yet",
        D::LostLeaderBeforePromote => "will not be promoted",
        D::LostLeaderDuringJob(_) | D::LostLeaderWhileStarting | D::CrashRecoveryTimedOut => "is stopping PostgreSQL",
        D::StartTimedOut | D::FailedOverAfterCrash => "is stopping PostgreSQL for a failover",
        D::StartTimedOutAlone | D::StillStarting(_) => "is waiting for PostgreSQL to start",
        D::AwaitingNewLeader => "is waiting for a new leader",
        D::StartingAfterDemotion => "is starting PostgreSQL as a standby",
        D::Bootstrapping => "is bootstrapping a new cluster",
        D::BootstrappingStandbyLeader => "is cloning the remote cluster",
        D::InitializeLost => "is waiting for the cluster to be initialized",
        D::Cloning(_) => "is cloning the data directory",
        D::CloningWithoutLeader => "is creating a replica without a leader",
        D::WaitingForLeader | D::WaitingForStandbyLeader => "is waiting for a leader to clone from",
        D::WaitingForEndOfRecovery => "is waiting for the end of recovery",
        D::PostBootstrap => "is finishing the bootstrap",
        D::Initialized | D::AcquiredLock => "is the leader",
        D::BootstrapFailed | D::SystemIdMismatch(..) | D::JoinAborted | D::Stopping => "is shutting down",
        D::ReleasedWithoutData(_) | D::ReleasedSystemIdMismatch => "has released the leader lock",
        D::ReleasedAfterFailedStart | D::ReleasedNotPrimary => "has released the leader lock",
        D::PausedReleasedNotRunning | D::PromotionCancelled => "has released the leader lock",
        D::LockKept => "keeps the leader lock",
        D::NotPromotedAfterFailures => "has released the leader lock",
        D::NotPromotedWithoutWatchdog | D::NotPromotedDiskFull => "has released the leader lock",
        D::DataDirInaccessible(_) | D::InvalidSystemId => "cannot join the cluster",
        D::PausedWithoutData | D::PausedNotRunning | D::PausedNoUpstream => "takes no action",
        D::FailedStart => "will retry starting PostgreSQL",
        D::StartingPrimary => "is restarting PostgreSQL as the primary",
        D::CrashRecovery => "is running crash recovery",
        D::StartingReadOnly | D::StartingSecondary => "is starting PostgreSQL as a standby",
        D::StartingStandbyLeader => "is starting PostgreSQL as the standby leader",
        D::StartingBehindRemote => "is starting PostgreSQL as a standby of the remote cluster",
        D::Rewinding(_) => "is running pg_rewind",
        D::RewindPending(_) => "is waiting to run pg_rewind",
        D::CheckingPgRewind => "is checking whether pg_rewind can be executed",
        D::ReinitializingDiverged | D::ReinitializingMissingWal => "is being reinitialized",
        D::RemovingData => "is removing its data directory",
        D::RaceBackoff(_) => "is delaying the leader race",
        D::Promoted | D::PromotedWithLock | D::PromotionUnfinished => "is being promoted",
        D::AcquiredStandbyLock | D::BecameStandbyLeader => "is becoming the standby leader",
        D::LostRaceFollowing | D::NotAllowedFollowing | D::NotHealthiestFollowing => "remains a standby",
        D::Leader => "is the leader",
        D::StandbyLeader => "is the standby leader",
        D::WaitingForPromotion | D::PromotionPostponed => "is waiting to be promoted",
        D::AwaitingVotes | D::CatchingUp(_) => "is waiting to be promoted",
        D::RecoveryTargetPending(_) => "is waiting for the operator",
        D::AwaitingMembers => "is waiting before it takes the leader lock",
        D::LostLockPaused | D::PausedPrimaryWithoutLock => "is running as a primary without the leader lock",
        D::LostLockNotPromoting => "will not be promoted",
        D::Replica(_) | D::StandbyReplica(_) => "is following the leader",
        D::KeepsOldStandbyLeader => "is still following the former standby leader",
        D::CopyingSlots(_) => "is copying logical slots from the leader",
        D::RestartInitiated => "is restarting PostgreSQL",
        D::Operation(_) => "is taking part in an operation",
    }
}

/// The reason, for rules without parameters.
fn why(rule: &Decision) -> &'static str {
    match rule {
        D::StoreSilent | D::LeaseOutlastsStore(_) => "the DCS is unreachable",
        D::FailsafeLeader => "the DCS is unreachable, and all other members have consented",
        D::DemotedOffline => "the DCS is unreachable, so its leader lock may expire",
        D::ServerSilent => "PostgreSQL does not respond to queries",
        D::DemotedDiskFull | D::NotPromotedDiskFull => "its disk is full, and another member has free space",
        D::Bug => "check its log, and please report this as a bug",
        D::LostLeaderBeforePromote | D::LostLockNotPromoting => "the leader lock was lost before the promotion",
        D::CrashRecoveryTimedOut => "crash recovery took longer than primary_start_timeout",
        D::LostLeaderWhileStarting => "the leader lock was lost during the start",
        D::StartTimedOut => "the start took longer than primary_start_timeout",
        D::StartTimedOutAlone => "primary_start_timeout has expired, but no other member can take over",
        D::AwaitingNewLeader | D::StartingAfterDemotion => "it was demoted",
        D::Bootstrapping => "the cluster is new, and it acquired the initialize key",
        D::BootstrappingStandbyLeader => "the standby cluster is new, and it acquired the initialize key",
        D::InitializeLost => "another member holds the initialize key",
        D::CloningWithoutLeader | D::WaitingForLeader => "its data directory is empty, and there is no leader",
        D::WaitingForStandbyLeader => "its data directory is empty, and there is no standby leader",
        D::WaitingForEndOfRecovery => "the bootstrap method is restoring a backup",
        D::PostBootstrap => "it creates users and runs the post_bootstrap script",
        D::Initialized => "it has bootstrapped the cluster",
        D::BootstrapFailed => "the bootstrap failed",
        D::InvalidSystemId => "its system identifier cannot be read; run `patronictl reinit`",
        D::PausedWithoutData => "the cluster is paused, and its data directory is empty",
        D::ReleasedSystemIdMismatch => "the cluster is paused, and its data belongs to another cluster",
        D::JoinAborted => "PostgreSQL is running as a standby, but the cluster was never initialized",
        D::PausedReleasedNotRunning => "the cluster is paused, and PostgreSQL is not running",
        D::PausedNotRunning => {
            "the cluster is paused, and PostgreSQL is not running. The agent starts it after `patronictl resume`"
        }
        D::ReleasedAfterFailedStart | D::FailedStart => "PostgreSQL could not be started",
        D::FailedOverAfterCrash => "PostgreSQL crashed, and the settings prefer a failover to its recovery",
        D::StartingPrimary => "PostgreSQL exited, and the member still holds the leader lock",
        D::CrashRecovery => "PostgreSQL crashed, and its data must be consistent before a rewind",
        D::StartingReadOnly => "it holds the leader lock and must finish recovery before the promotion",
        D::StartingSecondary => "PostgreSQL was not running",
        D::StartingStandbyLeader => "PostgreSQL was not running, and the member still holds the leader lock",
        D::StartingBehindRemote => "the standby cluster has no leader",
        D::ReinitializingDiverged => "it has diverged, and remove_data_directory_on_diverged_timelines is on",
        D::ReinitializingMissingWal => "required WAL was removed, and remove_data_directory_on_missing_wal is on",
        D::CheckingPgRewind => "its server may have diverged from the leader",
        D::RemovingData => "pg_rewind failed, and a remove_data_directory_on_* setting is on",
        D::AcquiredLock => "it acquired the leader lock, and PostgreSQL is already a primary",
        D::Promoted => "it won the leader race",
        D::AcquiredStandbyLock => "it won the leader race of the standby cluster",
        D::LostRaceDemoted | D::LostRaceFollowing => "another member acquired the leader lock first",
        D::NotAllowedDemoted | D::NotAllowedFollowing => {
            "there is no leader, and its tags exclude it from failover (nofailover)"
        }
        D::NotHealthiestDemoted | D::NotHealthiestFollowing => {
            "there is no leader, and another member is ahead or this one is not eligible (see its log)"
        }
        D::Leader => "it holds the leader lock, and PostgreSQL is running as a primary",
        D::PromotedWithLock => "it holds the leader lock",
        D::StandbyLeader | D::BecameStandbyLeader => "it holds the leader lock of this standby cluster",
        D::DemotingCluster | D::DemotedInStandbyCluster => "the cluster is a standby cluster",
        D::WaitingForPromotion => "it holds the leader lock, and the cluster is paused",
        D::LockKept => "PostgreSQL may accept writes; stop it to release the lock",
        D::ReleasedNotPrimary => "the cluster is paused, and PostgreSQL is not a primary",
        D::LostLockDemoted | D::LostLockPaused => {
            "the leader lock could not be renewed, because it expired or another member holds it"
        }
        D::RecoveryTargetPending(_) => "its data directory has a recovery target that is not reached yet; see its log",
        D::PromotionCancelled => "the pre_promote script failed",
        D::DemotedWithoutWatchdog | D::NotPromotedWithoutWatchdog => {
            "a watchdog is required and could not be activated"
        }
        D::DemotedWithoutLock => "another member holds the leader lock",
        D::KeepsOldStandbyLeader => "the new standby leader has not published its address yet",
        D::PausedPrimaryWithoutLock => "the cluster is paused",
        D::PausedNoUpstream => "the cluster is paused, and there is no upstream or a primary is being started manually",
        D::AwaitingMembers => "another member may have been promoted, and not all members have reported yet",
        D::RestartInitiated => "a restart was requested or scheduled",
        D::Operation(_) => "the operation controls its server; see patronictl operation",
        D::Stopping => "the agent received a termination signal or hit a fatal error",
        other => why_stalled(other),
    }
}

/// The reason, for a holder of the lock that makes no progress.
fn why_stalled(rule: &Decision) -> &'static str {
    match rule {
        D::WalStalled => "PostgreSQL cannot flush WAL, and no failover is possible; check the disk of pg_wal",
        D::DemotedWalStalled => "PostgreSQL cannot flush WAL, and another member can take over",
        D::PromotionPostponed => "the synchronous replication state could not be updated yet",
        D::NotPromotedAfterFailures => "its promotion failed twice; see the PostgreSQL log",
        D::AwaitingVotes => "the voters must first detach from the former primary",
        D::CatchingUp(_) => "it first streams the WAL that it lacks from another standby",
        D::PromotionUnfinished => "PostgreSQL accepts no writes until it has replayed the rest of its WAL",
        D::PromotionTimedOut => "WAL replay has stalled during the promotion, and another member can take over",
        D::ResignedWithoutProgress => "PostgreSQL cannot run as the leader; the preceding log lines give the cause",
        D::DemotedMute => "PostgreSQL has not responded for longer than ttl",
        // `plain` gives the reason of rules with parameters.
        _ => "",
    }
}
