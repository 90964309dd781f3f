//! A primary that runs without a leader lock, and members that may have been promoted to a newer timeline.

use super::histories::reserved;
use super::sync::key;
use crate::cluster::*;
use crate::config::settings::SynchronousMode::{On, Quorum};
use crate::config::settings::Timing;
use crate::ha::testing::*;
use crate::ha::{JobKind, View};
use crate::types::{Mono, Timeline};

const LEADS: &str = "acquired session lock as a leader";
const STEPS_DOWN: &str = "demoting self because i am not the healthiest node";
const WAITS: &str = "waiting for other members before taking the leader lock";
const WON: &str = "promoted self to leader by acquiring session lock";
const NOT_FIRST: &str = "following a different leader because i am not the healthiest node";

fn cluster() -> View {
    view().member("b", 1000).member("c", 1000)
}

/// The DCS has no record of a leader.
fn wiped() -> View {
    cluster().cluster_with(|c| c.status.optime = None)
}

fn on(timeline: u32, peer: PeerStatus) -> PeerStatus {
    PeerStatus { timeline: Some(Timeline(timeline)), ..peer }
}

/// A member whose agent responds while its server is down, with the newest timeline in its data directory.
fn down(name: &str, newest: Option<u32>) -> PeerStatus {
    PeerStatus { answered: true, newest_timeline: newest.map(Timeline), ..PeerStatus::unreachable(name) }
}

#[track_caller]
fn leads(view: View, world: World) -> Trace {
    let trace = logs(view, world, LEADS);
    assert!(trace.asked.contains(&crate::ha::Command::AcquireLeader));
    trace
}

#[track_caller]
fn steps_down(view: View, world: World) -> Trace {
    let trace = does(view, world, STEPS_DOWN, Some(JobKind::Stop));
    assert!(!trace.asked.contains(&crate::ha::Command::AcquireLeader));
    trace
}

/// Asserts that the primary keeps running and polls again in a second. Returns when the wait began.
#[track_caller]
fn waits(view: View, world: World) -> Option<Mono> {
    let trace = logs(view, world, WAITS);
    assert!(trace.jobs().is_empty() && !trace.asked.contains(&crate::ha::Command::AcquireLeader));
    assert_eq!(trace.finish.wake_in, Some(secs(1)));
    trace.finish.memory.race.since
}

/// The view this many seconds after the wait began.
fn waited(view: View, seconds: u64) -> View {
    view.change(|v| v.memory.race.since = Some(v.now - secs(seconds)))
}

#[test]
fn a_primary_without_leader_takes_the_lock_unless_the_cluster_moved_on() {
    leads(cluster().primary(), world().peer(peer("b", 5000)));
    // another member was promoted, and the DCS has lost that
    steps_down(wiped().primary(), world().peer(on(2, peer("b", 5000))));
    leads(cluster().primary(), world().peer(on(1, peer("b", 5000))));
    let unreachable = PeerStatus { reachable: false, answered: false, ..on(2, peer("b", 0)) };
    leads(cluster().primary(), world().peer(unreachable));
    steps_down(cluster().primary().history(&[(1, 10)]), world());
    does(
        cluster().primary(),
        world().change(|w| w.acquire = Some(crate::ha::Outcome::Conflict)),
        "demoted self after trying and failing to obtain lock",
        Some(JobKind::Stop),
    );
}

#[test]
fn a_later_timeline_that_no_leader_reserved_does_not_depose_a_primary() {
    for stray in [on(2, peer("b", 5000)), down("b", Some(2)), down("b", None)] {
        leads(cluster().primary(), world().peer(stray));
    }
}

#[test]
fn a_primary_that_a_restored_dcs_has_demoted_is_waited_for() {
    let demoted = |newest| world().peer(PeerStatus { role: Some(Role::Demoted), ..down("b", Some(newest)) });
    logs(waited(cluster(), 29), demoted(2), NOT_FIRST);
    does(waited(cluster(), 30), demoted(2), WON, Some(JobKind::Promote));
    does(cluster(), demoted(1), WON, Some(JobKind::Promote));
}

