//! A standby whose next WAL segment has been removed from its upstream server.

use super::archive;
use crate::cluster::{DataDir, Member, PgState, ReplicationFault, Role, Upstream};
use crate::ha::call;
use crate::ha::cycle::{Cycle, EarlyExit, StageResult};
use crate::ha::memory::{Stall, StartEvent};
use crate::ha::rewind::RewindState;
use crate::ha::rules::repair::ancestry::{self, LeaderWal};
use crate::ha::rules::repair::{diverged, last_copy};
use crate::ha::{Decision, Job, Level, upstream};
use crate::types::Lsn;
use std::time::Duration;

/// The upstream server is asked after this many cycles without progress, and at this interval afterwards.
const STALLED_CYCLES: u32 = 3;
/// `restore_command` is retried every 5 seconds by default.
const SHORTEST_STALL: Duration = Duration::from_secs(6);
/// The minimum interval between two copies. A replica method can restore a backup that is itself too old.
const COPY_INTERVAL: Duration = Duration::from_secs(3600);

/// In each cycle: the fault ends when the standby progresses, is replaced, or no longer follows a member.
pub fn bookkeeping(cycle: &mut Cycle<'_>) {
    let Some(stall) = cycle.memory.repair.stall else { return };
    let moved = cycle.facts.position.is_some_and(|position| position > stall.position);
    let server = &cycle.view.server;
    let replaced = server.state == PgState::CreatingReplica || server.facts.data_dir == DataDir::Empty;
    if moved || replaced || cycle.facts.has_lock || cycle.facts.is_primary || cycle.view.me.tags.nostream() {
        cycle.memory.repair.stall = None;
        set_fault(cycle, false);
    }
}

/// Checks whether the upstream of a stalled standby still has its WAL. If not, reinitializes the standby when the
/// setting allows it.
pub fn check(cycle: &mut Cycle<'_>) -> StageResult {
    let Some((whom, position)) = stalled(cycle) else { return Ok(None) };
    let now = cycle.view.now;
    let next = Stall { position, probe_at: now + (cycle.view.global.loop_wait * STALLED_CYCLES).max(SHORTEST_STALL) };
    // While the archive is skipped, nothing shows whether it has the WAL. It gets the time for a fetch afterwards.
    if let Some(until) = cycle.memory.archive.closed_until {
        cycle.memory.repair.stall =
            Some(Stall { position, probe_at: next.probe_at.max(until + SHORTEST_STALL + archive::TIMEOUT) });
        return Ok(None);
    }
    // The position is lower for a while after a restart or a rewind.
    let due = cycle.memory.repair.stall.filter(|stall| stall.position == position).map(|stall| stall.probe_at <= now);
    if due != Some(false) {
        cycle.memory.repair.stall = Some(next);
    }
    if due != Some(true) {
        return Ok(None);
    }
    let Some(removed) = probe(cycle, &whom, position)? else { return Ok(None) };
    if removed && cycle.memory.repair.replication_fault.is_none() {
        let text = format!(
            "The WAL at {position} that this standby needs has been removed from {}. Run patronictl reinit, \
             provide a restore_command, or set postgresql.remove_data_directory_on_missing_wal",
            whom.name
        );
        cycle.log(Level::Error, text);
    }
    set_fault(cycle, removed);
    if removed { copy_anew(cycle, &whom, position) } else { Ok(None) }
}

/// The upstream member and the local position, if that member is running and ahead while this standby is not streaming.
fn stalled(cycle: &Cycle<'_>) -> Option<(Upstream, Lsn)> {
    if !cycle.facts.version_at_least(100_000) {
        return None;
    }
    let position = waiting_position(cycle)?;
    if cycle.job.is_some() || cycle.facts.has_lock || is_diverged(cycle) {
        return None;
    }
    let whom = upstream::to_follow(cycle.view, &cycle.cluster).filter(|whom| whom.is_member)?;
    let data = &cycle.cluster.member(&whom.name)?.data;
    let is_ahead = data.state == Some(PgState::Running) && data.xlog_location > Some(position);
    is_ahead.then_some((whom, position))
}

/// The position of a standby that may be waiting for WAL.
fn waiting_position(cycle: &Cycle<'_>) -> Option<Lsn> {
    let Some(status) = &cycle.view.status else {
        // After pg_rewind, the server accepts no connections until it has replayed all WAL since the last common checkpoint.
        let facts = &cycle.view.server.facts;
        if !cycle.facts.starting || !facts.recovery_files {
            return None;
        }
        let control = facts.control.as_ref()?;
        return control.min_recovery_lsn.0.checked_sub(1).map(Lsn);
    };
    // `receive_lsn` is set by the first attempt to stream, to the start of the segment that is needed.
    let has_tried = status.in_recovery && status.receive_lsn.is_some();
    (has_tried && !status.replay_paused && !status.is_streaming()).then(|| status.position())
}

fn is_diverged(cycle: &Cycle<'_>) -> bool {
    cycle.memory.repair.replication_fault == Some(ReplicationFault::Diverged)
        || matches!(cycle.memory.rewind, RewindState::Need | RewindState::Twin | RewindState::Kept)
        || ancestry::is_off_lineage(cycle)
}

