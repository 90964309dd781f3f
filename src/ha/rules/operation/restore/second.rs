//! The second member of a restore. Without it, the restored primary would have no standby until a copy is complete.
//!
//! It recovers the backup and the point that the first member has chosen, and is never promoted. It then replays the
//! first member's new timeline, and exchanges its files in the same downtime. The restore does not depend on it: if it
//! fails it is copied, and if it is late it continues after the others.

use super::{Record, add_warnings, forget_failures, generation, held, primary, stop_server};
use crate::cluster::operation::{Restore, RestoreStep, RestoreWork, Second, SecondProgress, TaskState, abridged};
use crate::cluster::{NodeStatus, Operation, PgState, Role, StopMode};
use crate::ha::Job;
use crate::ha::cycle::{Cycle, EarlyExit, StageResult};
use crate::ha::rules::operation::{RETRY, write};
use crate::types::Timeline;
use std::time::Duration;

/// The restore goes on if the second member reports no progress for this long. That member's work is not ended.
const STALL_TIMEOUT: Duration = Duration::from_mins(5);
/// The first commit waits for the start of this member.
const START_POLL: Duration = Duration::from_millis(50);

fn own_progress(cycle: &Cycle<'_>, restore: &Restore) -> Option<SecondProgress> {
    restore.second.as_ref().filter(|second| second.member == cycle.me()).map(|second| second.progress)
}

/// In the step `Stop`, a leader needs its task for the check of the last WAL.
pub(super) fn has_failed(cycle: &Cycle<'_>, restore: &Restore) -> bool {
    own_progress(cycle, restore) == Some(SecondProgress::Failed) && restore.step != RestoreStep::Stop
}

/// Its replaced files can have the last copy of the discarded commits, so they stay until the restored primary serves.
pub(super) fn is_streaming(cycle: &Cycle<'_>, restore: &Restore) -> bool {
    own_progress(cycle, restore) == Some(SecondProgress::Installed)
        && primary(cycle).is_some()
        && cycle.view.status.as_ref().is_some_and(NodeStatus::is_streaming)
        && generation::has_restored_data(cycle)
}

/// Whether the restore waits for the second member to get this far. It does so only while that costs no downtime.
pub(super) fn is_awaited(cycle: &mut Cycle<'_>, record: Record<'_>, wanted: SecondProgress) -> bool {
    let Some(second) = record.restore.active_second().filter(|second| second.progress < wanted) else { return false };
    // A member does nothing for an operation during a copy.
    let is_free =
        cycle.cluster.member(&second.member).is_some_and(|it| it.data.state != Some(PgState::CreatingReplica));
    if !is_free || primary(cycle).is_none() {
        return false;
    }
    let Second { progress, activity, .. } = second;
    let report = format!("{} {} {wanted:?} {progress:?} {activity}", record.operation.id, record.restore.attempt);
    let since = cycle.memory.operation.observe_second(report, cycle.view.now);
    cycle.wake_within(RETRY);
    cycle.view.now.since(since) < STALL_TIMEOUT
}

/// Changes this member's entry. The error in the record is the first member's.
fn report(cycle: &mut Cycle<'_>, record: Record<'_>, change: impl FnOnce(&mut Second)) -> Result<(), EarlyExit> {
    let next = record.changed(|next| next.second.as_mut().map_or((), change));
    write(cycle, Operation { error: record.operation.error.clone(), ..next }).map(drop)
}

fn reach(cycle: &mut Cycle<'_>, record: Record<'_>, progress: SecondProgress) -> Result<(), EarlyExit> {
    report(cycle, record, |own| (own.progress, own.activity) = (progress, String::new()))
}

fn give_up(cycle: &mut Cycle<'_>, record: Record<'_>, error: &str) -> Result<(), EarlyExit> {
    let warning = format!("{} cannot recover the data for a standby, and will be copied: {error}", cycle.me());
    let next = record.changed(|next| {
        add_warnings(next, &[warning]);
        next.second.iter_mut().for_each(|own| own.progress = SecondProgress::Failed);
    });
    write(cycle, Operation { error: record.operation.error.clone(), ..next }).map(drop)
}

