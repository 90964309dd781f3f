//! Servers that respond but make no progress: a standby's stream, the primary's WAL, a promotion.

use super::sync::{STAYS, key, leading, listed, streams};
use crate::cluster::*;
use crate::config::settings::SynchronousMode::{On, Quorum};
use crate::ha::memory::WalStall;
use crate::ha::testing::*;
use crate::ha::{Command, Decision, FlushState, Job, JobKind, JobPhase, StatusError, View};
use crate::types::{Lsn, UnchangedLsn};

fn successor() -> World {
    world().peer(peer("b", 1000))
}

#[test]
fn a_stalled_synchronous_standby_is_replaced_only_by_one_that_is_ahead() {
    for (case, stalled, other, expected) in [
        ("it only lags", vec![], 1000, None),
        ("the other is ahead", vec![1], 1000, Some("c")),
        ("the other is behind", vec![1], 800, None),
        ("both are stalled", vec![1, 2], 1000, None),
    ] {
        let rows = [("b", "sync", 900), ("c", "async", other)];
        let view = listed(streams(key(leading(On), "a", 0, &["b"]), &rows), "b").change(|v| {
            let status = v.status.as_mut().unwrap();
            status.replication.iter_mut().zip(1..).for_each(|(row, pid)| row.pid = pid);
            status.stalled_senders = stalled;
        });
        let trace = logs(view, world(), STAYS);
        let list = trace.all().find_map(|command| match command {
            Command::SetSyncNames(SyncNames::Own(list)) => Some(list.as_str()),
            _ => None,
        });
        assert_eq!(list, expected, "{case}");
    }
}

/// A primary whose flush position was `lsn` `seconds` ago, and whose processes have waited for `waiting` seconds.
fn unflushed(wal_flush: WalFlush, lsn: u64, seconds: u64, waiting: Option<u64>) -> View {
    view().primary().member("b", 1000).leader("a").change(|v| {
        v.status.as_mut().unwrap().wal_flush = wal_flush;
        let (since, waiting_since) = (v.now - secs(seconds), waiting.map(|seconds| v.now - secs(seconds)));
        v.memory.health.wal_stall = Some(WalStall {
            flush: UnchangedLsn { lsn: Lsn(lsn), since },
            waiting_since,
            forced: false,
            is_overdue: false,
            successor_since: Some(v.now - secs(3)),
        });
    })
}

