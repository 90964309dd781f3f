//! A copy of a slot's file restarts the standby, so the leader lets one standby at a time make it.

use super::usable;
use crate::cluster::{
    CopyState, LogicalSlot, Member, PgState, ReplicationConnection, SlotEntry, SlotState, WantedSlot, slot_name,
    sync_list,
};
use crate::config::settings::SynchronousMode;
use crate::ha::cycle::Cycle;
use crate::ha::rules::replicate::sync;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// How long a standby of PostgreSQL 16 or later may try without a restart, which needs the consumer's confirmation.
const PATIENCE: Duration = Duration::from_secs(30);
const PATIENCE_IN_SWITCHOVER: Duration = Duration::from_secs(3);
/// After this time, a running standby that still lacks slots gives way to the next.
const TURN: Duration = Duration::from_secs(60);
/// The pause before a standby restarts for the same slots again.
const RETRY: Duration = Duration::from_mins(10);
const RETRY_IN_SWITCHOVER: Duration = Duration::from_secs(20);
/// The length of a standby's cycle while a switchover may be waiting for it.
const POLL: Duration = Duration::from_millis(250);

/// The leader's choice of the standby that may restart now.
pub(super) fn choose(
    cycle: &mut Cycle<'_>,
    entries: &BTreeMap<String, SlotEntry>,
    slots: &[LogicalSlot],
) -> Option<String> {
    let (cluster, now) = (Arc::clone(&cycle.cluster), cycle.view.now);
    let lacks = |member: &&Member| member.data.logical_slots.values().any(|copy| *copy == CopyState::Missing);
    let memory = &mut cycle.memory.logical;
    memory.observe_lacking(cluster.members.iter().filter(lacks).map(|member| member.name.as_str()), now);
    let turn_since = memory.take_turn().unwrap_or(now);
    let record = cluster.status.logical.as_deref();
    if let Some(holder) = record.and_then(|record| cluster.member(record.copier.as_deref()?)) {
        // If the copy keeps a server from starting, no other standby may follow it, unless a switchover asks for that.
        let gives_way = cycle.memory.logical.handover().is_some_and(|it| holder.name != it.candidate.as_str());
        let is_down = holder.data.state != Some(PgState::Running) && !gives_way;
        let is_busy = may_restart(cycle, holder, entries, slots) || !is_streaming(holder);
        if is_down || is_busy && now.since(turn_since) < TURN {
            cycle.memory.logical.give_turn(turn_since);
            return Some(holder.name.to_string());
        }
        cycle.memory.logical.end_turn(holder.name.as_str());
        // The next cycle sees whether it confirms commits again.
        cycle.wake_within(POLL);
        return None;
    }
    let waiting = cluster.members.iter().filter(|it| is_streaming(it) && may_restart(cycle, it, entries, slots));
    let next = waiting.min_by_key(|member| cycle.memory.logical.lacking_since(member.name.as_str()))?;
    cycle.info(format!("Letting {} restart to copy logical slots", next.name));
    cycle.memory.logical.give_turn(now);
    Some(next.name.to_string())
}

pub(super) fn is_streaming(member: &Member) -> bool {
    member.data.state == Some(PgState::Running) && member.data.replication_state.as_deref() == Some("streaming")
}

