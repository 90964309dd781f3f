//! A standby whose next WAL segment has been removed from its upstream server.

use super::archive;
use crate::cluster::{Branch, CopyObstacle, DataDir, Member, PeerStatus, PgState, ReplicationFault, Role, Upstream};
use crate::ha::call;
use crate::ha::cycle::{Cycle, EarlyExit, StageResult};
use crate::ha::memory::{RewindState, Stall, StartEvent};
use crate::ha::rules::elect::poll;
use crate::ha::rules::repair::ancestry::{self, LeaderWal};
use crate::ha::rules::repair::discard::{self, NewCopy, Reason};
use crate::ha::rules::repair::{diverged, last_copy};
use crate::ha::{Decision, Level, upstream};
use crate::types::{Lsn, Mono};
use std::time::Duration;

/// The upstream server is asked after this many cycles without progress, and at this interval afterwards.
const STALLED_CYCLES: u32 = 3;
/// `restore_command` is retried every 5 seconds by default.
const SHORTEST_STALL: Duration = Duration::from_secs(6);
/// The minimum interval between two copies. A replica method can restore a backup that is itself too old.
const COPY_INTERVAL: Duration = Duration::from_secs(3600);

/// In each cycle: the fault ends when the standby progresses, is replaced, or no longer follows a member.
pub fn bookkeeping(cycle: &mut Cycle<'_>) {
    let Some(stall) = cycle.memory.fault.stall() else { return };
    let moved = cycle.facts.position.is_some_and(|position| position > stall.position);
    let server = &cycle.view.server;
    let replaced = server.state == PgState::CreatingReplica || server.facts.data_dir == DataDir::Empty;
    if moved || replaced || cycle.facts.has_lock || cycle.facts.is_primary || cycle.view.me.tags.nostream() {
        cycle.memory.fault.end_stall();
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
        cycle
            .memory
            .fault
            .schedule_probe(Stall { position, probe_at: next.probe_at.max(until + SHORTEST_STALL + archive::TIMEOUT) });
        return Ok(None);
    }
    // The position is lower for a while after a restart or a rewind.
    let due = cycle.memory.fault.stall().filter(|stall| stall.position == position).map(|stall| stall.probe_at <= now);
    if due != Some(false) {
        cycle.memory.fault.schedule_probe(next);
    }
    if due != Some(true) {
        return Ok(None);
    }
    let Some(removed) = probe(cycle, &whom, position)? else { return Ok(None) };
    let is_new = cycle.memory.fault.get().is_none();
    cycle.memory.fault.observe_upstream(removed);
    if !removed {
        return Ok(None);
    }
    let job = copy_job(cycle, &whom, position)?;
    let obstacle = job.as_ref().err().copied();
    if cycle.memory.fault.observe_obstacle(obstacle) || is_new {
        let advice = obstacle.map_or("It is copied again.", CopyObstacle::advice);
        let text =
            format!("The WAL at {position} that this standby needs has been removed from {}. {advice}", whom.name);
        cycle.log(Level::Error, text);
    }
    let Ok(job) = job else { return Ok(None) };
    if diverged::too_early(cycle).is_some() {
        return Ok(None);
    }
    let refused = discard::start(cycle, "reinitializing due to missing WAL", job)?.err();
    if refused.is_none() {
        cycle.memory.repair.copy_for_wal(cycle.view.now);
        cycle.memory.rewind.reset();
        cycle.memory.callbacks.expect(StartEvent::Start);
    }
    Ok(Some(refused.unwrap_or(Decision::ReinitializingMissingWal)))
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
    cycle.memory.fault.get() == Some(ReplicationFault::Diverged)
        || matches!(cycle.memory.rewind.state(), RewindState::Need | RewindState::Twin | RewindState::Kept)
        || ancestry::is_off_lineage(cycle)
}

/// `None`: it is not known, or the server has another history.
fn probe(cycle: &mut Cycle<'_>, server: &Upstream, from: Lsn) -> Result<Option<bool>, EarlyExit> {
    Ok(cycle.ask(call::is_wal_removed(server.clone(), from))?.ok())
}

