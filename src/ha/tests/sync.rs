//! Synchronous modes: the order of changes to the list and the key, promotion, the race, and standbys that stop.

use crate::cluster::*;
use crate::config::settings::SynchronousMode::{self, *};
use crate::ha::testing::*;
use crate::ha::{Command, JobResult, Outcome, View};
use crate::types::Lsn;

pub(super) const STAYS: &str = "no action. I am (a), the leader with the lock";

/// A short description of each step, for tables.
pub(super) fn steps(trace: &Trace) -> Vec<String> {
    let text = |command: &Command| match command {
        Command::WriteSync(state) => {
            let leader = state.leader.clone().unwrap_or_default();
            Some(format!("key {leader} {} {}", state.quorum, state.sync_standby.join(",")))
        }
        Command::DeleteSync(revision) => Some(format!("delete {}", revision.0)),
        Command::SetSyncNames(SyncNames::Own(text)) => Some(format!("list {text}")),
        Command::SetSyncNames(SyncNames::Users) => Some("list of the user".to_owned()),
        _ => None,
    };
    trace.asked.iter().filter_map(text).collect()
}

pub(super) fn leading(mode: SynchronousMode) -> View {
    let view =
        view().primary().leader("a").member("b", 1000).member("c", 1000).change(|v| v.global.synchronous_mode = mode);
    listed(view, "")
}

pub(super) fn listed(view: View, names: &str) -> View {
    view.change(|v| {
        if let Some(status) = &mut v.status {
            status.synchronous_standby_names = names.to_owned();
        }
        // As after an earlier cycle.
        let status = v.status.clone().unwrap_or_default();
        let sites = crate::ha::sync::SitePolicy::ANY;
        let wanted = crate::ha::sync::Wanted {
            me: "a",
            quorum: false,
            count: 1,
            max_lag: None,
            knows_any: true,
            version: None,
            sites,
        };
        v.memory.sync.tracker.observe(&NodeStatus { write_lsn: Lsn(500), ..status }, &Cluster::default(), wanted);
    })
}

pub(super) fn key(view: View, leader: &str, quorum: u32, standbys: &[&str]) -> View {
    view.cluster_with(|c| {
        c.sync = SyncState {
            revision: Some(Revision(9)),
            leader: Some(leader.to_owned()),
            sync_standby: standbys.iter().map(|s| (*s).to_owned()).collect(),
            quorum,
        };
    })
}

pub(super) fn streams(view: View, standbys: &[(&str, &str, u64)]) -> View {
    view.change(|v| {
        if let Some(status) = &mut v.status {
            status.replication = standbys.iter().map(|(name, state, lsn)| standby(name, state, *lsn)).collect();
        }
    })
}

pub(super) fn become_sync(standbys: &[(&str, &str, u64)]) -> World {
    let standbys = standbys.iter().map(|(n, s, l)| ((*n).to_owned(), (*s).to_owned(), *l)).collect();
    world().change(|w| w.standbys = Some(standbys))
}

#[test]
fn by_priority_the_key_shrinks_first_and_grows_last() {
    let b = |state| ("b", state, 1000);
    let c = |state| ("c", state, 900);
    for (what, view, world, wanted) in [
        ("activation", leading(On), world(), &["key a 0 "][..]),
        (
            "the first standby, confirmed at once",
            streams(key(leading(On), "a", 0, &[]), &[b("async")]),
            become_sync(&[b("sync")]),
            &["list b", "key a 0 b"],
        ),
        (
            "the first standby, behind",
            streams(key(leading(On), "a", 0, &[]), &[("b", "async", 999)]),
            become_sync(&[("b", "sync", 999)]),
            &["list b"],
        ),
        ("all well", listed(streams(key(leading(On), "a", 0, &["b"]), &[b("sync")]), "b"), world(), &[]),
        (
            "another takes its place",
            listed(streams(key(leading(On), "a", 0, &["b"]), &[("c", "async", 1000)]), "b"),
            become_sync(&[("c", "sync", 1000)]),
            &["key a 0 ", "list c", "key a 0 c"],
        ),
        (
            "nobody is left",
            listed(streams(key(leading(On), "a", 0, &["b"]), &[]), "b"),
            world(),
            &["key a 0 ", "list "],
        ),
        (
            "nobody is left, strict",
            listed(streams(key(leading(On), "a", 0, &["b"]), &[]), "b")
                .change(|v| v.global.synchronous_mode_strict = true),
            world(),
            &["key a 0 ", "list *"],
        ),
        (
            "one more",
            listed(streams(key(leading(On), "a", 0, &["b"]), &[b("sync"), c("async")]), "b")
                .change(|v| v.global.synchronous_node_count = 2),
            become_sync(&[b("sync"), ("c", "sync", 1000)]),
            &["list 2 (b,c)", "key a 0 b,c"],
        ),
        (
            "one less",
            listed(streams(key(leading(On), "a", 0, &["b", "c"]), &[b("sync"), c("sync")]), "2 (b,c)"),
            become_sync(&[b("sync"), c("async")]),
            &["key a 0 b", "list b"],
        ),
        (
            "the key names one that the server does not wait for",
            listed(streams(key(leading(On), "a", 0, &["b"]), &[b("async")]), ""),
            become_sync(&[b("sync")]),
            &["key a 0 ", "list b", "key a 0 b"],
        ),
        (
            "somebody else's key",
            listed(streams(key(leading(On), "c", 0, &["b"]), &[b("sync")]), "b"),
            world(),
            &["key a 0 ", "key a 0 b"],
        ),
        (
            "strict, switched on without standbys",
            key(leading(On), "a", 0, &[]).change(|v| v.global.synchronous_mode_strict = true),
            world(),
            &["list *"],
        ),
        ("strict, switched off", listed(key(leading(On), "a", 0, &[]), "*"), world(), &["list "]),
        (
            "from quorum",
            listed(streams(key(leading(On), "a", 1, &["b", "c"]), &[b("quorum"), c("quorum")]), "ANY 1 (b,c)"),
            become_sync(&[b("sync"), c("async")]),
            &["key a 0 ", "list b", "key a 0 b"],
        ),
    ] {
        let trace = logs(view, world, STAYS);
        assert_eq!(steps(&trace), wanted, "{what}: {:#?}", trace.finish.log);
    }
}

