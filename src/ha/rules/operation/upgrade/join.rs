//! The steps after the point of no return, or after a rollback. Each member brings its data directory to the cluster's
//! version, and is then left to the normal rules.

use super::{Record, awaits_standbys, held, hold, is_synchronous, note, stop_server};
use crate::cluster::operation::{Direction, MemberProgress, Participant, UpgradeStep, UpgradeWork};
use crate::cluster::{DataDir, History, Milestone, PgState, StopMode, SyncState};
use crate::ha::call;
use crate::ha::cycle::{Cycle, EarlyExit, StageResult};
use crate::ha::memory::StartEvent;
use crate::ha::rules::lead::release;
use crate::ha::rules::operation::{POLL, RETRY, replacement};
use crate::ha::rules::repair::discard::{self, NewCopy, Reason};
use crate::ha::rules::repair::diverged;
use crate::ha::rules::replicate::slots;
use crate::ha::{Job, upstream};
use crate::types::SystemId;
use std::sync::Arc;

pub(super) fn rule(cycle: &mut Cycle<'_>, record: Record<'_>) -> StageResult {
    let upgrade = record.upgrade;
    if record.is_kept(cycle.me()) && upgrade.direction == Direction::Forward && upgrade.step != UpgradeStep::Finish {
        // A rollback that has failed may have left this member with the lock, and with its files in place.
        if cycle.facts.has_lock && !cycle.facts.running {
            release::now(cycle, None)?;
            return Ok(Some(held(cycle, record)));
        }
        if cycle.facts.running {
            return stop_server(
                cycle,
                record,
                Job::Stop { mode: StopMode::Fast, checkpoint: false, timeout: None, role: None },
            );
        }
        let must_park = record.own != MemberProgress::Parked || has_files(cycle);
        if let Some(checkpoint) = upgrade.checkpoint
            && must_park
            && record.complete(cycle, UpgradeWork::Park { checkpoint })?
            && record.own != MemberProgress::Parked
        {
            record.report(cycle, MemberProgress::Parked)?;
        }
        return hold(cycle, record);
    }
    if needs_copy(cycle, record) {
        return copy(cycle, record);
    }
    if lacks_identity(cycle, record) {
        return await_identity(cycle, record);
    }
    if remove_logical_slots(cycle, record)? {
        return hold(cycle, record);
    }
    let is_primary = cycle.facts.has_lock && cycle.view.status.as_ref().is_some_and(|status| !status.in_recovery);
    let receiver = cycle.view.status.as_ref().and_then(|status| status.receiver.as_ref());
    let expected = [MemberProgress::Upgraded, MemberProgress::Serving];
    let waits = is_primary && upgrade.step == UpgradeStep::Follow && awaits_standbys(cycle, record, &expected);
    match record.own {
        MemberProgress::Serving | MemberProgress::Finished if !waits => proceed(cycle, record, is_primary)?,
        MemberProgress::Serving | MemberProgress::Finished => {}
        _ if is_primary || receiver.is_some_and(|receiver| receiver.status == "streaming") => {
            record.report(cycle, MemberProgress::Serving)?;
        }
        _ => cycle.wake_within(if record.elapsed < super::FOLLOW_TIMEOUT { POLL } else { cycle.view.global.loop_wait }),
    }
    if waits && record.is_leader(cycle) && is_synchronous(cycle) { hold(cycle, record) } else { Ok(None) }
}

/// Adds a member that has joined since the upgrade began, so that it takes part in a rollback and may lead the rest.
pub(super) fn enrol(cycle: &mut Cycle<'_>, record: Record<'_>) -> Result<bool, EarlyExit> {
    let is_due = record.upgrade.has_started() && !record.is_kept(cycle.me());
    if !is_due || !has_identity(cycle, record) || !has_target_data(cycle, record) {
        return Ok(false);
    }
    let me = cycle.me().to_owned();
    let own = Participant { progress: MemberProgress::Upgraded, ..Participant::default() };
    record.write(cycle, |next| drop(next.members.insert(me, own)))
}