/// The job that replaces the data directory, if the leader has shown in this cycle that it has all of its contents.
fn copy_job(cycle: &mut Cycle<'_>, asked: &Upstream, position: Lsn) -> Result<Result<Reason, CopyObstacle>, EarlyExit> {
    let cluster = cycle.cluster.clone();
    if let Some(obstacle) = obstacle_in_settings(cycle) {
        return Ok(Err(obstacle));
    }
    let leader = upstream::to_leader(cycle.view, &cluster)
        .filter(|(leader, _)| leader.data.role == Some(Role::Primary) && leader.is_running());
    let Some(((_, to_leader), (_, source))) = leader.zip(upstream::to_clone(cycle.view, &cluster, false)) else {
        return Ok(Err(CopyObstacle::NoPrimary));
    };
    let must_delete_first = reason_to_delete_first(cycle);
    if let Some(reason) = must_delete_first {
        if !is_first_in_line(cycle) {
            return Ok(Err(CopyObstacle::OtherGoesFirst));
        }
        if !has_other_copy(cycle, position)? {
            return Ok(Err(reason));
        }
    }
    if asked.name != to_leader.name && probe(cycle, &to_leader, position)?.is_none() {
        return Ok(Err(CopyObstacle::Unverified));
    }
    let Some(relation) = ancestry::compare(cycle, LeaderWal::Continues)? else {
        return Ok(Err(CopyObstacle::Unverified));
    };
    let Some(accepted) = last_copy::may_discard(cycle, &to_leader.name, relation, LeaderWal::Continues)? else {
        return Ok(Err(CopyObstacle::Unverified));
    };
    // The other standbys must see this one's fault before it deletes anything.
    if must_delete_first.is_some() && !cluster.member(cycle.me()).is_some_and(lacks_wal) {
        return Ok(Err(CopyObstacle::OtherGoesFirst));
    }
    let (source, upstream) = (Box::new(source), Some(Box::new(asked.clone())));
    Ok(Ok(match must_delete_first {
        None => Reason::MissingWalBeside(accepted, source, upstream),
        Some(_) => Reason::MissingWal(
            accepted,
            NewCopy { source: Some(source), upstream, basebackup_only: cluster.enrolled().is_some() },
        ),
    }))
}

fn obstacle_in_settings(cycle: &Cycle<'_>) -> Option<CopyObstacle> {
    let (global, sync) = (&cycle.view.global, &cycle.cluster.sync);
    // A member in the `sync` key may be the only one that can take over, so it waits until the leader has removed it. A
    // strict mode that keeps its last standbys never does, and commits would wait for good.
    let is_kept = global.keeps_sync_names() && !sync.leader_matches(cycle.me());
    let obstacles = [
        (cycle.in_standby_cluster(), CopyObstacle::StandbyCluster),
        (!global.remove_data_directory_on_missing_wal, CopyObstacle::SettingOff),
        (cycle.facts.paused, CopyObstacle::Paused),
        (is_recent(cycle, cycle.memory.repair.copied_for_wal_at()), CopyObstacle::CopiedRecently),
        (sync.matches(cycle.me(), true) && !is_kept, CopyObstacle::Synchronous),
    ];
    obstacles.into_iter().find_map(|(applies, obstacle)| applies.then_some(obstacle))
}

fn is_recent(cycle: &Cycle<'_>, moment: Option<Mono>) -> bool {
    moment.is_some_and(|at| cycle.view.now.since(at) < COPY_INTERVAL)
}

/// Only pg_basebackup can write beside the old data, because a script fills the data directory itself. A script can also
/// restore a backup that leads to the same missing WAL, so a cluster from `patroni init` always uses pg_basebackup.
fn reason_to_delete_first(cycle: &Cycle<'_>) -> Option<CopyObstacle> {
    if cycle.view.me.lacks_basebackup && cycle.cluster.enrolled().is_none() {
        return Some(CopyObstacle::NoBasebackup);
    }
    is_recent(cycle, cycle.memory.repair.lacked_room_at()).then_some(CopyObstacle::NoRoom)
}

fn lacks_wal(member: &Member) -> bool {
    member.data.replication_fault == Some(ReplicationFault::MissingWal)
}

fn other_standbys<'c>(cycle: &'c Cycle<'_>) -> impl Iterator<Item = &'c Member> {
    cycle.cluster.members.iter().filter(|it| it.name != cycle.me() && Some(&it.name) != cycle.cluster.leader_name())
}

/// Standbys delete their data one at a time, the one with the least WAL first: only the furthest has all acknowledged
/// commits. They compare what they have published in earlier cycles, so of two that decide at the same time, at least one
/// sees the other.
fn is_first_in_line(cycle: &Cycle<'_>) -> bool {
    let own = (cycle.cluster.member(cycle.me()).and_then(|own| own.data.xlog_location), cycle.me());
    let goes_first = |member: &Member| match member.data.state {
        Some(PgState::CreatingReplica) => true,
        Some(PgState::Running | PgState::Starting) => {
            lacks_wal(member) && (member.data.xlog_location, member.name.as_str()) < own
        }
        _ => lacks_wal(member),
    };
    !other_standbys(cycle).any(goes_first)
}

/// Whether the database would survive the loss of the primary without this data directory.
fn has_other_copy(cycle: &mut Cycle<'_>, position: Lsn) -> Result<bool, EarlyExit> {
    let streams = |member: &Member| {
        let is_streaming = member.data.replication_state.as_deref() == Some("streaming");
        member.is_running() && is_streaming && member.data.replication_fault.is_none()
    };
    if cycle.cluster.has_backup || cycle.view.me.replica_method_without_leader || other_standbys(cycle).any(streams) {
        return Ok(true);
    }
    // A standby that lacks WAL too is a copy if it has all of this one's. Its key may be out of date, so it is asked.
    let stalled = Vec::from_iter(other_standbys(cycle).filter(|it| it.is_running() && lacks_wal(it)).cloned());
    let responses = poll::ask(cycle, &stalled)?;
    let has_all_wal = |peer: &PeerStatus| {
        let end = cycle.cluster.lineage().locate_member(peer);
        peer.reachable && end.is_some_and(|end| end.branch == Branch::Published && end.lsn >= position)
    };
    Ok(responses.iter().any(has_all_wal))
}
