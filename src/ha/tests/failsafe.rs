//! Failsafe mode: when a primary continues without the DCS, and how the other members consent.

use crate::cluster::*;
use crate::ha::memory::FailsafeCaller;
use crate::ha::testing::*;
use crate::ha::{Command, Decision, JobKind, JobPhase, Outcome, View};
use crate::reports::FailsafeCall;
use crate::types::Lsn;
use indexmap::IndexMap;
use serde_json::json;

const GOES_ON: &str = "continue to run as a leader because failsafe mode is enabled and all members are accessible";
const STEPS_DOWN: &str = "demoted self because DCS is not accessible and I was a leader";
const FOLLOWS: &str = "no action. I am (a), a secondary, and following a leader (b)";
const NOT_FIRST: &str = "following a different leader because i am not the healthiest node";

fn map(names: &[&str]) -> IndexMap<String, String> {
    names.iter().map(|name| ((*name).to_owned(), format!("http://{name}:8008/patroni"))).collect()
}

fn on(view: View, names: &[&str]) -> View {
    let map = map(names);
    let view = view.change(|v| v.global.failsafe_mode = true);
    if view.cluster.is_err() { view } else { view.cluster_with(|c| c.failsafe = Some(map)) }
}

/// Leader `a` with an unreachable DCS and these members in its failsafe map.
fn alone(names: &[&str]) -> View {
    let last = view().member("b", 900).member("c", 900).leader("a").cluster.unwrap();
    let map = map(names);
    view().primary().leader("a").without_dcs().change(|v| {
        v.global.failsafe_mode = true;
        v.memory.failsafe.members = Some(map);
        v.memory.last_led = Some(last);
    })
}

fn agree(names: &[&str]) -> World {
    world().change(|w| w.agree = names.iter().map(|name| ((*name).to_owned(), 950)).collect())
}

#[test]
fn a_host_that_was_removed_does_not_go_on() {
    logs(alone(&["a"]), world(), GOES_ON);
    let removed = alone(&["a"]).change(|v| v.cluster.as_mut().unwrap_err().is_revoked = true);
    does(removed, world(), STEPS_DOWN, Some(JobKind::Stop));
}

#[test]
fn a_short_lease_outlasts_the_loss_of_the_standby_that_led_the_dcs() {
    let rule = |ttl, renewal| {
        let view = alone(&["a", "b", "c"]).lease(5).change(|v| v.global.ttl = secs(ttl));
        run(&view, &agree(&["b"]).change(|w| w.renew = renewal)).finish.rule
    };
    assert_eq!([rule(8, None), rule(20, None)], [Decision::LeaseOutlastsStore(8), Decision::DemotedOffline]);
    assert_eq!(rule(8, Some(Outcome::Conflict)), Decision::LostLockDemoted);
    assert_eq!(rule(8, Some(Outcome::Unknown("late".to_owned()))), Decision::DemotedOffline);
    assert_eq!(rule(4, None), Decision::LeaseOutlastsStore(4));
}

#[test]
fn a_refusal_or_another_holder_demotes_whatever_the_other_request_returns() {
    let view = alone(&["a", "b", "c"]).lease(5).change(|v| v.global.ttl = secs(8));
    let refusal = agree(&["b"]).change(|w| w.refuse = vec!["c".to_owned()]);
    assert_eq!(run(&view, &refusal).finish.rule, Decision::DemotedOffline);
    let taken = agree(&["b", "c"]).change(|w| w.renew = Some(Outcome::Conflict));
    assert_eq!(run(&view, &taken).finish.rule, Decision::LostLockDemoted);
}

#[test]
fn a_key_that_expires_during_the_first_round_demotes_only_a_primary_without_consent() {
    let rule = |names| {
        let view = alone(&["a", "b", "c"]).lease(5).change(|v| v.global.ttl = secs(8));
        run(&view, &agree(names).change(|w| w.renew = Some(Outcome::Cluster(std::sync::Arc::default())))).finish.rule
    };
    assert_eq!([rule(&["b", "c"]), rule(&["b"])], [Decision::FailsafeLeader, Decision::DemotedOffline]);
}

