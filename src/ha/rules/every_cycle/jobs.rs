//! Processes finished jobs: updates the state, responds to requests, and runs callbacks.
//!
//! Only the rules run callbacks; the PostgreSQL supervisor does not. The one exception is `on_reload` after a change of
//! the local or dynamic configuration, which happens outside the cycle.

use super::{requests, unfenced};
use crate::cluster::{CallbackEvent, PgState, Readiness, Role, Upstream};
use crate::ha::cycle::{Cycle, StageResult};
use crate::ha::memory::StartEvent;
use crate::ha::rules::fail::{failsafe, unresponsive};
use crate::ha::rules::replicate::sync;
use crate::ha::{Job, JobEnd, JobKind, JobPhase, JobResult, Level, ResponseKind};

/// First stage: never ends the cycle.
pub fn settle(cycle: &mut Cycle<'_>) -> StageResult {
    for end in &cycle.view.server.ended {
        remember(cycle, end);
        respond(cycle, end);
        cycle.memory.jobs.ended(end.id);
    }
    if cycle.facts.running && !cycle.facts.starting && cycle.view.server.job.is_none() {
        cycle.memory.start.end_outage();
        // The server is running, so the data directory is usable.
        cycle.memory.repair.cancel_removal();
    }
    announce(cycle);
    cycle.memory.position = cycle.facts.position.or(cycle.memory.position);
    remember_cluster(cycle);
    sync::bookkeeping(cycle);
    unresponsive::bookkeeping(cycle);
    crate::ha::rules::follow::missing_wal::bookkeeping(cycle);
    crate::ha::rules::fail::wal_stall::bookkeeping(cycle);
    crate::ha::rules::step_down::demote::switchover::bookkeeping(cycle);
    crate::ha::rules::promote::promotion::bookkeeping(cycle);
    crate::ha::rules::promote::takeover::bookkeeping(cycle);
    crate::ha::rules::follow::attachment::bookkeeping(cycle);
    crate::ha::rules::start::restored::bookkeeping(cycle);
    unfenced::bookkeeping(cycle)?;
    crate::ha::rules::promote::by_hand::bookkeeping(cycle)?;
    requests::settle(cycle);
    Ok(None)
}

/// A primary has left the timeline that it had as a standby. This runs before all stages, because any of them can
/// demote it.
pub fn forget_standby_timeline(cycle: &mut Cycle<'_>) {
    if cycle.facts.is_primary || matches!(cycle.role, Role::Promoted | Role::Primary) {
        cycle.memory.last_timeline.forget();
    }
}

fn remember(cycle: &mut Cycle<'_>, end: &JobEnd) {
    let failed = match &end.result {
        JobResult::Failed(text) | JobResult::TryAgain(text) => Some(text.clone()),
        JobResult::PrePromoteFailed => Some("the pre_promote script failed".to_owned()),
        JobResult::Done | JobResult::Prepared { .. } | JobResult::Stopped { .. } => None,
        JobResult::StillStarting | JobResult::Cancelled => None,
    };
    if let Some(text) = &failed {
        let name = cycle.memory.jobs.action().map_or("action", |(_, name)| name).to_owned();
        cycle.log(Level::Error, format!("{name} failed: {text}"));
    }
    match end.job.kind() {
        JobKind::PreparePromotion | JobKind::Promote => promoted(cycle, &end.result),
        JobKind::Rewind => rewound(cycle, &end.result),
        JobKind::Stop => stopped(cycle, end),
        JobKind::StartPrimary | JobKind::Follow | JobKind::Restart | JobKind::CopySlots => started(cycle, end),
        JobKind::Clone | JobKind::Reinitialize => cloned(cycle, end),
        // Recovery from a backup can outlast any start timeout.
        JobKind::Bootstrap if matches!(end.result, JobResult::Done | JobResult::StillStarting) => {}
        JobKind::PostBootstrap if end.result == JobResult::Done => cycle.memory.bootstrap.complete(),
        JobKind::Bootstrap | JobKind::PostBootstrap => cycle.memory.bootstrap.fail(),
        JobKind::RemoveData if failed.is_none() => cycle.memory.repair.cancel_removal(),
        JobKind::RemoveData | JobKind::CrashRecovery | JobKind::ArchiveCheckpoint | JobKind::MoveDataAside => {}
    }
}

fn promoted(cycle: &mut Cycle<'_>, result: &JobResult) {
    match result {
        JobResult::PrePromoteFailed => {
            cycle.memory.promotion.fail_pre_promote();
            postpone_start(cycle);
        }
        JobResult::Prepared { archived } => cycle.memory.takeover.prepared(*archived),
        JobResult::Failed(_) => postpone_start(cycle),
        _ => cycle.memory.start.forget_failures(),
    }
}

