//! What each rule means in plain words, for people who ask `patronictl explain`. The log's own sentences, which are
//! Patroni's, stand in `sentence.rs`.

use super::Rule;

/// What the member does, and why.
#[must_use]
pub(super) fn plain(rule: &Rule) -> (String, String) {
    let doing = doing(rule).to_owned();
    let (doing, why) = match rule {
        Rule::LeaderDuringJob(job) => (format!("{doing} ({job})"), "it holds the leader key and renews it".to_owned()),
        Rule::JobInProgress(job) => {
            (format!("{doing} ({job})"), "nothing else is decided until this is over".to_owned())
        }
        Rule::JobRefused(job, other) => (format!("{doing} ({job})"), format!("another one runs ({other})")),
        Rule::LostLeaderDuringJob(job) => (doing, format!("the leader key was lost during its work ({job})")),
        Rule::StillStarting(left) => (doing, format!("it has {left} s left before it counts as failed")),
        Rule::Cloning(from) => (format!("{doing} {from}"), "it has no data yet".to_owned()),
        Rule::DataDirInaccessible(error) => (doing, format!("the data directory cannot be read: {error}")),
        Rule::SystemIdMismatch(own, cluster) => {
            (doing, format!("its data has system identifier {own}, the cluster's is {cluster}"))
        }
        Rule::Rewinding(leader) => (doing, format!("its history has parted from that of the leader {leader}")),
        Rule::RaceBackoff(left) => {
            (doing, format!("WAL still comes in; the race begins in {left} s (primary_race_backoff)"))
        }
        Rule::DemotingFor(action) => (doing, format!("a {action} was asked for or has become necessary")),
        Rule::Replica(leader) => (doing, format!("{leader} holds the leader key")),
        Rule::StandbyReplica(leader) => (doing, format!("{leader} holds the leader key of this standby cluster")),
        Rule::CopyingSlots(names) => (format!("{doing} ({})", names.join(", ")), "this standby lacks them".to_owned()),
        Rule::ReleasedWithoutData(empty) => {
            let state = if *empty { "is empty" } else { "cannot be read" };
            (doing, format!("its data directory {state}, and others can lead"))
        }
        fixed => (doing, why(fixed).to_owned()),
    };
    (doing, why)
}

