//! A point-in-time restore. docs/internals/stored-operations.md describes its steps.
//!
//! Until one compare-and-swap records the new generation, only a scratch directory has changed. From then on each member
//! compares its data with that generation, whatever operation runs.

mod cutover;
mod generation;
mod saved;
mod second;

pub(in crate::ha::rules) use generation::precedes_restore;

use super::{POLL, RETRY, hold, replacement, time_in, write};
use crate::cluster::backup::Target;
use crate::cluster::operation::{
    OperationKind, OperationState, Restore, RestoreReport, RestoreStep, RestoreTask, RestoreWork, SecondProgress,
    TaskState, abridged,
};
use crate::cluster::{Member, Operation, PgState, RestoreDirectory};
use crate::ha::cycle::{Cycle, EarlyExit, StageResult};
use crate::ha::memory::ServerClaim;
use crate::ha::operation::is_in_service;
use crate::ha::rules::repair::discard;
use crate::ha::{Cause, Decision, Job, upstream};
use crate::types::Timeline;
use std::time::Duration;

/// For the member that recovers. It allows for a reboot.
const ABSENCE_TIMEOUT: Duration = Duration::from_mins(5);
/// The programs of these steps have their own limits for a lack of progress.
const WORK_TIMEOUT: Duration = Duration::from_hours(7 * 24);
const CONFIRM_TIMEOUT: Duration = Duration::from_hours(24);
/// How long the primary waits for a standby that is not being copied.
const FOLLOW_TIMEOUT: Duration = Duration::from_mins(1);
const MAX_WARNINGS: usize = 10;

/// The record as this cycle has read it.
#[derive(Clone, Copy)]
struct Record<'r> {
    operation: &'r Operation,
    restore: &'r Restore,
    /// The time since this member first saw the step.
    elapsed: Duration,
}

/// `Some`: nothing else may be done in this cycle.
pub(super) fn rule(cycle: &mut Cycle<'_>) -> StageResult {
    if let Some(rule) = saved::reconcile(cycle)? {
        return Ok(Some(rule));
    }
    second::recover(cycle)?;
    let cluster = std::sync::Arc::clone(&cycle.cluster);
    let running = cluster.running_operation().and_then(|operation| Some((operation, operation.restore()?)));
    clean_up(cycle, running.map(|(_, restore)| restore))?;
    if let Some((operation, restore)) = running {
        let elapsed = time_in(cycle, &operation.id, &restore.serial.to_string());
        if let Some(rule) = advance(cycle, Record { operation, restore, elapsed })? {
            return Ok(Some(rule));
        }
    }
    generation::rule(cycle)
}

fn advance(cycle: &mut Cycle<'_>, record: Record<'_>) -> StageResult {
    let step = record.restore.step;
    if cycle.facts.paused {
        let installs = step == RestoreStep::Install && record.is_member(cycle);
        let is_held = step == RestoreStep::Handover || installs;
        return if is_held { record.hold(cycle) } else { Ok(None) };
    }
    if let Some(error) = failure(cycle, record) {
        record.cancel(cycle, error)?;
        return record.hold(cycle);
    }
    if let Some(rule) = second::install(cycle, record)? {
        return Ok(Some(rule));
    }
    match step {
        RestoreStep::Recover if record.is_member(cycle) => recover(cycle, record)?,
        RestoreStep::Prepare if record.is_member(cycle) => prepare(cycle, record)?,
        RestoreStep::Recover | RestoreStep::Confirm | RestoreStep::Prepare | RestoreStep::Wait => {}
        RestoreStep::Stop => return cutover::stop(cycle, record),
        RestoreStep::Handover => return cutover::hand_over(cycle, record),
        RestoreStep::Install => return cutover::install(cycle, record),
        RestoreStep::Follow => follow(cycle, record)?,
    }
    Ok(None)
}

