//! Fails over after a crash if a synchronous standby would accept writes sooner than the primary.

use crate::cluster::{ControlState, Readiness, Role};
use crate::config::settings::SynchronousMode;
use crate::ha::call;
use crate::ha::cycle::{Cycle, StageResult};
use crate::ha::memory::DemoteMode;
use crate::ha::rules::elect::candidates;
use crate::ha::rules::step_down::demote;
use crate::ha::{Cause, Decision};

/// The bytes of WAL that crash recovery of this primary has to replay, up to its last published position.
fn own_backlog(cycle: &Cycle<'_>) -> Option<u64> {
    let facts = &cycle.view.server.facts;
    if cycle.role != Role::Primary || facts.recovery_files {
        return None;
    }
    let control = facts.control.as_ref()?;
    // A server that runs normally is "in production" too, and a busy one can miss a probe.
    let is_out_of_service = !cycle.facts.running || cycle.view.server.readiness == Readiness::Rejecting;
    let has_crashed =
        is_out_of_service && matches!(control.state, ControlState::InProduction | ControlState::InCrashRecovery);
    if has_crashed { cycle.cluster.status.optime?.0.checked_sub(control.redo_lsn.0) } else { None }
}

/// For the holder of a renewed lock, whose server is down or has just begun its recovery.
pub fn rule(cycle: &mut Cycle<'_>) -> StageResult {
    let sync = &cycle.cluster.sync;
    let is_synchronous = cycle.view.global.synchronous_mode != SynchronousMode::Off
        && sync.leader.as_deref() == Some(cycle.me())
        && !sync.sync_standby.is_empty()
        && !cycle.in_standby_cluster();
    let limit = if is_synchronous { cycle.view.global.maximum_wal_on_crash_recovery } else { None };
    let Some((own, limit)) = own_backlog(cycle).zip(limit).filter(|(own, limit)| own > limit) else { return Ok(None) };
    let candidates::Survey { responses, successors, .. } = candidates::survey(cycle, None)?;
    if successors.is_empty() {
        return Ok(None);
    }
    let end = cycle.cluster.status.optime.unwrap_or_default();
    // Any of them may win, and the election may need the votes of all.
    let is_faster = |name: &String| {
        let standby = responses.iter().find(|peer| peer.name.eq_ignore_ascii_case(name) && peer.replayed.0 > 0);
        standby.is_some_and(|peer| end.0.saturating_sub(peer.replayed.0) < own - limit)
    };
    if !cycle.cluster.sync.sync_standby.iter().all(is_faster) {
        return Ok(None);
    }
    // The recovery can have ended while the standbys were asked.
    if cycle.facts.running && cycle.ask(call::query_own_status())?.is_ok() {
        return Ok(None);
    }
    cycle.info(format!("Crash recovery would replay {} MB of WAL (maximum_wal_on_crash_recovery)", own >> 20));
    cycle.info("Primary crashed. Failing over.");
    demote::begin(cycle, DemoteMode::Immediate, Cause::Crash)?;
    Ok(Some(Decision::FailedOverAfterCrash))
}
