//! Decides what to do with one replication slot, without a connection.

use crate::cluster::{LogicalSlot, SlotDefinition, SlotKind, SlotPlan, WantedSlot, is_table_sync_slot};
use crate::config::DynamicConfig;
use crate::types::{Lsn, PgVersion};
use serde_json::Value;

/// A subscriber of version 19 or later retains dead rows with this slot (`retain_dead_tuples`).
const CONFLICT_DETECTION: &str = "pg_conflict_detection";

/// A slot as the server reports it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Slot {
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
    /// For the slot of a first table synchronization: this server had it as a primary.
    pub is_from_primary: bool,
}

impl Slot {
    #[must_use]
    pub fn kind(&self) -> SlotKind {
        match &self.logical {
            None => SlotKind::Physical,
            Some((database, plugin)) => SlotKind::Logical { database: database.clone(), plugin: plugin.clone() },
        }
    }

    /// The position that is published.
    #[must_use]
    pub fn position(&self) -> Option<Lsn> {
        if self.logical.is_some() { self.confirmed_flush } else { self.restart_lsn }
    }

    /// Whether PostgreSQL or Citus has created it for a task of its own, and drops it afterwards.
    #[must_use]
    pub fn is_internal(&self) -> bool {
        self.name == CONFLICT_DETECTION || is_table_sync_slot(&self.name) || moves_shards(self)
    }
}

/// The logical slots that `keep_logical_slots` applies to. A slot that is still being created has no position.
#[must_use]
pub fn lasting(slots: &[Slot]) -> Vec<LogicalSlot> {
    let logical = |slot: &Slot| {
        let ((database, plugin), confirmed) = slot.logical.clone().zip(slot.confirmed_flush)?;
        let Slot { database_oid, failover, two_phase, active: is_active, lost: is_invalidated, .. } = *slot;
        let definition = SlotDefinition { database, database_oid, plugin, failover, two_phase };
        Some(LogicalSlot { name: slot.name.clone(), definition, confirmed, is_active, is_invalidated })
    };
    slots.iter().filter(|slot| !slot.is_internal()).filter_map(logical).collect()
}

