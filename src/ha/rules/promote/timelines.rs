//! The `timeline` key: a promotion reserves its number there, and the primary publishes the identity of its timeline.

use crate::cluster::{History, NodeStatus, PublishedTimeline, TimelineOrigin, TimelineStart, TimelineState};
use crate::ha::Command;
use crate::ha::call;
use crate::ha::cycle::{Cycle, EarlyExit};
use crate::types::{Lsn, Timeline};
use std::sync::Arc;
use std::time::Duration;

/// A promotion skips at most this many numbers. A higher number in the DCS or from another member is not plausible.
const MAX_SKIPPED: u32 = 1000;
/// Identities that are kept, the primary's own included.
const KEPT_IDENTITIES: usize = 8;
/// Published for a timeline whose identity is lost, so that the members on its twin do not stream from its successor.
const LOST_IDENTITY: u32 = 0;
/// How soon a reservation is tried again.
const RETRY: Duration = Duration::from_millis(500);

/// The key as the next write must find it.
pub fn stored(cycle: &Cycle<'_>) -> TimelineState {
    let system_id = cycle.facts.system_id.map(|id| id.to_string()).unwrap_or_default();
    let state = &cycle.cluster.timeline_state;
    match state.system_id == system_id {
        true => state.clone(),
        false => TimelineState { system_id, ..without_timelines(state) },
    }
}

/// The parts of the key that describe servers, whatever their data is.
fn without_timelines(state: &TimelineState) -> TimelineState {
    let (unfenced, servers) = (state.unfenced.clone(), state.servers.clone());
    TimelineState { revision: state.revision, unfenced, servers, ..TimelineState::default() }
}

/// The number for this member's promotion: above all that the DCS, the members and the archive have shown.
pub fn next_number(cycle: &Cycle<'_>, status: &NodeStatus, archived: Timeline) -> Timeline {
    let state = stored(cycle);
    let own = status.wal_end().timeline().max(cycle.view.server.facts.newest_timeline).unwrap_or(Timeline(1));
    let is_own_reservation = state.reserved_by.as_deref() == Some(cycle.me());
    let reserved = Timeline(state.reserved.0.saturating_sub(u32::from(is_own_reservation)));
    // `restore_command` reads only the first backup repository.
    let archived = archived.max(crate::ha::backup::highest_foreign_timeline(&cycle.cluster));
    let seen =
        [cycle.memory.race.newest_seen().unwrap_or_default(), cycle.cluster.lineage().highest(), reserved, archived];
    let used = seen.into_iter().filter(|timeline| is_plausible(*timeline, own)).fold(own, Timeline::max);
    Timeline(used.0.saturating_add(1))
}

fn is_plausible(timeline: Timeline, own: Timeline) -> bool {
    timeline.0 < own.0.saturating_add(MAX_SKIPPED)
}

/// Reserves that number. `None`: the promotion has to wait.
pub fn reserve(cycle: &mut Cycle<'_>, status: &NodeStatus, archived: Timeline) -> Result<Option<Timeline>, EarlyExit> {
    let mut state = stored(cycle);
    let lineage = cycle.cluster.lineage();
    let me = cycle.me();
    let number = next_number(cycle, status, archived);
    let is_reserved = state.reserved == number && state.reserved_by.as_deref() == Some(me);
    let left_ahead = cycle.memory.takeover.get().map(|takeover| takeover.left_ahead().to_vec()).unwrap_or_default();
    let are_recorded = left_ahead.iter().all(|name| state.ahead_of_candidate.get(name) == Some(&number));
    if is_reserved && are_recorded && state.reserved_at <= status.replay_lsn {
        return Ok(Some(number));
    }
    state.ahead_of_candidate.extend(left_ahead.into_iter().map(|name| (name, number)));
    let skipped = Timeline(number.0.saturating_sub(1));
    if lineage.is_unreserved(skipped) && Some(skipped) != status.wal_end().timeline() {
        state.unreserved = Some(skipped);
    }
    (state.reserved, state.reserved_by, state.reserved_at) = (number, Some(me.to_owned()), status.replay_lsn);
    if cycle.memory.takeover.get().is_some_and(|takeover| takeover.is_manual_failover()) {
        state.unverified_until = None;
    } else if cycle.cluster.is_without_past() {
        state.unverified_until = Some((number, Lsn(0)));
    }
    if let Some(current) = state.current.as_mut() {
        // An operator promotes a diverged member: its ancestors are not those of the last primary.
        if lineage.origin_of(me, crate::ha::rules::repair::ancestry::own_end(cycle, status)) == TimelineOrigin::Suspect
        {
            let lost = |timeline| TimelineStart { timeline, crc: LOST_IDENTITY };
            current.starts = lineage.promoted_by_hand(me).map(lost).into_iter().collect();
        } else if lineage.locate(status.wal_end()).is_none() {
            current.starts = status.timeline_start.into_iter().collect();
        }
    }
    let failure = match cycle.ask(call::write_timeline(state.clone()))? {
        Ok(revision) => {
            cycle.memory.promotion.end_reservation();
            Arc::make_mut(&mut cycle.cluster).timeline_state =
                TimelineState { revision: Some(revision), ..state.clone() };
            return Ok(Some(state.reserved));
        }
        Err(failure) => failure,
    };
    cycle.warn(format!("Could not reserve timeline {} in the DCS: {failure}", state.reserved));
    // A DCS that renews the lock but keeps refusing this key must not leave the cluster without a primary, unless a
    // standby would then lose its data.
    let since = cycle.memory.promotion.fail_reservation(cycle.view.now);
    cycle.wake_within(RETRY);
    Ok((are_recorded && cycle.view.now.since(since) >= cycle.view.global.regular_ttl()).then_some(state.reserved))
}

