//! Commits that wait in strict mode because no standby is connected.

use super::sync;
use crate::cluster::Member;
use crate::config::settings::{STRICT_REMEDY, SynchronousMode};
use crate::ha::Command;
use crate::ha::cycle::Cycle;
use crate::types::UnchangedLsn;
use std::time::Duration;

/// Queries that conflict with recovery are terminated when replay has stalled for this long.
pub(super) const CONFLICT_TIMEOUT: Duration = Duration::from_secs(1);

/// On the primary: logs the remedy once, when the wait has outlasted that of a failover or a restart.
pub(super) fn report(cycle: &mut Cycle<'_>) {
    let view = cycle.view;
    let Some(status) = &view.status else { return };
    let has_standby = status.replication.iter().any(|row| matches!(row.sync_state.as_str(), "sync" | "quorum"));
    let is_strict = sync::mode(cycle) != SynchronousMode::Off && view.global.synchronous_mode_strict;
    let Some((since, is_reported)) = cycle.memory.sync.blocked.filter(|_| is_strict && !has_standby) else {
        cycle.memory.sync.blocked = (is_strict && !has_standby).then_some((view.now, false));
        return;
    };
    if !is_reported && view.now.since(since) >= view.global.ttl {
        cycle.memory.sync.blocked = Some((since, true));
        cycle.warn(format!("Commits wait, because no synchronous standby is connected. {STRICT_REMEDY}"));
    }
}

/// On a standby: PostgreSQL connects to the primary only when it has replayed the WAL that it has. While commits wait
/// for that, the queries that block replay are terminated, as in a promotion.
pub(super) fn end_recovery_conflicts(cycle: &mut Cycle<'_>) {
    let view = cycle.view;
    let before = cycle.memory.sync.replay.take();
    let Some(status) = view.status.as_ref().filter(|status| status.in_recovery && !status.is_streaming()) else {
        return;
    };
    let has_backlog = status.replays_own_wal || status.receive_lsn > status.replay_lsn;
    if !has_backlog || !is_awaited(cycle) {
        return;
    }
    let replay = UnchangedLsn::observe(before, status.replay_lsn.unwrap_or_default(), view.now);
    cycle.memory.sync.replay = Some(replay);
    cycle.wake_within(CONFLICT_TIMEOUT);
    if replay.duration(view.now) >= CONFLICT_TIMEOUT {
        cycle.defer(Command::EndRecoveryConflicts);
    }
}

/// Whether the leader's commits wait until this standby connects.
fn is_awaited(cycle: &Cycle<'_>) -> bool {
    let is_strict = sync::mode(cycle) != SynchronousMode::Off && cycle.view.global.keeps_sync_names();
    let Some(leader) = cycle.cluster.leader_member().filter(|leader| leader.is_running()) else { return false };
    let confirms = |other: &Member| {
        let streams = other.data.replication_state.as_deref() == Some("streaming");
        let is_third = other.name != leader.name && other.name != cycle.me();
        is_third && streams && other.data.timeline == leader.data.timeline && other.data.tags.may_confirm()
    };
    let is_needed = cycle.view.me.may_confirm() && !cycle.cluster.members.iter().any(confirms);
    is_strict && is_needed && !cycle.facts.has_lock && !cycle.facts.paused
}
