//! This member's part of the stored operation. Each kind is a state machine over the record, the cluster and the local
//! server. It changes the record by compare-and-swap, and each of its steps can be repeated.

mod restart;
mod switch;
mod upgrade;

use crate::cluster::Operation;
use crate::cluster::operation::{OperationKind, abridged};
use crate::ha::cycle::{Cycle, Maybe, Stop, describe};
use crate::ha::memory::OperationMemory;
use crate::ha::{Command, Outcome};
use std::sync::Arc;
use std::time::Duration;

/// How often a member checks for a change that starts no cycle, such as another member's state.
const POLL: Duration = Duration::from_millis(250);
/// How soon a write with an unknown outcome, or a failed step, is tried again.
const RETRY: Duration = Duration::from_secs(1);

pub(super) fn rule(cycle: &mut Cycle<'_>) -> Maybe {
    // The later stages supervise these, and renew the lock meanwhile.
    if cycle.job.is_some() || cycle.memory.demotion.is_some() || cycle.memory.bootstrapping {
        return Ok(None);
    }
    let operation = cycle.cluster.operation.clone().filter(|operation| operation.concerns(cycle.me()));
    cycle.memory.operation.claim = None;
    if cycle.facts.paused || operation.is_none() {
        cycle.memory.operation = OperationMemory::default();
    }
    let Some(operation) = operation else { return Ok(None) };
    match &operation.kind {
        OperationKind::Restart(state) => restart::advance(cycle, &operation, state),
        OperationKind::Upgrade(state) => upgrade::advance(cycle, &operation, state),
        OperationKind::Switch(state) => switch::advance(cycle, &operation, state),
        // See `ha::membership`.
        OperationKind::Rotate(_) | OperationKind::Remove(_) | OperationKind::Unknown => Ok(None),
    }
}

/// For how long this member has seen the operation at this step.
fn time_in(cycle: &mut Cycle<'_>, operation: &Operation, step: &str) -> Duration {
    let (name, now) = (format!("{} {step}", operation.id), cycle.view.now);
    let known = cycle.memory.operation.step.take().filter(|(known, _)| *known == name);
    now.since(cycle.memory.operation.step.insert(known.unwrap_or((name, now))).1)
}

/// Compare-and-swaps the record, and returns whether that succeeded. Another cycle follows in any case.
fn write(cycle: &mut Cycle<'_>, next: Operation) -> Result<bool, Stop> {
    let next = Operation { error: next.error.as_deref().map(abridged), ..next };
    match cycle.ask(Command::WriteOperation(Box::new(next.clone())))? {
        Outcome::Written(revision) => {
            if cycle.cluster.operation.as_ref().is_none_or(|before| before.summary() != next.summary()) {
                cycle.info(format!("Operation {}", next.summary()));
            }
            Arc::make_mut(&mut cycle.cluster).operation =
                Some(Arc::new(Operation { revision: Some(revision), ..next }));
            cycle.wake_within(Duration::ZERO);
            return Ok(true);
        }
        Outcome::Conflict => cycle.wake_within(Duration::ZERO),
        other => {
            cycle.warn(format!("Could not write the operation key: {}", describe(&other)));
            cycle.wake_within(RETRY);
        }
    }
    Ok(false)
}
