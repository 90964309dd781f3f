//! Repairs a diverged data directory. A repair discards the WAL that the leader lacks, so it begins only after
//! `ancestry.rs` has compared the histories and `last_copy.rs` has allowed it.

use super::ancestry::{self, Doubt, LeaderWal, Relation, is_off_lineage};
use super::discard::{self, NewCopy, Reason};
use super::{delayed, last_copy};
use crate::cluster::{ControlData, ControlState, Member, NodeStatus, Role, SenderWal, Upstream};
use crate::ha::call;
use crate::ha::cycle::{Cycle, EarlyExit, StageResult};
use crate::ha::memory::{Divergence, RewindState, StartEvent};
use crate::ha::rewind::{LeaderHistory, LocalPoint};
use crate::ha::{Decision, Job, Level, upstream};

/// Runs a pending check if possible. Repairs a diverged data directory with crash recovery and pg_rewind, or by
/// reinitializing it. `None`: there is nothing to do, or nothing can be done yet.
pub fn repair(cycle: &mut Cycle<'_>) -> StageResult {
    if !cycle.memory.rewind.is_needed() {
        return Ok(None);
    }
    let Some((leader, to_leader)) = upstream::to_compare(cycle.view, &cycle.cluster) else { return Ok(None) };
    if cycle.memory.rewind.state() == RewindState::Check && cycle.facts.can_repair {
        check(cycle, leader.as_ref(), &to_leader)?;
    }
    let twin = cycle.memory.rewind.state() == RewindState::Twin;
    if cycle.memory.rewind.state() != RewindState::Need && !twin || delayed::awaits_operator(cycle) {
        return Ok(None);
    }
    if cycle.facts.can_rewind && !twin {
        return rewind(cycle, leader.as_ref(), to_leader);
    }
    if cycle.view.global.remove_data_directory_on_diverged_timelines && !cycle.in_standby_cluster() {
        if !twin && cycle.view.global.use_pg_rewind && cycle.view.server.pg_rewind_works.is_none() {
            cycle.info("Waiting for the check of whether pg_rewind can be executed");
            return Ok(Some(Decision::CheckingPgRewind));
        }
        return copy_anew(cycle);
    }
    Ok(None)
}

/// Runs a pending check if possible. Returns whether it has found a divergence that will be repaired.
pub fn is_found_now(cycle: &mut Cycle<'_>) -> Result<bool, EarlyExit> {
    let is_due = cycle.memory.rewind.state() == RewindState::Check && cycle.facts.can_repair;
    if !is_due {
        return Ok(false);
    }
    let Some((leader, to_leader)) = upstream::to_compare(cycle.view, &cycle.cluster) else { return Ok(false) };
    check(cycle, leader.as_ref(), &to_leader)?;
    Ok(cycle.memory.rewind.state() == RewindState::Need)
}

/// Whether the check is pending or has found a divergence, and a repair is possible.
pub fn is_at_issue(cycle: &Cycle<'_>) -> bool {
    cycle.memory.rewind.is_needed() && cycle.facts.can_repair
}

/// Whether another member was promoted while this one was a primary, which was then not shut down cleanly. Started
/// before pg_rewind, it would stream for a moment and confirm WAL that it does not have. The same applies before the
/// first checkpoint after its own promotion, without which pg_rewind would take it for a server on the old timeline.
pub fn is_superseded(cycle: &Cycle<'_>) -> bool {
    let server = &cycle.view.server;
    let facts = &cycle.facts;
    let is_behind = |control: &ControlData| {
        let newest = facts.cluster_timeline.max(server.facts.newest_timeline.unwrap_or_default());
        control.state == ControlState::InProduction && control.timeline < newest
    };
    may_rewind(cycle) && !facts.paused && !facts.has_lock && server.facts.control.as_ref().is_some_and(is_behind)
}

/// A standby on a different timeline with the leader's number can stream, so nothing else would start the check.
pub fn arm_by_lineage(cycle: &mut Cycle<'_>) {
    if cycle.memory.rewind.is_idle() && !cycle.facts.paused && is_off_lineage(cycle) {
        cycle.memory.rewind.arm(cycle.facts.wants_repair);
    }
}

