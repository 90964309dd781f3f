//! Records in the `timeline` key that this member was promoted outside an election. The other members then judge its
//! timeline as it does, and a restart of its agent does not make its data look disposable.

use super::timelines;
use crate::cluster::{Branch, ControlState, TimelineState};
use crate::ha::call;
use crate::ha::cycle::{Cycle, EarlyExit};
use crate::ha::rules::elect::former_primary::{self, LastPrimary, needs_identity};
use crate::ha::rules::repair::ancestry;
use crate::ha::{Command, JobEnd, JobKind, JobResult};
use crate::types::Timeline;
use std::sync::Arc;

/// At the start of each cycle. A record that makes this member suspect is changed before any rule depends on it.
pub fn bookkeeping(cycle: &mut Cycle<'_>) -> Result<(), EarlyExit> {
    forget_replaced_data(cycle);
    remember_primary(cycle);
    if cycle.view.cluster.is_err() || cycle.facts.has_lock {
        return Ok(());
    }
    let recorded = former_primary::recorded(cycle);
    let is_obsolete = cycle.memory.repair.observe_record(recorded.is_some());
    if is_obsolete && recorded.is_some_and(|timeline| needs_identity(cycle, timeline)) {
        return write_now(cycle, None);
    }
    let (LastPrimary::ReservedNumber(led) | LastPrimary::ByHand(led)) = former_primary::last(cycle) else {
        return Ok(());
    };
    // The identity of a directory that is being replaced can be missing.
    if !needs_identity(cycle, led) || is_replacing(cycle) {
        return Ok(());
    }
    let own = ancestry::identity(cycle)?;
    if own.timeline() == Some(led) && cycle.cluster.lineage().origin(own, Some((cycle.me(), led))).is_foreign() {
        write_now(cycle, Some(led))?;
    }
    Ok(())
}

pub fn is_replacing(cycle: &Cycle<'_>) -> bool {
    let job = cycle.view.server.job.as_ref().map(|report| report.job.kind());
    matches!(job, Some(JobKind::Rewind | JobKind::Clone | JobKind::Reinitialize | JobKind::RemoveData))
}

/// An empty data directory shows nothing, because its volume may not be mounted.
fn forget_replaced_data(cycle: &mut Cycle<'_>) {
    let is_copy = |end: &JobEnd| {
        matches!(end.job.kind(), JobKind::Clone | JobKind::Reinitialize)
            && matches!(end.result, JobResult::Done | JobResult::StillStarting)
    };
    if cycle.view.server.facts.backup_label || cycle.view.server.ended.iter().any(is_copy) {
        cycle.memory.repair.replace_data();
    }
}

/// Remembers the timeline of the local primary. After its start as a standby, the data directory no
/// longer shows that it was one.
fn remember_primary(cycle: &mut Cycle<'_>) {
    use ControlState::{InCrashRecovery, InProduction, ShutDown, ShuttingDown};
    let facts = &cycle.view.server.facts;
    let memory = &mut cycle.memory.repair;
    let is_stopped_primary = !cycle.facts.running && !facts.recovery_files && !facts.backup_label;
    let stopped = if is_stopped_primary { facts.control.as_ref() } else { None };
    match (&cycle.view.status, stopped) {
        (Some(status), _) if !status.in_recovery => memory.observe_primary(status.timeline),
        (Some(status), _) if status.is_streaming() => memory.observe_streaming(status.wal_end().timeline()),
        (None, Some(control)) if control.state == ShutDown => memory.observe_primary(control.timeline),
        // The control file shows a new timeline only after a checkpoint.
        (None, Some(control)) if matches!(control.state, InProduction | InCrashRecovery | ShuttingDown) => {
            memory
                .observe_primary(facts.newest_timeline.map_or(control.timeline, |newest| newest.max(control.timeline)));
        }
        _ => {}
    }
}

/// At the end of a cycle: the changes that are not needed if this member has taken the lock.
pub fn record(cycle: &mut Cycle<'_>) {
    let writes_key = cycle.facts.is_leader || cycle.will(|command| matches!(command, Command::WriteTimeline(_)));
    if writes_key {
        return;
    }
    // The record ends when the member streams on another timeline, or on the cluster's own one of that number.
    let is_repaired = cycle.view.status.as_ref().is_some_and(|status| {
        let position = cycle.cluster.lineage().locate_server(cycle.me(), status.wal_end());
        status.is_streaming() && position.is_some_and(|at| at.branch == Branch::Published)
    }) && cycle.memory.fault.get().is_none();
    let wanted = match former_primary::last(cycle) {
        LastPrimary::ByHand(timeline) => Some(timeline),
        _ if is_repaired && former_primary::recorded(cycle).is_some() => None,
        _ => return,
    };
    cycle.defer(Command::WriteTimeline(Box::new(with_record(cycle, wanted))));
}

/// The change applies to this cycle even if the write fails. The next cycle repeats it.
fn write_now(cycle: &mut Cycle<'_>, timeline: Option<Timeline>) -> Result<(), EarlyExit> {
    let mut state = with_record(cycle, timeline);
    if let Ok(revision) = cycle.ask(call::write_timeline(state.clone()))? {
        state.revision = Some(revision);
    }
    Arc::make_mut(&mut cycle.cluster).timeline_state = state;
    Ok(())
}

fn with_record(cycle: &Cycle<'_>, timeline: Option<Timeline>) -> TimelineState {
    let mut state = timelines::stored(cycle);
    state.promoted_by_hand.remove(cycle.me());
    state.promoted_by_hand.extend(timeline.map(|timeline| (cycle.me().to_owned(), timeline)));
    state
}