/// Why a step before the point of no return cannot be completed. Every member checks this.
fn failure(cycle: &mut Cycle<'_>, record: Record<'_>) -> Option<String> {
    let member = &record.restore.member;
    let ttl = cycle.view.global.regular_ttl();
    let is_absent = !record.is_member(cycle) && cycle.cluster.member(member).is_none();
    let absent_since = cycle.memory.operation.observe_member(is_absent, cycle.view.now);
    let (limit, allowed_absence) = match record.restore.step {
        RestoreStep::Recover | RestoreStep::Prepare => (WORK_TIMEOUT, ABSENCE_TIMEOUT),
        RestoreStep::Confirm => (CONFIRM_TIMEOUT, ABSENCE_TIMEOUT),
        RestoreStep::Stop => (cutover::STOP_TIMEOUT, Duration::ZERO),
        RestoreStep::Handover => (ttl * 2, Duration::ZERO),
        RestoreStep::Install | RestoreStep::Follow | RestoreStep::Wait => return None,
    };
    if absent_since.is_some_and(|since| cycle.view.now.since(since) >= allowed_absence) {
        return Some(format!("the agent of {member} is not running; try again"));
    }
    if cycle.in_standby_cluster() {
        return Some("the cluster has become a standby cluster".to_owned());
    }
    (record.elapsed >= limit).then(|| format!("{} took more than {} s", record.operation.progress(), limit.as_secs()))
}

impl Record<'_> {
    fn is_member(&self, cycle: &Cycle<'_>) -> bool {
        self.restore.member == cycle.me()
    }

    fn changed(&self, change: impl FnOnce(&mut Restore)) -> Operation {
        let mut next = self.restore.clone();
        change(&mut next);
        Operation { error: None, kind: OperationKind::Restore(Box::new(next)), ..self.operation.clone() }
    }

    fn write(&self, cycle: &mut Cycle<'_>, change: impl FnOnce(&mut Restore)) -> Result<(), EarlyExit> {
        write(cycle, self.changed(change)).map(drop)
    }

    fn cancel(&self, cycle: &mut Cycle<'_>, error: String) -> Result<(), EarlyExit> {
        write(cycle, self.operation.cancel_restore(Some(error))).map(drop)
    }

    /// After the point of no return a step continues, and the operator decides.
    fn complain(&self, cycle: &mut Cycle<'_>, reason: &str) -> Result<(), EarlyExit> {
        if self.operation.error.is_some() {
            return Ok(());
        }
        let command = if self.restore.way_back.is_some() { "--rollback" } else { "--finish, and restore again" };
        let error = format!("{reason}. Repair {}, or run patronictl restore {command}", self.restore.member);
        write(cycle, Operation { error: Some(error), ..self.operation.clone() }).map(drop)
    }

    fn await_primary(&self, cycle: &mut Cycle<'_>) -> Result<(), EarlyExit> {
        if primary(cycle).is_some() || self.elapsed < cycle.view.global.regular_ttl() * 3 {
            return Ok(());
        }
        self.complain(cycle, "the restored cluster has no primary")
    }

    fn hold(&self, cycle: &mut Cycle<'_>) -> StageResult {
        hold(cycle, &self.operation.summary()).map(Some)
    }

    /// The state of local work, which this starts if necessary, and what it is doing.
    fn request(
        &self,
        cycle: &mut Cycle<'_>,
        work: RestoreWork,
    ) -> Result<Option<(TaskState<RestoreReport>, String)>, EarlyExit> {
        let task = RestoreTask { id: format!("{}-{}", self.operation.id, self.restore.attempt), work };
        cycle.wake_within(RETRY);
        Ok(discard::run_restore_task(cycle, task)?.ok())
    }

    /// Runs local work, and publishes its progress. `None` until it has ended.
    fn run(
        &self,
        cycle: &mut Cycle<'_>,
        work: RestoreWork,
    ) -> Result<Option<Result<RestoreReport, String>>, EarlyExit> {
        let Some((state, activity)) = self.request(cycle, work)? else { return Ok(None) };
        match state {
            TaskState::Done(report) => return Ok(Some(Ok(*report))),
            TaskState::Failed(error) => return Ok(Some(Err(error))),
            TaskState::Running if activity == self.restore.activity || self.restore.step != RestoreStep::Recover => {}
            TaskState::Running => self.write(cycle, |next| next.activity = activity)?,
        }
        Ok(None)
    }
}

fn primary<'c>(cycle: &'c Cycle<'_>) -> Option<&'c Member> {
    cycle.cluster.leader_member().filter(|leader| leader.is_primary() && leader.is_running())
}