#[test]
fn a_standby_that_is_behind_is_looked_at_again_soon() {
    let view = streams(key(leading(On), "a", 0, &[]), &[("b", "async", 999)]);
    let trace = logs(view, become_sync(&[("b", "sync", 999)]), STAYS);
    assert_eq!(trace.finish.wake_in, Some(std::time::Duration::from_millis(500)));
    assert_eq!(trace.finish.memory.sync.confirm_until, Some(crate::ha::testing::view().now + secs(2)));
    // It has caught up: the key, without another change of the list.
    let view = streams(key(leading(On), "a", 0, &[]), &[("b", "sync", 1000)]);
    let view = view.change(|v| {
        v.memory.sync = trace.finish.memory.sync.clone();
        v.status.as_mut().unwrap().synchronous_standby_names = "b".to_owned();
    });
    assert_eq!(steps(&logs(view, world(), STAYS)), ["key a 0 b"]);
}

#[test]
fn a_step_that_was_not_done_ends_all_steps() {
    let view = || listed(streams(key(leading(On), "a", 0, &["b"]), &[("c", "async", 1000)]), "b");
    let failing = |outcome: Outcome| world().change(|w| w.write_sync = Some(outcome));
    for (outcome, unsettled) in [
        (Outcome::Conflict, false),
        (Outcome::Unreachable("no".to_owned()), false),
        (Outcome::Unknown("late".to_owned()), true),
    ] {
        let trace = logs(view(), failing(outcome.clone()), STAYS);
        assert_eq!(steps(&trace), ["key a 0 "], "{outcome:?}");
        assert_eq!(trace.finish.memory.sync.unsettled, unsettled, "{outcome:?}");
    }
    let trace = logs(view(), world().change(|w| w.set_names = Some(Outcome::Unknown("late".to_owned()))), STAYS);
    assert_eq!(steps(&trace), ["key a 0 ", "list c"]);
    assert!(trace.finish.memory.sync.unsettled);
    // A server that still has another list is not waiting for the standby.
    let other =
        Outcome::Status(Box::new(NodeStatus { synchronous_standby_names: "x".to_owned(), ..NodeStatus::default() }));
    let trace = logs(view(), world().change(|w| w.set_names = Some(other.clone())), STAYS);
    assert_eq!(steps(&trace), ["key a 0 ", "list c"]);
    assert!(!trace.finish.memory.sync.unsettled);
}

#[test]
fn what_was_not_answered_is_made_impossible_before_anything_is_decided() {
    let view = || {
        listed(streams(key(leading(On), "a", 0, &["b"]), &[("c", "async", 1000)]), "b")
            .change(|v| v.memory.sync.unsettled = true)
    };
    let trace = logs(view(), become_sync(&[("c", "sync", 1000)]), STAYS);
    assert_eq!(steps(&trace)[..2], ["key a 0 b", "list b"], "both as they were read");
    assert!(!trace.finish.memory.sync.unsettled);
    let trace = logs(view(), world().change(|w| w.write_sync = Some(Outcome::Conflict)), STAYS);
    assert_eq!(steps(&trace), ["key a 0 b"]);
    assert!(trace.finish.memory.sync.unsettled);
}

