//! Demotions and agent shutdown over several cycles.

use crate::cluster::*;
use crate::ha::memory::{DemoteMode, Memory};
use crate::ha::testing::*;
use crate::ha::{Command, Exit, Job, JobEnd, JobId, JobKind, JobPhase, JobReport, JobResult, Outcome, View};
use crate::types::Lsn;

pub(super) fn leading() -> View {
    view().primary().member("b", 1000).leader("a")
}

fn both() -> World {
    world().peer(peer("b", 1000))
}

fn conflict() -> World {
    world().change(|w| w.renew = Some(Outcome::Conflict))
}

/// The memory after this cycle, in which job 41 was started.
#[track_caller]
pub(super) fn after(view: &View, world: &World) -> (Memory, Job) {
    let trace = run(view, world);
    (trace.finish.memory.clone(), trace.job().unwrap().clone())
}

/// A view in which the previous cycle's job is running.
pub(super) fn running(view: View, (memory, job): (Memory, Job), phase: JobPhase) -> View {
    let since = view.now - secs(1);
    view.change(|v| {
        v.memory = memory;
        v.server.job = Some(JobReport { id: JobId(41), job, phase, since, cancelled: false });
    })
}

/// A view in which it has ended.
pub(super) fn over(view: View, (memory, job): (Memory, Job), result: JobResult) -> View {
    let at = view.now;
    view.change(|v| {
        v.memory = memory;
        v.server.ended = vec![JobEnd { id: JobId(41), job, result, at }];
    })
}

pub(super) fn stopped() -> JobResult {
    JobResult::Stopped { checkpoint: Lsn(1100), release: Lsn(1050) }
}

#[track_caller]
pub(super) fn switchover() -> (Memory, Job) {
    after(&leading().failover(Some("a"), Some("b")), &both())
}

#[test]
fn a_switchover_releases_the_key_when_the_server_is_down() {
    let view = || leading().failover(Some("a"), Some("b"));
    // the stop runs: the lock is held
    for phase in [JobPhase::Working, JobPhase::Checkpoint, JobPhase::Stopping] {
        let trace = logs(running(view(), switchover(), phase), both(), "updated leader lock during switchover: demote");
        assert_eq!(trace.asked, [Command::RenewLeader]);
    }
    // the stop has finished
    let down = over(view().down(ControlState::ShutDown), switchover(), stopped());
    let trace = logs(down.clone(), world().peer(peer("b", 1050)), "waiting for a new leader after demotion");
    assert_eq!(trace.release(), Some(Some(Lsn(1050))));
    assert_eq!(trace.callbacks(), [(CallbackEvent::OnStop, Role::Primary)]);
    assert_eq!(trace.finish.wake_in, Some(secs(2)));
    assert_eq!(trace.finish.memory.lease_until, None);
    assert_eq!(trace.member_key().unwrap().role, Some(Role::Demoted));
    assert!(trace.logged("Leader key released"));

    // there is a new leader: follow at once
    let waiting = |view: View| view.down(ControlState::ShutDown).change(|v| v.memory = trace.finish.memory.clone());
    let led = waiting(self::view().leader("b")).change(|v| v.server.role = Role::Demoted);
    let follow = does(led, world(), "starting after demotion", Some(JobKind::Follow));
    assert!(matches!(follow.job(), Some(Job::Follow { upstream: Some(u), role: Role::Replica, .. }) if u.name == "b"));
    assert_eq!(follow.finish.memory.demotion.current, None);
    // only the role change callback runs
    let memory = follow.finish.memory.clone();
    let started = over(self::view().leader("b"), (memory, follow.job().unwrap().clone()), JobResult::Done);
    assert_eq!(run(&started, &world()).callbacks(), [(CallbackEvent::OnRoleChange, Role::Replica)]);

    // no new leader: no race until the delay has passed, then a start without an upstream
    let alone = || waiting(self::view().member("b", 1000));
    let early = logs(alone().change(|v| v.now = v.now + secs(1)), world(), "waiting for a new leader after demotion");
    assert_eq!(early.finish.wake_in, Some(secs(1)));
    let late =
        does(alone().change(|v| v.now = v.now + secs(2)), world(), "starting after demotion", Some(JobKind::Follow));
    assert!(matches!(late.job(), Some(Job::Follow { upstream: None, .. })));
}