/// Sets or clears [`ReplicationFault::Diverged`] at the end of a cycle. It stays unchanged if the DCS or the server
/// does not respond.
pub fn note_fault(cycle: &mut Cycle<'_>) {
    let status = cycle.view.status.as_ref();
    let is_unresponsive = cycle.facts.running && status.is_none();
    if cycle.view.cluster.is_err() || is_unresponsive {
        return;
    }
    let streams = status.is_some_and(NodeStatus::is_streaming);
    let rewind = cycle.memory.rewind.state();
    let awaits_rewind = rewind == RewindState::Need && !streams;
    let is_known = matches!(rewind, RewindState::Twin | RewindState::Kept) || awaits_rewind;
    let has_diverged = is_known || is_off_lineage(cycle);
    cycle.memory.fault.observe_divergence(!cycle.facts.is_primary && has_diverged);
}

/// A former primary is not started before it is known whether pg_rewind can repair it.
pub fn awaits_pg_rewind(cycle: &mut Cycle<'_>) -> Option<Decision> {
    let crate::ha::View { server, global, now, .. } = cycle.view;
    let is_unknown = global.use_pg_rewind && cycle.facts.rewindable && server.pg_rewind_works.is_none();
    let other_leads = cycle.facts.leader.is_some() && !cycle.facts.has_lock;
    if !is_unknown || !other_leads || server.facts.recovery_files {
        return None;
    }
    let until = Some(server.state_since + global.retry_timeout).filter(|until| until > now)?;
    cycle.info("Waiting for the check of whether pg_rewind can be executed");
    cycle.wake_at(until);
    Some(Decision::CheckingPgRewind)
}

fn check(cycle: &mut Cycle<'_>, leader: Option<&Member>, to_leader: &Upstream) -> Result<(), EarlyExit> {
    // A leader that is not a primary yet has no history to compare with.
    if leader.is_some_and(|leader| leader.data.role != Some(Role::Primary)) {
        return Ok(());
    }
    let ask_leader = call::query_leader(to_leader.clone());
    let (local, point) = if cycle.facts.running && !cycle.facts.starting {
        let Some(lsn) = cycle.view.status.as_ref().and_then(|s| s.replay_lsn) else { return Ok(()) };
        let (Ok(timeline), point) = cycle.ask((call::query_own_timeline(), ask_leader))? else { return Ok(()) };
        (LocalPoint { in_recovery: true, timeline, lsn }, point)
    } else {
        if cycle.facts.starting {
            cycle.info("PostgreSQL is still starting, will use pg_controldata as a fallback");
        }
        let control = cycle.view.server.facts.control.as_ref();
        let Some(local) = control.and_then(LocalPoint::of_stopped) else { return Ok(()) };
        (local, cycle.ask(ask_leader)?)
    };
    cycle.info(format!("Local timeline={} lsn={}", local.timeline, local.lsn));
    let SenderWal { timeline, history, .. } = match point {
        Ok(Some(wal)) => wal,
        Ok(None) => {
            cycle.info("Leader is still in_recovery and therefore can't be used for rewind");
            return Ok(());
        }
        Err(_) => match ask_by_replication(cycle, leader, to_leader)? {
            Some(wal) => wal,
            None => return Ok(()),
        },
    };
    cycle.info(format!("primary_timeline={timeline}"));
    let leader_wal = LeaderWal::Histories(local, LeaderHistory { timeline, lines: &history });
    let Some(relation) = ancestry::compare(cycle, leader_wal)? else { return Ok(()) };
    let divergence = match relation {
        Relation::Contained | Relation::Unknown(Doubt::SeemsContained) => Divergence::None,
        _ if last_copy::may_discard(cycle, &to_leader.name, relation, leader_wal)?.is_none() => Divergence::LastCopy,
        Relation::Twin { difference } => {
            let own = local.timeline;
            cycle.log(Level::Error, format!("Timeline {own} {difference} This member must be reinitialized"));
            Divergence::Twin
        }
        _ => Divergence::Forked,
    };
    cycle.memory.rewind.conclude(divergence);
    Ok(())
}

