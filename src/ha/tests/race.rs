//! The leader race.

use crate::cluster::*;
use crate::ha::testing::*;
use crate::ha::{Command, JobKind, Outcome, View};
use crate::types::{Lsn, Timeline};

const WON: &str = "promoted self to leader by acquiring session lock";
const NOT_FIRST: &str = "following a different leader because i am not the healthiest node";
const NEVER: &str = "following a different leader because I am not allowed to promote";

#[track_caller]
fn wins(view: View, world: World) -> Trace {
    let trace = does(view, world, WON, Some(JobKind::Promote));
    assert!(trace.asked.contains(&Command::AcquireLeader));
    trace
}

#[track_caller]
fn stands_back(view: View, world: World) -> Trace {
    let trace = logs(view, world, NOT_FIRST);
    assert!(!trace.asked.contains(&Command::AcquireLeader));
    trace
}

fn cluster() -> View {
    view().member("b", 1000).member("c", 1000)
}

#[test]
fn position_decides() {
    wins(view(), world());
    wins(cluster(), world());
    wins(cluster(), world().peer(peer("b", 1000)));
    wins(cluster(), world().peer(peer("b", 999)).peer(peer("c", 0)));
    assert!(stands_back(cluster(), world().peer(peer("b", 1001))).logged("Wal position of b is ahead"));
    stands_back(cluster(), world().peer(peer("b", 10)).peer(peer("c", 2000)));
    // an ineligible member does not block the winner
    let nofailover = |name: &str| {
        let mut peer = peer(name, 2000);
        peer.tags = tags(serde_json::json!({"nofailover": true}));
        peer
    };
    wins(cluster(), world().peer(nofailover("b")));
    wins(cluster(), world().peer(PeerStatus { watchdog_failed: true, ..peer("b", 2000) }));
    wins(cluster(), world().peer(PeerStatus { reachable: false, ..peer("b", 2000) }));
    let tagged = view().member_with("b", |m| m.data.tags = tags(serde_json::json!({"nofailover": true})));
    let trace = wins(tagged, world().peer(peer("b", 2000)));
    assert!(!trace.asked.iter().any(|c| matches!(c, Command::PollPeers(_))));
    wins(view().member_with("b", |m| m.data.api_url = None), world().peer(peer("b", 2000)));
    // a running primary
    let primary = PeerStatus { in_recovery: Some(false), position: Lsn(0), ..peer("b", 0) };
    assert!(stands_back(cluster(), world().peer(primary)).logged("Primary (b) is still alive"));
}

#[test]
fn a_member_on_a_full_disk_leaves_the_race_to_those_with_free_space() {
    let b = |lsn, disk_full| PeerStatus { disk_full, ..peer("b", lsn) };
    let catches_up = "holding the leader lock and catching up from b before the promotion";
    assert!(logs(cluster(), world().peer(b(2000, true)), catches_up).asked.contains(&Command::AcquireLeader));
    let primary = PeerStatus { in_recovery: Some(false), ..b(0, true) };
    assert!(stands_back(cluster(), world().peer(primary)).logged("Primary (b) is still alive"));
    let full = || cluster().change(|v| v.server.facts.disk_full = true);
    assert!(stands_back(full(), world().peer(b(900, false))).logged("The disk is full"));
    // It still takes part if no other member has free space.
    wins(full(), world().peer(b(900, true)));
    wins(full(), world());
    // The disk became full when the race was won, or a primary came back as a standby under its lock.
    let text = "Not promoting self because the disk is full";
    let trace = logs(full().leader("a"), world().peer(b(900, false)), text);
    assert_eq!(trace.release(), Some(None));
    does(full().leader("a"), world(), "promoted self to leader because I had the session lock", Some(JobKind::Promote));
}