fn rewound(cycle: &mut Cycle<'_>, result: &JobResult) {
    match result {
        JobResult::Done if is_left_on_newer_timeline(cycle) => {
            let text = "pg_rewind left this member on a timeline that the leader does not have. \
                        It must be reinitialized";
            cycle.log(Level::Error, text);
            rewind_failed(cycle);
        }
        JobResult::Done => cycle.memory.rewind.succeed(),
        // The attempt may have damaged the control file, which rules out a retry. An unreadable file does not prove
        // damage.
        JobResult::TryAgain(_) if cycle.facts.rewindable || cycle.view.server.facts.control.is_none() => {
            postpone_start(cycle);
        }
        JobResult::Cancelled => {}
        _ => rewind_failed(cycle),
    }
}

/// Before PostgreSQL 16, pg_rewind compares the timelines of the last checkpoints. If they are equal, it succeeds
/// without a change, even on a standby that has replayed a later timeline. A rewind that changes something writes
/// `backup_label`.
fn is_left_on_newer_timeline(cycle: &Cycle<'_>) -> bool {
    let facts = &cycle.view.server.facts;
    if facts.backup_label {
        return false;
    }
    let Some(control) = facts.control.as_ref() else { return false };
    // A leader that has yet to promote still publishes its old timeline.
    let is_primary = cycle.cluster.leader_member().is_some_and(|leader| leader.data.role == Some(Role::Primary));
    is_primary
        && cycle.facts.leader_timeline == Some(control.timeline)
        && control.min_recovery_timeline > control.timeline
}

fn rewind_failed(cycle: &mut Cycle<'_>) {
    cycle.memory.rewind.fail();
    cycle.memory.repair.rewind_failed();
    let global = &cycle.view.global;
    let settings = [
        (global.remove_data_directory_on_rewind_failure, "remove_data_directory_on_rewind_failure"),
        (global.remove_data_directory_on_diverged_timelines, "remove_data_directory_on_diverged_timelines"),
    ];
    if let Some((_, name)) = settings.iter().find(|(set, _)| *set) {
        cycle.warn(format!("{name} is set. removing..."));
        cycle.memory.rewind.reset();
        cycle.memory.repair.require_removal();
    }
}

fn stopped(cycle: &mut Cycle<'_>, end: &JobEnd) {
    if matches!(end.result, JobResult::Failed(_)) {
        postpone_start(cycle);
    }
    cycle.memory.demotion.stop_ended(end.id, &end.result);
    if let Some(process_end) = cycle.memory.process_end.as_mut().filter(|p| p.stop == Some(end.id)) {
        process_end.stopped = Some(end.result.clone());
    }
}

fn started(cycle: &mut Cycle<'_>, end: &JobEnd) {
    if matches!(end.job, Job::Redirect { .. }) && matches!(end.result, JobResult::TryAgain(_) | JobResult::Cancelled) {
        cycle.memory.delay.retry_redirection();
        cycle.memory.callbacks.cancel_restart();
    }
    if end.result != JobResult::Cancelled
        && let Some(role) = cycle.memory.callbacks.take_role_change()
    {
        cycle.callback(CallbackEvent::OnRoleChange, role);
    }
    match end.result {
        JobResult::Failed(_) | JobResult::TryAgain(_) => postpone_start(cycle),
        JobResult::Done | JobResult::StillStarting => cycle.memory.start.forget_failures(),
        _ => {}
    }
}

fn cloned(cycle: &mut Cycle<'_>, end: &JobEnd) {
    let name = cycle.memory.jobs.action().map_or("", |(_, name)| name).to_owned();
    let replaced_from = end.job.source_of_new_copy().filter(|source| source.is_member);
    let from = match (&end.job, replaced_from) {
        (Job::Clone { source, .. }, _) if cycle.memory.bootstrap.is_running() => {
            format!("clone from remote member {}", source.as_deref().map_or("None".to_owned(), remote_url))
        }
        (_, Some(source)) => {
            let is_leader = cycle.facts.leader.as_deref() == Some(source.name.as_str());
            format!("from {} '{}' to reinitialize", if is_leader { "leader" } else { "replica" }, source.name)
        }
        _ => name.strip_prefix("bootstrap ").unwrap_or(&name).to_owned(),
    };
    let done = matches!(end.result, JobResult::Done | JobResult::StillStarting);
    if matches!(end.job, Job::CopyBeside { .. }) && !done {
        // The old data is still there, so only the rule for missing WAL can begin the next attempt.
        cycle.memory.repair.fail_copy(matches!(end.result, JobResult::TryAgain(_)).then_some(end.at));
    }
    if cycle.memory.bootstrap.is_running() {
        // A clone of the remote server needs no `post_bootstrap`; only the keys of the standby cluster remain to be
        // written.
        if done { cycle.memory.bootstrap.complete() } else { cycle.memory.bootstrap.fail() }
    }
    match &end.result {
        JobResult::Done | JobResult::StillStarting => {
            cycle.info(format!("bootstrapped {from}"));
            cycle.memory.start.forget_failures();
        }
        JobResult::Cancelled => {}
        _ => {
            cycle.log(Level::Error, format!("failed to bootstrap {from}"));
            postpone_start(cycle);
        }
    }
}