/// The history of a leader that admits no SQL connection. A copy needs none, unlike pg_rewind. A replication connection
/// does not show whether the server is a primary, so it must be on the timeline that the leader has published as one.
fn ask_by_replication(
    cycle: &mut Cycle<'_>,
    leader: Option<&Member>,
    to_leader: &Upstream,
) -> Result<Option<SenderWal>, EarlyExit> {
    let Some(leader) = leader else { return Ok(None) };
    let has_left_recovery = leader.is_running() && leader.data.replay_lsn.is_none();
    if may_rewind(cycle) || !has_left_recovery {
        return Ok(None);
    }
    let sender = cycle.ask(call::query_sender(to_leader.clone()))?.ok();
    Ok(sender.filter(|sender| leader.data.timeline == Some(sender.timeline)))
}

/// Whether pg_rewind is enabled and not known to be unusable.
fn may_rewind(cycle: &Cycle<'_>) -> bool {
    cycle.view.global.use_pg_rewind && cycle.facts.rewindable && cycle.view.server.pg_rewind_works != Some(false)
}

fn rewind(cycle: &mut Cycle<'_>, leader: Option<&Member>, to_leader: Upstream) -> StageResult {
    let state = cycle.view.server.facts.control.as_ref().map(|c| c.state);
    if !cycle.facts.running
        && state == Some(ControlState::InArchiveRecovery)
        && let Some(rule) = crash_recovery(cycle)?
    {
        return Ok(Some(rule));
    }
    let name = to_leader.name.clone();
    // Before its checkpoint the leader's control file shows the old timeline, and pg_rewind would change nothing. For a
    // remote server the job checks this.
    let ready = |m: &Member| m.data.role == Some(Role::Primary) && m.data.checkpoint_after_promote != Some(false);
    if !leader.is_none_or(ready) {
        cycle.info(format!("Waiting for checkpoint on {name} before rewind"));
        return Ok(Some(Decision::RewindPending(name)));
    }
    if let Some(moment) = too_early(cycle) {
        cycle.wake_at(moment);
        return Ok(Some(Decision::RewindPending(name)));
    }
    let reason = Reason::Rewind(Box::new(to_leader));
    let refused = discard::start(cycle, &format!("running pg_rewind from {name}"), reason)?.err();
    Ok(Some(refused.unwrap_or(Decision::Rewinding(name))))
}

/// Crash recovery in single-user mode runs once per outage, before an election or pg_rewind.
pub fn is_crash_recovery_due(cycle: &Cycle<'_>) -> bool {
    let is_useful = cycle.facts.unlocked || cycle.facts.can_rewind;
    cycle.memory.start.crash_recovery().is_none() && is_useful
}

/// Starts crash recovery in single-user mode if it is due.
pub fn crash_recovery(cycle: &mut Cycle<'_>) -> StageResult {
    if !is_crash_recovery_due(cycle) {
        return Ok(None);
    }
    let refused = cycle.start("doing crash recovery in a single user mode", Job::CrashRecovery)?.err();
    if refused.is_none() {
        cycle.memory.start.begin_crash_recovery(cycle.view.now);
    }
    Ok(Some(refused.unwrap_or(Decision::CrashRecovery)))
}

/// The earliest time for a retry of a failed attempt, if that is in the future.
pub fn too_early(cycle: &Cycle<'_>) -> Option<crate::types::Mono> {
    cycle.memory.start.delayed_until(cycle.view.now)
}

fn copy_anew(cycle: &mut Cycle<'_>) -> StageResult {
    if let Some(moment) = too_early(cycle) {
        cycle.wake_at(moment);
        return Ok(Some(Decision::ReinitializingDiverged));
    }
    let Some((_, source)) = upstream::to_clone(cycle.view, &cycle.cluster, false) else { return Ok(None) };
    let follow = upstream::to_follow(cycle.view, &cycle.cluster);
    let copy = NewCopy { source: Some(Box::new(source)), upstream: follow.map(Box::new), basebackup_only: false };
    let refused = discard::start(cycle, "reinitializing due to diverged timelines", Reason::Diverged(copy))?.err();
    if refused.is_none() {
        cycle.memory.rewind.reset();
        cycle.memory.callbacks.expect(StartEvent::Start);
    }
    Ok(Some(refused.unwrap_or(Decision::ReinitializingDiverged)))
}
