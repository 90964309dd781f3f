//! Restart, scheduled restart, reinitialize.

use crate::cluster::*;
use crate::ha::memory::ScheduledRestart;
use crate::ha::request::RestartFilter;
use crate::ha::testing::*;
use crate::ha::{Command, Job, JobId, JobKind, JobPhase, JobResult, Request, RequestId, ResponseKind, View};
use crate::types::Timeline;
use std::sync::Arc;

#[track_caller]
fn with(filter: RestartFilter) -> Request {
    let Request::Restart { schedule, schedule_text, timeout, body, .. } = restart_request() else { panic!() };
    Request::Restart { schedule, schedule_text, filter, timeout, body }
}

fn reinit(force: bool) -> Request {
    Request::Reinitialize { force, from_leader: false }
}

#[test]
fn a_restart_runs_and_is_answered_at_its_end() {
    for view in [view().leader("b"), view().primary().leader("a"), view().leader("b").paused()] {
        let paused = if view.global.pause { "PAUSE: " } else { "" };
        let trace = does(
            view.clone().request(restart_request()),
            world(),
            &format!("{paused}restart initiated"),
            Some(JobKind::Restart),
        );
        assert_eq!(trace.response(), None);
        assert_eq!(trace.finish.memory.jobs.waiting, [(JobId(41), RequestId(9))]);
        assert!(trace.finish.memory.start.recovering);
        // the waiting request does not start it again
        let waiting = view.change(|v| v.memory = trace.finish.memory).request(restart_request());
        let beside = run(&waiting.job(Job::Restart { timeout: None }, JobPhase::Working), &world());
        assert_eq!((beside.job(), beside.response()), (None, None));
    }
    for (result, kind, text) in [
        (JobResult::Done, ResponseKind::Done, "restarted successfully"),
        (JobResult::StillStarting, ResponseKind::NotDone, "postgres is still starting"),
        (JobResult::Failed("x".to_owned()), ResponseKind::NotDone, "restart failed"),
        (JobResult::Cancelled, ResponseKind::NotDone, "restart failed"),
    ] {
        let view = view().leader("b").ended(Job::Restart { timeout: None }, result);
        let trace = run(&view.change(|v| v.memory.jobs.waiting = vec![(JobId(40), RequestId(9))]), &world());
        assert_eq!(trace.response(), Some((kind, text)));
        assert!(trace.finish.memory.jobs.waiting.is_empty());
    }
    // a restart never creates a second primary, but it starts a stopped standby
    for (recovery_files, job) in [(true, Some(JobKind::Restart)), (false, None)] {
        let view = view().leader("b").down(ControlState::ShutDown).change(|v| {
            v.server.facts.recovery_files = recovery_files;
            v.memory.start.not_before = Some(v.now + secs(9));
        });
        let trace = run(&view.request(restart_request()), &world());
        assert_eq!((trace.job().map(Job::kind), trace.response().is_some()), (job, job.is_none()));
    }
    // with primary_start_timeout 0, a requested restart uses the default timeout
    let eager = view().primary().leader("a").change(|v| v.global.primary_start_timeout = secs(0));
    let trace = run(&eager.request(restart_request()), &world());
    assert_eq!(trace.job(), Some(&Job::Restart { timeout: None }));
    // a stopped server in pause is started by it
    let stopped = view().leader("b").paused().down(ControlState::ShutDown).request(restart_request());
    does(stopped, world(), "PAUSE: restart initiated", Some(JobKind::Restart));
}

#[test]
fn conditions_of_a_restart() {
    let unmet = "restart conditions are not satisfied";
    let role = |role| RestartFilter { role: Some(role), ..RestartFilter::default() };
    let version = |v: &str| RestartFilter { postgres_version: Some(v.to_owned()), ..RestartFilter::default() };
    let pending = RestartFilter { restart_pending: true, ..RestartFilter::default() };
    for (filter, why) in [
        (role(Role::Primary), "host role mismatch"),
        (version("15.18"), "postgres version mismatch"),
        (version("14.9"), "postgres version mismatch"),
        (pending.clone(), "pending restart flag is not set"),
    ] {
        let trace = run(&view().leader("b").request(with(filter)), &world());
        assert_eq!((trace.job(), trace.response()), (None, Some((ResponseKind::NotDone, unmet))));
        assert!(trace.logged(why));
    }
    let flagged = view().leader("b").change(|v| {
        let value = PendingRestartValue { old_value: "1".to_owned(), new_value: "2".to_owned() };
        v.server.pending_restart.insert("max_connections".to_owned(), value);
    });
    for filter in [role(Role::Replica), version("15.19"), pending] {
        assert!(run(&flagged.clone().request(with(filter)), &world()).job().is_some());
    }
}

