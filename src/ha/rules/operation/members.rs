//! Carries out what [`crate::ha::membership`] decides: the upkeep of the `membership` key, rotations and removals. This
//! needs no server, so it runs after the other stages and never delays them. A witness runs it alone.

use super::{RETRY, hand_over, time_in, write};
use crate::cluster::membership::Membership;
use crate::cluster::operation::TaskState;
use crate::ha::MAX_ROUNDS;
use crate::ha::call::{self, Failure};
use crate::ha::cycle::{Cycle, EarlyExit};
use crate::ha::membership::{self, Me, Task};
use crate::reports::host::{HostTask, HostWork};
use std::sync::Arc;
use std::time::Duration;

/// A task and a write.
const ROUNDS: usize = 2;

pub(in crate::ha::rules) fn advance(cycle: &mut Cycle<'_>) -> Result<(), EarlyExit> {
    let view = cycle.view;
    let Some(host) = view.host.as_deref() else { return Ok(()) };
    let is_ending = view.stopping || cycle.memory.process_end.is_some() || cycle.exit.is_some();
    if view.cluster.is_err() || is_ending || cycle.rounds() + ROUNDS >= MAX_ROUNDS {
        return Ok(());
    }
    let cluster = Arc::clone(&cycle.cluster);
    let mut waited = Duration::ZERO;
    if let Some(operation) = membership::operation(&cluster) {
        waited = time_in(cycle, &operation.id, &operation.progress());
        // A change of a member key starts no cycle.
        cycle.wake_within(RETRY);
    }
    let me = Me {
        host: host.clone(),
        leads: cycle.facts.has_lock && cycle.facts.is_leader,
        may_confirm: view.me.may_confirm(),
        has_data: has_data(cycle),
        waited,
        now: view.wall,
    };
    membership::next_task(&cluster, &me).map_or(Ok(()), |task| perform(cycle, task))
}

fn has_data(cycle: &Cycle<'_>) -> bool {
    let Some(status) = &cycle.view.status else { return false };
    let is_in_service = if status.in_recovery { status.is_streaming() } else { cycle.facts.has_lock };
    is_in_service && cycle.facts.system_id == cycle.cluster.system_id()
}

fn perform(cycle: &mut Cycle<'_>, task: Task) -> Result<(), EarlyExit> {
    match task {
        Task::Run(work) => run(cycle, work, None),
        Task::After(work, next) => run(cycle, work, Some(*next)),
        Task::Write(next) => write_membership(cycle, next),
        Task::Record(next) => write(cycle, *next).map(drop),
        Task::Switchover if cycle.job.is_some() || cycle.memory.demotion.is_under_way() => Ok(()),
        Task::Switchover => hand_over(cycle),
    }
}

fn run(cycle: &mut Cycle<'_>, work: HostWork, then: Option<Task>) -> Result<(), EarlyExit> {
    let membership = cycle.cluster.membership.as_deref().cloned().unwrap_or_default();
    match cycle.ask(call::run_host_task(HostTask { membership, work }))? {
        Ok(TaskState::Done(result)) => {
            let next = result.map(|next| Task::Write(Box::new(next))).or(then);
            return next.map_or(Ok(()), |next| perform(cycle, next));
        }
        Ok(TaskState::Running) => {}
        // The actor logs the error once.
        _ => cycle.wake_within(RETRY),
    }
    Ok(())
}

fn write_membership(cycle: &mut Cycle<'_>, next: Box<Membership>) -> Result<(), EarlyExit> {
    match cycle.ask(call::write_membership(next))? {
        Ok(_) | Err(Failure::Conflict) => cycle.wake_within(Duration::ZERO),
        Err(failure) => {
            cycle.warn(format!("Could not write the membership key: {failure}"));
            cycle.wake_within(RETRY);
        }
    }
    Ok(())
}