#[test]
fn in_an_empty_dcs_a_returning_primary_believes_the_disks_of_members() {
    let asks = |b: PeerStatus| world().peer(b).peer(peer("c", 900));
    assert!(steps_down(wiped().primary(), asks(down("b", Some(2)))).logged("My timeline 1 is behind timeline 2 of b"));
    // a server on the same timeline may have the history file of a later one
    let received = PeerStatus { newest_timeline: Some(Timeline(2)), ..peer("b", 900) };
    steps_down(wiped().primary(), asks(received));
    leads(wiped().primary(), asks(down("b", Some(1))));
    leads(wiped().primary(), asks(down("b", Some(0))));
    leads(wiped().primary(), asks(PeerStatus { answered: false, ..down("b", None) }));
}

#[test]
fn in_an_empty_dcs_a_returning_primary_waits_for_members_that_cannot_tell_yet() {
    for unsure in [down("b", None), on(0, peer("b", 900))] {
        let view = || wiped().primary();
        let asks = || world().peer(unsure.clone()).peer(peer("c", 900));
        assert_eq!(waits(view(), asks()), Some(view().now));
        waits(waited(view(), 9), asks());
        leads(waited(view(), 10), asks());
        // the members have reported meanwhile
        steps_down(waited(view(), 1), world().peer(down("b", Some(2))));
        leads(waited(view(), 1), world().peer(down("b", Some(1))));
        // another member has proof
        steps_down(view(), world().peer(unsure.clone()).peer(on(2, peer("c", 900))));
    }
    // each period without a leader has its own wait
    let led = waited(view().primary().leader("a"), 5);
    assert_eq!(run(&led, &world()).finish.memory.race.since, None);
    let paused = wiped().primary().paused();
    logs(paused, world().peer(down("b", None)), &format!("PAUSE: {LEADS}"));
}

#[test]
fn a_returning_primary_respects_a_sync_key_that_another_has_written() {
    let mine = || cluster().primary().change(|v| v.global.synchronous_mode = On);
    leads(key(mine(), "a", 0, &["b"]), world());
    leads(key(mine(), "b", 0, &["a"]), world());
    leads(
        key(mine().change(|v| v.global.synchronous_mode = crate::config::settings::SynchronousMode::Off), "b", 0, &[]),
        world(),
    );
    // the member that wrote the key was about to be promoted, and may have been
    let theirs = || key(mine(), "b", 0, &["c"]);
    let others = [
        ("does not answer", world(), None),
        ("cannot tell yet", world().peer(down("b", None)), None),
        ("was not promoted", world().peer(peer("b", 900)), Some(true)),
        ("was not, and is down", world().peer(down("b", Some(1))), Some(true)),
        ("was", world().peer(down("b", Some(2))), Some(false)),
        ("has lost its data", world().peer(down("b", Some(0))), Some(false)),
        ("only another answers", world().peer(peer("c", 900)), None),
    ];
    for (what, world, may) in others {
        eprintln!("{what}");
        match may {
            Some(true) => drop(leads(theirs(), world)),
            Some(false) => drop(steps_down(theirs(), world)),
            None => {
                waits(theirs(), world.clone());
                steps_down(waited(theirs(), 10), world);
            }
        }
    }
}

#[test]
fn a_returning_primary_in_quorum_mode_needs_votes_unless_the_key_is_its_own() {
    let mine = || cluster().primary().change(|v| v.global.synchronous_mode = Quorum);
    let own = || key(mine(), "a", 1, &["b", "c"]);
    leads(own(), world());
    steps_down(own(), world().peer(peer("b", 5000)));
    // The primary has written on while the standbys were asked.
    let at = |lsn| {
        let status = own().status.map(|status| NodeStatus { write_lsn: crate::types::Lsn(lsn), ..status });
        world().peer(peer("b", 5000)).change(|w| w.own_status = status)
    };
    leads(own(), at(5000));
    steps_down(own(), at(4999));
    let theirs = || key(mine(), "b", 1, &["a", "c"]);
    leads(theirs(), world().peer(peer("c", 900)));
    for unreachable in [world(), world().peer(down("b", Some(1)))] {
        waits(theirs(), unreachable.clone());
        steps_down(waited(theirs(), 10), unreachable);
    }
    let received = PeerStatus { newest_timeline: Some(Timeline(2)), ..peer("c", 900) };
    steps_down(theirs(), world().peer(received));
}

