//! `a` leads timeline 1 at first. Times are seconds.

mod promotions;
mod reports;
mod successors;

use super::*;
use crate::ha::Victory;
use crate::ha::election::{Candidate, Choice, ElectionResult, Verdict};
use crate::types::Lsn;
use serde_json::json;

fn time(seconds: i64) -> Wall {
    Wall::from_second(seconds).unwrap()
}

fn note(seconds: i64, member: &str, fact: Fact) -> Note {
    Note { at: time(seconds), member: member.to_owned(), fact }
}

fn stopped(seconds: i64, cause: Cause) -> Note {
    note(seconds, "a", Fact::Stopped { cause, timeline: Timeline(1), requested_by: None })
}

fn vacancy(seconds: i64, member: &str, leader: &str, timeline: u32) -> Note {
    let (last_commit, earliest) = (Some(time(100)), Some(time(seconds - 30)));
    let (leader, timeline) = (leader.to_owned(), Timeline(timeline));
    note(seconds, member, Fact::Vacancy(Vacancy { leader, timeline, last_commit, earliest, ..Vacancy::default() }))
}

fn resumed(seconds: i64, member: &str, timeline: u32) -> Note {
    let promoted_from = Some((Timeline(timeline - 1), Lsn(1000)));
    note(
        seconds,
        member,
        Fact::Resumed(Box::new(Resumed { timeline: Timeline(timeline), promoted_from, ..Resumed::default() })),
    )
}

fn ended(seconds: i64, lsn: u64, after_crash: bool) -> Note {
    note(seconds, "a", Fact::Ended { timeline: Timeline(1), lsn: Lsn(lsn), after_crash, last_write: None })
}

fn observed(seconds: i64, leader: &str, timeline: u32) -> Note {
    note(seconds, "c", Fact::Observed { leader: leader.to_owned(), timeline: Timeline(timeline) })
}

fn joined(seconds: i64, name: &str, reserves_timelines: bool) -> Note {
    note(seconds, "c", Fact::Member { name: name.to_owned(), reserves_timelines })
}

fn of(unsorted: Vec<Note>) -> Vec<Incident> {
    let mut notes = Vec::new();
    merge(&mut notes, unsorted);
    incidents(&notes)
}

#[track_caller]
fn one(notes: Vec<Note>) -> Incident {
    let mut all = of(notes);
    assert_eq!(all.len(), 1, "{all:#?}");
    all.remove(0)
}

#[test]
fn a_switchover_is_one_incident_even_if_the_clocks_differ() {
    let request = note(99, "c", Fact::Requested { cause: Cause::Switchover, by: "ann".to_owned() });
    let incident = one(vec![
        request,
        stopped(101, Cause::Switchover),
        vacancy(102, "b", "a", 1),
        resumed(103, "b", 2),
        vacancy(104, "c", "a", 1),
        ended(104, 880, false),
        observed(105, "b", 2),
        note(106, "b", Fact::Redundant),
    ]);
    assert_eq!(incident.summary, "a handed over in a switchover. b took over.");
    assert_eq!((incident.planned, incident.requested_by.as_deref()), (true, Some("ann")));
    assert_eq!((incident.downtime_seconds, incident.downtime_is_estimate), (Some(2.0), false));
    assert_eq!((incident.wal_lost.text.as_str(), incident.redundant_at), ("none", Some(time(106))));
}

#[test]
fn a_cancelled_switchover_hands_nothing_over() {
    let restart = Fact::Resumed(Box::new(Resumed { timeline: Timeline(1), ..Resumed::default() }));
    let incident = one(vec![stopped(101, Cause::Switchover), note(103, "a", restart)]);
    assert_eq!(incident.summary, "a stopped PostgreSQL for a switchover, which did not take place. a is the primary.");
}

