//! A major upgrade. docs/internals/stored-operations.md describes its steps.
//!
//! Only a compare-and-swap of the record leads to `Start` or to `Revert`, so the cluster takes exactly one of the two
//! ways. While a member's files may be moved or are of the wrong version, this stage ends each of its cycles.

mod backlog;
mod check;
mod downtime;
mod join;
mod revert;

use super::{RETRY, keep_lock, time_in};
use crate::cluster::Operation;
use crate::cluster::operation::{
    Direction, MemberProgress, OperationKind, OperationState, TaskReport, TaskState, Upgrade, UpgradeStep, UpgradeTask,
    UpgradeWork, abridged,
};
use crate::config::settings::SynchronousMode;
use crate::ha::cycle::{Cycle, EarlyExit, StageResult};
use crate::ha::memory::{ServerClaim, StartEvent};
use crate::ha::rules::repair::discard;
use crate::ha::rules::replicate::sync;
use crate::ha::rules::start::primary::{self, Start};
use crate::ha::{Cause, Decision, Job};
use std::time::Duration;

/// How long a primary that has just started waits for its standbys.
const FOLLOW_TIMEOUT: Duration = Duration::from_secs(30);
/// Messages that the record keeps for each member.
const MAX_MESSAGES: usize = 20;

/// The record as this cycle has read it.
#[derive(Clone, Copy)]
struct Record<'r> {
    operation: &'r Operation,
    upgrade: &'r Upgrade,
    /// This member's progress.
    own: MemberProgress,
    /// The time since this member first saw the step.
    elapsed: Duration,
}

pub(super) fn advance(cycle: &mut Cycle<'_>, operation: &Operation, upgrade: &Upgrade) -> StageResult {
    let own = upgrade.progress_of(cycle.me());
    let elapsed = time_in(cycle, &operation.id, &format!("{:?}", upgrade.step));
    let record = Record { operation, upgrade, own: own.unwrap_or_default(), elapsed };
    let suspends_failover = upgrade.step.has_no_primary() && upgrade.step != UpgradeStep::Stop;
    if own.is_none() && !cycle.facts.paused && join::enrol(cycle, record)? {
        return hold(cycle, record);
    }
    if own.is_none() || cycle.facts.paused {
        let is_left_out = own.is_none() && cycle.facts.has_lock;
        let is_suspended = suspends_failover && !is_left_out;
        let is_unsettled = own.is_some() && join::is_unsettled(cycle, record);
        let waits = is_suspended || is_unsettled;
        return if waits { hold(cycle, record) } else { Ok(None) };
    }
    if upgrade.gives_up_rollback && revert::give_up_late(cycle, record)? {
        return hold(cycle, record);
    }
    match upgrade.step {
        UpgradeStep::Check => check::rule(cycle, record).map(|()| None),
        UpgradeStep::Stop => downtime::stop(cycle, record),
        UpgradeStep::PgUpgrade | UpgradeStep::Relink | UpgradeStep::Start => downtime::rule(cycle, record),
        UpgradeStep::Follow | UpgradeStep::Finalize | UpgradeStep::Wait | UpgradeStep::Finish => {
            join::rule(cycle, record)
        }
        UpgradeStep::Revert if join::lacks_identity(cycle, record) => join::await_identity(cycle, record),
        UpgradeStep::Revert => revert::rule(cycle, record),
        UpgradeStep::Rollback => revert::rollback(cycle, record),
    }
}

