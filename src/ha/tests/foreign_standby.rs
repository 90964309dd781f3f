//! A replication connection counts for a member only if it is that member's.

use super::sync::{key, leading, listed, steps, streams};
use crate::cluster::{PgState, ReplicationConnection, ReplicationFault, SyncNames};
use crate::config::settings::SynchronousMode;
use crate::ha::testing::*;
use crate::ha::{Command, View};
use crate::types::{Lsn, Mono};

const WARNING: &str = "application_name b does not belong to that member";

/// `a` leads, and `b` is its synchronous standby.
fn healthy(mode: SynchronousMode) -> View {
    let (list, state) = if mode == SynchronousMode::Quorum { ("ANY 1 (b)", "quorum") } else { ("b", "sync") };
    let view = key(streams(listed(leading(mode), list), &[("b", state, 1000)]), "a", 0, &["b"]);
    view.change(|v| v.memory.sync.quorum_since = Some(Mono(secs(1))))
}

fn rows(view: View, change: impl FnOnce(&mut Vec<ReplicationConnection>)) -> View {
    view.change(|v| change(&mut v.status.as_mut().unwrap().replication))
}

fn with_second(view: View) -> View {
    rows(view, |rows| rows.push(ReplicationConnection { pid: 2, slot_name: None, ..rows[0].clone() }))
}

fn without_slots(view: View) -> View {
    rows(view, |rows| rows[0].slot_name = None).change(|v| v.global.use_slots = false)
}

/// The standbys of the last `sync` key that the cycle writes.
fn written(trace: &Trace) -> Option<Vec<String>> {
    trace.asked.iter().rev().find_map(|command| match command {
        Command::WriteSync(state) => Some(state.sync_standby.clone()),
        _ => None,
    })
}

/// Runs a cycle and moves the view on to the next one.
fn step(view: &mut View) -> Trace {
    let trace = run(view, &world());
    view.memory = trace.finish.memory.clone();
    view.now = view.now + view.global.loop_wait;
    trace
}

fn is_foreign(trace: &Trace) -> bool {
    trace.finish.memory.sync.tracker.senders.foreign.contains("b")
}

#[test]
fn a_member_leaves_the_key_while_its_name_is_in_foreign_use() {
    for mode in [SynchronousMode::On, SynchronousMode::Quorum] {
        let own = || healthy(mode);
        let kept = |v: &mut View| (v.global.synchronous_mode_strict, v.global.strict_placeholder) = (true, true);
        for (what, mut view, foreign) in [
            ("its own slot", own(), false),
            ("no slots, one connection", without_slots(own()), false),
            ("a second one that confirms nothing", rows(with_second(own()), |r| r[1].flush_lsn = None), false),
            ("a second one", with_second(own()), true),
            ("one without a slot", rows(own(), |r| r[0].slot_name = None), true),
            ("one with another slot", rows(own(), |r| r[0].slot_name = Some("site".into())), true),
            ("no slots, two connections", with_second(without_slots(own())), true),
            ("a strict mode that keeps its names", with_second(own()).change(kept), true),
        ] {
            let trace = step(&mut view);
            assert_eq!(written(&trace), foreign.then(Vec::new), "{mode:?}: {what}");
            assert_eq!(trace.logged(WARNING), foreign, "{mode:?}: {what}");
            assert!(!step(&mut view).logged(WARNING), "{mode:?}: {what}: it is logged once");
        }
    }
}

#[test]
fn a_connection_in_the_name_of_a_stopped_member_is_foreign_after_ttl() {
    let stopped =
        |view: View| view.member_with("b", |m| (m.data.state, m.data.xlog_location) = (Some(PgState::Stopped), None));
    let mut view = stopped(healthy(SynchronousMode::Quorum));
    let verdicts = [(); 5].map(|()| is_foreign(&step(&mut view)));
    assert!(!verdicts[1] && verdicts[4], "{verdicts:?}");
    // A key that is out of date for a moment, as in a restart.
    let mut view = stopped(healthy(SynchronousMode::Quorum));
    step(&mut view);
    view.cluster = healthy(SynchronousMode::Quorum).cluster;
    assert_eq!([(); 5].map(|()| is_foreign(&step(&mut view))), [false; 5]);
}

#[test]
fn another_standby_takes_its_place() {
    let view = rows(with_second(healthy(SynchronousMode::On)), |rows| rows.push(standby("c", "async", 900)));
    assert!(run(&view, &world()).asked.contains(&Command::SetSyncNames(SyncNames::Own("c".into()))));
}

/// Quorum mode after a restart of the primary: only a foreign connection with the name `b` streams.
fn restarted(list: &str, quorum: u32, voters: &[&str]) -> View {
    let view = streams(listed(leading(SynchronousMode::Quorum), list), &[("b", "quorum", 1000)]);
    rows(key(view, "a", quorum, voters), |rows| rows[0].slot_name = None)
}

