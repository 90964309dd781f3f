//! The log sentence of each rule. Where Patroni has one, it is used unchanged.

use super::Decision;

/// Patroni's name for every start as a standby, including that of a normal boot.
pub(super) const STANDBY_START: &str = "restarting after failure";

/// The sentence of a rule for the member `me`; a paused cluster puts `PAUSE: ` before it. Empty: no line.
#[must_use]
pub fn sentence(rule: &Decision, me: &str, paused: bool) -> String {
    let text = text(rule, me);
    if paused && !text.is_empty() { format!("PAUSE: {text}") } else { text }
}

fn text(rule: &Decision, me: &str) -> String {
    if let Some(fixed) = fixed(rule) {
        return fixed.to_owned();
    }
    match rule {
        Decision::LeaderDuringJob(action) => format!("updated leader lock during {action}"),
        Decision::Operation(summary) => summary.clone(),
        Decision::JobInProgress(action) => format!("{action} in progress"),
        Decision::JobRefused(action, other) => format!("Failed to run {action}, {other} is already in progress"),
        Decision::LostLeaderDuringJob(action) => format!("lost leader lock during {action}"),
        Decision::LeaseOutlastsStore(left) => {
            format!("DCS is not accessible, continue to run as a leader for the remaining {left} seconds of the lease")
        }
        Decision::StillStarting(left) => format!("PostgreSQL is still starting up, {left} seconds until timeout"),
        Decision::RaceBackoff(left) => {
            format!("My ({me}) wal position moved since last heart beat loop, {left} seconds until leader race")
        }
        Decision::Cloning(from) => format!("trying to bootstrap {from}"),
        Decision::ReleasedWithoutData(empty) => format!(
            "released leader key voluntarily as data dir {} and currently leader",
            if *empty { "empty" } else { "not accessible" }
        ),
        Decision::DataDirInaccessible(error) => format!("data directory is not accessible: {error}"),
        Decision::CheckingPgRewind => "checking whether pg_rewind can be executed".to_owned(),
        Decision::Rewinding(leader) | Decision::RewindPending(leader) => format!("running pg_rewind from {leader}"),
        Decision::ReinitializingMissingWal => "reinitializing due to missing WAL".to_owned(),
        Decision::Leader => format!("no action. I am ({me}), the leader with the lock"),
        Decision::CatchingUp(name) => {
            format!("holding the leader lock and catching up from {name} before the promotion")
        }
        Decision::RecoveryTargetPending(target) => {
            format!("waiting for the operator: recovery to {target} has not ended")
        }
        Decision::DemotingFor(action) => format!("{action}: demoting myself"),
        Decision::Replica(leader) => format!("no action. I am ({me}), a secondary, and following a leader ({leader})"),
        Decision::CopyingSlots(names) => {
            let names: Vec<String> = names.iter().map(|name| format!("'{name}'")).collect();
            format!("Copying logical slots [{}] from the primary", names.join(", "))
        }
        Decision::StandbyLeader => format!("no action. I am ({me}), the standby leader with the lock"),
        Decision::StandbyReplica(leader) => {
            format!("no action. I am ({me}), a secondary, and following a standby leader ({leader})")
        }
        Decision::PausedNoUpstream => format!("no action. I am ({me})"),
        // The other rules have a fixed sentence, or log their reason in a separate line.
        _ => String::new(),
    }
}

/// The texts of a leader whose server is not fit to lead.
fn of_unfit_primary(rule: &Decision) -> Option<&'static str> {
    Some(match rule {
        Decision::WalStalled => "keeping the leader lock although PostgreSQL flushes no WAL",
        Decision::DemotedWalStalled => "demoting self because PostgreSQL flushes no WAL",
        Decision::PromotionTimedOut => "demoting self because WAL replay has stalled during the promotion",
        Decision::DemotedMute => "demoting self because PostgreSQL has not answered for longer than ttl",
        Decision::ResignedWithoutProgress => "giving up the leader lock because PostgreSQL cannot run as the leader",
        Decision::LockKept => "keeping the leader lock because PostgreSQL may accept writes",
        Decision::DemotedDiskFull => "demoting self because the disk is full",
        _ => return None,
    })
}

