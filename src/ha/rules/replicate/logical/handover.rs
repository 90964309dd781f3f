//! A switchover waits until its candidate has copies of the logical slots, and until no subscriber synchronizes a table
//! for the first time. The primary serves clients meanwhile.

use super::{copies, originals, record, usable};
use crate::cluster::{Failover, Member, PeerStatus};
use crate::config::settings::SynchronousMode;
use crate::ha::cycle::Cycle;
use crate::ha::memory::Handover;
use crate::ha::rules::replicate::sync;
use std::sync::Arc;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(90);
/// An older agent, and a member that does not stream, never reports any copies.
const REPORT_TIMEOUT: Duration = Duration::from_secs(15);
/// A subscriber begins its next table within `wal_retrieve_retry_interval`, which is 5 s by default.
const TABLE_SYNC_GAP: Duration = Duration::from_secs(6);
const TABLE_SYNC_POLL: Duration = Duration::from_millis(200);
/// How long commits may wait for a candidate that restarts, before another standby becomes the synchronous one.
const RESTART_TIMEOUT: Duration = Duration::from_secs(10);

pub(in crate::ha::rules) enum Copies {
    Ready,
    Wait,
    /// The request must name this member, which then copies the slots.
    Name(String),
    TimedOut,
}

/// The usable slots that the member could not serve.
fn lacked_by(cycle: &Cycle<'_>, member: &Member) -> Vec<String> {
    let slots = originals(cycle).filter(|_| cycle.view.global.use_slots).unwrap_or_default();
    let entries = record::entries(cycle, &slots);
    let lacked = usable(&entries).map(|(name, _)| name).filter(|name| !member.has_copy_of(name));
    lacked.filter(|name| slots.iter().any(|slot| slot.name == **name)).cloned().collect()
}

/// These slots get no copies, and a table whose slot is lost after its rows were copied never gets another change.
fn table_syncs(cycle: &Cycle<'_>) -> String {
    let current = current_table_syncs(cycle);
    // A subscriber with many tables has no such slot between two of them.
    let quiet = TABLE_SYNC_GAP.max(cycle.view.global.loop_wait * 2);
    match cycle.memory.logical.table_syncs() {
        Some((last, since)) if current.is_empty() && cycle.view.now.since(*since) < quiet => last.clone(),
        _ => current,
    }
}

fn current_table_syncs(cycle: &Cycle<'_>) -> String {
    let status = cycle.view.status.as_ref().filter(|_| cycle.view.global.use_slots);
    status.map(|status| status.table_sync_slots.join(", ")).unwrap_or_default()
}

/// For a switchover that could begin now with one of the `eligible` members.
pub(in crate::ha::rules) fn begin(cycle: &mut Cycle<'_>, key: &Failover, eligible: &[&PeerStatus]) -> Copies {
    if key.leader.is_none() || cycle.memory.logical.handover().is_some() {
        return Copies::Ready;
    }
    let is_ready =
        |peer: &PeerStatus| cycle.cluster.member(&peer.name).is_none_or(|it| lacked_by(cycle, it).is_empty());
    let mut successors = eligible.iter().filter(|peer| key.candidate.as_ref().is_none_or(|name| *name == peer.name));
    let table_syncs = table_syncs(cycle);
    let are_ready = table_syncs.is_empty() && successors.all(|peer| is_ready(peer));
    let Some(candidate) = key.candidate.clone() else {
        let rank =
            |it: &&&PeerStatus| (it.site == cycle.view.me.site, it.tags.failover_priority(), is_ready(it), it.replayed);
        let best = eligible.iter().max_by_key(rank).filter(|_| !are_ready);
        return best.map_or(Copies::Ready, |best| Copies::Name(best.name.clone()));
    };
    if are_ready && copier(cycle).is_none() {
        return Copies::Ready;
    }
    if table_syncs.is_empty() {
        cycle.info(format!("The switchover waits until {candidate} has copies of the logical slots"));
    } else {
        cycle.info(format!("The switchover waits until subscribers have synchronized their tables: {table_syncs}"));
    }
    let was_synchronous = cycle.cluster.sync.matches(&candidate, false);
    cycle.memory.logical.begin_handover(Handover { candidate, since: cycle.view.now, was_synchronous });
    cycle.memory.switchover.await_slots();
    Copies::Wait
}

