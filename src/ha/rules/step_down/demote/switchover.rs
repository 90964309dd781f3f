//! A switchover releases the lock only if a successor has all WAL. Otherwise it is cancelled.

use super::{RETRY, announce_stop, follow};
use crate::cluster::{PeerStatus, SwitchoverState};
use crate::ha::cycle::{Cycle, EarlyExit, StageResult, Step};
use crate::ha::election::Occasion;
use crate::ha::memory::{DemoteMode, Demotion};
use crate::ha::rules::elect::{candidates, poll};
use crate::ha::rules::follow::archive;
use crate::ha::{Command, Decision};
use crate::types::{Lsn, UnchangedLsn};
use std::time::Duration;

/// After the stop, the last WAL can still arrive through another standby or the archive. This is longer than the default
/// `wal_retrieve_retry_interval`.
const ARRIVAL_TIMEOUT: Duration = Duration::from_secs(6);
/// A stop that takes longer is not only waiting for a stalled WAL sender.
const LOST_CANDIDATE_TIMEOUT: Duration = Duration::from_secs(15);

/// At the start of a demotion.
pub(super) fn begin(cycle: &mut Cycle<'_>) {
    let is_requested = candidates::request(cycle).is_some_and(|request| request.leader == Some(cycle.me()));
    let is_standby = cycle.view.server.facts.recovery_files;
    cycle.memory.switchover = (is_requested && !is_standby).then_some(SwitchoverState::Stopping);
}

/// Whether the lock is kept for a successor that has all WAL.
fn is_pending(cycle: &Cycle<'_>) -> bool {
    cycle.memory.switchover == Some(SwitchoverState::Stopping)
}

/// Notices that a switchover has become a failover. A manual failover accepts the loss.
pub(in crate::ha::rules) fn bookkeeping(cycle: &mut Cycle<'_>) {
    let is_graceful = cycle.memory.demotion.as_ref().is_some_and(|demotion| demotion.mode == DemoteMode::Graceful);
    let is_forced = candidates::request(cycle).is_some_and(|request| request.leader.is_none());
    let may_interrupt = !is_graceful || is_forced;
    if is_pending(cycle) && may_interrupt {
        interrupt(cycle);
    }
}

fn interrupt(cycle: &mut Cycle<'_>) {
    cycle.warn("The switchover was interrupted before a successor had all WAL. The guarantees of a failover apply");
    cycle.memory.switchover = Some(SwitchoverState::Interrupted);
}

/// A server that still archives cannot lead again, so a member that has the shutdown checkpoint replaces a lost
/// candidate. The request must name it, or the candidate could return and win without that WAL.
pub(super) fn replace_lost_candidate(
    cycle: &mut Cycle<'_>,
    asked: &[PeerStatus],
    checkpoint: Lsn,
) -> Result<(), EarlyExit> {
    let Some(key) = cycle.cluster.failover.clone().filter(|key| key.candidate.is_some()) else { return Ok(()) };
    let is_late = cycle.view.server.last_stop.is_some_and(|(_, at)| cycle.view.now.since(at) >= LOST_CANDIDATE_TIMEOUT);
    if !is_pending(cycle) || !is_late || cycle.facts.paused || asked.iter().any(|peer| peer.reachable) {
        return Ok(());
    }
    let mut others = poll::members(cycle);
    others.retain(|member| key.candidate.as_deref() != Some(member.name.as_str()));
    let responses = poll::ask(cycle, &others)?;
    let can_take_over =
        |peer: &&PeerStatus| candidates::may_be_named(cycle, &key, peer, Occasion::handover(Some(checkpoint)));
    let Some(best) = responses.iter().filter(can_take_over).max_by_key(|peer| peer.tags.failover_priority()) else {
        return Ok(());
    };
    cycle.warn(format!("The candidate does not respond: switching over to {}, which has all WAL", best.name));
    let candidate = Some(best.name.clone());
    let expect = Some(key.revision);
    cycle.defer(Command::WriteFailover { leader: key.leader, candidate, site: None, scheduled_at: None, expect });
    Ok(())
}

/// After the stop. `end` is the end of the last commit, if the stop was clean. `None`: the lock may be released.
pub(super) fn await_successor(cycle: &mut Cycle<'_>, demotion: &Demotion, end: Option<Lsn>) -> StageResult {
    if !is_pending(cycle) {
        return Ok(None);
    }
    if end.is_none() || !cycle.facts.has_lock {
        interrupt(cycle);
        return Ok(None);
    }
    let survey = candidates::survey(cycle, end)?;
    if !survey.successors.is_empty() {
        cycle.memory.switchover = None;
        return Ok(None);
    }
    if cycle.renew()?.is_none() {
        interrupt(cycle);
        return Ok(None);
    }
    let positions = survey.responses.iter().map(|peer| peer.position).filter(|position| Some(*position) < end);
    let furthest = positions.chain(demotion.received.map(|before| before.lsn)).max().unwrap_or_default();
    let received = UnchangedLsn::observe(demotion.received, furthest, cycle.view.now);
    let needs_archive = survey.responses.iter().any(|peer| peer.tags.nostream());
    let timeout = ARRIVAL_TIMEOUT + if needs_archive { archive::LONG_TIMEOUT } else { Duration::ZERO };
    if received.duration(cycle.view.now) >= timeout {
        // This server could not serve clients again, and its full disk would cause a failover anyway.
        if cycle.view.server.facts.disk_full && !cycle.facts.paused && candidates::has_replacement(cycle)? {
            interrupt(cycle);
            return Ok(None);
        }
        return cancel(cycle, demotion).map(Some);
    }
    cycle.memory.demotion = Some(Demotion { received: Some(received), ..demotion.clone() });
    cycle.wake_within(RETRY);
    Ok(Some(Decision::AwaitingNewLeader))
}

/// Keeps the lock and starts the server, which is then promoted like any holder.
fn cancel(cycle: &mut Cycle<'_>, demotion: &Demotion) -> Step {
    cycle.warn("Cancelling the switchover: no candidate has received all WAL. Check their replication connections");
    cycle.memory.switchover = Some(SwitchoverState::Cancelled);
    // In maintenance mode only a requested member is promoted.
    let candidate = cycle.facts.paused.then(|| cycle.me().to_owned());
    let expect = cycle.cluster.failover.as_ref().map(|key| key.revision);
    cycle.defer(Command::WriteFailover { leader: None, candidate, site: None, scheduled_at: None, expect });
    announce_stop(cycle, demotion);
    follow(cycle)
}