#[test]
fn a_key_that_expires_before_the_renewal_demotes_only_a_primary_without_consent() {
    let expired = world().change(|w| w.renew = Some(Outcome::Cluster(std::sync::Arc::default())));
    let rule = |left| {
        let view = view().primary().leader("a").change(|v| v.memory.failsafe.until = Some(v.now + secs(left)));
        run(&view, &expired).finish.rule
    };
    assert_eq!([rule(5), rule(0)], [Decision::LeaseOutlastsStore(5), Decision::LostLockDemoted]);
}

fn called(view: View, by: &str, left: u64) -> View {
    let by = by.to_owned();
    view.change(|v| {
        let call = FailsafeCall {
            name: by.clone(),
            conn_url: format!("postgres://{by}:6000/postgres"),
            api_url: format!("http://{by}:8008/patroni"),
            slots: Some([(by, Lsn(990)), ("a".to_owned(), Lsn(980)), ("c".to_owned(), Lsn(970))].into_iter().collect()),
            ttl: None,
        };
        v.caller = Some(FailsafeCaller { call, until: v.now + secs(left) });
    })
}

#[track_caller]
fn steps_down(view: View, world: World) -> Trace {
    let trace = does(view, world, STEPS_DOWN, Some(JobKind::Stop));
    let mode = |j: &&crate::ha::Job| matches!(j, crate::ha::Job::Stop { mode: StopMode::Fast, checkpoint: false, .. });
    assert!(trace.job().filter(mode).is_some(), "{:?}", trace.job());
    trace
}

#[track_caller]
fn goes_on(view: View, world: World) -> Trace {
    let trace = logs(view, world, GOES_ON);
    assert!(trace.member_key().is_none() && trace.finish.memory.demotion.current.is_none());
    trace
}

fn calls(trace: &Trace) -> Option<(&FailsafeCall, Vec<&str>)> {
    trace.asked.iter().find_map(|c| match c {
        Command::CallFailsafe { call, members, .. } => {
            Some((&**call, members.iter().map(|(name, _)| name.as_str()).collect()))
        }
        _ => None,
    })
}

#[test]
fn a_primary_continues_only_when_all_members_consent() {
    let trace = goes_on(alone(&["a", "b", "c"]), agree(&["b", "c"]));
    let (call, asked) = calls(&trace).unwrap();
    assert_eq!((call.name.as_str(), asked), ("a", vec!["b", "c"]));
    assert_eq!(call.api_url, "http://10.0.0.1:8008/patroni");
    assert_eq!(call.slots.as_ref().unwrap().get("a"), Some(&Lsn(1000)));
    assert_eq!(trace.finish.memory.shown_failsafe(), Some(view().now + secs(30)));
    assert_eq!(trace.finish.memory.shown_lease(), Some(view().now + secs(30)));

    let trace = steps_down(alone(&["a", "b", "c"]), agree(&["b"]));
    assert!(calls(&trace).is_some());
    assert_eq!((trace.finish.memory.shown_lease(), trace.finish.memory.shown_failsafe()), (None, None));
    steps_down(alone(&["a", "b", "c"]), agree(&[]));
    let off = steps_down(alone(&["a", "b"]).lease(5).change(|v| v.global.failsafe_mode = false), agree(&["b"]));
    assert!(calls(&off).is_none());
    // no failsafe requests in maintenance mode
    let paused = run(&alone(&["a", "b"]).paused(), &agree(&["b"]));
    assert_eq!((paused.sentence(), calls(&paused)), ("PAUSE: DCS is not accessible", None));
}

#[test]
fn a_renewal_without_a_response_is_an_unreachable_store() {
    let view = || on(view().primary().member("b", 900).leader("a"), &["a", "b"]);
    let unreachable = |w: World| w.change(|w| w.renew = Some(Outcome::Unknown("late".to_owned())));
    goes_on(view(), unreachable(agree(&["b"])));
    steps_down(view(), unreachable(world()));
    // the lock is refused: no member is asked for consent
    let lost = run(&view(), &agree(&["b"]).change(|w| w.renew = Some(Outcome::Conflict)));
    assert_eq!(lost.sentence(), "demoted self because failed to update leader lock in DCS");
    assert!(calls(&lost).is_none());
    // a new agent process that has just read its own lock
    goes_on(view().change(|v| v.memory.lease_until = None), unreachable(agree(&["b"])));
}

