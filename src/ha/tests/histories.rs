//! Elections after several events in a row: reserved timelines, confirmed positions, diverged and unfenced members.

use super::sync::{STAYS, key, leading, listed, steps, streams};
use crate::cluster::*;
use crate::config::settings::SynchronousMode::{self, On, Quorum};
use crate::ha::memory::RewindState;
use crate::ha::testing::*;
use crate::ha::{Command, Job, JobKind, Outcome, View};
use crate::types::{Lsn, Timeline};

pub(super) const WON: &str = "promoted self to leader by acquiring session lock";
pub(super) const NOT_FIRST: &str = "following a different leader because i am not the healthiest node";
pub(super) const PROMOTED: &str = "promoted self to leader because I had the session lock";

pub(super) fn cluster() -> View {
    view().member("b", 1000).member("c", 1000)
}

pub(super) fn reserved(view: View, number: u32, by: Option<&str>) -> View {
    view.cluster_with(|c| {
        let state = &mut c.timeline_state;
        (state.revision, state.system_id) = (Some(Revision(4)), SYSTEM_ID.to_string());
        (state.reserved, state.reserved_by) = (Timeline(number), by.map(str::to_owned));
    })
}

/// `b` has published timeline 2, which began at this position and has the identity 7.
pub(super) fn published(view: View, switch_point: u64) -> View {
    reserved(view.history(&[(1, switch_point)]), 2, None).cluster_with(|c| {
        c.timeline_state.current = Some(PublishedTimeline {
            timeline: Timeline(2),
            leader: "b".to_owned(),
            parent: Some((Timeline(1), Lsn(switch_point))),
            replaces: None,
            highest: Timeline(2),
            starts: vec![TimelineStart { timeline: Timeline(2), crc: 7 }],
        });
    })
}

pub(super) fn on(view: View, timeline: u32, crc: u32) -> View {
    view.change(|v| {
        let status = v.status.as_mut().unwrap();
        status.timeline_start = Some(TimelineStart { timeline: Timeline(timeline), crc });
        match &mut status.receiver {
            Some(receiver) => receiver.timeline = Timeline(timeline),
            None => status.timeline = Timeline(timeline),
        }
        v.server.facts.newest_timeline = Some(Timeline(timeline));
    })
}

pub(super) fn written(trace: &Trace) -> Option<&TimelineState> {
    trace.all().find_map(|command| match command {
        Command::WriteTimeline(state) => Some(&**state),
        _ => None,
    })
}

pub(super) fn promoted_to(trace: &Trace) -> Option<u32> {
    match trace.job()? {
        Job::Promote { timeline, .. } => timeline.map(|timeline| timeline.0),
        _ => None,
    }
}

pub(super) fn synchronous(mode: SynchronousMode, confirmed: u64, optime: u64) -> View {
    let standbys: &[&str] = if mode == On { &["a"] } else { &["a", "c"] };
    key(cluster(), "b", u32::from(mode == Quorum), standbys).change(|v| v.global.synchronous_mode = mode).cluster_with(
        |c| {
            c.status.optime = Some(Lsn(optime));
            c.status.confirmed = Some(Confirmed { timeline: Timeline(1), lsn: Lsn(confirmed) });
        },
    )
}

#[test]
fn a_promotion_reserves_a_number_that_no_member_has_used() {
    let received = PeerStatus { newest_timeline: Some(Timeline(5)), ..peer("b", 900) };
    let upgraded = reserved(cluster(), 9, None).cluster_with(|c| c.timeline_state.system_id = "1".to_owned());
    for (case, view, world, number, writes) in [
        ("the first", cluster(), world(), 2, true),
        ("a promotion that was lost", reserved(cluster(), 2, Some("b")), world(), 3, true),
        ("a leader that was lost", published(cluster(), 1000), world(), 3, true),
        ("only in history", cluster().history(&[(1, 1000)]), world(), 3, true),
        ("only on another disk", cluster(), world().peer(received), 6, true),
        ("my own, unused", reserved(cluster(), 2, Some("a")), world(), 2, false),
        ("my own, used", on(reserved(cluster(), 2, Some("a")), 2, 7), world(), 3, true),
        ("of another system identifier", upgraded, world(), 2, true),
        ("not plausible", reserved(cluster(), u32::MAX, Some("b")), world(), 2, true),
    ] {
        let trace = does(view, world, WON, Some(JobKind::Promote));
        assert_eq!(promoted_to(&trace), Some(number), "{case}");
        let reservation = written(&trace).map(|state| (state.reserved.0, state.reserved_by.as_deref()));
        assert_eq!(reservation, writes.then_some((number, Some("a"))), "{case}");
    }
}