/// `None`: it is not known, or the server has another history.
fn probe(cycle: &mut Cycle<'_>, server: &Upstream, from: Lsn) -> Result<Option<bool>, EarlyExit> {
    Ok(cycle.ask(call::is_wal_removed(server.clone(), from))?.ok())
}

fn set_fault(cycle: &mut Cycle<'_>, removed: bool) {
    if cycle.memory.repair.replication_fault != Some(ReplicationFault::Diverged) {
        cycle.memory.repair.replication_fault = removed.then_some(ReplicationFault::MissingWal);
    }
}

/// The data directory is discarded only if the leader has shown in this cycle that it has all of its contents.
fn copy_anew(cycle: &mut Cycle<'_>, asked: &Upstream, position: Lsn) -> StageResult {
    let cluster = cycle.cluster.clone();
    let allowed =
        cycle.view.global.remove_data_directory_on_missing_wal && !cycle.facts.paused && !cycle.in_standby_cluster();
    let too_early = cycle.memory.repair.copied_for_wal_at.is_some_and(|at| cycle.view.now.since(at) < COPY_INTERVAL);
    // A member in the `sync` key may be the only one that can take over, so it waits until the leader has removed it. A
    // strict mode that keeps its last standbys never does, and commits would wait for good.
    let is_kept = cycle.view.global.keeps_sync_names() && !cluster.sync.leader_matches(cycle.me());
    let awaits_release = cluster.sync.matches(cycle.me(), true) && !is_kept;
    if !allowed || too_early || diverged::too_early(cycle).is_some() || awaits_release {
        return Ok(None);
    }
    let Some((leader, to_leader)) = upstream::to_leader(cycle.view, &cluster) else { return Ok(None) };
    let is_primary = (leader.data.role, leader.data.state) == (Some(Role::Primary), Some(PgState::Running));
    let keeps_old_data = can_keep_old_data(cycle);
    if !is_primary || !keeps_old_data && !may_delete_first(cycle) {
        return Ok(None);
    }
    if asked.name != to_leader.name && probe(cycle, &to_leader, position)?.is_none() {
        return Ok(None);
    }
    let Some(relation) = ancestry::compare(cycle, LeaderWal::Continues)? else { return Ok(None) };
    if !last_copy::may_discard(cycle, &to_leader.name, relation, LeaderWal::Continues)? {
        return Ok(None);
    }
    let Some((_, source)) = upstream::to_clone(cycle.view, &cluster, false) else { return Ok(None) };
    let (source, upstream) = (Box::new(source), Some(Box::new(asked.clone())));
    let job = match keeps_old_data {
        true => Job::CopyBeside { source, upstream },
        false => Job::Reinitialize { source: Some(source), upstream, basebackup_only: cluster.enrolled().is_some() },
    };
    let refused = cycle.start("reinitializing due to missing WAL", job)?.err();
    if refused.is_none() {
        cycle.memory.repair.copied_for_wal_at = Some(cycle.view.now);
        cycle.memory.rewind = RewindState::Initial;
        cycle.memory.callbacks.start_event = Some(StartEvent::Start);
    }
    Ok(Some(refused.unwrap_or(Decision::ReinitializingMissingWal)))
}

/// A script fills the data directory itself. It can also restore a backup that leads to the same missing WAL, so a
/// cluster from `patroni init` uses pg_basebackup, which is always possible there.
fn can_keep_old_data(cycle: &Cycle<'_>) -> bool {
    let uses_basebackup = cycle.cluster.enrolled().is_some() || !cycle.view.me.has_replica_scripts;
    let lacks_room = cycle.memory.repair.lacked_room_at.is_some_and(|at| cycle.view.now.since(at) < COPY_INTERVAL);
    uses_basebackup && !lacks_room
}

/// Whether the database would survive the loss of the primary without this data directory.
///
/// Standbys take turns by name. Each has published its fault in an earlier cycle, so of two that decide at the same
/// time, at least one sees the other.
fn may_delete_first(cycle: &Cycle<'_>) -> bool {
    let cluster = &cycle.cluster;
    let lacks_wal = |member: &Member| member.data.replication_fault == Some(ReplicationFault::MissingWal);
    let others =
        || cluster.members.iter().filter(|it| it.name != cycle.me() && Some(&it.name) != cluster.leader_name());
    let streams = |member: &Member| {
        let is_streaming = member.data.replication_state.as_deref() == Some("streaming");
        member.is_running() && is_streaming && member.data.replication_fault.is_none()
    };
    let goes_first = |member: &Member| match member.data.state {
        Some(PgState::CreatingReplica) => true,
        Some(PgState::Running | PgState::Starting) => lacks_wal(member) && member.name.as_str() < cycle.me(),
        _ => lacks_wal(member),
    };
    let has_other_copy = cluster.has_backup || cycle.view.me.replica_method_without_leader || others().any(streams);
    has_other_copy && cluster.member(cycle.me()).is_some_and(lacks_wal) && !others().any(goes_first)
}
