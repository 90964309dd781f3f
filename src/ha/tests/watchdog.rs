//! The watchdog in the rules: a required one is a condition for leading, and it is disabled when no primary is left.

use crate::cluster::*;
use crate::ha::memory::DemoteMode;
use crate::ha::testing::*;
use crate::ha::{Command, Exit, Job, JobEnd, JobId, JobKind, JobPhase, JobResult, Outcome, View, WatchdogReport};

const REQUIRED: WatchdogReport = WatchdogReport {
    required: true,
    active: false,
    healthy: true,
    wanted: true,
    guard: GuardState::Off,
    resets: false,
};
const COUNTING: WatchdogReport = WatchdogReport { active: true, resets: true, ..REQUIRED };
const BROKEN: WatchdogReport = WatchdogReport { healthy: false, ..REQUIRED };
const AUTOMATIC: WatchdogReport = WatchdogReport { required: false, ..REQUIRED };
const LEADER: &str = "no action. I am (a), the leader with the lock";

fn with(watchdog: WatchdogReport, view: View) -> View {
    view.change(|v| v.watchdog = watchdog)
}

fn refusing() -> World {
    world().change(|w| w.watchdog = Some(Outcome::Failed("no".to_owned())))
}

fn disables(trace: &Trace) -> bool {
    trace.all().any(|c| *c == Command::WatchdogDisable)
}

fn activates(trace: &Trace) -> bool {
    trace.all().any(|c| *c == Command::WatchdogActivate)
}

#[test]
fn it_is_activated_before_a_promotion() {
    let promoted = "promoted self to leader by acquiring session lock";
    for watchdog in [REQUIRED, AUTOMATIC] {
        let trace = does(with(watchdog, view()), world(), promoted, Some(JobKind::Promote));
        let at = |which: &dyn Fn(&Command) -> bool| trace.asked.iter().position(which).unwrap();
        let (lock, watchdog, promote) = (
            at(&|c| *c == Command::AcquireLeader),
            at(&|c| *c == Command::WatchdogActivate),
            at(&|c| matches!(c, Command::StartJob(_))),
        );
        assert!(lock < watchdog && watchdog < promote, "{:?}", trace.asked);
    }
    // There is no watchdog, or it is already active.
    assert!(!activates(&run(&view(), &world())));
    assert!(!activates(&run(&with(COUNTING, view()), &world())));
}

#[test]
fn a_standby_whose_required_watchdog_fails_gives_the_key_back() {
    let refused = "Not promoting self because watchdog could not be activated";
    let trace = logs(with(REQUIRED, view()), refusing(), refused);
    assert_eq!(trace.release(), Some(None));
    assert!(disables(&trace), "an activation that timed out may have armed it");
    let trace = logs(with(REQUIRED, view().leader("a")), refusing(), refused);
    assert_eq!(trace.release(), Some(None));
    let unreachable = world().change(|w| w.watchdog = Some(Outcome::Failed("no answer in time".to_owned())));
    logs(with(REQUIRED, view()), unreachable, refused);
    // The failure of an optional watchdog is ignored.
    let promoted = "promoted self to leader by acquiring session lock";
    does(with(AUTOMATIC, view()), refusing(), promoted, Some(JobKind::Promote));
}

#[test]
fn a_new_agent_stops_a_standby_before_it_releases_a_lock_that_it_has_found() {
    let found = || view().leader("a").change(|v| v.memory.candidacy.members_awaited = None);
    let refused = "Demoting self because watchdog could not be activated";
    assert_eq!(does(with(REQUIRED, found()), refusing(), refused, Some(JobKind::Stop)).release(), None);
    // The earlier agent's promotion can also complete while the script runs.
    for view in [found(), found().primary()] {
        let trace = run(&view.change(|v| v.memory.promotion.pre_promote_failed = true), &world());
        assert!(matches!(trace.job(), Some(Job::Stop { mode: StopMode::Immediate, .. })), "{trace:?}");
        assert_eq!(trace.release(), None);
    }
}