impl Record<'_> {
    fn is_leader(&self, cycle: &Cycle<'_>) -> bool {
        self.upgrade.leader == cycle.me()
    }

    fn is_kept(&self, name: &str) -> bool {
        self.upgrade.kept.as_deref() == Some(name)
    }

    /// Writes the record with this change. Returns whether that succeeded.
    fn write(&self, cycle: &mut Cycle<'_>, change: impl FnOnce(&mut Upgrade)) -> Result<bool, EarlyExit> {
        self.write_with(cycle, self.operation.error.clone(), change)
    }

    fn write_with(
        &self,
        cycle: &mut Cycle<'_>,
        error: Option<String>,
        change: impl FnOnce(&mut Upgrade),
    ) -> Result<bool, EarlyExit> {
        let mut next = self.upgrade.clone();
        change(&mut next);
        super::write(cycle, Operation { error, kind: OperationKind::Upgrade(Box::new(next)), ..self.operation.clone() })
    }

    /// Writes this member's progress.
    fn report(&self, cycle: &mut Cycle<'_>, progress: MemberProgress) -> Result<bool, EarlyExit> {
        let me = cycle.me();
        self.write(cycle, |next| note(next, me, progress, &[]))
    }

    fn revert(&self, cycle: &mut Cycle<'_>, error: String) -> Result<(), EarlyExit> {
        let back = |next: &mut Upgrade| (next.step, next.direction) = (UpgradeStep::Revert, Direction::Reverted);
        self.write_with(cycle, Some(error), back).map(drop)
    }

    /// Ends the operation once all members have finished. One whose agent is down does its part when it returns.
    fn end_if_finished(&self, cycle: &mut Cycle<'_>) -> Result<(), EarlyExit> {
        let has_waited = self.elapsed >= cycle.view.global.regular_ttl();
        let is_gone = |name: &str| has_waited && cycle.cluster.member(name).is_none();
        let mut members = self.upgrade.members.iter();
        if self.operation.is_running()
            && members.all(|(name, it)| it.progress == MemberProgress::Finished || is_gone(name))
        {
            let state = match self.upgrade.direction {
                Direction::Aborted => OperationState::Aborted,
                Direction::Reverted if self.operation.error.is_some() => OperationState::Failed,
                _ => OperationState::Done,
            };
            super::write(cycle, Operation { state, ..self.operation.clone() })?;
        }
        Ok(())
    }

    /// Runs local work. `None` until it has ended.
    fn run(&self, cycle: &mut Cycle<'_>, work: UpgradeWork) -> Result<Option<Result<TaskReport, String>>, EarlyExit> {
        let task = UpgradeTask { id: self.operation.id.clone(), from: self.upgrade.from, to: self.upgrade.to, work };
        Ok(match discard::run_upgrade_task(cycle, task)? {
            Ok(TaskState::Done(report)) => Some(Ok(*report)),
            Ok(TaskState::Failed(error)) => Some(Err(error)),
            Ok(TaskState::Running) => None,
            _ => {
                cycle.wake_within(RETRY);
                None
            }
        })
    }

    /// Like [`Self::run`], and publishes what the work is doing.
    fn run_showing(
        &self,
        cycle: &mut Cycle<'_>,
        work: UpgradeWork,
    ) -> Result<Option<Result<TaskReport, String>>, EarlyExit> {
        let result = self.run(cycle, work)?;
        let (me, activity) = (cycle.me(), abridged(&cycle.view.server.task_activity));
        if result.is_none() && self.upgrade.members.get(me).is_some_and(|own| own.activity != activity) {
            self.write(cycle, |next| {
                next.members.get_mut(me).into_iter().for_each(|own| own.activity.clone_from(&activity))
            })?;
        }
        Ok(result)
    }

    /// Runs local work that must succeed, and returns whether it has. A failure is noted in the record and retried.
    fn complete(&self, cycle: &mut Cycle<'_>, work: UpgradeWork) -> Result<bool, EarlyExit> {
        Ok(self.insist(cycle, work)?.is_some())
    }

    /// Like [`Self::complete`], with the report.
    fn insist(&self, cycle: &mut Cycle<'_>, work: UpgradeWork) -> Result<Option<TaskReport>, EarlyExit> {
        let result = self.run(cycle, work)?;
        let me = cycle.me();
        if let Some(Err(error)) = &result {
            let is_known = self.upgrade.members.get(me).is_some_and(|it| it.warnings.contains(&abridged(error)));
            if !is_known {
                self.write(cycle, |next| note(next, me, self.own, std::slice::from_ref(error)))?;
            }
        }
        Ok(result.and_then(Result::ok))
    }
}

