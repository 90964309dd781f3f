//! Derives the record of the logical slots from the previous one, the primary's slots and the declarations.

use crate::cluster::{LogicalSlot, SlotDefinition, SlotEntry, SlotKind, SlotState, slot_name};
use crate::ha::Level;
use crate::ha::cycle::Cycle;
use crate::ha::permanent_slots::kind;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// How long a slot is [`SlotState::New`], and at least how long it is [`SlotState::Dropped`].
const SETTLING_TIME: Duration = Duration::from_secs(90);

pub(super) fn entries(cycle: &Cycle<'_>, slots: &[LogicalSlot]) -> BTreeMap<String, SlotEntry> {
    let recorded = cycle.cluster.status.logical.iter().flat_map(|record| record.slots.keys());
    let names: BTreeSet<&String> = recorded.chain(slots.iter().map(|slot| &slot.name)).collect();
    let entry = |name: &String| Some((name.clone(), entry(cycle, name, slots.iter().find(|it| it.name == *name))?));
    names.into_iter().filter_map(entry).collect()
}

fn entry(cycle: &Cycle<'_>, name: &str, slot: Option<&LogicalSlot>) -> Option<SlotEntry> {
    let (global, record) = (&cycle.view.global, cycle.cluster.status.logical.as_deref());
    let previous = record.and_then(|record| record.slots.get(name));
    let declaration = global.slots.get(name).map(kind);
    let is_unreadable = global.ignore_slots.iter().any(|it| it.as_object().is_some_and(serde_json::Map::is_empty));
    // A typing error in the configuration changes nothing.
    if previous.is_some() && (is_unreadable || declaration == Some(None)) {
        return previous.cloned();
    }
    let declares = |definition: &SlotDefinition| declaration == Some(Some(definition.kind()));
    let has_settled = |state: SlotState| {
        let since = cycle.memory.logical.state_since(name, state);
        since.is_some_and(|since| cycle.view.now.since(since) >= SETTLING_TIME)
    };
    let ended = |previous: &SlotEntry, state, declared| SlotEntry {
        state,
        declared,
        lacks_failover: false,
        definition: previous.definition.clone(),
    };
    let is_ignored = |kind: SlotKind| kind.is_ignored(name, &global.ignore_slots);
    let Some(slot) = slot.filter(|slot| declares(&slot.definition) || !is_ignored(slot.definition.kind())) else {
        let previous = previous?;
        if previous.declared && previous.state != SlotState::Dropped && declares(&previous.definition) {
            return Some(ended(previous, SlotState::Lost, true));
        }
        let is_over = has_settled(SlotState::Dropped) && do_all_stream(cycle);
        return (!is_over).then(|| ended(previous, SlotState::Dropped, false));
    };
    let previous = previous.filter(|previous| previous.definition.kind() == slot.definition.kind());
    let declared = declares(&slot.definition);
    if let Some(previous) = previous.filter(|previous| previous.declared && !declared) {
        return Some(ended(previous, SlotState::Dropped, true));
    }
    let previous = previous.filter(|previous| previous.is_usable());
    let was_kept = previous.is_some_and(|previous| previous.state == SlotState::Kept);
    let state = match () {
        () if slot.is_invalidated => SlotState::Lost,
        () if declared || was_kept || has_settled(SlotState::New) => SlotState::Kept,
        () => SlotState::New,
    };
    // On the same primary, it is the slot's owner who has turned `failover` off.
    let is_inherited = record.is_some_and(|record| record.leader != cycle.me());
    let was_failover = previous.is_some_and(|it| it.lacks_failover || is_inherited && it.definition.failover);
    let lacks_failover = was_failover && !slot.definition.failover && !slot.is_invalidated;
    let definition = SlotDefinition { failover: slot.definition.failover || lacks_failover, ..slot.definition.clone() };
    Some(SlotEntry { definition, state, declared, lacks_failover })
}

/// A standby that streams drops every copy that the record lacks. An absent one could be promoted before it streams.
fn do_all_stream(cycle: &Cycle<'_>) -> bool {
    let cluster = &cycle.cluster;
    let is_present = |slot: &String| cluster.members.iter().any(|member| slot_name(member.name.as_str()) == *slot);
    let mut standbys = cluster.members.iter().filter(|it| it.name != cycle.me() && !it.data.tags.nostream());
    cluster.status.retain_slots.iter().flatten().all(is_present)
        && standbys.all(|member| member.data.replication_state.as_deref() == Some("streaming"))
}

/// Notes since when each slot has its state, and logs a loss.
pub(super) fn note_changes(cycle: &mut Cycle<'_>, entries: &BTreeMap<String, SlotEntry>) {
    let cluster = Arc::clone(&cycle.cluster);
    let states = entries.iter().map(|(name, entry)| (name, entry.state));
    let changed = cycle.memory.logical.observe_states(states, cycle.view.now);
    for (name, entry) in entries.iter().filter(|(name, _)| changed.contains(name)) {
        let record = cluster.status.logical.as_deref();
        let Some(record) = record.filter(|record| record.usable().any(|(usable, _)| usable == name)) else { continue };
        let has_vanished = entry.state == SlotState::Dropped && !entry.declared && record.leader != cycle.me();
        if entry.state == SlotState::Lost {
            let text = format!("Logical slot {name} is lost or invalidated. Run `patronictl doctor` to see what to do");
            cycle.log(Level::Error, text);
        } else if has_vanished {
            let text = format!(
                "Logical slot {name} of the former primary {} does not exist on this server. Unless it was dropped on \
                 purpose, its consumer must take a new snapshot",
                record.leader
            );
            cycle.log(Level::Error, text);
        }
    }
}
