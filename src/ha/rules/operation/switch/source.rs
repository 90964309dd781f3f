//! The side of a switch that has the primary and becomes a standby cluster.

use super::{LONG_TIMEOUT, POLL, QUICK_POLL, RETRY, Record, result_timeout, set_slot, write_config};
use crate::cluster::operation::{StopPoint, SwitchStep};
use crate::cluster::{ControlState, Status, StopMode};
use crate::ha::cycle::{Cycle, EarlyExit, StageResult};
use crate::ha::permanent_slots::fits_cluster;
use crate::ha::{Cause, Command, Job};
use serde_json::Value;
use std::time::Duration;

const SECTION: &str = "standby_cluster";
/// How long the target may take to create the slot, and to catch up.
const READY_TIMEOUT: Duration = Duration::from_mins(1);
/// A wait for the target that has lasted this long is no longer polled quickly.
const QUICK_PERIOD: Duration = Duration::from_secs(10);

pub(super) fn rule(cycle: &mut Cycle<'_>, record: Record<'_>) -> StageResult {
    let elapsed = record.elapsed(cycle, "");
    match record.switch.step {
        SwitchStep::Revert => revert(cycle, record),
        SwitchStep::Stopped | SwitchStep::Follow if !cycle.in_standby_cluster() => {
            // The configuration was replaced, which would promote this cluster.
            write_section(cycle, record)?;
            record.hold(cycle)
        }
        SwitchStep::Stopped => await_result(cycle, record, elapsed),
        SwitchStep::Follow => follow(cycle, record, elapsed),
        _ if let Some(error) = failure(cycle, record, elapsed) => {
            // No other member may be elected while the record can still reach `Stopped`.
            record.revert(cycle, error)?;
            record.hold(cycle)
        }
        _ if !cycle.facts.has_lock => Ok(None),
        SwitchStep::Stop => stop(cycle, record),
        SwitchStep::Checkpoint => checkpoint(cycle, record).map(|()| None),
        _ => await_target(cycle, record).map(|()| None),
    }
}

/// Why the switch is reverted before the primary has stopped. Every member checks this, because the leader may be gone.
fn failure(cycle: &Cycle<'_>, record: Record<'_>, elapsed: Duration) -> Option<String> {
    let leader = &record.switch.leader;
    let step = record.switch.step;
    let limit = if matches!(step, SwitchStep::Checkpoint | SwitchStep::Stop) { LONG_TIMEOUT } else { READY_TIMEOUT };
    if cycle.facts.leader.as_ref() != Some(leader) {
        Some(format!("{leader} lost the leader lock"))
    } else if cycle.facts.paused {
        Some("the cluster was put into maintenance mode".to_owned())
    } else {
        (elapsed >= limit).then(|| format!("{} took more than {} s", record.operation.progress(), limit.as_secs()))
    }
}

fn await_target(cycle: &mut Cycle<'_>, record: Record<'_>) -> Result<(), EarlyExit> {
    let is_ready = record.switch.step == SwitchStep::Ready;
    cycle.wake_within(if is_ready { QUICK_POLL } else { POLL });
    let Ok(target) = record.read_other(cycle)? else { return Ok(()) };
    if let Some(error) = target.refusal(record.other_name()) {
        return record.revert(cycle, error).map(drop);
    }
    let next = match target.switch.step {
        SwitchStep::Ready if !is_ready => SwitchStep::Checkpoint,
        SwitchStep::Hold if is_ready => SwitchStep::Stop,
        _ => return Ok(()),
    };
    if cycle.facts.is_primary && !cycle.in_standby_cluster() {
        let position = cycle.facts.position;
        record.write(cycle, |switch| (switch.step, switch.position) = (next, position))?;
    }
    Ok(())
}

/// The checkpoint shortens the stop, for which the clients of both clusters wait.
fn checkpoint(cycle: &mut Cycle<'_>, record: Record<'_>) -> Result<(), EarlyExit> {
    let redo = cycle.view.server.facts.control.as_ref().map(|control| control.redo_lsn);
    if redo >= record.switch.position {
        let position = cycle.facts.position;
        record.write(cycle, |switch| (switch.step, switch.position) = (SwitchStep::Ready, position))?;
    } else {
        cycle.defer(Command::CheckpointAfterPromote);
    }
    Ok(())
}