#[test]
fn the_key_is_released_early_while_archiving_holds_the_postmaster() {
    let phase = JobPhase::ShutDown { checkpoint: Lsn(1100), release: Lsn(1050) };
    let view = || running(leading().failover(Some("a"), Some("b")), switchover(), phase.clone());
    let trace = run(&view(), &world().peer(peer("b", 1100)));
    assert_eq!(trace.release(), Some(Some(Lsn(1050))));
    assert_eq!(trace.member_key().unwrap().role, Some(Role::Demoted));
    let trace = run(&view(), &world().peer(peer("b", 1099)));
    assert_eq!(trace.release(), None, "the candidate has not received the checkpoint");
    // released: it is neither renewed nor released again
    let memory = run(&view(), &world().peer(peer("b", 1100))).finish.memory;
    let next = running(leading().leader("b"), (memory.clone(), switchover().1), phase.clone());
    assert!(
        !run(&next, &world()).asked.iter().any(|c| matches!(c, Command::RenewLeader | Command::ReleaseLeader { .. }))
    );
    let down = over(self::view().leader("b").down(ControlState::ShutDown), (memory, switchover().1), stopped());
    let trace = does(down, world(), "starting after demotion", Some(JobKind::Follow));
    assert_eq!(trace.release(), None);
}

#[test]
fn a_lock_that_is_lost_during_the_stop_makes_it_immediate() {
    let view = running(leading().failover(Some("a"), None), switchover(), JobPhase::Checkpoint);
    let trace = run(&view, &conflict());
    assert!(matches!(trace.job(), Some(Job::Stop { mode: StopMode::Immediate, .. })));
    assert_eq!(trace.finish.memory.demotion.current.as_ref().map(|d| d.mode), Some(DemoteMode::ImmediateNolock));
    let taken = running(leading().leader("b"), switchover(), JobPhase::Stopping);
    assert!(matches!(run(&taken, &world()).job(), Some(Job::Stop { mode: StopMode::Immediate, .. })));
    // a DCS timeout does not escalate: the stop is under way, and the fence enforces the lease
    let mute = world().change(|w| w.renew = Some(Outcome::Unknown("late".to_owned())));
    assert_eq!(run(&view, &mute).job(), None);
    assert_eq!(run(&view.without_dcs(), &world()).job(), None);
}

#[test]
fn a_stop_that_failed_keeps_the_key_and_becomes_immediate() {
    let failed = over(leading(), switchover(), JobResult::Failed("x".to_owned()));
    let trace = run(&failed, &world());
    assert!(matches!(trace.job(), Some(Job::Stop { mode: StopMode::Immediate, .. })));
    assert_eq!(trace.release(), None);
    // and again, not at once
    let again = over(leading(), after(&failed, &world()), JobResult::Failed("x".to_owned()));
    let trace = logs(again, world(), "waiting for a new leader after demotion");
    assert_eq!(trace.release(), None);
    assert!(trace.asked.contains(&Command::RenewLeader));
}

#[test]
fn a_refused_stop_cancels_the_job_and_is_asked_for_again() {
    let restart = leading().leader("b").job(Job::Restart { timeout: None }, JobPhase::Stopping);
    let refused = world().change(|w| w.job = Some(Outcome::Conflict));
    let trace = run(&restart, &refused);
    assert!(trace.finish.commands.contains(&Command::CancelJob));
    assert!(trace.finish.wake_in.is_some());
    let next = restart.change(|v| v.memory = trace.finish.memory);
    assert!(matches!(run(&next, &world()).job(), Some(Job::Stop { mode: StopMode::Immediate, .. })));
}

#[test]
fn without_the_lock_the_server_comes_back_at_once() {
    let began = after(&leading(), &conflict());
    let down = over(view().leader("b").down(ControlState::InProduction), began, JobResult::Done);
    let trace = does(down, world(), "starting after demotion", Some(JobKind::Follow));
    assert!(matches!(trace.job(), Some(Job::Follow { upstream: Some(u), .. }) if u.name == "b"));
    assert_eq!(trace.release(), None);
}

#[test]
fn an_offline_demotion_ends_read_only_without_upstream() {
    let began = after(&leading().without_dcs().lease(5), &world());
    assert!(began.0.lease_until.is_some(), "until the server is down");
    for view in [leading().without_dcs(), leading(), view().leader("b")] {
        let down = over(view.down(ControlState::ShutDown), began.clone(), stopped());
        let trace = does(down, world(), "starting after demotion", Some(JobKind::Follow));
        assert!(matches!(trace.job(), Some(Job::Follow { upstream: None, .. })));
        assert_eq!((trace.release(), trace.finish.memory.lease_until), (None, None));
    }
    // a primary that is being stopped for this reason does not renew the lock
    let trace = run(&running(leading(), began, JobPhase::Stopping), &world());
    assert!(!trace.asked.contains(&Command::RenewLeader));
}

