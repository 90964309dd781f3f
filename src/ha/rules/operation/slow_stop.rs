//! Limits the time without a primary while its stop for an operation waits for the archiver.
//!
//! The operation cannot go on without that WAL in the archive, so it is reverted. The shutdown checkpoint is written by
//! then, and the server archives the rest after its next start.

use super::{RETRY, time_in, write};
use crate::cluster::operation::{Direction, OperationKind, RestoreStep, SwitchStep, UpgradeStep};
use crate::cluster::{Operation, StopMode};
use crate::ha::cycle::{Cycle, StageResult, Step};
use crate::ha::{Decision, Job, JobPhase, JobReport};
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_mins(1);

/// `Some`: the stop was replaced. A later stage would start a second one if the lock is lost.
pub(super) fn supervise(cycle: &mut Cycle<'_>) -> StageResult {
    let is_archiving = |job: &JobReport| matches!(job.phase, JobPhase::ShutDown { .. }) && Some(job.id) == cycle.job;
    let is_own_stop = cycle.view.server.job.as_ref().is_some_and(is_archiving) && cycle.memory.operation.owns_server();
    if !is_own_stop || cycle.facts.paused {
        return Ok(None);
    }
    let Some(operation) = cycle.cluster.operation.clone() else { return Ok(None) };
    cycle.wake_within(RETRY);
    let waited = time_in(cycle, &operation.id, "archiving");
    match reverted(&operation) {
        Some(next) if waited >= TIMEOUT => drop(write(cycle, next)?),
        None if waited >= RETRY => {
            cycle.warn("Not waiting for the archiver and the standbys any longer: stopping PostgreSQL immediately");
            match cycle.memory.demotion.mode() {
                // A demotion would replace a stop that it has not started.
                Some(mode) => cycle.memory.demotion.escalate(mode),
                None => return stop_immediately(cycle).map(Some),
            }
        }
        _ => {}
    }
    Ok(None)
}

fn stop_immediately(cycle: &mut Cycle<'_>) -> Step {
    if cycle.facts.has_lock {
        cycle.renew()?;
    }
    let job = Job::Stop { mode: StopMode::Immediate, checkpoint: false, timeout: None, role: None };
    Ok(cycle.start("stop", job)?.err().unwrap_or(Decision::JobInProgress("stop".to_owned())))
}

/// The record after a timeout. `None`: the operation does not need a complete stop any more.
fn reverted(operation: &Operation) -> Option<Operation> {
    let error = Some(format!(
        "the stop of the primary has waited {} s for archive_command or a standby; let them catch up, and try again",
        TIMEOUT.as_secs()
    ));
    let mut next = Some(operation.clone()).filter(Operation::is_running)?;
    match &mut next.kind {
        OperationKind::Upgrade(it) if it.step == UpgradeStep::Stop => {
            (it.step, it.direction) = (UpgradeStep::Revert, Direction::Reverted);
        }
        OperationKind::Switch(it) if it.step == SwitchStep::Stop => it.step = SwitchStep::Revert,
        OperationKind::Restore(it) if it.step == RestoreStep::Stop && it.needs_clean_stop() => {
            return Some(operation.cancel_restore(error));
        }
        _ => return None,
    }
    Some(Operation { error, ..next })
}
