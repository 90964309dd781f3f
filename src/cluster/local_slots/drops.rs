//! Decides which slots are dropped. A logical slot cannot be rebuilt, so each reason must show that this is not the
//! only one that its consumer can continue from.

use super::step::{Slot, is_ignored};
use crate::cluster::{SlotKind, SlotPlan, is_table_sync_slot};
use crate::config::DynamicConfig;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DropReason {
    /// The declaration of a primary's logical slot was removed or changed.
    Undeclared,
    /// It is the copy of a slot that the primary no longer has.
    NoOriginal,
    /// Its subscriber looks for it on the present primary, and so never drops it.
    LeftByTableSync,
    /// The plan does not have it, for this reason.
    Unplanned(&'static str),
    Invalidated,
    /// The plan has a slot of this kind under its name.
    Changed(SlotKind),
}

/// Why a pass drops this slot, if it does. `unplanned` is its entry in [`super::unplanned::Disposable`].
#[must_use]
pub fn reason(slot: &Slot, plan: &SlotPlan, unplanned: Option<&'static str>) -> Option<DropReason> {
    let is_disposable = plan.drop_unknown && !is_ignored(slot, &plan.ignore);
    if plan.follows_primary && is_disposable && slot.is_from_primary && is_table_sync_slot(&slot.name) {
        return Some(DropReason::LeftByTableSync);
    }
    if let Some(kept) = &plan.kept
        && slot.logical.is_some()
    {
        if kept.drop.contains(&slot.name) && !plan.primary {
            return Some(DropReason::NoOriginal);
        }
        if kept.drop.contains(&slot.name) && plan.drop_unknown {
            return Some(DropReason::Undeclared);
        }
        // It may be the only one, even on a standby: a primary starts as a standby after a crash.
        if !kept.has_copies {
            return None;
        }
    }
    let Some(wanted) = plan.wanted(&slot.name) else {
        return unplanned.filter(|_| plan.drop_unknown).map(DropReason::Unplanned);
    };
    if slot.lost && is_disposable {
        return Some(DropReason::Invalidated);
    }
    (wanted.kind != slot.kind()).then(|| DropReason::Changed(wanted.kind.clone()))
}

/// Whether a failover slot is left over from when this standby was a primary. Nothing advances it, so it retains WAL
/// here and holds back vacuum on the primary. `ignore_slots` protects it only if it does not block PostgreSQL's
/// synchronization.
#[must_use]
pub fn is_outdated(failover_slot: &Slot, plan: &SlotPlan, is_synchronizing: bool) -> bool {
    let is_protected = is_ignored(failover_slot, &plan.ignore) && !is_synchronizing;
    plan.follows_primary && !failover_slot.synced && !is_protected
}

/// Whether an agent may have copied this slot from a primary, so that it is tested before a promotion.
#[must_use]
pub fn may_be_copy(slot: &Slot, global: &DynamicConfig) -> bool {
    if slot.logical.is_none() || slot.synced || slot.lost || slot.is_internal() {
        return false;
    }
    let is_declared = global.slots.contains_key(&slot.name);
    is_declared || global.keeps_logical_slots() && !is_ignored(slot, &global.ignore_slots)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::{LogicalPlan, WantedSlot};
    use serde_json::json;

    fn logical(name: &str) -> Slot {
        Slot { name: name.to_owned(), logical: Some(("d".to_owned(), "p".to_owned())), ..Slot::default() }
    }

    #[test]
    fn a_slot_that_may_be_the_only_one_is_kept() {
        let lost = Slot { lost: true, ..logical("s") };
        let wanted = WantedSlot { kind: lost.kind(), ..WantedSlot::physical("s", None) };
        for (has_copies, slots, expected) in [
            (false, vec![], None),
            (false, vec![wanted.clone()], None),
            (true, vec![], Some(DropReason::Unplanned("unknown"))),
            (true, vec![wanted], Some(DropReason::Invalidated)),
        ] {
            let kept = Some(Box::new(LogicalPlan { has_copies, ..LogicalPlan::default() }));
            let plan = SlotPlan { slots, kept, drop_unknown: true, ..SlotPlan::default() };
            assert_eq!(reason(&lost, &plan, Some("unknown")), expected);
        }
    }

    #[test]
    fn only_a_former_primary_that_streams_drops_the_slot_of_a_first_synchronization() {
        let slot = Slot { is_from_primary: true, ..logical("pg_16394_sync_16385_77") };
        let plan = SlotPlan { follows_primary: true, drop_unknown: true, ..SlotPlan::default() };
        assert_eq!(reason(&slot, &plan, None), Some(DropReason::LeftByTableSync));
        assert_eq!(reason(&Slot { is_from_primary: false, ..slot.clone() }, &plan, None), None);
        assert_eq!(reason(&slot, &SlotPlan { follows_primary: false, ..plan.clone() }, None), None);
        assert_eq!(reason(&slot, &SlotPlan { ignore: vec![json!({"type": "logical"})], ..plan }, None), None);
    }

    #[test]
    fn a_promotion_tests_only_the_slots_that_an_agent_copies() {
        for (dynamic, expected) in [
            (json!({}), false),
            (json!({"slots": {"s": {"database": "d", "plugin": "p"}}}), true),
            (json!({"keep_logical_slots": true}), true),
            (json!({"keep_logical_slots": true, "ignore_slots": [{"name": "s"}]}), false),
        ] {
            let (global, _) = DynamicConfig::of_dynamic(dynamic.as_object().unwrap());
            assert_eq!(may_be_copy(&logical("s"), &global), expected, "{dynamic}");
            assert!(!may_be_copy(&Slot { synced: true, ..logical("s") }, &global));
        }
    }
}
