//! Reconciles the DCS and the data directory after an upgrade or a rollback.
//!
//! A member saves the record on its disk before it acts on a milestone. If its disk is ahead of the DCS, it changes
//! nothing and corrects the DCS. If its disk is behind, it sets its data aside and is copied.

use super::{RETRY, hold, time_in, write};
use crate::cluster::operation::{EarlierUpgrade, TaskState, UpgradeStep, UpgradeTask, UpgradeWork};
use crate::cluster::{DataDir, Operation, SavedUpgrade, StopMode};
use crate::ha::call;
use crate::ha::cycle::{Cycle, EarlyExit, StageResult, Step};
use crate::ha::rules::lead::release;
use crate::ha::rules::repair::discard::{self, Reason};
use crate::ha::rules::repair::diverged;
use crate::ha::{Cause, Decision, Job, JobKind};

/// `Some`: nothing else may be done in this cycle.
pub(super) fn reconcile(cycle: &mut Cycle<'_>) -> StageResult {
    let files = cycle.view.server.facts.upgrade_files.as_deref();
    let saved = files.and_then(|it| it.saved.as_ref());
    let work = files.and_then(|it| it.work.as_deref());
    match saved.map_or(Stored::Current, |saved| compare(cycle, saved, work)) {
        Stored::Behind => return correct_dcs(cycle).map(Some),
        Stored::Disputed if time_in(cycle, "", "disputed") < cycle.view.global.regular_ttl() * 2 => {
            return hold(cycle, "waiting for the leader to restore the record of an upgrade").map(Some);
        }
        Stored::Disputed | Stored::Current => {}
    }
    let Some(operation) = cycle.cluster.operation.clone() else { return Ok(None) };
    save(cycle, &operation, saved)?;
    let progress = operation.upgrade().filter(|it| it.stopped_at.is_some()).and_then(|it| it.progress_of(cycle.me()));
    let takes_part = progress.is_some() && operation.concerns(cycle.me());
    if cycle.facts.paused || takes_part {
        return Ok(None);
    }
    if is_outdated(cycle, &operation) {
        return set_aside(cycle).map(Some);
    }
    match operation.earlier_upgrades.iter().find(|upgrade| Some(upgrade.id.as_str()) == work) {
        Some(missed) => finish_missed(cycle, &operation, missed),
        None => Ok(None),
    }
}

fn own_system_id(cycle: &Cycle<'_>) -> Option<String> {
    cycle.facts.system_id.map(|id| id.to_string())
}

/// The DCS, compared with the record on this member's disk.
enum Stored {
    Current,
    Behind,
    /// It seems to be behind, but another member has the lock. That may be a restored key, or a server that the operator
    /// has restored from a backup of the other version.
    Disputed,
}

fn compare(cycle: &Cycle<'_>, saved: &SavedUpgrade, work: Option<&str>) -> Stored {
    let stored = cycle.cluster.operation.as_deref();
    if let Some(upgrade) = stored.filter(|stored| stored.id == saved.id).and_then(Operation::upgrade) {
        let repeats_rollback =
            upgrade.step == UpgradeStep::Rollback && upgrade.failed_rollbacks < saved.failed_rollbacks;
        let is_behind = upgrade.milestone() < Some(saved.milestone) || repeats_rollback;
        return if is_behind { Stored::Behind } else { Stored::Current };
    }
    if stored.is_some_and(|stored| !precedes(stored, saved)) {
        return Stored::Current;
    }
    // The steps of an earlier upgrade must not run on these files.
    if stored.is_some_and(|stored| stored.upgrade().is_some() && stored.concerns(cycle.me())) {
        return Stored::Behind;
    }
    let dcs_has_target = cycle.cluster.initialize.as_ref() == Some(&saved.target_system_id);
    let has_target = own_system_id(cycle).as_ref() == Some(&saved.target_system_id);
    let has_newer_data = has_target && cycle.cluster.system_id().is_some() && !dcs_has_target;
    // Otherwise the operator may have stopped the agents and removed the cluster, to restore a backup.
    let has_kept_running = cycle.memory.callbacks.has_joined() && !cycle.facts.paused;
    let was_restored = stored.is_some() || has_kept_running;
    let is_unfinished = work == Some(&saved.id);
    let is_forgotten = has_newer_data && was_restored;
    if !is_unfinished && !is_forgotten {
        Stored::Current
    } else if cycle.facts.unlocked || cycle.facts.has_lock || dcs_has_target {
        Stored::Behind
    } else if has_newer_data && !cycle.facts.paused {
        Stored::Disputed
    } else {
        Stored::Current
    }
}

/// Whether this is the record of an operation before the saved upgrade.
fn precedes(stored: &Operation, saved: &SavedUpgrade) -> bool {
    stored.started_at < saved.started_at && stored.upgrades().all(|upgrade| upgrade.id != saved.id)
}

fn correct_dcs(cycle: &mut Cycle<'_>) -> Step {
    match cycle.ask(call::read_saved_upgrade())? {
        Ok(mut saved) => {
            saved.earlier_upgrades.extend(forgotten(cycle, &saved));
            cycle.warn(format!(
                "The DCS is older than the data directory: restoring the record of the {}",
                saved.title()
            ));
            let revision = cycle.cluster.operation.as_ref().and_then(|stored| stored.revision);
            write(cycle, Operation { revision, ..*saved })?;
        }
        Err(failure) => cycle.warn(format!("Could not read the saved record of the upgrade: {failure}")),
    }
    hold(cycle, "restoring the record of an upgrade")
}

