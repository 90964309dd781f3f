//! Manual failover and switchover on the leader, immediate and scheduled.

use crate::cluster::*;
use crate::ha::memory::DemoteMode;
use crate::ha::testing::*;
use crate::ha::{Command, Job, JobKind, View};
use crate::types::{Lsn, Timeline};

const STAYS: &str = "no action. I am (a), the leader with the lock";

fn leading() -> View {
    view().primary().member("b", 1000).member("c", 1000).leader("a")
}

fn both() -> World {
    world().peer(peer("b", 1000)).peer(peer("c", 1000))
}

#[track_caller]
fn cleared(trace: &Trace) {
    let clear = Command::WriteFailover {
        leader: None,
        candidate: None,
        site: None,
        scheduled_at: None,
        expect: Some(Revision(3)),
    };
    assert!(trace.finish.commands.contains(&clear));
}

#[test]
fn a_request_that_can_be_met_demotes() {
    for (leader, candidate, action) in
        [(Some("a"), None, "switchover"), (Some("a"), Some("b"), "switchover"), (None, Some("c"), "manual failover")]
    {
        let sentence = format!("{action}: demoting myself");
        let trace = does(leading().failover(leader, candidate), both(), &sentence, Some(JobKind::Stop));
        let stop = Job::Stop { mode: StopMode::Fast, checkpoint: true, timeout: None, role: Some(Role::Demoted) };
        assert_eq!(trace.job(), Some(&stop));
        assert_eq!(trace.release(), None, "the key is held until the server is down");
        assert!(trace.finish.memory.lease_until.is_some());
        assert_eq!(trace.finish.memory.demotion.current.as_ref().map(|d| d.mode), Some(DemoteMode::Graceful));
        assert!(!trace.finish.commands.iter().any(|c| matches!(c, Command::WriteFailover { .. })), "the key stays");
    }
    does(
        leading().paused().failover(None, Some("b")),
        both(),
        "PAUSE: manual failover: demoting myself",
        Some(JobKind::Stop),
    );
}

#[test]
fn a_request_that_cannot_be_met_is_cleared() {
    let lagging = || leading().cluster_with(|c| c.status.optime = Some(Lsn(3_000_000)));
    for (view, world, why) in [
        (leading().failover(Some("b"), None), both(), "switchover: leader name does not match: b != a"),
        (
            leading().failover(Some("a"), Some("a")),
            both(),
            "switchover: I am already the leader, no need to switchover",
        ),
        (leading().failover(None, Some("a")), both(), "manual failover: I am already the leader, no need to failover"),
        (
            leading().failover(Some("a"), None),
            world(),
            "switchover: no healthy members found, switchover is not possible",
        ),
        (leading().failover(Some("a"), Some("gone")), both(), "switchover: candidates list is empty"),
        (leading().failover(None, Some("b")), world().peer(peer("c", 1000)), "Member b is not reachable"),
        (lagging().failover(None, Some("b")), both(), "Member b exceeds maximum replication lag"),
        (
            leading().paused().failover(Some("a"), None),
            both(),
            "Switchover is possible only to a specific candidate in a paused state",
        ),
    ] {
        let paused = view.global.pause;
        let trace = logs(view, world, &if paused { format!("PAUSE: {STAYS}") } else { STAYS.to_owned() });
        assert!(trace.logged(why), "{why}: {:#?}", trace.finish.log);
        cleared(&trace);
    }
    let old = leading().change(|v| v.global.check_timeline = true).history(&[(1, 10)]).failover(None, Some("b"));
    let trace = logs(old, both(), STAYS);
    assert!(trace.logged("Timeline 1 of member b is behind the cluster timeline 2"));
    // only a manual failover promotes a member that has diverged
    let diverged = |leader, candidate| leading().history(&[(1, 10)]).failover(leader, candidate);
    cleared(&logs(diverged(Some("a"), None), both(), STAYS));
    assert!(logs(diverged(Some("a"), Some("b")), both(), STAYS).logged("Member b is diverged"));
    does(diverged(None, Some("b")), both(), "manual failover: demoting myself", Some(JobKind::Stop));
    let nofailover = leading()
        .failover(Some("a"), Some("b"))
        .member_with("b", |m| m.data.tags = tags(serde_json::json!({"nofailover": true})));
    cleared(&logs(nofailover, both(), STAYS));
    let current = peer("b", 1000);
    let current = PeerStatus { timeline: Some(Timeline(2)), ..current };
    let new = leading().change(|v| v.global.check_timeline = true).history(&[(1, 10)]).failover(None, Some("b"));
    does(new, world().peer(current), "manual failover: demoting myself", Some(JobKind::Stop));
}

#[test]
fn an_empty_key_asks_for_nothing() {
    let trace = logs(leading().failover(None, None), both(), STAYS);
    assert!(!trace.asked.iter().any(|c| matches!(c, Command::PollPeers(_))));
    assert!(!trace.finish.commands.iter().any(|c| matches!(c, Command::WriteFailover { .. })));
}

#[test]
fn a_scheduled_switchover_has_its_window() {
    let at = |offset: i64| {
        leading().failover(Some("a"), Some("b")).cluster_with(|c| {
            let moment = view().wall + jiff::SignedDuration::from_secs(offset);
            let key = c.failover.as_mut().unwrap();
            key.scheduled_at = Some(moment);
        })
    };
    let trace = logs(at(100), both(), STAYS);
    assert!(trace.logged("Awaiting switchover at 2026-05-01T12:01:40+00:00 (in 100 seconds)"));
    assert_eq!(logs(at(7), both(), STAYS).finish.wake_in, Some(secs(7)));
    let trace = does(at(0), both(), "switchover: demoting myself", Some(JobKind::Stop));
    assert!(trace.logged("Manual scheduled switchover at 2026-05-01T12:00:00+00:00"));
    does(at(-15), both(), "switchover: demoting myself", Some(JobKind::Stop));
    let trace = logs(at(-16), both(), STAYS);
    assert!(trace.logged("Found a stale switchover value, cleaning up: 2026-05-01T11:59:44+00:00"));
    cleared(&trace);
    let trace = logs(at(0).paused(), both(), &format!("PAUSE: {STAYS}"));
    assert!(
        !trace.finish.commands.iter().any(|c| matches!(c, Command::WriteFailover { .. })),
        "it waits for the end of the pause"
    );
}

#[test]
fn after_a_restart_a_switchover_waits_until_the_successor_streams() {
    for (running_for, candidate, streaming, waits) in [
        (1, Some("b"), None, true),
        (1, Some("b"), Some("c"), true),
        (1, Some("b"), Some("b"), false),
        (1, None, Some("pg_receivewal"), true),
        (1, None, Some("c"), false),
        // A standby in a cascade never connects to the primary.
        (6, Some("b"), None, false),
    ] {
        let mut view = leading().failover(Some("a"), candidate);
        view.server.state_since = view.now - secs(running_for);
        let row = |name: &str| standby(name, "async", 1000);
        view.status.as_mut().unwrap().replication = streaming.into_iter().map(row).collect();
        // The successor has received WAL since the check of its link began.
        let received = [("b".to_owned(), crate::types::Lsn(900))].into();
        view.memory.link_check = Some(crate::ha::memory::LinkCheck { since: view.now, received, request: None });
        let (sentence, job) = if waits { (STAYS, None) } else { ("switchover: demoting myself", Some(JobKind::Stop)) };
        let trace = does(view, both(), sentence, job);
        assert!(!trace.finish.commands.iter().any(|c| matches!(c, Command::WriteFailover { .. })), "the key stays");
    }
}
