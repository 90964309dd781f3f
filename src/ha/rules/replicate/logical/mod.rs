//! `keep_logical_slots`: the leader publishes the primary's logical slots, and the standbys keep copies of them.
//! docs/internals/logical-slots.md describes the protocol.

mod awaited;
pub mod copies;
pub mod handover;
mod record;

use crate::cluster::{CopyState, LogicalPlan, LogicalSlot, Role, SlotEntry, SlotRecord, SlotState, WantedSlot};
use crate::ha::Command;
use crate::ha::cycle::Cycle;
use crate::types::Lsn;
use indexmap::IndexMap;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The logical slots of the local primary, if this member manages them.
fn originals(cycle: &Cycle<'_>) -> Option<Vec<LogicalSlot>> {
    let is_known = cycle.view.global.keeps_logical_slots() && cycle.cluster.config.is_some();
    let status = cycle.view.status.as_ref().filter(|status| is_known && !status.in_recovery)?;
    Some(cycle.logical_slots.as_ref().unwrap_or(&status.logical_slots).clone())
}

fn usable(entries: &BTreeMap<String, SlotEntry>) -> impl Iterator<Item = (&String, &SlotEntry)> {
    entries.iter().filter(|(_, entry)| entry.is_usable())
}

/// The part of a slot plan for logical slots. `declared` are the logical slots in `slots` that apply to this member.
pub fn plan(cycle: &mut Cycle<'_>, declared: &[WantedSlot]) -> Option<Box<LogicalPlan>> {
    if !cycle.view.global.keeps_logical_slots() {
        return None;
    }
    let cluster = Arc::clone(&cycle.cluster);
    let published = cluster.status.logical.as_deref();
    let Some(slots) = originals(cycle) else { return Some(Box::new(plan_of_standby(cycle, published))) };
    let entries = record::entries(cycle, &slots);
    let names = |which: fn(&SlotEntry) -> bool| entries.iter().filter(move |it| which(it.1)).map(|it| it.0.clone());
    let creation = |slot: &WantedSlot| {
        let earlier = entries.get(&slot.name).filter(|entry| entry.declared && entry.state != SlotState::Dropped);
        (slot.name.clone(), (slot.kind.clone(), earlier.map(|entry| entry.definition.database_oid)))
    };
    let mut copies = cluster.members.iter().flat_map(|member| member.data.logical_slots.values());
    let has_failover_slot = usable(&entries).any(|(_, entry)| entry.definition.failover);
    Some(Box::new(LogicalPlan {
        create: declared.iter().map(creation).collect(),
        drop: names(|entry| entry.declared && entry.state == SlotState::Dropped).collect(),
        enable_failover: names(|entry| entry.lacks_failover).collect(),
        log_snapshot: cycle.facts.version_at_least(160_000) && copies.any(|copy| *copy != CopyState::Ready),
        awaited: if has_failover_slot { awaited::on_primary(cycle) } else { Vec::new() },
        ..LogicalPlan::default()
    }))
}

fn plan_of_standby(cycle: &mut Cycle<'_>, published: Option<&SlotRecord>) -> LogicalPlan {
    let is_streaming = cycle.view.status.as_ref().is_some_and(crate::cluster::NodeStatus::is_streaming);
    let has_primary = cycle.cluster.leader_member().is_some_and(|leader| leader.data.role == Some(Role::Primary));
    // After the loss of the DCS, the leader has yet to publish its slots.
    let has_copies = is_streaming && has_primary && !cycle.facts.has_lock && cycle.cluster.status.optime.is_some();
    let Some(record) = published else { return LogicalPlan { has_copies, ..LogicalPlan::default() } };
    // The last primary may be restarting. A slot that it has under such a name is a new one.
    let dropped = record.slots.iter().filter(|(_, it)| it.state == SlotState::Dropped && record.leader != cycle.me());
    let has_failover_slot = record.usable().any(|(_, entry)| entry.definition.failover);
    LogicalPlan {
        drop: dropped.map(|(name, _)| name.clone()).collect(),
        has_copies,
        originals: record.usable().map(|(name, entry)| (name.clone(), entry.definition.clone())).collect(),
        // From a promotion until the next cycle, consumers wait for all members.
        awaited: if has_failover_slot { awaited::member_slots(cycle) } else { Vec::new() },
        ..LogicalPlan::default()
    }
}

/// The record for the `status` key, or `None` to leave it as it is. Adds the positions of its slots to `positions`.
pub fn publish(cycle: &mut Cycle<'_>, positions: &mut IndexMap<String, Lsn>) -> Option<Box<SlotRecord>> {
    let was_published = cycle.cluster.status.logical.is_some();
    if !cycle.view.global.keeps_logical_slots() {
        announce_safety(cycle, &BTreeMap::new());
        return was_published.then(Box::default);
    }
    let slots = originals(cycle)?;
    let entries = record::entries(cycle, &slots);
    record::note_changes(cycle, &entries);
    for slot in &slots {
        if entries.get(&slot.name).is_some_and(SlotEntry::is_usable) {
            positions.insert(slot.name.clone(), slot.confirmed);
        }
    }
    announce_safety(cycle, &entries);
    let copier = copies::choose(cycle, &entries, &slots);
    let record = SlotRecord { leader: cycle.me().to_owned(), slots: entries, copier };
    (was_published || !record.slots.is_empty()).then(|| Box::new(record))
}

/// Tells the next stop whose consumers can continue on the next primary.
fn announce_safety(cycle: &mut Cycle<'_>, entries: &BTreeMap<String, SlotEntry>) {
    let candidate = cycle.cluster.failover.as_ref().filter(|key| key.scheduled_at.is_none());
    let candidate = candidate.and_then(|key| key.candidate.as_deref());
    let others = cycle.cluster.members.iter().filter(|it| it.name != cycle.me() && !it.data.tags.nofailover());
    let successors: Vec<_> = others.filter(|it| candidate.is_none_or(|name| it.name == name)).collect();
    let safety: BTreeMap<String, bool> = usable(entries)
        .filter(|_| !successors.is_empty())
        .map(|(name, _)| (name.clone(), successors.iter().all(|member| member.has_copy_of(name))))
        .collect();
    if cycle.memory.logical.announce_safety(&safety) {
        cycle.defer(Command::SetSlotSafety(safety));
    }
}

/// Forgets what only a leader or only a standby knows.
pub fn bookkeeping(cycle: &mut Cycle<'_>) {
    handover::bookkeeping(cycle);
    let memory = &mut cycle.memory.logical;
    if cycle.facts.is_primary || !cycle.facts.running {
        memory.forget_copies();
    }
    if !cycle.facts.is_leader {
        memory.step_down();
    }
}
