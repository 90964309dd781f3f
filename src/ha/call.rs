//! Pairs each [`Command`] whose outcome a rule reads with the type of its result.

use super::{Command, Job, JobId, Outcome};
use crate::cluster::membership::Membership;
use crate::cluster::operation::{RestoreReport, RestoreTask, TaskState, UpgradeTask};
use crate::cluster::{
    ArchiveAccess, Cluster, History, MemberData, NodeStatus, Operation, PeerStatus, PendingRestart, Revision,
    SenderWal, SlotPlan, SlotReport, Status, SyncNames, SyncState, TimelineStart, TimelineState, Upstream,
};
use crate::reports::FailsafeCall;
use crate::reports::host::HostTask;
use crate::types::{Lsn, SystemId, Timeline};
use serde_json::{Map, Value};
use std::sync::Arc;
use std::time::Duration;

/// Why a command has no result.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Failure {
    /// Another member wrote the key first or holds it, or another job is running.
    #[error("Conflict")]
    Conflict,
    /// The command had no effect.
    #[error("{0}")]
    Unreachable(String),
    /// The request timed out. The command may have taken effect, and a query proves nothing.
    #[error("{0}")]
    Unknown(String),
    #[error("{0}")]
    Failed(String),
}

impl Failure {
    fn of(outcome: &Outcome) -> Self {
        match outcome {
            Outcome::Conflict => Self::Conflict,
            Outcome::Unreachable(text) => Self::Unreachable(text.clone()),
            Outcome::Unknown(text) => Self::Unknown(text.clone()),
            Outcome::Failed(text) => Self::Failed(text.clone()),
            other => Self::Failed(format!("{other:?}")),
        }
    }

    /// Whether the command was neither confirmed nor refused.
    pub fn is_unconfirmed(&self) -> bool {
        matches!(self, Self::Unreachable(_) | Self::Unknown(_))
    }
}

/// A command whose result has the type `T`.
pub(super) struct Call<T> {
    command: Command,
    read: fn(&Outcome) -> Result<T, Failure>,
}

/// Calls that run in parallel. Their results have the same shape: one, an optional one, a list or a pair.
pub(super) trait Batch {
    type Results;
    fn commands(&self) -> Vec<&Command>;
    fn read(&self, outcomes: &mut dyn Iterator<Item = &Outcome>) -> Self::Results;
}

impl<T> Batch for Call<T> {
    type Results = Result<T, Failure>;
    fn commands(&self) -> Vec<&Command> {
        vec![&self.command]
    }
    fn read(&self, outcomes: &mut dyn Iterator<Item = &Outcome>) -> Self::Results {
        outcomes.next().map_or_else(|| Err(Failure::Unknown("no outcome".to_owned())), self.read)
    }
}

impl<B: Batch> Batch for Option<B> {
    type Results = Option<B::Results>;
    fn commands(&self) -> Vec<&Command> {
        self.iter().flat_map(B::commands).collect()
    }
    fn read(&self, outcomes: &mut dyn Iterator<Item = &Outcome>) -> Self::Results {
        self.as_ref().map(|call| call.read(outcomes))
    }
}

impl<B: Batch> Batch for Vec<B> {
    type Results = Vec<B::Results>;
    fn commands(&self) -> Vec<&Command> {
        self.iter().flat_map(B::commands).collect()
    }
    fn read(&self, outcomes: &mut dyn Iterator<Item = &Outcome>) -> Self::Results {
        self.iter().map(|call| call.read(outcomes)).collect()
    }
}

impl<A: Batch, B: Batch> Batch for (A, B) {
    type Results = (A::Results, B::Results);
    fn commands(&self) -> Vec<&Command> {
        [self.0.commands(), self.1.commands()].concat()
    }
    fn read(&self, outcomes: &mut dyn Iterator<Item = &Outcome>) -> Self::Results {
        (self.0.read(outcomes), self.1.read(outcomes))
    }
}

/// How the wanted recovery settings differ from the current ones.
#[derive(Clone, Copy)]
pub(super) struct RecoveryCheck {
    pub change: bool,
    pub restart: bool,
}

/// Each row has a function, its result type, its command, the outcome that means success, and the result.
macro_rules! calls {
    ($($name:ident($($argument:ident: $type:ty),*) -> $result:ty = $command:expr, $success:pat => $value:expr;)*) => {$(
        pub(super) fn $name($($argument: $type),*) -> Call<$result> {
            let read = |outcome: &Outcome| match outcome.clone() {
                $success => Ok($value),
                _ => Err(Failure::of(outcome)),
            };
            Call { command: $command, read }
        }
    )*};
}

