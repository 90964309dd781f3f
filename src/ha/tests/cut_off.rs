//! An asynchronous primary without the DCS: each acknowledged commit must also be on a standby.

use super::sync::streams;
use crate::cluster::SyncNames;
use crate::config::settings::SynchronousMode;
use crate::ha::testing::*;
use crate::ha::{Command, View};
use std::sync::Arc;

const ANY: &str = "*";

/// Leader `a` with a valid lease and an unreachable DCS. `b` streams from it.
fn cut_off() -> View {
    let led = view().primary().member("b", 1000).leader("a");
    let cluster = led.cluster.as_ref().ok().map(Arc::clone);
    streams(led, &[("b", "streaming", 1000)]).without_dcs().lease(25).change(|v| v.memory.last_led = cluster)
}

#[track_caller]
fn lists(view: &View) -> Vec<SyncNames> {
    let set = |command: &Command| match command {
        Command::SetSyncNames(names) => Some(names.clone()),
        _ => None,
    };
    run(view, &world()).finish.commands.iter().filter_map(set).collect()
}

#[test]
fn commits_wait_for_any_standby_while_the_store_is_unreachable() {
    assert_eq!(lists(&cut_off()), [SyncNames::Own(ANY.to_owned())]);
    let with_list =
        |text: &str| cut_off().change(|v| v.status.as_mut().unwrap().synchronous_standby_names = text.to_owned());
    for (what, view) in [
        ("they wait already", with_list(ANY)),
        ("for the user's standbys", with_list("b")),
        (
            "a synchronous mode has rules of its own",
            cut_off().change(|v| v.global.synchronous_mode = SynchronousMode::On),
        ),
        ("in pause the operator decides", cut_off().paused()),
        ("nobody streams", cut_off().change(|v| v.status.as_mut().unwrap().replication.clear())),
        ("only a non-member streams", streams(cut_off(), &[("backup", "streaming", 1000)])),
        (
            "only a foreign standby with a member's name streams",
            cut_off().change(|v| v.status.as_mut().unwrap().replication[0].slot_name = None),
        ),
        ("there never was another member", cut_off().change(|v| v.memory.last_led = None)),
    ] {
        assert_eq!(lists(&view), [], "{what}");
    }
}

#[test]
fn the_list_is_given_back_when_the_store_responds() {
    let held = |v: &mut View| {
        v.memory.sync.owned = true;
        v.status.as_mut().unwrap().synchronous_standby_names = ANY.to_owned();
    };
    let leads = view().primary().member("b", 1000).leader("a").change(held);
    let follows = view().leader("b").change(held);
    for view in [leads, follows] {
        let trace = run(&view, &world());
        assert!(
            trace.all().any(|command| *command == Command::SetSyncNames(SyncNames::Users)),
            "{:?}",
            trace.finish.rule
        );
        assert!(!trace.finish.memory.sync.owned);
    }
    // An earlier agent process left the list. What remains after the reset is the user's.
    for (list, given_back, asked) in [(ANY, false, true), (ANY, true, false), ("ANY 1 (b)", false, true)] {
        let view = view().primary().member("b", 1000).leader("a");
        let view = view.change(|v| v.status.as_mut().unwrap().synchronous_standby_names = list.to_owned());
        let view = view.change(|v| (v.memory.sync.owned, v.memory.sync.given_back) = (false, given_back));
        let trace = run(&view, &world());
        assert_eq!(trace.all().any(|command| *command == Command::SetSyncNames(SyncNames::Users)), asked);
    }
}