#[test]
fn an_old_primary_is_rewound_before_it_comes_back() {
    let down = over(leading().down(ControlState::ShutDown), switchover(), stopped());
    let memory = run(&down, &both()).finish.memory;
    let led = view().leader("b").down(ControlState::ShutDown).change(|v| {
        v.memory = memory;
        v.memory.rewind.state = crate::ha::memory::RewindState::Check;
        v.global.use_pg_rewind = true;
        v.server.role = Role::Demoted;
    });
    let diverged = world().change(|w| {
        let history = vec![(crate::types::Timeline(1), Lsn(800))];
        let timeline = crate::types::Timeline(2);
        w.leader_point = Some(Outcome::LeaderPoint { read_write: true, timeline, lsn: Lsn(2000), history });
    });
    does(led, diverged, "running pg_rewind from b", Some(JobKind::Rewind));
}

#[test]
fn a_release_without_response_is_repeated_and_never_renewed() {
    let mute = || world().peer(peer("b", 1050)).change(|w| w.release = Some(Outcome::Unknown("late".to_owned())));
    let down = over(leading().down(ControlState::ShutDown), switchover(), stopped());
    let trace = run(&down, &mute());
    let next = leading().down(ControlState::ShutDown).change(|v| {
        v.memory = trace.finish.memory;
        v.now = v.now + secs(1);
    });
    let trace = run(&next, &mute());
    assert_eq!(trace.release(), Some(None));
    assert!(!trace.asked.contains(&Command::RenewLeader));
}

#[test]
fn a_stop_has_a_limit_only_in_a_synchronous_mode() {
    use crate::config::settings::SynchronousMode::{self, Off, On, Quorum};
    let limit = |mode: SynchronousMode, standby_cluster: bool, change: fn(View) -> View| {
        let view = change(leading()).change(|v| {
            v.global.primary_stop_timeout = Some(secs(15));
            v.global.synchronous_mode = mode;
            v.global.standby_cluster = standby_cluster.then(crate::config::StandbyCluster::default);
        });
        match run(&view, &both()).job() {
            Some(Job::Stop { mode: StopMode::Fast, timeout, .. }) => *timeout,
            other => panic!("{other:?}"),
        }
    };
    let changes: [fn(View) -> View; 3] = [|v| v.failover(Some("a"), None), ending, |v| v.without_dcs().lease(5)];
    for change in changes {
        assert_eq!(limit(Off, false, change), None);
        for mode in [On, Quorum] {
            assert_eq!(limit(mode, false, change), Some(secs(15)));
        }
    }
    assert_eq!(limit(On, true, ending), None, "a standby cluster has no synchronous mode");
}

// --- agent shutdown ---

fn ending(view: View) -> View {
    view.change(|v| v.stopping = true)
}

#[track_caller]
fn ended_ok(trace: &Trace) {
    assert_eq!(trace.finish.exit, Some(Exit { code: 0, reason: String::new(), leave_postgres: false }));
}

#[test]
fn the_end_of_a_replica() {
    let began = after(&ending(view().leader("b")), &world());
    let expected = Job::Stop { mode: StopMode::Fast, checkpoint: false, timeout: None, role: None };
    assert_eq!(began.1, expected);
    let trace = logs(running(ending(view().leader("b")), began.clone(), JobPhase::Stopping), world(), "");
    assert_eq!(trace.finish.exit, None);
    let down =
        ending(view().leader("b").down(ControlState::ShutDownInRecovery).change(|v| v.server.state = PgState::Stopped));
    let trace = logs(over(down, began, JobResult::Done), world(), "");
    ended_ok(&trace);
    assert_eq!(trace.member_key().unwrap().state, Some(PgState::Stopped));
    assert_eq!(trace.release(), None);
    ended_ok(&run(&ending(view().down(ControlState::ShutDown)), &world()));
}