/// Sentences without parameters.
fn fixed(rule: &Decision) -> Option<&'static str> {
    Some(match rule {
        Decision::StoreSilent => "DCS is not accessible",
        Decision::FailsafeLeader => {
            "continue to run as a leader because failsafe mode is enabled and all members are accessible"
        }
        Decision::DemotedOffline => "demoted self because DCS is not accessible and I was a leader",
        Decision::ServerSilent => "Error communicating with PostgreSQL. Will try again later",
        Decision::Bug => "Unexpected exception raised, please report it as a BUG",
        Decision::LostLeaderBeforePromote => "lost leader before promote",
        Decision::CrashRecoveryTimedOut => "terminated crash recovery because of startup timeout",
        Decision::LostLeaderWhileStarting => "stopped PostgreSQL while starting up because leader key was lost",
        Decision::StartTimedOut => "stopped PostgreSQL because of startup timeout",
        Decision::StartTimedOutAlone => {
            "primary start has timed out, but continuing to wait because failover is not possible"
        }
        Decision::AwaitingNewLeader => "waiting for a new leader after demotion",
        Decision::StartingAfterDemotion => "starting after demotion",
        Decision::Bootstrapping => "trying to bootstrap a new cluster",
        Decision::BootstrappingStandbyLeader => "trying to bootstrap a new standby leader",
        Decision::InitializeLost => "failed to acquire initialize lock",
        Decision::CloningWithoutLeader => "trying to bootstrap (without leader)",
        Decision::WaitingForLeader => "waiting for leader to bootstrap",
        Decision::WaitingForStandbyLeader => "waiting for standby_leader to bootstrap",
        Decision::WaitingForEndOfRecovery => "waiting for end of recovery after bootstrap",
        Decision::PostBootstrap => "running post_bootstrap",
        Decision::Initialized => "initialized a new cluster",
        Decision::PausedWithoutData => "running with empty data directory",
        Decision::InvalidSystemId => {
            "data dir for the cluster is not empty, but system ID is invalid; consider doing reinitialize"
        }
        Decision::ReleasedSystemIdMismatch => "released leader key voluntarily due to the system ID mismatch",
        Decision::PausedReleasedNotRunning => "removed leader lock because postgres is not running",
        Decision::PausedNotRunning => "postgres is not running",
        Decision::ReleasedAfterFailedStart => "removed leader key after trying and failing to start postgres",
        Decision::FailedStart => "failed to start postgres",
        Decision::FailedOverAfterCrash => "stopped PostgreSQL to fail over after a crash",
        Decision::StartingPrimary => "starting primary after failure",
        Decision::CrashRecovery => "doing crash recovery in a single user mode",
        Decision::StartingReadOnly => "starting as readonly because i had the session lock",
        Decision::StartingSecondary => "starting as a secondary",
        Decision::StartingStandbyLeader => "starting as a standby leader because i had the session lock",
        Decision::StartingBehindRemote => "trying to follow a remote member because standby cluster is unhealthy",
        Decision::ReinitializingDiverged => "reinitializing due to diverged timelines",
        Decision::RemovingData => "removing data directory after failed rewind",
        Decision::AwaitingMembers => "waiting for other members before taking the leader lock",
        Decision::AcquiredLock => "acquired session lock as a leader",
        Decision::Promoted => "promoted self to leader by acquiring session lock",
        Decision::AcquiredStandbyLock => "promoted self to a standby leader by acquiring session lock",
        Decision::LostRaceDemoted => "demoted self after trying and failing to obtain lock",
        Decision::LostRaceFollowing => "following new leader after trying and failing to obtain lock",
        Decision::NotAllowedDemoted => "demoting self because I am not allowed to become primary",
        Decision::NotAllowedFollowing => "following a different leader because I am not allowed to promote",
        Decision::NotHealthiestDemoted => "demoting self because i am not the healthiest node",
        Decision::NotHealthiestFollowing => "following a different leader because i am not the healthiest node",
        Decision::PromotedWithLock => "promoted self to leader because I had the session lock",
        Decision::BecameStandbyLeader => "promoted self to a standby leader because i had the session lock",
        Decision::DemotingCluster => "cannot be a real primary in standby cluster",
        Decision::WaitingForPromotion | Decision::PromotionUnfinished => "waiting to become primary after promote...",
        Decision::ReleasedNotPrimary => "removed leader lock because postgres is not running as primary",
        Decision::LostLockDemoted => "demoted self because failed to update leader lock in DCS",
        Decision::LostLockPaused => "continue to run as primary after failing to update leader lock in DCS",
        Decision::LostLockNotPromoting => "not promoting because failed to update leader lock in DCS",
        Decision::AwaitingVotes => "holding the leader lock and waiting for quorum votes before the promotion",
        Decision::PromotionCancelled => "Promotion cancelled because the pre-promote script failed",
        Decision::DemotedWithoutWatchdog => "Demoting self because watchdog could not be activated",
        Decision::NotPromotedWithoutWatchdog => "Not promoting self because watchdog could not be activated",
        Decision::NotPromotedAfterFailures => "Not promoting self because the previous promotions failed",
        Decision::NotPromotedDiskFull => "Not promoting self because the disk is full",
        Decision::PromotionPostponed => {
            "Postponing promotion because synchronous replication state was updated by somebody else"
        }
        Decision::DemotedWithoutLock => "demoting self because I do not have the lock and I was a leader",
        Decision::DemotedInStandbyCluster => "cannot be a real primary in a standby cluster",
        Decision::KeepsOldStandbyLeader => "continue following the old known standby leader",
        Decision::PausedPrimaryWithoutLock => "continue to run as primary without lock",
        Decision::RestartInitiated => "restart initiated",
        other => return of_unfit_primary(other),
    })
}