/// What it does.
fn doing(rule: &Rule) -> &'static str {
    match rule {
        Rule::StoreSilent => "leaves everything as it is",
        Rule::FailsafeLeader => "leads on in fail-safe mode",
        Rule::LeaseOutlastsStore(_) => "leads on while its leader key lasts",
        Rule::DemotedOffline | Rule::DemotedWithoutWatchdog | Rule::NotAllowedDemoted | Rule::NotHealthiestDemoted => {
            "steps down"
        }
        Rule::DemotedMute | Rule::DemotedDiskFull => "stops PostgreSQL and leaves the lead to others",
        Rule::LostRaceDemoted | Rule::LostLockDemoted | Rule::DemotedWithoutLock => "steps down",
        Rule::DemotingFor(_) => "steps down for another member",
        Rule::DemotingCluster | Rule::DemotedInStandbyCluster => "becomes a standby",
        Rule::ServerSilent => "waits for its PostgreSQL",
        Rule::Bug => "has met a fault of the program",
        Rule::LeaderDuringJob(_) => "keeps the lead while it works",
        Rule::JobInProgress(_) => "is at work",
        Rule::JobRefused(..) => "cannot begin its work yet",
        Rule::LostLeaderBeforePromote => "does not promote",
        Rule::LostLeaderDuringJob(_) | Rule::LostLeaderWhileStarting | Rule::CrashRecoveryTimedOut => {
            "stops PostgreSQL"
        }
        Rule::StartTimedOut | Rule::FailedOverAfterCrash => "stops PostgreSQL and leaves the lead to others",
        Rule::StartTimedOutAlone | Rule::StillStarting(_) => "waits for PostgreSQL to start",
        Rule::AwaitingNewLeader => "waits for a new leader",
        Rule::StartingAfterDemotion => "starts PostgreSQL as a standby",
        Rule::Bootstrapping => "makes a new cluster",
        Rule::BootstrappingStandbyLeader => "copies the remote cluster",
        Rule::InitializeLost => "waits for the new cluster",
        Rule::Cloning(_) => "copies the data",
        Rule::CloningWithoutLeader => "restores the data without a leader",
        Rule::WaitingForLeader | Rule::WaitingForStandbyLeader => "waits for a leader to copy from",
        Rule::WaitingForEndOfRecovery => "waits for the end of recovery",
        Rule::PostBootstrap => "prepares the new cluster",
        Rule::Initialized | Rule::AcquiredLock => "leads the cluster",
        Rule::BootstrapFailed | Rule::SystemIdMismatch(..) | Rule::JoinAborted | Rule::Stopping => "ends",
        Rule::ReleasedWithoutData(_) | Rule::ReleasedSystemIdMismatch => "has given up the lead",
        Rule::ReleasedAfterFailedStart | Rule::ReleasedNotPrimary => "has given up the lead",
        Rule::PausedReleasedNotRunning | Rule::PromotionCancelled => "has given up the lead",
        Rule::NotPromotedWithoutWatchdog | Rule::NotPromotedDiskFull => "has given up the lead",
        Rule::DataDirInaccessible(_) | Rule::InvalidSystemId => "can do nothing",
        Rule::PausedWithoutData | Rule::PausedNotRunning | Rule::PausedNoUpstream => "leaves everything as it is",
        Rule::FailedStart => "will try to start PostgreSQL again",
        Rule::StartingPrimary => "starts PostgreSQL again as primary",
        Rule::CrashRecovery => "runs crash recovery",
        Rule::StartingReadOnly | Rule::StartingSecondary => "starts PostgreSQL as a standby",
        Rule::StartingStandbyLeader => "starts PostgreSQL as the standby leader",
        Rule::StartingBehindRemote => "starts PostgreSQL behind the remote cluster",
        Rule::Rewinding(_) => "rewinds its data",
        Rule::ReinitializingDiverged | Rule::ReinitializingMissingWal => "copies the data anew",
        Rule::RemovingData => "removes its data",
        Rule::RaceBackoff(_) => "leaves the lost lead alone for now",
        Rule::Promoted | Rule::PromotedWithLock => "is being promoted",
        Rule::AcquiredStandbyLock | Rule::BecameStandbyLeader => "becomes the standby leader",
        Rule::LostRaceFollowing | Rule::NotAllowedFollowing | Rule::NotHealthiestFollowing => "stays a standby",
        Rule::Leader => "leads the cluster",
        Rule::StandbyLeader => "leads the standby cluster",
        Rule::WaitingForPromotion | Rule::PromotionPostponed => "waits for its promotion",
        Rule::AwaitingMembers => "does not take the lead yet",
        Rule::LostLockPaused | Rule::PausedPrimaryWithoutLock => "runs on as a primary without the lead",
        Rule::LostLockNotPromoting => "does not promote",
        Rule::Replica(_) | Rule::StandbyReplica(_) => "follows the leader",
        Rule::KeepsOldStandbyLeader => "follows the former leader",
        Rule::CopyingSlots(_) => "copies logical slots from the leader",
        Rule::RestartInitiated => "restarts PostgreSQL",
    }
}

