//! A leader whose data directory was restored to an older state.

use super::histories::{PROMOTED, WON, reserved, synchronous};
use super::sync::key;
use crate::cluster::*;
use crate::config::settings::SynchronousMode::{self, Off, On, Quorum};
use crate::ha::testing::*;
use crate::ha::{Command, JobKind, View};
use crate::types::{Lsn, Timeline};

fn last_leader(mode: SynchronousMode, confirmed: u64) -> View {
    key(synchronous(mode, confirmed, 1000), "a", 0, &["b"])
}

fn restarted(mode: SynchronousMode, confirmed: u64) -> View {
    last_leader(mode, confirmed).leader("a").change(|v| v.memory.promotion.was_down = true)
}

/// The server is stopped first, and then the lock is released.
#[track_caller]
fn steps_down(holder: View, world: World) {
    let sentence = "demoting self because i am not the healthiest node";
    let trace = does(holder.clone(), world.clone(), sentence, Some(JobKind::Stop));
    assert_eq!(trace.release(), None);
    let stopped = holder.down(ControlState::InArchiveRecovery).change(|v| v.memory = trace.finish.memory.clone());
    assert_eq!(run(&stopped, &world).release(), Some(None));
}

#[test]
fn a_new_agent_checks_a_lock_holder_that_it_finds_running() {
    let found = || last_leader(On, 900).leader("a").change(|v| v.memory.candidacy.members_awaited = None);
    for holder in [found(), reserved(found(), 2, Some("a"))] {
        steps_down(holder.clone(), world().peer(peer("b", 1008)));
        does(holder, world().peer(peer("b", 1000)), PROMOTED, Some(JobKind::Promote));
    }
    assert!(!run(&found().primary(), &world()).finish.memory.promotion.was_down);
}

#[test]
fn a_restarted_lock_holder_is_not_promoted_while_a_standby_has_more_wal() {
    let standby_at = |position| world().peer(peer("b", position));
    for mode in [On, Quorum] {
        for holder in [restarted(mode, 900), reserved(restarted(mode, 900), 2, Some("a"))] {
            steps_down(holder.clone(), standby_at(1008));
            does(holder.clone(), standby_at(1000), PROMOTED, Some(JobKind::Promote));
            does(holder, world(), PROMOTED, Some(JobKind::Promote));
        }
    }
    steps_down(restarted(Off, 900), standby_at(1008));
}

#[test]
fn an_election_does_not_cover_a_server_that_was_down_afterwards() {
    let elected = || reserved(restarted(On, 1001), 2, Some("a"));
    steps_down(elected(), world());
    let running = elected().change(|v| v.memory.promotion.was_down = false).cleared_for_promotion();
    assert_eq!(
        run(&running.clone().down(ControlState::InArchiveRecovery), &world()).finish.memory.takeover.current,
        None
    );
    does(running, world().peer(peer("b", 1008)), PROMOTED, Some(JobKind::Promote));
}

#[test]
fn a_stop_is_remembered_until_an_election_or_a_promotion() {
    assert!(run(&view().down(ControlState::ShutDown), &world()).finish.memory.promotion.was_down);
    let after_stop = |view: View| view.change(|v| v.memory.promotion.was_down = true);
    assert!(run(&after_stop(view().leader("b")), &world()).finish.memory.promotion.was_down);
    assert!(!does(after_stop(view()), world(), WON, Some(JobKind::Promote)).finish.memory.promotion.was_down);
    assert!(!does(restarted(On, 900), world(), PROMOTED, Some(JobKind::Promote)).finish.memory.promotion.was_down);
}

fn crashed(view: View) -> View {
    let view = view.down(ControlState::InProduction);
    view.change(|v| v.server.facts.control.as_mut().unwrap().checkpoint_lsn = Lsn(500))
}

#[test]
fn a_primary_that_lacks_replicated_wal_is_started_without_single_user_mode() {
    for (case, view, standby) in [
        ("the confirmed position", last_leader(On, 800), 600),
        ("a standby", last_leader(On, 600), 800),
        ("the switch point", view().history(&[(1, 800)]), 900),
    ] {
        for (end, job) in
            [(Some(792), JobKind::Follow), (Some(800), JobKind::CrashRecovery), (None, JobKind::CrashRecovery)]
        {
            let standby = PeerStatus { timeline: Some(Timeline(1)), ..peer("b", standby) };
            let trace = run(&crashed(view.clone()), &world().peer(standby).change(|w| w.wal_end = end));
            assert_eq!(trace.job().map(|job| job.kind()), Some(job), "{case}, {end:?}");
            assert_eq!(trace.logged("Could not check that the local WAL reaches 0/320"), end.is_none());
        }
    }
}

#[test]
fn wal_before_the_checkpoint_or_of_another_timeline_is_not_required() {
    let promoted = crashed(last_leader(On, 800)).change(|v| v.server.facts.newest_timeline = Some(Timeline(2)));
    for view in [crashed(last_leader(On, 500)), promoted] {
        let trace = run(&view, &world());
        assert!(!trace.all().any(|command| matches!(command, Command::CheckOwnWal { .. })));
        assert_eq!(trace.job().map(|job| job.kind()), Some(JobKind::CrashRecovery));
    }
}

#[test]
fn a_history_file_is_no_proof_of_a_promotion_that_another_member_made() {
    let standby = PeerStatus { timeline: Some(Timeline(2)), ..peer("b", 900) };
    let world = world().peer(standby).change(|w| w.wal_end = Some(792));
    for (promoted, switch_point, job) in [
        ("b", 500, JobKind::CrashRecovery),
        ("b", 700, JobKind::CrashRecovery),
        ("b", 800, JobKind::Follow),
        ("a", 700, JobKind::Follow),
    ] {
        let view = crashed(last_leader(On, 500)).history(&[(1, switch_point)]).cluster_with(|c| {
            std::sync::Arc::make_mut(c.history.as_mut().unwrap()).lines[0].new_leader = Some(promoted.to_owned());
        });
        let trace = run(&view.change(|v| v.server.facts.newest_timeline = Some(Timeline(2))), &world);
        assert_eq!(trace.job().map(|job| job.kind()), Some(job), "{promoted}, {switch_point}");
    }
}

#[test]
fn a_promotion_without_a_checkpoint_counts_beside_the_history_file_of_a_successor() {
    let view = crashed(last_leader(On, 500)).history(&[(1, 600), (2, 700)]).cluster_with(|c| {
        std::sync::Arc::make_mut(c.history.as_mut().unwrap()).lines[1].new_leader = Some("b".to_owned());
    });
    let view = view.change(|v| {
        v.server.facts.newest_timeline = Some(Timeline(3));
        v.server.facts.control.as_mut().unwrap().min_recovery_timeline = Timeline(2);
    });
    let asked = run(&view, &world()).asked;
    assert!(asked.contains(&Command::CheckOwnWal { timeline: Timeline(2), lsn: Lsn(700) }), "{asked:?}");
}

#[test]
fn a_shutdown_checkpoint_shows_the_timeline_of_a_primary_whatever_history_files_it_has() {
    for (state, timeline) in [(ControlState::ShutDown, 1), (ControlState::InProduction, 2)] {
        let view = view().down(state).change(|v| {
            (v.server.facts.newest_timeline, v.server.facts.recovery_files) = (Some(Timeline(2)), false);
        });
        assert_eq!(run(&view, &world()).finish.memory.repair.primary_timeline, Some(Timeline(timeline)));
    }
}
