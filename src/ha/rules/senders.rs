//! What a stop needs to know of the other members: whose WAL sender no commit depends on, and whether the lock can be
//! released before the shutdown checkpoint. `ha::shutdown` decides when such a sender is terminated.

use super::candidates;
use crate::cluster::{ControlState, slot_name};
use crate::ha::call;
use crate::ha::cycle::{Cycle, EarlyExit};
use crate::ha::shutdown::SPARE_TIMEOUT;
use crate::ha::{Command, JobKind, JobPhase, ReplicationClient};
use crate::types::Lsn;
use std::collections::BTreeMap;
use std::time::Duration;

const RECHECK: Duration = Duration::from_secs(1);

/// What happens to WAL that the standbys have not received when the server exits.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum UnsentWal {
    /// The lock was released for a successor that has all WAL, and sends it.
    SentLater,
    /// This includes a restart and a switchover that can be cancelled, because the service can be stopped next.
    Lost,
}

pub(super) fn end_stalled(cycle: &mut Cycle<'_>, unsent: UnsentWal) -> Result<(), EarlyExit> {
    let server = &cycle.view.server;
    let Some((postmaster, signalled_at)) = server.last_stop else { return Ok(()) };
    if server.facts.postmaster != Some(postmaster) || server.facts.recovery_files {
        return Ok(());
    }
    if cycle.view.now.since(signalled_at) < SPARE_TIMEOUT {
        cycle.wake_at(signalled_at + SPARE_TIMEOUT);
        return Ok(());
    }
    // The other cases poll the members.
    cycle.wake_within(if unsent == UnsentWal::SentLater { RECHECK / 2 } else { RECHECK });
    let successor = if unsent == UnsentWal::SentLater { None } else { successor_with_all_wal(cycle)? };
    let mut timeouts = BTreeMap::new();
    for slot in slots_of_members(cycle) {
        // The successor still needs the WAL buffers, which the shutdown checkpoint flushes.
        let has_other_successor = successor.as_ref().is_some_and(|name| slot_name(name) != slot);
        if unsent == UnsentWal::SentLater || has_other_successor {
            timeouts.insert(slot, SPARE_TIMEOUT);
        }
    }
    if !timeouts.is_empty() {
        cycle.defer(Command::EndStalledSenders(timeouts));
    }
    Ok(())
}

/// Whether a service stop may release the lock before the shutdown checkpoint. Patroni's lease expires at this time.
/// The server then finishes its stop, so the client still gets everything, but the former primary needs a rewind.
pub(super) fn may_release_early(cycle: &mut Cycle<'_>) -> Result<bool, EarlyExit> {
    let server = &cycle.view.server;
    let (Some(ended), Some((_, signalled_at))) = (server.writes_ended(), server.last_stop) else { return Ok(false) };
    let waited = cycle.view.now.since(signalled_at);
    // The control file changes when the shutdown checkpoint begins.
    let is_before_checkpoint = server.facts.control.as_ref().is_some_and(|it| it.state == ControlState::InProduction);
    if waited < cycle.view.global.ttl || !is_before_checkpoint {
        return Ok(false);
    }
    let members = slots_of_members(cycle);
    let is_member = |it: &ReplicationClient| {
        !it.is_logical && (members.contains(&it.slot) || members.contains(&slot_name(&it.application_name)))
    };
    let Some(client) = ended.awaited.iter().find(|client| !is_member(client)) else { return Ok(false) };
    let Some(successor) = successor_with_all_wal(cycle)? else { return Ok(false) };
    cycle.warn(format!(
        "Replication client {:?} (slot {:?}) has delayed the shutdown for {} s, and {successor} has all WAL: releasing \
         the leader lock. This member will need pg_rewind or a reinit",
        client.application_name,
        client.slot,
        waited.as_secs()
    ));
    Ok(true)
}

/// A sender can outlast the key of its member. Other clients, such as pg_receivewal, may get their WAL nowhere else.
fn slots_of_members(cycle: &Cycle<'_>) -> Vec<String> {
    let expired = cycle.memory.expired_members.iter().map(|(member, _)| member);
    let members = cycle.cluster.members.iter().chain(expired).map(|member| slot_name(member.name.as_str()));
    members.chain(cycle.cluster.status.retain_slots.iter().flatten().cloned()).collect()
}

/// A sender with a full socket prevents the shutdown checkpoint, so the end of WAL is read from the disk. After that
/// checkpoint, such a successor gets the lock instead, except in a restart.
fn successor_with_all_wal(cycle: &mut Cycle<'_>) -> Result<Option<String>, EarlyExit> {
    let Some(control) = &cycle.view.server.facts.control else { return Ok(None) };
    // Until the first checkpoint after a promotion, the control file names the wrong segments.
    let is_current = control.timeline >= cycle.facts.cluster_timeline;
    let stop = cycle.view.server.job.as_ref().filter(|job| job.job.kind() == JobKind::Stop);
    let is_shut_down = stop.is_some_and(|job| matches!(job.phase, JobPhase::ShutDown { .. }));
    if !is_current || !cycle.view.server.no_clients || is_shut_down {
        return Ok(None);
    }
    let successors = candidates::survey(cycle, Some(control.checkpoint_lsn))?.successors;
    let Some(successor) = successors.into_iter().next() else { return Ok(None) };
    let beyond = call::own_wal_reaches(control.timeline, Lsn(successor.position.0.saturating_add(1)));
    Ok((cycle.ask(beyond)? == Ok(false)).then_some(successor.name))
}
