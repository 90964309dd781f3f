//! When a standby detaches from a former primary and attaches to the holder of the lock.

use super::histories::{cluster, published, synchronous};
use crate::cluster::*;
use crate::config::settings::SynchronousMode::{Off, On, Quorum};
use crate::ha::testing::*;
use crate::ha::{Command, Job, Outcome, View};
use crate::types::{Lsn, PgVersion, Timeline};

fn led_by(role: Role, timeline: u32) -> View {
    let describe = |b: &mut Member| (b.data.role, b.data.timeline) = (Some(role), Some(Timeline(timeline)));
    cluster().leader("b").member_with("b", describe).change(|v| v.global.synchronous_mode = On)
}

/// The holder's server, on timeline 1 up to `lsn`.
fn holder(lsn: u64, is_promoted: bool) -> World {
    let sender = match is_promoted {
        true => SenderWal { timeline: Timeline(2), lsn: Lsn(9000), history: vec![(Timeline(1), Lsn(lsn))] },
        false => SenderWal { timeline: Timeline(1), lsn: Lsn(lsn), history: Vec::new() },
    };
    world().change(|w| w.sender = Some(sender))
}

fn connects(view: View, world: World) -> bool {
    let trace = run(&view, &world.change(|w| w.recovery = Some((true, false))));
    trace.all().any(|command| match command {
        Command::ReloadRecovery { upstream, .. } | Command::StartJob(Job::Follow { upstream, .. }) => {
            upstream.is_some()
        }
        _ => false,
    })
}

#[test]
fn a_running_standby_attaches_when_the_holder_has_all_its_wal() {
    let (elected, promoted) =
        (|lsn| led_by(Role::Replica, 1).replica(lsn), |lsn| led_by(Role::Primary, 2).replica(lsn));
    let receiving = |view: View| view.change(|v| v.status.as_mut().unwrap().receive_lsn = Some(Lsn(1100)));
    let replaying = promoted(900).change(|v| v.status.as_mut().unwrap().replays_own_wal = true);
    for (case, view, world, expected) in [
        ("level with the elected standby", elected(1000), holder(1000, false), true),
        ("ahead of it", elected(1001), holder(1000, false), false),
        ("the holder's server is silent", elected(900), world(), false),
        ("a primary of the same timeline", led_by(Role::Primary, 1).replica(5000), world(), true),
        ("at the switch point", promoted(1000), holder(1000, true), true),
        ("the agent's login fails", published(promoted(1000), 1000), world(), true),
        ("the same, past the switch point", published(promoted(1001), 1000), world(), false),
        ("past it", promoted(1001), holder(1000, true), false),
        ("an incomplete record after it", receiving(promoted(1000)), holder(1000, true), true),
        ("it may replay past it", receiving(promoted(900)), holder(1000, true), false),
        ("the end of its WAL is unknown", replaying, holder(1000, true), false),
    ] {
        assert_eq!(connects(view, world), expected, "{case}");
    }
}

#[test]
fn a_stopped_server_is_started_with_an_upstream_only_if_its_wal_ends_before_the_switch_point() {
    for (state, switch_point, wal_end, expected) in [
        (ControlState::ShutDown, 1000, None, true),
        (ControlState::ShutDown, 900, None, false),
        (ControlState::ShutDownInRecovery, 1000, None, false),
        (ControlState::ShutDownInRecovery, 1000, Some(1000), true),
        (ControlState::ShutDownInRecovery, 1000, Some(1001), false),
    ] {
        let view = published(led_by(Role::Primary, 2), switch_point).down(state);
        let world = holder(switch_point, true).change(|w| w.wal_end = wal_end);
        let view = view.change(|v| v.global.use_pg_rewind = false);
        assert_eq!(connects(view, world), expected, "{state:?} {switch_point} {wal_end:?}");
    }
}