fn may_restart(
    cycle: &Cycle<'_>,
    member: &Member,
    entries: &BTreeMap<String, SlotEntry>,
    slots: &[LogicalSlot],
) -> bool {
    let memory = &cycle.memory.logical;
    let Some(lacking_since) = memory.lacking_since(member.name.as_str()) else { return false };
    let waited = cycle.view.now.since(lacking_since);
    let needs_restart = |name: &str, patience: Duration| {
        let can_confirm = |slot: &LogicalSlot| slot.name == name && slot.is_active && !slot.definition.two_phase;
        waited >= patience || !cycle.facts.version_at_least(160_000) || !slots.iter().any(can_confirm)
    };
    let mut missing =
        usable(entries).filter(|(name, _)| member.data.logical_slots.get(*name) == Some(&CopyState::Missing));
    if let Some(handover) = memory.handover() {
        return member.name == handover.candidate.as_str()
            && missing.any(|(name, _)| needs_restart(name, PATIENCE_IN_SWITCHOVER));
    }
    let patience = PATIENCE.max(cycle.view.global.loop_wait * 6);
    let hands_over = is_requested(cycle) || cycle.memory.demotion.is_under_way() || cycle.memory.process_end.is_some();
    let is_idle = cycle.cluster.running_operation().is_none_or(crate::cluster::Operation::awaits_operator);
    let is_quiet = !hands_over && !cycle.facts.paused && is_idle;
    is_quiet
        && missing.any(|(name, entry)| {
            entry.state == SlotState::Kept && needs_restart(name, patience) && is_dispensable(cycle, member, entry)
        })
}

/// Whether strict mode lets commits go on without this standby. If the cluster has no spare standby, the operator
/// accepts the interruption by declaring the slot.
fn is_dispensable(cycle: &Cycle<'_>, member: &Member, entry: &SlotEntry) -> bool {
    let Some(status) = &cycle.view.status else { return false };
    if !cycle.view.global.synchronous_mode_strict || !sync::is_active(cycle) {
        return true;
    }
    let needed = sync_list::parse(&status.synchronous_standby_names).unwrap_or_default().num;
    let is_priority = sync::mode(cycle) == SynchronousMode::On;
    let can_confirm = |other: &Member, row: &ReplicationConnection| {
        let is_its = row.slot_name == Some(slot_name(other.name.as_str())) && row.state == "streaming";
        let is_listed = row.sync_state != "async" || is_priority && !other.data.tags.nosync();
        is_its && is_listed && !status.stalled_senders.contains(&row.pid)
    };
    let others = cycle.cluster.members.iter().filter(|other| other.name != member.name && is_streaming(other));
    let confirming = others.filter(|other| status.replication.iter().any(|row| can_confirm(other, row))).count();
    let present = cycle.cluster.members.iter().filter(|member| !member.data.tags.nosync()).count();
    let has_spare = present.max(cycle.cluster.confirming_servers().len()) > needed + 1;
    confirming >= needed || entry.declared && !has_spare
}

/// Whether the leader lets this standby restart.
fn has_turn(cycle: &Cycle<'_>) -> bool {
    cycle.cluster.status.logical.as_ref().is_some_and(|record| {
        record.copier.as_deref() == Some(cycle.me()) && cycle.facts.leader.as_ref() == Some(&record.leader)
    })
}

fn is_requested(cycle: &Cycle<'_>) -> bool {
    cycle.cluster.failover.as_ref().is_some_and(|key| key.leader.is_some() && key.scheduled_at.is_none())
}

/// Shortens the cycles of a standby for which a switchover or the other standbys may be waiting.
pub(in crate::ha::rules) fn hurry(cycle: &mut Cycle<'_>) {
    let is_lacking = cycle.memory.logical.copies().values().any(|copy| *copy != CopyState::Ready);
    if is_lacking && is_requested(cycle) {
        cycle.wake_within(POLL);
    }
}

/// Whether this standby restarts now to copy these slots. If so, the attempt is noted.
pub(in crate::ha::rules) fn begin(cycle: &mut Cycle<'_>, slots: &[WantedSlot]) -> bool {
    let names: Vec<String> = slots.iter().map(|slot| slot.name.clone()).collect();
    let pause = if is_requested(cycle) { RETRY_IN_SWITCHOVER } else { RETRY };
    let has_failed = cycle.memory.logical.has_tried(&names, pause, cycle.view.now);
    if !has_turn(cycle) || has_failed {
        return false;
    }
    // The candidate of a switchover must stay synchronous.
    if sync::mode(cycle) == SynchronousMode::On && !is_requested(cycle) && sync::must_wait_for_release(cycle) {
        return false;
    }
    cycle.memory.logical.begin_copy(names, cycle.view.now);
    true
}
