//! The two ways back to the old version: with all members' old files before the point of no return, and with those of
//! the kept standby after it.

use super::{
    FOLLOW_TIMEOUT, Record, awaits_standbys, held, hold, is_synchronous, join, note, start_primary, stop_server,
};
use crate::cluster::operation::{Direction, MemberProgress, Upgrade, UpgradeStep, UpgradeWork};
use crate::cluster::{Member, PgState, Role, StopMode};
use crate::ha::Job;
use crate::ha::cycle::{Cycle, EarlyExit, StageResult};
use crate::ha::memory::StartEvent;
use crate::ha::rules::lead::release;
use crate::ha::rules::operation::{POLL, RETRY, replacement};
use std::time::Duration;

/// Includes the shutdown of the primary, or the expiry of its lease.
const ROLLBACK_TIMEOUT: Duration = Duration::from_mins(5);

/// Each member restores its files. The primary starts first, so that its standbys connect at once.
pub(super) fn rule(cycle: &mut Cycle<'_>, record: Record<'_>) -> StageResult {
    use MemberProgress::{Finished, Restored, Serving};
    let running = cycle.facts.running;
    let leads = record.is_leader(cycle) && cycle.facts.has_lock;
    match record.own {
        Finished => return record.end_if_finished(cycle).map(|()| None),
        Restored if leads && cycle.facts.is_primary => record.report(cycle, Serving)?,
        Restored if leads && may_start(cycle) && cycle.renew()?.is_some() => return start_primary(cycle, record),
        Restored if !running && awaits_primary(cycle, record) => return hold(cycle, record),
        Serving if leads && is_synchronous(cycle) && awaits_standbys(cycle, record, &[Restored, Finished]) => {
            return hold(cycle, record);
        }
        Restored | Serving => return record.report(cycle, Finished).map(|_| None),
        _ if record.is_leader(cycle) && record.upgrade.is_damaged() => return give_way(cycle, record),
        _ => match record.insist(cycle, UpgradeWork::Revert)? {
            Some(report) if report.is_damaged => {
                let (me, error) = (cycle.me(), report.obstacles.into_iter().next());
                record.write_with(cycle, error, |next| note(next, me, MemberProgress::NeedsCopy, &[]))?
            }
            Some(_) => record
                .report(cycle, if running && record.upgrade.stopped_at.is_none() { Finished } else { Restored })?,
            None => false,
        },
    };
    if running && record.own != Restored { Ok(None) } else { hold(cycle, record) }
}

/// The new version has written to the former primary's data files. The standbys have not been changed, so one that has the
/// shutdown checkpoint takes over without a loss. The damaged files stay until that primary can be copied.
fn give_way(cycle: &mut Cycle<'_>, record: Record<'_>) -> StageResult {
    if join::has_files(cycle) {
        record.report(cycle, MemberProgress::Finished)?;
        return hold(cycle, record);
    }
    let has_all_commits = |member: &Member| {
        member.is_running() && !member.data.tags.nofailover() && member.data.xlog_location > record.upgrade.checkpoint
    };
    if cycle.facts.has_lock && !cycle.cluster.members.iter().any(has_all_commits) {
        cycle.wake_within(POLL);
        return hold(cycle, record);
    }
    join::copy(cycle, record)
}

/// Whether the server is a stopped primary that has not failed to start on the restored files.
fn may_start(cycle: &Cycle<'_>) -> bool {
    let is_primary = !cycle.view.server.facts.recovery_files && !cycle.in_standby_cluster();
    !cycle.facts.running && is_primary && !has_failed_to_start(cycle)
}

/// Whether a start has failed during the current step.
fn has_failed_to_start(cycle: &Cycle<'_>) -> bool {
    let server = &cycle.view.server;
    let is_recent = cycle.memory.operation.step_since().is_some_and(|since| server.state_since > since);
    is_recent && matches!(server.state, PgState::StartFailed | PgState::Crashed)
}

fn awaits_primary(cycle: &mut Cycle<'_>, record: Record<'_>) -> bool {
    let leader = &record.upgrade.leader;
    let is_starting =
        !matches!(record.upgrade.progress_of(leader), Some(MemberProgress::Serving | MemberProgress::Finished))
            && !record.upgrade.is_damaged();
    let left = FOLLOW_TIMEOUT.saturating_sub(record.elapsed);
    let waits = !cycle.facts.has_lock && cycle.facts.leader.as_ref() == Some(leader) && is_starting && !left.is_zero();
    if waits {
        cycle.wake_within(left);
    }
    waits
}