fn stop(cycle: &mut Cycle<'_>, record: Record<'_>) -> StageResult {
    if cycle.renew()?.is_none() {
        return Ok(None);
    }
    if cycle.facts.is_primary {
        let job = Job::Stop { mode: StopMode::Fast, checkpoint: true, timeout: None, role: None };
        match cycle.stop_for(Cause::Operation, "stop for the switch", job)? {
            Ok(id) => cycle.tell_of_stop(id),
            Err(_) => cycle.wake_within(RETRY),
        }
    } else if let Some(stop) = stop_point(cycle) {
        // If this member is lost, the election must know how much WAL it had.
        cycle.defer(Command::WriteStatus(Status { optime: Some(stop.checkpoint), ..Status::default() }));
        // The section comes first. It also keeps members that ignore the record from being promoted.
        if write_section(cycle, record)? {
            record.write(cycle, |next| (next.step, next.stop) = (SwitchStep::Stopped, Some(stop)))?;
        }
    } else {
        record.revert(cycle, format!("the primary on {} did not shut down cleanly", cycle.me()))?;
    }
    Ok(Some(record.held(cycle)))
}

/// The checkpoint of the stopped server, if it was a primary and shut down cleanly.
fn stop_point(cycle: &Cycle<'_>) -> Option<StopPoint> {
    if cycle.facts.running {
        return None;
    }
    let control = cycle.view.server.facts.control.as_ref()?;
    let point =
        StopPoint { system_id: control.system_id?, timeline: control.timeline, checkpoint: control.checkpoint_lsn };
    (control.state == ControlState::ShutDown).then_some(point)
}

fn write_section(cycle: &mut Cycle<'_>, record: Record<'_>) -> Result<bool, EarlyExit> {
    write_config(cycle, |config| drop(config.insert(SECTION.to_owned(), record.switch.section())))
}

/// No election is held, because that of a standby cluster ignores the `sync` key, and the switch can still be reverted.
fn await_result(cycle: &mut Cycle<'_>, record: Record<'_>, elapsed: Duration) -> StageResult {
    if !cycle.facts.has_lock && !cycle.facts.unlocked {
        return Ok(None);
    }
    if elapsed < QUICK_PERIOD {
        cycle.wake_within(QUICK_POLL);
    }
    let name = record.other_name();
    let target = record.read_other(cycle)?.ok();
    let is_late = elapsed >= result_timeout(cycle);
    let may_follow = is_late || target.as_ref().is_some_and(|target| !target.is_running);
    match target {
        Some(target) if let Some(error) = target.refusal(name) => record.revert(cycle, error)?,
        // A server that is started before the promotion waits `wal_retrieve_retry_interval` for its next attempt.
        Some(target) if target.switch.step == SwitchStep::Promote && may_follow => {
            record.write(cycle, |next| (next.step, next.old_slot) = (SwitchStep::Follow, target.switch.old_slot))?
        }
        // If the record ended here and the target reverted, neither cluster would get a primary.
        _ if is_late => record.report_delay(
            cycle,
            format!(
                "{name} has not reported a result. The switch is completed or reverted when {name} can be reached. \
                 If {name} has a primary but has lost its record, run patronictl operation --abort. \
                 If {name} is lost for good, run patronictl operation --abort and then patronictl promote-cluster"
            ),
        )?,
        _ => false,
    };
    record.hold(cycle)
}

fn follow(cycle: &mut Cycle<'_>, record: Record<'_>, elapsed: Duration) -> StageResult {
    let global = &cycle.view.global;
    // No server streams from this slot any more, so it would retain WAL for ever.
    let is_kept = |slot: &&String| global.slots.get(*slot).is_some_and(|value| fits_cluster(value, true));
    if let Some(slot) = record.switch.old_slot.as_ref().filter(is_kept)
        && cycle.facts.has_lock
    {
        write_config(cycle, |config| set_slot(config, slot, Value::Null))?;
        return Ok(None);
    }
    let receiver = cycle.view.status.as_ref().and_then(|status| status.receiver.as_ref());
    let old = record.switch.stop.map(|stop| stop.timeline);
    let streams = receiver.is_some_and(|it| it.status == "streaming" && Some(it.timeline) > old);
    let limit = result_timeout(cycle);
    if cycle.facts.has_lock && streams {
        record.end(cycle, None)?;
    } else if elapsed >= limit {
        let name = record.other_name();
        let seconds = limit.as_secs();
        let error = format!("this is a standby cluster now, but it does not stream from {name} after {seconds} s");
        record.end(cycle, Some(error))?;
    }
    Ok(None)
}

/// The configuration is written even if it is unchanged, so that a delayed write of the section fails.
fn revert(cycle: &mut Cycle<'_>, record: Record<'_>) -> StageResult {
    if !cycle.facts.has_lock && !cycle.facts.unlocked {
        return Ok(None);
    }
    let written = write_config(cycle, |config| {
        if config.get(SECTION) == Some(&record.switch.section()) {
            config.shift_remove(SECTION);
        }
    })?;
    if written || cycle.cluster.config.is_none() {
        record.end(cycle, record.operation.error.clone())?;
    }
    if cycle.in_standby_cluster() { record.hold(cycle) } else { Ok(None) }
}