#[test]
fn the_race_is_left_alone_while_wal_comes_in() {
    // loop_wait is 10 s; the last cycle saw position 900, or nothing new.
    let lost = |since: Option<u64>, before: u64| {
        cluster().change(|v| {
            v.global.primary_race_backoff = secs(30);
            v.memory.position = Some(Lsn(before));
            v.memory.candidacy.backing_off_since = since.map(|s| v.now - secs(s));
        })
    };
    let waits =
        |left| format!("My (a) wal position moved since last heart beat loop, {left} seconds until leader race");
    let trace = logs(lost(None, 1000), world(), &waits(30));
    assert_eq!(trace.finish.memory.candidacy.backing_off_since, Some(view().now));
    assert_eq!((trace.finish.wake_in, trace.finish.memory.position), (Some(secs(30)), Some(Lsn(1000))));
    assert!(!trace.all().any(|c| matches!(c, Command::PollPeers(_) | Command::AcquireLeader)), "{:?}", trace.asked);
    logs(lost(Some(9), 1000), world(), &waits(21));
    // after the first loop_wait it waits only while WAL arrives
    wins(lost(Some(10), 1000), world());
    logs(lost(Some(10), 999), world(), &waits(20));
    logs(lost(Some(29), 999), world(), &waits(1));
    wins(lost(Some(30), 999), world());
    // WAL from the archive does not count
    let archive = |v: &mut View| v.status.as_mut().unwrap().receiver = None;
    wins(lost(Some(10), 999).change(archive), world());
    // it does not delay a requested candidate or a primary, and it is off by default
    wins(lost(None, 999).failover(None, Some("a")), world());
    logs(lost(None, 999).primary(), world(), "acquired session lock as a leader");
    wins(lost(None, 999).change(|v| v.global.primary_race_backoff = secs(0)), world());
    wins(lost(None, 999).change(|v| v.memory.position = None), world());
    let paused = run(&lost(None, 999).paused(), &world());
    assert!(!paused.sentence().contains("wal position moved"), "{}", paused.sentence());
    // a leader ends it
    let led = run(&lost(Some(5), 999).leader("b"), &world());
    assert_eq!(led.finish.memory.candidacy.backing_off_since, None);
}

#[test]
fn what_was_received_counts_as_what_was_replayed() {
    let at = |received: Option<u64>, replayed: u64| {
        cluster().change(|v| {
            let status = v.status.as_mut().unwrap();
            (status.receive_lsn, status.replay_lsn) = (received.map(Lsn), Some(Lsn(replayed)));
        })
    };
    let b = || world().peer(PeerStatus { replayed: Lsn(400), ..peer("b", 1000) });
    for far in [at(Some(1000), 400), at(Some(400), 1000), at(None, 1000)] {
        wins(far, b());
    }
    stands_back(at(Some(999), 999), b());
}

#[test]
fn lag_and_timeline_decide() {
    let lag = |optime, limit| {
        cluster()
            .cluster_with(|c| c.status.optime = Some(Lsn(optime)))
            .change(|v| v.global.maximum_lag_on_failover = limit)
    };
    wins(lag(1100, 100), world());
    assert!(stands_back(lag(1101, 100), world()).logged("My wal position exceeds maximum replication lag"));
    wins(lag(0, 0), world());
    let timeline = |check| {
        let view = cluster().history(&[(1, 10)]).change(|v| v.global.check_timeline = check);
        view.change(|v| v.status.as_mut().unwrap().receiver = None)
    };
    // an unknown timeline disqualifies only with the setting; one that has diverged always does
    wins(timeline(false), world());
    stands_back(timeline(true), world());
    for check in [false, true] {
        let own = |t| world().change(|w| w.own_timeline = Some(t));
        assert!(stands_back(timeline(check), own(1)).logged("My timeline 1 is behind last known cluster timeline 2"));
        wins(timeline(check), own(2));
        let key = |leader, candidate| timeline(check).failover(leader, candidate);
        stands_back(key(Some("b"), None), own(1));
        wins(key(Some("b"), None), own(2));
        stands_back(key(Some("a"), None), own(1));
        wins(key(Some("a"), None), own(2));
        // an ineligible member is not waited for, even if it is the former leader
        wins(key(Some("a"), None), own(2).peer(peer("b", 9000)));
        wins(key(Some("a"), Some("c")), own(2).peer(peer("b", 9000)));
        let current = PeerStatus { timeline: Some(Timeline(2)), ..peer("b", 9000) };
        stands_back(key(Some("a"), None), own(2).peer(current));
        stands_back(key(Some("b"), Some("a")), own(1));
        wins(key(Some("b"), Some("a")), own(2));
        wins(key(None, Some("a")), own(1));
        // a member on an old timeline does not block the others, unless it is a primary
        let far = peer("b", 9000);
        let reason = if check { "Ignoring b: it is on an old timeline" } else { "Ignoring b: it is diverged" };
        assert!(wins(timeline(check), own(2).peer(far.clone())).logged(reason));
        stands_back(timeline(check), own(2).peer(PeerStatus { timeline: Some(Timeline(2)), ..far.clone() }));
        let unknown = run(&timeline(check), &own(2).peer(PeerStatus { timeline: None, ..far.clone() }));
        assert_eq!(unknown.sentence(), if check { WON } else { NOT_FIRST });
        stands_back(timeline(check), own(2).peer(PeerStatus { in_recovery: Some(false), ..far }));
    }
    let cached = timeline(true).change(|v| v.memory.last_timeline.known = Some(Timeline(2)));
    let trace = run(&cached, &world());
    assert_eq!(
        trace.asked.first(),
        Some(&Command::PollPeers(vec![
            ("b".to_owned(), "http://b:8008/patroni".to_owned()),
            ("c".to_owned(), "http://c:8008/patroni".to_owned()),
        ]))
    );
}

