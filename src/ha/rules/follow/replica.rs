//! Makes a standby follow its upstream.

use super::attachment;
use crate::cluster::{CallbackEvent, Role, Upstream};
use crate::ha::call;
use crate::ha::cycle::{Cycle, EarlyExit, StageResult, Step};
use crate::ha::memory::{DemoteMode, StartEvent};
use crate::ha::rules::every_cycle::pause;
use crate::ha::rules::fail::cut_off;
use crate::ha::rules::promote::timelines;
use crate::ha::rules::repair::{abandoned, delayed, diverged};
use crate::ha::rules::replicate::{slots, sync_blocked, sync_quorum};
use crate::ha::rules::step_down::demote;
use crate::ha::{Cause, Command, Decision, Job, upstream};
use crate::types::Timeline;

/// Applies when another member holds the lock.
pub fn rule(cycle: &mut Cycle<'_>) -> StageResult {
    let Some(leader) = cycle.facts.leader.clone() else { return Ok(None) };
    if cycle.in_standby_cluster() {
        return follow(cycle, Decision::DemotedInStandbyCluster, Decision::StandbyReplica(leader)).map(Some);
    }
    timelines::withdraw_outdated(cycle);
    follow(cycle, Decision::DemotedWithoutLock, Decision::Replica(leader)).map(Some)
}

/// Points the server at its upstream. A running primary is demoted (rule `demoted`), except in maintenance mode.
pub fn follow(cycle: &mut Cycle<'_>, demoted: Decision, followed: Decision) -> Step {
    let whom = upstream::to_follow(cycle.view, &cycle.cluster);
    if pause::leaves_server_alone(cycle) {
        if cycle.facts.is_primary {
            cycle.set_role(Role::Primary);
            return Ok(Decision::PausedPrimaryWithoutLock);
        }
    } else if cycle.facts.is_primary || cycle.view.writes().need_lock() {
        match cycle.in_standby_cluster() {
            true => demote::begin(cycle, DemoteMode::Cluster, Cause::Demotion)?,
            false => demote::begin(cycle, DemoteMode::ImmediateNolock, Cause::LockLost)?,
        }
        return Ok(demoted);
    }
    if !cycle.facts.has_lock {
        // The watchdog is not fed without the lock, and a standby needs no fencing.
        cycle.disable_watchdog();
    }
    attachment::vote(cycle)?;
    diverged::arm_by_lineage(cycle);
    let repairs = diverged::is_at_issue(cycle);
    let can_repair = repairs && !cycle.facts.unlocked;
    if cycle.facts.paused && !can_repair {
        if cycle.role != Role::StandbyLeader {
            cycle.set_role(Role::Replica);
        }
        // An operator is starting a primary manually, and it does not report its role yet.
        let by_hand = cycle.facts.running && !cycle.view.server.facts.recovery_files;
        if whom.is_none() || by_hand {
            return Ok(Decision::PausedNoUpstream);
        }
    }
    heed_remote_promotion(cycle)?;
    if may_repair(cycle)
        && let Some(rule) = diverged::repair(cycle)?
    {
        return Ok(rule);
    }
    if redirect(cycle)? {
        return Ok(followed);
    }
    resume_replay(cycle);
    sync_quorum::set_list_of_standby(cycle)?;
    sync_blocked::end_recovery_conflicts(cycle)?;
    cut_off::end_on_standby(cycle)?;
    // While there is no leader, a standby keeps its upstream: it may still receive WAL, and before PostgreSQL 13 each
    // change needs a restart. The same applies until a returning leader has written its member key.
    let is_leader_unknown = cycle.cluster.leader_member().is_none() && !cycle.in_standby_cluster();
    let has_no_leader = cycle.facts.unlocked || is_leader_unknown;
    if has_no_leader && whom.is_none() && !cycle.view.me.tags.nostream() {
        cycle.set_role(Role::Replica);
        return Ok(followed);
    }
    let role = upstream::role(whom.as_ref(), cycle.facts.has_lock);
    if cycle.in_standby_cluster() && whom.is_none() && !cycle.view.me.tags.nostream() {
        keep_or_become_replica(cycle);
        return Ok(Decision::KeepsOldStandbyLeader);
    }
    if adjust_recovery(cycle, whom.clone(), role)? {
        return Ok(followed);
    }
    if let Some(own) = timeline_behind_leader(cycle)
        && may_repair(cycle)
    {
        cycle.memory.rewind.arm(cycle.facts.wants_repair);
        if let Some(rule) = diverged::repair(cycle)? {
            return Ok(rule);
        }
        abandoned::restart(cycle, whom, own)?;
    }
    if let Some(rule) = super::missing_wal::check(cycle)? {
        return Ok(rule);
    }
    Ok(followed)
}

