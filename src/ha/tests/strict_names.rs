//! A strict synchronous mode that keeps its names (`synchronous_mode_strict_placeholder`).

use super::sync::{become_sync, key, leading, listed, steps, streams};
use crate::cluster::{NodeStatus, PeerStatus, SyncNames};
use crate::config::settings::STRICT_PLACEHOLDER_NAME as NOBODY;
use crate::config::settings::SynchronousMode::{Off, On, Quorum};
use crate::ha::testing::*;
use crate::ha::{Command, JobKind, Outcome, View};
use crate::types::{Lsn, Timeline};

const STAYS: &str = "no action. I am (a), the leader with the lock";
const HELD: &str = "No active replication connections from Patroni members and synchronous_mode_strict is requested. ";

fn strict(view: View) -> View {
    view.change(|v| {
        v.global.synchronous_mode_strict = true;
        v.global.strict_placeholder = true;
    })
}

#[test]
fn without_standbys_key_and_list_stay_as_they_are() {
    let nobody = NOBODY.to_owned();
    let any_nobody = format!("ANY 1 ({NOBODY})");
    for (what, view, wanted) in [
        ("activation", leading(On), vec!["key a 0 ".to_owned(), format!("list {nobody}")]),
        ("switched on", key(leading(On), "a", 0, &[]), vec![format!("list {nobody}")]),
        ("from the other filler", listed(key(leading(On), "a", 0, &[]), "*"), vec![format!("list {nobody}")]),
        ("it is so already", listed(key(leading(On), "a", 0, &[]), NOBODY), vec![]),
        ("one is gone", listed(key(leading(On), "a", 0, &["b"]), "b"), vec![]),
        ("two are gone", listed(key(leading(On), "a", 0, &["b", "c"]), "2 (b,c)"), vec![]),
        ("gone, and the list says otherwise", listed(key(leading(On), "a", 0, &["b"]), ""), vec!["list b".to_owned()]),
        ("quorum, alone", key(leading(Quorum), "a", 0, &[]), vec![format!("list {any_nobody}")]),
        ("quorum, so already", listed(key(leading(Quorum), "a", 0, &[]), &any_nobody), vec![]),
        ("quorum, one is gone", listed(key(leading(Quorum), "a", 0, &["b"]), "ANY 1 (b)"), vec![]),
        ("quorum, two are gone", listed(key(leading(Quorum), "a", 1, &["b", "c"]), "ANY 1 (b,c)"), vec![]),
        (
            "quorum, more than one must confirm",
            listed(key(leading(Quorum), "a", 0, &["b", "c"]), "ANY 1 (b,c)"),
            vec!["list ANY 2 (b,c)".to_owned()],
        ),
    ] {
        let trace = logs(strict(streams(view, &[])), world(), STAYS);
        assert_eq!(steps(&trace), wanted, "{what}");
        assert!(trace.logged(HELD), "{what}: {:?}", trace.finish.log);
        assert!(trace.finish.memory.sync.holding);
    }
}

#[test]
fn a_voter_stays_in_the_key_until_another_has_its_commits() {
    for (lsn, wanted) in [(900, &["list ANY 1 (c)"][..]), (1000, &["list ANY 1 (c)", "key a 0 c"])] {
        let c = ("c", "quorum", lsn);
        let view = listed(streams(key(leading(Quorum), "a", 1, &["b", "c"]), &[c]), "ANY 1 (b,c)");
        // Python Patroni cannot use a key that requires as many votes as it has voters.
        for view in [strict(view.clone()), view] {
            assert_eq!(steps(&run(&view, &become_sync(&[c]))), wanted);
        }
    }
}

#[test]
fn the_failsafe_key_keeps_a_standby_while_commits_wait_for_it() {
    let map = ["a", "b", "c"].map(|name| (name.to_owned(), format!("http://{name}:8008/patroni")));
    let leader = |rows: &[(&str, &str, u64)]| {
        let view = listed(streams(key(leading(Quorum), "a", 0, &["b"]), rows), "ANY 1 (b,c)");
        view.change(|v| v.global.failsafe_mode = true).cluster_with(|c| {
            c.members.retain(|member| member.name == "a" || rows.iter().any(|row| member.name == row.0));
            c.failsafe = Some(map.clone().into());
        })
    };
    for (view, expected) in [
        (strict(leader(&[])), &["a", "b"][..]),
        (leader(&[]), &["a"]),
        (strict(leader(&[("c", "quorum", 1000)])), &["a", "c"]),
    ] {
        let commands = run(&view, &world()).finish.commands;
        let key = commands.iter().find_map(|it| if let Command::WriteFailsafe(key) = it { Some(key) } else { None });
        assert_eq!(Vec::from_iter(key.unwrap().keys()), expected);
    }
}