#[test]
fn a_manual_failover_after_the_loss_of_the_leader_is_not_planned() {
    let start = Resumed { timeline: Timeline(2), cause: Some(Cause::ManualFailover), ..Resumed::default() };
    let leads = Note { member: "a".to_owned(), ..observed(1, "a", 1) };
    for (mut notes, cause) in [
        (vec![leads.clone()], Cause::LeaderLost),
        (vec![leads, stopped(101, Cause::ManualFailover)], Cause::ManualFailover),
        // A Python leader reports no stop.
        (vec![observed(1, "a", 1)], Cause::ManualFailover),
    ] {
        notes.push(note(103, "b", Fact::Resumed(Box::new(start.clone()))));
        assert_eq!(one(notes).cause, cause);
    }
}

#[test]
fn a_restore_discards_commits_whatever_has_stopped_the_leader() {
    let start =
        Resumed { timeline: Timeline(3), cause: Some(Cause::Restore), is_synchronous: true, ..Resumed::default() };
    for (stop, leader, cause) in [
        (Cause::Operation, "a", Cause::Restore),
        (Cause::Operation, "b", Cause::Restore),
        (Cause::Crash, "a", Cause::Crash),
    ] {
        let incident = one(vec![stopped(101, stop), note(103, leader, Fact::Resumed(Box::new(start.clone())))]);
        assert_eq!((incident.cause, incident.planned), (cause, cause == Cause::Restore));
        let Loss { text, max_bytes, synchronous, .. } = incident.wal_lost;
        assert_eq!((text.as_str(), max_bytes, synchronous), ("all after the target", None, false));
    }
}

#[test]
fn no_loss_is_claimed_without_the_end_of_the_old_leaders_wal() {
    let failover = || vec![vacancy(130, "b", "a", 1), resumed(131, "b", 2)];
    for (more, expected) in [
        (vec![], "unknown"),
        (vec![ended(900, 1120, true)], "none"),
        (vec![ended(900, 1160, true)], "up to 160 bytes"),
        (vec![ended(900, 1120, false)], "up to 120 bytes"),
        (vec![ended(50, 500, false)], "unknown"),
        (vec![ended(900, 1120, true), vacancy(130, "d", "c", 2)], "unknown"),
        (vec![vacancy(200, "c", "b", 2), resumed(201, "c", 3), ended(900, 1120, true)], "none"),
    ] {
        assert_eq!(of([failover(), more.clone()].concat())[0].wal_lost.text, expected, "{more:?}");
    }
    let published = Vacancy { leader: "a".to_owned(), published: Some(Lsn(1500)), ..Vacancy::default() };
    let notes = vec![note(130, "b", Fact::Vacancy(published)), resumed(131, "b", 2), ended(50, 900, false)];
    assert_eq!(one(notes).wal_lost.text, "at least 500 bytes");
}

#[test]
fn a_leader_that_may_have_been_restored_is_judged_by_its_earlier_report() {
    let unmanaged = |seconds| note(seconds, "a", Fact::Unmanaged { timeline: Timeline(1) });
    for (more, expected) in [
        (vec![], "none"),
        (vec![unmanaged(50)], "none"),
        (vec![unmanaged(200)], "unknown"),
        (vec![unmanaged(200), ended(200, 880, false), ended(201, 880, true)], "unknown"),
        (vec![ended(101, 880, false), unmanaged(200)], "none"),
        (vec![ended(101, 1500, false), unmanaged(200), ended(200, 880, false)], "up to 500 bytes"),
    ] {
        let notes = [vec![stopped(100, Cause::Shutdown), resumed(210, "a", 2)], more.clone()].concat();
        assert_eq!(one(notes).wal_lost.text, expected, "{more:?}");
    }
}

#[test]
fn the_loss_is_unknown_if_a_successor_was_lost_without_a_note() {
    for member in ["a", "c"] {
        for (timeline, expected) in [(2, "none"), (3, "unknown")] {
            let promoted_from = Some((Timeline(1), Lsn(1000)));
            let resumed = Resumed { timeline: Timeline(timeline), promoted_from, ..Resumed::default() };
            let resumed = note(135, member, Fact::Resumed(Box::new(resumed)));
            let incident = one(vec![stopped(100, Cause::Switchover), ended(101, 880, false), resumed]);
            assert_eq!(incident.wal_lost.text, expected, "{member} on timeline {timeline}");
        }
    }
}

