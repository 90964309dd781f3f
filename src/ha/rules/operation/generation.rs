//! Reconciles the DCS and the data directory after an upgrade or a rollback.
//!
//! A member saves the record on its disk before it acts on a milestone. If its disk is ahead of the DCS, it changes
//! nothing and corrects the DCS. If its disk is behind, it sets its data aside and is copied.

use super::{RETRY, write};
use crate::cluster::operation::{EarlierUpgrade, TaskState, UpgradeTask, UpgradeWork};
use crate::cluster::{DataDir, Operation, SavedUpgrade, StopMode};
use crate::ha::cycle::{Cycle, Maybe, Step, Stop, describe};
use crate::ha::memory::{DemoteMode, ServerClaim};
use crate::ha::rules::{demote, diverged};
use crate::ha::{Command, Job, JobKind, Outcome, Rule};

/// `Some`: nothing else may be done in this cycle.
pub(super) fn reconcile(cycle: &mut Cycle<'_>) -> Maybe {
    let files = cycle.view.server.facts.upgrade_files.as_deref();
    let (saved, work) = (files.and_then(|it| it.saved.as_ref()), files.and_then(|it| it.work.as_deref()));
    if saved.is_some_and(|saved| is_ahead_of_dcs(cycle, saved, work)) {
        return correct_dcs(cycle).map(Some);
    }
    let Some(operation) = cycle.cluster.operation.clone() else { return Ok(None) };
    save(cycle, &operation, saved)?;
    let progress = operation.upgrade().filter(|it| it.stopped_at.is_some()).and_then(|it| it.progress_of(cycle.me()));
    if cycle.facts.paused || progress.is_some() && operation.concerns(cycle.me()) {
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

fn is_ahead_of_dcs(cycle: &Cycle<'_>, saved: &SavedUpgrade, work: Option<&str>) -> bool {
    let stored = cycle.cluster.operation.as_deref();
    if let Some(upgrade) = stored.filter(|stored| stored.id == saved.id).and_then(Operation::upgrade) {
        return upgrade.milestone() < Some(saved.milestone);
    }
    // An operator may have removed the cluster to restore a backup of the old version, which then has the lock.
    let is_unfinished = work == Some(&saved.id) && own_system_id(cycle).as_ref() == Some(&saved.target_system_id);
    let is_older =
        stored.is_none_or(|it| it.started_at < saved.started_at && it.upgrades().all(|it| it.id != saved.id));
    let has_other_data = cycle.cluster.system_id().is_some_and(|id| Some(id) != cycle.facts.system_id);
    is_unfinished && is_older && has_other_data && (cycle.facts.unlocked || cycle.facts.has_lock)
}

fn correct_dcs(cycle: &mut Cycle<'_>) -> Step {
    match cycle.ask(Command::ReadSavedUpgrade)? {
        Outcome::Operation(saved) => {
            cycle.warn(format!(
                "The DCS is older than the data directory: restoring the record of the {}",
                saved.title()
            ));
            let revision = cycle.cluster.operation.as_ref().and_then(|stored| stored.revision);
            write(cycle, Operation { revision, ..*saved })?;
        }
        failure => cycle.warn(format!("Could not read the saved record of the upgrade: {}", describe(&failure))),
    }
    hold(cycle, "restoring the record of an upgrade")
}

/// A failure does not block the upgrade: the control file still keeps the old files from being put back.
fn save(cycle: &mut Cycle<'_>, operation: &Operation, saved: Option<&SavedUpgrade>) -> Result<(), Stop> {
    let milestone = operation.upgrade().and_then(|upgrade| upgrade.milestone());
    let is_new = milestone > saved.filter(|saved| saved.id == operation.id).map(|saved| saved.milestone);
    if is_new && matches!(cycle.view.server.facts.data_dir, DataDir::Present(_)) {
        let outcome = cycle.ask(Command::SaveUpgrade(Box::new(operation.clone())))?;
        if outcome != Outcome::Ok {
            cycle.warn(format!("Could not save the record of the upgrade: {}", describe(&outcome)));
        }
    }
    Ok(())
}

fn is_outdated(cycle: &Cycle<'_>, operation: &Operation) -> bool {
    let (own, current) = (own_system_id(cycle), cycle.cluster.system_id());
    let is_replaced = own.is_some() && operation.upgrades().any(|upgrade| upgrade.replaced_system_id == own);
    is_replaced && current.is_some() && current != cycle.facts.system_id
}

/// The data is moved only when a primary with the current data runs.
fn set_aside(cycle: &mut Cycle<'_>) -> Step {
    const ACTION: &str = "moving data directory aside";
    cycle.warn("This member has missed an upgrade or its rollback: its data directory is moved aside and copied again");
    cycle.wake_within(RETRY);
    let has_source = cycle.cluster.leader_member().is_some_and(|leader| leader.is_primary() && leader.is_running());
    let has_tried = cycle.view.server.ended.iter().any(|end| end.job.kind() == JobKind::MoveDataAside);
    if cycle.facts.running {
        let timeout = Some(cycle.view.global.retry_timeout);
        cycle.start("stop", Job::Stop { mode: StopMode::Immediate, checkpoint: false, timeout, role: None })?.ok();
    } else if cycle.facts.has_lock {
        cycle.disable_watchdog();
        cycle.release(None)?;
    } else if has_source && !has_tried && diverged::too_early(cycle).is_none() {
        cycle.start(ACTION, Job::MoveDataAside)?.ok();
    }
    Ok(Rule::JobInProgress(ACTION.to_owned()))
}

/// The work directory is of an upgrade whose record has been replaced. Old files that are put back either are current
/// or are then set aside.
fn finish_missed(cycle: &mut Cycle<'_>, operation: &Operation, missed: &EarlierUpgrade) -> Maybe {
    let is_parked = cycle.view.server.facts.data_dir.major().is_none();
    // The checks of another upgrade clean up themselves, and only one task runs at a time.
    if !is_parked && operation.is_running() && operation.upgrade().is_some() {
        return Ok(None);
    }
    let work = if is_parked { UpgradeWork::Unpark } else { UpgradeWork::CleanUp };
    let task = UpgradeTask { id: missed.id.clone(), from: missed.from, to: missed.to, work };
    if let Outcome::Task(TaskState::Failed(error)) = cycle.ask(Command::RunTask(Box::new(task)))? {
        cycle.warn(format!("Could not finish an earlier upgrade: {error}"));
    }
    if is_parked { hold(cycle, "finishing an earlier upgrade").map(Some) } else { Ok(None) }
}

/// Ends the cycle. A primary keeps running only while it can renew the lock.
fn hold(cycle: &mut Cycle<'_>, action: &str) -> Step {
    cycle.wake_within(RETRY);
    let leads = cycle.facts.has_lock && cycle.renew()?.is_some();
    if cycle.facts.is_primary && !leads && !cycle.facts.paused {
        demote::begin(cycle, DemoteMode::ImmediateNolock)?;
        return Ok(Rule::LostLockDemoted);
    }
    cycle.memory.operation.claim = Some(ServerClaim::Exclusive);
    Ok(Rule::Operation(action.to_owned()))
}
