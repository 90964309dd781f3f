//! A data directory can have been restored to an older state while its server was down.

use crate::cluster::{PeerStatus, Role};
use crate::ha::Decision;
use crate::ha::call;
use crate::ha::cycle::{Cycle, EarlyExit, StageResult};
use crate::ha::rules::elect::poll;
use crate::ha::rules::lead::release;
use crate::ha::rules::replicate::sync;
use crate::types::{Lsn, Timeline};

pub fn bookkeeping(cycle: &mut Cycle<'_>) {
    // A new agent does not know what happened to a server that it finds running.
    let is_new_agent = cycle.memory.candidacy.members_awaited().is_none();
    let is_down = !cycle.facts.running && cycle.memory.takeover.get().is_none();
    let has_leader_role = cycle.facts.is_primary || cycle.in_standby_cluster();
    if cycle.facts.running && has_leader_role {
        cycle.memory.promotion.regain_track();
    } else if is_down || is_new_agent {
        cycle.memory.promotion.lose_track();
    }
}

/// The status of the other members. They are asked only in a synchronous mode.
fn ask_members(cycle: &mut Cycle<'_>) -> Result<Vec<PeerStatus>, EarlyExit> {
    let members = if sync::is_active(cycle) { poll::members(cycle) } else { Vec::new() };
    poll::ask(cycle, &members)
}

/// A position that this stopped primary is known to have written, if its WAL ends before it.
pub fn missing_position(cycle: &mut Cycle<'_>) -> Result<Option<Lsn>, EarlyExit> {
    let facts = &cycle.view.server.facts;
    if cycle.in_standby_cluster() {
        return Ok(None);
    }
    let Some(control) = facts.control.as_ref() else { return Ok(None) };
    // Until the next checkpoint, only the minimum recovery point and the history file show a promotion. But a failed
    // start as a standby can leave the history file of another member's promotion.
    let promoted_to =
        facts.newest_timeline.filter(|newest| !cycle.cluster.lineage().is_begun_by_other(*newest, cycle.me()));
    let timeline = control.timeline.max(control.min_recovery_timeline).max(promoted_to.unwrap_or_default());
    // WAL before the checkpoint may have been recycled.
    let Some(lsn) = replicated_until(cycle, timeline)?.filter(|lsn| *lsn > control.checkpoint_lsn) else {
        return Ok(None);
    };
    match cycle.ask(call::own_wal_reaches(timeline, lsn))? {
        Ok(reaches) => Ok((!reaches).then_some(lsn)),
        Err(failure) => {
            cycle.warn(format!(
                "Could not check that the local WAL reaches {lsn}: {failure}. If the data directory was restored from a \
                 snapshot, stop this agent until another member leads, then reinitialize this member"
            ));
            Ok(None)
        }
    }
}

/// The furthest position on this timeline that a standby is known to have received.
fn replicated_until(cycle: &mut Cycle<'_>, timeline: Timeline) -> Result<Option<Lsn>, EarlyExit> {
    let mut lines = cycle.cluster.history.iter().flat_map(|history| &history.lines);
    if let Some(switch_point) = lines.find(|line| line.timeline == timeline) {
        return Ok(Some(switch_point.lsn));
    }
    let confirmed = cycle.cluster.status.confirmed.filter(|at| at.timeline == timeline).map(|at| at.lsn);
    let responses = ask_members(cycle)?;
    let standbys = responses.iter().filter(|peer| peer.reachable && peer.wal_end().timeline() == Some(timeline));
    Ok(standbys.map(|peer| peer.position).chain(confirmed).max())
}

/// A start as a standby would drop the recovery target of a restored data directory, and replay what the restore was
/// meant to undo. So the agent leaves it to the operator until that recovery has ended, or until another member runs as
/// the primary and so decides the cluster's history.
pub fn pending_target(cycle: &mut Cycle<'_>) -> StageResult {
    let Some(target) = cycle.view.server.facts.recovery_target.clone() else { return Ok(None) };
    // A primary needs its lock, whatever files have been put into its data directory, and can miss a status query.
    let writes = cycle.view.writes();
    let may_be_leader = writes.are_possible() && (cycle.facts.has_lock || cycle.role == Role::Primary);
    if writes.need_lock() || may_be_leader {
        return Ok(None);
    }
    if !cycle.facts.has_lock
        && !cycle.facts.running
        && let Some(leader) = cycle.cluster.leader_member().filter(|leader| leader.is_primary() && leader.is_running())
    {
        cycle.info(format!("Ignoring the recovery target ({target}), because {} is the primary", leader.name));
        return Ok(None);
    }
    cycle.warn(format!(
        "The data directory has recovery.signal or recovery.conf with a recovery target ({target}), so the agent \
         does not start or promote it. To stop at the target, run `patronictl pause`, start PostgreSQL with pg_ctl and \
         let it be promoted, then run `patronictl resume`. To replay all WAL as a standby, remove that file"
    ));
    cycle.disable_watchdog();
    if cycle.facts.has_lock {
        release::now(cycle, None)?;
    }
    Ok(Some(Decision::RecoveryTargetPending(target)))
}