/// The kept standby restores its files and starts, the primary stops and releases the lock, and the kept standby takes it. Until
/// then nothing is lost, and a failure returns to the new version.
pub(super) fn rollback(cycle: &mut Cycle<'_>, record: Record<'_>) -> StageResult {
    let kept = record.upgrade.kept.as_deref().unwrap_or_default();
    let is_absent = cycle.cluster.member(kept).is_none() && kept != cycle.me();
    if record.elapsed >= ROLLBACK_TIMEOUT || is_absent {
        give_up(cycle, record, format!("{kept} did not take over"))?;
    } else if kept == cycle.me() {
        return take_over(cycle, record);
    } else if cycle.facts.has_lock && record.upgrade.progress_of(kept) == Some(MemberProgress::Restored) {
        if !cycle.facts.running {
            cycle.disable_watchdog();
            release::now(cycle, None)?;
            return Ok(Some(held(cycle, record)));
        }
        if cycle.renew()?.is_some() {
            let job = Job::Stop { mode: StopMode::Fast, checkpoint: false, timeout: None, role: None };
            return stop_server(cycle, record, job);
        }
    }
    hold(cycle, record)
}

fn give_up(cycle: &mut Cycle<'_>, record: Record<'_>, reason: String) -> Result<(), EarlyExit> {
    record.write_with(cycle, Some(format!("the rollback has failed: {reason}")), Upgrade::cancel_rollback).map(drop)
}

/// After `--abort`, a member that still has the new version's data brings the cluster back to it. The kept standby is
/// left out of the record, so it sets its data aside when it returns. Returns whether this member has tried a write.
pub(super) fn give_up_late(cycle: &mut Cycle<'_>, record: Record<'_>) -> Result<bool, EarlyExit> {
    if cycle.facts.has_lock {
        record.write(cycle, |next| next.gives_up_rollback = false)?;
        return Ok(true);
    }
    let own = cycle.facts.system_id.map(|id| id.to_string());
    let has_new_data = own.is_some() && own.as_deref() == record.upgrade.replaced_system_id();
    if !cycle.facts.unlocked || !has_new_data || !record.upgrade.depends_on_kept() {
        return Ok(false);
    }
    record.write_with(
        cycle,
        Some("the rollback was given up, because the cluster had no leader".to_owned()),
        |next| {
            (next.step, next.direction, next.gives_up_rollback) = (UpgradeStep::Finish, Direction::Forward, false);
            next.members.retain(|name, _| !record.is_kept(name));
        },
    )?;
    Ok(true)
}

/// Reports that the primary may be stopped, once the old version runs here with all of its WAL.
fn start_old_version(cycle: &mut Cycle<'_>, record: Record<'_>) -> Result<(), EarlyExit> {
    let upgrade = record.upgrade;
    let me = cycle.me();
    cycle.wake_within(POLL);
    if cycle.facts.system_id.is_none_or(|own| own.to_string() != upgrade.old_system_id) {
        return give_up(cycle, record, format!("{me} does not have the data of PostgreSQL {} any more", upgrade.from));
    }
    if has_failed_to_start(cycle) {
        let reason = cycle.view.server.facts.start_failure.as_deref().unwrap_or("see the log of its agent");
        return give_up(cycle, record, format!("PostgreSQL {} does not start on {me}: {reason}", upgrade.from));
    }
    match cycle.view.status.as_ref().filter(|status| !status.replays_own_wal) {
        Some(status) if status.replay_lsn > upgrade.checkpoint => drop(record.report(cycle, MemberProgress::Restored)?),
        Some(_) => give_up(cycle, record, format!("{me} lacks the last WAL of PostgreSQL {}", upgrade.from))?,
        None if cycle.facts.running => {}
        None => {
            if cycle
                .start("starting as a secondary", Job::Follow { upstream: None, role: Role::Replica, timeout: None })?
                .is_ok()
            {
                cycle.memory.callbacks.expect(StartEvent::Start);
            }
        }
    }
    Ok(())
}

fn take_over(cycle: &mut Cycle<'_>, record: Record<'_>) -> StageResult {
    if record.own != MemberProgress::Restored {
        match record.run(cycle, UpgradeWork::Unpark)? {
            None => {}
            Some(Ok(_)) => start_old_version(cycle, record)?,
            Some(Err(error)) => give_up(cycle, record, error)?,
        }
        return hold(cycle, record);
    }
    cycle.wake_within(RETRY);
    if replacement::take_lock(cycle)? {
        let me = cycle.me();
        record.write_with(cycle, None, |next| {
            (next.step, next.direction) = (UpgradeStep::Follow, Direction::RolledBack);
            for name in record.upgrade.members.keys().filter(|name| *name != me) {
                note(next, name, MemberProgress::NeedsCopy, &[]);
            }
        })?;
    }
    Ok(Some(held(cycle, record)))
}