#[test]
fn a_voter_reports_a_ballot_only_after_it_has_detached() {
    let asked = |ballot| {
        let view = synchronous(Quorum, 1000, 1000).leader("c");
        view.member_with("c", |c| (c.data.role, c.data.ballot) = (Some(Role::Replica), ballot))
    };
    let cast = |view: &View, world: World| {
        let trace = run(view, &world);
        (trace.asked.contains(&Command::Detach), trace.finish.memory.attachment.ballot)
    };
    assert_eq!(cast(&asked(None), world()), (false, Some(0)));
    assert_eq!(cast(&asked(Some(7)), world()), (true, Some(7)));
    assert_eq!(cast(&asked(Some(7)).change(|v| v.global.pause = true), world()), (false, Some(0)));
    let failure = world().change(|w| w.detach = Some(Outcome::Failed("no".to_owned())));
    assert_eq!(cast(&asked(Some(7)), failure), (true, None));
    let old = asked(Some(7)).change(|v| {
        (v.server.version, v.server.facts.data_dir) =
            (Some(PgVersion(120_000)), DataDir::Present(Some(PgVersion(120_000))));
    });
    assert_eq!(cast(&old, world()), (false, None));
    let voted = run(&asked(Some(7)), &world()).finish.memory;
    let vacancy = synchronous(Quorum, 1000, 1000).change(|v| v.memory = voted);
    assert_eq!(cast(&vacancy, world()).1, Some(0), "a vote ends with the lock");
}

#[test]
fn the_loser_of_a_race_votes_in_the_same_cycle() {
    let vacancy = synchronous(Quorum, 1000, 1000);
    let winner = |c: &mut Member| (c.data.role, c.data.ballot) = (Some(Role::Replica), Some(7));
    let won = vacancy.clone().leader("c").member_with("c", winner).cluster.ok();
    let lost = world().peer(peer("c", 1000)).change(|w| (w.acquire, w.reload) = (Some(Outcome::Conflict), won));
    let trace = run(&vacancy, &lost);
    assert!(trace.asked.contains(&Command::AcquireLeader) && trace.asked.contains(&Command::Detach));
    assert_eq!(trace.finish.memory.attachment.ballot, Some(7));
}

#[test]
fn a_twin_does_not_stream_in_any_mode() {
    for (crc, expected) in [(7, true), (8, false)] {
        let view = || published(led_by(Role::Primary, 2), 900).change(|v| v.global.synchronous_mode = Off);
        let identity = Some(TimelineStart { timeline: Timeline(2), crc });
        let stopped = view().down(ControlState::ShutDownInRecovery);
        assert_eq!(connects(stopped, world().change(|w| w.identity = identity)), expected);
        assert_eq!(connects(super::histories::on(view(), 2, crc), world()), expected);
    }
}

#[test]
fn a_member_that_may_have_the_last_copy_gets_no_history_file_of_the_leader() {
    let view = published(led_by(Role::Primary, 2), 900).down(ControlState::ShutDown).change(|v| {
        (v.global.synchronous_mode, v.global.use_pg_rewind, v.me.has_restore_command) = (Off, false, true);
    });
    let view = view.cluster_with(|c| c.timeline_state.unverified_until = Some((Timeline(2), Lsn(0))));
    assert!(run(&view, &world()).asked.contains(&Command::LimitArchive(ArchiveAccess::UpTo(Timeline(1)))));
    assert!(!connects(view, holder(900, true)));
}

