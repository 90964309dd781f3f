//! Records in the `timeline` key that this member was promoted outside an election. The other members then judge its
//! timeline as it does, and a restart of its agent does not make its data look disposable.

use super::{ancestry, timelines};
use crate::cluster::{Branch, ControlState, TimelineOrigin, TimelineState, WalEnd};
use crate::ha::call;
use crate::ha::cycle::{Cycle, Stop};
use crate::ha::{Command, JobEnd, JobKind, JobResult};
use crate::types::Timeline;
use std::sync::Arc;

/// At the start of each cycle. A record that makes this member suspect is changed before any rule depends on it.
pub(super) fn bookkeeping(cycle: &mut Cycle<'_>) -> Result<(), Stop> {
    forget_replaced_data(cycle);
    remember_primary(cycle);
    if cycle.view.cluster.is_err() || cycle.facts.has_lock {
        return Ok(());
    }
    let recorded = cycle.cluster.lineage().promoted_by_hand(cycle.me());
    cycle.memory.repair.is_replaced &= recorded.is_some() && cycle.memory.repair.primary_timeline.is_none();
    if cycle.memory.repair.is_replaced && recorded.is_some_and(|timeline| needs_identity(cycle, timeline)) {
        return write_now(cycle, None);
    }
    // The identity of a directory that is being replaced can be missing.
    let is_due = |led: &Timeline| needs_identity(cycle, *led) && !is_replacing(cycle);
    let Some(led) = unrecorded_lead(cycle).filter(is_due) else { return Ok(()) };
    let own = ancestry::identity(cycle)?;
    if own.timeline() == Some(led) && cycle.cluster.lineage().origin(own, Some((cycle.me(), led))).is_foreign() {
        write_now(cycle, Some(led))?;
    }
    Ok(())
}

/// Whether only an identity can show that this member, as a primary on this timeline, was the cluster's.
fn needs_identity(cycle: &Cycle<'_>, timeline: Timeline) -> bool {
    cycle.cluster.lineage().origin(WalEnd::default(), Some((cycle.me(), timeline))) == TimelineOrigin::Suspect
}

pub(super) fn is_replacing(cycle: &Cycle<'_>) -> bool {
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
        (cycle.memory.repair.primary_timeline, cycle.memory.repair.is_replaced) = (None, true);
    }
}

/// Remembers the timeline of the local primary. After its start as a standby, the data directory no
/// longer shows that it was one.
fn remember_primary(cycle: &mut Cycle<'_>) {
    use ControlState::{InCrashRecovery, InProduction, ShutDown, ShuttingDown};
    let (facts, known) = (&cycle.view.server.facts, &mut cycle.memory.repair.primary_timeline);
    let stopped =
        facts.control.as_ref().filter(|_| !cycle.facts.running && !facts.recovery_files && !facts.backup_label);
    match (&cycle.view.status, stopped) {
        (Some(status), _) if !status.in_recovery => *known = Some(status.timeline),
        (Some(status), _) if status.is_streaming() && status.wal_end().timeline() != *known => *known = None,
        (None, Some(control)) if control.state == ShutDown => *known = Some(control.timeline),
        // The control file shows a new timeline only after a checkpoint.
        (None, Some(control)) if matches!(control.state, InProduction | InCrashRecovery | ShuttingDown) => {
            *known = Some(facts.newest_timeline.map_or(control.timeline, |newest| newest.max(control.timeline)));
        }
        _ => {}
    }
}

/// The timeline on which this member ran as a primary after a promotion outside an election.
pub(super) fn timeline(cycle: &Cycle<'_>) -> Option<Timeline> {
    unrecorded_promotion(cycle).or_else(|| cycle.cluster.lineage().promoted_by_hand(cycle.me()))
}

/// The timeline of the last local primary, unless the key shows it. An empty DCS has its own record, and so has an
/// operation that promotes a server.
fn unrecorded_lead(cycle: &Cycle<'_>) -> Option<Timeline> {
    let (timeline, cluster) = (cycle.memory.repair.primary_timeline?, &cycle.cluster);
    let is_this_cluster = cluster.system_id().is_some() && cluster.system_id() == cycle.facts.system_id;
    let is_recorded = cluster.is_without_past()
        || cluster.running_operation().is_some() && !needs_identity(cycle, timeline)
        || cluster.lineage().promoted_by_hand(cycle.me()) == Some(timeline);
    (is_this_cluster && !is_recorded && !cycle.in_standby_cluster()).then_some(timeline)
}

/// The same if no election began that timeline.
fn unrecorded_promotion(cycle: &Cycle<'_>) -> Option<Timeline> {
    let (timeline, lineage) = (unrecorded_lead(cycle)?, cycle.cluster.lineage());
    let end = cycle.view.status.as_ref().map(|status| status.wal_end()).filter(|end| end.timeline() == Some(timeline));
    (lineage.is_unreserved(timeline) || end.is_some_and(|end| lineage.origin(end, None).is_foreign()))
        .then_some(timeline)
}

/// At the end of a cycle: the changes that are not needed if this member has taken the lock.
pub(super) fn record(cycle: &mut Cycle<'_>) {
    let writes_key = cycle.facts.is_leader || cycle.will(|command| matches!(command, Command::WriteTimeline(_)));
    if writes_key {
        return;
    }
    // The record ends when the member streams on another timeline, or on the cluster's own one of that number.
    let is_repaired = cycle.view.status.as_ref().is_some_and(|status| {
        let position = cycle.cluster.lineage().locate_server(cycle.me(), status.wal_end());
        status.is_streaming() && position.is_some_and(|at| at.branch == Branch::Published)
    }) && cycle.memory.repair.replication_fault.is_none();
    let wanted = match unrecorded_promotion(cycle) {
        Some(timeline) => Some(timeline),
        None if is_repaired && cycle.cluster.lineage().promoted_by_hand(cycle.me()).is_some() => None,
        None => return,
    };
    cycle.tail(Command::WriteTimeline(Box::new(with_record(cycle, wanted))));
}

/// The change applies to this cycle even if the write fails. The next cycle repeats it.
fn write_now(cycle: &mut Cycle<'_>, timeline: Option<Timeline>) -> Result<(), Stop> {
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