#[test]
fn a_primary_that_flushes_no_wal_steps_down_within_ttl() {
    let stalled = || unflushed(WalFlush::Awaited, 1000, 20, Some(20));
    let trace = does(stalled(), successor(), "demoting self because PostgreSQL flushes no WAL", Some(JobKind::Stop));
    let Some(Job::Stop { mode, timeout, .. }) = trace.job() else { panic!("{trace:?}") };
    assert!(*mode == StopMode::Immediate && timeout.unwrap() < secs(1), "{mode:?} {timeout:?}");

    let wrote = |age: &str| {
        let body = format!(r#"{{"xlog":{{"replayed_location":1000}},"timeline":1,"disk_write_age":{age}}}"#);
        world().peer(PeerStatus::parse("b", body.as_bytes(), view().wall).unwrap())
    };
    let with_timeout = |seconds| stalled().change(|v| v.global.primary_stall_timeout = Some(secs(seconds)));
    let resumed = stalled().change(|v| v.memory.health.wal_stall.as_mut().unwrap().successor_since = None);
    assert_eq!(run(&with_timeout(20), &wrote("1.5")).finish.rule, Decision::DemotedWalStalled);

    for (case, view, world, rule) in [
        ("the standby's write is pending", stalled(), wrote("null"), Decision::WalStalled),
        ("it wrote before the stall", stalled(), wrote("21"), Decision::WalStalled),
        ("the storage has just resumed", resumed, wrote("1"), Decision::WalStalled),
        ("disabled", with_timeout(0), successor(), Decision::WalStalled),
        ("a longer timeout", with_timeout(21), successor(), Decision::Leader),
        ("no successor", stalled(), world(), Decision::WalStalled),
        ("maintenance mode", stalled().paused(), successor(), Decision::WalStalled),
        ("too early", unflushed(WalFlush::Awaited, 1000, 19, Some(19)), successor(), Decision::Leader),
        ("slow but moving", unflushed(WalFlush::Awaited, 999, 60, Some(60)), successor(), Decision::Leader),
        ("flushed", unflushed(WalFlush::Done, 1000, 60, Some(60)), successor(), Decision::Leader),
        ("no commit waits", unflushed(WalFlush::Pending, 1000, 60, Some(60)), successor(), Decision::Leader),
        ("the first flush in a long time", unflushed(WalFlush::Awaited, 1000, 60, None), successor(), Decision::Leader),
    ] {
        let trace = run(&view, &world);
        assert_eq!((&trace.finish.rule, trace.job()), (&rule, None), "{case}");
    }
}

#[test]
fn a_preferred_standby_on_the_stalled_storage_does_not_prevent_the_failover() {
    let wrote = |name, lsn, age| PeerStatus { disk_write_age: Some(secs(age)), ..peer(name, lsn) };
    let stalled = || unflushed(WalFlush::Awaited, 1000, 20, Some(20)).member("c", 1000);
    let with_mode = |mode, quorum, standbys: &[&str]| {
        key(stalled(), "a", quorum, standbys).change(|v| v.global.synchronous_mode = mode)
    };
    let preferred = || PeerStatus { replayed: Lsn(1000), ..wrote("b", 1000, 99) };
    let other = |age| PeerStatus { replayed: Lsn(900), ..wrote("c", 1000, age) };
    for (case, view, c, rule) in [
        ("it is outranked", stalled(), other(1), Decision::DemotedWalStalled),
        ("it has less WAL", stalled(), wrote("c", 900, 1), Decision::WalStalled),
        ("it needs the other's vote", with_mode(Quorum, 1, &["b", "c"]), other(1), Decision::DemotedWalStalled),
        ("it may lack commits", with_mode(On, 0, &["b"]), other(1), Decision::WalStalled),
        ("it shares the storage too", stalled(), other(99), Decision::WalStalled),
    ] {
        assert_eq!(run(&view, &world().peer(preferred()).peer(c)).finish.rule, rule, "{case}");
    }
}

#[test]
fn a_primary_that_runs_is_not_given_up_for_a_standby_that_is_behind_another() {
    let leads = || view().primary().member("b", 1000).member("c", 900).leader("a");
    let full = leads().change(|v| {
        v.server.facts.disk_full = true;
        v.memory.health.disk_full_since = Some(v.now - secs(60));
    });
    let hung = leads().change(|v| v.server.connection_wait = secs(60));
    let stalled = unflushed(WalFlush::Awaited, 1000, 20, Some(20)).member("c", 900);
    let nofailover = tags(serde_json::json!({"nofailover": true}));
    for view in [full, hung, stalled] {
        for b in [
            PeerStatus { disk_full: true, ..peer("b", 1000) },
            PeerStatus { disk_stalled: true, disk_write_age: Some(secs(99)), ..peer("b", 1000) },
        ] {
            let stops = |lsn| run(&view, &world().peer(b.clone()).peer(peer("c", lsn))).job().is_some();
            assert!(!stops(999) && stops(1000), "{b:?}");
        }
        let may_not_lead = PeerStatus { tags: nofailover.clone(), ..peer("b", 1000) };
        assert!(run(&view, &world().peer(may_not_lead).peer(peer("c", 999))).job().is_some());
    }
}

#[test]
fn a_stalled_disk_decides_the_leader_race_only_between_equal_positions() {
    let priority = || serde_json::json!({"failover_priority": 2});
    let wins = |view: &View, peer| run(view, &world().peer(peer)).asked.contains(&Command::AcquireLeader);
    let stalled = |lsn| PeerStatus { disk_stalled: true, tags: tags(priority()), ..peer("b", lsn) };
    let healthy = view().member("b", 1000);
    assert!(wins(&healthy, stalled(1000)) && !wins(&healthy, stalled(1001)));
    let preferred = healthy.tagged(priority()).change(|v| v.server.facts.disk_stalled = true);
    assert!(!wins(&preferred, peer("b", 1000)) && wins(&preferred, peer("b", 999)));
    let overdue = preferred.change(|v| v.memory.race.since = Some(v.now - v.global.ttl));
    assert!(wins(&overdue, peer("b", 1000)));
}

#[test]
fn a_flush_is_forced_once_and_never_on_an_idle_primary() {
    let forces = |view: &View| run(view, &world()).finish.commands.contains(&Command::ProduceWal);
    let pending = unflushed(WalFlush::Pending, 1000, 10, None);
    assert!(forces(&pending));
    let memory = run(&pending, &world()).finish.memory;
    assert!(!forces(&pending.change(|v| v.memory = memory)));
    assert!(!forces(&unflushed(WalFlush::Pending, 999, 10, None)));
    assert!(!forces(&unflushed(WalFlush::Done, 1000, 10, None)));
}

#[test]
fn a_promotion_whose_replay_stands_still_ends_conflicts_and_is_given_up_at_last() {
    let promoting = |lsn, seconds| {
        view().member("b", 1000).leader("a").signalled().change(|v| {
            v.memory.promotion.replay = Some(UnchangedLsn { lsn: Lsn(lsn), since: v.now - secs(seconds) });
        })
    };
    let in_job = promoting(1000, 1).job(Job::Promote { wait: secs(10), timeline: None }, JobPhase::Promoting);
    for (case, view, ends_conflicts) in [
        ("replay advances", promoting(999, 400), false),
        ("it stands still", promoting(1000, 1), true),
        ("while the job runs", in_job, true),
    ] {
        let trace = run(&view, &successor());
        assert_eq!(trace.finish.commands.contains(&Command::EndRecoveryConflicts), ends_conflicts, "{case}");
        assert!(trace.finish.rule != Decision::Leader && trace.job().is_none(), "{case}");
        assert_eq!(trace.finish.wake_in, Some(secs(1)), "{case}");
    }
    assert_eq!(run(&promoting(1000, 300), &world()).finish.rule, Decision::PromotionUnfinished);
    let impatient = promoting(1000, 299).change(|v| {
        v.global.primary_start_timeout = secs(0);
        (v.memory.lock.waited, v.memory.lock.replayed) = (secs(299), Some(Lsn(1000)));
    });
    assert_eq!(run(&impatient, &successor()).finish.rule, Decision::PromotionUnfinished);
    let sentence = "demoting self because WAL replay has stalled during the promotion";
    let trace = does(promoting(1000, 300), successor(), sentence, Some(JobKind::Stop));
    assert_eq!(trace.finish.memory.candidacy.no_race_until, Some(view().now + secs(30)));
}

#[test]
fn a_status_from_before_the_end_of_a_promotion_starts_no_second_one() {
    let holder = || view().member("b", 1000).leader("a");
    assert!(matches!(run(&holder(), &world()).job(), Some(Job::Promote { .. })));
    let trace = run(&holder().primary().replica(1000), &world());
    assert!(trace.job().is_none() && trace.finish.wake_in == Some(secs(0)));
}

#[test]
fn a_primary_that_accepts_no_connection_steps_down_after_ttl_if_there_is_a_successor() {
    for (seconds, successor, stops) in [(29, true, false), (30, true, true), (30, false, false)] {
        let view = view().primary().member("b", 1000).leader("a").change(|v| v.server.connection_wait = secs(seconds));
        let trace = run(&view, &if successor { world().peer(peer("b", 1000)) } else { world() });
        assert_eq!((trace.job().is_some(), trace.release()), (stops, None), "{seconds} {successor}");
        assert_eq!(trace.logged("patronictl switchover --candidate"), !successor, "{seconds} {successor}");
    }
}

#[test]
fn a_primary_that_rejects_the_status_query_is_replaced_only_if_a_part_of_it_hangs() {
    let rejecting = |age, wal_flush| {
        unflushed(WalFlush::Awaited, 1000, 20, Some(20)).change(|v| {
            let at = v.now - secs(age);
            (v.status, v.server.readiness) = (None, Readiness::NoResponse);
            v.server.status_error = Some(StatusError { at, flush: Some(FlushState { at, lsn: Lsn(1000), wal_flush }) });
            v.memory.health.last_sign = Some(v.now - secs(100));
        })
    };
    for (case, view, rule) in [
        (
            "a locked catalog",
            rejecting(1, WalFlush::Done).change(|v| v.memory.lock.waited = secs(999)),
            Decision::ServerSilent,
        ),
        ("no error for ttl", rejecting(30, WalFlush::Done), Decision::DemotedMute),
        (
            "the postmaster",
            rejecting(1, WalFlush::Done).change(|v| v.server.connection_wait = secs(30)),
            Decision::DemotedMute,
        ),
        ("the WAL disk", rejecting(0, WalFlush::Awaited), Decision::DemotedWalStalled),
        ("an old flush position", rejecting(10, WalFlush::Awaited), Decision::ServerSilent),
    ] {
        assert_eq!(run(&view, &successor()).finish.rule, rule, "{case}");
    }
}