#[test]
fn a_diverged_member_is_copied_from_a_leader_that_admits_only_replication() {
    for (case, published_timeline, switch_point, use_pg_rewind, is_unverified, is_copied) in [
        ("diverged", 2, 500, false, false, true),
        ("not diverged", 2, 1000, false, false, false),
        ("the server is not on the published timeline", 3, 500, false, false, false),
        ("pg_rewind can repair it once it is admitted", 2, 500, true, false, false),
        ("the leader was elected in an empty DCS", 2, 500, false, true, false),
    ] {
        let view = published(view().leader("b"), switch_point)
            .member_with("b", |m| m.data.timeline = Some(Timeline(published_timeline)))
            .cluster_with(|c| c.timeline_state.unverified_until = is_unverified.then_some((Timeline(2), Lsn(0))))
            .change(|v| v.global.remove_data_directory_on_diverged_timelines = true)
            .change(|v| v.global.use_pg_rewind = use_pg_rewind);
        let world =
            holder(switch_point, true).change(|w| (w.own_timeline, w.history) = (Some(1), Some(History::default())));
        assert_eq!(matches!(run(&view, &world).job(), Some(Job::Reinitialize { .. })), is_copied, "{case}");
    }
}

/// The ways in which a running standby can have the last copy of commits, while `b` leads on timeline 2.
fn kept_members() -> Vec<(&'static str, View, World)> {
    use super::histories::on;
    let led = || published(led_by(Role::Primary, 2), 900);
    let by_hand =
        |view: View| view.cluster_with(|c| c.timeline_state.promoted_by_hand = [("a".into(), Timeline(2))].into());
    let lost_keys = |view: View| view.cluster_with(|c| c.timeline_state.unverified_until = Some((Timeline(2), Lsn(0))));
    let no_identity = || super::by_hand::without_identity(led_by(Role::Primary, 2));
    let abandoned = on(led(), 5, 9).cluster_with(|c| {
        (c.timeline_state.reserved, c.timeline_state.current.as_mut().unwrap().highest) = (Timeline(5), Timeline(5));
    });
    let other_start = cluster().history(&[(1, 950)]).cluster.unwrap().history.as_deref().cloned();
    let leader = || holder(900, true);
    vec![
        ("a twin that was promoted by hand", by_hand(on(led(), 2, 9)), leader()),
        ("a suspect", by_hand(no_identity()), leader()),
        ("past the switch point after an empty DCS", lost_keys(led()), leader()),
        ("a twin after an empty DCS", lost_keys(on(led(), 2, 9)), leader()),
        ("the same without an identity", lost_keys(no_identity()), leader().change(|w| w.history = other_start)),
        ("a higher timeline after an empty DCS", lost_keys(abandoned), leader()),
    ]
}

#[test]
fn a_kept_member_neither_streams_nor_reads_the_archive_in_any_mode() {
    for (case, view, world) in kept_members() {
        for (mode, pause, is_cascading) in
            [(Off, true, false), (On, true, false), (Off, false, false), (Off, false, true)]
        {
            let view = view.clone().change(|v| {
                (v.global.synchronous_mode, v.global.pause, v.me.has_restore_command) = (mode, pause, true);
                v.global.use_pg_rewind = false;
                v.status.as_mut().unwrap().receiver = None;
                v.memory.last_timeline.known = v.server.facts.control.as_ref().map(|control| control.timeline);
                if is_cascading {
                    v.me.tags = tags(serde_json::json!({"replicatefrom": "c"}));
                }
            });
            let trace = run(&view, &world);
            assert!(trace.asked.contains(&Command::LimitArchive(ArchiveAccess::Closed)), "{case}: {mode:?} {pause}");
            assert!(!connects(view, world.clone()), "{case}: {mode:?} {pause} {is_cascading}");
        }
    }
}

#[test]
fn a_restore_by_hand_in_maintenance_mode_ends_the_protection() {
    for (case, view, world) in kept_members() {
        let view = view.paused().change(|v| v.me.has_restore_command = true);
        let replaying = view.clone().change(|v| (v.server.facts.backup_label, v.status) = (true, None));
        let restored = super::histories::on(view, 2, 7);
        for view in [replaying, restored] {
            assert!(!run(&view, &world).asked.contains(&Command::LimitArchive(ArchiveAccess::Closed)), "{case}");
            assert!(connects(view, world.clone()), "{case}");
        }
    }
}
