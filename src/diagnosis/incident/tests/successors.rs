//! `a` is shut down at 100 and leads again at 200. Another member can have led in between.

use super::super::continuity::Continuity;
use super::*;
use crate::cluster::{Cluster, Leader, Revision, Role};
use crate::ha::{StoreFailure, testing};
use std::sync::Arc;
use std::time::Duration;

pub(super) fn returns(timeline: u32, more: &[Note]) -> Vec<Incident> {
    let (timeline, promoted_from) = (Timeline(timeline), Some((Timeline(1), Lsn(1000))));
    let resumed = Resumed { timeline, promoted_from, is_synchronous: true, ..Resumed::default() };
    let own = [
        stopped(100, Cause::Shutdown),
        note(100, "a", Fact::Published { timeline: Timeline(1), lsn: Lsn(800) }),
        ended(101, 880, false),
        note(200, "a", Fact::Resumed(Box::new(resumed))),
    ];
    of([&own, more].concat())
}

fn changes(all: &[Incident]) -> Vec<String> {
    let name = |name: &Option<String>| name.clone().unwrap_or_default();
    all.iter().map(|it| format!("{} to {}: {}", name(&it.old_leader), name(&it.new_leader), it.wal_lost.text)).collect()
}

pub(super) fn promoted(seconds: i64, is_timed: bool) -> Note {
    note(seconds, "a", Fact::Promoted { leader: "b".to_owned(), timeline: Timeline(2), is_timed })
}

#[test]
fn any_evidence_of_a_successor_gives_two_records() {
    let end = Fact::Ended { timeline: Timeline(2), lsn: Lsn(5000), after_crash: true, last_write: None };
    let signs = [
        promoted(102, true),
        promoted(199, false),
        observed(103, "b", 2),
        vacancy(150, "c", "b", 2),
        note(900, "b", end),
    ];
    for subset in 1..1 << signs.len() {
        let mut notes: Vec<_> = (0..signs.len()).filter(|n| subset >> n & 1 == 1).map(|n| signs[n].clone()).collect();
        assert_eq!(changes(&returns(3, &notes)), ["a to b: unknown", "b to a: unknown"], "{notes:?}");
        notes.push(resumed(103, "b", 2));
        assert_eq!(changes(&returns(3, &notes)), ["a to b: none", "b to a: unknown"], "{notes:?}");
    }
}

#[test]
fn a_skipped_timeline_in_history_is_no_second_promotion() {
    for seconds in [199, 201] {
        let inferred = Fact::Promoted { leader: "a".to_owned(), timeline: Timeline(2), is_timed: true };
        let lost = vacancy(300, "c", "a", 3);
        assert_eq!(changes(&returns(3, &[note(seconds, "c", inferred), lost])), ["a to a: unknown", "a to : unknown"]);
    }
}

#[test]
fn a_reservation_alone_is_no_change_of_leader() {
    let reserved = Fact::Reserved { leader: "b".to_owned(), timeline: Timeline(2), is_timed: false };
    let all = returns(3, &[note(199, "a", reserved)]);
    assert_eq!(changes(&all), ["a to a: unknown"]);
    assert!(all[0].summary.contains("b held the leader lock and may have been promoted."), "{all:?}");
}

#[test]
fn the_loss_is_unknown_after_a_gap() {
    let gap = |lsn: Option<u64>| note(199, "a", Fact::Gap(Gap { published: lsn.map(Lsn) }));
    for (case, notes, expected) in [
        ("no gap", vec![joined(50, "p", false)], ("none", "", true)),
        ("other members", vec![joined(50, "p", false), gap(Some(880))], ("unknown", "cp", false)),
        ("joined later", vec![gap(Some(880)), joined(250, "d", true)], ("unknown", "", false)),
        ("wiped", vec![gap(None)], ("unknown", "", false)),
        ("restored", vec![gap(Some(700))], ("unknown", "", false)),
        ("position of an unknown leader", vec![gap(Some(5000))], ("unknown", "", false)),
    ] {
        let loss = &returns(2, &notes)[0].wal_lost;
        assert_eq!((loss.text.as_str(), loss.unconfirmed_by.concat().as_str(), loss.synchronous), expected, "{case}");
    }
}

