//! With `strict_failover`, a manual failover discards no commit that a running standby has.

use super::histories::{cluster, promoted_to, published, synchronous, written};
use crate::cluster::*;
use crate::config::settings::SynchronousMode::Quorum;
use crate::ha::testing::*;
use crate::ha::{Command, Decision, Job, JobKind, Outcome, View};
use crate::types::{Lsn, Timeline};

fn requested(view: View) -> View {
    view.strict_failover().failover(None, Some("a"))
}

fn ahead() -> World {
    world().peer(peer("c", 2000)).change(|w| w.wal_end = Some(2000))
}

/// The next cycle of the member that has taken the lock.
fn later(view: View, trace: &Trace, seconds: u64) -> View {
    let memory = trace.finish.memory.clone();
    let view = view.cluster_with(|c| c.failover = None);
    view.change(|v| (v.memory, v.now) = (memory, v.now + secs(seconds))).leader("a")
}

fn left_ahead(trace: &Trace) -> Vec<&str> {
    let states = trace.all().filter_map(|it| if let Command::WriteTimeline(state) = it { Some(state) } else { None });
    states.last().into_iter().flat_map(|state| state.ahead_of_candidate.keys().map(String::as_str)).collect()
}

#[test]
fn the_candidate_catches_up_as_long_as_it_receives_or_replays() {
    let catching_up = Decision::CatchingUp("c".to_owned());
    for view in [cluster(), cluster().paused(), synchronous(Quorum, 900, 900).paused()].map(requested) {
        let replayed = |view: View, lsn| view.change(|v| v.status.as_mut().unwrap().replay_lsn = Some(Lsn(lsn)));
        let first = run(&replayed(view.clone(), 500), &ahead());
        assert_eq!((&first.finish.rule, first.job()), (&catching_up, None));
        let next = |view, seconds| run(&later(view, &first, seconds), &ahead());
        assert_eq!(next(view.clone().replica(1200), 900).finish.rule, catching_up);
        assert_eq!(next(replayed(view.clone(), 600), 900).finish.rule, catching_up);
        assert_eq!(next(replayed(view.clone(), 500), 9).finish.rule, catching_up);
        let complete = next(view.clone().replica(2000), 1);
        assert_eq!((promoted_to(&complete), left_ahead(&complete)), (Some(2), vec![]));
    }
}

#[test]
fn the_candidate_catches_up_from_a_standby_that_may_not_lead() {
    let nofailover = || tags(serde_json::json!({"nofailover": true}));
    let view = requested(cluster()).member_with("c", |m| m.data.tags = nofailover());
    let world = ahead().change(|w| w.peers[0].tags = nofailover());
    assert_eq!(run(&view, &world).finish.rule, Decision::CatchingUp("c".to_owned()));
}

#[test]
fn a_delayed_candidate_catches_up_without_its_delay() {
    let trace = run(&requested(cluster()).change(|v| v.me.is_delayed = true), &ahead());
    let has_no_delay = |command: &Command| matches!(command, Command::CheckRecovery { upstream: Some(to) } if to.recovery["recovery_min_apply_delay"] == "0");
    assert!(trace.asked.iter().any(has_no_delay));
}

#[test]
fn a_candidate_that_cannot_catch_up_is_promoted_once_the_other_standby_is_recorded() {
    let view = || requested(cluster());
    let first = run(&view(), &ahead());
    for trace in [run(&later(view(), &first, 10), &ahead()), run(&view().cannot_catch_up(), &ahead())] {
        assert_eq!((promoted_to(&trace), left_ahead(&trace)), (Some(2), vec!["c"]));
        assert!(trace.logged("Could not catch up from c"));
    }
    let refusing = ahead().change(|w| w.write_timeline = Some(Outcome::Conflict));
    let refused = run(&view().cannot_catch_up(), &refusing);
    assert_eq!(run(&later(view().cannot_catch_up(), &refused, 60), &refusing).job(), None);
}

#[test]
fn the_operator_can_leave_newer_commits_behind() {
    let discards = |c: &mut Cluster| c.failover.as_mut().unwrap().newer_commits = NewerCommits::Discard;
    for view in [requested(cluster()).cluster_with(discards), cluster().failover(None, Some("a"))] {
        let trace = run(&view, &ahead());
        assert_eq!((promoted_to(&trace), left_ahead(&trace)), (Some(2), vec![]));
    }
}

#[test]
fn a_standby_that_was_left_ahead_is_not_rewound() {
    let history = vec![(Timeline(1), Lsn(950))];
    let point = Outcome::LeaderPoint { read_write: true, timeline: Timeline(2), lsn: Lsn(999), history };
    let world = world().change(|w| w.leader_point = Some(point));
    for is_recorded in [false, true] {
        let view = published(cluster(), 950).leader("b").down(ControlState::ShutDownInRecovery).cluster_with(|c| {
            c.timeline_state.ahead_of_candidate.extend(is_recorded.then(|| ("a".to_owned(), Timeline(2))));
        });
        let trace = run(&view.change(|v| v.global.use_pg_rewind = true), &world);
        assert_eq!(trace.job().map(Job::kind) == Some(JobKind::Rewind), !is_recorded);
        assert_eq!(trace.logged("could not catch up from it"), is_recorded);
        assert!(written(&trace).is_none());
    }
}