#[test]
fn a_leader_without_a_successor_keeps_the_lock_for_the_copy_of_its_last_wal() {
    use crate::cluster::backup::{Backup, BackupState, Catalog};
    let began = after(&ending(leading()), &world());
    let end = |world: World, seconds: u64, change: fn(&mut BackupState, Lsn)| {
        let view = leading().down(ControlState::ShutDown).change(|v| v.server.state_since = v.now - secs(seconds));
        let catalog = Some(Catalog { backups: vec![Backup::default()], ..Catalog::default() });
        let mut own = BackupState { catalog, ready: ["a".to_owned()].into(), ..BackupState::default() };
        change(&mut own, view.server.facts.control.as_ref().unwrap().checkpoint_lsn);
        let data = serde_json::json!({"backup": {"repo": "/r", "repositories": {"far": {"repo": "/far"}}}});
        let view = view.cluster_with(|c| {
            let data = data.as_object().cloned().unwrap().into();
            c.config = Some(crate::cluster::ClusterConfig { data, revision: Default::default() });
            c.backup = Some(BackupState::default().changed(Some("far"), |it| *it = own.clone()).into());
        });
        let trace = run(&over(ending(view), began.clone(), stopped()), &world);
        assert_eq!(trace.release().is_some(), trace.finish.exit.is_some());
        (trace.release().is_some(), trace.logged("repository far may lack"))
    };
    assert_eq!(end(world(), 14, |_, _| ()), (false, false));
    assert_eq!(end(world(), 0, |it, checkpoint| it.copied_for_stop = Some(checkpoint)), (true, false));
    assert_eq!(end(world().peer(peer("b", 100_000)), 0, |_, _| ()), (true, false), "the successor copies");
    assert_eq!(end(world(), 15, |_, _| ()), (true, true));
    assert_eq!(end(world(), 0, |it, _| it.ready.clear()), (true, true), "the repository is down");
}

#[test]
fn the_end_of_a_leader() {
    let began = after(&ending(leading()), &world());
    let phase = JobPhase::ShutDown { checkpoint: Lsn(1100), release: Lsn(1050) };
    // archiving: the lock is released if a candidate has all WAL, otherwise the position is published
    let trace = run(&running(ending(leading()), began.clone(), phase.clone()), &world().peer(peer("b", 1100)));
    assert_eq!((trace.release(), trace.finish.exit), (Some(Some(Lsn(1050))), None));
    let trace = run(&running(ending(leading()), began.clone(), phase), &world().peer(peer("b", 1099)));
    assert_eq!((trace.release(), trace.status().and_then(|s| s.optime)), (None, Some(Lsn(1050))));
    // the stop: the lock is held
    let trace = run(&running(ending(leading()), began.clone(), JobPhase::Stopping), &world());
    assert_eq!(trace.asked, [Command::RenewLeader]);
    // the server is down: the lock is released
    let trace = run(&over(ending(leading().down(ControlState::ShutDown)), began.clone(), stopped()), &world());
    assert_eq!(trace.release(), Some(Some(Lsn(1050))));
    ended_ok(&trace);
    // the stop failed: an immediate one, once; when that fails too the key stays
    let failed = || JobResult::Failed("x".to_owned());
    let trace = run(&over(ending(leading()), began.clone(), failed()), &world());
    assert!(matches!(trace.job(), Some(Job::Stop { mode: StopMode::Immediate, .. })));
    assert_eq!((trace.release(), trace.finish.exit.clone()), (None, None));
    let escalated = after(&over(ending(leading()), began.clone(), failed()), &world());
    let trace = run(&over(ending(leading()), escalated, failed()), &world());
    assert_eq!(trace.release(), None);
    assert!(trace.logged("PostgreSQL shutdown failed, leader key not removed."));
    assert!(trace.finish.exit.is_some_and(|e| e.code != 0 && e.leave_postgres));
    // the lock is lost: immediate
    let trace = run(&running(ending(leading()), began.clone(), JobPhase::Stopping), &conflict());
    assert!(matches!(trace.job(), Some(Job::Stop { mode: StopMode::Immediate, .. })));
    // the DCS is unreachable: the stop continues
    let trace = run(&running(ending(leading()).without_dcs(), began.clone(), JobPhase::Stopping), &world());
    assert_eq!((trace.job(), trace.finish.exit.clone()), (None, None));
    ended_ok(&run(&over(ending(leading().down(ControlState::ShutDown)).without_dcs(), began, stopped()), &world()));
}

#[test]
fn the_end_in_pause_leaves_everything() {
    let trace = logs(ending(leading().paused()), world(), "");
    assert!(trace.logged("Leader key is not deleted and Postgresql is not stopped due paused state"));
    assert!(trace.finish.exit.as_ref().is_some_and(|e| e.code == 0 && e.leave_postgres));
    assert_eq!((trace.release(), trace.job()), (None, None));
    // A restart in progress completes: its server is up before the agent exits, or comes up without it.
    let restart = |phase| {
        let trace = run(&ending(leading().paused().job(Job::Restart { timeout: None }, phase)), &world());
        (trace.finish.commands.contains(&Command::CancelJob), trace.finish.exit.is_some())
    };
    assert_eq!(restart(JobPhase::Checkpoint), (true, true));
    assert_eq!(restart(JobPhase::Stopping), (false, false));
    assert_eq!(restart(JobPhase::WaitReady), (false, true));
    // A hung stop delays the agent's exit by five minutes.
    let mut view = ending(leading().paused().job(Job::Restart { timeout: None }, JobPhase::Stopping));
    let mut waits = |seconds| {
        view.now = view.now + secs(seconds);
        let trace = run(&view, &world());
        view.memory = trace.finish.memory.clone();
        (trace.finish.wake_in, trace.finish.exit.is_none())
    };
    assert_eq!(waits(0), (Some(secs(300)), true));
    assert_eq!(waits(299), (Some(secs(1)), true));
    assert!(!waits(1).1);
}

