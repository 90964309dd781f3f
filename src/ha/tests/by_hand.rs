//! A standby that was promoted outside an election.

use super::histories::{cluster, on, published, reserved, synchronous, written};
use crate::cluster::*;
use crate::config::settings::SynchronousMode::Quorum;
use crate::ha::memory::RewindState;
use crate::ha::testing::*;
use crate::ha::{Command, Job, JobKind, JobResult, Outcome, View};
use crate::types::{Lsn, Timeline};

/// This member is on timeline 2, which began at 900.
fn forked(view: View) -> View {
    on(view, 2, 9).change(|v| v.status.as_mut().unwrap().switch_points = vec![(Timeline(1), Lsn(900))])
}

fn recorded(view: View, timeline: u32) -> View {
    view.cluster_with(|c| c.timeline_state.promoted_by_hand = [("a".to_owned(), Timeline(timeline))].into())
}

#[test]
fn it_gets_the_votes_of_standbys_that_end_before_its_promotion() {
    let cluster = || synchronous(Quorum, 900, 900);
    let primary = || forked(cluster().primary());
    let old_primary = PeerStatus { in_recovery: Some(false), position: Lsn(0), ..peer("b", 900) };
    for (case, view, world, wins) in [
        ("it runs as a primary", primary(), world().peer(peer("c", 900)), true),
        ("the voter has one more record", primary(), world().peer(peer("c", 901)), false),
        ("the old primary runs", primary(), world().peer(peer("c", 900)).peer(old_primary), false),
        ("it was demoted", recorded(reserved(forked(cluster()), 1, None), 2), world().peer(peer("c", 900)), true),
        ("it has only followed that timeline", forked(cluster()), world().peer(peer("c", 900)), false),
    ] {
        assert_eq!(run(&view, &world).asked.contains(&Command::AcquireLeader), wins, "{case}");
    }
}

#[test]
fn the_promotion_is_recorded_unless_a_holder_of_the_lock_reserved_it() {
    for (number, expected) in [(1, Some(Timeline(2))), (2, None), (3, None)] {
        let view = forked(reserved(synchronous(Quorum, 900, 900), number, None).primary()).leader("b");
        let trace = run(&view, &world());
        assert_eq!(written(&trace).and_then(|key| key.promoted_by_hand.get("a").copied()), expected, "{number}");
    }
}

#[test]
fn it_keeps_its_data_unless_the_primary_ran_beside_it() {
    let line =
        HistoryLine { timeline: Timeline(1), lsn: Lsn(900), reason: String::new(), timestamp: None, new_leader: None };
    for (leader_timeline, is_recorded, is_kept) in [(2, true, true), (1, true, false), (2, false, false)] {
        let view = published(synchronous(Quorum, 900, 900), 950).leader("b").down(ControlState::ShutDown).change(|v| {
            v.global.use_pg_rewind = true;
            v.server.facts.control.as_mut().unwrap().timeline = Timeline(3);
        });
        let history = if leader_timeline == 2 { vec![(Timeline(1), Lsn(950))] } else { Vec::new() };
        let point =
            Outcome::LeaderPoint { read_write: true, timeline: Timeline(leader_timeline), lsn: Lsn(999), history };
        let world = world()
            .change(|w| (w.leader_point, w.history) = (Some(point), Some(History { lines: vec![line.clone()] })));
        let trace = run(&if is_recorded { recorded(view, 3) } else { view }, &world);
        let rewinds = trace.job().is_some_and(|job| job.kind() == JobKind::Rewind);
        assert_eq!((trace.finish.memory.rewind.state == RewindState::Kept, rewinds), (is_kept, !is_kept));
    }
}

#[test]
fn a_stopped_twin_with_the_same_start_keeps_its_data() {
    let lines = [(1, 900), (2, 950)];
    for (crc, first_leader, is_kept) in [
        (Some(9), "a", true),
        (None, "c", true),
        (Some(7), "a", false),
        (Some(7), "renamed", false),
        (None, "a", false),
    ] {
        let view =
            published(cluster(), 900).history(&lines).leader("b").down(ControlState::ShutDown).cluster_with(|c| {
                let current = c.timeline_state.current.as_mut().unwrap();
                (current.timeline, current.highest, current.parent) =
                    (Timeline(3), Timeline(3), Some((Timeline(2), Lsn(950))));
                std::sync::Arc::make_mut(c.history.as_mut().unwrap()).lines[0].new_leader =
                    Some(first_leader.to_owned());
            });
        let own = History { lines: view.cluster.as_ref().unwrap().history.as_ref().unwrap().lines[..1].to_vec() };
        let view = view.change(|v| {
            let control = v.server.facts.control.as_mut().unwrap();
            (control.timeline, control.checkpoint_lsn) = (Timeline(2), Lsn(2000));
            (v.global.use_pg_rewind, v.server.facts.recovery_files) = (true, false);
        });
        let history = lines.map(|(timeline, lsn)| (Timeline(timeline), Lsn(lsn))).into();
        let world = world().change(|w| {
            w.leader_point =
                Some(Outcome::LeaderPoint { read_write: true, timeline: Timeline(3), lsn: Lsn(999), history });
            (w.history, w.identity) = (Some(own), crc.map(|crc| TimelineStart { timeline: Timeline(2), crc }));
        });
        let trace = run(&view, &world);
        assert_eq!(trace.finish.memory.rewind.state == RewindState::Kept, is_kept, "{crc:?} {first_leader}");
        assert!(!trace.logged("must be reinitialized"));
    }
}