#[test]
fn a_primary_does_not_remember_the_timeline_on_which_it_was_a_standby() {
    // It may never reach the DCS while it is the primary.
    let promoted = view().primary().without_dcs().change(|v| v.memory.last_timeline.known = Some(Timeline(1)));
    assert_eq!(run(&promoted, &world()).finish.memory.last_timeline.known, None);
    let standby = view().without_dcs().change(|v| v.memory.last_timeline.known = Some(Timeline(1)));
    assert_eq!(run(&standby, &world()).finish.memory.last_timeline.known, Some(Timeline(1)));
}

#[test]
fn priority_decides_between_equals() {
    let with = |name: &str, priority: i64, lsn| {
        let mut peer = peer(name, lsn);
        peer.tags = tags(serde_json::json!({ "failover_priority": priority }));
        peer
    };
    stands_back(cluster(), world().peer(with("b", 2, 1000)));
    wins(cluster(), world().peer(with("b", 1, 1000)));
    wins(cluster(), world().peer(with("b", 2, 999)));
    wins(cluster().tagged(serde_json::json!({"failover_priority": 3})), world().peer(with("b", 2, 1000)));
    // the former leader's priority does not count
    let led = cluster().change(|v| v.memory.last_led = cluster().leader("b").cluster.ok());
    assert!(wins(led, world().peer(with("b", 2, 1000))).logged("Ignoring former leader b having priority 2"));
}

#[test]
fn members_of_the_last_led_view_are_asked_too() {
    let view = view().change(|v| v.memory.last_led = cluster().leader("b").cluster.ok());
    stands_back(view, world().peer(peer("b", 2000)));
}

#[test]
fn ineligible_members_do_not_race() {
    let nofailover = || cluster().tagged(serde_json::json!({"nofailover": true}));
    logs(nofailover(), world(), NEVER);
    // it may be ahead of the winner
    let rewinding =
        |view: View| run(&view.change(|v| v.global.use_pg_rewind = true), &world()).finish.memory.rewind.state;
    assert_eq!(rewinding(nofailover()), crate::ha::memory::RewindState::Check);
    assert_eq!(rewinding(nofailover().paused()), crate::ha::memory::RewindState::Initial);
    logs(cluster().tagged(serde_json::json!({"failover_priority": 0})), world(), NEVER);
    let trace =
        logs(cluster().change(|v| v.memory.candidacy.no_race_until = Some(v.now + secs(1))), world(), NOT_FIRST);
    assert!(trace.logged("backoff: skip leader race"));
    wins(cluster().change(|v| v.memory.candidacy.no_race_until = Some(v.now)), world());
    logs(cluster().starting(3), world(), NOT_FIRST);
    logs(cluster().change(|v| v.status = None), world(), "Error communicating with PostgreSQL. Will try again later");
    logs(cluster().change(|v| v.watchdog.required = true), world(), NOT_FIRST);
    does(
        cluster().primary().tagged(serde_json::json!({"nofailover": true})).history(&[(1, 10)]),
        world(),
        "demoting self because I am not allowed to become primary",
        Some(JobKind::Stop),
    );
}

