//! `a` leads again at 200, after a gap that has left no trace in the DCS.

use super::super::confirmation::Confirmer;
use super::successors::returns;
use super::*;
use crate::cluster::NodeStatus;
use crate::ha::{Command, Job, Outcome, testing};
use std::time::Duration;

#[test]
fn none_needs_the_confirmation_of_each_known_member() {
    let asked = |more: &[Note]| [&[inquiry(&["a", "b", "c"]), confirmed("c", Some(1))], more].concat();
    let earlier = note(60, "b", Fact::Confirmed { resumed_at: time(59), timeline: Some(Timeline(1)) });
    for (case, mut notes, expected) in [
        ("single member", vec![inquiry(&["a"])], ("none", "", true)),
        ("older agent", vec![], ("unknown", "", true)),
        ("no response", vec![inquiry(&["b", "c"])], ("unknown", "bc", false)),
        ("one is missing", asked(&[]), ("unknown", "b", true)),
        ("all", asked(&[confirmed("b", Some(1))]), ("none", "", true)),
        ("later timeline", asked(&[confirmed("b", Some(2))]), ("unknown", "b", true)),
        ("empty directory", asked(&[confirmed("b", None)]), ("unknown", "b", true)),
        ("contradiction", asked(&[confirmed("b", None), confirmed("b", Some(1))]), ("unknown", "b", true)),
        ("earlier inquiry", asked(&[earlier]), ("unknown", "b", true)),
        ("joined in the gap", asked(&[confirmed("b", Some(1)), joined(150, "d", true)]), ("unknown", "d", true)),
        ("joined later", asked(&[confirmed("b", Some(1)), joined(250, "d", true)]), ("none", "", true)),
    ] {
        notes.push(note(199, "a", Fact::Gap(Gap { published: Some(Lsn(880)), is_mixed: false })));
        let loss = &returns(2, &notes)[0].wal_lost;
        assert_eq!((loss.text.as_str(), loss.unconfirmed_by.concat().as_str(), loss.synchronous), expected, "{case}");
    }
}

#[test]
fn a_member_that_a_late_note_names_stays_unconfirmed_when_that_note_is_dropped() {
    let gap = note(199, "a", Fact::Gap(Gap { published: Some(Lsn(880)), is_mixed: false }));
    let mut notes = vec![joined(50, "d", true), gap, inquiry(&["a", "c"]), confirmed("c", Some(1))];
    let (mut observer, mut view) = (Observer::default(), testing::view());
    (view.me.name, view.wall) = ("c".to_owned(), time(300));
    let finish = testing::finish(&view);
    for expected in [1, 0] {
        let mut added = observer.cycle(&view, &finish, &notes);
        added.retain(|note| matches!(note.fact, Fact::Asked { .. }));
        assert_eq!(added.len(), expected, "{added:?}");
        notes.extend(added);
    }

    notes.remove(0);
    let loss = &returns(2, &notes)[0].wal_lost;
    assert_eq!((loss.text.as_str(), loss.unconfirmed_by.concat().as_str()), ("unknown", "d"));
    notes.push(confirmed("d", Some(1)));
    assert_eq!(returns(2, &notes)[0].wal_lost.text, "none");
}

/// What `b` confirms. Each word is a cycle: the state of the server, and the newest timeline in its directory.
/// It is `d`own, down with a `b`ackup label, in `r`ecovery, being `p`romoted, or has begun to `l`ead. At `?`, `a` starts.
/// A `c`rashed primary is down too. The notes say that `b` has led timeline 3.
fn responses(cycles: &str) -> Vec<Option<u32>> {
    let (mut confirmer, mut view, mut notes) = (Confirmer::default(), testing::view(), vec![resumed(1, "b", 3)]);
    (view.me.name, view.wall, view.server.job) = ("b".to_owned(), time(100), None);
    for cycle in cycles.split(' ') {
        let (state, timeline) = cycle.split_at(1);
        if state == "?" {
            notes.push(inquiry(&["b"]));
            view.wall = time(201);
            continue;
        }
        view.server.facts.newest_timeline = Some(Timeline(timeline.parse().unwrap()));
        view.server.facts.recovery_files = !"cl".contains(state);
        view.server.facts.backup_label = state == "b";
        view.status = "rpl".contains(state).then(|| NodeStatus { in_recovery: state != "l", ..NodeStatus::default() });
        let promotion = (Command::StartJob(Job::Promote { wait: Duration::ZERO, timeline: None }), Outcome::Ok);
        view.done = (state == "p").then_some(promotion).into_iter().collect();
        let new = confirmer.cycle(&view, "pl".contains(state), state == "l", &notes);
        notes.extend(new.into_iter().map(|(at, fact)| Note { at, member: "b".to_owned(), fact }));
    }
    let response = |note: &Note| if let Fact::Confirmed { timeline, .. } = note.fact { Some(timeline) } else { None };
    notes.iter().filter_map(response).map(|timeline| timeline.map(|it| it.0)).collect()
}

#[test]
fn a_member_confirms_once_what_it_can_have_done_without_a_note() {
    for (case, cycles, expected) in [
        ("follows the new leader", "r1 ? r2 r2", Some(1)),
        ("promoted before its agent started", "? d2 d1 r1", Some(2)),
        ("copied again", "? d0 r1", None),
        ("copied again, then a leader", "? d0 l1", None),
        ("known primary", "c3 ? r3", Some(3)),
        ("unknown primary", "c2 ? r3", None),
        ("restored", "b1 ? r1", None),
        ("bootstrapped earlier", "d0 l1 ? r2", Some(1)),
        ("upgraded earlier", "r5 l1 ? r2", Some(1)),
        ("promotion with a note", "r1 p1 l2 ? r2", Some(1)),
        ("promotion without a note", "r1 ? p1 d2 r1", Some(2)),
        ("failed promotion", "r1 p1 r1 ? r2", Some(1)),
    ] {
        assert_eq!(responses(cycles), [expected], "{case}");
    }
    assert_eq!(responses("d1 ? d1"), []);
}

/// The file and the expected records are those of commit 63df470, after a restart of all agents and a switchover.
#[test]
fn a_gap_in_the_file_of_an_older_agent_has_no_confirmations() {
    let all = incidents(&parse_notes(&serde_json::from_str(include_str!("gap.json")).unwrap()));
    let mut expected: serde_json::Value = serde_json::from_str(include_str!("gap-records.json")).unwrap();
    expected[0]["wal_lost"]["unconfirmed_by"] = json!(["postgresql1", "postgresql2"]);
    assert_eq!(json!(all), expected);
    assert!(all.iter().all(|incident| incident.report.is_none()), "{all:#?}");
}