/// Lets the holder of the lock catch up from another standby.
pub fn stream_from(cycle: &mut Cycle<'_>, source: Upstream) -> Result<(), EarlyExit> {
    let name = source.name.clone();
    if adjust_recovery(cycle, Some(source), Role::Replica)? {
        cycle.info(format!("Streaming from {name}, which has WAL that I lack"));
    }
    Ok(())
}

/// Returns whether a delayed standby is restarted to take the cluster's timeline.
fn redirect(cycle: &mut Cycle<'_>) -> Result<bool, EarlyExit> {
    if diverged::too_early(cycle).is_some() {
        return Ok(false);
    }
    let Some(redirection) = delayed::redirection(cycle)? else { return Ok(false) };
    let whom = attachment::upstream_at_start(cycle)?;
    delayed::restart(cycle, redirection, whom).map(|()| true)
}

/// In maintenance mode a server is rewound only after a switchover during the same pause.
fn may_repair(cycle: &Cycle<'_>) -> bool {
    !cycle.facts.paused || cycle.memory.pause.has_switched_over()
}

/// A standby cluster detects a promotion in the remote cluster by the history file that arrives with the WAL.
fn heed_remote_promotion(cycle: &mut Cycle<'_>) -> Result<(), EarlyExit> {
    let armed = cycle.memory.rewind.is_needed() || !cycle.facts.wants_repair;
    if !cycle.in_standby_cluster() || armed {
        return Ok(());
    }
    let Some(timeline) = cycle.facts.leader_timeline else { return Ok(()) };
    // A promotion can skip numbers, whose history files are empty.
    let has_later_file = cycle.view.server.facts.newest_timeline > Some(timeline);
    let next = Timeline(timeline.0.saturating_add(1));
    if has_later_file || cycle.ask(call::read_history(next))?.is_ok_and(|history| !history.lines.is_empty()) {
        cycle.memory.rewind.arm(cycle.facts.wants_repair);
    }
    Ok(())
}

/// A former standby leader keeps its role while it follows the remote server. Callbacks see it become a replica when
/// its upstream changes.
fn keep_or_become_replica(cycle: &mut Cycle<'_>) {
    if !cycle.in_standby_cluster() || cycle.role != Role::StandbyLeader {
        cycle.set_role(Role::Replica);
    }
}

/// PostgreSQL 14+ pauses replay when a standby's limits are lower than the primary's. The command does not resume other
/// pauses.
fn resume_replay(cycle: &mut Cycle<'_>) {
    let halted = cycle.view.status.as_ref().is_some_and(|s| s.in_recovery && s.replay_paused);
    if halted && !cycle.facts.paused && !cycle.facts.starting && cycle.facts.version_at_least(140_000) {
        cycle.defer(Command::ResumeReplay);
    }
}