#[test]
fn a_lost_host_that_leads_again_is_not_compared_with_itself() {
    let notes = vec![vacancy(130, "b", "a", 1), ended(200, 880, true), resumed(210, "a", 2)];
    assert_eq!(one(notes).wal_lost.text, "unknown");
}

#[test]
fn the_loss_is_unknown_after_a_failover_to_a_twin_timeline() {
    for (shared, expected) in [(Some(Lsn(1000)), "none"), (None, "unknown")] {
        let (name, verdict) = ("b".to_owned(), Verdict::Eligible);
        let winner = Candidate {
            name,
            verdict,
            shared,
            votes: vec![],
            source: None,
            must_catch_up: false,
            replaces_python: false,
            has_all_commits: false,
            has_shutdown_checkpoint: false,
            ahead: vec![],
        };
        let result = ElectionResult { candidates: vec![winner], choice: Choice::One("b".to_owned()) };
        let victory = Victory { result, cause: Some(Cause::ManualFailover), is_synchronous: false, furthest: None };
        let resumed =
            Resumed { timeline: Timeline(2), ..observer::of_victory(victory, "b", Some((Timeline(1), Lsn(1000)))) };
        let notes = vec![
            stopped(100, Cause::ManualFailover),
            ended(101, 880, false),
            note(102, "b", Fact::Resumed(Box::new(resumed))),
        ];
        assert_eq!(one(notes).wal_lost.text, expected);
    }
}

#[test]
fn a_leader_that_returns_adds_the_cause_but_not_its_late_stop() {
    let mut notes = vec![vacancy(130, "b", "a", 1)];
    assert!(one(notes.clone()).summary.ends_with("There is no new leader yet."));
    notes.push(resumed(131, "b", 2));
    let lost = one(notes.clone());
    assert_eq!((lost.cause, lost.downtime_seconds, lost.downtime_is_estimate), (Cause::LeaderLost, Some(31.0), true));
    notes.push(stopped(500, Cause::LockLost));
    assert_eq!((one(notes.clone()).cause, one(notes).downtime_seconds), (Cause::LockLost, Some(31.0)));
}

#[test]
fn each_restart_in_place_is_an_incident_of_its_own() {
    let started =
        |seconds| note(seconds, "a", Fact::Resumed(Box::new(Resumed { timeline: Timeline(1), ..Resumed::default() })));
    let all = of(vec![stopped(100, Cause::Crash), started(101), stopped(200, Cause::Restart), started(203)]);
    let found: Vec<_> = all.iter().map(|it| (it.cause, it.downtime_seconds, it.changes_leader())).collect();
    assert_eq!(found, [(Cause::Crash, Some(1.0), false), (Cause::Restart, Some(3.0), false)]);
}

#[test]
fn a_leader_that_takes_no_notes_is_seen_by_the_others() {
    let incident = one(vec![joined(50, "p", false), vacancy(130, "c", "a", 1), observed(132, "p", 2)]);
    assert_eq!((incident.new_leader.as_deref(), incident.report.unwrap().member), (Some("p"), None));
    assert_eq!(of(vec![vacancy(130, "c", "a", 1), observed(132, "a", 1)]), [], "it has not stopped");
}

#[test]
fn a_lost_asynchronous_primary_reports_when_it_last_wrote() {
    for (written, downtime) in [(110, 21.0), (90, 31.0), (140, 31.0)] {
        let end =
            Fact::Ended { timeline: Timeline(1), lsn: Lsn(1120), after_crash: true, last_write: Some(time(written)) };
        let notes = vec![vacancy(130, "b", "a", 1), resumed(131, "b", 2), note(900, "a", end)];
        assert_eq!(one(notes).downtime_seconds, Some(downtime), "{written}");
    }
}