#[test]
fn a_running_primary_that_sees_nobody_waits_too_and_is_left_running() {
    let fresh = view().primary().change(|v| v.memory.candidacy.members_awaited = None);
    let waits = "waiting for other members before taking the leader lock";
    let trace = logs(fresh.clone(), world(), waits);
    assert!(!trace.asked.contains(&Command::AcquireLeader), "{:?}", trace.asked);
    assert_eq!(trace.finish.wake_in, Some(secs(10)));
    let until = trace.finish.memory.candidacy.members_awaited;
    let later = view().primary().change(|v| {
        v.now = v.now + secs(10);
        v.memory.candidacy.members_awaited = until;
    });
    logs(later, world(), "acquired session lock as a leader");
    logs(fresh.paused(), world(), "PAUSE: acquired session lock as a leader");
}

#[test]
fn members_are_polled_again_after_a_slow_acquire() {
    let slow = |took| {
        let until = view().now + secs(30);
        world().peer(peer("b", 900)).change(|w| w.acquire = Some(Outcome::Leased { until, took: secs(took) }))
    };
    let polls = |trace: &Trace| trace.asked.iter().filter(|c| matches!(c, Command::PollPeers(_))).count();
    assert_eq!(polls(&wins(cluster(), slow(3))), 1);
    assert_eq!(polls(&wins(cluster(), slow(4))), 2);
    // b has started meanwhile
    let ahead = slow(4).change(|w| w.peers_later = Some(vec![peer("b", 5000)]));
    let trace = logs(cluster(), ahead, NOT_FIRST);
    assert!(trace.asked.contains(&Command::ReleaseLeader { optime: None }), "{:?}", trace.asked);
}

#[test]
fn a_primary_that_takes_its_key_back_keeps_a_switchover_from_it() {
    let writes = |leader| {
        let trace = logs(cluster().primary().failover(leader, None), world(), "acquired session lock as a leader");
        trace.finish.commands.iter().any(|c| matches!(c, Command::WriteFailover { .. }))
    };
    assert!(!writes(Some("a")));
    assert!(writes(Some("b")));
}

#[test]
fn losing_the_race_means_to_follow_the_winner() {
    let world = world().change(|w| {
        w.acquire = Some(Outcome::Conflict);
        w.reload = cluster().leader("b").cluster.ok();
    });
    let trace = logs(cluster(), world, "following new leader after trying and failing to obtain lock");
    let followed =
        trace.asked.iter().any(|c| matches!(c, Command::CheckRecovery { upstream: Some(u) } if u.name == "b"));
    assert!(followed);
    assert_eq!(trace.finish.memory.lease_until, None);
}

#[test]
fn an_unanswered_acquire_promotes_nobody() {
    for outcome in [Outcome::Unknown("late".to_owned()), Outcome::Unreachable("no".to_owned())] {
        let unreachable = || world().change(|w| w.acquire = Some(outcome.clone()));
        logs(cluster(), unreachable(), "DCS is not accessible");
        does(
            cluster().primary(),
            unreachable(),
            "demoted self because DCS is not accessible and I was a leader",
            Some(JobKind::Stop),
        );
    }
}

#[test]
fn a_failover_key_decides_who_may_race() {
    let key = |leader, candidate| cluster().failover(leader, candidate);
    // this member is the candidate
    let trace = wins(key(Some("b"), Some("a")), world());
    assert!(trace.finish.commands.contains(&Command::WriteFailover {
        leader: None,
        candidate: None,
        site: None,
        scheduled_at: None,
        expect: Some(Revision(3))
    }));
    // a healthy candidate goes first, an unhealthy one does not block
    assert!(stands_back(key(Some("b"), Some("c")), world().peer(peer("c", 10))).logged("switchover: to c, i am a"));
    assert!(wins(key(Some("b"), Some("c")), world()).logged("switchover: member c is not reachable"));
    wins(key(None, Some("gone")), world());
    stands_back(key(None, Some("c")), world().peer(peer("c", 0)));
    // the old leader does not compete, but its WAL is fetched first, and lag counts
    assert_eq!(
        run(&key(Some("b"), None), &world().peer(peer("b", 9000))).finish.rule,
        crate::ha::Decision::CatchingUp("b".to_owned())
    );
    wins(key(Some("b"), None).cannot_catch_up(), world().peer(peer("b", 9000)));
    stands_back(key(Some("b"), None), world().peer(peer("c", 9000)));
    stands_back(key(Some("b"), None).cluster_with(|c| c.status.optime = Some(Lsn(u64::MAX))), world());
    // the former leader wins only if no other member can
    wins(key(Some("a"), None), world());
    stands_back(key(Some("a"), None), world().peer(peer("b", 1000)));
    wins(key(Some("a"), Some("b")), world());
    stands_back(key(Some("a"), Some("b")), world().peer(peer("c", 1000)));
    // an empty key is ignored
    wins(key(None, None), world());
    // a member that is passed over may be ahead of the candidate
    let trace =
        stands_back(key(Some("b"), Some("c")).change(|v| v.global.use_pg_rewind = true), world().peer(peer("c", 10)));
    assert_eq!(trace.finish.memory.rewind.state, crate::ha::memory::RewindState::Check);
}

