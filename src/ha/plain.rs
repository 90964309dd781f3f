//! The description of each rule for `patronictl explain` and `/ui`. The log sentences are in `sentence.rs`.

use super::Rule;

/// What the member is doing, as a predicate, and why.
#[must_use]
pub(super) fn plain(rule: &Rule) -> (String, String) {
    let doing = doing(rule).to_owned();
    let (doing, why) = match rule {
        Rule::LeaderDuringJob(job) => (format!("{doing} ({job})"), "it keeps renewing the leader lock".to_owned()),
        Rule::JobInProgress(job) => (format!("{doing} ({job})"), "other actions wait until that is done".to_owned()),
        Rule::JobRefused(job, other) => (format!("{doing} ({job})"), format!("another operation is running ({other})")),
        Rule::LostLeaderDuringJob(job) => (doing, format!("the leader lock was lost during an operation ({job})")),
        Rule::StillStarting(left) => (doing, format!("the start times out in {left} s")),
        Rule::Cloning(from) => (format!("{doing} {from}"), "its data directory is empty".to_owned()),
        Rule::DataDirInaccessible(error) => (doing, format!("the data directory cannot be read: {error}")),
        Rule::SystemIdMismatch(own, cluster) => {
            (doing, format!("its data directory has system identifier {own}, but the cluster has {cluster}"))
        }
        Rule::Rewinding(leader) | Rule::RewindPending(leader) => {
            (doing, format!("it has diverged from the leader {leader}"))
        }
        Rule::RaceBackoff(left) => {
            (doing, format!("WAL may still be arriving; it waits up to {left} s more (primary_race_backoff)"))
        }
        Rule::DemotingFor(action) => (doing, format!("a {action} was requested")),
        Rule::Replica(leader) => (doing, format!("{leader} holds the leader lock")),
        Rule::StandbyReplica(leader) => (doing, format!("{leader} holds the leader lock of this standby cluster")),
        Rule::CopyingSlots(names) => {
            (format!("{doing} ({})", names.join(", ")), "they are missing on this standby".to_owned())
        }
        Rule::ReleasedWithoutData(empty) => {
            let state = if *empty { "is empty" } else { "cannot be read" };
            (doing, format!("its data directory {state}"))
        }
        fixed => (doing, why(fixed).to_owned()),
    };
    (doing, why)
}