#[test]
fn a_primary_whose_required_watchdog_fails_steps_down() {
    let leads = || view().primary().leader("a");
    assert!(activates(&logs(with(REQUIRED, leads()), world(), LEADER)));
    let refused = "Demoting self because watchdog could not be activated";
    let trace = does(with(REQUIRED, leads()), refusing(), refused, Some(JobKind::Stop));
    assert!(matches!(trace.job(), Some(Job::Stop { mode: StopMode::Immediate, role: Some(Role::Demoted), .. })));
    assert_eq!(trace.release(), None, "the key is kept until the server is down");
    assert_eq!(trace.finish.memory.demotion.current.as_ref().map(|d| d.mode), Some(DemoteMode::Immediate));
    logs(with(AUTOMATIC, leads()), refusing(), LEADER);
    logs(with(COUNTING, leads()), refusing(), LEADER);
    // in pause it is not activated
    assert!(!activates(&logs(with(REQUIRED, leads().paused()), refusing(), &format!("PAUSE: {LEADER}"))));
}

#[test]
fn a_member_without_a_usable_watchdog_does_not_race() {
    let stands_back = "following a different leader because i am not the healthiest node";
    let trace = logs(with(BROKEN, view()), world(), stands_back);
    assert!(trace.logged("Watchdog device is not usable"));
    assert!(!trace.asked.contains(&Command::AcquireLeader));
    let unneeded = WatchdogReport { required: false, ..BROKEN };
    let promoted = "promoted self to leader by acquiring session lock";
    does(with(unneeded, view()), world(), promoted, Some(JobKind::Promote));
}

#[test]
fn a_peer_without_its_watchdog_blocks_no_member() {
    let promoted = "promoted self to leader by acquiring session lock";
    let rival = |failed| world().peer(PeerStatus { watchdog_failed: failed, ..peer("b", 2000) });
    does(view().member("b", 2000), rival(true), promoted, Some(JobKind::Promote));
    let stands_back = "following a different leader because i am not the healthiest node";
    logs(view().member("b", 2000), rival(false), stands_back);
    // nor is such a member a switchover candidate
    let asked = |failed| {
        let leads = view().primary().leader("a").member("b", 1000).failover(Some("a"), Some("b"));
        run(&leads, &world().peer(PeerStatus { watchdog_failed: failed, ..peer("b", 1000) })).job().is_some()
    };
    assert!(asked(false) && !asked(true));
}

#[test]
fn a_pause_disables_it() {
    for view in [view().primary().leader("a"), view().leader("a"), view().leader("b")] {
        assert!(disables(&run(&with(COUNTING, view.paused()), &world())));
    }
    assert!(!disables(&run(&with(COUNTING, view().primary().leader("a")), &world())));
    assert!(!disables(&run(&with(REQUIRED, view().primary().leader("a").paused()), &world())), "it is not on");
}

#[track_caller]
fn demoting(no_clients: bool) -> View {
    let begun = run(&with(COUNTING, view().primary().leader("a").without_dcs().lease(5)), &world());
    let job = begun.job().cloned().unwrap();
    assert!(!disables(&begun), "sessions may write still");
    let view = with(COUNTING, view().primary().leader("a").without_dcs()).job(job, JobPhase::Stopping);
    view.change(|v| {
        v.memory = begun.finish.memory.clone();
        if let Some(job) = v.server.job.as_mut() {
            job.id = JobId(41);
        }
        v.server.no_clients = no_clients;
    })
}

#[test]
fn a_demotion_disables_it_once_no_session_is_left() {
    assert!(!disables(&run(&demoting(false), &world())));
    assert!(disables(&run(&demoting(true), &world())));
    // and at the latest when the server is down
    let view = demoting(false).down(ControlState::ShutDown).change(|v| {
        let job = v.server.job.take().unwrap().job;
        let result = JobResult::Stopped { checkpoint: crate::types::Lsn(1100), release: crate::types::Lsn(1050) };
        v.server.ended = vec![JobEnd { id: JobId(41), job, result, at: v.now }];
    });
    assert!(disables(&run(&view, &world())));
}

