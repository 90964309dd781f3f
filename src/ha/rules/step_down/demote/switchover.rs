//! A switchover releases the lock only if a successor has all WAL. Otherwise it is cancelled.

use super::{RETRY, announce_stop, follow, shut_down_point};
use crate::cluster::{PeerStatus, SwitchoverState};
use crate::ha::cycle::{Cycle, EarlyExit, StageResult, Step};
use crate::ha::election::Occasion;
use crate::ha::memory::{DemoteMode, Demotion};
use crate::ha::rules::elect::{candidates, poll};
use crate::ha::rules::follow::archive;
use crate::ha::shutdown::SPARE_TIMEOUT;
use crate::ha::{Command, Decision};
use crate::types::{Lsn, UnchangedLsn};
use std::time::Duration;

/// After the stop, the last WAL can still arrive through another standby or the archive. This is longer than the default
/// `wal_retrieve_retry_interval`.
const ARRIVAL_TIMEOUT: Duration = Duration::from_secs(6);
/// A candidate that has not responded for this long, or for half of a shorter `ttl`, is lost. That leaves the other half
/// for the handover, so that the outage is no longer than after the loss of the leader.
const LOST_CANDIDATE_TIMEOUT: Duration = Duration::from_secs(15);

/// At the start of a demotion.
pub(super) fn begin(cycle: &mut Cycle<'_>) {
    let is_requested = candidates::request(cycle).is_some_and(|request| request.leader == Some(cycle.me()));
    let is_standby = cycle.view.server.facts.recovery_files;
    cycle.memory.switchover.begin_demotion(is_requested && !is_standby);
}

/// Whether the lock is kept for a successor that has all WAL.
fn is_pending(cycle: &Cycle<'_>) -> bool {
    cycle.memory.switchover.state() == Some(SwitchoverState::Stopping)
}

/// Notices that a switchover has become a failover. A manual failover accepts the loss.
pub(in crate::ha::rules) fn bookkeeping(cycle: &mut Cycle<'_>) {
    let is_graceful = cycle.memory.demotion.mode() == Some(DemoteMode::Graceful);
    let is_forced = candidates::request(cycle).is_some_and(|request| request.leader.is_none());
    let may_interrupt = !is_graceful || is_forced;
    if is_pending(cycle) && may_interrupt {
        interrupt(cycle);
    }
}

fn interrupt(cycle: &mut Cycle<'_>) {
    cycle.warn("The switchover was interrupted before a successor had all WAL. The guarantees of a failover apply");
    cycle.memory.switchover.interrupt();
}

/// Before the shutdown checkpoint, which the full socket of a lost candidate prevents: whether the candidate does not
/// respond. No WAL sender can be ended for it then.
pub(super) fn misses_candidate(cycle: &mut Cycle<'_>) -> Result<bool, EarlyExit> {
    let server = &cycle.view.server;
    let is_slow = server.last_stop.is_some_and(|(_, at)| cycle.view.now.since(at) >= SPARE_TIMEOUT);
    let is_named = candidates::request(cycle).is_some_and(|request| request.candidate.is_some());
    let is_before_checkpoint = server.is_stopping() && server.no_clients && shut_down_point(cycle).is_none();
    if !is_pending(cycle) || !is_named || !is_slow || !is_before_checkpoint || cycle.facts.paused {
        return Ok(false);
    }
    let mut members = poll::members(cycle);
    members.retain(|it| candidates::request(cycle).is_some_and(|request| request.candidate == Some(it.name.as_str())));
    let responses = poll::ask(cycle, &members)?;
    replace_lost_candidate(cycle, &responses, None)?;
    cycle.wake_within(RETRY * 2);
    Ok(!responses.iter().any(|peer| peer.reachable))
}

/// A server that still stops cannot lead again, so another member replaces a lost candidate. The request must name it, or
/// the candidate could return and win without the last WAL. `checkpoint` is the shutdown checkpoint, once it is written.
pub(super) fn replace_lost_candidate(
    cycle: &mut Cycle<'_>,
    asked: &[PeerStatus],
    checkpoint: Option<Lsn>,
) -> Result<(), EarlyExit> {
    let view = cycle.view;
    let Some(key) = cycle.cluster.failover.clone().filter(|key| key.candidate.is_some()) else { return Ok(()) };
    let Some((_, signalled_at)) = view.server.last_stop else { return Ok(()) };
    if asked.iter().any(|peer| peer.reachable || peer.is_busy) {
        cycle.memory.demotion.candidate_seen(view.now);
    }
    let Some(demotion) = cycle.memory.demotion.get() else { return Ok(()) };
    let silence = view.now.since(demotion.candidate_seen_at().map_or(signalled_at, |at| at.max(signalled_at)));
    if !is_pending(cycle) || cycle.facts.paused || silence < LOST_CANDIDATE_TIMEOUT.min(view.global.ttl / 2) {
        return Ok(());
    }
    let mut others = poll::members(cycle);
    others.retain(|member| key.candidate.as_deref() != Some(member.name.as_str()));
    let responses = poll::ask(cycle, &others)?;
    let can_take_over =
        |peer: &&PeerStatus| candidates::may_be_named(cycle, &key, peer, Occasion::handover(checkpoint));
    let rank = |peer: &&PeerStatus| (checkpoint.unwrap_or(peer.position), peer.tags.failover_priority());
    let Some(best) = responses.iter().filter(can_take_over).max_by_key(rank) else {
        return Ok(());
    };
    cycle.warn(format!("The candidate does not respond: switching over to {} instead", best.name));
    cycle.memory.demotion.candidate_seen(view.now);
    cycle.wake_within(Duration::ZERO);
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
        cycle.memory.switchover.hand_over();
        return Ok(None);
    }
    if cycle.renew()?.is_none() {
        interrupt(cycle);
        return Ok(None);
    }
    let positions = survey.responses.iter().map(|peer| peer.position).filter(|position| Some(*position) < end);
    let furthest = positions.chain(demotion.received().map(|before| before.lsn)).max().unwrap_or_default();
    let received = UnchangedLsn::observe(demotion.received(), furthest, cycle.view.now);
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
    cycle.memory.demotion.await_candidate(received);
    cycle.wake_within(RETRY);
    Ok(Some(Decision::AwaitingNewLeader))
}

/// Keeps the lock and starts the server, which is then promoted like any holder.
fn cancel(cycle: &mut Cycle<'_>, demotion: &Demotion) -> Step {
    cycle.warn("Cancelling the switchover: no candidate has received all WAL. Check their replication connections");
    cycle.memory.switchover.cancel();
    // In maintenance mode only a requested member is promoted.
    let candidate = cycle.facts.paused.then(|| cycle.me().to_owned());
    let expect = cycle.cluster.failover.as_ref().map(|key| key.revision);
    cycle.defer(Command::WriteFailover { leader: None, candidate, site: None, scheduled_at: None, expect });
    announce_stop(cycle, demotion);
    follow(cycle)
}