fn doing(rule: &Rule) -> &'static str {
    match rule {
        Rule::StoreSilent => "takes no action",
        Rule::FailsafeLeader => "remains the leader in failsafe mode",
        Rule::LeaseOutlastsStore(_) => "remains the leader for the rest of its lease",
        Rule::DemotedOffline | Rule::DemotedWithoutWatchdog | Rule::NotAllowedDemoted | Rule::NotHealthiestDemoted => {
            "is being demoted"
        }
        Rule::ResignedWithoutProgress => "is giving up the leader lock",
        Rule::WalStalled => "holds the leader lock but cannot commit",
        Rule::DemotedMute | Rule::DemotedDiskFull | Rule::DemotedWalStalled | Rule::PromotionTimedOut => {
            "is stopping PostgreSQL for a failover"
        }
        Rule::LostRaceDemoted | Rule::LostLockDemoted | Rule::DemotedWithoutLock => "is being demoted",
        Rule::DemotingFor(_) => "is handing over to another member",
        Rule::DemotingCluster | Rule::DemotedInStandbyCluster => "is being demoted to a standby",
        Rule::ServerSilent => "is waiting for PostgreSQL",
        Rule::Bug => "has hit an internal error",
        Rule::LeaderDuringJob(_) => "is the leader and is running an operation",
        Rule::JobInProgress(_) => "is running an operation",
        Rule::JobRefused(..) => "cannot start an operation yet",
        Rule::LostLeaderBeforePromote => "will not be promoted",
        Rule::LostLeaderDuringJob(_) | Rule::LostLeaderWhileStarting | Rule::CrashRecoveryTimedOut => {
            "is stopping PostgreSQL"
        }
        Rule::StartTimedOut | Rule::FailedOverAfterCrash => "is stopping PostgreSQL for a failover",
        Rule::StartTimedOutAlone | Rule::StillStarting(_) => "is waiting for PostgreSQL to start",
        Rule::AwaitingNewLeader => "is waiting for a new leader",
        Rule::StartingAfterDemotion => "is starting PostgreSQL as a standby",
        Rule::Bootstrapping => "is bootstrapping a new cluster",
        Rule::BootstrappingStandbyLeader => "is cloning the remote cluster",
        Rule::InitializeLost => "is waiting for the cluster to be initialized",
        Rule::Cloning(_) => "is cloning the data directory",
        Rule::CloningWithoutLeader => "is creating a replica without a leader",
        Rule::WaitingForLeader | Rule::WaitingForStandbyLeader => "is waiting for a leader to clone from",
        Rule::WaitingForEndOfRecovery => "is waiting for the end of recovery",
        Rule::PostBootstrap => "is finishing the bootstrap",
        Rule::Initialized | Rule::AcquiredLock => "is the leader",
        Rule::BootstrapFailed | Rule::SystemIdMismatch(..) | Rule::JoinAborted | Rule::Stopping => "is shutting down",
        Rule::ReleasedWithoutData(_) | Rule::ReleasedSystemIdMismatch => "has released the leader lock",
        Rule::ReleasedAfterFailedStart | Rule::ReleasedNotPrimary => "has released the leader lock",
        Rule::PausedReleasedNotRunning | Rule::PromotionCancelled => "has released the leader lock",
        Rule::NotPromotedAfterFailures => "has released the leader lock",
        Rule::NotPromotedWithoutWatchdog | Rule::NotPromotedDiskFull => "has released the leader lock",
        Rule::DataDirInaccessible(_) | Rule::InvalidSystemId => "cannot join the cluster",
        Rule::PausedWithoutData | Rule::PausedNotRunning | Rule::PausedNoUpstream => "takes no action",
        Rule::FailedStart => "will retry starting PostgreSQL",
        Rule::StartingPrimary => "is restarting PostgreSQL as the primary",
        Rule::CrashRecovery => "is running crash recovery",
        Rule::StartingReadOnly | Rule::StartingSecondary => "is starting PostgreSQL as a standby",
        Rule::StartingStandbyLeader => "is starting PostgreSQL as the standby leader",
        Rule::StartingBehindRemote => "is starting PostgreSQL as a standby of the remote cluster",
        Rule::Rewinding(_) => "is running pg_rewind",
        Rule::RewindPending(_) => "is waiting to run pg_rewind",
        Rule::CheckingPgRewind => "is checking whether pg_rewind can be executed",
        Rule::ReinitializingDiverged | Rule::ReinitializingMissingWal => "is being reinitialized",
        Rule::RemovingData => "is removing its data directory",
        Rule::RaceBackoff(_) => "is delaying the leader race",
        Rule::Promoted | Rule::PromotedWithLock | Rule::PromotionUnfinished => "is being promoted",
        Rule::AcquiredStandbyLock | Rule::BecameStandbyLeader => "is becoming the standby leader",
        Rule::LostRaceFollowing | Rule::NotAllowedFollowing | Rule::NotHealthiestFollowing => "remains a standby",
        Rule::Leader => "is the leader",
        Rule::StandbyLeader => "is the standby leader",
        Rule::WaitingForPromotion | Rule::PromotionPostponed => "is waiting to be promoted",
        Rule::AwaitingVotes | Rule::CatchingUp(_) => "is waiting to be promoted",
        Rule::RecoveryTargetPending(_) => "is waiting for the operator",
        Rule::AwaitingMembers => "is waiting before it takes the leader lock",
        Rule::LostLockPaused | Rule::PausedPrimaryWithoutLock => "is running as a primary without the leader lock",
        Rule::LostLockNotPromoting => "will not be promoted",
        Rule::Replica(_) | Rule::StandbyReplica(_) => "is following the leader",
        Rule::KeepsOldStandbyLeader => "is still following the former standby leader",
        Rule::CopyingSlots(_) => "is copying logical slots from the leader",
        Rule::RestartInitiated => "is restarting PostgreSQL",
        Rule::Operation(_) => "is taking part in an operation",
    }
}

