//! The steps of an upgrade without a primary, from the stop of the old version to the start of the new one. Automatic
//! failover is suspended, so each step has a deadline.

use super::{Record, held, hold, is_synchronous, note, start_primary, stop_server};
use crate::cluster::operation::{MemberProgress, UpgradeStep, UpgradeWork};
use crate::cluster::{PgState, Status, StopMode};
use crate::ha::cycle::{Cycle, EarlyExit, StageResult};
use crate::ha::rules::operation::{RETRY, shutdown_checkpoint};
use crate::ha::rules::step_down::demote::{self, Resigned};
use crate::ha::{Cause, Command, Job};
use crate::types::Lsn;
use std::time::Duration;

/// Includes the checkpoint before the stop.
const STOP_TIMEOUT: Duration = Duration::from_mins(15);
/// A standby whose replay stands still for this long will not reach the shutdown checkpoint.
const REPLAY_TIMEOUT: Duration = Duration::from_secs(5);
const REPLAY_POLL: Duration = Duration::from_millis(50);
/// A transfer of the catalog archive has stalled after this time without a byte.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(30);
const REPORT_INTERVAL: Duration = Duration::from_secs(5);

/// Until the primary has stopped, the standbys work normally and may take over.
pub(super) fn stop(cycle: &mut Cycle<'_>, record: Record<'_>) -> StageResult {
    let leader = &record.upgrade.leader;
    if cycle.facts.leader.as_ref() != Some(leader) || record.elapsed >= STOP_TIMEOUT {
        return record.revert(cycle, format!("{leader} lost the leader lock or did not stop in time")).map(|()| None);
    }
    if !record.is_leader(cycle) || cycle.renew()?.is_none() {
        return Ok(None);
    }
    if cycle.facts.is_primary {
        return stop_server(
            cycle,
            record,
            Job::Stop { mode: StopMode::Fast, checkpoint: true, timeout: None, role: None },
        );
    }
    match shutdown_checkpoint(cycle) {
        Some(checkpoint) => {
            let now = cycle.view.wall;
            record.write(cycle, |next| {
                (next.step, next.checkpoint, next.stopped_at) = (UpgradeStep::PgUpgrade, Some(checkpoint), Some(now));
            })?;
            // If this member is lost, the election must know how much WAL it had.
            cycle.defer(Command::WriteStatus(Status { optime: Some(checkpoint), ..Status::default() }));
        }
        None => record.revert(cycle, format!("the primary on {leader} did not shut down cleanly"))?,
    }
    Ok(Some(held(cycle, record)))
}

pub(super) fn rule(cycle: &mut Cycle<'_>, record: Record<'_>) -> StageResult {
    let now = cycle.view.now;
    cycle.memory.operation.observe_lock(cycle.facts.unlocked, now);
    let received = record.upgrade.members.values().filter_map(|it| it.received).fold(0, u64::saturating_add);
    cycle.memory.operation.observe_transfer(received, now);
    if let Some(error) = failure(cycle, record) {
        // The new primary may have accepted writes. An upgraded standby takes over, as in any failover.
        if record.upgrade.step != UpgradeStep::Start {
            record.revert(cycle, error)?;
        } else if record.own == MemberProgress::Upgraded {
            record.write(cycle, |next| next.step = UpgradeStep::Follow)?;
        }
        return hold(cycle, record);
    }
    if !record.is_leader(cycle) {
        return standby(cycle, record);
    }
    if !has_lock(cycle, record)? {
        return hold(cycle, record);
    }
    match record.upgrade.step {
        UpgradeStep::PgUpgrade => pg_upgrade(cycle, record)?,
        UpgradeStep::Relink => await_relinks(cycle, record)?,
        _ => return start(cycle, record),
    }
    Ok(Some(held(cycle, record)))
}

pub(super) fn estimate(record: Record<'_>) -> Duration {
    Duration::try_from_secs_f64(record.upgrade.estimate.unwrap_or_default().min(86_400.0)).unwrap_or_default()
}

/// The time that the standbys get after `pg_upgrade`.
pub(super) fn relink_timeout(record: Record<'_>) -> Duration {
    Duration::from_secs(20) + estimate(record) * 2
}

/// The time in the step `Relink` at which the last bytes of the catalog archive were reported.
fn last_report(cycle: &Cycle<'_>, record: Record<'_>) -> Option<Duration> {
    let at = cycle.memory.operation.transfer_changed_at()?;
    Some(record.elapsed.saturating_sub(cycle.view.now.since(at)))
}