#[test]
fn a_promotion_is_announced_to_the_python_standbys_that_wait_for_it() {
    for (version, is_ours, tagged, is_woken) in [
        ("5.0.0", false, "{}", true),
        ("5.0.0", false, r#"{"replicatefrom": "gone"}"#, true),
        ("5.0.0", false, r#"{"nostream": true}"#, false),
        ("5.0.0", true, "{}", false),
        ("4.1.6", false, "{}", false),
    ] {
        let view = cluster().member_with("b", |m| {
            (m.data.version, m.data.reserves_timelines) = (Some(version.to_owned()), is_ours.then_some(true));
            m.data.tags = tags(serde_json::from_str(tagged).unwrap());
        });
        let trace = does(view, world(), WON, Some(JobKind::Promote));
        assert_eq!(trace.all().any(|it| matches!(it, Command::AnnounceLeader(_))), is_woken, "{version} {tagged}");
    }
}

#[test]
fn a_promotion_waits_for_its_reservation_for_one_ttl() {
    let refused = || world().change(|w| w.write_timeline = Some(Outcome::Unknown("late".to_owned())));
    let first = run(&cluster().leader("a"), &refused());
    assert_eq!(first.job(), None);
    for (later, promotes) in [(29, false), (30, true)] {
        let view = cluster().leader("a").change(|v| v.memory.promotion.reserving_since = Some(v.now - secs(later)));
        assert_eq!(promoted_to(&run(&view, &refused())), promotes.then_some(2));
    }
}

#[test]
fn a_primary_publishes_its_timeline_once() {
    let view = on(reserved(published(cluster(), 900), 3, Some("a")).primary().leader("a"), 3, 8);
    let file = view.clone().history(&[(1, 950)]).cluster.unwrap().history.as_deref().cloned();
    let trace = logs(view.clone(), world().change(|w| w.history.clone_from(&file)), STAYS);
    let state = written(&trace).unwrap().clone();
    let current = state.current.as_ref().unwrap();
    assert_eq!(
        (current.timeline, current.parent, &state.reserved_by),
        (Timeline(3), Some((Timeline(1), Lsn(950))), &None)
    );
    assert_eq!(current.starts, [TimelineStart { timeline: Timeline(3), crc: 8 }]);
    assert!(trace.finish.commands.contains(&Command::WriteHistory(file.unwrap())));
    let again = logs(view.history(&[(1, 950)]).cluster_with(|c| c.timeline_state = state), world(), STAYS);
    assert!(written(&again).is_none() && !again.all().any(|c| matches!(c, Command::ReadHistory(_))));
}

#[test]
fn a_timeline_counts_although_its_primary_did_not_write_the_history() {
    for before in [cluster(), published(cluster(), 900)] {
        let view = on(reserved(before, 3, Some("a")).primary().leader("a"), 3, 8);
        let file = view.clone().history(&[(1, 950)]).cluster.unwrap().history.as_deref().cloned();
        let world = || world().change(|w| w.history.clone_from(&file));
        let state = written(&logs(view.clone(), world(), STAYS)).unwrap().clone();
        let view = view.cluster_with(|c| c.timeline_state = state);
        let lineage = view.cluster.as_ref().unwrap().lineage();
        let locate = |timeline, lsn| {
            let (received, replayed) = (Lsn(lsn), Lsn(lsn));
            lineage.locate(WalEnd { timeline: Some(Timeline(timeline)), start: None, received, replayed }).is_some()
        };
        assert_eq!([locate(3, 990), locate(1, 950), locate(1, 951), locate(2, 920)], [true, true, false, false]);
        let again = logs(view.clone(), world(), STAYS);
        assert!(again.finish.commands.contains(&Command::WriteHistory(file.clone().unwrap())));
    }
}

#[test]
fn a_standby_withdraws_an_identity_that_the_leader_did_not_publish() {
    let follows = |leader| run(&on(published(cluster(), 900), 2, 7).leader(leader), &world());
    assert_eq!(written(&follows("b")), None);
    assert_eq!(written(&follows("c")).map(|state| (state.reserved, &state.current)), Some((Timeline(2), &None)));
}

#[test]
fn a_returning_primary_steps_down_after_another_member_has_reserved_a_timeline() {
    let view = reserved(cluster().primary(), 2, Some("b"));
    let trace = does(view, world(), "demoting self because i am not the healthiest node", Some(JobKind::Stop));
    assert!(trace.logged("My timeline 1 is behind timeline 2 of b"));
}

#[test]
fn a_diverged_standby_does_not_lead_and_reports_it() {
    for (case, view, is_diverged) in [
        ("before the switch point", published(cluster(), 1000), false),
        ("past it", published(cluster(), 999), true),
        ("on the cluster's timeline", on(published(cluster(), 900), 2, 7), false),
        ("on its twin", on(published(cluster(), 900), 2, 8), true),
    ] {
        assert_eq!(run(&view, &world()).sentence(), if is_diverged { NOT_FIRST } else { WON }, "{case}");
        assert_eq!(run(&view.clone().failover(None, Some("a")), &world()).sentence(), WON, "{case}");
        let fault = run(&view.leader("b"), &world()).member_key().unwrap().replication_fault;
        assert_eq!(fault, is_diverged.then_some(ReplicationFault::Diverged), "{case}");
    }
}

#[test]
fn a_former_primary_is_checked_for_divergence_if_pg_rewind_is_enabled_after_its_demotion() {
    let view = on(published(cluster(), 900), 2, 8).leader("b");
    let view = view.change(|v| (v.global.use_pg_rewind, v.memory.rewind.state) = (true, RewindState::Checkpoint));
    assert!(run(&view, &world()).all().any(|command| matches!(command, Command::QueryLeader(_))));
}

#[test]
fn a_standby_that_may_replay_past_the_switch_point_does_not_lead_yet() {
    for (received, replayed, replays_own_wal, leads) in
        [(900, 900, true, false), (1100, 900, false, false), (1100, 1000, false, true), (950, 900, false, true)]
    {
        let view = published(cluster(), 1000).change(|v| {
            let status = v.status.as_mut().unwrap();
            (status.receive_lsn, status.replay_lsn) = (Some(Lsn(received)), Some(Lsn(replayed)));
            status.replays_own_wal = replays_own_wal;
        });
        assert_eq!(run(&view, &world()).sentence() == WON, leads, "{received} {replayed} {replays_own_wal}");
    }
}

#[test]
fn a_standby_keeps_its_upstream_while_the_leader_has_no_member_key() {
    let view = cluster().leader("b").cluster_with(|c| c.members.retain(|member| member.name != "b"));
    let trace = run(&view, &world().change(|w| w.recovery = Some((true, false))));
    assert!(!trace.all().any(|c| matches!(c, Command::ReloadRecovery { .. })));
}

#[test]
fn a_twin_that_began_at_the_same_position_is_copied_again() {
    let view =
        on(published(cluster(), 900), 2, 8).leader("b").member_with("b", |m| m.data.timeline = Some(Timeline(2)));
    let history = vec![(Timeline(1), Lsn(900))];
    let world = world().change(|w| {
        w.own_timeline = Some(2);
        w.history = view.cluster.clone().unwrap().history.as_deref().cloned();
        w.leader_point =
            Some(Outcome::LeaderPoint { read_write: true, timeline: Timeline(2), lsn: Lsn(5000), history });
    });
    let rewinds = view.change(|v| v.global.use_pg_rewind = true);
    let trace = run(&rewinds, &world);
    assert_eq!((trace.finish.memory.rewind.state, trace.job()), (RewindState::Twin, None));
    let copies = rewinds.change(|v| v.global.remove_data_directory_on_diverged_timelines = true);
    assert_eq!(run(&copies, &world).job().map(Job::kind), Some(JobKind::Reinitialize));
}

#[test]
fn a_former_primary_is_not_started_before_pg_rewind_was_looked_for() {
    for (waited, starts) in [(9, false), (10, true)] {
        let view = cluster().primary().leader("b").down(ControlState::InProduction).change(|v| {
            (v.global.use_pg_rewind, v.server.pg_rewind_works) = (true, None);
            v.server.state_since = v.now - secs(waited);
        });
        assert_eq!(run(&view, &world()).job().is_some(), starts);
    }
}

#[test]
fn a_scheduled_switchover_steers_no_failover() {
    for (ahead, optime, wins) in [(60, 1000, "c"), (-1, 1000, "a"), (-1, 2_000_000, "c")] {
        let view = cluster().failover(Some("b"), Some("a")).cluster_with(|c| {
            c.failover.as_mut().unwrap().scheduled_at = Some(view().wall + jiff::SignedDuration::from_secs(ahead));
            c.status.optime = Some(Lsn(optime));
        });
        let view = view.cannot_catch_up();
        let trace = run(&view, &world().peer(peer("c", 2_000_000)));
        assert_eq!(trace.sentence(), if wins == "a" { WON } else { NOT_FIRST }, "{ahead} {optime}");
    }
}

#[test]
fn a_synchronous_standby_is_judged_by_the_confirmed_position() {
    for mode in [On, Quorum] {
        let voter = || world().peer(peer("c", 900));
        does(synchronous(mode, 1000, 900_000_000), voter(), WON, Some(JobKind::Promote));
        assert!(logs(synchronous(mode, 1001, 1001), voter(), NOT_FIRST).logged("missing confirmed commits"));
        does(synchronous(mode, 1001, 1001).failover(None, Some("a")), voter(), WON, Some(JobKind::Promote));
        // A leader that publishes none.
        logs(synchronous(mode, 0, 900_000_000), voter(), NOT_FIRST);
    }
}

#[test]
fn a_lock_holder_that_was_restored_from_a_snapshot_is_not_promoted() {
    let holder = |confirmed| key(synchronous(On, confirmed, 1000), "a", 0, &["b"]).leader("a");
    does(holder(1000), world(), PROMOTED, Some(JobKind::Promote));
    assert_eq!(logs(holder(1001), world(), NOT_FIRST).release(), Some(None));
    let replays = run(&holder(1001).change(|v| v.status.as_mut().unwrap().replays_own_wal = true), &world());
    assert_eq!((replays.release(), replays.job()), (None, None));
    let lagging = || cluster().leader("a").cluster_with(|c| c.status.optime = Some(Lsn(2_000_000)));
    assert_eq!(logs(lagging(), world().peer(peer("b", 2_000_000)), NOT_FIRST).release(), Some(None));
    does(lagging(), world(), PROMOTED, Some(JobKind::Promote));
}

#[test]
fn the_confirmed_position_is_one_that_every_election_finds() {
    let rows = [("b", "sync", 800), ("c", "sync", 900)];
    for (case, mode, quorum, names, rows, before, expected) in [
        ("all of two", On, 0, "2 (b,c)", &rows[..], 0, Some(800)),
        ("any of two", Quorum, 1, "ANY 1 (b,c)", &rows[..], 0, Some(900)),
        ("a standby was restored to an older state", On, 0, "2 (b,c)", &rows[..], 850, Some(850)),
        ("of other data", On, 0, "2 (b,c)", &rows[..], 5000, Some(800)),
        ("one is ahead of the primary", On, 0, "2 (b,c)", &[rows[0], ("c", "sync", 5000)][..], 0, None),
        ("one is reconnecting", On, 0, "2 (b,c)", &rows[1..], 850, None),
    ] {
        let view = listed(streams(key(leading(mode), "a", quorum, &["b", "c"]), rows), names)
            .change(|v| v.global.synchronous_node_count = 2 - quorum)
            .cluster_with(|c| c.status.confirmed = Some(Confirmed { timeline: Timeline(1), lsn: Lsn(before) }));
        let trace = logs(view, world().peer(peer("b", 800)), STAYS);
        assert_eq!(trace.status().unwrap().confirmed.map(|at| at.lsn.0), expected, "{case}");
    }
}

#[test]
fn a_healthy_synchronous_standby_gets_time_to_reconnect() {
    for (mode, names) in [(On, "b"), (Quorum, "ANY 1 (b)")] {
        let view = |seconds| {
            listed(streams(key(leading(mode), "a", 0, &["b"]), &[]), names).change(|v| {
                v.memory.sync.missing_since = Some(v.now - secs(seconds));
                v.memory.sync.quorum_since = Some(v.now - secs(100));
            })
        };
        let healthy = || world().peer(peer("b", 1000));
        assert!(steps(&logs(view(6), healthy(), STAYS)).is_empty(), "{mode:?}");
        assert!(!steps(&logs(view(7), healthy(), STAYS)).is_empty(), "{mode:?}");
        let frozen = run(&view(7).change(|v| v.status = None), &healthy());
        assert_eq!(frozen.finish.memory.sync.missing_since, None, "{mode:?}");
        let restarted_again = view(7).change(|v| v.server.state_since = v.now - secs(1));
        assert!(steps(&logs(restarted_again, healthy(), STAYS)).is_empty(), "{mode:?}");
        assert!(!steps(&logs(view(0), world(), STAYS)).is_empty(), "{mode:?}: it is down");
    }
}

#[test]
fn no_standby_catches_up_from_a_member_that_may_have_wal_beyond_the_switch_point() {
    for (position, replays_own_wal, is_source) in [(2000, false, true), (2100, false, false), (1800, true, false)] {
        let (position, timeline) = (Lsn(position), Some(Timeline(1)));
        let c = PeerStatus { position, timeline, replays_own_wal, ..peer("c", 1800) };
        let world = world().peer(c).change(|w| (w.own_timeline, w.recovery) = (Some(1), Some((true, false))));
        let trace = run(&published(synchronous(On, 1500, 1500), 2000), &world);
        assert_eq!(trace.logged("Streaming from c"), is_source, "{position} {replays_own_wal}");
    }
}

#[test]
fn a_synchronous_standby_waits_for_a_member_that_still_replays_a_newer_timeline() {
    for (replays_own_wal, expected) in [(true, NOT_FIRST), (false, WON)] {
        let c = PeerStatus { newest_timeline: Some(Timeline(2)), replays_own_wal, ..peer("c", 900) };
        let world = world().peer(c).change(|w| w.own_timeline = Some(1));
        assert_eq!(run(&published(synchronous(On, 1000, 1000), 1000), &world).sentence(), expected);
    }
}

#[test]
fn a_former_leader_on_an_unpublished_timeline_comes_before_its_synchronous_standby() {
    let world = world().peer(PeerStatus { timeline: Some(Timeline(2)), ..peer("b", 1100) });
    logs(synchronous(On, 1000, 1000), world.change(|w| w.own_timeline = Some(1)), NOT_FIRST);
}

#[test]
fn nobody_is_promoted_beside_a_primary_that_has_lost_its_guard() {
    let after = |guard| {
        let led = cluster().leader("b").member_with("b", |m| m.data.guard = guard).cluster.ok();
        view().member("c", 1000).change(|v| v.memory.last_led = led)
    };
    let writable = || world().change(|w| w.writable = true);
    for view in [after(Some(GuardState::Armed)), after(Some(GuardState::Armed)).failover(None, Some("a"))] {
        let trace = logs(view.clone(), writable(), NOT_FIRST);
        assert_eq!(trace.finish.memory.candidacy.unfenced_primary.as_deref(), Some("b"));
        assert_eq!(does(view, world(), WON, Some(JobKind::Promote)).finish.memory.candidacy.unfenced_primary, None);
    }
    // Without a guard nothing would ever stop it.
    does(after(None), writable(), WON, Some(JobKind::Promote));
    let paused = |m: &mut Member| (m.data.guard, m.data.pause) = (Some(GuardState::Idle), Some(true));
    let led = cluster().leader("b").member_with("b", paused).cluster.ok();
    let trace = does(after(None).change(|v| v.memory.last_led = led), writable(), WON, Some(JobKind::Promote));
    assert!(trace.finish.log.iter().any(|line| line.text.contains("accepts writes without its agent")));
    let reported = PeerStatus { unfenced_primary: Some("b".to_owned()), ..peer("c", 900) };
    logs(cluster(), world().peer(reported), NOT_FIRST);
}

#[test]
fn a_cluster_from_init_promotes_nobody_beside_a_primary_that_a_pause_has_left_running() {
    let paused = |m: &mut Member| (m.data.guard, m.data.pause) = (Some(GuardState::Idle), Some(true));
    // An agent that was restarted in the pause has seen no leader.
    for led in [cluster().leader("b").member_with("b", paused).cluster.ok(), None] {
        let resumed = view().member("c", 1000).enrolled().change(|v| v.memory.last_led = led);
        let world = || world().peer(peer("c", 900));
        let trace = logs(resumed.clone(), world().change(|w| w.writable = true), NOT_FIRST);
        assert_eq!(trace.finish.memory.candidacy.unfenced_primary.as_deref(), Some("b"));
        does(resumed, world(), WON, Some(JobKind::Promote));
    }
}

#[test]
fn the_timeout_of_a_probe_repeats_the_poll_but_not_the_probe() {
    let led = cluster().leader("b").member_with("b", |m| m.data.guard = Some(GuardState::Armed)).cluster.ok();
    let view = view().member("c", 1000).change(|v| v.memory.last_led = led);
    let until = view.now + secs(30);
    let slow = |took| world().change(|w| w.acquire = Some(Outcome::Leased { until, took: secs(took) }));
    for (is_frozen, took, polls, probes) in [(true, 3, 1, 1), (true, 6, 2, 1), (true, 7, 2, 2), (false, 4, 2, 2)] {
        let world = slow(took).change(|w| w.probe_times_out = is_frozen);
        let asked = does(view.clone(), world, WON, Some(JobKind::Promote)).asked;
        let is_poll = |it: &&Command| matches!(it, Command::PollPeers(_) | Command::PollPeersAndLost { .. });
        let is_probe = |it: &&Command| matches!(it, Command::ProbeServer(_));
        assert_eq!((asked.iter().filter(is_poll).count(), asked.iter().filter(is_probe).count()), (polls, probes));
    }
    // The agent of b has responded to the first poll only, so its server has not been probed yet.
    let lost_later = slow(4).peer(peer("b", 900)).change(|w| (w.peers_later, w.writable) = (Some(Vec::new()), true));
    assert!(logs(view, lost_later, NOT_FIRST).asked.contains(&Command::ReleaseLeader { optime: None }));
}

#[test]
fn the_failsafe_map_keeps_a_member_that_streams_and_an_operator_overrides_it() {
    let map = |view: View, names: &[&str]| {
        let map = names.iter().map(|name| ((*name).to_owned(), format!("http://{name}:8008/patroni"))).collect();
        view.change(|v| v.global.failsafe_mode = true).cluster_with(|c| c.failsafe = Some(map))
    };
    for (rows, absent, keeps) in
        [(&[("b", "async", 1000)][..], 89, true), (&[("b", "async", 1000)], 90, false), (&[], 0, false)]
    {
        let view = map(streams(view().primary().leader("a"), rows), &["a", "b"]).change(|v| {
            v.memory.failsafe.absent_since.insert("b".to_owned(), v.now - secs(absent));
        });
        assert_eq!(!logs(view, world(), STAYS).all().any(|c| matches!(c, Command::WriteFailsafe(_))), keeps);
    }
    let outside = || map(view().member("c", 1000), &["b"]).change(|v| v.memory.failsafe.promised_until = Some(v.now));
    logs(outside(), world(), NOT_FIRST);
    does(outside().failover(None, Some("a")), world(), WON, Some(JobKind::Promote));
    let primary = PeerStatus { in_recovery: Some(false), ..peer("b", 1000) };
    logs(outside().failover(None, Some("a")), world().peer(primary), NOT_FIRST);
}

#[test]
fn among_equals_the_member_that_has_replayed_most_leads() {
    let delayed = || cluster().change(|v| v.status.as_mut().unwrap().replay_lsn = Some(Lsn(500)));
    assert!(logs(delayed(), world().peer(peer("b", 1000)), NOT_FIRST).logged("has replayed more"));
    let preferred = delayed().tagged(serde_json::json!({"failover_priority": 2}));
    does(preferred, world().peer(peer("b", 1000)), WON, Some(JobKind::Promote));
}

#[test]
fn a_standby_that_has_fetched_an_abandoned_timeline_is_restarted_once() {
    let view = published(cluster(), 1000).leader("b").member_with("b", |m| m.data.timeline = Some(Timeline(3)));
    let view = view.change(|v| v.server.facts.newest_timeline = Some(Timeline(3))).cluster_with(|c| {
        let current = c.timeline_state.current.as_mut().unwrap();
        (current.timeline, current.highest) = (Timeline(3), Timeline(3));
    });
    let file = |history| world().change(|w| w.history = history);
    assert_eq!(run(&view, &file(Some(History::default()))).job(), None, "a placeholder");
    let real = file(view.cluster.clone().unwrap().history.as_deref().cloned());
    let trace = run(&view, &real);
    assert_eq!(trace.job().map(Job::kind), Some(JobKind::Follow));
    assert_eq!(run(&view.change(|v| v.memory = trace.finish.memory), &real).job(), None);
}

#[test]
fn wal_beyond_an_unpublished_switch_point_does_not_hide_a_lag() {
    let promoted = reserved(published(cluster(), 500), 3, Some("a")).primary().leader("a").change(|v| {
        let status = v.status.as_mut().unwrap();
        (status.timeline, status.promoted_at) = (Timeline(3), Some(Lsn(600)));
    });
    let left = written(&run(&promoted, &world())).unwrap().left;
    assert_eq!(left, Some((Timeline(2), Lsn(600))));

    let standby = |left| {
        let view = on(reserved(published(cluster(), 500), 3, Some("b")), 2, 7);
        view.cluster_with(|c| c.timeline_state.left = left).change(|v| v.global.maximum_lag_on_failover = 100)
    };
    logs(standby(left), world(), NOT_FIRST);
    does(standby(Some((Timeline(2), Lsn(900)))), world(), WON, Some(JobKind::Promote));
    // A later leader has changed `history` and has left the entry in the key.
    does(standby(Some((Timeline(1), Lsn(400)))), world(), WON, Some(JobKind::Promote));
}

#[test]
fn a_standby_that_passes_the_switch_point_during_the_cycle_is_not_elected() {
    let at_switch_point = || published(cluster(), 1000);
    does(at_switch_point(), world(), WON, Some(JobKind::Promote));
    logs(at_switch_point(), world().change(|w| w.own_status = view().replica(1200).status), NOT_FIRST);
}

#[test]
fn a_start_that_hangs_on_a_diverged_member_is_cancelled_when_there_is_a_primary() {
    for (switch_point, is_cancelled) in [(500, true), (1000, false)] {
        let follow = Job::Follow { upstream: None, role: Role::Replica, timeout: None };
        let view =
            published(cluster(), switch_point).leader("b").starting(20).job(follow, crate::ha::JobPhase::WaitReady);
        let view = view.change(|v| {
            (v.global.use_pg_rewind, v.memory.rewind.state) = (true, RewindState::Check);
            v.server.job.as_mut().unwrap().since = v.now - secs(20);
        });
        let history = vec![(Timeline(1), Lsn(switch_point))];
        let point = Outcome::LeaderPoint { read_write: true, timeline: Timeline(2), lsn: Lsn(2000), history };
        let trace = run(&view, &world().change(|w| w.leader_point = Some(point)));
        assert_eq!(trace.finish.commands.contains(&Command::CancelJob), is_cancelled);
    }
}