#[track_caller]
fn ending(no_clients: bool, phase: JobPhase) -> View {
    let begun = run(&with(COUNTING, view().primary().leader("a").change(|v| v.stopping = true)), &world());
    let job = begun.job().cloned().unwrap();
    assert!(!disables(&begun));
    with(COUNTING, view().primary().leader("a").job(job, phase)).change(|v| {
        v.memory = begun.finish.memory.clone();
        v.stopping = true;
        if let Some(job) = v.server.job.as_mut() {
            job.id = JobId(41);
        }
        v.server.no_clients = no_clients;
    })
}

#[test]
fn the_end_of_the_process_disables_it_when_sessions_are_gone() {
    assert!(!disables(&run(&ending(false, JobPhase::Stopping), &world())));
    assert!(disables(&run(&ending(true, JobPhase::Stopping), &world())));
    let left = with(COUNTING, view().primary().leader("a").paused().change(|v| v.stopping = true));
    let trace = run(&left, &world());
    assert!(disables(&trace) && trace.finish.exit.is_some());
}

#[test]
fn a_stop_that_failed_leaves_it_running() {
    let failed = |escalated| {
        ending(false, JobPhase::Stopping).change(|v| {
            let job = v.server.job.take().unwrap().job;
            let result = JobResult::Failed("it hangs".to_owned());
            v.server.ended = vec![JobEnd { id: JobId(41), job, result, at: v.now }];
            if let Some(end) = v.memory.process_end.as_mut() {
                end.escalated = escalated;
            }
        })
    };
    let trace = run(&failed(false), &world());
    assert!(trace.job().is_some() && !disables(&trace), "an immediate stop is tried first");
    let trace = run(&failed(true), &world());
    assert!(trace.logged("PostgreSQL shutdown failed, leader key not removed. Leaving watchdog running."));
    assert!(!disables(&trace) && trace.release().is_none());
    assert!(matches!(trace.finish.exit, Some(Exit { code: 1, leave_postgres: true, .. })));
    let trace = run(&with(REQUIRED, failed(true)), &world());
    assert!(trace.logged("leader key not removed.") && !trace.logged("Leaving watchdog running"));
}

#[test]
fn it_is_disabled_where_there_is_nothing_to_end() {
    // the data directory is missing
    assert!(disables(&run(&with(COUNTING, view().empty().leader("a")), &world())));
    // the server did not start
    let failed = view().down(ControlState::InArchiveRecovery).leader("a").change(|v| v.memory.start.recovering = true);
    assert!(disables(&run(&with(COUNTING, failed), &world())));
    // a standby without the lock: the watchdog would not be fed
    assert!(disables(&run(&with(COUNTING, view().leader("b")), &world())));
    // a crashed primary is restarted under the lock: the watchdog stays active
    let crashed = view().primary().leader("a").down(ControlState::InProduction);
    let trace = run(&with(COUNTING, crashed), &world());
    assert_eq!((trace.job().map(Job::kind), disables(&trace)), (Some(JobKind::StartPrimary), false));
}

#[test]
fn a_new_cluster_needs_it_before_its_keys_are_written() {
    let made = || {
        let view = view().primary().change(|v| {
            v.memory.bootstrap.begin();
            v.memory.bootstrap.complete();
        });
        with(REQUIRED, view.cluster_with(|c| c.initialize = Some(String::new())))
    };
    assert!(activates(&logs(made(), world(), "initialized a new cluster")));
    let trace = run(&made(), &refusing());
    assert!(trace.logged("Cancelling bootstrap because watchdog activation failed"));
    assert_eq!(trace.job(), Some(&Job::MoveDataAside));
    let written = |c: &Command| matches!(c, Command::Initialize { .. } | Command::WriteConfig { .. });
    assert!(!trace.all().any(written) && trace.all().any(|c| *c == Command::CancelInitialize));
}