#[test]
fn a_member_on_a_twin_timeline_has_no_vote() {
    let start = |crc| Some(TimelineStart { timeline: Timeline(2), crc });
    let me = |view: View, writer, voters| {
        let view = view.change(|v| {
            v.global.synchronous_mode = Quorum;
            let status = v.status.as_mut().unwrap();
            (status.timeline_start, status.receiver) = (start(1), None);
            status.timeline = Timeline(if status.in_recovery { 0 } else { 2 });
        });
        key(view, writer, 1, voters)
    };
    let asks = |c: PeerStatus| world().peer(c).change(|w| w.own_timeline = Some(2));
    let c = |timeline_start, lsn| PeerStatus { timeline_start, ..on(2, peer("c", lsn)) };
    let older = PeerStatus { newest_timeline: Some(Timeline(1)), ..on(1, peer("c", 900)) };
    let never = MemberTags(serde_json::json!({"nofailover": true}).as_object().cloned().unwrap());
    for (case, voter, votes) in [
        ("the same promotion", c(start(1), 900), true),
        ("it does not tell", c(None, 900), true),
        ("another promotion", c(start(2), 900), false),
        ("another promotion, nofailover", PeerStatus { tags: never.clone(), ..c(start(2), 900) }, false),
        ("an older timeline", older.clone(), false),
        ("an older timeline, nofailover", PeerStatus { tags: never, ..older }, false),
    ] {
        for view in [cluster(), cluster().primary()] {
            let trace = run(&me(view, "b", &["a", "c"]), &asks(voter.clone()));
            assert_eq!(trace.asked.contains(&crate::ha::Command::AcquireLeader), votes, "{case}");
        }
    }
    // Nothing shows which of two unproven timelines is the cluster's.
    for crc in [1, 2] {
        logs(me(cluster(), "a", &["b", "c"]).cannot_catch_up(), asks(c(start(crc), 5000)), NOT_FIRST);
    }
}

#[test]
fn in_the_race_only_the_reserved_timeline_comes_before_a_position() {
    let (unreserved, cluster) = (cluster, || reserved(cluster(), 2, Some("b")).cannot_catch_up());
    let reported = |timeline, newest: Option<u32>, lsn| PeerStatus {
        newest_timeline: newest.map(Timeline),
        ..on(timeline, peer("b", lsn))
    };
    let mine = |t: u32| move |w: &mut World| w.own_timeline = Some(t);
    let stands_back = |view: View, world: World| logs(view, world, NOT_FIRST);
    let wins = |view: View, world: World| does(view, world, WON, Some(JobKind::Promote));
    for b in [reported(2, None, 900), reported(2, Some(2), 900), down("b", Some(2))] {
        let trace = stands_back(cluster(), world().peer(b.clone()).change(mine(1)));
        assert_eq!(trace.finish.memory.race.since, Some(view().now));
        wins(unreserved(), world().peer(b.clone()).change(mine(1)));
        // this member is on it too, as the query of its server shows
        wins(cluster(), world().peer(b.clone()).change(mine(2)));
        // it is waited for up to primary_start_timeout (300 s)
        stands_back(waited(cluster(), 299), world().peer(b.clone()).change(mine(1)));
        wins(waited(cluster(), 300), world().peer(b.clone()).change(mine(1)));
        let at_once = cluster().change(|v| v.global.primary_start_timeout = secs(0));
        // only a member that is starting is not waited for at all
        if b.reachable {
            stands_back(waited(at_once.clone(), 29), world().peer(b.clone()).change(mine(1)));
        }
        wins(waited(at_once, if b.reachable { 30 } else { 0 }), world().peer(b).change(mine(1)));
    }
    // a history file alone does not put a member on that timeline
    wins(cluster(), world().peer(reported(1, Some(2), 900)).change(mine(1)));
    // an ineligible member
    let never = || tags(serde_json::json!({"nofailover": true}));
    wins(cluster(), world().peer(PeerStatus { tags: never(), ..reported(2, None, 900) }).change(mine(1)));
    wins(cluster(), world().peer(PeerStatus { tags: never(), ..down("b", Some(2)) }).change(mine(1)));
    let lags = cluster().change(|v| v.global.maximum_lag_on_failover = 0);
    wins(lags, world().peer(reported(2, None, 900)).change(mine(1)));
    // a member on an abandoned timeline, however far it advanced
    let ahead = cluster().change(|v| v.memory.last_timeline.known = Some(Timeline(2)));
    let ahead = || ahead.clone().change(|v| v.status.as_mut().unwrap().receiver = None);
    wins(ahead(), world().peer(reported(1, None, 5000)));
    stands_back(ahead(), world().peer(reported(2, None, 5000)));
    stands_back(ahead(), world().peer(reported(0, None, 5000)));
}

