//! The side of a switch that is a standby cluster and gets the primary. Any standby leader can continue it.

use super::{LONG_TIMEOUT, Other, POLL, QUICK_POLL, Record, result_timeout, set_slot, write_config};
use crate::cluster::operation::{StopPoint, SwitchStep};
use crate::ha::cycle::{Cycle, EarlyExit, StageResult};
use crate::ha::permanent_slots::fits_cluster;
use crate::ha::rules::step_down::demote;
use crate::ha::{Cause, call};
use crate::types::Lsn;
use serde_json::{Value, json};
use std::time::Duration;

/// A standby whose replay stands still for this long will not reach the shutdown checkpoint.
const REPLAY_TIMEOUT: Duration = Duration::from_secs(10);
/// More than a checkpoint record and a page header take.
const RECORD_SIZE: u64 = 1024;

pub(super) fn rule(cycle: &mut Cycle<'_>, record: Record<'_>) -> StageResult {
    let acts = cycle.facts.has_lock || cycle.facts.unlocked;
    match record.switch.step {
        SwitchStep::Promote => return promote(cycle, record),
        SwitchStep::Revert if acts => revert(cycle, record)?,
        _ if !acts => drop(record.elapsed(cycle, "")),
        _ if let Some(error) = failure(cycle, record) => drop(record.revert(cycle, error)?),
        _ if !cycle.facts.has_lock => {}
        SwitchStep::Prepare => prepare(cycle, record)?,
        _ => return await_source(cycle, record),
    }
    Ok(None)
}

fn failure(cycle: &mut Cycle<'_>, record: Record<'_>) -> Option<String> {
    let limit = cycle.view.global.regular_ttl();
    if cycle.facts.paused {
        Some("the cluster was put into maintenance mode".to_owned())
    } else if !cycle.in_standby_cluster() {
        Some("the cluster was promoted by another request".to_owned())
    } else if cycle.facts.unlocked {
        (record.elapsed(cycle, "unlocked") >= limit).then(|| "the cluster has no leader".to_owned())
    } else {
        let is_late = record.switch.step == SwitchStep::Prepare && record.elapsed(cycle, "") >= limit;
        is_late.then(|| "the slot could not be created; see the log of the leader".to_owned())
    }
}

/// The slot exists before the promotion, so that it retains the WAL from the shutdown checkpoint on.
fn prepare(cycle: &mut Cycle<'_>, record: Record<'_>) -> Result<(), EarlyExit> {
    cycle.wake_within(POLL);
    if let Some(slot) = &record.switch.slot {
        match cycle.view.global.slots.get(slot) {
            None => return write_config(cycle, |config| set_slot(config, slot, json!({"type": "physical"}))).map(drop),
            Some(value) if fits_cluster(value, true) && cycle.memory.slots.local().all(|(name, ..)| name != slot) => {
                return Ok(());
            }
            Some(_) => {}
        }
    }
    record.write(cycle, |next| next.step = SwitchStep::Ready).map(drop)
}

fn replayed(cycle: &Cycle<'_>) -> Option<Lsn> {
    cycle.view.status.as_ref().filter(|status| status.in_recovery)?.replay_lsn
}

fn await_source(cycle: &mut Cycle<'_>, record: Record<'_>) -> StageResult {
    let name = record.other_name();
    let holds = record.switch.step == SwitchStep::Hold;
    cycle.wake_within(if holds { QUICK_POLL } else { POLL });
    let source = match record.read_other(cycle)? {
        Ok(source) => source,
        Err(error) => {
            if record.elapsed(cycle, "unknown") >= cycle.view.global.regular_ttl() {
                record.revert(cycle, format!("the state of {name} is unknown: {error}"))?;
            }
            return Ok(None);
        }
    };
    let Other { switch, is_running, .. } = &source;
    if let Some(error) = source.refusal(name).or_else(|| (!is_running).then(|| format!("{name} has ended the switch")))
    {
        record.revert(cycle, error)?;
    } else if let Some(stop) = switch.stop
        && holds
        && switch.step == SwitchStep::Stopped
    {
        return decide(cycle, record, stop);
    } else if record.elapsed(cycle, &format!("{:?}", switch.step)) >= LONG_TIMEOUT + cycle.view.global.regular_ttl() {
        record.revert(cycle, format!("{name} makes no progress"))?;
    } else if !holds && switch.step == SwitchStep::Ready && replayed(cycle) >= switch.position {
        // The pools may lead to the primary of the source, which stops as soon as it reads the next step.
        // A pool that is not paused only costs its clients an error.
        cycle.ask(call::pause_pools())?.ok();
        record.write(cycle, |next| next.step = SwitchStep::Hold)?;
    }
    Ok(None)
}

