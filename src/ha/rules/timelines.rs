//! The `timeline` key: a promotion reserves its number there, and the primary publishes the identity of its timeline.

use crate::cluster::{History, NodeStatus, PublishedTimeline, TimelineState};
use crate::ha::cycle::{Cycle, Stop, describe};
use crate::ha::{Command, Outcome};
use crate::types::Timeline;
use std::sync::Arc;
use std::time::Duration;

/// A promotion skips at most this many numbers. A higher number in the DCS or from another member is not plausible.
const MAX_SKIPPED: u32 = 1000;
/// Identities that are kept, the primary's own included.
const KEPT_IDENTITIES: usize = 8;
/// How soon a reservation is tried again.
const RETRY: Duration = Duration::from_millis(500);

/// The key as the next write must find it.
fn stored(cycle: &Cycle<'_>) -> TimelineState {
    let system_id = cycle.facts.system_id.map(|id| id.to_string()).unwrap_or_default();
    let state = &cycle.cluster.timeline_state;
    match state.system_id == system_id {
        true => state.clone(),
        false => TimelineState { revision: state.revision, system_id, ..TimelineState::default() },
    }
}

/// Reserves the number for this member's promotion. `None`: the promotion has to wait.
pub(super) fn reserve(cycle: &mut Cycle<'_>, status: &NodeStatus) -> Result<Option<Timeline>, Stop> {
    let (mut state, lineage, me) = (stored(cycle), cycle.cluster.lineage(), cycle.me());
    let own = status.wal_end().timeline().max(cycle.view.server.facts.newest_timeline).unwrap_or(Timeline(1));
    let is_plausible = |timeline: &Timeline| timeline.0 < own.0.saturating_add(MAX_SKIPPED);
    let seen = [cycle.memory.race.newest_seen, Some(lineage.highest())].into_iter().flatten();
    let used = seen.filter(is_plausible).fold(own, Timeline::max);
    if state.reserved_by.as_deref() == Some(me) && state.reserved > used && is_plausible(&state.reserved) {
        return Ok(Some(state.reserved));
    }
    let used = Some(state.reserved).filter(is_plausible).map_or(used, |reserved| reserved.max(used));
    (state.reserved, state.reserved_by) = (Timeline(used.0.saturating_add(1)), Some(me.to_owned()));
    if let Some(current) = state.current.as_mut().filter(|_| lineage.locate(status.wal_end()).is_none()) {
        // An operator promotes a diverged member: its ancestors are not those of the last primary.
        current.starts.clear();
    }
    let outcome = cycle.ask(Command::WriteTimeline(Box::new(state.clone())))?;
    if let Outcome::Written(revision) = outcome {
        cycle.memory.reserving_since = None;
        Arc::make_mut(&mut cycle.cluster).timeline_state = TimelineState { revision: Some(revision), ..state.clone() };
        return Ok(Some(state.reserved));
    }
    cycle.warn(format!("Could not reserve timeline {} in the DCS: {}", state.reserved, describe(&outcome)));
    // A DCS that renews the lock but keeps refusing this key must not leave the cluster without a primary.
    let since = *cycle.memory.reserving_since.get_or_insert(cycle.view.now);
    cycle.wake_within(RETRY);
    Ok((cycle.view.now.since(since) >= cycle.view.global.usual_ttl()).then_some(state.reserved))
}

/// Releases the number after `pre_promote` has failed, so that the next promotion does not skip it.
pub(super) fn cancel_reservation(cycle: &mut Cycle<'_>) -> Result<(), Stop> {
    let state = stored(cycle);
    let is_unused = cycle.view.server.facts.newest_timeline.is_some_and(|newest| newest < state.reserved);
    if state.reserved_by.as_deref() == Some(cycle.me()) && is_unused {
        let state =
            TimelineState { reserved: Timeline(state.reserved.0.saturating_sub(1)), reserved_by: None, ..state };
        cycle.ask(Command::WriteTimeline(Box::new(state)))?;
    }
    Ok(())
}

/// The primary publishes its timeline, with `history` as it is about to be in the DCS.
pub(super) fn publish(cycle: &mut Cycle<'_>, status: &NodeStatus, history: &History) {
    let (state, timeline) = (stored(cycle), status.timeline);
    if timeline.0 == 1 && state.reserved.0 == 0 {
        return;
    }
    let own = status.timeline_start.filter(|start| start.timeline == timeline);
    let is_kept =
        |number| history.lines.iter().any(|line| line.timeline == number) || own.is_none() && number == timeline;
    let before = cycle.cluster.lineage().published().into_iter().flat_map(|current| current.starts.iter().copied());
    let mut starts: Vec<_> = before.filter(|start| is_kept(start.timeline)).chain(own).collect();
    starts.drain(..starts.len().saturating_sub(KEPT_IDENTITIES));
    let highest = state.reserved.max(timeline).max(cycle.view.server.facts.newest_timeline.unwrap_or_default());
    let (parent, stored_end) = (history.end(), cycle.cluster.history.as_deref().and_then(History::end));
    let replaces = match stored_end == parent {
        true => {
            state.current.as_ref().filter(|current| current.timeline == timeline).and_then(|current| current.replaces)
        }
        false => Some(stored_end.unwrap_or_default()),
    };
    let current = PublishedTimeline { timeline, leader: cycle.me().to_owned(), parent, replaces, highest, starts };
    let wanted =
        TimelineState { reserved: highest, reserved_by: None, current: Some(current), left: None, ..state.clone() };
    if wanted != state {
        cycle.tail(Command::WriteTimeline(Box::new(wanted)));
    }
}

/// A primary that cannot read its history file publishes at least its switch point. Otherwise the position in `status`
/// would be compared with WAL of the old timeline that this primary never had.
pub(super) fn publish_switch_point(cycle: &mut Cycle<'_>, status: &NodeStatus) {
    let timeline = cycle.cluster.lineage().timeline();
    let is_due = status.timeline > timeline && cycle.cluster.unpublished_switch_point().is_none();
    if let Some(lsn) = status.promoted_at.filter(|_| is_due) {
        cycle.tail(Command::WriteTimeline(Box::new(TimelineState { left: Some((timeline, lsn)), ..stored(cycle) })));
    }
}

/// A leader that does not know the key can have begun another timeline at the same switch point, which leaves `history`
/// unchanged. A standby then withdraws what the last primary published.
pub(super) fn withdraw_outdated(cycle: &mut Cycle<'_>) {
    let Some((current, leader)) = cycle.cluster.lineage().published().zip(cycle.cluster.leader_member()) else {
        return;
    };
    let is_settled = leader.is_primary() && leader.is_running() && leader.data.checkpoint_after_promote != Some(false);
    if is_settled && leader.name != current.leader.as_str() {
        cycle.tail(Command::WriteTimeline(Box::new(TimelineState { current: None, ..stored(cycle) })));
    }
}