#[test]
fn quorum_takes_the_steps_of_the_resolver() {
    let (b, c) = (("b", "quorum", 1000), ("c", "quorum", 1000));
    let strict = |v: &mut View| v.global.synchronous_mode_strict = true;
    let for_long = |v: &mut View| v.memory.sync.quorum_since = Some(v.now - secs(60));
    for (what, view, world, wanted) in [
        ("activation", leading(Quorum), world(), &["key a 0 "][..]),
        ("alone, strict", leading(Quorum).change(strict), world(), &["key a 0 ", "list ANY 1 (*)"]),
        ("alone, strict no more", listed(key(leading(Quorum), "a", 0, &[]), "ANY 1 (*)"), world(), &["list "]),
        (
            "the first standby",
            streams(key(leading(Quorum), "a", 0, &[]), &[("b", "async", 1000)]),
            become_sync(&[b]),
            &["list ANY 1 (b)", "key a 0 b"],
        ),
        (
            "the first standby, behind",
            streams(key(leading(Quorum), "a", 0, &[]), &[("b", "async", 999)]),
            become_sync(&[("b", "quorum", 999)]),
            &["list ANY 1 (b)"],
        ),
        (
            "it has confirmed",
            listed(streams(key(leading(Quorum), "a", 0, &[]), &[b]), "ANY 1 (b)"),
            world(),
            &["key a 0 b"],
        ),
        (
            "another one",
            listed(streams(key(leading(Quorum), "a", 0, &["b"]), &[b, ("c", "async", 1000)]), "ANY 1 (b)"),
            become_sync(&[b, c]),
            &["key a 1 b,c", "list ANY 1 (b,c)"],
        ),
        (
            "one is gone, and no other standby has what it confirmed",
            listed(streams(key(leading(Quorum), "a", 1, &["b", "c"]), &[("c", "quorum", 900)]), "ANY 1 (b,c)"),
            become_sync(&[("c", "quorum", 900)]),
            &["list ANY 1 (c)"],
        ),
        (
            "one is gone, and the other has all",
            listed(streams(key(leading(Quorum), "a", 1, &["b", "c"]), &[c]), "ANY 1 (b,c)"),
            become_sync(&[c]),
            &["list ANY 1 (c)", "key a 0 c"],
        ),
        (
            "all are gone, strict",
            listed(streams(key(leading(Quorum), "a", 0, &["b"]), &[]), "ANY 1 (b)").change(strict).change(for_long),
            world(),
            &["key a 0 ", "list ANY 1 (*)"],
        ),
        (
            "from the mode by priority",
            listed(streams(key(leading(Quorum), "a", 0, &["b"]), &[("b", "sync", 1000), ("c", "async", 900)]), "b"),
            become_sync(&[b, c]),
            &["key a 1 b,c", "list ANY 1 (b,c)"],
        ),
    ] {
        let trace = logs(view, world, STAYS);
        assert_eq!(steps(&trace), wanted, "{what}: {:#?}", trace.finish.log);
    }
}

#[test]
fn older_servers_do_what_they_can() {
    let b = |state| streams(key(leading(Quorum), "a", 0, &[]), &[("b", state, 1000), ("c", state, 1000)]);
    let two = |v: &mut View| v.global.synchronous_node_count = 2;
    for (what, version, view, world, wanted) in [
        ("10", 100_000, b("async"), become_sync(&[]), &["list ANY 1 (b,c)"][..]),
        ("9.6 knows no ANY", 90_600, b("async"), become_sync(&[]), &["list 1 (b,c)"]),
        ("9.6 confirms by sync and potential", 90_600, listed(b("potential"), "1 (b,c)"), world(), &["key a 1 b,c"]),
        (
            "9.5 has one at most",
            90_500,
            b("async").change(two),
            become_sync(&[("b", "sync", 1000)]),
            &["list b", "key a 0 b"],
        ),
    ] {
        let version = |v: &mut View| v.server.version = Some(crate::types::PgVersion(version));
        let trace = logs(view.change(version), world, STAYS);
        assert_eq!(steps(&trace), wanted, "{what}: {:#?}", trace.finish.log);
    }
}

#[test]
fn quorum_waits_after_a_promotion() {
    let view = |ago| {
        let view = listed(streams(key(leading(Quorum), "a", 0, &["b"]), &[]), "ANY 1 (b)");
        view.change(|v| v.memory.sync.quorum_since = Some(v.now - secs(ago)))
    };
    assert!(steps(&logs(view(10), world(), STAYS)).is_empty());
    assert_eq!(steps(&logs(view(11), world(), STAYS)), ["key a 0 ", "list "]);
    // The first cycle as primary begins the wait.
    let first = || view(0).change(|v| v.memory.sync.quorum_since = None);
    let trace = logs(first(), world(), STAYS);
    assert!(steps(&trace).is_empty());
    assert_eq!(trace.finish.memory.sync.quorum_since, Some(first().now));
    // A member whose key has expired is not waited for.
    let dead = first().cluster_with(|c| c.members.retain(|m| m.name != "b"));
    assert_eq!(steps(&logs(dead, world(), STAYS)), ["key a 0 ", "list "]);
}