/// The upgrade that `initialize` is from, if the saved record does not name it. An earlier restore of the DCS can have
/// dropped it, and then nothing would show that this identifier is out of date.
fn forgotten(cycle: &Cycle<'_>, saved: &Operation) -> Option<EarlierUpgrade> {
    let stored = cycle.cluster.operation.as_deref()?;
    let id = cycle.cluster.initialize.as_deref()?;
    let replaces = |upgrade: &EarlierUpgrade| upgrade.replaced_system_id.as_deref() == Some(id);
    let own = saved.upgrade()?;
    if own.old_system_id == id || own.target_system_id() == Some(id) || saved.upgrades().any(|it| replaces(&it)) {
        return None;
    }
    let has_made = stored.upgrade().and_then(|upgrade| upgrade.new.as_ref()).is_some_and(|new| new.system_id == id);
    let is_maker = |it: &EarlierUpgrade| has_made && it.id == stored.id;
    let found = stored.upgrades().find(|it| replaces(it) || is_maker(it))?;
    Some(EarlierUpgrade { replaced_system_id: Some(id.to_owned()), ..found })
}

/// A failure does not block the upgrade: the control file still keeps the old files from being put back.
fn save(cycle: &mut Cycle<'_>, operation: &Operation, saved: Option<&SavedUpgrade>) -> Result<(), EarlyExit> {
    let Some(next) = operation.as_saved_upgrade() else { return Ok(()) };
    let is_new = saved.is_none_or(|saved| match saved.id == next.id {
        true => (next.milestone, next.failed_rollbacks) > (saved.milestone, saved.failed_rollbacks),
        false => !precedes(operation, saved),
    });
    if is_new
        && matches!(cycle.view.server.facts.data_dir, DataDir::Present(_))
        && let Err(failure) = cycle.ask(call::save_upgrade(operation.clone()))?
    {
        cycle.warn(format!("Could not save the record of the upgrade: {failure}"));
    }
    Ok(())
}

fn is_outdated(cycle: &Cycle<'_>, operation: &Operation) -> bool {
    let own = own_system_id(cycle);
    let current = cycle.cluster.system_id();
    let is_replaced = own.is_some() && operation.upgrades().any(|upgrade| upgrade.replaced_system_id == own);
    // `initialize` changes after the record, and this member must not take the lock in between.
    let running = operation.upgrade().filter(|upgrade| operation.is_running() && upgrade.has_started());
    let is_being_replaced = running.is_some_and(|upgrade| upgrade.replaced_system_id() == own.as_deref());
    let dcs_has_other = current.is_some() && current != cycle.facts.system_id;
    let has_newer_generation = is_being_replaced || dcs_has_other;
    is_replaced && has_newer_generation
}

/// The data is moved only when a primary with the current data runs.
fn set_aside(cycle: &mut Cycle<'_>) -> Step {
    const ACTION: &str = "moving data directory aside";
    cycle.warn("This member has missed an upgrade or its rollback: its data directory is moved aside and copied again");
    cycle.wake_within(RETRY);
    let has_other_id = cycle.cluster.system_id().is_some_and(|id| Some(id) != cycle.facts.system_id);
    let has_source =
        has_other_id && cycle.cluster.leader_member().is_some_and(|leader| leader.is_primary() && leader.is_running());
    let has_tried = cycle.view.server.ended.iter().any(|end| end.job.kind() == JobKind::MoveDataAside);
    if cycle.facts.running {
        let timeout = Some(cycle.view.global.retry_timeout);
        let job = Job::Stop { mode: StopMode::Immediate, checkpoint: false, timeout, role: None };
        cycle.stop_for(Cause::Operation, "stop", job)?.ok();
    } else if cycle.facts.has_lock {
        cycle.disable_watchdog();
        release::now(cycle, None)?;
    } else if has_source && !has_tried && diverged::too_early(cycle).is_none() {
        discard::start(cycle, ACTION, Reason::MissedOperation)?.ok();
    }
    Ok(Decision::JobInProgress(ACTION.to_owned()))
}

/// The work directory is of an upgrade whose record has been replaced. Old files that are put back either are current
/// or are then set aside.
fn finish_missed(cycle: &mut Cycle<'_>, operation: &Operation, missed: &EarlierUpgrade) -> StageResult {
    let is_parked = cycle.view.server.facts.data_dir.major().is_none();
    // The checks of another upgrade clean up themselves, and only one task runs at a time.
    if !is_parked && operation.is_running() && operation.upgrade().is_some() {
        return Ok(None);
    }
    let work = if is_parked { UpgradeWork::Unpark } else { UpgradeWork::CleanUp };
    let task = UpgradeTask { id: missed.id.clone(), from: missed.from, to: missed.to, work };
    if let Ok(TaskState::Failed(error)) = discard::run_upgrade_task(cycle, task)? {
        cycle.warn(format!("Could not finish an earlier upgrade: {error}"));
    }
    if is_parked { hold(cycle, "finishing an earlier upgrade").map(Some) } else { Ok(None) }
}
