//! Whether the server can write, and what that means for the release of the lock.

use crate::cluster::{ControlState, Readiness, Role, StopMode};
use crate::ha::testing::*;
use crate::ha::{Decision, Job, JobKind, JobPhase, Outcome, Proof, View, Why, Writes};
use crate::reports::PromoteSignal;
use crate::types::{Lsn, Timeline};

fn silent(view: View) -> View {
    view.change(|v| v.status = None)
}

fn with_recovery_files(view: View, exist: bool) -> View {
    view.change(|v| v.server.facts.recovery_files = exist)
}

fn unconfirmed(view: View) -> View {
    view.signalled().cleared_for_promotion().change(|v| v.server.promote_signal = Some(PromoteSignal::Unconfirmed))
}

fn releases(trace: &Trace) -> bool {
    trace.release().is_some()
}

#[test]
fn only_a_proof_excludes_writes() {
    use {Proof::*, Why::*, Writes::*};
    let promote = || Job::Promote { wait: secs(1), timeline: None };
    let restart = || Job::Restart { timeout: None };
    let follow = || Job::Follow { upstream: None, role: Role::Replica, timeout: None };
    let stop = || Job::Stop { mode: StopMode::Fast, checkpoint: false, timeout: None, role: Some(Role::Demoted) };
    let shut_down = JobPhase::ShutDown { checkpoint: Lsn(1), release: Lsn(1) };
    let primary = || view().primary();
    let down = |view: View| view.down(ControlState::ShutDown);
    for (what, view, expected) in [
        ("a primary", primary(), Possible(Primary)),
        ("a silent primary", silent(primary()), Possible(Primary)),
        ("a new primary with a stale status", primary().replica(1000), Possible(Primary)),
        ("a stopping primary", silent(primary()).job(stop(), JobPhase::Stopping), Possible(Primary)),
        ("after its shutdown checkpoint", silent(primary()).job(stop(), shut_down), Impossible(ShutDown)),
        ("a primary beside recovery files", with_recovery_files(primary(), true), Possible(Primary)),
        ("the same, silent", silent(with_recovery_files(primary(), true)), Possible(Unknown)),
        ("a base backup in recovery", with_recovery_files(primary(), true).starting(1), Impossible(UnsignalledStandby)),
        (
            "a standby that a job starts",
            silent(primary()).job(follow(), JobPhase::WaitReady),
            Impossible(UnsignalledStandby),
        ),
        ("a standby", view(), Impossible(UnsignalledStandby)),
        ("a silent standby", silent(view()), Impossible(UnsignalledStandby)),
        ("a standby without files", with_recovery_files(view(), false), Impossible(UnsignalledStandby)),
        ("the same, silent", silent(with_recovery_files(view(), false)), Possible(Unknown)),
        ("no control file", silent(view()).change(|v| v.server.facts.control = None), Possible(Unknown)),
        ("before the signal", view().job(promote(), JobPhase::Working), Possible(BeforeSignal)),
        ("after the signal", view().signalled(), Possible(Signalled)),
        ("the same in a stop", silent(view()).signalled().job(stop(), JobPhase::Stopping), Possible(Signalled)),
        ("a primary's restart", down(primary()).job(restart(), JobPhase::Working), Possible(Starting)),
        ("a standby's restart", down(view()).job(restart(), JobPhase::Working), Impossible(NoProcess)),
        ("no process", down(primary()), Impossible(NoProcess)),
    ] {
        for role in [Role::Primary, Role::Promoted, Role::Replica, Role::Demoted, Role::Uninitialized] {
            assert_eq!(view.clone().change(|v| v.server.role = role).writes(), expected, "{what} as {role}");
        }
    }
}

#[test]
fn a_pause_keeps_the_lock_of_a_promotion_and_stops_one_without_the_lock() {
    let promoting = || view().member("b", 1000).signalled().paused();
    let kept = does(promoting().leader("a"), world(), "PAUSE: waiting to become primary after promote...", None);
    assert!(!releases(&kept) && kept.finish.memory.lease_until.is_some());
    let refused = world().change(|w| w.renew = Some(Outcome::Conflict));
    for (view, world) in
        [(promoting(), world()), (promoting().leader("b"), world()), (promoting().leader("a"), refused)]
    {
        let trace = run(&view, &world);
        assert!(matches!(trace.job(), Some(Job::Stop { mode: StopMode::Immediate, .. })), "{trace:?}");
    }
}

#[test]
fn a_manual_failover_ends_a_promotion_that_hangs_in_a_pause() {
    let asked = view().member("b", 1000).signalled().paused().leader("a").failover(None, Some("b"));
    let trace = run(&asked, &world().peer(peer("b", 1000)));
    assert!(matches!(trace.job(), Some(Job::Stop { mode: StopMode::Immediate, .. })) && !releases(&trace), "{trace:?}");
}

#[test]
fn a_pause_keeps_the_lock_of_a_server_that_starts_as_a_primary() {
    let by_hand = view().primary().leader("a").paused().starting(1).change(|v| v.server.role = Role::Replica);
    let trace = run(&by_hand, &world());
    assert!(trace.finish.rule == Decision::LockKept && !releases(&trace) && trace.job().is_none(), "{trace:?}");
}

#[test]
fn an_unconfirmed_signal_is_repeated_under_the_lock_until_the_attempts_are_used_up() {
    let holder =
        |attempts| unconfirmed(view().member("b", 1000).leader("a")).change(|v| v.memory.promotion.attempts = attempts);
    let world = || world().peer(peer("b", 1000));
    let again = run(&holder(1), &world());
    assert!(matches!(again.job(), Some(Job::Promote { timeline: Some(Timeline(2)), .. })), "{again:?}");
    assert_eq!(again.finish.memory.promotion.attempts, 2);
    // The server does not respond while it restarts after the crash.
    assert_eq!(run(&holder(2).starting(1), &world()).finish.memory.promotion.attempts, 2);
    for (view, world) in [(holder(2), world()), (holder(1), world().change(|w| w.renew = Some(Outcome::Conflict)))] {
        let trace = run(&view, &world);
        assert!(trace.job().map(Job::kind) == Some(JobKind::Stop) && !releases(&trace), "{trace:?}");
    }
}

#[test]
fn a_full_disk_stops_a_server_that_an_earlier_agent_may_have_signalled() {
    for was_down in [false, true] {
        let holder = view().member("b", 1000).leader("a").change(|v| {
            v.server.facts.disk_full = true;
            v.memory.promotion.was_down = was_down;
        });
        let trace = run(&holder, &world().peer(peer("b", 1000)));
        assert_eq!((releases(&trace), trace.job().is_some()), (!was_down, was_down), "{trace:?}");
    }
}

#[test]
fn a_recovery_that_does_not_listen_yet_is_left_alone() {
    let restored = with_recovery_files(view().primary(), true).leader("b").starting(3).change(|v| {
        (v.server.role, v.server.readiness) = (Role::Replica, Readiness::NoResponse);
        v.server.facts.recovery_target = Some("recovery_target_name = 'good'".to_owned());
    });
    for view in [restored.clone(), restored.paused()] {
        assert!(matches!(run(&view, &world()).finish.rule, Decision::RecoveryTargetPending(_)));
    }
}
