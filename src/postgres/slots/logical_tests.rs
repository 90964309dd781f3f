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

impl LogicalMemory {
    fn pass(&mut self, started: Option<String>, plan: &SlotPlan, slots: &[Slot]) -> (Vec<String>, Vec<String>) {
        self.note_start(started);
        self.take_in(plan, slots)
    }

    fn complete(&mut self, name: &str) {
        self.looked_for_wal(name, Ok(()));
        self.tested(name, Verdict::Delivers, false);
    }
}

#[test]
fn missing_slots_with_a_position_are_copied() {
    let mut memory = LogicalMemory::default();
    let plan = plan(&[wanted("a", Some(1)), wanted("b", None), wanted("c", Some(1))]);
    let (copy, _) = memory.pass(start("1"), &plan, &[slot("c", 1, 1)]);
    assert_eq!(copy, ["a"]);
    // A slot that can no longer be advanced waits for its turn, and is copied once.
    memory.to_copy.insert("c".to_owned());
    assert_eq!(memory.pass(start("1"), &plan, &[slot("c", 1, 1)]).0, ["a", "c"]);
    assert_eq!(memory.pass(start("1"), &plan, &[slot("c", 1, 1)]).0, ["a", "c"]);
    assert_eq!(memory.pass(start("2"), &plan, &[slot("c", 1, 1)]).0, ["a"]);
    // Another slot of this name blocks the copy.
    let other = Slot { logical: None, ..slot("a", 1, 1) };
    assert!(memory.pass(start("1"), &plan, &[other, slot("c", 1, 1)]).0.is_empty());
}

#[test]
fn every_start_of_the_server_makes_its_slots_unproven() {
    let mut memory = LogicalMemory::default();
    let plan = plan(&[wanted("a", Some(1))]);
    assert_eq!(memory.pass(start("1"), &plan, &[slot("a", 1, 20)]).1, ["a"]);
    let theirs = |xmin: u64| BTreeMap::from([("a".to_owned(), Some(xmin))]);
    memory.complete("a");
    // The leader's slot has released rows that the local slot needs.
    assert!(memory.prove(9, &theirs(22)).is_empty());
    memory.pass(start("1"), &plan, &[slot("a", 1, 22)]);
    // The feedback is newer than what the local slot needs.
    assert!(memory.prove(23, &theirs(25)).is_empty());
    // The noted value is used, not the current one. Another slot can keep the feedback older than that.
    assert_eq!(memory.prove(15, &theirs(30)), ["a"]);
    assert!(memory.pass(start("1"), &plan, &[slot("a", 1, 20)]).1.is_empty());
    assert_eq!(memory.pass(start("2"), &plan, &[slot("a", 1, 20)]).1, ["a"]);
    // The leader does not have the slot.
    assert!(memory.prove(15, &BTreeMap::new()).is_empty());
    assert!(memory.pass(start("2"), &plan, &[]).1.is_empty());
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
    memory.pass(start("1"), &plan, &[slot("a", 100, 1), slot("b", 100, 1), in_e]);
    assert!(memory.advances(&plan).is_empty(), "their WAL may be missing");
    ["a", "b", "c"].into_iter().for_each(|name| memory.complete(name));
    // PostgreSQL moves `restart_lsn` only at the next call.
    assert_eq!(memory.advances(&plan)["d"][1], ("b".to_owned(), Lsn(100)));
    memory.settled.insert("b".to_owned(), (None, Some(Lsn(100))));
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
    assert!(memory.pass(start("1"), &plan, &there).0.is_empty());
    assert_eq!(memory.unsure(), [("a".to_owned(), Lsn(50))]);
    assert!(memory.doubt("a").unwrap().contains("not proven yet") && memory.doubt("b").is_none());
    let theirs = BTreeMap::from([("a".to_owned(), Some(10))]);
    memory.looked_for_wal("a", Err(Lack::Waits("no room".to_owned())));
    assert!(memory.prove(15, &theirs).is_empty());
    assert_eq!((memory.doubt("a").as_deref(), memory.spent.len()), (Some("no room"), 0));
    memory.complete("a");
    assert!(memory.unsure().is_empty());
    assert_eq!(memory.prove(15, &theirs), ["a"]);
    assert_eq!(memory.doubt("a"), None);
    // An unusable slot is copied again as soon as the original is valid, even if that has not moved.
    let original = |restart| BTreeMap::from([("a".to_owned(), restart)]);
    memory.spend("a");
    memory.copy_again(original(None));
    assert!(memory.pass(start("1"), &plan, &[]).0.is_empty());
    memory.copy_again(original(Some(50)));
    assert_eq!(memory.pass(start("1"), &plan, &[]).0, ["a"]);
    // If that copy fails too, the standby does not restart for the same one.
    memory.pass(start("2"), &plan, &there);
    memory.spend("a");
    memory.copy_again(original(Some(50)));
    assert!(memory.pass(start("2"), &plan, &[]).0.is_empty());
    memory.copy_again(original(Some(60)));
    assert_eq!(memory.pass(start("2"), &plan, &[]).0, ["a"]);
}

#[test]
fn a_copy_that_can_skip_commits_is_not_ready_and_is_made_again() {
    let (plan, there) = (plan(&[wanted("a", Some(200))]), [slot("a", 100, 20)]);
    for (verdict, is_moving, is_copied) in
        [(Verdict::Skips, true, true), (Verdict::Unknown, false, true), (Verdict::Unknown, true, false)]
    {
        let mut memory = LogicalMemory::default();
        memory.pass(start("1"), &plan, &there);
        memory.looked_for_wal("a", Ok(()));
        memory.tested("a", verdict, is_moving);
        memory.copy_again(BTreeMap::from([("a".to_owned(), Some(50))]));
        assert_eq!((memory.is_ready("a"), memory.pass(start("1"), &plan, &there).0.len()), (false, is_copied.into()));
        // Its consumer has confirmed what it would have skipped.
        memory.tested("a", Verdict::Delivers, false);
        assert!(memory.is_ready("a") && memory.pass(start("1"), &plan, &there).0.is_empty());
    }
}