#[test]
fn an_outage_is_an_incident_of_its_own_unless_the_leader_stops_during_it() {
    let blocked = |cause| note(90, "a", Fact::Blocked { cause });
    let cause = Cause::CommitsBlocked;
    let unblocked = note(95, "a", Fact::Unblocked { cause, timeline: Timeline(1), since: time(90) });
    let failover = vec![vacancy(130, "b", "a", 1), resumed(131, "b", 2)];
    let cut_off = [failover.clone(), vec![stopped(120, Cause::DcsUnreachable)]].concat();
    for (own, others, expected) in [
        (vec![blocked(cause)], vec![], vec![(cause, None)]),
        (vec![unblocked.clone()], vec![], vec![(cause, Some(5.0))]),
        (vec![blocked(cause), unblocked], failover.clone(), vec![(cause, Some(5.0)), (Cause::LeaderLost, Some(31.0))]),
        (vec![blocked(cause)], failover[..1].to_vec(), vec![(Cause::LeaderLost, None)]),
        (vec![blocked(cause)], failover, vec![(Cause::LeaderLost, Some(41.0))]),
        (vec![blocked(cause)], cut_off.clone(), vec![(Cause::DcsUnreachable, Some(41.0))]),
        (vec![blocked(Cause::BackendCrash)], cut_off, vec![(Cause::BackendCrash, Some(41.0))]),
    ] {
        let found: Vec<_> = of([own, others].concat()).iter().map(|it| (it.cause, it.downtime_seconds)).collect();
        assert_eq!(found, expected);
    }
}

#[test]
fn notes_are_bounded_and_unknown_ones_are_skipped() {
    let mut notes = Vec::new();
    assert!(merge(&mut notes, (0..1000).map(|seconds| note(seconds, "a", Fact::Redundant)).collect()));
    assert_eq!((notes.len(), notes[0].at), (note::MAX_NOTES, time(600)));
    assert!(!merge(&mut notes, vec![note(5, "a", Fact::Redundant), note(700, "a", Fact::Redundant)]));
    let at = "2030-01-01T00:00:00Z";
    let list = json!([7, {"at": at, "member": "a", "fact": "newer"}, {"at": at, "member": "a", "fact": "redundant"},
        {"at": at, "member": "a".repeat(5000), "fact": "redundant"}]);
    assert_eq!(parse_notes(&list).len(), 1);
    for (cause, name, _) in Cause::ALL {
        assert_eq!(json!(cause), name);
    }
}

/// The file and the expected records are those of commit 673ffcf.
#[test]
fn the_file_of_an_older_agent_gives_the_same_records() {
    let file = serde_json::from_str(include_str!("format-1.json")).unwrap();
    let notes = parse_notes(&file);
    assert_eq!(json!(notes), file);
    let all = incidents(&notes);
    let expected: serde_json::Value = serde_json::from_str(include_str!("format-1-records.json")).unwrap();
    assert_eq!(json!(all), expected);
    assert!(all.iter().all(|incident| incident.report.is_none()), "{all:#?}");
}

/// The file and the expected records are those of commit 63df470, after a restart of all agents and a switchover.
#[test]
fn a_gap_in_the_file_of_an_older_agent_names_the_other_members() {
    let all = incidents(&parse_notes(&serde_json::from_str(include_str!("gap.json")).unwrap()));
    let mut expected: serde_json::Value = serde_json::from_str(include_str!("gap-records.json")).unwrap();
    expected[0]["wal_lost"]["unconfirmed_by"] = json!(["postgresql1", "postgresql2"]);
    assert_eq!(json!(all), expected);
    assert!(all.iter().all(|incident| incident.report.is_none()), "{all:#?}");
}

#[test]
fn notes_that_only_an_older_agent_writes_are_passed_on_unchanged() {
    let text = include_str!("posted.json");
    // No report has depended on this field since version 0.7.
    let expected: serde_json::Value = serde_json::from_str(&text.replace(r#","is_mixed":false"#, "")).unwrap();
    assert_eq!(json!(parse_notes(&serde_json::from_str(text).unwrap())), expected);
}
