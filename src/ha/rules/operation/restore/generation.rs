//! Compares this member's data with the generation of the last restore. Data with discarded WAL is never started or
//! promoted, however long the member was away.

use super::{held, stop_server};
use crate::cluster::operation::Restored;
use crate::cluster::{
    ControlState, DataDir, History, PgState, PublishedTimeline, RestoreDirectory, StopMode, TimelineState,
};
use crate::ha::call::{self, Failure};
use crate::ha::cycle::{Cycle, EarlyExit, StageResult};
use crate::ha::memory::{DemoteMode, StartEvent};
use crate::ha::rules::lead::release;
use crate::ha::rules::operation::{hold, replacement};
use crate::ha::rules::repair::discard::{self, NewCopy, Reason};
use crate::ha::rules::repair::diverged;
use crate::ha::rules::start::recover;
use crate::ha::rules::step_down::demote;
use crate::ha::{Cause, Decision, Job, upstream};
use std::time::Duration;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Data {
    Restored,
    /// It has not reached the restored timeline, but can follow it. WAL that it has not replayed may be discarded.
    Earlier,
    Discarded,
}

/// `None`: no restore applies to this data directory.
fn compare(cycle: &Cycle<'_>) -> Option<(Restored, Data)> {
    let restored = cycle.view.restored(&cycle.cluster)?.clone();
    let facts = &cycle.view.server.facts;
    let is_under_way = cycle.cluster.running_operation().is_some_and(|it| it.restore().is_some());
    // The operator is restoring a backup by hand.
    if cycle.in_standby_cluster() || facts.recovery_target.is_some() || !matches!(facts.data_dir, DataDir::Present(_)) {
        return None;
    }
    let Some(control) = facts.control.as_ref().filter(|it| it.system_id.is_some() && facts.data_dir.major().is_some())
    else {
        let is_being_replaced = is_under_way || is_half_exchanged(cycle);
        let is_broken = !cycle.facts.running && is_being_replaced;
        return is_broken.then_some((restored, Data::Discarded));
    };
    if control.system_id?.to_string() != restored.system_id {
        return None;
    }
    let on_disk =
        (control.timeline, control.checkpoint_lsn).max((control.min_recovery_timeline, control.min_recovery_lsn));
    let end = cycle.view.status.as_ref().map(|status| status.wal_end());
    let replayed = end.map(|end| (end.timeline().unwrap_or(on_disk.0), end.replayed));
    if replayed.unwrap_or(on_disk).max(on_disk).0 >= restored.timeline {
        return Some((restored, Data::Restored));
    }
    // While a new copy replays the archive, the server can report an earlier timeline than that of its position.
    let is_new_copy = cycle.memory.repair.copied_for() == Some(restored.timeline);
    let (timeline, lsn) = if is_new_copy { on_disk } else { replayed.unwrap_or(on_disk) };
    let was_standby = matches!(control.state, ControlState::InArchiveRecovery | ControlState::ShutDownInRecovery);
    let cannot_start = cycle.view.server.state == PgState::StartFailed;
    let can_recover = was_standby || facts.backup_label;
    let can_follow = can_recover && restored.contains(timeline, lsn) && !cannot_start;
    Some((restored, if can_follow { Data::Earlier } else { Data::Discarded }))
}

pub(super) fn has_restored_data(cycle: &Cycle<'_>) -> bool {
    matches!(compare(cycle), Some((_, Data::Restored)))
}

/// Whether a promotion of this member would undo a restore.
pub(in crate::ha::rules) fn precedes_restore(cycle: &Cycle<'_>) -> bool {
    matches!(compare(cycle), Some((_, Data::Earlier | Data::Discarded)))
}

pub(super) fn is_half_exchanged(cycle: &Cycle<'_>) -> bool {
    let facts = &cycle.view.server.facts;
    let directory = facts.upgrade_files.as_ref().and_then(|files| files.restore_directory);
    directory == Some(RestoreDirectory::Exchange) && facts.data_dir == DataDir::Present(None)
}

pub(super) fn rule(cycle: &mut Cycle<'_>) -> StageResult {
    if cycle.facts.paused {
        return Ok(None);
    }
    let Some((restored, data)) = compare(cycle) else { return Ok(None) };
    match data {
        Data::Restored => reset_keys(cycle, &restored),
        Data::Earlier if !cycle.facts.has_lock => Ok(None),
        Data::Earlier | Data::Discarded => replace(cycle, &restored),
    }
}