#[test]
fn a_primary_outside_the_map_steps_down_and_one_alone_in_it_continues() {
    let trace = steps_down(alone(&["b"]), agree(&["b"]));
    assert!(calls(&trace).is_none());
    steps_down(alone(&[]), agree(&["b", "c"]));
    steps_down(alone(&[]).change(|v| v.memory.failsafe.members = None), agree(&["b", "c"]));
    let trace = goes_on(alone(&["a"]), world());
    assert_eq!(calls(&trace).unwrap().1, Vec::<&str>::new());
}

#[test]
fn an_interrupted_right_to_lead_is_not_taken_up_again() {
    let late = |v: View| v.change(|v| v.memory.lease_until = Some(v.now));
    let trace = steps_down(late(alone(&["a", "b"])), agree(&["b"]));
    assert!(calls(&trace).is_none() && trace.logged("the leader lease has already expired"));
    // the consent lasts until the next cycle
    let carried = late(alone(&["a", "b"])).change(|v| v.memory.failsafe.until = Some(v.now + secs(5)));
    goes_on(carried.clone(), agree(&["b"]));
    steps_down(carried.clone(), world());
    // also when the DCS briefly shows no leader and then fails again
    let unlocked = |v: View| {
        let back = on(view().primary().member("b", 900), &["a", "b"]).change(|b| b.memory = v.memory.clone());
        run(&back, &agree(&["b"]).change(|w| w.acquire = Some(Outcome::Unknown("late".to_owned()))))
    };
    assert_eq!(unlocked(carried).finish.rule, Decision::FailsafeLeader);
    assert_eq!(unlocked(late(alone(&["a", "b"]))).finish.rule, Decision::DemotedOffline);
}

#[test]
fn the_leader_publishes_the_failsafe_map() {
    let written = |trace: &Trace| {
        trace.finish.commands.iter().find_map(|c| match c {
            Command::WriteFailsafe(map) => Some(map.clone()),
            _ => None,
        })
    };
    let leader = |names: &[&str]| on(view().primary().member("b", 900).leader("a"), names);
    let own = |mut map: IndexMap<String, String>| {
        map.insert("a".to_owned(), "http://a:8008/patroni".to_owned());
        map
    };
    let trace = run(&leader(&["a", "c"]), &world());
    assert_eq!(written(&trace), Some(own(map(&["a", "b"]))));
    // the DCS may have either map until it is read again
    let known: Vec<&String> = trace.finish.memory.failsafe.members.as_ref().unwrap().keys().collect();
    assert_eq!(known, ["a", "c", "b"]);
    assert_eq!(written(&run(&leader(&["b", "a"]), &world())), None, "nothing changed");
    let moved = leader(&["a", "b"]).cluster_with(|c| {
        c.failsafe.as_mut().unwrap().insert("b".to_owned(), "http://elsewhere".to_owned());
    });
    assert!(written(&run(&moved, &world())).is_some());
    // the leader is included before its member key exists; members without an address are not
    let new = leader(&[]).cluster_with(|c| c.members.retain(|m| m.name != "a"));
    let new = new.member_with("b", |m| m.data.api_url = None);
    let trace = run(&new, &world());
    let mine = IndexMap::from([("a".to_owned(), "http://10.0.0.1:8008/patroni".to_owned())]);
    assert_eq!(written(&trace), Some(mine));
    // a map that was written but never read is not relied on
    let first = run(&leader(&[]).cluster_with(|c| c.failsafe = None), &world());
    assert!(written(&first).is_some() && first.finish.memory.failsafe.members.is_none());
    assert_eq!(written(&run(&leader(&[]).change(|v| v.global.failsafe_mode = false), &world())), None);
    let standby = on(view().member("b", 900).leader("b"), &[]);
    assert_eq!(written(&run(&standby, &world())), None);
    // during a promotion, only to add the leader itself
    for (names, writes) in [(["a"], false), (["b"], true)] {
        let promoted = on(view().member("b", 900).leader("a"), &names).signalled();
        assert_eq!(written(&run(&promoted, &world())).is_some(), writes);
    }
}