#[test]
fn requests_that_cannot_be_met_now() {
    let busy = view().leader("b").job(Job::CrashRecovery, JobPhase::Working);
    let text = "doing crash recovery in a single user mode already in progress";
    for request in [restart_request(), reinit(false)] {
        let trace = run(&busy.clone().request(request.clone()), &world());
        assert_eq!(trace.response(), Some((ResponseKind::NotDone, text)));
        let trace = run(&view().leader("b").without_dcs().request(request.clone()), &world());
        assert_eq!(trace.response(), Some((ResponseKind::NotDone, "DCS is not accessible")));
        let trace = run(&view().leader("b").change(|v| v.stopping = true).request(request), &world());
        assert_eq!(trace.response().map(|(kind, _)| kind), Some(ResponseKind::NotDone));
    }
    let trace = run(&view().request(reinit(false)), &world());
    assert_eq!(trace.response(), Some((ResponseKind::NotDone, "Cluster has no leader, can not reinitialize")));
    let trace = run(&view().primary().leader("a").request(reinit(true)), &world());
    assert_eq!(trace.response(), Some((ResponseKind::NotDone, "I am the leader, can not reinitialize")));
    assert_eq!(run(&view().leader("b").request(Request::Wake), &world()).response(), Some((ResponseKind::Done, "")));
}

#[test]
fn a_reinitialization_starts_or_waits_for_the_job_it_cancels() {
    for (view, sentence) in [
        (view().leader("b"), "reinitialize in progress"),
        (view().leader("b").paused(), "PAUSE: reinitialize in progress"),
    ] {
        let trace = does(view.request(reinit(false)), world(), sentence, Some(JobKind::Reinitialize));
        assert_eq!(trace.response(), Some((ResponseKind::Done, "reinitialize started")));
    }
    let busy = view().leader("b").job(Job::CrashRecovery, JobPhase::Working).request(reinit(true));
    let trace = run(&busy, &world());
    assert!(trace.finish.commands.contains(&Command::CancelJob));
    assert_eq!(trace.response(), None);
    // the cancelled job left an empty directory: no ordinary clone precedes the reinitialization
    let cancelled = view().leader("b").empty().request(reinit(true));
    does(cancelled, world(), "reinitialize in progress", Some(JobKind::Reinitialize));
    // a directory that cannot join can be replaced
    let broken = view().leader("b").change(|v| v.server.facts.control = None).request(reinit(false));
    does(broken, world(), "reinitialize in progress", Some(JobKind::Reinitialize));
    // the leader only, by pg_basebackup
    let offered = view().leader("b").member_with("c", |m| m.data.tags = tags(serde_json::json!({"clonefrom": true})));
    let from = |from_leader| {
        let trace = run(&offered.clone().request(Request::Reinitialize { force: false, from_leader }), &world());
        match trace.job() {
            Some(Job::Reinitialize { source: Some(s), basebackup_only, .. }) => (s.name.clone(), *basebackup_only),
            other => panic!("{other:?}"),
        }
    };
    assert_eq!((from(true), from(false)), (("b".to_owned(), true), ("c".to_owned(), false)));
}

fn scheduled(offset: i64, start_time: &str) -> View {
    view().leader("b").change(|v| {
        let data = ScheduledRestartData {
            schedule: "2026-05-01T12:00:00+00:00".to_owned(),
            postmaster_start_time: Some(start_time.to_owned()),
            rest: serde_json::Map::new(),
        };
        let at = v.wall + jiff::SignedDuration::from_secs(offset);
        v.memory.scheduled_restart = Some(ScheduledRestart { at, data });
    })
}