/// The time that a standby gets if the upgrade would be reverted without it. It grows during the transfer.
fn extended_timeout(cycle: &Cycle<'_>, record: Record<'_>) -> Duration {
    let Some(reported) = last_report(cycle, record) else { return relink_timeout(record) };
    // A complete catalog archive must still be unpacked and flushed.
    let unpacking = match record.upgrade.received_percent() {
        Some(100..) => (estimate(record) + record.upgrade.transfer_estimate()) * 2,
        _ => Duration::ZERO,
    };
    relink_timeout(record).max(reported + TRANSFER_TIMEOUT + unpacking)
}

/// Why the step cannot be completed. Every member checks this, because the leader may be gone.
fn failure(cycle: &mut Cycle<'_>, record: Record<'_>) -> Option<String> {
    let leader = &record.upgrade.leader;
    let global = &cycle.view.global;
    // After an outage of the DCS, the leader needs a cycle to take the lock again.
    let grace = global.loop_wait + global.retry_timeout;
    let vacancy = cycle.memory.operation.unlocked_since().map(|since| cycle.view.now.since(since));
    let is_lost = !record.is_leader(cycle) && vacancy.is_some_and(|length| length >= grace);
    if is_lost || cycle.facts.leader.as_ref().is_some_and(|holder| holder != leader) {
        return Some(format!("{leader} lost the leader lock"));
    }
    let limit = match record.upgrade.step {
        // The trial has no transaction logs to copy and to write into the catalog archive.
        UpgradeStep::PgUpgrade => Duration::from_mins(5) + (estimate(record) + record.upgrade.transfer_estimate()) * 10,
        UpgradeStep::Relink => extended_timeout(cycle, record) + global.regular_ttl(),
        _ => global.primary_start_timeout.max(global.regular_ttl()),
    };
    (record.elapsed >= limit).then(|| format!("{} took more than {} s", record.operation.progress(), limit.as_secs()))
}

/// Renews the lock, or takes it again if no other member can have led since: none does while the record is unchanged.
fn has_lock(cycle: &mut Cycle<'_>, record: Record<'_>) -> Result<bool, EarlyExit> {
    if cycle.facts.has_lock {
        return Ok(cycle.renew()?.is_some());
    }
    if cycle.acquire()?.is_none() {
        return Ok(false);
    }
    cycle.reload()?;
    let current = cycle.cluster.operation.as_deref().and_then(|operation| operation.upgrade());
    // `has_lock` is still false if the read has failed.
    if cycle.facts.has_lock && current.is_some_and(|current| current.step == record.upgrade.step) {
        return Ok(true);
    }
    if demote::resign(cycle, None, Cause::Operation)? == Resigned::AfterStop {
        return Err(EarlyExit::End(Box::new(held(cycle, record))));
    }
    cycle.facts.has_lock = false;
    Ok(false)
}

fn pg_upgrade(cycle: &mut Cycle<'_>, record: Record<'_>) -> Result<(), EarlyExit> {
    let me = cycle.me();
    match record.run(cycle, UpgradeWork::PgUpgrade)? {
        None => Ok(()),
        Some(Err(error)) => record.revert(cycle, error),
        Some(Ok(report)) => {
            let written = record.write(cycle, |next| {
                note(next, me, MemberProgress::Upgraded, &report.warnings);
                (next.step, next.new) = (UpgradeStep::Relink, report.new);
            });
            written.map(drop)
        }
    }
}

fn standby(cycle: &mut Cycle<'_>, record: Record<'_>) -> StageResult {
    let me = cycle.me();
    let leader = cycle.cluster.member(&record.upgrade.leader).and_then(|leader| leader.data.api_url.clone());
    let (work, success) = match (record.own, record.upgrade.checkpoint, record.upgrade.new.clone().zip(leader)) {
        (MemberProgress::Checked, Some(checkpoint), _) if cycle.facts.running => {
            if !cycle.facts.is_primary && has_replayed(cycle, checkpoint) {
                let job = Job::Stop { mode: StopMode::Fast, checkpoint: false, timeout: None, role: None };
                return stop_server(cycle, record, job);
            }
            return hold(cycle, record);
        }
        (MemberProgress::Checked, Some(checkpoint), _) => (UpgradeWork::Park { checkpoint }, MemberProgress::Parked),
        (MemberProgress::Parked, _, Some((new, api_url))) if !record.is_kept(me) => {
            (UpgradeWork::Relink { api_url, new }, MemberProgress::Upgraded)
        }
        _ => return hold(cycle, record),
    };
    match record.run(cycle, work)? {
        None if success == MemberProgress::Upgraded => report_transfer(cycle, record)?,
        None => false,
        Some(Ok(_)) => record.report(cycle, success)?,
        Some(Err(error)) => record.write(cycle, |next| note(next, me, MemberProgress::NeedsCopy, &[error]))?,
    };
    hold(cycle, record)
}

