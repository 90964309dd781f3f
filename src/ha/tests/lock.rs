//! The deadlines of a member that holds the lock and serves no client.

use crate::cluster::*;
use crate::ha::testing::*;
use crate::ha::{Command, Decision, Job, JobKind, JobPhase, View};
use crate::types::Lsn;

fn holder() -> View {
    view().member("b", 1000).leader("a")
}

fn successor() -> World {
    world().peer(peer("b", 1000))
}

fn without_control_file() -> View {
    holder().primary().change(|v| v.server.facts.control = None)
}

/// Runs a cycle every second. Returns the first that stops the server or releases the lock, and its time.
fn gives_up(mut view: View, world: &World, step: impl Fn(&mut View, u64)) -> Option<(u64, Trace)> {
    for second in 0..1000 {
        step(&mut view, second);
        let trace = run(&view, world);
        if trace.release().is_some() || trace.job().map(Job::kind) == Some(JobKind::Stop) {
            return Some((second, trace));
        }
        assert!(second < 2 || trace.asked.contains(&Command::RenewLeader) || view.global.pause, "{trace:?}");
        (view.memory, view.now) = (trace.finish.memory, view.now + secs(1));
    }
    None
}

fn deadline(view: View, world: &World) -> Option<u64> {
    gives_up(view, world, |_, _| ()).map(|(second, _)| second)
}

#[test]
fn a_stopped_leader_without_a_control_file_releases_the_lock_and_calls_back() {
    let crashed = || without_control_file().down(ControlState::InProduction);
    let (second, trace) = gives_up(crashed(), &world(), |_, _| ()).unwrap();
    assert_eq!((second, &trace.finish.rule, trace.release()), (2, &Decision::ResignedWithoutProgress, Some(None)));
    let demoted = [(CallbackEvent::OnRoleChange, Role::Demoted)];
    assert_eq!(trace.callbacks(), demoted);
    assert_eq!(run(&crashed().leader("b"), &world()).callbacks(), demoted);
    assert_eq!(run(&crashed().change(|v| v.server.facts.data_dir = DataDir::Empty), &world()).callbacks(), demoted);
    assert_eq!(deadline(crashed().paused(), &world()), Some(2));
}

#[test]
fn a_running_server_is_stopped_before_the_release_and_only_for_a_successor() {
    let (second, trace) = gives_up(without_control_file(), &successor(), |_, _| ()).unwrap();
    assert_eq!((second, trace.release()), (2, None));
    assert_eq!(deadline(without_control_file(), &world()), None);
    assert_eq!(deadline(without_control_file().paused(), &successor()), None);
}

#[test]
fn every_wait_under_the_lock_has_a_deadline() {
    let refuses_login = |view: View| view.change(|v| v.status = None);
    let frozen = |view: View| refuses_login(view).change(|v| v.server.readiness = Readiness::NoResponse);
    for (case, view, expected) in [
        ("a primary", holder().primary(), None),
        ("a primary that refuses the agent", refuses_login(holder().primary()), None),
        ("a standby that refuses the agent", refuses_login(holder()), Some(390)),
        ("a frozen standby", frozen(holder()), Some(30)),
        ("a standby leader", holder().standby_cluster(), None),
        ("a frozen standby leader", frozen(holder().standby_cluster()), Some(390)),
        ("a job", frozen(holder()).job(Job::Restart { timeout: None }, JobPhase::Stopping), None),
    ] {
        assert_eq!(deadline(view, &successor()), expected, "{case}");
    }
    assert_eq!(deadline(refuses_login(holder()), &world()), None);
}

#[test]
fn replay_extends_the_deadline_and_repeated_jobs_do_not() {
    let promoted = holder().signalled();
    let replay = |view: &mut View, second| view.status.as_mut().unwrap().replay_lsn = Some(Lsn(second));
    assert!(gives_up(promoted, &successor(), replay).is_none());

    let busy = holder().change(|v| v.status = None).job(Job::Restart { timeout: None }, JobPhase::Working);
    let repeat = |view: &mut View, second: u64| view.server.job = busy.server.job.clone().filter(|_| second % 2 == 1);
    assert_eq!(gives_up(busy.clone(), &successor(), repeat).map(|(second, _)| second), Some(780));
}