/// Promotes only a server whose last replayed record is the shutdown checkpoint.
fn decide(cycle: &mut Cycle<'_>, record: Record<'_>, stop: StopPoint) -> StageResult {
    let me = cycle.me();
    let name = record.other_name();
    let position = replayed(cycle).unwrap_or_default();
    let timeline = if position > stop.checkpoint { Some(cycle.ask(call::query_own_timeline())?) } else { None };
    let Some(Ok(timeline)) = timeline else {
        if record.elapsed(cycle, &format!("at {position}")) >= REPLAY_TIMEOUT {
            let error =
                format!("{me} has replayed up to {position}, not the shutdown checkpoint at {}", stop.checkpoint);
            record.revert(cycle, error)?;
        }
        return Ok(None);
    };
    let is_same = cycle.facts.system_id == Some(stop.system_id) && timeline == stop.timeline;
    if !is_same || position.ahead_of(stop.checkpoint) > RECORD_SIZE {
        return record.revert(cycle, format!("{me} has WAL that {name} has not written")).map(|_| None);
    }
    if cycle.renew()?.is_none() {
        return Ok(None);
    }
    if record.write(cycle, |next| (next.step, next.stop) = (SwitchStep::Promote, Some(stop)))? {
        remove_section(cycle, record)?;
    }
    Ok(Some(record.held(cycle)))
}

/// A restored DCS may lack the slot too.
fn remove_section(cycle: &mut Cycle<'_>, record: Record<'_>) -> Result<bool, EarlyExit> {
    let missing = record.switch.slot.as_ref().filter(|slot| !cycle.view.global.slots.contains_key(*slot));
    write_config(cycle, |config| {
        config.shift_remove("standby_cluster");
        missing.into_iter().for_each(|slot| set_slot(config, slot, json!({"type": "physical"})));
    })
}

/// The normal rules promote. A member that lacks the shutdown checkpoint must not lead, however long that takes.
fn promote(cycle: &mut Cycle<'_>, record: Record<'_>) -> StageResult {
    let checkpoint = record.switch.stop.map(|stop| stop.checkpoint);
    if cycle.facts.is_primary && cycle.in_standby_cluster() {
        // A restored DCS has the section again.
        remove_section(cycle, record)?;
        return record.hold(cycle);
    }
    let facts = &cycle.facts;
    if facts.has_lock && facts.is_primary && cycle.view.status.is_some() {
        return record.end(cycle, None).map(|_| None);
    }
    let has_lock = facts.has_lock;
    let acts = has_lock || facts.unlocked;
    if record.elapsed(cycle, "") >= result_timeout(cycle) && acts {
        let error = "no member that has replayed the shutdown checkpoint has been promoted. Start such a member, or \
                     run patronictl operation --abort to let any member lead, which can lose commits";
        record.report_delay(cycle, error.to_owned())?;
    }
    if !acts || replayed(cycle).is_none() {
        return Ok(None);
    }
    if replayed(cycle) <= checkpoint {
        if has_lock {
            demote::resign(cycle, None, Cause::Operation)?;
        }
        return Ok(Some(record.held(cycle)));
    }
    if has_lock && cycle.in_standby_cluster() {
        remove_section(cycle, record)?;
        return record.hold(cycle);
    }
    Ok(None)
}

fn revert(cycle: &mut Cycle<'_>, record: Record<'_>) -> Result<(), EarlyExit> {
    if let Some(slot) = record.switch.slot.as_ref()
        && record.switch.adds_slot
        && cycle.cluster.config.is_some()
        && !write_config(cycle, |config| set_slot(config, slot, Value::Null))?
    {
        return Ok(());
    }
    record.end(cycle, record.operation.error.clone()).map(drop)
}