/// Returns whether the promotion after a rollback has to wait for this.
fn remove_logical_slots(cycle: &mut Cycle<'_>, record: Record<'_>) -> Result<bool, EarlyExit> {
    let upgrade = record.upgrade;
    let is_due = upgrade.direction == Direction::RolledBack && upgrade.step == UpgradeStep::Follow;
    if !is_due || !cycle.facts.has_lock || cycle.facts.is_primary {
        return Ok(false);
    }
    replacement::remove_logical_slots(cycle, "rollback")
}

/// Whether the normal rules would start, or reject, a data directory that the operation has not dealt with yet.
pub(super) fn is_unsettled(cycle: &Cycle<'_>, record: Record<'_>) -> bool {
    match record.upgrade.step {
        UpgradeStep::Check | UpgradeStep::Stop => false,
        UpgradeStep::Revert => !cycle.facts.running && record.own != MemberProgress::Finished,
        _ => needs_copy(cycle, record) || lacks_identity(cycle, record),
    }
}

pub(super) fn has_files(cycle: &Cycle<'_>) -> bool {
    cycle.view.server.facts.data_dir.major().is_some()
}

fn needs_copy(cycle: &Cycle<'_>, record: Record<'_>) -> bool {
    let data_dir = &cycle.view.server.facts.data_dir;
    let is_settled = matches!(record.own, MemberProgress::Serving | MemberProgress::Finished);
    !is_settled && !matches!(data_dir, DataDir::Inaccessible(_)) && data_dir.major() != Some(record.upgrade.target())
}

fn has_identity(cycle: &Cycle<'_>, record: Record<'_>) -> bool {
    cycle.cluster.initialize.as_deref() == record.upgrade.target_system_id()
}

fn has_target_data(cycle: &Cycle<'_>, record: Record<'_>) -> bool {
    cycle.facts.system_id.is_some_and(|own| Some(own.to_string().as_str()) == record.upgrade.target_system_id())
}

/// After the step `Follow`, only a restored DCS has the identifier of another version.
pub(super) fn lacks_identity(cycle: &Cycle<'_>, record: Record<'_>) -> bool {
    let is_restored = record.operation.upgrades().any(|it| it.replaced_system_id == cycle.cluster.initialize);
    let has_restored_data = is_restored && has_target_data(cycle, record);
    let is_due = record.upgrade.step == UpgradeStep::Follow || has_restored_data;
    // The normal rules decide who leads in an empty DCS.
    is_due && cycle.cluster.initialize.is_some() && !has_identity(cycle, record)
}

pub(super) fn await_identity(cycle: &mut Cycle<'_>, record: Record<'_>) -> StageResult {
    let has_renewed = !cycle.facts.unlocked && cycle.facts.has_lock && cycle.renew()?.is_some();
    if cycle.facts.unlocked || has_renewed {
        replace_identity(cycle, record)?;
    }
    hold(cycle, record)
}

/// Resets the keys that describe the other version's WAL. `initialize` comes last, because it releases the members.
pub(super) fn replace_identity(cycle: &mut Cycle<'_>, record: Record<'_>) -> Result<(), EarlyExit> {
    cycle.wake_within(RETRY);
    // Timelines start again at 1, but positions continue.
    let status = replacement::cleared_status(cycle, record.upgrade.checkpoint);
    let mut resets = vec![call::write_history(History::default()), call::write_status(status.clone())];
    // After an upgrade the `sync` key still holds: every standby that can start has all commits.
    let follows_rollback =
        record.upgrade.direction == Direction::RolledBack || record.upgrade.milestone() == Some(Milestone::Revised);
    let sync = if follows_rollback { cycle.cluster.sync.revision } else { None };
    resets.extend(sync.map(call::delete_sync));
    for reset in resets {
        if cycle.ask(reset)?.is_err() {
            return Ok(());
        }
    }
    let cluster = Arc::make_mut(&mut cycle.cluster);
    (cluster.history, cluster.status) = (Some(Arc::default()), status);
    if sync.is_some() {
        cluster.sync = SyncState::default();
    }
    cycle.memory.slots.end_retention();
    // A standby that finds no slot waits for 5 s.
    slots::synchronize(cycle)?;
    let system_id = record.upgrade.target_system_id().and_then(SystemId::parse);
    if system_id.is_some() && cycle.ask(call::initialize(system_id, false))?.is_ok() {
        cycle.wake_within(std::time::Duration::ZERO);
    }
    Ok(())
}