fn changes_request(trace: &Trace) -> bool {
    trace.all().any(|command| matches!(command, Command::WriteFailover { .. }))
}

#[test]
fn in_pause_only_a_named_candidate_takes_over() {
    let key = |leader, candidate| cluster().paused().failover(leader, candidate);
    let trace = does(key(Some("b"), Some("a")), world(), &format!("PAUSE: {WON}"), Some(JobKind::Promote));
    assert!(!changes_request(&trace), "it stays until the promotion has ended");
    let alone = "PAUSE: no action. I am (a)";
    logs(key(Some("b"), None), world(), alone);
    logs(key(Some("b"), Some("c")), world(), alone);
    logs(key(Some("b"), Some("a")).tagged(serde_json::json!({"nofailover": true})), world(), alone);
    // the candidate is missing and this member is the primary: the key is cleared
    let trace = logs(key(Some("b"), Some("gone")).primary(), world(), "PAUSE: acquired session lock as a leader");
    assert!(trace.logged("removing failover key because failover candidate is not running"));
}

#[test]
fn a_switchover_in_pause_is_taken_back_if_pre_promote_fails() {
    let view = cluster().leader("a").paused().failover(Some("b"), Some("a"));
    let trace = run(&view.change(|v| v.memory.promotion.pre_promote_failed = true), &world());
    let withdraws = |it: &Command| matches!(it, Command::WriteFailover { leader: Some(_), candidate: None, .. });
    assert!(trace.job().is_none() && trace.release().is_some() && trace.all().any(withdraws));
}

#[test]
fn a_request_for_later_keeps_its_time_in_pause() {
    let later = |view: View| {
        view.cluster_with(|c| {
            let key = c.failover.as_mut().unwrap();
            (key.scheduled_at, key.scheduled_text) = (Some(self::view().wall), Some("2026-05-01T14:00+02".to_owned()));
        })
    };
    let view = later(cluster().primary().paused().failover(Some("a"), Some("b")));
    let trace = logs(view, world(), "PAUSE: acquired session lock as a leader");
    assert!(!changes_request(&trace));
    let leading = later(self::view().primary().leader("a").member("b", 1000).paused().failover(None, Some("b")));
    let trace = logs(leading, world().peer(peer("b", 1000)), "PAUSE: no action. I am (a), the leader with the lock");
    assert!(!changes_request(&trace));
}

#[test]
fn each_known_member_is_asked_once_however_long_nobody_leads() {
    let last_led = cluster().member("gone", 900).leader("b").cluster.ok();
    let mut view = cluster().change(|v| v.memory.last_led.clone_from(&last_led));
    for _ in 0..3 {
        let trace = stands_back(view.clone(), world().peer(peer("b", 2000)));
        let polls: Vec<_> = trace.asked.iter().filter(|c| matches!(c, Command::PollPeers(_))).collect();
        let url = |name: &str| (name.to_owned(), format!("http://{name}:8008/patroni"));
        assert_eq!(polls, [&Command::PollPeers(["b", "c", "gone"].map(url).to_vec())]);
        assert_eq!(trace.finish.memory.last_led, last_led, "what is remembered does not grow");
        view = view.change(|v| v.memory = trace.finish.memory);
    }
}

