//! This member's part of the stored operation. Each kind is a state machine over the record, the cluster and the local
//! server. It changes the record by compare-and-swap, and each of its steps can be repeated.

mod generation;
pub(super) mod members;
mod replacement;
mod restart;
pub(super) mod restore;
mod slow_stop;
mod switch;
mod upgrade;

use crate::cluster::Operation;
use crate::cluster::operation::{OperationKind, abridged};
use crate::config::{patch, permanent_slots_key};
use crate::ha::call::{self, Failure};
use crate::ha::cycle::{Cycle, EarlyExit, StageResult, Step};
use crate::ha::memory::{DemoteMode, ServerClaim};
use crate::ha::rules::elect::candidates;
use crate::ha::rules::step_down::demote;
use crate::ha::{Cause, Command, Decision};
use serde_json::{Map, Value};
use std::sync::Arc;
use std::time::Duration;

/// How often a member checks for a change that starts no cycle, such as another member's state.
const POLL: Duration = Duration::from_millis(250);
/// How soon a write with an unknown outcome, or a failed step, is tried again.
const RETRY: Duration = Duration::from_secs(1);

pub(super) fn rule(cycle: &mut Cycle<'_>) -> StageResult {
    if let Some(rule) = slow_stop::supervise(cycle)? {
        return Ok(Some(rule));
    }
    // The later stages supervise these, and renew the lock meanwhile.
    if cycle.job.is_some() || cycle.memory.demotion.is_under_way() || cycle.memory.bootstrap.is_running() {
        return Ok(None);
    }
    cycle.memory.operation.release();
    replacement::end_commits_alone(cycle)?;
    for reconcile in [generation::reconcile, switch::reconcile, restore::rule] {
        if let Some(rule) = reconcile(cycle)? {
            return Ok(Some(rule));
        }
    }
    let operation = cycle.cluster.operation.clone().filter(|operation| operation.concerns(cycle.me()));
    if cycle.facts.paused || operation.is_none() {
        cycle.memory.operation.end();
    }
    let Some(operation) = operation else { return Ok(None) };
    match &operation.kind {
        OperationKind::Restart(state) => restart::advance(cycle, &operation, state),
        OperationKind::Upgrade(state) => upgrade::advance(cycle, &operation, state),
        OperationKind::Switch(state) => switch::advance(cycle, &operation, state),
        // It has run above.
        OperationKind::Restore(_) => Ok(None),
        // These need no server: see `members`.
        OperationKind::Rotate(_) | OperationKind::Remove(_) | OperationKind::Set(_) | OperationKind::Unknown => {
            Ok(None)
        }
    }
}

/// For how long this member has seen the operation at this step.
fn time_in(cycle: &mut Cycle<'_>, id: &str, step: &str) -> Duration {
    let now = cycle.view.now;
    now.since(cycle.memory.operation.observe_step(format!("{id} {step}"), now))
}

/// Requests a switchover as soon as any other member can take over.
fn hand_over(cycle: &mut Cycle<'_>) -> Result<(), EarlyExit> {
    let key = cycle.cluster.failover.clone();
    if key.as_ref().is_none_or(|key| key.is_empty()) && candidates::exists(cycle, None)? {
        let leader = Some(cycle.me().to_owned());
        let expect = key.map(|key| key.revision);
        cycle.defer(Command::WriteFailover { leader, candidate: None, site: None, scheduled_at: None, expect });
    }
    Ok(())
}

/// Compare-and-swaps the record, and returns whether that succeeded. Another cycle follows in any case.
fn write(cycle: &mut Cycle<'_>, next: Operation) -> Result<bool, EarlyExit> {
    let next = Operation { error: next.error.as_deref().map(abridged), ..next };
    match cycle.ask(call::write_operation(next.clone()))? {
        Ok(revision) => {
            if cycle.cluster.operation.as_ref().is_none_or(|before| before.summary() != next.summary()) {
                cycle.info(format!("Operation {}", next.summary()));
            }
            Arc::make_mut(&mut cycle.cluster).operation =
                Some(Arc::new(Operation { revision: Some(revision), ..next }));
            cycle.wake_within(Duration::ZERO);
            return Ok(true);
        }
        Err(Failure::Conflict) => cycle.wake_within(Duration::ZERO),
        Err(failure) => {
            cycle.warn(format!("Could not write the operation key: {failure}"));
            cycle.wake_within(RETRY);
        }
    }
    Ok(false)
}

/// Compare-and-swaps the dynamic configuration, and returns whether that succeeded. The settings of this cycle are out
/// of date afterwards.
fn write_config(cycle: &mut Cycle<'_>, change: impl FnOnce(&mut Map<String, Value>)) -> Result<bool, EarlyExit> {
    let Some(config) = cycle.cluster.config.clone() else { return Ok(false) };
    let mut data = (*config.data).clone();
    change(&mut data);
    let result = cycle.ask(call::write_config(data, Some(config.revision)))?;
    match &result {
        Ok(()) | Err(Failure::Conflict) => cycle.wake_within(Duration::ZERO),
        Err(failure) => {
            cycle.warn(format!("Could not write the dynamic configuration: {failure}"));
            cycle.wake_within(if failure.is_unconfirmed() { RETRY } else { Duration::ZERO });
        }
    }
    Ok(result.is_ok())
}

/// Sets a permanent slot, or removes it if `value` is null.
fn set_slot(config: &mut Map<String, Value>, name: &str, value: Value) {
    let slot = Map::from_iter([(name.to_owned(), value)]);
    let key = permanent_slots_key(config);
    match config.get_mut(key).and_then(Value::as_object_mut) {
        Some(slots) => drop(patch(slots, &slot)),
        None if slot.values().all(Value::is_null) => {}
        None => drop(config.insert(key.to_owned(), slot.into())),
    }
}

/// The checkpoint of the stopped server, if it was a primary and shut down cleanly.
fn shutdown_checkpoint(cycle: &Cycle<'_>) -> Option<crate::types::Lsn> {
    let control = cycle.view.server.facts.control.as_ref()?;
    (!cycle.facts.running && control.state == crate::cluster::ControlState::ShutDown).then_some(control.checkpoint_lsn)
}

/// Renews the lock in a cycle that skips the normal rules. `Some`: the primary has lost it, and is demoted.
fn keep_lock(cycle: &mut Cycle<'_>) -> StageResult {
    // The key was lost with the DCS's data. A renewal creates it again while the lease lasts.
    let has_lease = cycle.view.memory.lease_until > Some(cycle.view.now);
    let has_lost_key = cycle.facts.unlocked && cycle.facts.is_primary && has_lease;
    let may_renew = cycle.facts.has_lock || has_lost_key;
    let leads = may_renew && cycle.renew()?.is_some();
    if leads { Ok(None) } else { demote_primary(cycle) }
}

fn demote_primary(cycle: &mut Cycle<'_>) -> StageResult {
    let must_stop = cycle.facts.is_primary || cycle.view.writes().need_lock();
    if !must_stop || super::every_cycle::pause::leaves_server_alone(cycle) {
        return Ok(None);
    }
    demote::begin(cycle, DemoteMode::ImmediateNolock, Cause::LockLost)?;
    Ok(Some(Decision::LostLockDemoted))
}

/// Ends the cycle without the normal rules, outside the steps of an operation.
fn hold(cycle: &mut Cycle<'_>, action: &str) -> Step {
    cycle.wake_within(RETRY);
    if let Some(rule) = keep_lock(cycle)? {
        return Ok(rule);
    }
    cycle.memory.operation.claim(ServerClaim::Exclusive);
    Ok(Decision::Operation(action.to_owned()))
}