/// Replaces a data directory that could not be upgraded, once a primary of the cluster's version is running.
pub(super) fn copy(cycle: &mut Cycle<'_>, record: Record<'_>) -> StageResult {
    if cycle.facts.running {
        let timeout = Some(cycle.view.global.retry_timeout);
        return stop_server(
            cycle,
            record,
            Job::Stop { mode: StopMode::Immediate, checkpoint: false, timeout, role: None },
        );
    }
    cycle.disable_watchdog();
    if cycle.facts.has_lock {
        release::now(cycle, None)?;
        return Ok(Some(held(cycle, record)));
    }
    cycle.wake_within(RETRY);
    let leader = cycle.cluster.leader_member().filter(|leader| leader.is_primary() && leader.is_running());
    let is_serving = |name: &str| {
        record
            .upgrade
            .progress_of(name)
            .is_none_or(|it| matches!(it, MemberProgress::Serving | MemberProgress::Finished))
    };
    let leader = leader.filter(|leader| has_identity(cycle, record) && is_serving(leader.name.as_str()));
    let source = leader.and_then(|leader| upstream::to_member(leader, cycle.view)).map(Box::new);
    let is_due = !awaits_first_copy(cycle, record) && diverged::too_early(cycle).is_none();
    if is_due
        && replacement::ask_source(cycle, source.as_deref())?.is_some()
        && record.complete(cycle, UpgradeWork::CleanUp)?
    {
        let upstream = upstream::to_follow(cycle.view, &cycle.cluster).map(Box::new);
        // A backup that another method would restore is of the other version.
        if discard::start(cycle, "reinitialize", Reason::Replaced(NewCopy { source, upstream, basebackup_only: true }))?
            .is_ok()
        {
            cycle.memory.callbacks.expect(StartEvent::Start);
        }
        let rule = held(cycle, record);
        // The copy needs its slot.
        cycle.memory.operation.release();
        return Ok(Some(rule));
    }
    hold(cycle, record)
}

/// After a rollback, one member keeps the new version's data while the others are copied. Otherwise the kept standby
/// would have the only data of either version.
fn awaits_first_copy(cycle: &Cycle<'_>, record: Record<'_>) -> bool {
    let upgrade = record.upgrade;
    if !upgrade.depends_on_kept() || !record.is_leader(cycle) || !has_files(cycle) {
        return false;
    }
    let others = upgrade.members.keys().filter(|name| *name != cycle.me() && !record.is_kept(name));
    let mut present = others.filter_map(|name| cycle.cluster.member(name));
    present.any(|other| record.elapsed < super::FOLLOW_TIMEOUT || other.data.state == Some(PgState::CreatingReplica))
}

/// The part of a member that is in service. The primary moves the operation on.
fn proceed(cycle: &mut Cycle<'_>, record: Record<'_>, is_primary: bool) -> Result<(), EarlyExit> {
    let is_rollback = record.upgrade.direction == Direction::RolledBack;
    match record.upgrade.step {
        UpgradeStep::Follow if is_primary => record.write(cycle, |next| next.step = UpgradeStep::Finalize).map(drop),
        UpgradeStep::Finalize if is_primary => {
            let Some(result) = record.run_showing(cycle, UpgradeWork::Finalize { is_rollback })? else { return Ok(()) };
            let warnings = result.map_or_else(|error| vec![error], |report| report.warnings);
            let me = cycle.me();
            let written = record.write(cycle, |next| {
                note(next, me, record.own, &warnings);
                next.step = if is_rollback { UpgradeStep::Finish } else { UpgradeStep::Wait };
            });
            written.map(drop)
        }
        UpgradeStep::Finish if record.own == MemberProgress::Finished => record.end_if_finished(cycle),
        UpgradeStep::Finish if record.complete(cycle, UpgradeWork::CleanUp)? => {
            record.report(cycle, MemberProgress::Finished).map(drop)
        }
        _ => Ok(()),
    }
}