/// The slots of first table synchronizations that their subscribers can still use. There are none to wait for if no
/// subscription's own slot would survive a switchover.
#[must_use]
pub fn of_table_syncs(slots: &[Slot], global: &DynamicConfig) -> Vec<String> {
    let survives = |slot: &Slot| slot.logical.is_some() && (slot.failover || global.slots.contains_key(&slot.name));
    if !global.keeps_logical_slots() && !slots.iter().any(survives) {
        return Vec::new();
    }
    let ignore = &global.ignore_slots;
    let is_usable = |slot: &&Slot| is_table_sync_slot(&slot.name) && !slot.lost && !is_ignored(slot, ignore);
    slots.iter().filter(is_usable).map(|slot| slot.name.clone()).collect()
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
pub enum Step {
    Keep,
    Create,
    /// Drop and recreate the slot.
    Replace(Reason),
    Advance(Lsn),
    /// Let the slot hold back vacuum only in the catalogs.
    ReleaseXmin,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    Xmin,
    NoRestartLsn,
}

#[must_use]
pub fn is_ignored(slot: &Slot, ignore: &[Value]) -> bool {
    slot.kind().is_ignored(&slot.name, ignore)
}

/// A logical slot of the same name is kept: it could not be dropped.
#[must_use]
pub fn physical(present: Option<&Slot>, wanted: &WantedSlot, plan: &SlotPlan, version: PgVersion) -> Step {
    let Some(slot) = present else { return Step::Create };
    if slot.active || slot.logical.is_some() || !version.at_least(110_000) {
        return Step::Keep;
    }
    let holds_back_vacuum = slot.xmin.is_some() || slot.catalog_xmin.is_some();
    // The slot is not expected to be used here, so its xmin would never advance.
    if holds_back_vacuum && plan.drop_xmin && wanted.expected_active == Some(false) {
        return Step::Replace(Reason::Xmin);
    }
    // The agent turns the feedback on for the copies of logical slots. Those of an absent member need only catalog rows.
    if slot.xmin.is_some() && wanted.expected_active.is_none() && plan.logical().next().is_some() {
        return Step::ReleaseXmin;
    }
    if holds_back_vacuum || wanted.expected_active == Some(true) {
        return Step::Keep;
    }
    match slot.restart_lsn {
        None => Step::Replace(Reason::NoRestartLsn),
        Some(from) => wanted.lsn.filter(|target| *target > from).map_or(Step::Keep, Step::Advance),
    }
}

/// The position to advance a standby's logical slot to. It never exceeds the replay position.
#[must_use]
pub fn logical_target(slot: &Slot, wanted: &WantedSlot, replay: Option<Lsn>) -> Option<Lsn> {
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
        let led = SlotPlan { drop_xmin: true, ..SlotPlan::default() };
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
            (Some(slot(|s| s.catalog_xmin = Some(7))), None, idle, V15, Step::Replace(Reason::Xmin)),
            (Some(slot(xmin)), Some(200), used, V15, Step::Keep),
            // The slot of an absent member, which may return to this node.
            (Some(slot(xmin)), None, None, V15, Step::Keep),
            (Some(slot(no_lsn)), None, idle, V15, Step::Replace(Reason::NoRestartLsn)),
            (Some(slot(no_lsn)), None, used, V15, Step::Keep),
            (Some(slot(no_lsn)), None, idle, PgVersion(90_500), Step::Keep),
            (Some(slot(|s| s.logical = logical())), Some(200), idle, V15, Step::Keep),
        ] {
            let wanted = WantedSlot { expected_active, ..WantedSlot::physical("a", lsn.map(Lsn)) };
            assert_eq!(physical(present.as_ref(), &wanted, &led, version), expected, "{present:?} {wanted:?}");
            // Without a leader, a slot with an xmin is kept.
            let unled = physical(present.as_ref(), &wanted, &SlotPlan::default(), version);
            let kept = expected == Step::Replace(Reason::Xmin);
            assert_eq!(unled, if kept { Step::Keep } else { expected }, "{present:?} {wanted:?}");
        }
    }

    #[test]
    fn an_absent_member_holds_back_only_the_catalog_of_a_cluster_with_logical_slots() {
        let copy = WantedSlot { kind: slot(|s| s.logical = logical()).kind(), ..WantedSlot::physical("l", None) };
        let plan = SlotPlan { slots: vec![copy], drop_xmin: true, ..SlotPlan::default() };
        for (xmin, expected_active, expected) in
            [(Some("9"), None, Step::ReleaseXmin), (None, None, Step::Keep), (Some("9"), Some(true), Step::Keep)]
        {
            let present = slot(|s| (s.xmin, s.catalog_xmin) = (xmin.map(str::to_owned), Some(7)));
            let wanted = WantedSlot { expected_active, ..WantedSlot::physical("a", None) };
            assert_eq!(physical(Some(&present), &wanted, &plan, V15), expected);
        }
    }

    #[test]
    fn a_table_synchronization_counts_if_a_logical_slot_survives_a_switchover() {
        let slots = ["sub", "pg_1_sync_2_3"].map(|name| slot(|s| (s.name, s.logical) = (name.to_owned(), logical())));
        for (dynamic, expected) in [
            (serde_json::json!({}), 0),
            (serde_json::json!({"keep_logical_slots": true}), 1),
            (serde_json::json!({"slots": {"sub": {"database": "d", "plugin": "p"}}}), 1),
        ] {
            let (global, _) = DynamicConfig::of_dynamic(dynamic.as_object().unwrap());
            assert_eq!(of_table_syncs(&slots, &global).len(), expected, "{dynamic}");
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