#[test]
fn it_is_reported_once_and_again_after_a_standby_was_there() {
    let view = || strict(streams(listed(key(leading(On), "a", 0, &["b"]), "b"), &[]));
    let trace = logs(view(), world(), STAYS);
    assert!(trace.logged("Continue using old value of synchronous_standby_names=\"b\". Commits will be delayed."));
    let again = logs(view().change(|v| v.memory.sync.holding = true), world(), STAYS);
    assert!(!again.logged(HELD) && again.finish.memory.sync.holding);
    let back = streams(view().change(|v| v.memory.sync.holding = true), &[("b", "sync", 1000)]);
    let trace = logs(back, world(), STAYS);
    assert!(!trace.finish.memory.sync.holding && steps(&trace).is_empty());
    let alone = logs(strict(streams(key(leading(On), "a", 0, &[]), &[])), world(), STAYS);
    assert!(!alone.logged("Continue using"));
}

#[test]
fn a_standby_that_comes_takes_the_place_of_those_that_are_gone() {
    let view = listed(key(leading(On), "a", 0, &["b"]), "b");
    let trace = logs(strict(streams(view, &[("c", "async", 1000)])), become_sync(&[("c", "sync", 1000)]), STAYS);
    assert_eq!(steps(&trace), ["key a 0 ", "list c", "key a 0 c"]);
    let first = strict(streams(listed(key(leading(On), "a", 0, &[]), NOBODY), &[("b", "async", 1000)]));
    assert_eq!(steps(&logs(first, become_sync(&[("b", "sync", 1000)]), STAYS)), ["list b", "key a 0 b"]);
    let quorum = strict(streams(
        listed(key(leading(Quorum), "a", 0, &[]), &format!("ANY 1 ({NOBODY})")),
        &[("b", "async", 1000)],
    ));
    assert_eq!(steps(&logs(quorum, become_sync(&[("b", "quorum", 1000)]), STAYS)), ["list ANY 1 (b)", "key a 0 b"]);
}

#[test]
fn switched_off_the_default_filler_comes_back() {
    let standard = |view: View| streams(view, &[]).change(|v| v.global.synchronous_mode_strict = true);
    let alone = listed(key(leading(On), "a", 0, &[]), NOBODY);
    assert_eq!(steps(&logs(standard(alone.clone()), world(), STAYS)), ["list *"]);
    assert_eq!(steps(&logs(streams(alone, &[]), world(), STAYS)), ["list "]);
    let alone = listed(key(leading(Quorum), "a", 0, &[]), &format!("ANY 1 ({NOBODY})"));
    assert_eq!(steps(&logs(standard(alone.clone()), world(), STAYS)), ["list ANY 1 (*)"]);
    assert_eq!(steps(&logs(streams(alone, &[]), world(), STAYS)), ["list "]);
}

const PROMOTED: &str = "promoted self to leader because I had the session lock";

#[test]
fn a_promotion_keeps_those_that_have_everything() {
    let holder =
        |mode| view().leader("a").member("b", 1000).member("c", 1000).change(|v| v.global.synchronous_mode = mode);
    for (what, view, wanted) in [
        ("of two", key(holder(On), "b", 0, &["a"]), vec!["key a 0 b".to_owned(), "list b".to_owned()]),
        ("of three", key(holder(On), "b", 0, &["a", "c"]), vec!["key a 0 b,c".to_owned(), "list 2 (b,c)".to_owned()]),
        ("not active yet", holder(On), vec!["key a 0 ".to_owned(), format!("list {NOBODY}")]),
        ("quorum, not active yet", holder(Quorum), vec![format!("list ANY 1 ({NOBODY})")]),
        (
            "quorum",
            key(holder(Quorum), "b", 1, &["a", "c"]),
            vec!["key a 1 b,c".to_owned(), "list ANY 1 (b,c)".to_owned()],
        ),
    ] {
        let trace = does(strict(view).cleared_for_promotion(), world(), PROMOTED, Some(JobKind::Promote));
        assert_eq!(steps(&trace), wanted, "{what}");
    }
    // Other members could take over at once, so the key excludes them while the list is not in effect.
    let other =
        Outcome::Status(Box::new(NodeStatus { synchronous_standby_names: "x".to_owned(), ..NodeStatus::default() }));
    let stubborn = || world().change(|w| w.set_names = Some(other.clone()));
    let unreachable = world().change(|w| w.set_names = Some(Outcome::Unknown("late".to_owned())));
    for world in [stubborn(), unreachable] {
        let trace = does(strict(key(holder(On), "b", 0, &["a"])), world, PROMOTED, Some(JobKind::Promote));
        assert_eq!(steps(&trace), ["key a 0 b", "list b", "key a 0 "]);
    }
    does(strict(holder(On)), stubborn(), PROMOTED, Some(JobKind::Promote));
    // A server that can wait for one standby only waits for the former leader.
    let old = strict(key(holder(On), "c", 0, &["a", "b"]))
        .change(|v| v.server.version = Some(crate::types::PgVersion(90_500)));
    assert_eq!(steps(&does(old, world(), PROMOTED, Some(JobKind::Promote))), ["key a 0 c", "list c"]);
}