#[test]
fn a_foreign_connection_does_not_end_the_wait_for_another_standby() {
    let c = |lsn| world().peer(peer("c", lsn));
    let failing = c(1000).change(|w| w.set_names = Some(crate::ha::Outcome::Failed("no".to_owned())));
    for (case, world, key) in [
        ("it has confirmed nothing that c lacks", c(1000), "key a 0 c"),
        ("it may have confirmed a commit", c(999), "key a 0 "),
        ("c does not respond", world(), "key a 0 "),
        ("it can still confirm commits", failing, "key a 0 "),
    ] {
        assert_eq!(steps(&run(&restarted("ANY 1 (b,c)", 1, &["b", "c"]), &world)), ["list ANY 1 (c)", key], "{case}");
    }
    let mut started = restarted("ANY 1 (c)", 1, &["b", "c"]).status.unwrap();
    started.commits_end = Some(crate::types::Lsn(900));
    for (lsn, key) in [(900, "key a 0 c"), (899, "key a 0 ")] {
        let world = c(lsn).change(|w| w.set_names = Some(crate::ha::Outcome::Status(Box::new(started.clone()))));
        let trace = run(&restarted("ANY 1 (b,c)", 1, &["b", "c"]), &world);
        assert_eq!(steps(&trace), ["list ANY 1 (c)", key], "the WAL since the start has no commit");
    }
    let unwritten = restarted("ANY 1 (c)", 1, &["b", "c"]);
    assert_eq!(steps(&run(&unwritten, &c(999))), ["key a 0 "], "a failed write of the key is repeated");
    for voters in [&["c"][..], &[]] {
        let waiting = |seconds| {
            restarted("ANY 1 (c)", 0, voters).change(|v| {
                (v.memory.sync.missing_since, v.memory.sync.quorum_since) =
                    (Some(v.now - secs(seconds)), Some(Mono(secs(1))));
            })
        };
        assert!(steps(&run(&waiting(6), &c(900))).is_empty(), "{voters:?}");
        assert_eq!(steps(&run(&waiting(7), &c(900))).last().unwrap(), "list ", "{voters:?}");
    }
}

#[test]
fn a_member_with_a_replication_fault_is_not_synchronous() {
    for mode in [SynchronousMode::On, SynchronousMode::Quorum] {
        for keeps_names in [false, true] {
            let mut view =
                healthy(mode).member_with("b", |m| m.data.replication_fault = Some(ReplicationFault::Diverged));
            (view.global.synchronous_mode_strict, view.global.strict_placeholder) = (keeps_names, keeps_names);
            assert_eq!(written(&run(&view, &world())), Some(Vec::new()), "{mode:?}, {keeps_names}");
        }
    }
}

#[test]
fn a_connection_is_foreign_if_the_member_does_not_get_what_it_confirms() {
    let mut view = rows(healthy(SynchronousMode::On), |rows| rows[0].flush_lsn = Some(Lsn(2000)));
    assert!(!is_foreign(&step(&mut view)));
    view.now = view.now + secs(600);
    assert_eq!([(); 3].map(|()| is_foreign(&step(&mut view))), [false, false, true], "after ttl, in cycles");
    assert!(!is_foreign(&step(&mut view.member("b", 2000))));
}

#[test]
fn the_last_of_several_connections_has_to_be_shown_to_be_the_members() {
    let mut view = with_second(without_slots(healthy(SynchronousMode::On)));
    assert!(is_foreign(&step(&mut view)));
    let mut view = rows(view, |rows| drop(rows.remove(0)));
    let trace = step(&mut view);
    assert!(is_foreign(&trace) && trace.finish.commands.contains(&Command::ProduceWal));
    assert!(is_foreign(&step(&mut view)));
    assert!(!is_foreign(&step(&mut view.member("b", 1001))));
}

#[test]
fn without_slots_a_member_is_chosen_once_it_reports_that_it_streams() {
    for (state, chosen) in [(None, false), (Some("streaming"), true)] {
        let view =
            without_slots(streams(leading(SynchronousMode::On), &[("b", "async", 1000)])).member_with("b", |m| {
                (m.data.replay_lsn, m.data.replication_state) = (Some(Lsn(1000)), state.map(str::to_owned));
            });
        let list = Command::SetSyncNames(SyncNames::Own("b".into()));
        assert_eq!(run(&view, &world()).asked.contains(&list), chosen, "{state:?}");
    }
}

#[test]
fn a_standby_that_a_forced_failover_leaves_behind_confirms_nothing_until_it_has_followed() {
    let forced = |quorum: u32| {
        let view = view().member("b", 2000).member("c", 1000).failover(None, Some("a"));
        key(view, "b", quorum, &["a", "c"]).change(|v| v.global.synchronous_mode = SynchronousMode::Quorum)
    };
    let ahead = world().peer(peer("b", 2000)).peer(peer("c", 1000));
    let trace = run(&forced(1), &ahead);
    assert_eq!(super::sync::steps(&trace), ["key a 1 b,c", "list ANY 1 (c)"]);
    assert_eq!(super::sync::steps(&run(&forced(0), &ahead)), ["key a 0 ", "list "], "too few are left");

    let promoted = streams(leading(SynchronousMode::On), &[("b", "async", 2000)]).change(|v| {
        v.memory.sync.ahead = trace.finish.memory.sync.ahead.clone();
        v.status.as_mut().unwrap().timeline = crate::types::Timeline(2);
    });
    let list = Command::SetSyncNames(SyncNames::Own("b".into()));
    assert!(!run(&promoted, &world()).asked.contains(&list));
    let rewound = promoted.member_with("b", |m| m.data.timeline = Some(crate::types::Timeline(2)));
    assert!(run(&rewound, &world()).asked.contains(&list));
}