#[test]
fn a_called_member_treats_the_caller_as_the_leader() {
    let free = || on(view().member("b", 1000).member("c", 1000), &["a", "b", "c"]);
    let trace = logs(called(free(), "b", 1), world(), FOLLOWS);
    assert!(!trace.asked.contains(&Command::AcquireLeader));
    let follows = trace.asked.iter().find_map(|c| match c {
        Command::CheckRecovery { upstream } => upstream.clone(),
        _ => None,
    });
    assert_eq!(follows.unwrap().conn.get("port").map(String::as_str), Some("6000"), "where the caller says it is");
    // the caller's key may have expired
    let gone = on(view().member("c", 1000), &["a", "b", "c"]);
    logs(called(gone, "b", 1), world(), FOLLOWS);
    // the consent ends when it expires or another member leads; it stays valid when the mode is turned off
    assert_eq!(run(&called(free(), "b", 0), &world()).finish.rule, Decision::Promoted);
    let led = called(free().leader("c"), "b", 20);
    logs(led, world(), "no action. I am (a), a secondary, and following a leader (c)");
    let off = called(free(), "b", 20).change(|v| v.global.failsafe_mode = false);
    logs(off, world(), FOLLOWS);
    // the last state with a leader comes from the DCS, not from the caller
    let last = run(&called(free(), "b", 20), &world()).finish.memory.last_led;
    assert!(last.unwrap().is_unlocked());
}

#[test]
fn only_members_in_the_map_race_and_all_of_them_are_polled() {
    let free = |names: &[&str]| on(view().member("b", 1000), names);
    let trace = logs(free(&["b", "c"]), world(), NOT_FIRST);
    assert!(trace.logged("I am not in the failsafe map") && !trace.asked.contains(&Command::AcquireLeader));
    let chosen = free(&["b", "c"]).failover(None, Some("a"));
    assert!(!run(&chosen, &world()).asked.contains(&Command::AcquireLeader), "nor when it is chosen");
    assert_eq!(run(&free(&[]), &world()).finish.rule, Decision::Promoted);
    assert_eq!(run(&free(&["b"]).change(|v| v.global.failsafe_mode = false), &world()).finish.rule, Decision::Promoted);
    // c has no key any more
    assert_eq!(run(&free(&["a", "b", "c"]), &world().peer(peer("c", 900))).finish.rule, Decision::Promoted);
    let trace = logs(free(&["a", "b", "c"]), world().peer(peer("c", 1001)), NOT_FIRST);
    assert!(trace.logged("Wal position of c is ahead"));
    let primary = PeerStatus { in_recovery: Some(false), ..peer("c", 0) };
    assert!(logs(free(&["a", "b", "c"]), world().peer(primary), NOT_FIRST).logged("Primary (c) is still alive"));
}

#[test]
fn a_member_that_does_not_race_is_not_waited_for() {
    // A former primary returns with slightly more WAL than the members in the map.
    let free = |names: &[&str]| on(view().member("b", 1000).member("c", 1100), names);
    let ahead = || world().peer(peer("b", 900)).peer(peer("c", 1100));
    logs(free(&["a", "b", "c"]), ahead(), NOT_FIRST);
    let trace = run(&free(&["a", "b"]), &ahead());
    assert_eq!(trace.finish.rule, Decision::Promoted);
    assert!(trace.logged("Ignoring c: it is not in the failsafe map"));
    // Unless it is a primary.
    let primary = PeerStatus { in_recovery: Some(false), ..peer("c", 0) };
    let both = world().peer(peer("b", 900)).peer(primary);
    assert!(logs(free(&["a", "b"]), both, NOT_FIRST).logged("Primary (c) is still alive"));
    // Nor when a switchover names it.
    let chosen = |names: &[&str]| free(names).failover(Some("b"), Some("c")).cannot_catch_up();
    assert!(!run(&chosen(&["a", "b", "c"]), &ahead()).asked.contains(&Command::AcquireLeader));
    assert_eq!(run(&chosen(&["a", "b"]), &ahead()).finish.rule, Decision::Promoted);
    // Nor does the former leader of a switchover.
    for candidate in [None, Some("c")] {
        let former = |names: &[&str]| free(names).failover(Some("a"), candidate).cannot_catch_up();
        assert!(!run(&former(&["a", "b"]), &ahead()).asked.contains(&Command::AcquireLeader), "{candidate:?}");
        assert_eq!(run(&former(&["a"]), &ahead()).finish.rule, Decision::Promoted, "{candidate:?}");
    }
}

