//! For each command: the actor that executes it, its timeout, and the outcome of a timeout.

use crate::cluster::PeerStatus;
use crate::config::DynamicConfig;
use crate::ha::{Command, Outcome};
use std::time::Duration;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Route {
    Store,
    Peers,
    Server,
    Slots,
    Sync,
    Callbacks,
    Watchdog,
    Membership,
}

/// The peer timeout, plus a margin for passing through two actors.
const PEER_TIMEOUT: Duration = Duration::from_millis(2_200);
/// Two attempts of a failsafe call, plus a margin.
pub(super) const FAILSAFE_TIMEOUT: Duration = Duration::from_millis(4_200);
/// A short step on the server: one statement (3 s to connect, 2 s to run) or a few files.
const STEP_TIMEOUT: Duration = Duration::from_secs(6);
/// A step that needs several connections or runs a binary.
const LONG_STEP_TIMEOUT: Duration = Duration::from_secs(12);
/// Opening or closing a kernel device.
const DEVICE_TIMEOUT: Duration = Duration::from_secs(3);
/// A command that is only queued.
const NOTICE_TIMEOUT: Duration = Duration::from_secs(2);

/// The actor that owns the resource that the command uses.
pub(super) fn route(command: &Command) -> Route {
    match command {
        Command::ReloadCluster
        | Command::TouchMember(_)
        | Command::AcquireLeader
        | Command::RenewLeader
        | Command::WriteStatus(_)
        | Command::ReleaseLeader { .. }
        | Command::Initialize { .. }
        | Command::CancelInitialize
        | Command::WriteConfig { .. }
        | Command::WriteFailover { .. }
        | Command::WriteHistory(_)
        | Command::WriteFailsafe(_)
        | Command::WriteSync(_)
        | Command::WriteTimeline(_)
        | Command::WriteOperation(_)
        | Command::WriteMembership(_)
        | Command::DeleteSync(_) => Route::Store,
        Command::PollPeers(_)
        | Command::PollPeersAndLost { .. }
        | Command::CallFailsafe { .. }
        | Command::ResolvePeers(_)
        | Command::WakePeer(_)
        | Command::AnnounceLeader(_)
        | Command::ReadOperation { .. } => Route::Peers,
        Command::StartJob(_)
        | Command::CancelJob
        | Command::SetRole(_)
        | Command::CheckRecovery { .. }
        | Command::ReloadRecovery { .. }
        | Command::Detach
        | Command::ReadIdentity
        | Command::QueryPendingRestart
        | Command::SaveUpgrade(_)
        | Command::ReadSavedUpgrade
        | Command::LimitArchive(_)
        | Command::QuerySender(_)
        | Command::CheckpointAfterPromote
        | Command::ResumeReplay
        | Command::EndRecoveryConflicts
        | Command::EndStalledSenders(_)
        | Command::EndOtherSenders(_)
        | Command::EnforceFeedback(_)
        | Command::SetSlotSafety(_)
        | Command::QueryOwnTimeline
        | Command::QueryLeader(_)
        | Command::ProbeServer(_)
        | Command::AwaitConnection(_)
        | Command::ProbeWal { .. }
        | Command::QueryCheckpointEnd { .. }
        | Command::CheckOwnWal { .. }
        | Command::CheckOwnCommits { .. }
        | Command::ReadHistory(_)
        | Command::RunTask(_)
        | Command::RunRestoreTask(_)
        | Command::SaveRestore(_)
        | Command::ReadSavedRestore
        | Command::PausePools
        | Command::QueryArchiving => Route::Server,
        Command::RunHostTask(_) => Route::Membership,
        Command::SyncSlots(_) => Route::Slots,
        Command::SetSyncNames(_) | Command::ProduceWal | Command::QueryOwnStatus => Route::Sync,
        Command::Callback { .. } => Route::Callbacks,
        Command::WatchdogActivate | Command::WatchdogDisable => Route::Watchdog,
    }
}