/// Why, for rules whose reason has no parts of its own.
fn why(rule: &Rule) -> &'static str {
    match rule {
        Rule::StoreSilent | Rule::LeaseOutlastsStore(_) => "the store does not answer",
        Rule::FailsafeLeader => "the store does not answer, and all members agree",
        Rule::DemotedOffline => "the store does not answer, so its leader key may run out",
        Rule::ServerSilent => "PostgreSQL does not answer queries",
        Rule::DemotedDiskFull | Rule::NotPromotedDiskFull => "its disk is full, and another member has room",
        Rule::DemotedMute => "PostgreSQL has given no answer of any kind for longer than ttl",
        Rule::Bug => "see its log, and report it please",
        Rule::LostLeaderBeforePromote | Rule::LostLockNotPromoting => "the leader key was lost before the promotion",
        Rule::CrashRecoveryTimedOut => "crash recovery took longer than primary_start_timeout",
        Rule::LostLeaderWhileStarting => "the leader key was lost during the start",
        Rule::StartTimedOut => "the start took longer than primary_start_timeout",
        Rule::StartTimedOutAlone => "the start takes longer than primary_start_timeout, but nobody else can take over",
        Rule::AwaitingNewLeader | Rule::StartingAfterDemotion => "it has stepped down",
        Rule::Bootstrapping => "the cluster is not initialized, and this member was first",
        Rule::BootstrappingStandbyLeader => "the standby cluster is new, and this member was first",
        Rule::InitializeLost => "another member initializes it",
        Rule::CloningWithoutLeader | Rule::WaitingForLeader => "it has no data, and nobody leads",
        Rule::WaitingForStandbyLeader => "it has no data, and nobody leads the standby cluster",
        Rule::WaitingForEndOfRecovery => "the bootstrap method restores a backup",
        Rule::PostBootstrap => "users and the post_bootstrap script come before the first use",
        Rule::Initialized => "it has made the cluster",
        Rule::BootstrapFailed => "the bootstrap failed",
        Rule::InvalidSystemId => "its data has no system identifier that can be read; reinitialize it",
        Rule::PausedWithoutData => "the cluster is paused, and it has no data",
        Rule::ReleasedSystemIdMismatch => "the cluster is paused, and its data belong to another cluster",
        Rule::JoinAborted => "a standby runs here, but the cluster was never initialized",
        Rule::PausedReleasedNotRunning => "the cluster is paused, and PostgreSQL does not run",
        Rule::PausedNotRunning => "the cluster is paused; PostgreSQL does not run",
        Rule::ReleasedAfterFailedStart | Rule::FailedStart => "PostgreSQL could not be started",
        Rule::FailedOverAfterCrash => "PostgreSQL crashed, and primary_start_timeout is 0",
        Rule::StartingPrimary => "PostgreSQL ended, and the leader key is still its own",
        Rule::CrashRecovery => "PostgreSQL crashed, and its data must be consistent before a rewind",
        Rule::StartingReadOnly => {
            "the leader key is still its own, and the data must be recovered before it is promoted"
        }
        Rule::StartingSecondary => "PostgreSQL did not run",
        Rule::StartingStandbyLeader => "PostgreSQL did not run, and the leader key is still its own",
        Rule::StartingBehindRemote => "nobody leads the standby cluster",
        Rule::ReinitializingDiverged => "its history has parted from the leader's, and settings ask for a new copy",
        Rule::ReinitializingMissingWal => "the WAL that it needs has been removed, and settings ask for a new copy",
        Rule::RemovingData => "a rewind failed, and settings ask for it",
        Rule::AcquiredLock => "it has got the leader key, and its PostgreSQL is a primary already",
        Rule::Promoted => "nobody led, and it was the first among those that may",
        Rule::AcquiredStandbyLock => "nobody led the standby cluster, and it was the first among those that may",
        Rule::LostRaceDemoted | Rule::LostRaceFollowing => "another member was faster to take the leader key",
        Rule::NotAllowedDemoted | Rule::NotAllowedFollowing => {
            "nobody leads, and its tags do not let it lead (nofailover)"
        }
        Rule::NotHealthiestDemoted | Rule::NotHealthiestFollowing => {
            "nobody leads, and it may not take the lead: another one is ahead, or it is not fit (see its last lines)"
        }
        Rule::Leader => "it holds the leader key, and its PostgreSQL is a primary in good health",
        Rule::PromotedWithLock => "it holds the leader key",
        Rule::StandbyLeader | Rule::BecameStandbyLeader => "it holds the leader key of this standby cluster",
        Rule::DemotingCluster | Rule::DemotedInStandbyCluster => "the cluster is a standby cluster",
        Rule::WaitingForPromotion => "it holds the leader key; the cluster is paused",
        Rule::ReleasedNotPrimary => "the cluster is paused, and PostgreSQL is not a primary",
        Rule::LostLockDemoted | Rule::LostLockPaused => {
            "the leader key could not be renewed: another one has it, or it ran out"
        }
        Rule::PromotionPostponed => "synchronous replication has to be settled first",
        Rule::PromotionCancelled => "the pre_promote script failed",
        Rule::DemotedWithoutWatchdog | Rule::NotPromotedWithoutWatchdog => {
            "a watchdog is required and could not be activated"
        }
        Rule::DemotedWithoutLock => "another member holds the leader key",
        Rule::KeepsOldStandbyLeader => "the new one does not say where it is yet",
        Rule::PausedPrimaryWithoutLock => "the cluster is paused",
        Rule::PausedNoUpstream => {
            "the cluster is paused, and there is nobody to follow, or somebody starts a primary by hand"
        }
        Rule::AwaitingMembers => "another one may have led meanwhile, and not all members could tell yet",
        Rule::RestartInitiated => "a restart was asked for or is due",
        Rule::Stopping => "the agent was told to stop",
        // Those with parts have their reason from `plain`.
        _ => "",
    }
}