#[test]
fn a_new_process_may_have_promised_something() {
    let fresh = |v: View| v.change(|v| v.memory.failsafe.promised_until = Some(v.now + secs(8)));
    let free = || fresh(on(view(), &["a", "b", "c"]));
    let responses = |names: &[&str]| names.iter().fold(world(), |world, name| world.peer(peer(name, 900)));
    let trace = logs(free(), responses(&["b"]), NOT_FIRST);
    assert!(trace.logged("c may rely on a failsafe consent"));
    assert_eq!(trace.finish.wake_in, Some(secs(1)));
    assert_eq!(run(&free(), &responses(&["b", "c"])).finish.rule, Decision::Promoted);
    assert_eq!(
        run(&on(view(), &["a"]).change(|v| v.memory = fresh(view()).memory), &world()).finish.rule,
        Decision::Promoted
    );
    // a member whose key shows a standby or a stopped server cannot be the leader
    let known = |state, role| {
        let member =
            |v: View, name: &str| v.member_with(name, |m| (m.data.state, m.data.role) = (Some(state), Some(role)));
        run(&member(member(free(), "b"), "c"), &world()).finish.rule
    };
    assert_eq!(known(PgState::Running, Role::Replica), Decision::Promoted);
    assert_eq!(known(PgState::Stopped, Role::Primary), Decision::Promoted);
    assert_eq!(known(PgState::Running, Role::Primary), Decision::NotHealthiestFollowing);
    // set once, at the first read of the DCS
    let first = |v: View| run(&v, &world()).finish.memory.failsafe.promised_until;
    assert_eq!(first(view().leader("b")), Some(view().now + secs(30)));
    assert_eq!(first(fresh(view().leader("b"))), Some(view().now + secs(8)));
    assert_eq!(first(view().without_dcs()), None);
}

#[test]
fn a_standby_keeps_its_slots_by_what_the_caller_reported() {
    let last = view().member("b", 900).member("c", 850).leader("b").cluster.unwrap();
    let unreachable = |mode: bool| {
        view().without_dcs().change(|v| {
            v.global.failsafe_mode = mode;
            v.global.slots =
                json!({"l": {"type": "logical", "database": "d", "plugin": "p"}}).as_object().cloned().unwrap();
            v.memory.last_led = Some(last.clone());
        })
    };
    let missing = || world().change(|w| w.slots_to_copy = vec!["l".to_owned()]);
    let slots = |view: View| {
        let trace = logs(view, missing(), "DCS is not accessible");
        assert!(trace.jobs().is_empty(), "nothing is copied");
        let lsn = |slot: &WantedSlot| (slot.name.clone(), slot.lsn.map(|l| l.0));
        trace.slot_plan().map(|plan| plan.slots.iter().map(lsn).collect::<Vec<_>>())
    };
    let named =
        |slots: &[(&str, Option<u64>)]| Some(slots.iter().map(|(n, l)| ((*n).to_owned(), *l)).collect::<Vec<_>>());
    assert_eq!(slots(called(unreachable(true), "b", 5)), named(&[("b", Some(990)), ("c", Some(970)), ("l", None)]));
    assert_eq!(slots(unreachable(true)), named(&[("b", None), ("c", None), ("l", None)]));
    assert_eq!(slots(unreachable(false)), None);
    assert_eq!(slots(unreachable(true).change(|v| v.memory.last_led = None)), None);
    assert_eq!(slots(unreachable(true).change(|v| v.status = None)), None);
    let paused = run(&unreachable(true).paused(), &world());
    assert_eq!((paused.sentence(), paused.slot_plan()), ("PAUSE: DCS is not accessible", None));
    // a promotion is in progress
    let promotes =
        unreachable(true).job(crate::ha::Job::Promote { wait: secs(1), timeline: None }, JobPhase::PrePromote);
    assert!(run(&promotes, &world()).finish.commands.contains(&Command::CancelJob));
}