#[test]
fn a_manual_failover_to_a_member_that_keeps_its_data_is_not_refused_for_its_lag() {
    for (name, steps_down) in [("b", true), ("c", false)] {
        let view = reserved(cluster(), 1, None).history(&[(1, 500)]).primary().leader("a").failover(None, Some("b"));
        let view = view.cluster_with(|c| {
            c.status.optime = Some(Lsn(16 << 20));
            c.timeline_state.promoted_by_hand = [(name.to_owned(), Timeline(1))].into();
        });
        assert_eq!(run(&view, &world().peer(peer("b", 1000))).job().is_some(), steps_down);
    }
}

#[test]
fn the_record_ends_when_the_member_streams_again() {
    let trace = run(&recorded(reserved(cluster(), 2, None), 2).leader("b"), &world());
    assert!(written(&trace).is_some_and(|key| key.promoted_by_hand.is_empty()));
}

/// `b` began timeline 2 and published its identity. This member runs as a standby on a timeline 2 without one.
pub(super) fn without_identity(view: View) -> View {
    let view = on(published(view, 900), 2, 0).cluster_with(|c| {
        std::sync::Arc::make_mut(c.history.as_mut().unwrap()).lines[0].new_leader = Some("b".to_owned());
    });
    view.change(|v| {
        let status = v.status.as_mut().unwrap();
        (status.timeline_start, status.receiver, status.control_timeline) = (None, None, Some(Timeline(2)));
        v.server.facts.control.as_mut().unwrap().timeline = Timeline(2);
    })
}

#[test]
fn a_suspect_is_recorded_before_it_starts_and_gets_no_wal_of_the_cluster() {
    for (crc, is_suspect) in [(None, true), (Some(7), false)] {
        let view = without_identity(cluster()).leader("b").down(ControlState::ShutDown).change(|v| {
            v.server.facts.control.as_mut().unwrap().timeline = Timeline(2);
            (v.server.facts.recovery_files, v.me.has_restore_command) = (false, true);
        });
        let identity = crc.map(|crc| TimelineStart { timeline: Timeline(2), crc });
        let trace = run(&view, &world().change(|w| w.identity = identity));
        let is_record =
            |it: &Command| matches!(it, Command::WriteTimeline(key) if key.promoted_by_hand.contains_key("a"));
        assert_eq!(trace.asked.iter().any(is_record), is_suspect);
        assert_eq!(trace.asked.contains(&Command::LimitArchive(ArchiveAccess::Closed)), is_suspect);
        assert!(matches!(trace.job(), Some(Job::Follow { upstream, .. }) if upstream.is_none() == is_suspect));
    }
}

#[test]
fn a_suspect_is_elected_only_by_a_manual_failover() {
    let fresh_copy = || without_identity(cluster());
    let former_primary = fresh_copy().change(|v| v.memory.repair.primary_timeline = Some(Timeline(2)));
    let refusing = world().change(|w| w.write_timeline = Some(Outcome::Conflict));
    for (case, view, wins) in [
        ("a fresh copy", fresh_copy(), true),
        ("the record cannot be written", former_primary, false),
        ("after a restart of the agent", recorded(fresh_copy(), 2), false),
        ("a manual failover", recorded(fresh_copy(), 2).failover(None, Some("a")), true),
    ] {
        assert_eq!(run(&view, &refusing).asked.contains(&Command::AcquireLeader), wins, "{case}");
    }
    let trace = run(&recorded(fresh_copy(), 2).failover(None, Some("a")), &world());
    let starts = &written(&trace).unwrap().current.as_ref().unwrap().starts;
    assert!(matches!(starts[..], [TimelineStart { timeline: Timeline(2), crc }] if crc != 7), "the others are twins");
}

#[test]
fn the_position_of_a_suspect_does_not_count() {
    let ahead = world().peer(PeerStatus { timeline: Some(Timeline(2)), ..peer("c", 5000) });
    for (name, wins) in [("c", true), ("d", false)] {
        let view = without_identity(cluster())
            .cluster_with(|c| c.timeline_state.promoted_by_hand = [(name.to_owned(), Timeline(2))].into());
        assert_eq!(run(&view, &ahead).asked.contains(&Command::AcquireLeader), wins, "{name}");
    }
}

#[test]
fn only_a_completed_copy_ends_the_suspicion() {
    for (result, fault) in [(JobResult::Done, None), (JobResult::Cancelled, Some(ReplicationFault::Diverged))] {
        let copy = Job::Reinitialize { source: None, upstream: None, basebackup_only: false };
        let trace = run(&recorded(without_identity(cluster()), 2).leader("b").ended(copy, result), &world());
        assert_eq!(trace.member_key().unwrap().replication_fault, fault);
        assert_eq!(written(&trace).is_some_and(|key| key.promoted_by_hand.is_empty()), fault.is_none());
    }
}