#[test]
fn the_end_cancels_long_work_first() {
    let trace = run(&ending(view().leader("b").job(Job::CrashRecovery, JobPhase::Working)), &world());
    assert!(trace.finish.commands.contains(&Command::CancelJob));
    assert_eq!((trace.job(), trace.finish.exit.clone()), (None, None));
}

#[test]
fn a_lease_is_not_shown_while_a_demotion_is_under_way() {
    let before = leading();
    assert!(run(&before, &both()).finish.memory.shown_lease().is_some());
    let unreachable = leading().without_dcs().lease(5);
    let trace = run(&unreachable, &both());
    assert_eq!(trace.sentence(), "demoted self because DCS is not accessible and I was a leader");
    assert!(trace.finish.memory.lease_until.is_some(), "the fence needs it");
    assert_eq!(trace.finish.memory.shown_lease(), None);
    let (memory, _) = switchover();
    assert_eq!(memory.shown_lease(), None);
}

#[test]
fn a_divergence_is_looked_for_though_it_was_not_known_yet_whether_pg_rewind_works() {
    use crate::ha::memory::RewindState;
    // The first cycle of a process that finds its server running as a primary, and another leader.
    let first = self::view().primary().leader("b").change(|v| {
        v.global.use_pg_rewind = true;
        v.server.pg_rewind_works = None;
        v.memory.rewind.state = RewindState::Initial;
    });
    let trace = run(&first, &world());
    assert!(matches!(trace.job(), Some(Job::Stop { mode: StopMode::Immediate, .. })));
    // Started as a standby it may stream from the leader for a while, without any sign of the divergence.
    let diverged = world().change(|w| {
        let history = vec![(crate::types::Timeline(1), Lsn(800))];
        let timeline = crate::types::Timeline(2);
        w.own_timeline = Some(1);
        w.leader_point = Some(Outcome::LeaderPoint { read_write: true, timeline, lsn: Lsn(2000), history });
    });
    let standby = |works: Option<bool>| {
        let memory = Memory { demotion: Default::default(), ..trace.finish.memory.clone() };
        self::view().leader("b").change(|v| {
            v.global.use_pg_rewind = true;
            v.server.pg_rewind_works = works;
            v.memory = memory;
        })
    };
    assert_eq!(run(&standby(None), &diverged).job(), None);
    does(standby(Some(true)), diverged, "running pg_rewind from b", Some(JobKind::Rewind));
}

#[test]
fn a_superseded_primary_is_not_started_before_it_is_rewound() {
    let first = self::view().primary().leader("b").history(&[(1, 800)]).change(|v| v.global.use_pg_rewind = true);
    let memory = run(&first, &world()).finish.memory;
    let stopped = |memory: &Memory| {
        let view = first.clone().down(crate::cluster::ControlState::InProduction);
        view.change(|v| (v.memory, v.server.role) = (memory.clone(), Role::Demoted))
    };
    let trace = run(&stopped(&memory), &world());
    assert_eq!(trace.job(), None);
    assert_eq!(run(&stopped(&trace.finish.memory), &world()).job(), Some(&Job::CrashRecovery));
    let without_rewind = stopped(&memory).change(|v| v.global.use_pg_rewind = false);
    assert_eq!(run(&without_rewind, &world()).job().map(Job::kind), Some(JobKind::Follow));
}

#[test]
fn a_pause_leaves_the_server_running_only_if_it_can_outlive_the_agent() {
    let stopping = |ends_container| {
        let view = view().primary().leader("a").paused();
        run(&view.change(|v| (v.stopping, v.me.ends_container) = (true, ends_container)), &world())
    };
    assert!(stopping(false).job().is_none() && stopping(false).finish.exit.is_some_and(|exit| exit.leave_postgres));
    assert!(matches!(stopping(true).job(), Some(Job::Stop { mode: StopMode::Fast, .. })));
}
