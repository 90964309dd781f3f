//! Commits that wait in strict mode because no standby is connected.

use super::sync;
use crate::cluster::Member;
use crate::config::settings::{STRICT_REMEDY, SynchronousMode};
use crate::ha::Command;
use crate::ha::cycle::{Cycle, EarlyExit};
use crate::ha::rules::elect::poll;
use crate::types::UnchangedLsn;
use std::time::Duration;

/// Queries that conflict with recovery are terminated when replay has stalled for this long.
pub const CONFLICT_TIMEOUT: Duration = Duration::from_secs(1);
/// The same while another member may be about to connect, such as the former leader after a switchover.
const OTHER_STANDBY_TIMEOUT: Duration = Duration::from_secs(5);

/// On the primary: logs the remedy once, when the wait has outlasted that of a failover or a restart.
pub fn report(cycle: &mut Cycle<'_>) {
    let view = cycle.view;
    let Some(status) = &view.status else { return };
    let has_standby = status.replication.iter().any(|row| matches!(row.sync_state.as_str(), "sync" | "quorum"));
    let is_strict = sync::mode(cycle) != SynchronousMode::Off && view.global.synchronous_mode_strict;
    if cycle.memory.sync.observe_blocked(is_strict && !has_standby, view.global.ttl, view.now) {
        cycle.warn(format!("Commits wait, because no synchronous standby is connected. {STRICT_REMEDY}"));
    }
}

/// On a standby: PostgreSQL connects to the primary only when it has replayed the WAL that it has. While commits wait
/// for that, the queries that block replay are terminated, as in a promotion.
pub fn end_recovery_conflicts(cycle: &mut Cycle<'_>) -> Result<(), EarlyExit> {
    let view = cycle.view;
    let before = cycle.memory.sync.take_replay();
    let Some(status) = view.status.as_ref().filter(|status| status.in_recovery && !status.is_streaming()) else {
        return Ok(());
    };
    let has_backlog = status.replays_own_wal || status.receive_lsn > status.replay_lsn;
    let Some(leader) = cycle.cluster.leader_member().filter(|it| it.is_running() && has_backlog).cloned() else {
        return Ok(());
    };
    let others = || {
        let is_other = |it: &&Member| it.name != leader.name && it.name != cycle.me() && it.data.tags.may_confirm();
        cycle.cluster.members.iter().filter(is_other)
    };
    let confirms = |other: &Member| {
        other.data.replication_state.as_deref() == Some("streaming") && other.data.timeline == leader.data.timeline
    };
    if !may_be_awaited(cycle) || others().any(confirms) {
        return Ok(());
    }
    let timeout = if others().next().is_some() { OTHER_STANDBY_TIMEOUT } else { CONFLICT_TIMEOUT };
    let replay = UnchangedLsn::observe(before, status.replay_lsn.unwrap_or_default(), view.now);
    cycle.memory.sync.keep_replay(replay);
    cycle.wake_within(CONFLICT_TIMEOUT);
    // The key of a standby shows its connection only after that member's next cycle.
    if replay.duration(view.now) >= timeout && !poll::ask(cycle, &[leader])?.iter().any(|it| it.has_sync_standby) {
        cycle.defer(Command::EndRecoveryConflicts);
    }
    Ok(())
}

/// Whether the leader's commits wait for this standby if no other is connected.
fn may_be_awaited(cycle: &Cycle<'_>) -> bool {
    let is_strict = sync::mode(cycle) != SynchronousMode::Off && cycle.view.global.keeps_sync_names();
    is_strict && cycle.view.me.may_confirm() && !cycle.facts.has_lock && !cycle.facts.paused
}
