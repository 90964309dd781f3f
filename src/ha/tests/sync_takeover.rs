//! Synchronous modes: promotion, the leader race, and requested candidates.

use super::sync::{STAYS, key, leading, listed, steps, streams};
use crate::cluster::*;
use crate::config::settings::SynchronousMode::*;
use crate::ha::testing::*;
use crate::ha::{JobKind, Outcome, View};

const PROMOTED: &str = "promoted self to leader because I had the session lock";
const POSTPONED: &str = "Postponing promotion because synchronous replication state was updated by somebody else";

#[test]
fn before_a_promotion_the_key_and_the_list_are_made_safe() {
    let holder = |mode| {
        view()
            .leader("a")
            .member("b", 1000)
            .member("c", 1000)
            .change(|v| v.global.synchronous_mode = mode)
            .cleared_for_promotion()
    };
    let strict = |v: &mut View| v.global.synchronous_mode_strict = true;
    for (what, view, wanted) in [
        ("by priority", key(holder(On), "b", 0, &["a"]), &["key a 0 ", "list "][..]),
        ("the primary itself", key(holder(On), "a", 0, &["b"]), &["key a 0 b", "list b"]),
        ("strict", key(holder(On), "b", 0, &["a"]).change(strict), &["key a 0 ", "list *"]),
        ("quorum, a voter", key(holder(Quorum), "b", 1, &["a", "c"]), &["key a 1 b,c", "list ANY 1 (b,c)"]),
        ("quorum, the primary itself", key(holder(Quorum), "a", 0, &["c"]), &["key a 0 c", "list ANY 1 (c)"]),
        ("quorum, every vote would be needed", key(holder(Quorum), "b", 0, &[]), &["key a 0 ", "list "]),
        ("quorum 0 of two", key(holder(Quorum), "b", 0, &["a", "c"]), &["key a 0 b,c", "list ANY 2 (b,c)"]),
        ("quorum, from outside", key(holder(Quorum), "b", 1, &["c", "d"]), &["key a 2 b,c,d", "list ANY 1 (b,c,d)"]),
        ("quorum, not active yet", holder(Quorum), &["list "]),
        ("quorum, not active yet, strict", holder(Quorum).change(strict), &["list ANY 1 (*)"]),
        ("off", key(holder(Off), "b", 0, &["a"]), &["delete 9", "list of the user"]),
    ] {
        let trace = does(view, world(), PROMOTED, Some(JobKind::Promote));
        assert_eq!(steps(&trace), wanted, "{what}");
    }
    let failing = |outcome| world().change(|w| w.write_sync = Some(outcome));
    for mode in [On, Quorum] {
        let view = || key(holder(mode), "b", 0, &["a"]);
        logs(view(), failing(Outcome::Conflict), POSTPONED);
        logs(view(), failing(Outcome::Unknown("late".to_owned())), POSTPONED);
        // The member is promoted even if the file cannot be written: it holds the lock, so no other member could be.
        for outcome in [Outcome::Unknown("late".to_owned()), Outcome::Failed("No space left on device".to_owned())] {
            let mute = world().change(|w| w.set_names = Some(outcome));
            let trace = does(view(), mute, PROMOTED, Some(JobKind::Promote));
            assert!(steps(&trace).iter().rfind(|step| step.starts_with("key")).is_some_and(|step| step == "key a 0 "));
            assert!(trace.finish.memory.sync.unsettled);
        }
    }
    // While commits wait for no standby, no other member may take over.
    let other =
        Outcome::Status(Box::new(NodeStatus { synchronous_standby_names: "x".to_owned(), ..NodeStatus::default() }));
    let stubborn = || world().change(|w| w.set_names = Some(other.clone()));
    does(key(holder(On), "b", 0, &["a"]), stubborn(), PROMOTED, Some(JobKind::Promote));
    let trace = does(key(holder(Quorum), "b", 0, &["a"]), stubborn(), PROMOTED, Some(JobKind::Promote));
    assert_eq!(steps(&trace), ["key a 0 b", "list ANY 1 (b)", "key a 0 "]);
}