/// Advances the work in the scratch directory, which does not involve the member's server.
pub(super) fn recover(cycle: &mut Cycle<'_>) -> Result<(), EarlyExit> {
    let cluster = std::sync::Arc::clone(&cycle.cluster);
    let Some((operation, restore)) = cluster.running_operation().and_then(|it| Some((it, it.restore()?))) else {
        return Ok(());
    };
    let Some(second) = restore.second.as_ref().filter(|_| restore.has_work_for_second(cycle.me())) else {
        return Ok(());
    };
    let stops_primary = cycle.facts.has_lock && restore.step == RestoreStep::Stop;
    if cycle.facts.paused || stops_primary {
        return Ok(());
    }
    let record = Record { operation, restore, elapsed: Duration::ZERO };
    if !restore.can_be_undone() && generation::has_restored_data(cycle) {
        return reach(cycle, record, SecondProgress::Installed);
    }
    let prepared = if restore.can_be_undone() { &restore.prepared } else { &operation.restored };
    let (work, next) = match (second.progress, restore.plan.clone(), prepared.clone()) {
        (SecondProgress::Unpacking, _, _) => (unpacking(cycle, restore), SecondProgress::Replaying),
        (SecondProgress::Replaying, Some(plan), _) if restore.is_resolved => {
            (RestoreWork::Replay { plan, is_second: true }, SecondProgress::Recovered)
        }
        (SecondProgress::Recovered, Some(plan), Some(prepared)) => {
            let Some(parcel) = restore.parcel.clone() else {
                return give_up(cycle, record, &format!("{} has not provided its WAL; see its log", restore.member));
            };
            let Some(api_url) = cluster.member(&restore.member).and_then(|first| first.data.api_url.clone()) else {
                return Ok(());
            };
            (RestoreWork::CatchUp { plan, prepared, api_url, parcel }, SecondProgress::Ready)
        }
        _ => return Ok(()),
    };
    match record.request(cycle, work)? {
        Some((TaskState::Done(result), _)) => report(cycle, record, |own| {
            (own.progress, own.activity) = (next, String::new());
            own.token_digest = result.token_digest.or(own.token_digest.take());
        }),
        // The plan can name another backup or repository.
        Some((TaskState::Failed(_), _)) if next == SecondProgress::Replaying => reach(cycle, record, next),
        Some((TaskState::Failed(error), _)) => give_up(cycle, record, &error),
        // During the downtime, this would delay the writes of the other members.
        Some((TaskState::Running, activity))
            if abridged(&activity) != second.activity && !operation.holds_clients() =>
        {
            report(cycle, record, |own| own.activity = abridged(&activity))
        }
        Some((TaskState::Running, _)) | None => Ok(()),
    }
}

fn unpacking(cycle: &Cycle<'_>, restore: &Restore) -> RestoreWork {
    let of_rollback = restore.way_back.filter(|_| restore.is_rollback);
    let timeline = of_rollback.or(restore.marker).map_or(cycle.cluster.timeline(), |point| point.timeline);
    let (backup, repository) =
        if restore.is_rollback { (None, None) } else { (restore.backup.clone(), restore.repository.clone()) };
    RestoreWork::Unpack { backup, repository, timeline: timeline.max(Timeline(1)) }
}

/// Exchanges the files once the cluster is committed to the restore. `Some`: the server stays stopped.
pub(super) fn install(cycle: &mut Cycle<'_>, record: Record<'_>) -> StageResult {
    let restore = record.restore;
    let is_due = matches!(restore.step, RestoreStep::Install | RestoreStep::Follow);
    // `generation::rule` demotes a primary, and releases the lock.
    if !is_due || cycle.facts.is_primary || cycle.facts.has_lock {
        return Ok(None);
    }
    match own_progress(cycle, restore) {
        Some(SecondProgress::Ready) if cycle.facts.running => {
            let timeout = Some(cycle.view.global.retry_timeout);
            stop_server(cycle, Job::Stop { mode: StopMode::Immediate, checkpoint: false, timeout, role: None })?;
        }
        Some(SecondProgress::Ready) => {
            cycle.disable_watchdog();
            forget_failures(cycle);
            match record.request(cycle, RestoreWork::Install)? {
                Some((TaskState::Done(_), _)) => reach(cycle, record, SecondProgress::Installed)?,
                Some((TaskState::Failed(error), _)) => give_up(cycle, record, &error)?,
                _ => {}
            }
        }
        Some(SecondProgress::Installed) if awaits_promotion(cycle, restore) => cycle.wake_within(START_POLL),
        _ => return Ok(None),
    }
    held(cycle, record.operation.summary())
}

/// Before the first member's promotion, the keys can show this member as diverged, and its slot is missing. PostgreSQL
/// would wait 5 s for the next attempt to connect.
fn awaits_promotion(cycle: &Cycle<'_>, restore: &Restore) -> bool {
    let Some(first) = cycle.cluster.leader_member().filter(|leader| leader.name == restore.member.as_str()) else {
        return false;
    };
    let is_first_start = cycle.cluster.restored().is_some_and(|restored| cycle.cluster.timeline() <= restored.timeline);
    let is_promoted = first.is_running() && matches!(first.data.role, Some(Role::Primary | Role::Promoted));
    is_first_start && !is_promoted && !cycle.facts.running
}

/// If the second member ended the step `Install`, the first one would discard the data that it is about to install.
pub(super) fn leaves_step_to_first(cycle: &Cycle<'_>, restore: &Restore) -> bool {
    own_progress(cycle, restore).is_some() && cycle.cluster.member(&restore.member).is_some()
}