#[test]
fn a_quorum_keeps_standbys_that_have_not_reconnected_after_a_promotion() {
    let view = |ago: u64| {
        let view = strict(listed(streams(key(leading(Quorum), "a", 0, &["b"]), &[]), "ANY 1 (b)"));
        view.change(|v| v.memory.sync.quorum_since = Some(v.now - secs(ago)))
    };
    for ago in [1, 10, 11, 1000] {
        let trace = logs(view(ago), world(), STAYS);
        assert!(steps(&trace).is_empty() && trace.logged(HELD));
    }
    // The key still names the former leader.
    let view = strict(listed(streams(key(leading(Quorum), "b", 0, &["a"]), &[]), "ANY 1 (b)"));
    let trace = logs(view, world(), STAYS);
    assert_eq!(steps(&trace), ["key a 0 b"]);
}

#[test]
fn the_remedy_is_logged_once_when_commits_have_waited_for_a_ttl() {
    let alone = strict(listed(streams(key(leading(Quorum), "a", 0, &["b"]), &[]), "ANY 1 (b)"));
    let mut view = alone.clone();
    for (seconds, is_logged) in [(0, false), (29, false), (30, true), (60, false)] {
        view.now = alone.now + secs(seconds);
        let trace = run(&view, &world());
        assert_eq!(trace.logged("synchronous_mode_strict=false"), is_logged, "{seconds}");
        view.memory.sync = trace.finish.memory.sync;
    }
}

/// `a` follows `b`.
fn standby() -> View {
    view().leader("b").member("b", 9000).change(|v| v.global.synchronous_mode = Quorum)
}

#[test]
fn a_standby_keeps_the_placeholder_while_the_mode_is_on() {
    let off = standby().change(|v| v.global.synchronous_mode = Off);
    for (what, view, expected) in [
        ("on", strict(standby()), Some(SyncNames::Own(NOBODY.to_owned()))),
        ("it has it", strict(listed(standby(), NOBODY)), None),
        ("not strict", listed(standby(), NOBODY), Some(SyncNames::Own(String::new()))),
        ("no synchronous mode", listed(off, NOBODY), Some(SyncNames::Users)),
        ("no DCS", listed(standby(), NOBODY).without_dcs(), None),
    ] {
        let commands = run(&view, &world()).finish.commands;
        let list =
            commands.into_iter().find_map(|it| if let Command::SetSyncNames(list) = it { Some(list) } else { None });
        assert_eq!(list, expected, "{what}");
    }
}

#[test]
fn queries_that_block_replay_are_ended_only_while_commits_wait_for_that_standby() {
    let behind = |view: View| view.change(|v| v.status.as_mut().unwrap().receive_lsn = Some(Lsn(5000)));
    let detached = |view: View| view.change(|v| v.status.as_mut().unwrap().receiver = None);
    let blocked = || detached(behind(strict(standby())));
    let beside = |timeline| {
        blocked().member("c", 9000).member_with("b", |m| m.data.timeline = Some(Timeline(2))).member_with("c", |m| {
            (m.data.replication_state, m.data.timeline) = (Some("streaming".to_owned()), Some(Timeline(timeline)));
        })
    };
    for (what, view, replayed, expected) in [
        ("blocked", blocked(), 0, true),
        ("replay advances", blocked(), 1, false),
        ("it streams", behind(strict(standby())), 0, false),
        ("not strict", detached(behind(standby())), 0, false),
        ("nosync", blocked().tagged(serde_json::json!({"nosync": true})), 0, false),
        ("delayed", blocked().change(|v| v.me.is_delayed = true), 0, false),
        ("in pause", blocked().paused(), 0, false),
        ("another standby confirms", beside(2), 0, false),
        ("the other one may be about to connect", beside(1), 0, false),
    ] {
        let first = run(&view, &world()).finish;
        assert!(!first.commands.contains(&Command::EndRecoveryConflicts), "{what}");
        let later = view.change(|v| {
            (v.memory.sync, v.now) = (first.memory.sync, v.now + secs(1));
            v.status.as_mut().unwrap().replay_lsn.as_mut().unwrap().0 += replayed;
        });
        assert_eq!(run(&later, &world()).finish.commands.contains(&Command::EndRecoveryConflicts), expected, "{what}");
    }
    for has_sync_standby in [false, true] {
        let world = world().peer(PeerStatus { has_sync_standby, ..peer("b", 9000) });
        let first = run(&beside(1), &world).finish;
        let later = beside(1).change(|v| (v.memory.sync, v.now) = (first.memory.sync, v.now + secs(5)));
        assert_ne!(run(&later, &world).finish.commands.contains(&Command::EndRecoveryConflicts), has_sync_standby);
    }
}