/// The checkpointer, which makes the list take effect, is busy with the checkpoint after a promotion.
#[test]
fn nobody_is_synchronous_before_commits_wait() {
    for (mode, names, state) in [(On, "b", "sync"), (Quorum, "ANY 1 (b)", "quorum")] {
        let view = |standbys: &[&str]| {
            let view = streams(key(leading(mode), "a", 0, standbys), &[("b", state, 1000)]);
            listed(view, names).change(|v| v.status.as_mut().unwrap().waits_for_nobody_yet = true)
        };
        let trace = logs(view(&[]), world(), STAYS);
        assert!(steps(&trace).is_empty() && trace.finish.wake_in == Some(secs(1)), "{:#?}", trace.finish.log);
        // It does not poll every second for the entire checkpoint.
        let later = view(&[]).change(|v| v.memory.sync.confirm_until = Some(v.now));
        assert_ne!(logs(later, world(), STAYS).finish.wake_in, Some(secs(1)));
        // An earlier agent process verified that commits wait.
        assert!(steps(&logs(view(&["b"]), world(), STAYS)).is_empty());
        let owned = |v: &mut View| v.memory.sync.owned = true;
        assert_eq!(steps(&logs(view(&["b"]).change(owned), world(), STAYS)), ["key a 0 "]);
        // Commits may already be waiting, with no standby left to confirm them.
        assert_eq!(steps(&logs(streams(view(&[]), &[]), world(), STAYS)), ["list "]);
        let strict = |v: &mut View| v.global.synchronous_mode_strict = true;
        assert!(steps(&logs(streams(view(&[]), &[]).change(strict), world(), STAYS)).is_empty());
        // Seen by the step that sets the list.
        let busy = NodeStatus {
            synchronous_standby_names: names.to_owned(),
            waits_for_nobody_yet: true,
            ..NodeStatus::default()
        };
        let busy = world().change(|w| w.set_names = Some(Outcome::Status(Box::new(busy))));
        let first = streams(key(leading(mode), "a", 0, &[]), &[("b", "async", 1000)]);
        let trace = logs(first, busy, STAYS);
        assert_eq!(steps(&trace), [format!("list {names}")]);
        assert!(trace.logged("Commits do not wait for standbys yet: PostgreSQL's checkpointer is busy"));
    }
}

const WON: &str = "promoted self to leader by acquiring session lock";
const NOT_FIRST: &str = "following a different leader because i am not the healthiest node";

#[test]
fn the_race_is_for_members_of_the_key() {
    let racer = |mode| view().member("b", 1000).member("c", 1000).change(|v| v.global.synchronous_mode = mode);
    let peers = |b: u64, c: u64| world().peer(peer("b", b)).peer(peer("c", c));
    for (what, view, world, wins) in [
        ("a synchronous standby", key(racer(On), "b", 0, &["a"]), peers(0, 0), true),
        ("not one", key(racer(On), "b", 0, &["c"]), peers(0, 0), false),
        ("the former leader", key(racer(On), "a", 0, &["b"]), peers(900, 0), true),
        ("others do not count", key(racer(On), "b", 0, &["a"]), peers(0, 2000), true),
        ("the former leader is ahead, and alive", key(racer(On), "b", 0, &["a"]), peers(2000, 0), true),
        ("another synchronous one is ahead", key(racer(On), "b", 0, &["a", "c"]), peers(0, 2000), false),
        ("not active yet", racer(On), peers(0, 0), true),
        ("a vote", key(racer(Quorum), "b", 1, &["a", "c"]), peers(0, 900), true),
        ("of one without a server", key(racer(Quorum), "b", 1, &["a", "c"]), peers(0, 0), false),
        ("none needed", key(racer(Quorum), "b", 0, &["a", "c"]), world(), true),
        ("from outside", key(racer(Quorum), "b", 1, &["c", "d"]), peers(900, 900), true),
        ("from outside with one vote", key(racer(Quorum), "b", 1, &["c", "d"]), peers(0, 900), false),
        ("the former leader alone", key(racer(Quorum), "a", 1, &["b", "c"]), world(), true),
        ("no voters", key(racer(Quorum), "b", 0, &[]), peers(0, 900), false),
        ("by priority now, but the key wants a vote", key(racer(On), "b", 1, &["a", "c"]), peers(0, 900), true),
        ("the same without one", key(racer(On), "b", 1, &["a", "c"]), peers(0, 0), false),
    ] {
        let trace = run(&view.cannot_catch_up(), &world);
        assert_eq!(trace.sentence(), if wins { WON } else { NOT_FIRST }, "{what}: {:#?}", trace.finish.log);
    }
}