#[test]
fn a_leader_that_is_lost_with_its_keys_is_not_waited_for() {
    let led = |guard| {
        let led = cluster().member("gone", 900).leader("gone");
        led.cluster_with(|c| c.members.iter_mut().for_each(|m| m.data.guard = guard)).cluster.ok()
    };
    let race = |view: View| view.change(|v| v.memory.last_led = led(Some(GuardState::Armed)));
    let lost = |trace: &Trace| {
        trace.asked.iter().find_map(|c| match c {
            Command::PollPeersAndLost { members, lost } => Some((members.len(), lost.0.clone())),
            _ => None,
        })
    };
    let trace = wins(race(cluster()), world().peer(peer("b", 900)).peer(peer("c", 900)));
    assert_eq!(lost(&trace), Some((2, "gone".to_owned())));
    // On Kubernetes its key stays. After an outage of the DCS, an expired lock proves nothing about the leader.
    for (store, has_missed_reads, is_lost) in
        [("kubernetes", false, true), ("kubernetes", true, false), ("etcd3", false, false)]
    {
        let members = led(Some(GuardState::Armed)).unwrap().members.clone();
        let mut view = race(cluster().cluster_with(|c| c.members = members));
        (view.me.store, view.memory.race.has_missed_reads) = (store.into(), has_missed_reads);
        assert_eq!(lost(&run(&view, &world().peer(peer("b", 900)).peer(peer("c", 900)))).is_some(), is_lost);
    }
    // A leader without a guard, such as Python Patroni, may still be a primary, so its response is awaited.
    for guard in [None, Some(GuardState::Broken)] {
        let view = cluster().change(|v| v.memory.last_led = led(guard));
        assert_eq!(lost(&run(&view, &world().peer(peer("b", 900)).peer(peer("c", 900)))), None);
    }
    // Its response counts.
    let primary = PeerStatus { in_recovery: Some(false), ..peer("gone", 1) };
    assert!(stands_back(race(cluster()), world().peer(primary)).logged("Primary (gone) is still alive"));
    // Its member key exists: it released the lock, or an operator deleted it.
    assert_eq!(lost(&run(&race(cluster()).member("gone", 900), &world())), None);
    // All keys have expired, including this member's: the DCS was down, and the leader may be healthy.
    let empty = race(view()).cluster_with(|c| c.members.clear());
    assert_eq!(lost(&run(&empty, &world())), None);
}

#[test]
fn the_wall_clock_decides_nothing_about_the_lock() {
    let hours = |h: i64| move |v: &mut View| v.wall += jiff::SignedDuration::from_hours(h);
    let leading = || view().primary().leader("a");
    let backing_off = || cluster().change(|v| v.memory.candidacy.no_race_until = Some(v.now + secs(1)));
    for view in [leading(), leading().without_dcs(), backing_off(), cluster(), view().leader("b").starting(3)] {
        let plain = run(&view, &world());
        for step in [-48, 48] {
            let stepped = run(&view.clone().change(hours(step)), &world());
            assert_eq!((&stepped.asked, &stepped.finish), (&plain.asked, &plain.finish));
        }
    }
}

#[test]
fn winning_resets_the_clocks_of_kept_slots() {
    let view = cluster().cluster_with(|c| c.status.retain_slots = Some(vec!["gone".to_owned()]));
    let trace = wins(view.clone(), world());
    assert_eq!(trace.finish.memory.slots.retained.get("gone"), Some(&view.now));
}

#[test]
fn a_fresh_agent_that_sees_nobody_waits_once_for_the_others() {
    let fresh = |view: View| view.change(|v| v.memory.candidacy.members_awaited = None);
    let trace = stands_back(fresh(view()), world());
    assert!(trace.logged("waiting for their keys before the leader race"));
    let until = trace.finish.memory.candidacy.members_awaited;
    assert_eq!((until, trace.finish.wake_in), (Some(view().now + secs(10)), Some(secs(10))));
    let later = |seconds| {
        view().change(|v| {
            v.now = v.now + secs(seconds);
            v.memory.candidacy.members_awaited = until;
        })
    };
    assert_eq!(stands_back(later(9), world()).finish.wake_in, Some(secs(1)));
    wins(later(10), world());
    // the other members are back, and are polled after the wait
    stands_back(later(9).member("b", 2000), world().peer(peer("b", 2000)));
    stands_back(later(10).member("b", 2000), world().peer(peer("b", 2000)));
    // no wait: another member is present, or the cluster is new
    wins(fresh(cluster()), world());
    wins(fresh(view()).cluster_with(|c| c.initialize = None), world());
    let lived = fresh(view()).cluster_with(|c| c.initialize = None).history(&[(1, 10)]);
    stands_back(lived, world());
    // a requested candidate does not wait, and a failed DCS read does not start the wait
    wins(fresh(view()).failover(None, Some("a")), world());
    assert_eq!(run(&fresh(view()).without_dcs(), &world()).finish.memory.candidacy.members_awaited, None);
}