#[test]
fn a_restart_for_later() {
    let Request::Restart { filter, timeout, .. } = restart_request() else { panic!() };
    let at = view().wall + jiff::SignedDuration::from_secs(3600);
    let body = serde_json::json!({"schedule": "x", "role": "replica"}).as_object().cloned().unwrap();
    let request = Request::Restart { schedule: Some(at), schedule_text: None, filter, timeout, body };
    let trace = run(&view().leader("b").request(request.clone()), &world());
    assert_eq!(trace.response(), Some((ResponseKind::Scheduled, "Restart scheduled")));
    let shown = trace.member_key().unwrap().scheduled_restart.clone().unwrap();
    assert_eq!(
        (shown.schedule.as_str(), shown.postmaster_start_time.as_deref()),
        ("2026-05-01T13:00:00+00:00", Some("then"))
    );
    assert_eq!(shown.rest.keys().collect::<Vec<_>>(), ["role"]);
    let again = view().leader("b").change(|v| v.memory = trace.finish.memory.clone());
    let second = run(&again.clone().request(request), &world());
    assert_eq!(second.response(), Some((ResponseKind::Conflict, "Another restart is already scheduled")));
    let trace = run(&again.request(Request::CancelRestart), &world());
    assert_eq!(trace.response(), Some((ResponseKind::Done, "scheduled restart deleted")));
    assert_eq!(trace.finish.memory.scheduled_restart, None);
    let trace = run(&view().leader("b").request(Request::CancelRestart), &world());
    assert_eq!(trace.response(), Some((ResponseKind::NotFound, "no restarts are scheduled")));
}

#[test]
fn a_scheduled_restart_has_its_window() {
    let kept = |trace: &Trace| trace.finish.memory.scheduled_restart.is_some();
    let trace = run(&scheduled(5, "then"), &world());
    assert_eq!((trace.job(), trace.finish.wake_in, kept(&trace)), (None, Some(secs(5)), true));
    for offset in [0, -15] {
        let trace = does(scheduled(offset, "then"), world(), "restart initiated", Some(JobKind::Restart));
        assert!(!kept(&trace));
    }
    let trace = run(&scheduled(-16, "then"), &world());
    assert_eq!((trace.job(), kept(&trace)), (None, false));
    // it is cancelled if the server was restarted meanwhile
    let trace = run(&scheduled(0, "earlier"), &world());
    assert_eq!((trace.job(), kept(&trace)), (None, false));
    assert!(trace.logged("Cancelling scheduled restart: postgres restart has already happened at then"));
    let trace = run(&scheduled(0, "then").paused(), &world());
    assert_eq!((trace.job(), kept(&trace)), (None, true));
    // conditions are checked when it is due
    let filtered = scheduled(0, "then").change(|v| {
        let restart = v.memory.scheduled_restart.as_mut().unwrap();
        restart.data.rest.insert("role".to_owned(), "primary".into());
    });
    let trace = run(&filtered, &world());
    assert_eq!((trace.job(), kept(&trace)), (None, false));
    assert!(trace.logged("Scheduled restart: restart conditions are not satisfied"));
    // without a leader or the DCS it stays pending until its window ends
    let no_leader = |v: &mut View| *v = v.clone().cluster_with(|c| c.leader = None);
    for view in [scheduled(0, "then").change(no_leader), scheduled(0, "then").without_dcs()] {
        let trace = run(&view.tagged(serde_json::json!({"nofailover": true})), &world());
        assert_eq!((trace.job(), kept(&trace)), (None, true));
    }
}

#[test]
fn a_restart_in_a_pause_starts_no_primary_beside_the_leader() {
    let restart = |view: View| run(&view.paused().request(restart_request()), &world());
    let former = || view().primary().member("b", 1000).down(ControlState::ShutDown);
    let on = |timeline| former().change(|v| v.server.facts.control.as_mut().unwrap().timeline = Timeline(timeline));
    // The primary b began timeline 2, and may still run although its agent has stopped and its lock has expired.
    for (view, advice) in
        [(former().leader("b"), "Run patronictl resume"), (on(1).history(&[(1, 10)]), "Do not resume")]
    {
        let refused = restart(view);
        let is_explained = |text: &str| text.contains("second primary") && text.contains(advice);
        assert!(refused.job().is_none() && refused.response().is_some_and(|(_, text)| is_explained(text)));
    }
    let renamed = on(2).history(&[(1, 10)]);
    let crashed_before_its_checkpoint = on(1).history(&[(1, 10)]).cluster_with(|c| {
        Arc::make_mut(c.history.as_mut().unwrap()).lines[0].new_leader = Some("a".to_owned());
    });
    let standby =
        view().leader("b").down(ControlState::ShutDownInRecovery).change(|v| v.server.facts.recovery_files = true);
    for view in [former(), renamed, crashed_before_its_checkpoint, standby] {
        assert_eq!(restart(view).job().map(Job::kind), Some(JobKind::Restart));
    }
}