/// The result of a cycle in which the restore controls the server, and has dealt with the lock.
fn held(cycle: &mut Cycle<'_>, action: String) -> StageResult {
    cycle.wake_within(RETRY);
    cycle.memory.operation.claim(ServerClaim::Exclusive);
    if !cycle.facts.running {
        replacement::forget_files(cycle);
    }
    Ok(Some(Decision::Operation(action)))
}

fn stop_server(cycle: &mut Cycle<'_>, job: Job) -> Result<(), EarlyExit> {
    if let Ok(id) = cycle.stop_for(Cause::Operation, "stop for the restore", job)? {
        cycle.tell_of_stop(id);
    }
    Ok(())
}

/// Failures of the replaced server must not delay the start.
fn forget_failures(cycle: &mut Cycle<'_>) {
    cycle.memory.start.forget_failures();
    cycle.memory.repair.cancel_removal();
}

fn add_warnings(restore: &mut Restore, warnings: &[String]) {
    for warning in warnings.iter().map(|text| abridged(text)) {
        if !restore.warnings.contains(&warning) && restore.warnings.len() < MAX_WARNINGS {
            restore.warnings.push(warning);
        }
    }
}

fn recover(cycle: &mut Cycle<'_>, record: Record<'_>) -> Result<(), EarlyExit> {
    let restore = record.restore;
    let Some(plan) = restore.plan.clone().filter(|_| restore.is_resolved) else { return resolve(cycle, record) };
    match record.run(cycle, RestoreWork::Replay { plan, is_second: false })? {
        None => Ok(()),
        Some(Err(error)) => record.cancel(cycle, error),
        Some(Ok(_)) if !second::is_awaited(cycle, record, SecondProgress::Recovered) => {
            let may_go_on = restore.is_rollback || restore.is_confirmed;
            record.write(cycle, |next| next.go_to(if may_go_on { RestoreStep::Prepare } else { RestoreStep::Confirm }))
        }
        Some(Ok(_)) if restore.activity.is_empty() => Ok(()),
        Some(Ok(_)) => record.write(cycle, |next| next.activity.clear()),
    }
}

/// Publishes the plan before the replay, so that both members replay at the same time.
fn resolve(cycle: &mut Cycle<'_>, record: Record<'_>) -> Result<(), EarlyExit> {
    let restore = record.restore;
    let (target, timeline) = match restore.way_back {
        Some(end) if restore.is_rollback => (Target::SegmentsBefore(end.lsn), Some(end.timeline)),
        _ => (restore.target.clone(), restore.timeline),
    };
    let needs_way_back = restore.needs_way_back && !restore.is_rollback;
    let work = RestoreWork::Recover {
        system_id: cycle.cluster.initialize.clone().unwrap_or_default(),
        target,
        timeline,
        backup: if restore.is_rollback { None } else { restore.backup.clone() },
        repository: if restore.is_rollback { None } else { restore.repository.clone() },
        // A change of the task would begin it again, so a failover must not change this.
        current: restore.marker.map_or(cycle.cluster.timeline().max(Timeline(1)), |marker| marker.timeline),
        reaches: needs_way_back.then(|| restore.marker.map(|marker| marker.lsn).unwrap_or_default()),
    };
    match record.run(cycle, work)? {
        None => Ok(()),
        Some(Err(error)) => record.cancel(cycle, error),
        Some(Ok(report)) => record.write(cycle, |next| {
            add_warnings(next, &report.warnings);
            // The operator has confirmed one point, and a repeated search can find another.
            let has_moved =
                next.plan.as_ref().is_some_and(|it| Some(it.point) != report.plan.as_ref().map(|it| it.point));
            next.is_confirmed &= next.is_rollback || !has_moved;
            (next.plan, next.way_back) = (report.plan, report.way_back.or(next.way_back));
            next.is_resolved = true;
        }),
    }
}

/// The highest timeline that the cluster has used or may have used.
fn highest_timeline(cycle: &Cycle<'_>) -> Timeline {
    let cluster = &cycle.cluster;
    let of_keys = [cluster.timeline_key().map(|key| key.reserved), cluster.restored().map(|it| it.timeline)];
    let of_members = cluster.members.iter().map(|member| member.data.timeline);
    let own = cycle.view.server.facts.newest_timeline;
    of_members.chain(of_keys).chain([own]).flatten().fold(cluster.lineage().highest(), Timeline::max)
}

