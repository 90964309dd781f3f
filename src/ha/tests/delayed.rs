//! A delayed standby that has WAL which the new primary lacks.

use super::histories::published;
use crate::cluster::{ControlState, Fork, NodeStatus, SenderWal};
use crate::ha::testing::*;
use crate::ha::{Job, JobEnd, JobId, JobKind, JobResult, Outcome, View};
use crate::types::{Lsn, Timeline};

const FORK: Fork = Fork { parent: Timeline(1), lsn: Lsn(2000), child: Timeline(2) };

/// `a` has replayed up to 1000 and received up to 3000, and `b` has left timeline 1 at 2000.
fn ahead() -> View {
    let view = published(view().leader("b"), 2000).member_with("b", |m| m.data.timeline = Some(Timeline(2)));
    with_status(view, |it| (it.receiver, it.receive_lsn) = (None, Some(Lsn(3000)))).change(|v| {
        (v.me.is_delayed, v.me.delay, v.global.use_pg_rewind) = (true, secs(3600), true);
        v.memory.last_timeline.known = Some(Timeline(1));
    })
}

fn with_status(view: View, change: impl FnOnce(&mut NodeStatus)) -> View {
    view.change(|v| change(v.status.as_mut().unwrap()))
}

/// The local files end at this position.
fn with_files(end: u64) -> World {
    let (timeline, lsn, history) = (Timeline(2), Lsn(5000), vec![(Timeline(1), Lsn(2000))]);
    world().change(|w| {
        w.leader_point = Some(Outcome::LeaderPoint { read_write: true, timeline, lsn, history: history.clone() });
        (w.sender, w.own_timeline, w.wal_end) = (Some(SenderWal { timeline, lsn, history }), Some(1), Some(end));
    })
}

fn redirects(trace: &Trace) -> bool {
    matches!(trace.job(), Some(Job::Redirect { fork: FORK, .. }))
}

#[test]
fn it_takes_the_new_timeline_before_it_replays_beyond_the_fork() {
    let restarted = || with_status(ahead(), |it| it.receive_lsn = None);
    let left_ahead = ahead().cluster_with(|c| {
        c.timeline_state.ahead_of_candidate.insert("a".to_owned(), Timeline(2));
    });
    for (what, view, end, expected) in [
        ("before the fork", ahead(), 3000, true),
        ("at the fork", with_status(ahead(), |it| it.replay_lsn = Some(Lsn(2000))), 3000, true),
        ("only its files show the WAL", restarted(), 3000, true),
        ("stopped", ahead().down(ControlState::ShutDownInRecovery), 3000, true),
        ("after a switchover", with_status(ahead(), |it| it.receive_lsn = Some(Lsn(2000))), 3000, false),
        ("its files end at the fork", restarted(), 2000, false),
        (
            "it has the new timeline",
            restarted().change(|v| v.server.facts.newest_timeline = Some(Timeline(2))),
            3000,
            false,
        ),
        ("not delayed", ahead().change(|v| v.me.is_delayed = false), 3000, false),
        ("no repair is configured", ahead().change(|v| v.global.use_pg_rewind = false), 3000, false),
        ("maintenance mode", ahead().paused(), 3000, false),
        ("paused replay", with_status(ahead(), |it| it.replay_paused = true), 3000, false),
        ("it may have the last copy", left_ahead, 3000, false),
    ] {
        let trace = run(&view, &with_files(end));
        assert_eq!((redirects(&trace), trace.job().is_some()), (expected, expected), "{what}");
    }
    assert!(!redirects(&run(&ahead(), &with_files(3000).change(|w| w.sender = None))));
}

#[test]
fn only_an_attempt_that_left_the_server_alone_is_repeated() {
    let world = with_files(3000);
    let first = run(&ahead(), &world);
    for (result, again) in [(JobResult::Done, false), (JobResult::TryAgain("no".to_owned()), true)] {
        let ended = ahead().change(|v| {
            v.memory = first.finish.memory.clone();
            v.server.ended = vec![JobEnd { id: JobId(1), job: first.job().unwrap().clone(), result, at: v.now }];
        });
        let second = run(&ended, &world);
        assert!(!redirects(&second));
        let later = ahead().change(|v| (v.memory, v.now) = (second.finish.memory, v.now + secs(10)));
        assert_eq!(redirects(&run(&later, &world)), again);
    }
}

#[test]
fn beyond_the_fork_the_repair_ends_the_delay_unless_replay_is_paused() {
    let (world, diverged) = (with_files(3000), || with_status(ahead(), |it| it.replay_lsn = Some(Lsn(2500))));
    let paused = run(&with_status(diverged(), |it| it.replay_paused = true), &world);
    assert!(paused.job().is_none() && paused.logged("pg_wal_replay_resume"));
    let rewound = run(&diverged(), &world);
    assert_eq!(rewound.job().map(Job::kind), Some(JobKind::Rewind));
    assert!(rewound.logged("The delay of this standby has ended"));
    for (seconds, published) in [(3599, Some(true)), (3600, None)] {
        let later = view().leader("b").change(|v| {
            (v.me, v.now) = (ahead().me, v.now + secs(seconds));
            v.memory.delay.delay_ended_at = rewound.finish.memory.delay.delay_ended_at;
        });
        assert_eq!(run(&later, &world).member_key().unwrap().delay_ended, published);
    }
}

#[test]
fn the_control_file_shows_whether_replay_has_stopped_in_time() {
    for (timeline, lsn, state, expected) in [
        (1, 2000, ControlState::ShutDownInRecovery, true),
        (1, 2001, ControlState::ShutDownInRecovery, false),
        (1, 0, ControlState::ShutDownInRecovery, false),
        (3, 1000, ControlState::ShutDownInRecovery, false),
        (1, 1000, ControlState::ShutDown, false),
    ] {
        let mut control = view().server.facts.control.unwrap();
        (control.min_recovery_timeline, control.min_recovery_lsn, control.state) =
            (Timeline(timeline), Lsn(lsn), state);
        assert_eq!(FORK.is_ahead_of(&control), expected, "{timeline} {lsn} {state:?}");
    }
}
