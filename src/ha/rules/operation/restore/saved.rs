//! Each member keeps a copy of the record, so that a restored DCS neither repeats a restore nor undoes one.

use crate::cluster::{DataDir, Operation, SavedRestore};
use crate::ha::call;
use crate::ha::cycle::{Cycle, StageResult, Step};
use crate::ha::rules::operation::{hold, write};
use crate::types::SystemId;

/// `Some`: nothing else may be done in this cycle.
pub(super) fn reconcile(cycle: &mut Cycle<'_>) -> StageResult {
    let facts = &cycle.view.server.facts;
    // A standby cluster has copied the file from its source.
    let saved =
        if cycle.in_standby_cluster() { None } else { facts.upgrade_files.as_ref().and_then(|it| it.restore.as_ref()) };
    // The DCS is older than an upgrade too, whose record must correct `initialize` first.
    let own = cycle.facts.system_id.or_else(|| SystemId::parse(&saved?.restored.as_ref()?.system_id));
    if own.zip(cycle.cluster.system_id()).is_some_and(|(own, stored)| own != stored) {
        return Ok(None);
    }
    let stored = cycle.cluster.operation.clone();
    if saved.is_some_and(|saved| is_dcs_behind(cycle, saved)) {
        return correct_dcs(cycle).map(Some);
    }
    if cycle.in_standby_cluster() {
        return Ok(None);
    }
    let Some(stored) = stored else { return Ok(None) };
    if matches!(facts.data_dir, DataDir::Present(_))
        && stored.as_saved_restore().is_some_and(|it| Some(&it) != saved)
        && let Err(failure) = cycle.ask(call::save_restore(Operation::clone(&stored)))?
    {
        cycle.warn(format!("Could not save the record of the restore: {failure}"));
    }
    Ok(None)
}

fn is_dcs_behind(cycle: &Cycle<'_>, saved: &SavedRestore) -> bool {
    let Some(stored) = &cycle.cluster.operation else {
        let own = cycle.facts.system_id.map(|id| id.to_string());
        return saved.restored.as_ref().is_some_and(|restored| own.is_none_or(|own| own == restored.system_id));
    };
    match stored.as_saved_restore() {
        Some(same) if same.id == saved.id => same.rank() < saved.rank(),
        // A clock can be wrong, and an older agent drops the count. So both must agree.
        _ => stored.restores < saved.number && stored.started_at < saved.started_at,
    }
}

fn correct_dcs(cycle: &mut Cycle<'_>) -> Step {
    match cycle.ask(call::read_saved_restore())? {
        Ok(mut saved) => {
            cycle.warn(format!(
                "The DCS is older than the data directory: restoring the record of the {}",
                saved.title()
            ));
            // This member can have missed an abort.
            if saved.is_running() && saved.restore().is_some_and(|restore| restore.can_be_undone()) {
                *saved = saved.cancel_restore(Some("the DCS has lost its last changes; try again".to_owned()));
            }
            let revision = cycle.cluster.operation.as_ref().and_then(|stored| stored.revision);
            write(cycle, Operation { revision, ..*saved })?;
        }
        Err(failure) => cycle.warn(format!("Could not read the saved record of the restore: {failure}")),
    }
    hold(cycle, "restoring the record of a restore")
}
