//! A data directory can have been restored to an older state while its server was down.

use super::{candidates, demote, poll, sync};
use crate::cluster::PeerStatus;
use crate::config::settings::SynchronousMode;
use crate::ha::cycle::{Cycle, Maybe, Stop, describe};
use crate::ha::election::{Election, Obstacle, Occasion, elect};
use crate::ha::memory::DemoteMode;
use crate::ha::{Command, Outcome, Rule};
use crate::types::{Lsn, Timeline};
use std::sync::Arc;
use std::time::Duration;

/// How often to check a standby that is replaying its own WAL.
const REPLAY_CHECK: Duration = Duration::from_millis(250);

pub(super) fn bookkeeping(cycle: &mut Cycle<'_>) {
    // A new agent does not know what happened to a server that it finds running.
    let is_new_agent = cycle.memory.members_awaited.is_none();
    if cycle.facts.running && (cycle.facts.is_primary || cycle.in_standby_cluster()) {
        cycle.memory.was_down = false;
    } else if !cycle.facts.running || is_new_agent {
        cycle.memory.was_down = true;
    }
}

/// The status of the other members. They are asked only in a synchronous mode.
fn ask_members(cycle: &mut Cycle<'_>) -> Result<Vec<PeerStatus>, Stop> {
    let members = if sync::is_active(cycle) { poll::members(cycle) } else { Vec::new() };
    poll::ask(cycle, &members)
}

/// A position that this stopped primary is known to have written, if its WAL ends before it.
pub(super) fn missing_position(cycle: &mut Cycle<'_>) -> Result<Option<Lsn>, Stop> {
    let facts = &cycle.view.server.facts;
    let Some(control) = facts.control.as_ref().filter(|_| !cycle.in_standby_cluster()) else { return Ok(None) };
    // The control file shows a new timeline only after a checkpoint.
    let timeline = control.timeline.max(facts.newest_timeline.unwrap_or_default());
    // WAL before the checkpoint may have been recycled.
    let Some(lsn) = replicated_until(cycle, timeline)?.filter(|lsn| *lsn > control.checkpoint_lsn) else {
        return Ok(None);
    };
    match cycle.ask(Command::CheckOwnWal { timeline, lsn })? {
        Outcome::WalReaches(reaches) => Ok((!reaches).then_some(lsn)),
        failure => {
            cycle.warn(format!(
                "Could not check that the local WAL reaches {lsn}: {}. If the data directory was restored from a \
                 snapshot, stop this agent until another member leads, then reinitialize this member",
                describe(&failure)
            ));
            Ok(None)
        }
    }
}

/// The furthest position on this timeline that a standby is known to have received.
fn replicated_until(cycle: &mut Cycle<'_>, timeline: Timeline) -> Result<Option<Lsn>, Stop> {
    let mut lines = cycle.cluster.history.iter().flat_map(|history| &history.lines);
    if let Some(switch_point) = lines.find(|line| line.timeline == timeline) {
        return Ok(Some(switch_point.lsn));
    }
    let confirmed = cycle.cluster.status.confirmed.filter(|at| at.timeline == timeline).map(|at| at.lsn);
    let answers = ask_members(cycle)?;
    let standbys = answers.iter().filter(|peer| peer.reachable && peer.wal_end().timeline() == Some(timeline));
    Ok(standbys.map(|peer| peer.position).chain(confirmed).max())
}

/// A standby can hold the lock without having won a race: its agent came back before the lease ended. If it lacks WAL,
/// it releases the lock.
pub(super) fn check_lock_holder(cycle: &mut Cycle<'_>) -> Maybe {
    let (view, was_down) = (cycle.view, cycle.memory.was_down);
    let was_elected = cycle.cluster.timeline_key().is_some_and(|key| key.reserved_by.as_deref() == Some(cycle.me()));
    // A server that has run since its election may have got the signal to promote, so it must keep the lock.
    let is_exempt = was_elected && !was_down || cycle.facts.paused;
    let Some(status) = view.status.as_ref().filter(|status| status.in_recovery && !is_exempt) else { return Ok(None) };
    let mut answers = if was_down { ask_members(cycle)? } else { Vec::new() };
    answers.push(PeerStatus { watchdog_failed: false, ..poll::own_answer(cycle, status, &answers)? });
    let (cluster, occasion) = (Arc::clone(&cycle.cluster), Occasion::Handover { reached: None });
    let election = Election { cluster: &cluster, global: &view.global, answers: &answers, request: None, occasion };
    let result = elect(&election);
    let Some(me) = result.candidate(cycle.me()) else { return Ok(None) };
    let is_fatal = match me.obstacle() {
        Some(Obstacle::LacksConfirmedCommits { .. }) => true,
        // The standby that is ahead can have confirmed commits after the published position.
        _ if me.source.is_some() => true,
        // The election has accepted its lag.
        _ if was_elected => return Ok(None),
        Some(Obstacle::Lagging { .. }) if election.mode() != SynchronousMode::Off => true,
        Some(Obstacle::Lagging { .. } | Obstacle::Diverged | Obstacle::StillReplaying) => false,
        _ => return Ok(None),
    };
    if status.replays_own_wal && view.now.since(view.server.state_since) < view.global.primary_start_timeout {
        cycle.wake_within(REPLAY_CHECK);
        return Ok(Some(Rule::JobInProgress("promote".to_owned())));
    }
    if !is_fatal && !candidates::exists(cycle, None)? {
        return Ok(None);
    }
    cycle.warn("Releasing the leader key: the data directory lacks WAL that the last primary had");
    if was_down {
        // An earlier agent can have begun a promotion, which only a stop prevents from completing.
        demote::begin(cycle, DemoteMode::Immediate)?;
        return Ok(Some(Rule::NotHealthiestDemoted));
    }
    cycle.release(None)?;
    Ok(Some(Rule::NotHealthiestFollowing))
}