/// Publishes how much of the catalog archive has arrived. Returns whether it has written the record.
fn report_transfer(cycle: &mut Cycle<'_>, record: Record<'_>) -> Result<bool, EarlyExit> {
    cycle.wake_within(RETRY);
    let size = cycle.view.server.facts.upgrade_files.as_ref().and_then(|files| files.parcel_size);
    let me = cycle.me();
    let reported = record.upgrade.members.get(me).and_then(|own| own.received);
    // A restarted agent begins again, which is no progress.
    let has_grown = size.unwrap_or_default() > reported.unwrap_or_default();
    if !has_grown || record.elapsed < last_report(cycle, record).unwrap_or_default() + REPORT_INTERVAL {
        return Ok(false);
    }
    record.write(cycle, |next| next.members.get_mut(me).into_iter().for_each(|own| own.received = size))
}

/// Whether the standby has replayed the checkpoint, or has stopped making progress. Its control file decides later.
fn has_replayed(cycle: &mut Cycle<'_>, checkpoint: Lsn) -> bool {
    let replayed = cycle.view.status.as_ref().and_then(|s| s.replay_lsn).unwrap_or_default();
    let replay = cycle.memory.operation.observe_replay(replayed, cycle.view.now);
    cycle.wake_within(REPLAY_POLL);
    let is_held_back = cycle.view.status.as_ref().is_some_and(|status| status.awaits_delay);
    replayed > checkpoint || is_held_back || replay.duration(cycle.view.now) >= REPLAY_TIMEOUT
}

/// Decides between the two ways when all standbys have reported, or at the deadline.
fn await_relinks(cycle: &mut Cycle<'_>, record: Record<'_>) -> Result<(), EarlyExit> {
    use MemberProgress::{NeedsCopy, Parked, Upgraded};
    let upgrade = record.upgrade;
    let standbys = || upgrade.members.iter().filter(|(name, _)| **name != upgrade.leader);
    let has_reported = |name: &str, progress| match progress {
        Parked => record.is_kept(name),
        _ => matches!(progress, Upgraded | NeedsCopy),
    };
    let late: Vec<&String> =
        standbys().filter(|(name, it)| !has_reported(name, it.progress)).map(|(name, _)| name).collect();
    let unparked = upgrade.kept.as_deref().filter(|kept| upgrade.progress_of(kept) != Some(Parked));
    let regular = || standbys().filter(|(name, _)| !cycle.cluster.is_reporting(name));
    let lacks_standby =
        is_synchronous(cycle) && regular().all(|(_, it)| it.progress != Upgraded) && regular().next().is_some();
    let limit =
        if lacks_standby && unparked.is_none() { extended_timeout(cycle, record) } else { relink_timeout(record) };
    let left = limit.saturating_sub(record.elapsed);
    if !left.is_zero() && late.iter().any(|name| cycle.cluster.member(name).is_some()) {
        cycle.wake_within(left);
        return Ok(());
    }
    if let Some(kept) = unparked {
        return record.revert(
            cycle,
            format!("{kept} has not stopped at the shutdown checkpoint, so no rollback would be possible"),
        );
    }
    if lacks_standby {
        return record
            .revert(cycle, "no standby could be upgraded, so commits would have no synchronous standby".to_owned());
    }
    let written = record.write(cycle, |next| {
        next.step = UpgradeStep::Start;
        for name in late {
            note(next, name, NeedsCopy, &["it was not upgraded in time".to_owned()]);
        }
    });
    written.map(drop)
}

fn start(cycle: &mut Cycle<'_>, record: Record<'_>) -> StageResult {
    let new = record.upgrade.new.as_ref().map(|new| new.checkpoint);
    // The first start changes the control file before the server accepts connections.
    let is_unused = new.is_some() && shutdown_checkpoint(cycle) == new;
    if is_unused && cycle.view.server.state == PgState::StartFailed {
        let reason = cycle.view.server.facts.start_failure.as_deref().unwrap_or("see the log of the agent");
        record.revert(cycle, format!("PostgreSQL {} does not start: {reason}", record.upgrade.to))?;
    } else if is_unused && !cycle.view.server.facts.recovery_files {
        return start_primary(cycle, record);
    } else if !cycle.facts.starting && record.write(cycle, |next| next.step = UpgradeStep::Follow)? {
        super::join::replace_identity(cycle, record)?;
    }
    Ok(Some(held(cycle, record)))
}
