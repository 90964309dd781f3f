//! The holder of the lock has received the confirmed position, and has not replayed it.

use super::histories::{PROMOTED, WON, cluster, synchronous};
use super::sync::key;
use crate::config::settings::SynchronousMode::{On, Quorum};
use crate::ha::testing::*;
use crate::ha::{Command, JobKind, View};
use crate::types::{Lsn, Timeline};

const SEGMENT: u64 = 16 << 20;
const CONFIRMED: u64 = 2 * SEGMENT + 800;

fn replayed(view: View, lsn: u64) -> View {
    view.change(|v| v.status.as_mut().unwrap().replay_lsn = Some(Lsn(lsn)))
}

/// It has received a part of a record after the confirmed position.
fn behind(view: View) -> View {
    replayed(view.replica(2 * SEGMENT + 8192), 1000)
}

fn wal_until(end: Option<u64>) -> World {
    world().peer(peer("c", 900)).change(|w| w.wal_end = end)
}

/// The view of the next cycle.
fn after(view: View, trace: &Trace, seconds: u64) -> View {
    view.leader("a").change(|v| (v.memory, v.now) = (trace.finish.memory.clone(), v.now + secs(seconds)))
}

fn reads(trace: &Trace) -> Vec<u64> {
    let read = |command: &Command| match command {
        Command::CheckOwnWal { timeline: Timeline(1), lsn } => Some(lsn.0),
        _ => None,
    };
    trace.all().filter_map(read).collect()
}

#[test]
fn intact_wal_is_read_and_not_waited_for() {
    for mode in [On, Quorum] {
        let (mut view, world) = (behind(synchronous(mode, CONFIRMED, CONFIRMED)), wal_until(Some(CONFIRMED)));
        for lsn in [SEGMENT, 2 * SEGMENT, CONFIRMED] {
            let trace = run(&view, &world);
            assert_eq!((reads(&trace), trace.job(), trace.finish.wake_in), (vec![lsn], None, Some(secs(0))));
            view = after(view, &trace, 0);
        }
        does(view, world, WON, Some(JobKind::Promote));
    }
}

#[test]
fn nothing_is_read_after_replay_or_for_a_manual_failover() {
    let view = || behind(synchronous(On, CONFIRMED, CONFIRMED));
    let asynchronous = behind(cluster());
    for view in [replayed(view(), CONFIRMED), view().failover(None, Some("a")), asynchronous] {
        assert!(reads(&does(view, wal_until(Some(0)), WON, Some(JobKind::Promote))).is_empty());
    }
}

#[test]
fn damaged_wal_is_not_promoted_unless_replay_passes_it() {
    for (mode, end) in [(On, Some(1000)), (Quorum, Some(1000)), (On, None)] {
        let (view, world) = (behind(synchronous(mode, CONFIRMED, CONFIRMED)), wal_until(end));
        let first = run(&view, &world);
        assert_eq!(first.job(), None);
        let later = |seconds| after(view.clone(), &first, seconds);
        for view in [later(9), replayed(later(10), 2000)] {
            let trace = run(&view, &world);
            assert_eq!((trace.job(), trace.release()), (None, None));
        }
        does(replayed(later(10), CONFIRMED), world.clone(), WON, Some(JobKind::Promote));
        let trace = run(&later(10), &world);
        assert_eq!(trace.job().map(crate::ha::Job::kind), Some(JobKind::Stop), "{:#?}", trace.finish.log);
        assert!(trace.logged("has not replayed the confirmed position"));
    }
}

#[test]
fn a_diverged_member_that_finds_the_lock_is_not_promoted() {
    let holder = |confirmed| {
        let view = key(synchronous(On, confirmed, 1000), "a", 0, &["b"]).leader("a").history(&[(1, 500)]);
        view.cluster_with(|c| c.status.confirmed.as_mut().unwrap().timeline = Timeline(2))
    };
    let world = || world().change(|w| w.own_timeline = Some(1));
    assert!(run(&holder(800), &world()).logged("Releasing the leader key: this member is diverged"));
    does(holder(0), world(), PROMOTED, Some(JobKind::Promote));
}

#[test]
fn a_switchover_in_a_pause_checks_the_wal_and_can_be_taken_back() {
    let view = || {
        behind(cluster())
            .paused()
            .failover(Some("b"), Some("a"))
            .cluster_with(|c| c.status.optime = Some(Lsn(CONFIRMED)))
    };
    let first = run(&view(), &wal_until(Some(1000)));
    assert_eq!((reads(&first), first.job()), (vec![SEGMENT], None));
    let failed = run(&after(view(), &first, 10), &wal_until(Some(1000)));
    assert!(failed.job().is_none() && failed.release().is_some(), "{:#?}", failed.finish.log);
    let withdraws = |it: &Command| matches!(it, Command::WriteFailover { leader: Some(_), candidate: None, .. });
    assert!(failed.all().any(withdraws));
    let former = |candidate| cluster().paused().failover(Some("a"), candidate);
    assert!(run(&former(None), &wal_until(None)).asked.contains(&Command::AcquireLeader));
    let healthy = world().peer(peer("c", 1000));
    assert!(!run(&former(Some("c")), &healthy).asked.contains(&Command::AcquireLeader));
}
