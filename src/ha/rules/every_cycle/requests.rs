//! Handles REST requests. Each gets a response in the cycle that sees it, or when its job ends.

use crate::cluster::ScheduledRestartData;
use crate::ha::cycle::{Cycle, EarlyExit, Step};
use crate::ha::memory::{ScheduledRestart, StartEvent};
use crate::ha::rules::repair::discard::{self, NewCopy, Reason};
use crate::ha::rules::step_down::restart;
use crate::ha::{Command, Decision, PendingRequest, Request, RequestId, ResponseKind, upstream};

/// Requests that need neither the cluster nor the server.
pub fn settle(cycle: &mut Cycle<'_>) {
    for pending in &cycle.view.requests {
        match &pending.request {
            Request::Wake => cycle.respond(pending.id, ResponseKind::Done, ""),
            Request::CancelRestart => match cycle.memory.scheduled_restart.take() {
                Some(_) => cycle.respond(pending.id, ResponseKind::Done, "scheduled restart deleted"),
                None => cycle.respond(pending.id, ResponseKind::NotFound, "no restarts are scheduled"),
            },
            Request::Restart { schedule: Some(_), .. } => schedule(cycle, pending),
            Request::Restart { .. } | Request::Reinitialize { .. } => {}
        }
    }
}

fn schedule(cycle: &mut Cycle<'_>, pending: &PendingRequest) {
    let Request::Restart { schedule: Some(at), schedule_text, body, .. } = &pending.request else { return };
    if cycle.memory.scheduled_restart.is_some() {
        return cycle.respond(pending.id, ResponseKind::Conflict, "Another restart is already scheduled");
    }
    let mut rest = body.clone();
    rest.shift_remove("schedule");
    let data = ScheduledRestartData {
        schedule: schedule_text.clone().unwrap_or_else(|| restart::isoformat(*at)),
        postmaster_start_time: cycle.view.status.as_ref().and_then(|s| s.postmaster_start_time.clone()),
        rest,
    };
    cycle.memory.scheduled_restart = Some(ScheduledRestart { at: *at, data });
    cycle.respond(pending.id, ResponseKind::Scheduled, "Restart scheduled");
}

/// Handles restart and reinitialize requests at the end of a cycle whose result is `rule`.
pub fn act(cycle: &mut Cycle<'_>, rule: Decision) -> Step {
    let ending = cycle.memory.process_end.is_some() || cycle.exit.is_some();
    if ending || cycle.view.cluster.is_err() {
        return Ok(rule);
    }
    let mut result = rule;
    for pending in &cycle.view.requests {
        let waits = cycle.memory.jobs.is_waiting(pending.id);
        if waits || cycle.is_answered(pending.id) {
            continue;
        }
        let begun = match &pending.request {
            Request::Restart { filter, timeout, .. } => restart_now(cycle, pending.id, filter, *timeout)?,
            Request::Reinitialize { force, from_leader } => reinitialize(cycle, pending.id, *force, *from_leader)?,
            Request::CancelRestart | Request::Wake => None,
        };
        result = begun.unwrap_or(result);
    }
    Ok(result)
}

/// Whether a reinitialization is waiting for a job that it cancelled. No other job may start before it.
pub fn reinitialization_is_next(cycle: &Cycle<'_>) -> bool {
    let is_next = |pending: &PendingRequest| {
        matches!(pending.request, Request::Reinitialize { .. }) && !cycle.is_answered(pending.id)
    };
    let possible = !cycle.facts.running && !cycle.facts.unlocked && !cycle.facts.has_lock && cycle.job.is_none();
    possible && cycle.view.requests.iter().any(is_next)
}

/// Why no job can begin now.
fn busy(cycle: &Cycle<'_>) -> Option<String> {
    if cycle.job.is_some() || cycle.memory.demotion.is_under_way() {
        Some(format!("{} already in progress", cycle.action()))
    } else if cycle.memory.bootstrap.is_running() {
        Some("bootstrap already in progress".to_owned())
    } else {
        cycle.memory.operation.owns_server().then(|| "operation already in progress".to_owned())
    }
}

