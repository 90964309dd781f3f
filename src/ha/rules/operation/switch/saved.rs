//! Keeps a restored DCS from undoing a switch. Its old configuration would promote the source beside the target.
//!
//! Each member saves the record once the primary has stopped, and writes it back if the DCS is older.

use super::super::{hold, write};
use crate::cluster::operation::{OperationKind, OperationState, Side, SwitchStep};
use crate::cluster::{DataDir, Operation, SavedSwitch};
use crate::ha::call;
use crate::ha::cycle::{Cycle, EarlyExit, StageResult};

/// `Some`: nothing else may be done in this cycle.
pub(in crate::ha::rules::operation) fn reconcile(cycle: &mut Cycle<'_>) -> StageResult {
    let saved = cycle.view.server.facts.upgrade_files.as_deref().and_then(|files| files.switch.as_ref());
    // A base backup or pg_rewind also copies the file of the other cluster.
    let saved = saved.filter(|saved| saved.switch.other.servers.iter().all(|it| it.api_url != cycle.view.me.api_url));
    let Some(saved) = saved.filter(|saved| is_ahead_of_dcs(cycle, saved)) else {
        cycle.memory.saw_switched_role = saved.is_some_and(|saved| has_switched_role(cycle, saved));
        return save(cycle, saved).map(|()| None);
    };
    let stored = cycle.cluster.operation.as_deref();
    let record = Operation {
        commit_alone: false,
        restores: cycle.cluster.operation.as_ref().map_or(0, |stored| stored.restores),
        restored: cycle.cluster.restored().cloned(),
        revision: stored.and_then(|stored| stored.revision),
        id: saved.id.clone(),
        requested_by: saved.requested_by.clone(),
        started_at: saved.started_at,
        state: OperationState::Running,
        error: None,
        earlier_upgrades: stored.into_iter().flat_map(Operation::upgrades).collect(),
        kind: OperationKind::Switch(Box::new(saved.switch.clone())),
    };
    cycle.warn(format!("The DCS is older than the data directory: restoring the record of the {}", record.title()));
    write(cycle, record)?;
    hold(cycle, "restoring the record of a switch").map(Some)
}

fn is_known_to_dcs(cycle: &Cycle<'_>, saved: &SavedSwitch) -> bool {
    cycle.cluster.operation.as_ref().is_some_and(|stored| stored.started_at >= saved.started_at)
}

fn has_switched_role(cycle: &Cycle<'_>, saved: &SavedSwitch) -> bool {
    is_known_to_dcs(cycle, saved) && cycle.in_standby_cluster() == (saved.switch.side == Side::Source)
}

fn is_ahead_of_dcs(cycle: &Cycle<'_>, saved: &SavedSwitch) -> bool {
    let stored = cycle.cluster.operation.as_deref();
    let own = &saved.switch;
    if own.step == SwitchStep::Revert {
        return false;
    }
    let Some(stop) = own.stop else { return false };
    if let Some(same) = stored.filter(|stored| stored.id == saved.id).and_then(Operation::switch) {
        let is_behind = if own.step == SwitchStep::Stopped { same.stop.is_none() } else { same.step != own.step };
        return same.side == own.side && is_behind;
    }
    if is_known_to_dcs(cycle, saved) {
        return false;
    }
    // A clone of this cluster has the file too, but none of its leaders has published so early a position.
    let predates_stop = cycle.cluster.status.optime.is_some_and(|optime| optime.0 > 0 && optime <= stop.checkpoint);
    // The leader publishes a current position if its cycle spans the restore, so it also relies on its memory. Another
    // member's memory can be outdated: it may have missed the loss of the record, and then a change of the role.
    let has_lease = cycle.view.memory.lease_until.is_some_and(|until| until > cycle.view.now);
    let leads = cycle.facts.has_lock || cycle.facts.unlocked && has_lease;
    let is_restored = predates_stop || leads && cycle.memory.saw_switched_role;
    if !is_restored || cycle.cluster.system_id() != Some(stop.system_id) {
        return false;
    }
    match own.side {
        // An earlier switch that continues can remove `standby_cluster`, in the step `promote` or `revert`.
        Side::Source => {
            !cycle.in_standby_cluster() || stored.is_some_and(|it| it.is_running() && it.switch().is_some())
        }
        // Only a primary's data proves that the cluster has not been demoted since.
        Side::Target => cycle.in_standby_cluster() && !cycle.view.server.facts.recovery_files,
    }
}

fn save(cycle: &mut Cycle<'_>, saved: Option<&SavedSwitch>) -> Result<(), EarlyExit> {
    let Some(operation) = cycle.cluster.operation.clone() else { return Ok(()) };
    let Some(switch) = operation.switch().filter(|switch| switch.stop.is_some()) else { return Ok(()) };
    let is_saved = saved.is_some_and(|saved| saved.id == operation.id && saved.switch == *switch);
    if is_saved || !matches!(cycle.view.server.facts.data_dir, DataDir::Present(_)) {
        return Ok(());
    }
    if let Err(failure) = cycle.ask(call::save_upgrade(Operation::clone(&operation)))? {
        cycle.warn(format!("Could not save the record of the switch: {failure}"));
    }
    Ok(())
}