use {Command as C, Outcome as O};
calls! {
    // These keep their outcome, from which the rules and the fence derive the same right to lead.
    acquire_leader() -> Outcome = C::AcquireLeader, it @ (O::Leased { .. } | O::Cluster(_)) => it;
    renew_leader() -> Outcome = C::RenewLeader, it @ (O::Leased { .. } | O::Cluster(_)) => it;
    call_failsafe(call: Box<FailsafeCall>, ttl: Duration, members: Vec<(String, String)>) -> Outcome
        = C::CallFailsafe { call, ttl, members }, it @ O::Failsafe { .. } => it;

    release_leader(optime: Option<Lsn>) -> () = C::ReleaseLeader { optime }, O::Ok => ();
    touch_member(data: Box<MemberData>) -> () = C::TouchMember(data), O::Ok => ();
    reload_cluster() -> Arc<Cluster> = C::ReloadCluster, O::Cluster(it) => it;
    initialize(system_id: Option<SystemId>, create_only: bool) -> ()
        = C::Initialize { system_id, create_only }, O::Ok => ();
    cancel_initialize() -> () = C::CancelInitialize, O::Ok => ();
    write_config(data: Map<String, Value>, expect: Option<Revision>) -> ()
        = C::WriteConfig { data, expect }, O::Ok => ();
    write_status(status: Status) -> () = C::WriteStatus(status), O::Ok => ();
    write_history(history: History) -> () = C::WriteHistory(history), O::Ok => ();
    write_sync(state: SyncState) -> Revision = C::WriteSync(state), O::Written(it) => it;
    delete_sync(revision: Revision) -> () = C::DeleteSync(revision), O::Ok => ();
    write_timeline(state: TimelineState) -> Revision = C::WriteTimeline(state.into()), O::Written(it) => it;
    write_operation(record: Operation) -> Revision = C::WriteOperation(record.into()), O::Written(it) => it;
    write_membership(record: Box<Membership>) -> Revision = C::WriteMembership(record), O::Written(it) => it;

    poll_peers(members: Vec<(String, String)>) -> Vec<PeerStatus> = C::PollPeers(members), O::Peers(it) => it;
    poll_peers_and_lost(lost: (String, String), members: Vec<(String, String)>) -> Vec<PeerStatus>
        = C::PollPeersAndLost { members, lost }, O::Peers(it) => it;
    read_operation(id: String, api_urls: Vec<String>) -> Box<Operation>
        = C::ReadOperation { id, api_urls }, O::Operation(it) => it;
    // `None`: the leader is still in recovery.
    query_leader(server: Upstream) -> Option<SenderWal> = C::QueryLeader(server.into()),
        O::LeaderPoint { read_write, timeline, lsn, history }
            => read_write.then_some(SenderWal { timeline, lsn, history });
    query_sender(server: Upstream) -> SenderWal = C::QuerySender(server.into()), O::SenderWal(it) => it;
    is_writable(server: Upstream) -> bool = C::ProbeServer(server.into()), O::Writable(it) => it;
    await_connection(server: Upstream) -> () = C::AwaitConnection(server.into()), O::Ok => ();
    is_wal_removed(server: Upstream, from: Lsn) -> bool
        = C::ProbeWal { upstream: server.into(), from }, O::WalRemoved(it) => it;

    start_job(job: Job) -> JobId = C::StartJob(job), O::JobStarted(it) => it;
    run_task(task: UpgradeTask) -> TaskState = C::RunTask(task.into()), O::Task(it) => it;
    run_restore_task(task: RestoreTask) -> (TaskState<RestoreReport>, String)
        = C::RunRestoreTask(task.into()), O::RestoreTask { state, activity } => (state, activity);
    run_host_task(task: HostTask) -> TaskState<Option<Membership>> = C::RunHostTask(task.into()), O::HostTask(it) => it;
    save_upgrade(record: Operation) -> () = C::SaveUpgrade(record.into()), O::Ok => ();
    read_saved_upgrade() -> Box<Operation> = C::ReadSavedUpgrade, O::Operation(it) => it;
    save_restore(record: Operation) -> () = C::SaveRestore(record.into()), O::Ok => ();
    read_saved_restore() -> Box<Operation> = C::ReadSavedRestore, O::Operation(it) => it;
    check_recovery(upstream: Option<Box<Upstream>>) -> RecoveryCheck
        = C::CheckRecovery { upstream }, O::RecoveryCheck { change, restart } => RecoveryCheck { change, restart };
    query_pending_restart() -> PendingRestart = C::QueryPendingRestart, O::PendingRestart(it) => it;
    query_own_status() -> Box<NodeStatus> = C::QueryOwnStatus, O::Status(it) => it;
    query_own_timeline() -> Timeline = C::QueryOwnTimeline, O::Timeline(it) => it;
    query_archiving() -> bool = C::QueryArchiving, O::Archiving(it) => it;
    query_checkpoint_end(timeline: Timeline, lsn: Lsn) -> Lsn
        = C::QueryCheckpointEnd { timeline, lsn }, O::Lsn(it) => it;
    may_have_commits_after(timeline: Timeline, lsn: Lsn) -> bool = C::CheckOwnCommits { timeline, lsn }, O::WalReaches(it) => it;
    own_wal_reaches(timeline: Timeline, lsn: Lsn) -> bool = C::CheckOwnWal { timeline, lsn }, O::WalReaches(it) => it;
    read_history(timeline: Timeline) -> History = C::ReadHistory(timeline), O::History(it) => it;
    read_identity() -> Option<TimelineStart> = C::ReadIdentity, O::Identity(it) => it;
    detach() -> () = C::Detach, O::Ok => ();
    limit_archive(access: ArchiveAccess) -> () = C::LimitArchive(access), O::Ok => ();
    sync_slots(plan: SlotPlan) -> SlotReport = C::SyncSlots(plan), O::Slots(it) => it;
    set_sync_names(names: SyncNames) -> Box<NodeStatus> = C::SetSyncNames(names), O::Status(it) => it;
    pause_pools() -> () = C::PausePools, O::Ok => ();
    watchdog_activate() -> () = C::WatchdogActivate, O::Ok => ();
}