/// One character for each cycle of `a`, which takes the lock at `!` and at the end. A letter is its holder: the known primary
/// `b`, the standby `c`, the primary `p` without a timeline in its key, or the primary `q` that no note names.
/// `-` is a free lock, `?` a failed read, and `.` a cycle that did not run.
fn facts(cycles: &str) -> Vec<Fact> {
    let (mut continuity, mut view) = (Continuity::default(), testing::view());
    let mut cluster = Cluster::clone(view.cluster.as_ref().unwrap());
    for (name, timeline) in [("b", Some(Timeline(1))), ("p", None), ("q", Some(Timeline(2)))] {
        let mut primary = cluster.members[0].clone();
        (primary.name, primary.data.role, primary.data.timeline) = (name.into(), Some(Role::Primary), timeline);
        cluster.members.push(primary);
    }
    let mut facts = Vec::new();
    for cycle in cycles.chars().chain(['!']) {
        view.now = view.now + Duration::from_secs(10);
        let holder = Leader { name: cycle.to_string().as_str().into(), own_session: false, revision: Revision(5) };
        cluster.leader = cycle.is_alphabetic().then_some(holder);
        view.cluster = match cycle {
            '.' => continue,
            '?' => Err(StoreFailure { reason: "timeout".to_owned(), is_revoked: false }),
            _ => Ok(Arc::new(cluster.clone())),
        };
        facts.extend(continuity.cycle(&view, &[observed(1, "b", 1)], cycle == '!').into_iter().map(|(_, fact)| fact));
    }
    facts
}

#[test]
fn a_gap_is_noted_unless_the_lock_was_watched_since_the_last_leader() {
    let has_gap = |cycles| facts(cycles).iter().any(|fact| matches!(fact, Fact::Gap(_)));
    for cycles in ["b", "b----", "b.-", "?b", "cb"] {
        assert!(!has_gap(cycles), "{cycles}");
    }
    for cycles in ["", "--", "b?-", "b..-", "bc-", "bp-", "bq-"] {
        assert!(has_gap(cycles), "{cycles}");
    }
}

fn any_note((seconds, kind, author, leader, timeline): (i64, u8, usize, usize, u32)) -> Note {
    let [author, name] = [author, leader].map(|index| ["a", "b", "c"][index]);
    let (leader, number, timeline, cause) = (name.to_owned(), timeline, Timeline(timeline), Cause::Crash);
    let fact = match kind {
        0 => return resumed(seconds, author, number + 1),
        1 => return vacancy(seconds, author, name, number),
        2 => Fact::Stopped { cause, timeline, requested_by: None },
        3 => Fact::Observed { leader, timeline },
        4 => Fact::Ended { timeline, lsn: Lsn(880), after_crash: false, last_write: None },
        5 | 6 => Fact::Promoted { leader, timeline, is_timed: kind == 5 },
        7 | 8 => Fact::Reserved { leader, timeline, is_timed: kind == 7 },
        9 => Fact::Blocked { cause },
        10 => Fact::Unblocked { cause, timeline, since: time(seconds - 1) },
        _ => Fact::Gap(Gap::default()),
    };
    note(seconds, author, fact)
}

proptest::proptest! {
    #[test]
    fn contradictory_notes_give_ordered_records(
        picks in proptest::collection::vec((90..130i64, 0..12u8, 0..3usize, 0..3usize, 0..5u32), 0..30),
    ) {
        let all = of(picks.into_iter().map(any_note).collect());
        let end = |incident: &Incident| incident.ended_at.unwrap_or(Wall::MAX);
        proptest::prop_assert!(all.is_sorted_by_key(end) && all.iter().all(|it| it.began_at <= end(it)), "{all:#?}");
    }
}