#[test]
fn switched_off_the_key_goes_first() {
    let view = || listed(key(leading(Off), "a", 0, &["b"]), "b");
    let trace = logs(view(), world(), STAYS);
    assert_eq!(steps(&trace), ["delete 9", "list of the user"]);
    assert!(trace.logged("Disabled synchronous replication"));
    let refused = world().change(|w| w.write_sync = Some(Outcome::Conflict));
    assert_eq!(steps(&logs(view(), refused, STAYS)), ["delete 9"]);
    assert_eq!(
        steps(&logs(
            view().change(|v| v.memory.sync.owned = true).cluster_with(|c| c.sync = SyncState::default()),
            world(),
            STAYS
        )),
        ["list of the user"]
    );
    assert!(steps(&logs(leading(Off), world(), STAYS)).is_empty());
}

#[test]
fn a_synchronous_standby_asks_to_be_released_before_it_stops() {
    let standby =
        || key(view().leader("b").member("a", 1000), "b", 0, &["a"]).change(|v| v.global.synchronous_mode = On);
    let nosync = |trace: &Trace| trace.member_key().unwrap().tags.nosync();
    let stopping = |v: &mut View| v.stopping = true;
    let trace = run(&standby().change(stopping), &world());
    assert!(trace.jobs().is_empty() && nosync(&trace), "{:#?}", trace.finish.log);
    assert!(trace.logged("Waiting for primary to release us from synchronous standby"));
    assert_eq!(trace.finish.wake_in, Some(secs(0)));
    let next = |f: fn(&mut View)| {
        let memory = trace.finish.memory.clone();
        run(&standby().change(stopping).change(|v| v.memory = memory).change(f), &world())
    };
    let wakes_leader = |trace: &Trace| trace.finish.commands.iter().any(|it| matches!(it, Command::WakePeer(_)));
    let published = |memory: &crate::ha::Memory| {
        let tagged = standby().member_with("a", |own| own.data.tags = trace.member_key().unwrap().tags.clone());
        run(&tagged.change(stopping).change(|v| v.memory = memory.clone()), &world())
    };
    let second = published(&trace.finish.memory);
    assert!(!wakes_leader(&trace) && wakes_leader(&second) && !wakes_leader(&published(&second.finish.memory)));
    assert_eq!(second.finish.wake_in, Some(secs(2)));
    assert!(next(|v| v.now = v.now + secs(19)).jobs().is_empty());
    assert_eq!(next(|v| v.now = v.now + secs(20)).jobs().len(), 1, "twice loop_wait is enough");
    let released = next(|v| *v = v.clone().cluster_with(|c| c.sync.sync_standby.clear()));
    assert_eq!(released.jobs().len(), 1);
    assert!(nosync(&released), "not chosen again while it stops");

    let trace = run(&standby().request(restart_request()), &world());
    assert!(trace.jobs().is_empty() && nosync(&trace) && trace.response().is_none());
    let memory = trace.finish.memory.clone();
    let view = standby().request(restart_request()).cluster_with(|c| c.sync.sync_standby = vec!["c".into()]);
    let trace = run(&view.change(|v| v.memory = memory), &world());
    assert_eq!(trace.jobs().len(), 1);
    let memory = trace.finish.memory.clone();
    let restart = trace.job().unwrap().clone();
    let trace = run(&standby().change(|v| v.memory = memory).ended(restart, JobResult::Done), &world());
    assert!(!nosync(&trace), "back again");

    for (what, view) in [
        ("no synchronous one", key(standby(), "b", 0, &["c"])),
        ("never synchronous", standby().tagged(serde_json::json!({"nosync": true}))),
        ("off", standby().change(|v| v.global.synchronous_mode = Off)),
        ("the key is an old one", key(standby(), "c", 0, &["a"])),
    ] {
        assert_eq!(run(&view.change(stopping), &world()).jobs().len(), 1, "{what}");
    }
}

#[test]
fn a_standby_has_no_list() {
    let view = key(view().leader("b"), "b", 0, &["a"]).change(|v| v.global.synchronous_mode = On);
    let trace = run(&listed(view.clone(), "b"), &world());
    let empties = |c: &&Command| **c == Command::SetSyncNames(SyncNames::Own(String::new()));
    assert_eq!(trace.finish.commands.iter().filter(empties).count(), 1);
    assert_eq!(trace.finish.memory.sync.tracker, crate::ha::sync::Tracker::default());
    assert_eq!(run(&listed(view, ""), &world()).finish.commands.iter().filter(empties).count(), 0);
}