/// Compares and applies the recovery settings. Slots and the local timeline are handled in the same batch. Returns
/// whether the settings were changed, or that has to wait.
fn adjust_recovery(cycle: &mut Cycle<'_>, whom: Option<Upstream>, role: Role) -> Result<bool, EarlyExit> {
    let whom = if attachment::must_disconnect(cycle)? { None } else { whom };
    let whom = whom.map(Box::new);
    let others = (wants_own_timeline(cycle).then(call::query_own_timeline), slots::due_call(cycle));
    let (recovery, (timeline, slots)) = cycle.ask((call::check_recovery(whom.clone()), others))?;
    if let Some(Ok(timeline @ Timeline(1..))) = timeline {
        cycle.memory.last_timeline.observe(timeline);
    }
    if let Some(Ok(report)) = slots {
        slots::found(cycle, report);
    }
    let wanted = recovery.ok();
    let changes = wanted.is_some_and(|check| check.change);
    if let Some(whom) = whom.as_deref()
        && changes
        && attachment::must_wait(cycle, whom)?
    {
        keep_or_become_replica(cycle);
        return Ok(true);
    }
    cycle.memory.attachment.waiting_since = None;
    // The configuration files of a server that was already running are rewritten once.
    let adopt = !cycle.memory.callbacks.has_joined() && !cycle.facts.starting && cycle.facts.version_at_least(120_000);
    if let Some(call::RecoveryCheck { restart, .. }) = wanted.filter(|check| check.change || adopt) {
        change_recovery(cycle, whom, role, restart)?;
        return Ok(true);
    }
    if role == Role::Replica {
        keep_or_become_replica(cycle);
    } else if cycle.role != role {
        cycle.set_role(role);
        cycle.callback(CallbackEvent::OnRoleChange, role);
    }
    Ok(false)
}

fn change_recovery(
    cycle: &mut Cycle<'_>,
    whom: Option<Box<Upstream>>,
    role: Role,
    restart: bool,
) -> Result<(), EarlyExit> {
    let event = StartEvent::of_standby(cycle.role, role, cycle.memory.callbacks.has_joined());
    if restart {
        let job = Job::Follow { upstream: whom, role, timeout: None };
        if cycle.stop_for(Cause::Restart, "changing primary_conninfo and restarting", job)?.is_ok() {
            let restarted = if event == StartEvent::Start { StartEvent::Restart } else { event };
            cycle.memory.callbacks.expect(restarted);
        }
    } else {
        cycle.defer(Command::ReloadRecovery { upstream: whom, role });
        cycle.role = role;
        match event {
            StartEvent::RoleChange(role) => cycle.callback(CallbackEvent::OnRoleChange, role),
            StartEvent::Start | StartEvent::Restart => cycle.callback(CallbackEvent::OnReload, role),
        }
    }
    cycle.memory.rewind.arm(cycle.facts.wants_repair);
    Ok(())
}

/// Without a WAL receiver, only a replication connection reveals the timeline. It is opened when the known timeline
/// differs from the leader's, and on a standby leader that has restored the history file of a later one.
fn wants_own_timeline(cycle: &Cycle<'_>) -> bool {
    let receiving = |s: &crate::cluster::NodeStatus| s.receiver.as_ref().is_some_and(|r| r.timeline.0 > 0);
    let needs_no_query = cycle.facts.starting || cycle.view.status.as_ref().is_none_or(receiving);
    let known = cycle.memory.last_timeline.get();
    let has_newer_history = cycle.facts.has_lock && known < cycle.view.server.facts.newest_timeline;
    let may_be_outdated = known.is_none() || has_newer_history || known != cycle.facts.leader_timeline;
    !needs_no_query && may_be_outdated
}

/// The local timeline, if the leader is on a later one.
fn timeline_behind_leader(cycle: &Cycle<'_>) -> Option<Timeline> {
    let received = cycle.view.status.as_ref().and_then(|s| s.receiver.as_ref()).map(|r| r.timeline);
    let mine = received.filter(|t| t.0 > 0).or(cycle.memory.last_timeline.get());
    mine.filter(|mine| Some(*mine) < cycle.facts.leader_timeline)
}