#[test]
fn a_member_that_knows_of_a_newer_timeline_gives_no_vote() {
    let racer = key(cluster(), "b", 1, &["a", "c"]).change(|v| v.global.synchronous_mode = Quorum);
    let c = |timeline, newest: Option<u32>, lsn| {
        let c = PeerStatus { newest_timeline: newest.map(Timeline), ..on(timeline, peer("c", lsn)) };
        world().peer(c).change(|w| w.own_timeline = Some(1))
    };
    assert_eq!(run(&racer, &c(1, Some(1), 900)).sentence(), WON);
    assert_eq!(run(&racer, &c(1, Some(2), 900)).sentence(), NOT_FIRST);
    // it is ignored as being on an older timeline only if it knows of none after that of the key's writer
    let newer = racer.change(|v| {
        v.memory.last_timeline.known = Some(Timeline(2));
        v.status.as_mut().unwrap().receiver = None;
    });
    let newer = key(reserved(newer, 2, Some("a")), "a", 1, &["b", "c"]);
    let ask = |timeline, newest| c(timeline, newest, 5000).change(|w| w.own_timeline = Some(2));
    assert_eq!(run(&newer, &ask(1, Some(1))).sentence(), WON);
    assert_eq!(run(&newer, &ask(1, Some(3))).sentence(), NOT_FIRST);
    assert_eq!(run(&newer, &ask(1, None)).sentence(), WON);
}

#[test]
fn a_standby_at_the_start_of_the_clusters_timeline_is_on_it() {
    let standby = |switch_point, on_disk| {
        let cluster = cluster().history(&[(1, switch_point)]);
        cluster.change(|v| v.server.facts.newest_timeline = Some(Timeline(on_disk)))
    };
    let own = || world().change(|w| w.own_timeline = Some(1));
    does(standby(1000, 2), own(), WON, Some(JobKind::Promote));
    // Both were down, and the former leader's server is still starting.
    logs(standby(1000, 2), own().peer(down("b", Some(2))), NOT_FIRST);
    // The last leader's server does not start.
    let saw_it_lead = standby(1000, 2).change(|v| v.memory.last_led = cluster().leader("b").cluster.ok());
    does(saw_it_lead, own().peer(down("b", Some(2))), WON, Some(JobKind::Promote));
    logs(standby(1000, 2), own().peer(on(2, peer("b", 1100))), NOT_FIRST);
    logs(standby(1000, 2).change(|v| v.global.check_timeline = true), own(), NOT_FIRST);
    // The promotion reserves a new number, so the standby need not have the history file.
    for (switch_point, on_disk, expected) in [(1000, 1, WON), (1000, 3, WON), (1001, 2, WON), (999, 2, NOT_FIRST)] {
        assert_eq!(run(&standby(switch_point, on_disk), &own()).sentence(), expected, "{switch_point} {on_disk}");
    }
}

#[test]
fn a_standby_that_may_still_replay_a_newer_timeline_is_waited_for() {
    let racer = |history: &[(u32, u64)]| {
        cluster().history(history).change(|v| v.server.facts.newest_timeline = Some(Timeline(2)))
    };
    let at_switch_point = || racer(&[(1, 1000)]);
    let saw_it_lead = at_switch_point().change(|v| v.memory.last_led = cluster().leader("b").cluster.ok());
    // The view and the local timeline; the timeline that b replays and the newest on its disk; whether to wait.
    for (view, mine, replayed, on_disk, waits) in [
        (at_switch_point(), 1, 2, 2, true),
        (at_switch_point(), 1, 1, 2, true),
        (saw_it_lead, 1, 2, 2, true),
        (reserved(racer(&[]), 2, Some("b")), 1, 1, 2, true),
        (racer(&[]), 1, 1, 2, false),
        (at_switch_point(), 1, 1, 1, false),
        (at_switch_point(), 2, 2, 2, false),
    ] {
        for replays_own_wal in [true, false] {
            let newest_timeline = Some(Timeline(on_disk));
            let b = PeerStatus { newest_timeline, replays_own_wal, ..on(replayed, peer("b", 900)) };
            let world = world().peer(b).change(|w| w.own_timeline = Some(mine));
            let expected = if waits && replays_own_wal { NOT_FIRST } else { WON };
            assert_eq!(run(&view, &world).sentence(), expected, "{mine} {replayed} {on_disk} {replays_own_wal}");
        }
    }
}