/// `pg_receivewal` fetches only the history file of the current timeline, so nothing can close the gap in its archive.
pub fn warn_of_gap(cycle: &mut Cycle<'_>, status: &NodeStatus, number: Timeline) {
    let own = status
        .wal_end()
        .timeline()
        .or(cycle.memory.last_timeline.get())
        .or(crate::ha::rules::elect::poll::checkpoint_timeline(cycle));
    if let Some(own) = own.filter(|own| own.0.saturating_add(1) < number.0) {
        cycle.warn(format!(
            "This promotion skips from timeline {own} to {number}. An archive that pg_receivewal or Barman streams \
             lacks the history files in between, and a restore of an earlier backup ends there without an error. \
             Take a new backup, or restore with recovery_target_timeline = {number}"
        ));
    }
}

/// Releases the number of a promotion that has not begun, so that the next promotion does not skip it.
pub fn cancel_reservation(cycle: &mut Cycle<'_>) -> Result<(), EarlyExit> {
    let state = stored(cycle);
    let is_unused = cycle.view.server.facts.newest_timeline.is_some_and(|newest| newest < state.reserved);
    if state.reserved_by.as_deref() == Some(cycle.me()) && is_unused && !cycle.is_promoting() {
        let reserved = Timeline(state.reserved.0.saturating_sub(1));
        let state = TimelineState { reserved, reserved_by: None, reserved_at: None, ..state };
        // After a failure the number is skipped.
        cycle.ask(call::write_timeline(state))?.ok();
    }
    Ok(())
}

/// The primary publishes its timeline, with `history` as it is about to be in the DCS.
pub fn publish(cycle: &mut Cycle<'_>, status: &NodeStatus, history: &History) {
    let state = stored(cycle);
    let timeline = status.timeline;
    let on_disk = cycle.view.server.facts.newest_timeline.unwrap_or_default();
    let highest = state.reserved.max(timeline).max(on_disk).max(newest_of_members(cycle, timeline));
    let unverified_until = state.unverified_until.or(unverified_in_empty_dcs(cycle, status));
    if highest.0 == 1 && state.reserved.0 == 0 && unverified_until.is_none() {
        return;
    }
    let own = status.timeline_start.filter(|start| start.timeline == timeline);
    let is_in_history = |number| history.lines.iter().any(|line| line.timeline == number);
    let is_unread = |number| own.is_none() && number == timeline;
    let is_kept = |number| is_in_history(number) || is_unread(number);
    let before = cycle.cluster.lineage().published().into_iter().flat_map(|current| current.starts.iter().copied());
    let mut starts: Vec<_> = before.filter(|start| is_kept(start.timeline)).chain(own).collect();
    starts.drain(..starts.len().saturating_sub(KEPT_IDENTITIES));
    let parent = history.end();
    let stored_end = cycle.cluster.history.as_deref().and_then(History::end);
    let replaces = match stored_end == parent {
        true => {
            state.current.as_ref().filter(|current| current.timeline == timeline).and_then(|current| current.replaces)
        }
        false => Some(stored_end.unwrap_or_default()),
    };
    let current = PublishedTimeline { timeline, leader: cycle.me().to_owned(), parent, replaces, highest, starts };
    // The timeline of this member is the cluster's now, however it began.
    let mut promoted_by_hand = state.promoted_by_hand.clone();
    promoted_by_hand.remove(cycle.me());
    let abandoned = Some(highest).filter(|it| *it > timeline && cycle.cluster.lineage().is_unreserved(*it));
    let mut ahead_of_candidate = state.ahead_of_candidate.clone();
    let has_followed = |name: &str, first| cycle.cluster.member(name).is_some_and(|it| it.data.timeline >= Some(first));
    ahead_of_candidate.retain(|name, first| name != cycle.me() && !has_followed(name, *first));
    let wanted = TimelineState {
        system_id: state.system_id.clone(),
        reserved: highest,
        current: Some(current),
        unverified_until,
        unreserved: abandoned.or(state.unreserved),
        promoted_by_hand,
        ahead_of_candidate,
        ..without_timelines(&state)
    };
    if wanted != state {
        cycle.defer(Command::WriteTimeline(Box::new(wanted)));
    }
}