/// The timeout of a command. DCS reads and lock operations get the full `retry_timeout`; other writes get one attempt.
pub(super) fn time_limit(command: &Command, global: &DynamicConfig) -> Duration {
    match command {
        Command::ReloadCluster
        | Command::AcquireLeader
        | Command::RenewLeader
        | Command::ReleaseLeader { .. }
        | Command::Initialize { .. } => global.retry_timeout,
        Command::TouchMember(_)
        | Command::WriteStatus(_)
        | Command::CancelInitialize
        | Command::WriteConfig { .. }
        | Command::WriteFailover { .. }
        | Command::WriteHistory(_)
        | Command::WriteFailsafe(_)
        | Command::WriteSync(_)
        | Command::WriteTimeline(_)
        | Command::WriteOperation(_)
        | Command::WriteMembership(_)
        | Command::DeleteSync(_) => one_try(global),
        Command::PollPeers(_) | Command::PollPeersAndLost { .. } | Command::ReadOperation { .. } => PEER_TIMEOUT,
        Command::CallFailsafe { .. } => FAILSAFE_TIMEOUT,
        Command::QueryLeader(_)
        | Command::QueryCheckpointEnd { .. }
        | Command::CheckOwnWal { .. }
        | Command::CheckOwnCommits { .. } => LONG_STEP_TIMEOUT,
        Command::StartJob(_)
        | Command::CancelJob
        | Command::SetRole(_)
        | Command::CheckRecovery { .. }
        | Command::ReloadRecovery { .. }
        | Command::Detach
        | Command::ReadIdentity
        | Command::QueryPendingRestart
        | Command::SaveUpgrade(_)
        | Command::ReadSavedUpgrade
        | Command::LimitArchive(_)
        | Command::QuerySender(_)
        | Command::CheckpointAfterPromote
        | Command::ResumeReplay
        | Command::EndRecoveryConflicts
        | Command::EndStalledSenders(_)
        | Command::EndOtherSenders(_)
        | Command::EnforceFeedback(_)
        | Command::SetSlotSafety(_)
        | Command::QueryOwnTimeline
        | Command::ProbeServer(_)
        | Command::AwaitConnection(_)
        | Command::ProbeWal { .. }
        | Command::ReadHistory(_)
        | Command::RunTask(_)
        | Command::RunRestoreTask(_)
        | Command::SaveRestore(_)
        | Command::ReadSavedRestore
        | Command::QueryArchiving
        | Command::PausePools
        | Command::SyncSlots(_)
        | Command::SetSyncNames(_)
        | Command::QueryOwnStatus
        | Command::ProduceWal => STEP_TIMEOUT,
        Command::WatchdogActivate | Command::WatchdogDisable => DEVICE_TIMEOUT,
        Command::Callback { .. }
        | Command::ResolvePeers(_)
        | Command::WakePeer(_)
        | Command::AnnounceLeader(_)
        | Command::RunHostTask(_) => NOTICE_TIMEOUT,
    }
}

/// The timeout of a DCS write that is attempted once.
pub(super) fn one_try(global: &DynamicConfig) -> Duration {
    (global.retry_timeout / 3).max(Duration::from_secs(1))
}

/// The outcome of a command that timed out. A DCS write may still have been applied.
pub(super) fn timeout_outcome(command: &Command) -> Outcome {
    match command {
        Command::ReloadCluster => Outcome::Unreachable("the DCS request timed out".to_owned()),
        Command::PollPeers(asked) => {
            Outcome::Peers(asked.iter().map(|(name, _)| PeerStatus::unreachable(name)).collect())
        }
        Command::PollPeersAndLost { members, lost } => {
            Outcome::Peers(members.iter().chain([lost]).map(|(name, _)| PeerStatus::unreachable(name)).collect())
        }
        Command::SetSyncNames(_) => Outcome::Unknown("PostgreSQL did not respond in time".to_owned()),
        _ if route(command) == Route::Store => Outcome::Unknown("the DCS request timed out".to_owned()),
        _ => Outcome::Failed("timed out".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::reports::FailsafeCall;

    #[test]
    fn calls_in_fail_safe_mode_have_their_time_whatever_retry_timeout_is() {
        let text = || "a".to_owned();
        let call = FailsafeCall { name: text(), conn_url: text(), api_url: text(), slots: None, ttl: None };
        let command = Command::CallFailsafe { call: Box::new(call), ttl: Duration::from_secs(30), members: Vec::new() };
        for seconds in [3, 10, 100] {
            let global = DynamicConfig { retry_timeout: Duration::from_secs(seconds), ..DynamicConfig::default() };
            assert_eq!(time_limit(&command, &global), Duration::from_millis(4_200));
            assert_eq!(time_limit(&Command::ReleaseLeader { optime: None }, &global), global.retry_timeout);
            assert_eq!(time_limit(&Command::ReloadCluster, &global), global.retry_timeout);
        }
    }
}