fn remote_url(remote: &Upstream) -> String {
    let part = |keyword: &str, default| remote.conn.get(keyword).map_or(default, String::as_str);
    format!("postgresql://{}:{}", part("host", ""), part("port", "5432"))
}

fn postpone_start(cycle: &mut Cycle<'_>) {
    cycle.memory.start.fail(cycle.view.now, cycle.view.global.loop_wait);
}

fn respond(cycle: &mut Cycle<'_>, end: &JobEnd) {
    let (kind, text) = match end.result {
        JobResult::Done => (ResponseKind::Done, "restarted successfully"),
        JobResult::StillStarting => (ResponseKind::NotDone, "postgres is still starting"),
        _ => (ResponseKind::NotDone, "restart failed"),
    };
    for request in cycle.memory.jobs.take_requests(Some(end.id)) {
        cycle.respond(request, kind, text);
    }
}

/// Runs the callbacks for changes since the last cycle.
fn announce(cycle: &mut Cycle<'_>) {
    let server = &cycle.view.server;
    let promoting = server.job.as_ref().filter(|j| j.job.kind() == JobKind::Promote && j.phase == JobPhase::Promoting);
    let promoted = server.ended.iter().filter(|e| e.job.kind() == JobKind::Promote);
    let promoted = promoted.filter(|e| matches!(e.result, JobResult::Done | JobResult::StillStarting));
    let signalled = promoting.map(|j| j.id).into_iter().chain(promoted.map(|e| e.id)).last();
    if signalled.is_some_and(|job| cycle.memory.callbacks.announce_promotion(job)) {
        cycle.callback(CallbackEvent::OnRoleChange, Role::Primary);
    }
    announce_stop(cycle);
    let server = &cycle.view.server;
    let up = cycle.facts.running && server.state == PgState::Running && server.readiness != Readiness::Rejecting;
    if up && server.job.is_none() {
        match cycle.memory.callbacks.take_start() {
            Some(StartEvent::Start) => cycle.callback(CallbackEvent::OnStart, cycle.role),
            Some(StartEvent::Restart) => cycle.callback(CallbackEvent::OnRestart, cycle.role),
            Some(StartEvent::RoleChange(role)) => cycle.callback(CallbackEvent::OnRoleChange, role),
            None => {}
        }
    }
}

/// Runs `on_stop` as soon as the server has exited, because the rest of the job can take hours.
fn announce_stop(cycle: &mut Cycle<'_>) {
    let server = &cycle.view.server;
    if let Some(role) = cycle.memory.callbacks.take_stop(server.facts.postmaster, server.job.as_ref().map(|job| job.id))
    {
        cycle.callback(CallbackEvent::OnStop, role);
    }
}

/// At the end of a cycle, runs `on_start` once if this process found the server already running.
pub fn announce_first_start(cycle: &mut Cycle<'_>) {
    let promoting = cycle.has_promotion_job();
    let free = cycle.job.is_none() || promoting;
    let pending = cycle.memory.callbacks.expects_start() || cycle.memory.demotion.is_under_way();
    let settled = cycle.facts.running && !cycle.facts.starting && free && !pending;
    if !settled || cycle.memory.callbacks.has_joined() || cycle.memory.bootstrap.is_running() || cycle.exit.is_some() {
        return;
    }
    if !promoting && !cycle.facts.is_primary {
        cycle.memory.rewind.arm(cycle.facts.wants_repair);
    }
    cycle.callback(CallbackEvent::OnStart, cycle.role);
}

/// Keeps the last state that had a leader for the leader race. Drops the lease if another member holds the lock.
fn remember_cluster(cycle: &mut Cycle<'_>) {
    if cycle.view.cluster.is_err() {
        return;
    }
    if !cycle.facts.unlocked {
        cycle.memory.candidacy.end_backoff();
    }
    // Use the state from the DCS, without the failsafe caller: that one may have fewer members.
    let is_first = cycle.memory.last_led.is_none();
    if let Some(cluster) = cycle.view.cluster.as_ref().ok().filter(|cluster| is_first || !cluster.is_unlocked()) {
        crate::ha::rules::elect::poll::remember_expired(cycle, cluster);
        cycle.memory.last_led = Some(std::sync::Arc::clone(cluster));
    }
    failsafe::remember(cycle);
    if cycle.facts.unlocked {
        cycle.forget_lock();
    } else if !cycle.facts.has_lock {
        cycle.forget_lease();
    }
    if !cycle.facts.has_lock {
        cycle.memory.promotion.end_reservation();
    }
}
