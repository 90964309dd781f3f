//! Decides which slots outside the plan may be dropped.
//!
//! An inactive slot may still be needed, because its consumer may be about to connect. So the agent drops only slots
//! that it managed itself and, as in Patroni, slots that were inactive when it first checked the server.

use super::step::{Slot, is_ignored};
use crate::cluster::{Postmaster, SlotPlan};
use std::collections::{BTreeMap, BTreeSet};

/// The result of a pass.
#[derive(Debug, Default)]
pub struct Disposable {
    /// The slots that may be dropped, with the reason.
    pub reasons: BTreeMap<String, &'static str>,
    /// The slots that are kept for now, each only in the first pass that finds it.
    pub unmanaged: Vec<String>,
}

/// State kept between passes.
#[derive(Debug, Default)]
pub struct UnplannedSlots {
    /// The slots have been checked at least once.
    looked: bool,
    /// The server that was last checked, if known.
    server: Option<Postmaster>,
    /// Existing slots that the last or an earlier plan wanted.
    planned: BTreeSet<String>,
    /// Slots that were unplanned and inactive at the first check of this server, and have not been used since.
    leftovers: BTreeSet<String>,
    /// Unmanaged slots that have been logged.
    named: BTreeSet<String>,
}

impl UnplannedSlots {
    /// Records the slots of a pass.
    pub fn disposable(&mut self, server: Option<Postmaster>, plan: &SlotPlan, slots: &[Slot]) -> Disposable {
        let there = |name: &String| slots.iter().any(|slot| slot.name == *name);
        for names in [&mut self.planned, &mut self.leftovers, &mut self.named] {
            names.retain(there);
        }
        // Includes the slots that this pass is about to create.
        self.planned.extend(plan.slots.iter().map(|slot| slot.name.clone()));
        let another = self.server.zip(server).is_some_and(|(last, now)| last != now);
        let first_look = !std::mem::replace(&mut self.looked, true) || another;
        self.server = server.or(self.server);
        let mut disposable = Disposable::default();
        for slot in slots {
            let name = &slot.name;
            let wanted = plan.wanted(name).is_some();
            if wanted || slot.active {
                self.leftovers.remove(name);
            } else if first_look {
                self.leftovers.insert(name.clone());
            }
            let is_kept = plan.kept.is_some() && plan.primary && slot.logical.is_some();
            if wanted || is_kept || slot.is_internal() || is_ignored(slot, &plan.ignore) {
                continue;
            }
            if self.planned.contains(name) {
                disposable
                    .reasons
                    .insert(name.clone(), "its member has left, or it was removed from the configuration");
            } else if self.leftovers.contains(name) {
                disposable
                    .reasons
                    .insert(name.clone(), "it has been inactive since the agent first checked the server");
            } else if self.named.insert(name.clone()) {
                disposable.unmanaged.push(name.clone());
            }
        }
        disposable
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::WantedSlot;
    use serde_json::json;

    const SERVER: Option<Postmaster> = Some(Postmaster { pid: 1, start_ticks: 1 });
    const RESTARTED: Option<Postmaster> = Some(Postmaster { pid: 1, start_ticks: 2 });

    fn plan(names: &[&str]) -> SlotPlan {
        let slots = names.iter().map(|name| WantedSlot::physical(name, None)).collect();
        SlotPlan { slots, ignore: vec![json!({"name": "theirs"})], ..SlotPlan::default() }
    }

    /// Slots by name. A trailing `+` marks an active slot.
    fn slots(names: &[&str]) -> Vec<Slot> {
        let slot = |name: &&str| Slot {
            name: name.trim_end_matches('+').to_owned(),
            active: name.ends_with('+'),
            ..Slot::default()
        };
        names.iter().map(slot).collect()
    }

    #[test]
    fn an_unmanaged_slot_is_dropped_only_after_a_start() {
        let mut memory = UnplannedSlots::default();
        let mut pass = |server, wanted: &[&str], there: &[&str]| -> String {
            let names: Vec<String> =
                memory.disposable(server, &plan(wanted), &slots(there)).reasons.into_keys().collect();
            names.join(" ")
        };
        // Slots that are inactive at the first check stay disposable until they are used.
        assert_eq!(pass(SERVER, &["a"], &["a", "old", "older", "used+", "theirs"]), "old older");
        assert_eq!(pass(SERVER, &["a"], &["a", "old", "older+", "used", "theirs"]), "old");
        assert_eq!(pass(SERVER, &["a"], &["a", "older", "used", "theirs"]), "");
        // Slots that appear later are kept, active or not, even while the postmaster is unknown.
        assert_eq!(pass(SERVER, &["a"], &["a", "new", "old", "busy+"]), "");
        assert_eq!(pass(None, &["a"], &["a", "new", "old", "busy"]), "");
        assert_eq!(pass(SERVER, &["a"], &["a", "new", "old", "busy"]), "");
        // A slot that leaves the plan is disposable immediately, even if it is active.
        assert_eq!(pass(SERVER, &["b"], &["a+", "new"]), "a");
        assert_eq!(pass(SERVER, &[], &["a", "b", "new"]), "a b");
        assert_eq!(pass(SERVER, &[], &["new"]), "");
        assert_eq!(pass(SERVER, &[], &["a", "new"]), "", "recreated externally");
        assert_eq!(pass(RESTARTED, &[], &["a", "new+"]), "a");
    }

    #[test]
    fn slots_that_move_shards_are_never_dropped() {
        for (name, plugin, theirs) in [
            ("citus_shard_move_slot_7_16385", "pgoutput", true),
            ("citus_shard_move_slot_7_16385_9", "pgoutput", true),
            ("citus_shard_split_slot_7_16385_9", "citus", true),
            ("citus_shard_split_slot_7_16385_9", "pgoutput", false),
            ("citus_shard_move_slot_7", "pgoutput", false),
            ("citus_shard_move_slot_07_1", "pgoutput", false),
            ("citus_shard_move_slot_7_1_2_3", "pgoutput", false),
            ("my_slot_7_1", "pgoutput", false),
        ] {
            let logical = Some(("postgres".to_owned(), plugin.to_owned()));
            let slots = [Slot { name: name.to_owned(), logical, ..Slot::default() }];
            let dropped = UnplannedSlots::default().disposable(SERVER, &plan(&[]), &slots);
            assert_eq!(dropped.reasons.is_empty(), theirs, "{name} {plugin}");
        }
    }

    #[test]
    fn slots_of_table_synchronization_are_not_unplanned() {
        assert!(
            UnplannedSlots::default()
                .disposable(SERVER, &plan(&[]), &slots(&["pg_conflict_detection"]))
                .reasons
                .is_empty()
        );
        for (name, theirs) in [
            ("pg_16394_sync_16385_7720344863714080685", true),
            ("pg_16394_sync_16385_", false),
            ("pg_16394_sync_16385", false),
            ("pg_a_sync_16385_1", false),
            ("pg_1_sync_2_3_4", false),
            ("mypg_1_sync_2_3", false),
        ] {
            let dropped = UnplannedSlots::default().disposable(SERVER, &plan(&[]), &slots(&[name]));
            assert_eq!(dropped.reasons.is_empty(), theirs, "{name}");
        }
    }
}