/// After a start, a standby reports only its replay position.
#[test]
fn a_voter_that_replays_its_own_log_still_may_have_more_than_it_reports() {
    let racer = view().member("b", 1000).member("c", 1000).change(|v| v.global.synchronous_mode = Quorum);
    let racer = key(racer, "b", 1, &["a", "c"]);
    for (replays_own_wal, wins) in [(false, true), (true, false)] {
        let voter = PeerStatus { replays_own_wal, ..peer("c", 900) };
        let trace = run(&racer, &world().peer(voter));
        assert_eq!(trace.sentence(), if wins { WON } else { NOT_FIRST }, "{:#?}", trace.finish.log);
    }
}

#[test]
fn a_voter_that_never_leads_has_its_vote_and_no_veto() {
    let nofailover = || tags(serde_json::json!({"nofailover": true}));
    let racer = || {
        let view = view().member("b", 1000).member_with("c", |m| m.data.tags = nofailover());
        key(view.change(|v| v.global.synchronous_mode = Quorum), "b", 1, &["a", "c"])
    };
    let voter = |lsn: u64| PeerStatus { tags: nofailover(), ..peer("c", lsn) };
    let primary = PeerStatus { in_recovery: Some(false), ..voter(0) };
    let old = PeerStatus { timeline: Some(crate::types::Timeline(1)), ..voter(900) };
    let moved_on =
        || racer().history(&[(1, 10)]).change(|v| v.memory.last_timeline.known = Some(crate::types::Timeline(2)));
    for (what, view, voter, wins) in [
        ("not ahead", racer(), voter(1000), true),
        ("unfit for its watchdog", racer(), PeerStatus { watchdog_failed: true, ..voter(1000) }, true),
        ("ahead: it has what I miss", racer(), voter(1001), false),
        ("no server", racer(), voter(0), false),
        ("not reachable", racer(), PeerStatus { reachable: false, ..voter(1000) }, false),
        ("a primary", racer(), primary, false),
        ("on a timeline that was left", moved_on(), old, false),
    ] {
        let trace = run(&view.cannot_catch_up(), &world().peer(voter));
        assert_eq!(trace.sentence(), if wins { WON } else { NOT_FIRST }, "{what}: {:#?}", trace.finish.log);
    }
    // it blocks no member when its vote is not needed
    let enough = key(racer(), "b", 0, &["a", "c"]).cannot_catch_up();
    assert_eq!(run(&enough, &world().peer(voter(2000))).sentence(), WON);
}

#[test]
fn a_switchover_is_for_members_of_the_key_and_a_failover_for_all() {
    let both = || world().peer(peer("b", 1000)).peer(peer("c", 1000));
    let leader = |mode| key(leading(mode), "a", 1, &["b", "c"]);
    let demotes = |view: View, world: World| run(&view, &world).sentence() != STAYS;
    let only_b = |mode| key(leading(mode), "a", 0, &["b"]);
    for (what, view, world, wanted) in [
        ("switchover to b", only_b(On).failover(Some("a"), Some("b")), both(), true),
        ("switchover to c", only_b(On).failover(Some("a"), Some("c")), both(), false),
        ("failover to c", only_b(On).failover(None, Some("c")), both(), true),
        ("switchover to anybody", only_b(On).failover(Some("a"), None), world().peer(peer("c", 1000)), false),
        ("quorum reached", leader(Quorum).failover(Some("a"), None), both(), true),
        ("quorum not reached", leader(Quorum).failover(Some("a"), None), world().peer(peer("c", 1000)), false),
        ("but named", leader(Quorum).failover(Some("a"), Some("c")), world().peer(peer("c", 1000)), true),
    ] {
        assert_eq!(demotes(view, world), wanted, "{what}");
    }
    let trace = run(&only_b(On).failover(Some("a"), Some("c")), &both());
    assert!(trace.logged("Switchover candidate=c does not match with sync_standbys=b"), "{:#?}", trace.finish.log);

    // There is no leader any more.
    let racer = |mode| view().member("b", 1000).member("c", 1000).change(|v| v.global.synchronous_mode = mode);
    for (what, view, wins) in [
        ("not in the key", key(racer(On), "b", 0, &["c"]).failover(Some("b"), None), false),
        ("in the key", key(racer(On), "b", 0, &["a"]).failover(Some("b"), None), true),
        ("chosen, a failover", key(racer(On), "b", 0, &["c"]).failover(None, Some("a")), true),
        ("the chosen one is dead, not in the key", key(racer(On), "b", 0, &["x"]).failover(None, Some("c")), false),
    ] {
        assert_eq!(run(&view, &world()).sentence() == WON, wins, "{what}");
    }
}