#[test]
fn the_writer_of_the_sync_key_does_not_wait_for_a_member_that_continued_on_the_previous_timeline() {
    for (writer, voters, received, expected) in
        [("a", ["b", "c"], 2, WON), ("a", ["b", "c"], 3, NOT_FIRST), ("c", ["a", "b"], 2, NOT_FIRST)]
    {
        let racer =
            key(reserved(cluster(), 2, Some("a")), writer, 1, &voters).change(|v| v.global.synchronous_mode = Quorum);
        let b = PeerStatus { newest_timeline: Some(Timeline(received)), ..on(1, peer("b", 5000)) };
        let world = world().peer(b).change(|w| w.own_timeline = Some(2));
        assert_eq!(run(&racer, &world).sentence(), expected, "key of {writer}, heard of {received}");
    }
}

#[test]
fn with_a_short_lease_a_fresh_agent_that_sees_nobody_waits_a_ttl() {
    let timing = Timing { ttl: secs(10), loop_wait: secs(1), retry_timeout: secs(4) };
    let (mut memory, mut sentences) = (crate::ha::Memory::default(), Vec::new());
    for passed in [0, 9, 10] {
        let mut view = view();
        (view.memory, view.now, view.global.short_leases) = (memory, view.now + secs(passed), Some(timing));
        view.global = view.global.shortened().unwrap();
        let trace = run(&view, &world());
        sentences.push(trace.sentence().to_owned());
        memory = trace.finish.memory.clone();
    }
    assert_eq!(sentences, [NOT_FIRST, NOT_FIRST, WON]);
}

#[test]
fn a_member_whose_short_lease_has_ended_is_still_asked() {
    for (ttl, role, later, expected) in [
        (3, Role::Primary, 19, NOT_FIRST),
        (3, Role::Replica, 100, NOT_FIRST),
        (3, Role::Primary, 100, WON),
        (30, Role::Primary, 1, WON),
    ] {
        let without_b = || view().member("c", 1000);
        let led =
            || without_b().leader("c").cluster_with(|c| c.members.iter_mut().for_each(|m| m.data.role = Some(role)));
        let world = world().peer(on(2, peer("b", 1100))).change(|w| w.own_timeline = Some(1));
        let (mut memory, mut sentence) = (view().memory, String::new());
        for (mut view, passed) in [(cluster().leader("c"), 0), (led(), 0), (led(), later), (without_b(), later)] {
            (view.memory, view.now, view.global.ttl) = (memory, view.now + secs(passed), secs(ttl));
            view.global.short_leases = Some(Timing { ttl: secs(ttl), loop_wait: secs(1), retry_timeout: secs(1) });
            let trace = run(&view, &world);
            (memory, sentence) = (trace.finish.memory.clone(), trace.sentence().to_owned());
        }
        assert_eq!(sentence, expected, "ttl {ttl}, {later} s with a leader in the role {role:?}");
    }
}

#[test]
fn in_an_empty_dcs_a_standby_waits_for_members_that_are_starting() {
    let replaying = PeerStatus { replays_own_wal: true, ..peer("b", 900) };
    for other in [down("b", Some(1)), replaying] {
        let world = || world().peer(other.clone());
        assert!(logs(wiped(), world(), NOT_FIRST).logged("`patronictl failover --candidate a` ends the wait"));
        for view in [waited(wiped(), 30), wiped().failover(None, Some("a")), cluster()] {
            does(view, world(), WON, Some(JobKind::Promote));
        }
    }
    does(wiped(), world().peer(down("b", Some(0))), WON, Some(JobKind::Promote));
}

#[test]
fn a_second_loss_of_the_keys_does_not_end_the_protection_of_diverged_members() {
    let limit = Some((Timeline(1), crate::types::Lsn(700)));
    let before = reserved(cluster().leader("a"), 1, None).cluster_with(|c| c.timeline_state.unverified_until = limit);
    let view = wiped().primary().lease(20).change(|v| v.memory.last_led = before.cluster.ok());
    let written = leads(view, world()).all().find_map(|command| match command {
        crate::ha::Command::WriteTimeline(state) => state.unverified_until,
        _ => None,
    });
    assert_eq!(written, limit);
}
