//! With `strict_failover`, no server becomes a primary beside one that maintenance mode has left without a fence.

use super::histories::{cluster, promoted_to, reserved, written};
use crate::cluster::*;
use crate::ha::invariant::{Invariant, forbids};
use crate::ha::memory::PauseFence;
use crate::ha::testing::*;
use crate::ha::{Command, Job, JobKind, Outcome, View};
use crate::types::Timeline;

fn recorded(view: View, name: &str) -> View {
    let server = UnfencedServer { conn_url: format!("postgres://{name}:5432/postgres"), since: view.wall };
    view.strict_failover().cluster_with(|c| drop(c.timeline_state.unfenced.insert(name.to_owned(), server)))
}

/// `b` was the primary of a pause, and its keys have expired.
fn lost() -> View {
    recorded(view().member("c", 1000), "b")
}

/// The names in the first record that the cycle writes.
fn records(trace: &Trace) -> Option<Vec<&str>> {
    written(trace).map(|state| state.unfenced.keys().map(String::as_str).collect())
}

#[test]
fn a_primary_keeps_its_fence_until_it_is_recorded() {
    let leader = || cluster().primary().leader("a").paused();
    for (outcome, is_dropped) in [(None, true), (Some(Outcome::Unknown("late".to_owned())), false)] {
        let trace = run(&leader().strict_failover(), &world().change(|w| w.write_timeline = outcome));
        assert_eq!(records(&trace), Some(vec!["a"]));
        assert_eq!(trace.finish.memory.pause.drops_fence(&leader().strict_failover().global), is_dropped);
    }
    assert!(records(&run(&leader(), &world())).is_none_or(|names| names.is_empty()), "as in Patroni");
    let cut_off = |fence| leader().strict_failover().lease(0).without_dcs().change(|v| v.memory.pause.fence = fence);
    assert_eq!(run(&cut_off(PauseFence::Kept), &world()).job().map(Job::kind), Some(JobKind::Stop));
    assert_eq!(run(&cut_off(PauseFence::Recorded), &world()).job(), None);
}

#[test]
fn the_member_removes_its_record_when_it_is_fenced_or_cannot_write() {
    let primary = || recorded(cluster().primary(), "a").change(|v| v.memory.pause.fence = PauseFence::Recorded);
    for (what, view, is_removed) in [
        ("in the pause", primary().leader("a").paused(), false),
        ("resumed", primary().leader("a"), true),
        ("resumed, and its lock has expired", primary(), false),
        ("stopped", primary().down(ControlState::ShutDown).paused(), true),
        ("a standby", recorded(cluster(), "a").paused(), true),
    ] {
        let trace = run(&view, &world());
        assert_eq!(records(&trace).is_some_and(|names| names.is_empty()), is_removed, "{what}");
    }
}

#[test]
fn another_member_removes_the_record_of_a_leader_whose_agent_does_not_maintain_it() {
    for (maintains, expected) in [(Some(true), None), (None, Some(vec![]))] {
        let view = recorded(cluster().leader("b"), "b").member_with("b", |m| {
            (m.data.reserves_timelines, m.data.records_unfenced) = (Some(true), maintains);
        });
        assert_eq!(records(&run(&view, &world())), expected);
    }
}

#[test]
fn no_standby_is_promoted_while_the_record_stands() {
    let other = || world().peer(peer("c", 900));
    for view in [lost(), lost().failover(None, Some("a")), lost().paused().failover(None, Some("a"))] {
        let trace = run(&view, &other());
        assert!(!trace.asked.contains(&Command::AcquireLeader) && trace.logged("--primary-is-off"));
    }
    let holder = lost().leader("a").member_with("a", |m| m.data.role = Some(Role::Replica));
    let found = run(&holder.cleared_for_promotion(), &other());
    assert_eq!(promoted_to(&found), None);
    let switched_off = lost().change(|v| v.global.strict_failover = Some(false));
    assert_eq!(promoted_to(&run(&switched_off, &other())), Some(2));
}

#[test]
fn a_server_in_recovery_ends_its_record_unless_its_promotion_has_begun() {
    let standby = || world().peer(peer("c", 900)).change(|w| w.in_recovery = true);
    let trace = run(&lost(), &standby());
    assert_eq!((records(&trace), promoted_to(&trace)), (Some(vec![]), Some(2)));
    let trace = run(&reserved(lost(), 2, Some("b")), &standby());
    assert_eq!((records(&trace), promoted_to(&trace)), (None, None));
}

#[test]
fn a_promotion_in_a_pause_is_recorded_first() {
    let view = || cluster().strict_failover().paused().failover(None, Some("a"));
    let trace = run(&view(), &world());
    assert_eq!((records(&trace), promoted_to(&trace)), (Some(vec!["a"]), Some(2)));
    let failing = world().change(|w| w.write_timeline = Some(Outcome::Conflict));
    assert_eq!(run(&view(), &failing).job(), None);
}

#[test]
fn a_restart_in_a_pause_asks_the_other_servers_and_takes_the_lock() {
    let stopped = || {
        let view = view().primary().member("c", 1000).enrolled().paused();
        view.down(ControlState::ShutDown).request(restart_request())
    };
    let primary = PeerStatus { in_recovery: Some(false), position: crate::types::Lsn(0), ..peer("c", 1000) };
    let promoted = PeerStatus { timeline: Some(Timeline(2)), ..peer("c", 1000) };
    for (view, world, refusal) in [
        (stopped(), world().change(|w| w.writable = true), "PostgreSQL on b accepts writes"),
        (stopped(), world().peer(primary), "PostgreSQL on c accepts writes"),
        (stopped(), world().peer(promoted), "c is on a later timeline"),
        (recorded(stopped(), "b"), world(), "--primary-is-off"),
        (stopped(), world().change(|w| w.acquire = Some(Outcome::Conflict)), "another member is the leader"),
    ] {
        let trace = run(&view, &world);
        assert!(trace.job().is_none() && trace.response().is_some_and(|(_, text)| text.contains(refusal)), "{refusal}");
    }
    // A host that is down must not keep the primary from starting.
    let trace = run(&stopped(), &world().peer(peer("c", 1000)));
    assert_eq!((trace.job().map(Job::kind), records(&trace)), (Some(JobKind::Restart), Some(vec!["a"])));
    assert!(trace.asked.contains(&Command::AcquireLeader));
}

#[test]
fn the_invariants_demand_a_lease_and_no_other_record() {
    let stopped = || cluster().primary().down(ControlState::ShutDown);
    let renewed = |view: View| view.change(|v| v.done.push((Command::RenewLeader, Outcome::leased(v.now + secs(30)))));
    let (start, restart) = (Job::StartPrimary { timeout: secs(10) }, Job::Restart { timeout: None });
    let lacks_lease = Some(Invariant::StartsPrimaryOnlyWithLease);
    for (view, job, expected) in [
        (stopped().leader("a"), &start, lacks_lease),
        (stopped().leader("a"), &restart, lacks_lease),
        (stopped(), &Job::Bootstrap, lacks_lease),
        (stopped().paused().strict_failover(), &restart, lacks_lease),
        (stopped().paused(), &restart, None),
        (cluster(), &restart, None),
        (renewed(stopped()), &start, None),
        (renewed(recorded(stopped(), "a")), &start, None),
        (renewed(recorded(stopped(), "b")), &start, Some(Invariant::NoPrimaryBesideUnfenced)),
    ] {
        assert_eq!(forbids(&view, job).map(|violation| violation.invariant), expected, "{job:?}");
    }
}
