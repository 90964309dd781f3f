//! A primary cluster that becomes a standby cluster.

use crate::cluster::*;
use crate::ha::memory::{DemoteMode, Memory};
use crate::ha::testing::*;
use crate::ha::{Command, Job, JobEnd, JobId, JobKind, JobPhase, JobReport, JobResult, Outcome, View};
use crate::types::Lsn;

const BEGINS: &str = "cannot be a real primary in standby cluster";
const GOES_ON: &str = "updated leader lock during demoting to a standby cluster";

/// The primary of a cluster whose configuration has just gained `standby_cluster`.
fn leading() -> View {
    view().primary().standby_cluster().member("b", 1100).leader("a")
}

#[track_caller]
fn begun(world: &World) -> (Memory, Job) {
    let trace = run(&leading(), world);
    assert_eq!(trace.sentence(), BEGINS);
    (trace.finish.memory.clone(), trace.job().unwrap().clone())
}

fn running(view: View, (memory, job): (Memory, Job), phase: JobPhase) -> View {
    let since = view.now;
    view.change(|v| {
        v.memory = memory;
        v.server.job = Some(JobReport { id: JobId(41), job, phase, since, cancelled: false });
    })
}

/// The server is down, and the previous cycle's job has ended with `result`.
fn over(view: View, (memory, job): (Memory, Job), result: JobResult) -> View {
    let at = view.now;
    view.down(ControlState::ShutDown).change(|v| {
        v.memory = memory;
        v.server.role = Role::Demoted;
        v.server.state = PgState::Stopped;
        v.server.ended = vec![JobEnd { id: JobId(41), job, result, at }];
    })
}

fn stopped() -> JobResult {
    JobResult::Stopped { checkpoint: Lsn(1100), release: Lsn(1050) }
}

fn archiving() -> World {
    world().peer(peer("b", 1100)).change(|w| w.archives = true)
}

fn starts_as_standby_leader(trace: &Trace) -> bool {
    let remote = |u: &Option<Box<Upstream>>| u.as_ref().is_some_and(|u| !u.is_member);
    matches!(trace.job(), Some(Job::Follow { upstream, role: Role::StandbyLeader, .. }) if remote(upstream))
}

#[test]
fn the_primary_stops_fast_archives_and_starts_again_with_the_lock() {
    let trace = does(leading(), archiving(), BEGINS, Some(JobKind::Stop));
    let stop = Job::Stop { mode: StopMode::Fast, checkpoint: false, timeout: None, role: Some(Role::Demoted) };
    assert_eq!(trace.job(), Some(&stop));
    assert!(trace.logged("Demoting self (demote-cluster)") && trace.finish.memory.shown_lease().is_none());
    // The lock is renewed during the stop, and kept even if another member has received all WAL.
    let shut = JobPhase::ShutDown { checkpoint: Lsn(1100), release: Lsn(1050) };
    for phase in [JobPhase::Stopping, shut] {
        let trace = logs(running(leading(), begun(&archiving()), phase), archiving(), GOES_ON);
        assert_eq!(trace.asked, [Command::RenewLeader]);
    }
    // After the stop, the last segment is archived first.
    let down = over(leading(), begun(&archiving()), stopped());
    let trace = does(down, archiving(), GOES_ON, Some(JobKind::ArchiveCheckpoint));
    assert_eq!(trace.callbacks(), [(CallbackEvent::OnStop, Role::Primary)]);
    let archive = (trace.finish.memory.clone(), Job::ArchiveCheckpoint);
    let stopped_view = || leading().down(ControlState::ShutDown).change(|v| v.server.role = Role::Demoted);
    let beside = running(stopped_view(), archive.clone(), JobPhase::Working);
    assert_eq!(logs(beside, archiving(), GOES_ON).asked, [Command::RenewLeader]);
    // It then starts as the standby leader, even if archiving failed. The checkpoint's position is published.
    for result in [JobResult::Done, JobResult::Failed("x".to_owned())] {
        let view = over(leading(), archive.clone(), result);
        let trace = does(view, archiving(), "starting after demotion", Some(JobKind::Follow));
        assert!(starts_as_standby_leader(&trace), "{:?}", trace.job());
        assert_eq!((trace.release(), trace.callbacks()), (None, vec![]));
        assert_eq!(trace.status().and_then(|s| s.optime), Some(Lsn(1100)));
        assert!(trace.finish.memory.lease_until.is_some());
    }
}

