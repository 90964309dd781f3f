//! Cycles during a job, and the callbacks after it.

use crate::cluster::CallbackEvent::{OnReload, OnRestart, OnRoleChange, OnStart};
use crate::cluster::*;
use crate::ha::memory::StartEvent;
use crate::ha::testing::*;
use crate::ha::{Command, Job, JobKind, JobPhase, JobResult, Outcome, View};

fn follow() -> Job {
    Job::Follow { upstream: None, role: Role::Replica, timeout: None }
}

fn promote() -> Job {
    Job::Promote { wait: secs(10), timeline: None }
}

fn restart() -> Job {
    Job::Restart { timeout: Some(secs(300)) }
}

#[test]
fn the_lock_is_renewed_beside_any_job() {
    for (job, action) in [
        (follow(), "restarting after failure"),
        (promote(), "promote"),
        (restart(), "restart"),
        (Job::StartPrimary { timeout: secs(300) }, "starting primary after failure"),
        (Job::CrashRecovery, "doing crash recovery in a single user mode"),
        (Job::Bootstrap, "bootstrap"),
        (Job::PostBootstrap, "post_bootstrap"),
    ] {
        let trace = logs(
            view().leader("a").job(job.clone(), JobPhase::Working),
            world(),
            &format!("updated leader lock during {action}"),
        );
        assert_eq!(trace.asked, [Command::RenewLeader]);
        let (sentence, next) = match job.kind() {
            JobKind::Promote => ("lost leader before promote".to_owned(), None),
            JobKind::StartPrimary => (format!("lost leader lock during {action}"), Some(JobKind::Stop)),
            _ => (format!("{action} in progress"), None),
        };
        does(view().leader("b").job(job, JobPhase::Working), world(), &sentence, next);
    }
    let named = view().leader("b").job(follow(), JobPhase::Working).change(|v| {
        v.memory.jobs.action = Some((crate::ha::JobId(40), "changing primary_conninfo and restarting".to_owned()));
    });
    logs(named, world(), "changing primary_conninfo and restarting in progress");
    assert!(run(&view().job(follow(), JobPhase::Working), &world()).logged("not healthy enough for leader race"));
}

#[test]
fn nothing_becomes_a_primary_without_the_lock() {
    let lost = || world().change(|w| w.renew = Some(Outcome::Conflict));
    for view in [view().leader("b"), view(), view().leader("a")] {
        let trace = logs(view.clone().job(promote(), JobPhase::PrePromote), lost(), "lost leader before promote");
        assert!(trace.finish.commands.contains(&Command::CancelJob));
        let trace = does(
            view.job(promote(), JobPhase::Promoting),
            lost(),
            "lost leader lock during promote",
            Some(JobKind::Stop),
        );
        assert!(matches!(trace.job(), Some(Job::Stop { mode: StopMode::Immediate, .. })));
    }
    // promoted manually while the script runs
    let by_hand = view().primary().leader("a").job(promote(), JobPhase::PrePromote);
    does(by_hand, lost(), "lost leader lock during promote", Some(JobKind::Stop));
    let down = |v: View| v.primary().down(ControlState::InProduction);
    for job in [restart(), Job::StartPrimary { timeout: secs(300) }] {
        let trace = run(&down(view().leader("b")).job(job, JobPhase::WaitReady), &lost());
        assert!(matches!(trace.job(), Some(Job::Stop { mode: StopMode::Immediate, .. })));
    }
    // a job that creates no primary continues, whatever the previous role
    for job in [follow(), Job::CrashRecovery] {
        assert_eq!(run(&down(view().leader("b")).job(job, JobPhase::Working), &lost()).job(), None);
    }
    logs(view().leader("b").paused().job(promote(), JobPhase::PrePromote), lost(), "PAUSE: promote in progress");
    // a primary that starts in what has become a standby cluster is stopped, but not in pause
    let starts = || {
        let start = Job::StartPrimary { timeout: secs(300) };
        view().primary().leader("a").standby_cluster().job(start, JobPhase::WaitReady)
    };
    assert!(matches!(run(&starts(), &world()).job(), Some(Job::Stop { .. })));
    assert_eq!(run(&starts().paused(), &world()).job(), None);
}

#[test]
fn crash_recovery_under_the_lock_has_a_timeout() {
    let recovering = |since: u64| {
        view()
            .primary()
            .member("b", 1000)
            .leader("a")
            .down(ControlState::InProduction)
            .job(Job::CrashRecovery, JobPhase::Working)
            .change(|v| v.memory.start.crash_recovery = Some(v.now - secs(since)))
    };
    let during = "updated leader lock during doing crash recovery in a single user mode";
    logs(recovering(299), world().peer(peer("b", 1000)), during);
    logs(recovering(300), world(), during);
    logs(recovering(300).paused(), world().peer(peer("b", 1000)), &format!("PAUSE: {during}"));
    does(
        recovering(300),
        world().peer(peer("b", 1000)),
        "terminated crash recovery because of startup timeout",
        Some(JobKind::Stop),
    );
}

