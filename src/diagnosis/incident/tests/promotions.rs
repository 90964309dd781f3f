//! What a member notes while a promotion ends.

use super::*;
use crate::cluster::{ProcessStarts, Role};
use crate::ha::{Job, JobResult, View, testing};
use std::time::Duration;

fn notes_of(views: &[View]) -> Vec<Note> {
    let (mut observer, mut notes) = (Observer::default(), Vec::new());
    for view in views {
        notes.extend(observer.cycle(view, &testing::finish(view), &notes));
    }
    notes
}

#[test]
fn writes_do_not_resume_when_the_wait_for_a_promotion_times_out() {
    for (role, expected) in [(Role::Primary, (time(100), false)), (Role::Promoted, (time(130), true))] {
        let job = Job::Promote { wait: Duration::from_secs(10), timeline: None };
        let mut ended = testing::view().leader("a").ended(job, JobResult::Done);
        let mut writable = testing::view().leader("a").primary();
        (ended.wall, ended.server.role, writable.wall, writable.server.role) = (time(100), role, time(130), role);
        let resumed = notes_of(&[ended, writable]).into_iter().find_map(|note| match note.fact {
            Fact::Resumed(resumed) => Some((note.at, resumed.is_estimate)),
            _ => None,
        });
        assert_eq!(resumed, Some(expected), "{role:?}");
    }
}

#[test]
fn writes_do_not_resume_before_a_stop_that_was_noticed_late() {
    let [mut old, mut new] = [(); 2].map(|()| testing::view().leader("a").primary());
    (old.wall, new.wall, new.memory.lease_until) = (time(120), time(130), Some(new.now + Duration::from_secs(20)));
    new.server.facts.postmaster.as_mut().unwrap().pid += 1;
    let starts = ProcessStarts { checkpointer: time(125), wal_writer: Some(time(125)) };
    new.status.as_mut().unwrap().process_starts = Some(starts);
    let unreachable = View { wall: time(128), status: None, ..new.clone() };
    for views in [vec![old.clone(), new.clone()], vec![old, unreachable, new]] {
        let resumed = notes_of(&views).into_iter().find(|note| matches!(note.fact, Fact::Resumed(_)));
        assert_eq!(resumed.map(|note| note.at), Some(time(130)));
    }
}

#[test]
fn a_new_leader_is_not_noted_with_the_timeline_that_it_had_as_a_standby() {
    let stale = testing::view().leader("b").member_with("b", |b| b.data.replay_lsn = Some(Lsn(1000)));
    let current = testing::view().leader("b").member_with("b", |b| b.data.timeline = Some(Timeline(2)));
    let facts = notes_of(&[stale, current]).into_iter().map(|note| note.fact);
    let observed: Vec<_> = facts.filter(|fact| matches!(fact, Fact::Observed { .. })).collect();
    assert_eq!(observed, [Fact::Observed { leader: "b".to_owned(), timeline: Timeline(2) }]);
}

#[test]
fn a_python_member_that_has_led_between_two_cycles_is_noted() {
    for (newest, expected) in [(1, None), (2, Some(time(100)))] {
        let mut promoting = testing::view().leader("b").member_with("b", |b| {
            (b.data.role, b.data.reserves_timelines) = (Some(Role::Replica), None);
        });
        let mut released = testing::view();
        (promoting.wall, promoting.server.facts.newest_timeline) = (time(100), Some(Timeline(1)));
        (released.wall, released.server.facts.newest_timeline) = (time(105), Some(Timeline(newest)));
        let promoted = Fact::Promoted { leader: "b".to_owned(), timeline: Timeline(newest), is_timed: true };
        let note = notes_of(&[promoting, released]).into_iter().find(|note| note.fact == promoted);
        assert_eq!(note.map(|note| note.at), expected);
    }
}

#[test]
fn a_standby_that_was_promoted_beside_the_primary_has_not_led() {
    let timeline = Timeline(2);
    let promoted = vec![
        note(10, "a", Fact::Observed { leader: "a".to_owned(), timeline: Timeline(1) }),
        note(50, "c", Fact::Stopped { cause: Cause::LockLost, timeline, requested_by: None }),
        note(51, "c", Fact::Unmanaged { timeline }),
        observed(51, "a", 1),
        note(53, "c", Fact::Ended { timeline, lsn: Lsn(900), after_crash: true, last_write: None }),
    ];
    assert_eq!(of(promoted.clone()), []);
    let failover = one([promoted.clone(), vec![stopped(100, Cause::Crash), resumed(105, "c", 3)]].concat());
    assert_eq!((failover.old_leader.as_deref(), failover.new_leader.as_deref()), (Some("a"), Some("c")));
    let restart = one([promoted.clone(), vec![stopped(100, Cause::Restart), resumed(105, "a", 1)]].concat());
    assert!(restart.planned && !restart.changes_leader(), "{restart:?}");
    let new_agent = Note { at: time(100), ..promoted[0].clone() };
    assert_eq!(of([promoted.clone(), vec![new_agent]].concat()), []);
    // It can have led if the primary was down, or if another member has seen it with the lock.
    for signs in [stopped(40, Cause::Crash), vacancy(70, "b", "a", 1), vacancy(50, "b", "c", 2)] {
        let all = of([promoted.clone(), vec![signs]].concat());
        assert_eq!(all[0].new_leader.as_deref(), Some("c"), "{all:#?}");
    }
}

#[test]
fn a_server_that_is_replaced_during_a_cycle_has_had_no_backend_crash() {
    // The postmaster and the status are read at different moments. The second server has less WAL.
    let view = |second, postmaster: i32, started: i64| {
        let mut view = View { wall: time(second), ..testing::view().leader("a").primary() };
        view.memory.lease_until = Some(view.now + Duration::from_secs(20));
        view.server.facts.postmaster.as_mut().unwrap().pid += postmaster;
        let status = view.status.as_mut().unwrap();
        status.postmaster_start_time = Some(time(started).to_string());
        status.process_starts = Some(ProcessStarts { checkpointer: time(started), wal_writer: Some(time(started)) });
        status.write_lsn = Lsn(1000 - started.unsigned_abs());
        view
    };
    let around = |mixed| one(notes_of(&[view(100, 0, 10), mixed, view(120, 1, 105)]));
    let new_status_first = around(view(110, 0, 105));
    assert_eq!((new_status_first.cause, new_status_first.wal_lost.text.as_str()), (Cause::Crash, "unknown"));
    assert_eq!(around(view(110, 1, 10)).cause, Cause::Crash);
}
