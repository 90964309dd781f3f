//! Decides what to do with one replication slot, without a connection.

use crate::cluster::{LogicalSlot, SlotDefinition, SlotKind, WantedSlot};
use crate::types::{Lsn, PgVersion};
use serde_json::Value;

/// A subscriber of version 19 or later retains dead rows with this slot (`retain_dead_tuples`).
const CONFLICT_DETECTION: &str = "pg_conflict_detection";

/// A slot as the server reports it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Slot {
    pub name: String,
    /// The database and plugin of a logical slot.
    pub logical: Option<(String, String)>,
    pub database_oid: u32,
    pub two_phase: bool,
    pub restart_lsn: Option<Lsn>,
    pub confirmed_flush: Option<Lsn>,
    pub active: bool,
    pub xmin: Option<String>,
    pub catalog_xmin: Option<u64>,
    pub lost: bool,
    /// PostgreSQL synchronizes it to standbys (17 and later).
    pub failover: bool,
    /// It was created by that synchronization.
    pub synced: bool,
}

impl Slot {
    pub fn kind(&self) -> SlotKind {
        match &self.logical {
            None => SlotKind::Physical,
            Some((database, plugin)) => SlotKind::Logical { database: database.clone(), plugin: plugin.clone() },
        }
    }

    /// The position that is published.
    pub fn position(&self) -> Option<Lsn> {
        if self.logical.is_some() { self.confirmed_flush } else { self.restart_lsn }
    }

    /// Whether PostgreSQL or Citus has created it for a task of its own, and drops it afterwards.
    pub fn is_internal(&self) -> bool {
        self.name == CONFLICT_DETECTION || is_of_table_synchronization(&self.name) || moves_shards(self)
    }
}

/// The logical slots that `keep_logical_slots` applies to. A slot that is still being created has no position.
pub(crate) fn lasting(slots: &[Slot]) -> Vec<LogicalSlot> {
    let logical = |slot: &Slot| {
        let ((database, plugin), confirmed) = slot.logical.clone().zip(slot.confirmed_flush)?;
        let Slot { database_oid, failover, two_phase, active: is_active, lost: is_invalidated, .. } = *slot;
        let definition = SlotDefinition { database, database_oid, plugin, failover, two_phase };
        Some(LogicalSlot { name: slot.name.clone(), definition, confirmed, is_active, is_invalidated })
    };
    slots.iter().filter(|slot| !slot.is_internal()).filter_map(logical).collect()
}

/// PostgreSQL's slots for a subscriber's initial table copy: `pg_<subscription>_sync_<table>_<system>` (14 and later).
/// They are inactive during the copy, and the subscriber drops them.
fn is_of_table_synchronization(name: &str) -> bool {
    let number = |text: &str| !text.is_empty() && text.bytes().all(|b| b.is_ascii_digit());
    match name.split('_').collect::<Vec<_>>().as_slice() {
        ["pg", subscription, "sync", table, system] => [subscription, table, system].into_iter().all(|n| number(n)),
        _ => false,
    }
}

/// The slots that Citus uses to move and split shards: `citus_shard_<move|split>_slot_<numbers>`. Citus drops them.
fn moves_shards(slot: &Slot) -> bool {
    let Some((_, plugin)) = &slot.logical else { return false };
    let numbers = match plugin.as_str() {
        "pgoutput" => slot.name.strip_prefix("citus_shard_move_slot_"),
        "citus" => slot.name.strip_prefix("citus_shard_split_slot_"),
        _ => None,
    };
    let is_number = |text: &str| !text.starts_with('0') && !text.is_empty() && text.bytes().all(|b| b.is_ascii_digit());
    numbers.is_some_and(|numbers| matches!(numbers.split('_').count(), 2 | 3) && numbers.split('_').all(is_number))
}

/// The action for a wanted physical slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    Keep,
    Create,
    /// Drop and recreate the slot.
    Replace(Reason),
    Advance(Lsn),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reason {
    Xmin,
    NoRestartLsn,
}

pub(crate) fn is_ignored(slot: &Slot, ignore: &[Value]) -> bool {
    slot.kind().is_ignored(&slot.name, ignore)
}

/// A logical slot of the same name is kept: it could not be dropped.
pub(crate) fn physical(present: Option<&Slot>, wanted: &WantedSlot, drop_xmin: bool, version: PgVersion) -> Step {
    let Some(slot) = present else { return Step::Create };
    if slot.active || slot.logical.is_some() || !version.at_least(110_000) {
        return Step::Keep;
    }
    match (&slot.xmin, slot.restart_lsn) {
        // The slot is not expected to be used here, so its xmin would never advance and would hold back vacuum.
        (Some(_), _) if drop_xmin && wanted.expected_active == Some(false) => Step::Replace(Reason::Xmin),
        (Some(_), _) => Step::Keep,
        _ if wanted.expected_active == Some(true) => Step::Keep,
        (None, None) => Step::Replace(Reason::NoRestartLsn),
        (None, Some(from)) => wanted.lsn.filter(|target| *target > from).map_or(Step::Keep, Step::Advance),
    }
}