/// Sets a member's progress and adds warnings.
fn note(upgrade: &mut Upgrade, name: &str, progress: MemberProgress, warnings: &[String]) {
    let Some(participant) = upgrade.members.get_mut(name) else { return };
    participant.progress = progress;
    participant.activity.clear();
    participant.warnings.extend(warnings.iter().map(|text| abridged(text)));
    participant.warnings.drain(..participant.warnings.len().saturating_sub(MAX_MESSAGES));
}

/// Ends the cycle without the normal rules. The lock is renewed, and a primary without it is demoted normally.
fn hold(cycle: &mut Cycle<'_>, record: Record<'_>) -> StageResult {
    Ok(keep_lock(cycle)?.or_else(|| Some(held(cycle, record))))
}

/// The result of a cycle in which the operation controls the server.
fn held(cycle: &mut Cycle<'_>, record: Record<'_>) -> Decision {
    let is_parked = record.is_kept(cycle.me()) && record.upgrade.direction == Direction::Forward;
    cycle.memory.operation.claim(if is_parked { ServerClaim::Parked } else { ServerClaim::Exclusive });
    if !cycle.facts.running {
        super::replacement::forget_files(cycle);
    } else if cycle.facts.is_primary && !awaits_checkpoint(cycle) {
        cycle.memory.rewind.checkpointed();
    }
    Decision::Operation(cycle.cluster.operation.as_deref().unwrap_or(record.operation).summary())
}

/// Whether the primary was promoted, and has no checkpoint on its timeline yet. `pg_rewind` needs one.
fn awaits_checkpoint(cycle: &Cycle<'_>) -> bool {
    let (Some(status), Some(control)) = (&cycle.view.status, &cycle.view.server.facts.control) else { return true };
    control.timeline != status.timeline
}

/// Starts a job that stops the server.
fn stop_server(cycle: &mut Cycle<'_>, record: Record<'_>, job: Job) -> StageResult {
    match cycle.stop_for(Cause::Operation, "stop for the upgrade", job)? {
        Ok(id) => cycle.tell_of_stop(id),
        Err(_) => cycle.wake_within(RETRY),
    }
    Ok(Some(held(cycle, record)))
}

/// Starts the stopped primary, if the lock was renewed in this cycle.
fn start_primary(cycle: &mut Cycle<'_>, record: Record<'_>) -> StageResult {
    let timeout = cycle.view.global.primary_start_timeout.max(FOLLOW_TIMEOUT);
    if let Some(lease) = cycle.lease()
        && cycle.activate_watchdog()?
        && primary::start(cycle, "starting primary", Start::Holder(lease, timeout))?.is_ok()
    {
        cycle.memory.callbacks.expect(StartEvent::Start);
    } else {
        cycle.wake_within(RETRY);
    }
    Ok(Some(held(cycle, record)))
}

/// Whether the primary still waits for standbys with this progress, or a later one, to stream.
fn awaits_standbys(cycle: &mut Cycle<'_>, record: Record<'_>, expected: &[MemberProgress]) -> bool {
    let Some(status) = &cycle.view.status else { return false };
    let streaming = status.replication.iter().filter(|row| row.state == "streaming").count();
    let others = record.upgrade.members.iter().filter(|(name, _)| *name != cycle.me());
    let awaited = others.filter(|(_, it)| expected.contains(&it.progress)).count();
    let waits = streaming < awaited && record.elapsed < FOLLOW_TIMEOUT;
    if waits {
        cycle.wake_within(super::POLL);
    }
    waits
}

/// Whether commits wait for standbys. The normal rules would end that while the standbys are still starting.
fn is_synchronous(cycle: &Cycle<'_>) -> bool {
    let needs_standby = !cycle.cluster.sync.sync_standby.is_empty() || cycle.view.global.synchronous_mode_strict;
    sync::mode(cycle) != SynchronousMode::Off && needs_standby
}