/// The keys describe the discarded WAL until this has run. `timeline` comes last, because it marks that as done.
fn reset_keys(cycle: &mut Cycle<'_>, restored: &Restored) -> StageResult {
    // The normal rules decide who leads in an empty DCS.
    let has_keys = cycle.cluster.system_id().is_some() && !cycle.cluster.is_without_past();
    let is_outdated = has_keys && cycle.cluster.timeline() < restored.timeline;
    let other_leads = !cycle.facts.unlocked && !cycle.facts.has_lock;
    if !is_outdated || other_leads {
        return Ok(None);
    }
    let rule = hold(cycle, "publishing the restored timeline")?;
    cycle.memory.slots.end_retention();
    let status = call::write_status(replacement::cleared_status(cycle, Some(restored.checkpoint)));
    for reset in [status].into_iter().chain(cycle.cluster.sync.revision.map(call::delete_sync)) {
        if cycle.ask(reset)?.is_err() {
            return Ok(Some(rule));
        }
    }
    let reserved = cycle.cluster.timeline_key().map(|key| key.reserved).unwrap_or_default().max(restored.timeline);
    let current = PublishedTimeline {
        timeline: restored.timeline,
        leader: cycle.me().to_owned(),
        parent: restored.history.last().copied(),
        replaces: Some(cycle.cluster.history.as_deref().and_then(History::end).unwrap_or_default()),
        highest: restored.timeline,
        starts: Vec::new(),
    };
    let state = TimelineState {
        revision: cycle.cluster.timeline_state.revision,
        system_id: restored.system_id.clone(),
        reserved,
        current: Some(current),
        ..TimelineState::default()
    };
    if matches!(cycle.ask(call::write_timeline(state))?, Ok(_) | Err(Failure::Conflict)) {
        cycle.wake_within(Duration::ZERO);
    }
    Ok(Some(rule))
}

/// Stops the server, and replaces its data once a primary of the restored history responds.
fn replace(cycle: &mut Cycle<'_>, restored: &Restored) -> StageResult {
    const ACTION: &str = "a restore has discarded this data; it is replaced when the restored primary responds";
    if cycle.facts.is_primary {
        let mode = if cycle.facts.has_lock { DemoteMode::Immediate } else { DemoteMode::ImmediateNolock };
        demote::begin(cycle, mode, Cause::Operation)?;
        return Ok(Some(Decision::Operation(ACTION.to_owned())));
    }
    if cycle.facts.running {
        // After a clean stop, the control file shows how far the server has replayed.
        let timeout = Some(cycle.view.global.retry_timeout);
        stop_server(cycle, Job::Stop { mode: StopMode::Fast, checkpoint: false, timeout, role: None })?;
        return held(cycle, ACTION.to_owned());
    }
    cycle.disable_watchdog();
    let rule = held(cycle, ACTION.to_owned());
    if cycle.facts.has_lock {
        recover::announce_demotion(cycle);
        release::now(cycle, None)?;
    } else if diverged::too_early(cycle).is_none() && !recovers(cycle) {
        copy(cycle, restored)?;
    }
    rule
}

/// A copy can remove the data that this member recovers, and is not needed if that is installed.
fn recovers(cycle: &Cycle<'_>) -> bool {
    let restore = cycle.cluster.running_operation().and_then(|it| it.restore());
    restore.is_some_and(|it| (it.member == cycle.me() && it.can_be_undone()) || it.has_work_for_second(cycle.me()))
}

/// pg_rewind cannot replace this. It copies only the blocks that the discarded WAL names, so it would keep damaged pages,
/// and the hint bits that a standby has set for discarded commits.
fn copy(cycle: &mut Cycle<'_>, restored: &Restored) -> Result<(), EarlyExit> {
    let leader = cycle.cluster.leader_member().filter(|leader| leader.is_primary() && leader.is_running());
    let source = leader.and_then(|leader| upstream::to_member(leader, cycle.view)).map(Box::new);
    if replacement::ask_source(cycle, source.as_deref())? < Some(restored.timeline) {
        return Ok(());
    }
    let upstream = upstream::to_follow(cycle.view, &cycle.cluster).map(Box::new);
    // Another method can have restored a backup of the discarded history.
    let basebackup_only = cycle.memory.repair.copied_for() == Some(restored.timeline);
    if discard::start(cycle, "reinitialize", Reason::Replaced(NewCopy { source, upstream, basebackup_only }))?.is_ok() {
        let memory = &mut cycle.memory;
        memory.repair.copy_for_restore(restored.timeline);
        memory.callbacks.expect(StartEvent::Start);
        memory.operation.release();
        memory.rewind.reset();
        memory.repair.cancel_removal();
    }
    Ok(())
}