#[track_caller]
fn callbacks(view: View) -> Vec<(CallbackEvent, Role)> {
    run(&view, &world()).callbacks()
}

#[test]
fn callbacks_run_once() {
    let standby = || view().leader("b");
    let event = |event| move |v: &mut View| v.memory.callbacks.start_event = Some(event);
    let done = JobResult::Done;
    assert_eq!(callbacks(standby()), []);
    assert_eq!(
        callbacks(standby().ended(follow(), done.clone()).change(event(StartEvent::Start))),
        [(OnStart, Role::Replica)]
    );
    assert_eq!(
        callbacks(standby().ended(restart(), done.clone()).change(event(StartEvent::Restart))),
        [(OnRestart, Role::Replica)]
    );
    let change = StartEvent::RoleChange(Role::Replica);
    assert_eq!(
        callbacks(standby().ended(follow(), done.clone()).change(event(change))),
        [(OnRoleChange, Role::Replica)]
    );
    // not ready yet: the callback runs when it is
    let starting = || standby().starting(1).ended(follow(), JobResult::StillStarting);
    assert_eq!(callbacks(starting().change(event(StartEvent::Start))), []);
    assert_eq!(callbacks(starting().change(event(change))), [(OnRoleChange, Role::Replica)]);
    assert_eq!(callbacks(standby().change(event(StartEvent::Start))), [(OnStart, Role::Replica)]);
    // a process that finds a server running
    let joining = |v: &mut View| v.memory.callbacks.joined = false;
    assert_eq!(callbacks(standby().change(joining)), [(OnReload, Role::Replica), (OnStart, Role::Replica)]);
    assert_eq!(callbacks(view().primary().leader("a").change(joining)), [(OnStart, Role::Primary)]);
    // never while a cluster is being bootstrapped
    assert_eq!(callbacks(view().primary().change(joining).change(|v| v.memory.bootstrap.begin())), []);
    // a promotion, as soon as it is signalled, once
    let promoting = || view().leader("a").job(promote(), JobPhase::Promoting);
    assert_eq!(callbacks(promoting()), [(OnRoleChange, Role::Primary)]);
    let memory = run(&promoting(), &world()).finish.memory;
    assert_eq!(callbacks(promoting().change(|v| v.memory = memory.clone())), []);
    assert_eq!(
        callbacks(view().primary().leader("a").ended(promote(), done.clone()).change(|v| v.memory = memory.clone())),
        []
    );
    assert_eq!(callbacks(view().primary().leader("a").ended(promote(), done)), [(OnRoleChange, Role::Primary)]);
    assert_eq!(callbacks(view().leader("b").ended(promote(), JobResult::Cancelled)), []);
}

#[test]
fn on_stop_runs_for_a_stop_within_another_job() {
    let reinit = || view().leader("b").request(crate::ha::Request::Reinitialize { force: false, from_leader: false });
    let lost = || view().leader("b").change(|v| v.server.facts.data_dir = DataDir::Empty);
    for (start, role) in [(reinit(), Role::Replica), (lost(), Role::Uninitialized)] {
        let began = run(&start, &world());
        assert_eq!(began.callbacks(), []);
        let memory = began.finish.memory.clone();
        let next = |view: View, memory: &crate::ha::Memory| view.change(|v| v.memory = memory.clone());
        let beside = |view: View| {
            let (job, phase) = (began.job().unwrap().clone(), JobPhase::Copying);
            view.job(job, phase).change(|v| v.server.job.as_mut().unwrap().id = crate::ha::JobId(41))
        };
        // the server is still running
        let trace = run(&next(beside(view().leader("b")), &memory), &world());
        assert_eq!(trace.callbacks(), []);
        // it has exited: the callback runs at once, and only once
        let gone = || beside(view().leader("b").down(ControlState::ShutDown));
        let trace = run(&next(gone(), &memory), &world());
        assert_eq!(trace.callbacks(), [(CallbackEvent::OnStop, role)]);
        assert_eq!(run(&next(gone(), &trace.finish.memory), &world()).callbacks(), []);
        // the job ended between cycles: a new server is running, or the same one
        let other = |v: &mut View| v.server.facts.postmaster = Some(Postmaster { pid: 101, start_ticks: 9 });
        let over = |view: View| next(view, &memory).change(|v| v.memory.callbacks.start_event = None);
        assert_eq!(callbacks(over(view().leader("b").change(other))), [(CallbackEvent::OnStop, role)]);
        assert_eq!(callbacks(over(view().leader("b"))), []);
    }
    // no server was running
    let stopped = reinit().change(|v| v.server.facts.postmaster = None).paused();
    assert_eq!(run(&stopped, &world()).finish.memory.callbacks.stop_event, None);
}

#[test]
fn a_fault_in_the_responses_ends_the_cycle_and_panics_nowhere() {
    let view = view().leader("a").change(|v| v.done = vec![(Command::AcquireLeader, Outcome::Ok)]);
    let crate::ha::Round::Done(finish) = crate::ha::decide(&view) else { panic!("the cycle did not end") };
    assert_eq!(finish.sentence, "Unexpected exception raised, please report it as a BUG");
}