#[test]
fn with_a_quorum_a_requested_candidate_that_may_lack_commits_does_not_take_over() {
    let chosen = |leader: &str| {
        let view = view().member("b", 1000).member("c", 1000).failover(Some(leader), Some("a"));
        key(view.change(|v| v.global.synchronous_mode = Quorum), "b", 1, &["a", "c"])
    };
    let old = |candidate| {
        let view = view().member("c", 1000).failover(Some("a"), candidate);
        key(view.change(|v| v.global.synchronous_mode = Quorum), "a", 1, &["b", "c"])
    };
    let b_and_c = |b: u64, c: u64| world().peer(peer("b", b)).peer(peer("c", c));
    for (what, view, world, wins) in [
        ("chosen, a vote", chosen("b"), b_and_c(1000, 2000), true),
        ("chosen, all others are ahead", chosen("b"), b_and_c(2000, 2000), false),
        ("chosen, nobody is there", chosen("b"), world(), false),
        ("the old leader, alone", old(None), world(), true),
        ("the old leader, another is not ahead", old(Some("b")), world().peer(peer("c", 900)), true),
        ("the old leader, the chosen one has led since", old(Some("b")), world().peer(peer("c", 2000)), false),
    ] {
        let trace = run(&view.cannot_catch_up(), &world);
        assert_eq!(trace.sentence() == WON, wins, "{what}: {:#?}", trace.finish.log);
    }
    // A manual failover promotes the named member whatever it lacks. In priority mode only the key decides.
    assert_eq!(run(&chosen("b").failover(None, Some("a")), &b_and_c(2000, 2000)).sentence(), WON);
    let by_priority = key(chosen("b").change(|v| v.global.synchronous_mode = On), "b", 0, &["a", "c"]);
    assert_eq!(run(&by_priority.cannot_catch_up(), &b_and_c(2000, 2000)).sentence(), WON);
    // A request that cannot be met keeps no other member from leading.
    let other = view().member("b", 1000).member("c", 1000).failover(Some("b"), Some("c"));
    let other = key(other.change(|v| v.global.synchronous_mode = Quorum), "b", 1, &["a", "c"]);
    assert_eq!(run(&other, &world().peer(peer("c", 900))).sentence(), WON);
}

#[test]
fn a_member_on_a_newer_timeline_is_ahead_wherever_it_is() {
    let racer = |mode| {
        let view = view().member("b", 1000).member("c", 1000).change(|v| v.global.synchronous_mode = mode);
        key(view, "b", 1, &["a", "c"]).change(|v| v.memory.last_timeline.known = Some(crate::types::Timeline(1)))
    };
    let promoted = |timeline| {
        let c = PeerStatus { timeline: Some(crate::types::Timeline(timeline)), ..peer("c", 900) };
        world().peer(c)
    };
    for mode in [On, Quorum] {
        assert_eq!(run(&racer(mode), &promoted(1)).sentence(), WON, "{mode:?}");
        assert_eq!(run(&racer(mode), &promoted(2)).sentence(), NOT_FIRST, "{mode:?}");
    }
}
