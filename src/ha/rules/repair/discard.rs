//! The only way to delete, move or rewind data. Each job has a [`Reason`], and starts only if this cycle shows that the
//! reason holds. The tasks of upgrades and restores need a step of the stored operation that calls for them.
//! `ha::invariant` checks both again, from the recorded view alone.

use super::last_copy::Accepted;
use crate::cluster::operation::{RestoreReport, RestoreTask, TaskState, UpgradeTask};
use crate::cluster::{Fork, Unfinished, Upstream};
use crate::ha::call::{self, Failure};
use crate::ha::cycle::{Cycle, EarlyExit};
use crate::ha::invariant::{self, Invariant, Violation};
use crate::ha::memory::RewindState;
use crate::ha::{Command, Decision, Job, JobId};

/// Where a new copy comes from, and whom it follows.
pub struct NewCopy {
    pub source: Option<Box<Upstream>>,
    pub upstream: Option<Box<Upstream>>,
    pub basebackup_only: bool,
}

/// Why the data may go, and what replaces it.
pub enum Reason {
    /// The operator has run `patronictl reinit`.
    Requested(NewCopy),
    /// `last_copy` has accepted the loss of the WAL that the leader lacks, possibly in an earlier cycle.
    Rewind(Box<Upstream>),
    Diverged(NewCopy),
    /// The same for WAL after the fork that a delayed standby has not replayed. Holds the leader and the upstream.
    Unreplayed(Accepted, Fork, Box<Upstream>, Option<Box<Upstream>>),
    /// After such a rewind, and only if the settings allow it.
    RewindFailed,
    /// The leader has all of the data, but no longer the WAL that this member needs.
    MissingWal(Accepted, NewCopy),
    /// The same, and the data stays until the copy is complete.
    MissingWalBeside(Accepted, Box<Upstream>, Option<Box<Upstream>>),
    /// The creation of the data directory was interrupted.
    Unfinished(Unfinished),
    FailedBootstrap,
    /// An upgrade or a restore has replaced the cluster's data, and a primary with the new data has just responded.
    Replaced(NewCopy),
    /// The record of such an operation is gone, so the data is only moved aside.
    MissedOperation,
}

impl Reason {
    /// What only the rules know. The invariant checks the rest.
    fn holds(&self, cycle: &Cycle<'_>) -> bool {
        match self {
            Self::Rewind(_) => cycle.memory.rewind.state() == RewindState::Need,
            Self::Diverged(_) => matches!(cycle.memory.rewind.state(), RewindState::Need | RewindState::Twin),
            Self::RewindFailed => cycle.memory.repair.is_removal_due(),
            Self::Unfinished(state) => cycle.view.server.facts.unfinished == Some(*state),
            Self::Requested(_) | Self::Replaced(_) | Self::MissedOperation | Self::Unreplayed(..) => {
                !cycle.facts.has_lock
            }
            Self::MissingWal(..) | Self::MissingWalBeside(..) | Self::FailedBootstrap => true,
        }
    }

    /// Whether the agent brings the data to the present without a request.
    fn is_repair(&self) -> bool {
        matches!(self, Self::Rewind(_) | Self::Diverged(_) | Self::MissingWal(..) | Self::MissingWalBeside(..))
    }

    fn into_job(self) -> Job {
        match self {
            Self::Unreplayed(_, fork, source, upstream) => Job::Redirect { source, fork, upstream },
            Self::Rewind(upstream) => Job::Rewind { upstream },
            Self::Requested(copy) | Self::Diverged(copy) | Self::MissingWal(_, copy) | Self::Replaced(copy) => {
                Job::Reinitialize {
                    source: copy.source,
                    upstream: copy.upstream,
                    basebackup_only: copy.basebackup_only,
                }
            }
            Self::MissingWalBeside(_, source, upstream) => Job::CopyBeside { source, upstream },
            Self::RewindFailed | Self::Unfinished(Unfinished::NeverStarted) => Job::RemoveData,
            // Clients may have written to it.
            Self::Unfinished(Unfinished::Started) | Self::FailedBootstrap | Self::MissedOperation => Job::MoveDataAside,
        }
    }
}

/// Starts the job, which the log calls `action`. The inner `Err` means that it could not be started.
pub fn start(cycle: &mut Cycle<'_>, action: &str, reason: Reason) -> Result<Result<JobId, Decision>, EarlyExit> {
    if !reason.holds(cycle) {
        let detail = format!("{action} without its reason");
        return Err(EarlyExit::Refused(Violation { invariant: Invariant::KeepsData, detail }));
    }
    let ends_delay = cycle.view.me.is_delayed && reason.is_repair();
    let started = cycle.start(action, reason.into_job())?;
    if ends_delay && started.is_ok() && cycle.memory.delay.lose(cycle.view.now) {
        cycle.warn(
            "The delay of this standby has ended: the repair brings its data to the present. It cannot undo earlier \
             mistakes any more, so use a backup for those",
        );
    }
    Ok(started)
}

fn require(cycle: &Cycle<'_>, task: &Command) -> Result<(), EarlyExit> {
    invariant::forbids_task(cycle.view, task).map_or(Ok(()), |violation| Err(EarlyExit::Refused(violation)))
}

pub fn run_upgrade_task(cycle: &mut Cycle<'_>, task: UpgradeTask) -> Result<Result<TaskState, Failure>, EarlyExit> {
    require(cycle, &Command::RunTask(Box::new(task.clone())))?;
    cycle.ask(call::run_task(task))
}

/// Also returns what the task is doing.
pub fn run_restore_task(
    cycle: &mut Cycle<'_>,
    task: RestoreTask,
) -> Result<Result<(TaskState<RestoreReport>, String), Failure>, EarlyExit> {
    require(cycle, &Command::RunRestoreTask(Box::new(task.clone())))?;
    cycle.ask(call::run_restore_task(task))
}