fn prepare(cycle: &mut Cycle<'_>, record: Record<'_>) -> Result<(), EarlyExit> {
    let Some(plan) = record.restore.plan.clone() else { return record.write(cycle, Restore::recover_again) };
    // The passwords and the proof for a rollback get older after the promotion, so the long wait comes before it.
    if record.restore.prepared.is_some() {
        let is_close = record.restore.recovered_standby().is_some();
        let waits = is_close && second::is_awaited(cycle, record, SecondProgress::Ready);
        return if waits { Ok(()) } else { record.write(cycle, |next| next.go_to(RestoreStep::Stop)) };
    }
    if second::is_awaited(cycle, record, SecondProgress::Recovered) {
        return Ok(());
    }
    let has_second = record.restore.second.is_some();
    let primary = primary(cycle).and_then(|member| upstream::to_member(member, cycle.view)).map(Box::new);
    let timeline = Timeline(highest_timeline(cycle).0.saturating_add(1));
    let is_rollback = record.restore.is_rollback;
    let proven = if is_rollback { None } else { record.restore.way_back };
    let current = Some(cycle.cluster.timeline()).filter(|current| proven.is_some_and(|it| it.timeline < *current));
    match record
        .run(cycle, RestoreWork::Prepare { plan, timeline, is_rollback, primary, proven, current, has_second })?
    {
        None => Ok(()),
        Some(Err(error)) => record.cancel(cycle, error),
        Some(Ok(report)) => record.write(cycle, |next| {
            add_warnings(next, &report.warnings);
            (next.prepared, next.way_back) = (report.prepared, report.way_back.or(next.way_back));
            next.parcel = report.parcel;
        }),
    }
}

/// The normal rules start and promote the server. The primary ends the step.
fn follow(cycle: &mut Cycle<'_>, record: Record<'_>) -> Result<(), EarlyExit> {
    let status = cycle.view.status.as_ref();
    if !cycle.facts.has_lock || status.is_none_or(|it| it.in_recovery) || precedes_restore(cycle) {
        let is_settling = record.elapsed < FOLLOW_TIMEOUT && !status.is_some_and(|it| it.is_streaming());
        cycle.wake_within(if is_settling { RETRY } else { cycle.view.global.loop_wait });
        return record.await_primary(cycle);
    }
    let first = cycle.cluster.restored().map(|restored| restored.timeline);
    let is_awaited = |member: &Member| {
        let is_ready = is_in_service(&cycle.cluster, member) && member.data.timeline >= first;
        let has_time = record.elapsed < FOLLOW_TIMEOUT || member.data.state == Some(PgState::CreatingReplica);
        !is_ready && has_time && !member.is_delayed() && !cycle.cluster.is_reporting(member.name.as_str())
    };
    if cycle.cluster.members.iter().any(is_awaited) || second::is_awaited(cycle, record, SecondProgress::Installed) {
        cycle.wake_within(if record.elapsed < FOLLOW_TIMEOUT { POLL } else { RETRY });
        return if record.operation.error.is_some() { record.write(cycle, |_| ()) } else { Ok(()) };
    }
    let state = if record.restore.is_rollback { OperationState::Done } else { OperationState::Running };
    write(cycle, Operation { state, ..record.changed(|next| next.go_to(RestoreStep::Wait)) }).map(drop)
}

/// Removes files that no running restore needs, which also cancels the work on them.
fn clean_up(cycle: &mut Cycle<'_>, running: Option<&Restore>) -> Result<(), EarlyExit> {
    let files = cycle.view.server.facts.upgrade_files.as_deref();
    let Some(directory) = files.and_then(|files| files.restore_directory) else { return Ok(()) };
    let work = match running {
        _ if generation::is_half_exchanged(cycle) => return Ok(()),
        None => RestoreWork::CleanUp,
        // A rollback needs that space.
        Some(it) if second::is_streaming(cycle, it) => RestoreWork::CleanUp,
        Some(it) if it.has_work_for_second(cycle.me()) || directory != RestoreDirectory::Scratch => return Ok(()),
        Some(it) if it.step >= RestoreStep::Follow || second::has_failed(cycle, it) => RestoreWork::Discard,
        Some(_) => return Ok(()),
    };
    let task = RestoreTask { id: String::new(), work };
    discard::run_restore_task(cycle, task).map(drop)
}