#[test]
fn without_an_archive_the_lock_may_go_to_a_member_that_has_all_wal() {
    let plain = || world().peer(peer("b", 1100));
    let shut = JobPhase::ShutDown { checkpoint: Lsn(1100), release: Lsn(1050) };
    let trace = run(&running(leading(), begun(&plain()), shut.clone()), &plain());
    assert_eq!(trace.release(), Some(Some(Lsn(1100))), "where the checkpoint is, not the record before it");
    // No member has the checkpoint: the lock is kept, and nothing is archived.
    let behind = || world().peer(peer("b", 1099));
    assert_eq!(run(&running(leading(), begun(&behind()), shut), &behind()).release(), None);
    let down = over(leading(), begun(&behind()), stopped());
    let trace = does(down, behind(), "starting after demotion", Some(JobKind::Follow));
    assert!(starts_as_standby_leader(&trace));
    assert!(trace.logged("Not archiving latest checkpoint WAL file. Archiving is not configured."));
    assert_eq!(trace.callbacks(), [(CallbackEvent::OnStop, Role::Primary)]);
    // Released: as in a switchover, other members get two seconds.
    let (memory, job) = begun(&plain());
    let given = over(leading(), (memory, job), stopped())
        .change(|v| v.memory.demotion.current.as_mut().unwrap().released = true);
    let given = given.cluster_with(|c| c.leader = None);
    logs(given.clone(), plain(), "waiting for a new leader after demotion");
    let trace = does(given.leader("b"), plain(), "starting after demotion", Some(JobKind::Follow));
    assert!(matches!(trace.job(), Some(Job::Follow { role: Role::Replica, .. })));
}

#[test]
fn a_primary_without_the_lock_is_demoted_cleanly() {
    let without = || view().primary().standby_cluster().leader("b");
    let trace = does(without(), world(), "cannot be a real primary in a standby cluster", Some(JobKind::Stop));
    assert!(matches!(trace.job(), Some(Job::Stop { mode: StopMode::Fast, .. })));
    let memory = (trace.finish.memory.clone(), trace.job().unwrap().clone());
    // The clean stop may finish, because no member can be promoted. That changes once the section is removed.
    let trace = logs(
        running(without(), memory.clone(), JobPhase::Stopping),
        world(),
        "demoting to a standby cluster in progress",
    );
    assert_eq!(trace.asked, []);
    let detached = running(without(), memory.clone(), JobPhase::Stopping).change(|v| v.global.standby_cluster = None);
    let trace = run(&detached, &world());
    assert!(matches!(trace.job(), Some(Job::Stop { mode: StopMode::Immediate, .. })), "{:?}", trace.job());
    // It starts as a replica of the leader.
    let down = over(without(), memory, stopped());
    let trace = does(down, world(), "starting after demotion", Some(JobKind::Follow));
    assert!(matches!(trace.job(), Some(Job::Follow { role: Role::Replica, .. })));
}

#[test]
fn a_stop_that_fails_becomes_an_immediate_one() {
    let (memory, job) = begun(&archiving());
    let failed = leading().change(|v| {
        let result = JobResult::Failed("x".to_owned());
        v.server.ended = vec![JobEnd { id: JobId(41), job, result, at: v.now }];
        v.memory = memory;
    });
    let trace = run(&failed, &archiving());
    assert!(matches!(trace.job(), Some(Job::Stop { mode: StopMode::Immediate, .. })), "{:?}", trace.job());
    assert_eq!(trace.finish.memory.demotion.current.as_ref().map(|d| d.mode), Some(DemoteMode::Immediate));
}

#[test]
fn in_pause_the_primary_stays() {
    logs(leading().paused(), world(), "PAUSE: continue to run as primary without lock");
}

#[test]
fn what_would_become_a_primary_is_ended() {
    let demotes = |view: View| {
        let trace = run(&view, &archiving());
        assert_eq!(trace.finish.memory.demotion.current.as_ref().map(|d| d.mode), Some(DemoteMode::Cluster));
        assert_eq!(trace.sentence(), BEGINS);
    };
    let standby = || view().standby_cluster().member("b", 1100).leader("a");
    let start = Job::StartPrimary { timeout: secs(300) };
    demotes(leading().starting(1).change(|v| v.memory.lease_until = None));
    demotes(leading().starting(1).job(start, JobPhase::WaitReady));
    demotes(leading().job(Job::Restart { timeout: None }, JobPhase::Working));
    let promote = Job::Promote { wait: secs(10), timeline: None };
    let trace = run(&standby().job(promote.clone(), JobPhase::PrePromote), &archiving());
    assert!(trace.all().any(|c| *c == Command::CancelJob) && trace.finish.memory.demotion.current.is_none());
    // The promotion was signalled: the server is demoted once it is a primary.
    let trace = run(&standby().job(promote, JobPhase::Promoting), &archiving());
    assert!(!trace.all().any(|c| *c == Command::CancelJob));
    demotes(leading().signalled());
    let unreachable = run(&leading().without_dcs(), &world());
    assert_eq!(unreachable.finish.memory.demotion.current.map(|d| d.mode), Some(DemoteMode::Offline));
    let lost = world().change(|w| w.renew = Some(Outcome::Conflict));
    assert_eq!(
        run(&leading(), &lost).finish.memory.demotion.current.map(|d| d.mode),
        Some(DemoteMode::ImmediateNolock)
    );
}