fn restart_now(
    cycle: &mut Cycle<'_>,
    id: RequestId,
    filter: &crate::ha::request::RestartFilter,
    timeout: Option<std::time::Duration>,
) -> Result<Option<Decision>, EarlyExit> {
    if let Some(text) = busy(cycle) {
        cycle.respond(id, ResponseKind::NotDone, text);
        return Ok(None);
    }
    // Without recovery files it would start as a primary. This cycle can have released the lock.
    let facts = &cycle.facts;
    let leads = facts.has_lock && facts.is_leader;
    if !facts.running && !leads && !facts.paused && !cycle.view.server.facts.recovery_files {
        cycle.respond(id, ResponseKind::NotDone, "postgres is not running, and waits to follow the leader");
        return Ok(None);
    }
    if restart::must_wait(cycle, filter) {
        return Ok(None);
    }
    match restart::start(cycle, filter, timeout)? {
        Ok(job) => {
            cycle.memory.jobs.wait(job, id);
            Ok(Some(Decision::RestartInitiated))
        }
        Err(text) => {
            cycle.respond(id, ResponseKind::NotDone, text);
            Ok(None)
        }
    }
}

fn reinitialize(
    cycle: &mut Cycle<'_>,
    id: RequestId,
    force: bool,
    from_leader: bool,
) -> Result<Option<Decision>, EarlyExit> {
    let refusal = if cycle.facts.unlocked {
        Some("Cluster has no leader, can not reinitialize".to_owned())
    } else if cycle.facts.has_lock {
        Some("I am the leader, can not reinitialize".to_owned())
    } else {
        let memory = &cycle.memory;
        let must_finish =
            memory.bootstrap.is_running() || memory.demotion.is_under_way() || memory.operation.owns_server();
        if force && !must_finish { None } else { busy(cycle) }
    };
    if let Some(text) = refusal {
        cycle.respond(id, ResponseKind::NotDone, text);
        return Ok(None);
    }
    if cycle.job.is_some() {
        // The next cycle begins when the job has ended; the request waits for it.
        cycle.warn(format!("Cancelling long running task {}", cycle.action()));
        cycle.defer(Command::CancelJob);
        return Ok(None);
    }
    let Some((from, source)) = upstream::to_clone(cycle.view, &cycle.cluster, from_leader) else {
        cycle.respond(id, ResponseKind::NotDone, "Cluster has no leader, can not reinitialize");
        return Ok(None);
    };
    let whom = upstream::to_follow(cycle.view, &cycle.cluster).map(Box::new);
    let copy = NewCopy { source: Some(Box::new(source)), upstream: whom, basebackup_only: from_leader };
    match discard::start(cycle, "reinitialize", Reason::Requested(copy))? {
        Ok(_) => {
            cycle.info(format!("reinitializing {from}"));
            cycle.memory.rewind.reset();
            cycle.memory.callbacks.expect(StartEvent::Start);
            cycle.memory.start.abandon();
            cycle.respond(id, ResponseKind::Done, "reinitialize started");
            Ok(Some(Decision::JobInProgress("reinitialize".to_owned())))
        }
        Err(_) => {
            cycle.respond(id, ResponseKind::NotDone, format!("{} already in progress", cycle.action()));
            Ok(None)
        }
    }
}

/// Refuses the remaining requests if the DCS is unreachable or the agent is shutting down.
pub fn refuse_rest(cycle: &mut Cycle<'_>) {
    let ending = cycle.memory.process_end.is_some() || cycle.exit.is_some();
    let dcs_is_unreachable = cycle.view.cluster.is_err();
    if !ending && !dcs_is_unreachable {
        return;
    }
    let text = if ending { "Patroni is shutting down" } else { "DCS is not accessible" };
    for pending in &cycle.view.requests {
        let waits = cycle.memory.jobs.is_waiting(pending.id);
        if !waits && !cycle.is_answered(pending.id) {
            cycle.respond(pending.id, ResponseKind::NotDone, text);
        }
    }
    if cycle.exit.is_some() {
        for id in cycle.memory.jobs.take_requests(None) {
            cycle.respond(id, ResponseKind::NotDone, text);
        }
    }
}
