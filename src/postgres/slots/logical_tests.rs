//! A standby's state for its logical slots.

use super::*;

fn wanted(name: &str, lsn: Option<u64>) -> WantedSlot {
    let kind = SlotKind::Logical { database: "d".to_owned(), plugin: "p".to_owned() };
    WantedSlot { name: name.to_owned(), kind, lsn: lsn.map(Lsn), expected_active: None }
}

fn slot(name: &str, flush: u64, catalog_xmin: u64) -> Slot {
    Slot {
        name: name.to_owned(),
        logical: Some(("d".to_owned(), "p".to_owned())),
        confirmed_flush: Some(Lsn(flush)),
        catalog_xmin: Some(catalog_xmin),
        ..Slot::default()
    }
}

fn plan(slots: &[WantedSlot]) -> SlotPlan {
    SlotPlan { slots: slots.to_vec(), replay: Some(Lsn(500)), ..SlotPlan::default() }
}

fn start(moment: &str) -> Option<String> {
    Some(moment.to_owned())
}

#[test]
fn missing_slots_with_a_position_are_copied() {
    let mut memory = LogicalMemory::default();
    let plan = plan(&[wanted("a", Some(1)), wanted("b", None), wanted("c", Some(1))]);
    let (copy, _) = memory.take_in(start("1"), &plan, &[slot("c", 1, 1)]);
    assert_eq!(copy, ["a"]);
    // A slot that can no longer be advanced is copied once.
    memory.to_copy.insert("c".to_owned());
    assert_eq!(memory.take_in(start("1"), &plan, &[slot("c", 1, 1)]).0, ["a", "c"]);
    assert_eq!(memory.take_in(start("1"), &plan, &[slot("c", 1, 1)]).0, ["a"]);
    // Another slot of this name blocks the copy.
    let other = Slot { logical: None, ..slot("a", 1, 1) };
    assert!(memory.take_in(start("1"), &plan, &[other, slot("c", 1, 1)]).0.is_empty());
}

#[test]
fn every_start_of_the_server_makes_its_slots_unproven() {
    let mut memory = LogicalMemory::default();
    let plan = plan(&[wanted("a", Some(1))]);
    assert_eq!(memory.take_in(start("1"), &plan, &[slot("a", 1, 20)]).1, ["a"]);
    let theirs = |xmin: u64| BTreeMap::from([("a".to_owned(), Some(xmin))]);
    memory.looked_for_wal("a", Lsn(1), Ok(()));
    // The leader's slot has released rows that the local slot needs.
    assert!(memory.prove(9, &theirs(22)).is_empty());
    memory.take_in(start("1"), &plan, &[slot("a", 1, 22)]);
    // The feedback is newer than what the local slot needs.
    assert!(memory.prove(23, &theirs(25)).is_empty());
    // The noted value is used, not the current one. Another slot can keep the feedback older than that.
    assert_eq!(memory.prove(15, &theirs(30)), ["a"]);
    assert!(memory.take_in(start("1"), &plan, &[slot("a", 1, 20)]).1.is_empty());
    assert_eq!(memory.take_in(start("2"), &plan, &[slot("a", 1, 20)]).1, ["a"]);
    // The leader does not have the slot.
    assert!(memory.prove(15, &BTreeMap::new()).is_empty());
    assert!(memory.take_in(start("2"), &plan, &[]).1.is_empty());
}

#[test]
fn slots_are_advanced_one_connection_a_database() {
    let mut memory = LogicalMemory::default();
    let other = WantedSlot {
        kind: SlotKind::Logical { database: "e".to_owned(), plugin: "p".to_owned() },
        ..wanted("c", Some(900))
    };
    let plan = plan(&[wanted("a", Some(200)), wanted("b", Some(100)), other]);
    let in_e = Slot { logical: Some(("e".to_owned(), "p".to_owned())), ..slot("c", 100, 1) };
    memory.take_in(start("1"), &plan, &[slot("a", 100, 1), slot("b", 100, 1), in_e]);
    assert!(memory.advances(&plan).is_empty(), "their WAL may be missing");
    ["a", "b", "c"].into_iter().for_each(|name| memory.looked_for_wal(name, Lsn(1), Ok(())));
    let expected = BTreeMap::from([
        ("d".to_owned(), vec![("a".to_owned(), Lsn(200))]),
        ("e".to_owned(), vec![("c".to_owned(), Lsn(500))]),
    ]);
    assert_eq!(memory.advances(&plan), expected);
}

#[test]
fn a_slot_without_its_wal_is_not_safe_and_is_copied_again_only_when_that_helps() {
    let mut memory = LogicalMemory::default();
    let plan = plan(&[wanted("a", Some(200))]);
    let there = [Slot { restart_lsn: Some(Lsn(50)), ..slot("a", 100, 20) }];
    assert!(memory.take_in(start("1"), &plan, &there).0.is_empty());
    assert_eq!(memory.unsure(), [("a".to_owned(), Lsn(50))]);
    assert!(memory.doubt("a").unwrap().contains("not proven yet") && memory.doubt("b").is_none());
    let theirs = BTreeMap::from([("a".to_owned(), Some(10))]);
    memory.looked_for_wal("a", Lsn(50), Err(Lack::Waits("no room".to_owned())));
    assert!(memory.prove(15, &theirs).is_empty());
    assert_eq!((memory.doubt("a").as_deref(), memory.spent.len()), (Some("no room"), 0));
    memory.looked_for_wal("a", Lsn(50), Ok(()));
    assert!(memory.unsure().is_empty());
    assert_eq!(memory.prove(15, &theirs), ["a"]);
    assert_eq!(memory.doubt("a"), None);
    // An unusable slot is not copied again just for that reason, whether it still exists or was dropped.
    memory.spend(&there[0]);
    assert_eq!(memory.spent, BTreeMap::from([("a".to_owned(), Lsn(50))]));
    assert!(memory.take_in(start("1"), &plan, &there).0.is_empty());
    assert!(memory.take_in(start("1"), &plan, &[]).0.is_empty());
    // The leader's slot has advanced.
    memory.spent.clear();
    memory.to_copy.insert("a".to_owned());
    assert_eq!(memory.take_in(start("1"), &plan, &[]).0, ["a"]);
}