#[test]
fn slots_of_cascading_members_follow_what_they_answered() {
    let cascade = |v: View| v.member_with("c", |m| m.data.tags = tags(json!({"replicatefrom": "b"})));
    let last = cascade(view().member("b", 900).member("c", 850).leader("a")).cluster.unwrap();
    let view = alone(&["a", "b", "c"]).change(|v| v.memory.last_led = Some(last));
    let trace = goes_on(view, agree(&["b", "c"]));
    let plan = trace.slot_plan().unwrap();
    assert_eq!((plan.wanted("c").unwrap().lsn, plan.primary), (Some(Lsn(950)), true));
    // no slots are copied from a failsafe caller, even if the DCS is reachable
    let free = called(on(self::view().member("b", 1000), &["a", "b"]), "b", 5).change(|v| {
        v.global.slots =
            json!({"l": {"type": "logical", "database": "d", "plugin": "p"}}).as_object().cloned().unwrap();
    });
    logs(free, world().change(|w| w.slots_to_copy = vec!["l".to_owned()]), FOLLOWS);
}

#[test]
fn the_first_cycle_with_the_store_ends_it() {
    let until = |view: View, world: World| {
        let lasting = view.change(|v| {
            v.memory.failsafe.until = Some(v.now + secs(25));
            v.memory.failsafe.positions = [("b".to_owned(), Lsn(5))].into_iter().collect();
        });
        let memory = run(&lasting, &world).finish.memory;
        (memory.shown_failsafe(), memory.failsafe.positions.len())
    };
    let back = || on(view().primary().member("b", 900), &["a", "b"]);
    assert_eq!(until(back().leader("a"), world()), (None, 0));
    assert_eq!(until(back(), world()), (None, 0), "the key had expired and was taken again");
    assert_eq!(until(alone(&["a"]), world()).0, Some(view().now + secs(30)));
    // another member is the leader: the consent is void
    let memory = run(&back().leader("b").change(|v| v.memory.failsafe.until = Some(v.now + secs(9))), &world());
    assert_eq!((memory.finish.memory.leads_until(), memory.job().unwrap().kind()), (None, JobKind::Stop));
}

#[test]
fn a_consent_also_binds_a_member_that_has_just_bootstrapped() {
    let made = || {
        let view = view().primary().cluster_with(|c| *c = Cluster::default());
        view.change(|v| v.memory.bootstrap = completed_bootstrap())
    };
    let trace = logs(called(made(), "b", 20), world(), "running post_bootstrap");
    assert!(!trace.asked.contains(&Command::AcquireLeader) && trace.jobs().is_empty());
    assert_eq!((trace.finish.wake_in, trace.finish.memory.bootstrap.is_complete()), (Some(secs(20)), true));
    logs(called(made(), "b", 0), world(), "initialized a new cluster");
}

#[test]
fn a_cluster_from_init_fails_over_to_a_member_outside_the_map_only_if_no_primary_can_renew_by_consent() {
    let asked =
        |names| on(view().failover(None, Some("a")), names).change(|v| v.memory.failsafe.promised_until = Some(v.now));
    let is_promoted = |view: View, world| run(&view, &world).job().is_some_and(|job| job.kind() == JobKind::Promote);
    assert!(logs(asked(&["b"]).enrolled(), world(), NOT_FIRST).logged("--primary-is-off"));
    assert!(!is_promoted(asked(&["b", "c"]).enrolled(), world().peer(peer("c", 900))));
    assert!(is_promoted(asked(&["b"]).enrolled(), world().peer(peer("b", 1000))), "b is a standby");
    assert!(is_promoted(asked(&["b", "a"]).enrolled(), world()), "the operator has stated that b is off");
    assert!(is_promoted(asked(&["b"]), world()), "as in Patroni");
    let for_other = on(view().failover(None, Some("c")), &["a", "b"]).member("c", 900).enrolled();
    let for_other = for_other.change(|v| v.memory.failsafe.promised_until = Some(v.now));
    assert!(is_promoted(for_other, world().peer(peer("c", 900))), "a request that cannot be met holds nobody back");
}