/// A standby leader publishes the remote cluster's timeline, with `history` as it is about to be in the DCS. The other
/// numbers that this cluster has used are then abandoned. Returns whether the key was written.
pub fn publish_remote(
    cycle: &mut Cycle<'_>,
    timeline: Timeline,
    start: Option<TimelineStart>,
    history: &History,
) -> Result<bool, EarlyExit> {
    let state = stored(cycle);
    let lineage = cycle.cluster.lineage();
    let before = cycle.cluster.history.clone().unwrap_or_default();
    let mut starts = lineage.published().map(|current| current.starts.clone()).unwrap_or_default();
    starts.retain(|it| history.lines.iter().any(|line| line.timeline == it.timeline && before.has_switch(line)));
    starts.extend(start.filter(|own| own.timeline == timeline));
    let current = PublishedTimeline {
        timeline,
        leader: cycle.me().to_owned(),
        parent: history.end(),
        replaces: Some(before.end().unwrap_or_default()),
        highest: state.reserved.max(lineage.highest()).max(timeline),
        starts,
    };
    Ok(cycle.ask(call::write_timeline(TimelineState { current: Some(current), left: None, ..state }))?.is_ok())
}

/// The newest timeline that a member is on. The primary abandons it if it is a later one, so that member has diverged.
fn newest_of_members(cycle: &Cycle<'_>, own: Timeline) -> Timeline {
    // During an upgrade, members can have the timelines of another system identifier.
    if cycle.facts.paused || cycle.cluster.running_operation().is_some_and(|it| it.upgrade().is_some()) {
        return own;
    }
    let others = cycle.cluster.members.iter().filter(|member| member.name != cycle.me());
    others.filter_map(|member| member.data.timeline).filter(|it| is_plausible(*it, own)).fold(own, Timeline::max)
}

/// For a primary that has just taken the lock in an empty DCS: up to where it cannot know of another leader.
fn unverified_in_empty_dcs(cycle: &Cycle<'_>, status: &NodeStatus) -> Option<(Timeline, Lsn)> {
    if !cycle.facts.unlocked || !cycle.cluster.is_without_past() || cycle.facts.paused {
        return None;
    }
    let before = &cycle.view.memory;
    if before.leads_until() > Some(cycle.view.now) {
        // It has led until now. Members can still be keeping their data from an earlier loss of the keys.
        return before.last_led.as_ref()?.timeline_key()?.unverified_until;
    }
    Some((status.timeline, status.write_lsn))
}

/// A server that a bootstrap has restored from a backup knows as little of the last leader as one that was elected in an
/// empty DCS. This precedes its lock, so that no member compares its history with it before.
pub fn record_bootstrap(cycle: &mut Cycle<'_>) -> Result<(), EarlyExit> {
    let running = cycle.view.status.as_ref().map(|status| (status.timeline, status.write_lsn));
    let on_disk = cycle.view.server.facts.control.as_ref().map(|control| (control.timeline, control.checkpoint_lsn));
    // initdb gives a new system identifier, and a recovery ends on a new timeline.
    let unverified_until = running.max(on_disk).filter(|(timeline, _)| timeline.0 > 1);
    let state = stored(cycle);
    if unverified_until.is_none() || state.unverified_until.is_some() || !cycle.facts.unlocked {
        return Ok(());
    }
    match cycle.ask(call::write_timeline(TimelineState { unverified_until, ..state }))? {
        Err(failure) if failure.is_unconfirmed() => return Err(EarlyExit::DcsUnreachable),
        Err(failure) => cycle.warn(format!("Could not record the restored timeline in the DCS: {failure}")),
        Ok(_) => {}
    }
    Ok(())
}

/// A primary that cannot read its history file publishes at least its switch point. Otherwise the position in `status`
/// would be compared with WAL of the old timeline that this primary never had.
pub fn publish_switch_point(cycle: &mut Cycle<'_>, status: &NodeStatus) {
    let timeline = cycle.cluster.lineage().timeline();
    let is_due = status.timeline > timeline && cycle.cluster.unpublished_switch_point().is_none();
    if let Some(lsn) = status.promoted_at
        && is_due
    {
        cycle.defer(Command::WriteTimeline(Box::new(TimelineState { left: Some((timeline, lsn)), ..stored(cycle) })));
    }
}

/// A leader that does not know the key can have begun another timeline at the same switch point, which leaves `history`
/// unchanged. A standby then withdraws what the last primary published.
pub fn withdraw_outdated(cycle: &mut Cycle<'_>) {
    let Some((current, leader)) = cycle.cluster.lineage().published().zip(cycle.cluster.leader_member()) else {
        return;
    };
    let is_settled = leader.is_primary() && leader.is_running() && leader.data.checkpoint_after_promote != Some(false);
    if is_settled && leader.name != current.leader.as_str() {
        cycle.defer(Command::WriteTimeline(Box::new(TimelineState { current: None, ..stored(cycle) })));
    }
}
