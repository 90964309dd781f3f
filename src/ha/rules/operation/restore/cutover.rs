//! The steps of a restore without a primary.

use super::{Record, forget_failures, generation, held, highest_timeline, second, stop_server};
use crate::cluster::operation::{Restore, RestoreStep, RestoreWork, WAITS_FOR_COPY};
use crate::cluster::{Operation, StopMode};
use crate::ha::cycle::{Cycle, EarlyExit, StageResult};
use crate::ha::rules::operation::{keep_lock, replacement, shutdown_checkpoint, write};
use crate::ha::rules::start::recover;
use crate::ha::rules::step_down::demote;
use crate::ha::{Cause, Job};
use std::time::Duration;

/// Includes the checkpoint before the stop.
pub(super) const STOP_TIMEOUT: Duration = Duration::from_mins(15);
/// For a primary whose last WAL is not needed.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(30);
const OVERTAKEN: &str = "the timeline of the cluster keeps changing";

/// Whether a promotion has taken the number of the recovered timeline, or a higher one.
fn is_overtaken(cycle: &Cycle<'_>, record: Record<'_>) -> bool {
    record.restore.prepared.as_ref().is_none_or(|prepared| prepared.timeline <= highest_timeline(cycle))
}

/// A rollback is not cancelled by a failover or a copy, and a restore only by repeated ones.
fn recover_again(cycle: &mut Cycle<'_>, record: Record<'_>, reason: &str) -> Result<(), EarlyExit> {
    const MAX_ATTEMPTS: u32 = 3;
    if record.restore.attempt >= MAX_ATTEMPTS && !record.restore.is_rollback {
        return record.cancel(cycle, format!("{reason}; try again"));
    }
    record.write(cycle, Restore::recover_again)
}

/// Until the primary has stopped, the standbys work normally and may take over.
pub(super) fn stop(cycle: &mut Cycle<'_>, record: Record<'_>) -> StageResult {
    let restore = record.restore;
    let is_strict = restore.needs_clean_stop();
    let takes_part = cycle.facts.has_lock || record.is_member(cycle);
    if takes_part && is_overtaken(cycle, record) {
        return recover_again(cycle, record, OVERTAKEN).map(|()| None);
    }
    if cycle.facts.unlocked && !is_strict && !cycle.facts.is_primary {
        record.write(cycle, |next| next.go_to(RestoreStep::Handover))?;
        return record.hold(cycle);
    }
    let is_standby = cycle.facts.running && !cycle.facts.is_primary;
    if !cycle.facts.has_lock || is_standby {
        return Ok(None);
    }
    if let Some(rule) = keep_lock(cycle)? {
        return Ok(Some(rule));
    }
    if cycle.facts.running {
        let timeout = (!is_strict).then_some(SHUTDOWN_TIMEOUT);
        stop_server(cycle, Job::Stop { mode: StopMode::Fast, checkpoint: is_strict, timeout, role: None })?;
        return held(cycle, record.operation.summary());
    }
    let result = match restore.needs_way_back && !restore.is_rollback {
        true => record.run(cycle, RestoreWork::CheckArchive { proven: restore.way_back })?,
        false => Some(Ok(Default::default())),
    };
    match result {
        None => {}
        Some(Err(error)) if is_strict => record.cancel(cycle, format!("no rollback would be possible: {error}"))?,
        Some(result) => record.write(cycle, |next| {
            next.way_back = result.ok().and_then(|report| report.way_back).or(next.way_back);
            next.go_to(RestoreStep::Handover);
        })?,
    }
    held(cycle, record.operation.summary())
}

/// No election is held. The member with the recovered data commits the cluster to it while it holds the lock.
pub(super) fn hand_over(cycle: &mut Cycle<'_>, record: Record<'_>) -> StageResult {
    if cycle.facts.is_primary || cycle.view.writes().need_lock() {
        // It was elected just before this step began, or the DCS was restored.
        record.cancel(cycle, format!("{} has become the primary meanwhile; try again", cycle.me()))?;
        return record.hold(cycle);
    }
    if !record.is_member(cycle) {
        if cycle.facts.has_lock {
            cycle.disable_watchdog();
            recover::announce_demotion(cycle);
            // If the restore fails now, the election must know how much WAL this member has.
            demote::resign(cycle, shutdown_checkpoint(cycle), Cause::Operation)?;
        }
        return held(cycle, record.operation.summary());
    }
    // A copy or a rewind of this member can have removed the data. None begins in this step.
    let is_intact = match record.run(cycle, RestoreWork::CheckPrepared)? {
        Some(Err(error)) => {
            cycle.warn(format!("The recovery must be repeated: {error}"));
            recover_again(cycle, record, &error)?;
            return record.hold(cycle);
        }
        result => result.is_some(),
    };
    let had_lock = cycle.facts.has_lock;
    // The keys are read again under the lock, because no timeline is reserved without it.
    if replacement::take_lock(cycle)? {
        if !had_lock {
            cycle.wake_within(Duration::ZERO);
        } else if is_overtaken(cycle, record) {
            recover_again(cycle, record, OVERTAKEN)?;
        } else if is_intact {
            let has_standby = record.restore.recovered_standby().is_some_and(|it| cycle.cluster.member(it).is_some());
            let will_wait = cycle.cluster.needs_standby() && !has_standby && !record.operation.commit_alone;
            let next = record.changed(|next| {
                next.warnings.retain(|text| text != WAITS_FOR_COPY);
                next.warnings.extend(will_wait.then(|| WAITS_FOR_COPY.to_owned()));
                next.prepared = None;
                next.go_to(RestoreStep::Install);
            });
            write(cycle, Operation { restored: record.restore.prepared.clone(), ..next })?;
        }
    }
    held(cycle, record.operation.summary())
}

pub(super) fn install(cycle: &mut Cycle<'_>, record: Record<'_>) -> StageResult {
    if generation::has_restored_data(cycle) && !second::leaves_step_to_first(cycle, record.restore) {
        return record.write(cycle, |next| next.go_to(RestoreStep::Follow)).map(|()| None);
    }
    if !record.is_member(cycle) {
        return record.await_primary(cycle).map(|()| None);
    }
    if let Some(rule) = keep_lock(cycle)? {
        return Ok(Some(rule));
    }
    if cycle.facts.running {
        let timeout = Some(cycle.view.global.retry_timeout);
        stop_server(cycle, Job::Stop { mode: StopMode::Immediate, checkpoint: false, timeout, role: None })?;
    } else if !replacement::remove_logical_slots(cycle, "restore")? {
        forget_failures(cycle);
        match record.run(cycle, RestoreWork::Install)? {
            Some(Err(error)) => record.complain(cycle, &error)?,
            _ => record.await_primary(cycle)?,
        }
    }
    held(cycle, record.operation.summary())
}