/// The reason, for rules without parameters.
fn why(rule: &Rule) -> &'static str {
    match rule {
        Rule::StoreSilent | Rule::LeaseOutlastsStore(_) => "the DCS is unreachable",
        Rule::FailsafeLeader => "the DCS is unreachable, and all other members have consented",
        Rule::DemotedOffline => "the DCS is unreachable, so its leader lock may expire",
        Rule::ServerSilent => "PostgreSQL does not respond to queries",
        Rule::DemotedDiskFull | Rule::NotPromotedDiskFull => "its disk is full, and another member has free space",
        Rule::Bug => "check its log, and please report this as a bug",
        Rule::LostLeaderBeforePromote | Rule::LostLockNotPromoting => "the leader lock was lost before the promotion",
        Rule::CrashRecoveryTimedOut => "crash recovery took longer than primary_start_timeout",
        Rule::LostLeaderWhileStarting => "the leader lock was lost during the start",
        Rule::StartTimedOut => "the start took longer than primary_start_timeout",
        Rule::StartTimedOutAlone => "primary_start_timeout has expired, but no other member can take over",
        Rule::AwaitingNewLeader | Rule::StartingAfterDemotion => "it was demoted",
        Rule::Bootstrapping => "the cluster is new, and it acquired the initialize key",
        Rule::BootstrappingStandbyLeader => "the standby cluster is new, and it acquired the initialize key",
        Rule::InitializeLost => "another member holds the initialize key",
        Rule::CloningWithoutLeader | Rule::WaitingForLeader => "its data directory is empty, and there is no leader",
        Rule::WaitingForStandbyLeader => "its data directory is empty, and there is no standby leader",
        Rule::WaitingForEndOfRecovery => "the bootstrap method is restoring a backup",
        Rule::PostBootstrap => "it creates users and runs the post_bootstrap script",
        Rule::Initialized => "it has bootstrapped the cluster",
        Rule::BootstrapFailed => "the bootstrap failed",
        Rule::InvalidSystemId => "its system identifier cannot be read; run `patronictl reinit`",
        Rule::PausedWithoutData => "the cluster is paused, and its data directory is empty",
        Rule::ReleasedSystemIdMismatch => "the cluster is paused, and its data belongs to another cluster",
        Rule::JoinAborted => "PostgreSQL is running as a standby, but the cluster was never initialized",
        Rule::PausedReleasedNotRunning => "the cluster is paused, and PostgreSQL is not running",
        Rule::PausedNotRunning => "the cluster is paused, and PostgreSQL is not running",
        Rule::ReleasedAfterFailedStart | Rule::FailedStart => "PostgreSQL could not be started",
        Rule::FailedOverAfterCrash => "PostgreSQL crashed, and the settings prefer a failover to its recovery",
        Rule::StartingPrimary => "PostgreSQL exited, and the member still holds the leader lock",
        Rule::CrashRecovery => "PostgreSQL crashed, and its data must be consistent before a rewind",
        Rule::StartingReadOnly => "it holds the leader lock and must finish recovery before the promotion",
        Rule::StartingSecondary => "PostgreSQL was not running",
        Rule::StartingStandbyLeader => "PostgreSQL was not running, and the member still holds the leader lock",
        Rule::StartingBehindRemote => "the standby cluster has no leader",
        Rule::ReinitializingDiverged => "it has diverged, and remove_data_directory_on_diverged_timelines is on",
        Rule::ReinitializingMissingWal => "required WAL was removed, and remove_data_directory_on_missing_wal is on",
        Rule::CheckingPgRewind => "its server may have diverged from the leader",
        Rule::RemovingData => "pg_rewind failed, and a remove_data_directory_on_* setting is on",
        Rule::AcquiredLock => "it acquired the leader lock, and PostgreSQL is already a primary",
        Rule::Promoted => "it won the leader race",
        Rule::AcquiredStandbyLock => "it won the leader race of the standby cluster",
        Rule::LostRaceDemoted | Rule::LostRaceFollowing => "another member acquired the leader lock first",
        Rule::NotAllowedDemoted | Rule::NotAllowedFollowing => {
            "there is no leader, and its tags exclude it from failover (nofailover)"
        }
        Rule::NotHealthiestDemoted | Rule::NotHealthiestFollowing => {
            "there is no leader, and another member is ahead or this one is not eligible (see its log)"
        }
        Rule::Leader => "it holds the leader lock, and PostgreSQL is running as a primary",
        Rule::PromotedWithLock => "it holds the leader lock",
        Rule::StandbyLeader | Rule::BecameStandbyLeader => "it holds the leader lock of this standby cluster",
        Rule::DemotingCluster | Rule::DemotedInStandbyCluster => "the cluster is a standby cluster",
        Rule::WaitingForPromotion => "it holds the leader lock, and the cluster is paused",
        Rule::ReleasedNotPrimary => "the cluster is paused, and PostgreSQL is not a primary",
        Rule::LostLockDemoted | Rule::LostLockPaused => {
            "the leader lock could not be renewed, because it expired or another member holds it"
        }
        Rule::RecoveryTargetPending(_) => {
            "its data directory has a recovery target that is not reached yet; see its log"
        }
        Rule::PromotionCancelled => "the pre_promote script failed",
        Rule::DemotedWithoutWatchdog | Rule::NotPromotedWithoutWatchdog => {
            "a watchdog is required and could not be activated"
        }
        Rule::DemotedWithoutLock => "another member holds the leader lock",
        Rule::KeepsOldStandbyLeader => "the new standby leader has not published its address yet",
        Rule::PausedPrimaryWithoutLock => "the cluster is paused",
        Rule::PausedNoUpstream => {
            "the cluster is paused, and there is no upstream or a primary is being started manually"
        }
        Rule::AwaitingMembers => "another member may have been promoted, and not all members have reported yet",
        Rule::RestartInitiated => "a restart was requested or scheduled",
        Rule::Operation(_) => "the operation controls its server; see patronictl operation",
        Rule::Stopping => "the agent received a termination signal or hit a fatal error",
        other => why_stalled(other),
    }
}

/// The reason, for a holder of the lock that makes no progress.
fn why_stalled(rule: &Rule) -> &'static str {
    match rule {
        Rule::WalStalled => "PostgreSQL cannot flush WAL, and no failover is possible; check the disk of pg_wal",
        Rule::DemotedWalStalled => "PostgreSQL cannot flush WAL, and another member can take over",
        Rule::PromotionPostponed => "the synchronous replication state could not be updated yet",
        Rule::NotPromotedAfterFailures => "its promotion failed twice; see the PostgreSQL log",
        Rule::AwaitingVotes => "the voters must first detach from the former primary",
        Rule::CatchingUp(_) => "it first streams the WAL that it lacks from another standby",
        Rule::PromotionUnfinished => "PostgreSQL accepts no writes until it has replayed the rest of its WAL",
        Rule::PromotionTimedOut => "WAL replay has stalled during the promotion, and another member can take over",
        Rule::ResignedWithoutProgress => "PostgreSQL cannot run as the leader; the preceding log lines give the cause",
        Rule::DemotedMute => "PostgreSQL has not responded for longer than ttl",
        // `plain` gives the reason of rules with parameters.
        _ => "",
    }
}