fn copier<'c>(cycle: &'c Cycle<'_>) -> Option<&'c str> {
    cycle.cluster.status.logical.as_ref()?.copier.as_deref()
}

/// Comes before the other checks of a switchover, which would refuse a candidate that is restarting.
pub(in crate::ha::rules) fn proceed(cycle: &mut Cycle<'_>) -> Copies {
    let cluster = Arc::clone(&cycle.cluster);
    let Some(handover) = cycle.memory.logical.handover().cloned() else { return Copies::Ready };
    let Some(member) = cluster.member(&handover.candidate) else { return Copies::Ready };
    let (name, waited) = (&handover.candidate, cycle.view.now.since(handover.since));
    let table_syncs = table_syncs(cycle);
    if !table_syncs.is_empty() && waited < TIMEOUT {
        cycle.wake_within(TABLE_SYNC_POLL);
        cycle.memory.switchover.await_slots();
        return Copies::Wait;
    }
    if !table_syncs.is_empty() {
        cycle.warn(format!(
            "Cancelling the switchover: after {} s, subscribers still synchronize tables with these slots: \
             {table_syncs}. Try again when they have finished. If a slot's subscription no longer exists, drop the \
             slot with pg_drop_replication_slot()",
            TIMEOUT.as_secs()
        ));
        cycle.memory.switchover.lack_slots();
        return Copies::TimedOut;
    }
    let lacked = lacked_by(cycle, member).join(", ");
    let is_silent = member.data.logical_slots.is_empty() && copier(cycle) != Some(name);
    if is_silent && !lacked.is_empty() && waited >= REPORT_TIMEOUT.max(cycle.view.global.loop_wait * 3) {
        cycle.warn(format!("{name} does not report copies of logical slots, so these may be lost: {lacked}"));
        return Copies::Ready;
    }
    let is_back = copies::is_streaming(member) && (!handover.was_synchronous || cluster.sync.matches(name, false));
    // The next primary needs the other standbys too.
    let is_restarting = copier(cycle).is_some_and(|copier| copier == name || waited < RESTART_TIMEOUT);
    if lacked.is_empty() && (is_back && !is_restarting || waited >= TIMEOUT) {
        return Copies::Ready;
    }
    if waited < TIMEOUT {
        cycle.memory.switchover.await_slots();
        return Copies::Wait;
    }
    cycle.warn(format!(
        "Cancelling the switchover: after {} s, {name} has no usable copy of these logical slots: {lacked}. Run \
         `patronictl doctor`. To give up a slot, drop it or add it to ignore_slots",
        TIMEOUT.as_secs()
    ));
    cycle.memory.switchover.lack_slots();
    Copies::TimedOut
}

/// With `synchronous_mode: on`, a standby that is replaced does not become synchronous again, and cannot be promoted.
pub(in crate::ha::rules) fn holds_sync_list(cycle: &Cycle<'_>) -> bool {
    let memory = &cycle.memory.logical;
    let is_restarting = |it: &Handover| it.was_synchronous && copier(cycle) == Some(&it.candidate);
    sync::mode(cycle) == SynchronousMode::On
        && memory.handover().is_some_and(is_restarting)
        && memory.turn_since().is_some_and(|since| cycle.view.now.since(since) < RESTART_TIMEOUT)
}

/// Ends the wait if its request or the lock is gone.
pub(super) fn bookkeeping(cycle: &mut Cycle<'_>) {
    let current = current_table_syncs(cycle);
    cycle.memory.logical.observe_table_syncs(current, cycle.view.now);
    if cycle.view.cluster.is_err() && cycle.facts.is_leader {
        return;
    }
    let key = cycle.cluster.failover.as_ref().filter(|key| key.leader.is_some() && key.scheduled_at.is_none());
    let candidate = key.and_then(|key| key.candidate.as_ref());
    let has_lock = cycle.facts.has_lock;
    if cycle.memory.logical.end_handover_unless(candidate.filter(|_| has_lock)) {
        cycle.memory.switchover.end_wait_for_slots(has_lock);
    }
}