/// The position to advance a standby's logical slot to. It never exceeds the replay position.
pub(crate) fn logical_target(slot: &Slot, wanted: &WantedSlot, replay: Option<Lsn>) -> Option<Lsn> {
    let target = wanted.lsn?.min(replay?);
    slot.confirmed_flush.filter(|from| *from < target).map(|_| target)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    const V15: PgVersion = PgVersion(150_000);

    fn slot(change: impl FnOnce(&mut Slot)) -> Slot {
        let mut slot = Slot { name: "a".to_owned(), restart_lsn: Some(Lsn(100)), ..Slot::default() };
        change(&mut slot);
        slot
    }

    fn logical() -> Option<(String, String)> {
        Some(("d".to_owned(), "p".to_owned()))
    }

    #[test]
    fn a_wanted_slot_is_created_advanced_or_replaced() {
        let xmin = |s: &mut Slot| s.xmin = Some("7".to_owned());
        let no_lsn = |s: &mut Slot| s.restart_lsn = None;
        let (idle, used) = (Some(false), Some(true));
        for (present, lsn, expected_active, version, expected) in [
            (None, None, used, V15, Step::Create),
            (Some(slot(|_| ())), None, idle, V15, Step::Keep),
            (Some(slot(|_| ())), Some(200), idle, V15, Step::Advance(Lsn(200))),
            (Some(slot(|_| ())), Some(200), None, V15, Step::Advance(Lsn(200))),
            (Some(slot(|_| ())), Some(200), used, V15, Step::Keep),
            (Some(slot(|_| ())), Some(200), idle, PgVersion(100_000), Step::Keep),
            (Some(slot(|_| ())), Some(50), idle, V15, Step::Keep),
            (Some(slot(|s| s.active = true)), Some(200), idle, V15, Step::Keep),
            (Some(slot(xmin)), Some(200), idle, V15, Step::Replace(Reason::Xmin)),
            (Some(slot(xmin)), None, idle, V15, Step::Replace(Reason::Xmin)),
            (Some(slot(xmin)), Some(200), used, V15, Step::Keep),
            // The slot of an absent member, which may return to this node.
            (Some(slot(xmin)), None, None, V15, Step::Keep),
            (Some(slot(no_lsn)), None, idle, V15, Step::Replace(Reason::NoRestartLsn)),
            (Some(slot(no_lsn)), None, used, V15, Step::Keep),
            (Some(slot(no_lsn)), None, idle, PgVersion(90_500), Step::Keep),
            (Some(slot(|s| s.logical = logical())), Some(200), idle, V15, Step::Keep),
        ] {
            let wanted = WantedSlot { expected_active, ..WantedSlot::physical("a", lsn.map(Lsn)) };
            assert_eq!(physical(present.as_ref(), &wanted, true, version), expected, "{present:?} {wanted:?}");
            // Without a leader, a slot with an xmin is kept.
            let unled = physical(present.as_ref(), &wanted, false, version);
            let kept = expected == Step::Replace(Reason::Xmin);
            assert_eq!(unled, if kept { Step::Keep } else { expected }, "{present:?} {wanted:?}");
        }
    }

    #[test]
    fn a_logical_slot_is_not_moved_past_replay() {
        let at = |lsn: u64| slot(|s| (s.logical, s.confirmed_flush) = (logical(), Some(Lsn(lsn))));
        for (from, published, replay, expected) in [
            (100, Some(200), Some(300), Some(200)),
            (100, Some(300), Some(200), Some(200)),
            (200, Some(300), Some(200), None),
            (200, Some(200), Some(300), None),
            (100, None, Some(300), None),
            (100, Some(200), None, None),
        ] {
            let wanted = WantedSlot::physical("a", published.map(Lsn));
            assert_eq!(logical_target(&at(from), &wanted, replay.map(Lsn)), expected.map(Lsn));
        }
    }

    #[test]
    fn slots_that_match_every_field_of_a_matcher_are_ignored() {
        let logical = slot(|s| s.logical = logical());
        for (matcher, physical, of_logical) in [
            (json!({"name": "a"}), true, true),
            (json!({"name": "b"}), false, false),
            (json!({"name": "a", "type": "physical"}), true, false),
            (json!({"name": "a", "type": "logical"}), false, true),
            (json!({"name": "a", "database": "d", "plugin": "p", "type": "logical"}), false, true),
            (json!({"database": "d"}), false, true),
            (json!({"database": "other", "plugin": "p"}), false, false),
            (json!({"type": "physical"}), true, false),
            (json!({"name": "", "type": "physical"}), false, false),
            (json!({}), true, true),
            (json!("a"), false, false),
        ] {
            let ignore = [json!({"name": "nobody"}), matcher];
            let found = (is_ignored(&slot(|_| ()), &ignore), is_ignored(&logical, &ignore));
            assert_eq!(found, (physical, of_logical), "{ignore:?}");
        }
    }

    #[test]
    fn every_slot_is_ignored_while_the_configuration_cannot_tell_which_are_wanted() {
        for (dynamic, kept) in [
            (json!({"slots": "a"}), true),
            (json!({"slots": ["a"]}), true),
            (json!({"slots": {}}), false),
            (json!({"slots": null}), false),
            (json!({"postgresql": {"use_slots": "ture"}}), true),
            (json!({"postgresql": {"use_slots": "off"}}), false),
        ] {
            let (global, _) = crate::config::DynamicConfig::of_dynamic(dynamic.as_object().unwrap());
            for slot in [slot(|_| ()), slot(|s| s.logical = logical())] {
                assert_eq!(is_ignored(&slot, &global.ignore_slots), kept, "{dynamic}");
            }
        }
    }
}
