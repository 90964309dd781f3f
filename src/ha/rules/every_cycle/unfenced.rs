//! With `strict_failover`, the `timeline` key records the primaries that run without a fence.
//!
//! An election relies on the fence: a primary whose lock has expired has been stopped. Maintenance mode disarms the
//! fence, and the member key expires with the lock, so nothing would show that a primary which is cut off still runs.
//! A primary therefore writes its record while its fence is armed, and so before its lock can expire. A server that
//! is to become a primary in maintenance mode writes it before that. No other server becomes a primary while the record
//! stands.
//!
//! The member removes its record when it is fenced again, or cannot write. Other members remove it if they find its
//! server in recovery, or if another primary leads, so that a promotion would add no further one.

use crate::cluster::{Member, TimelineState, UnfencedServer};
use crate::ha::cycle::{Cycle, EarlyExit};
use crate::ha::memory::PauseFence;
use crate::ha::{Command, call, upstream};
use crate::types::lease::scaled;
use std::sync::Arc;
use std::time::Duration;

/// How soon a failed write is repeated.
const RETRY: Duration = Duration::from_secs(1);

/// At the start of each cycle, so that no rule acts on maintenance mode, or releases the lock, before the key is right.
pub fn bookkeeping(cycle: &mut Cycle<'_>) -> Result<(), EarlyExit> {
    let is_needed = cycle.facts.paused && cycle.view.global.has_strict_failover();
    if is_needed && cycle.view.writes().are_possible() {
        return maintain_own(cycle);
    }
    if is_needed {
        cycle.memory.pause.drop_fence()
    } else {
        cycle.memory.pause.keep_fence()
    }
    let me = cycle.me();
    let is_own_obsolete = !cycle.view.global.has_strict_failover() || is_fenced_or_harmless(cycle);
    if !is_own_obsolete && is_recorded(cycle) {
        cycle.wake_within(scaled(RETRY, cycle.view.global.ttl));
    }
    remove(cycle, |cycle, name| if name == me { is_own_obsolete } else { is_superseded(cycle, name) })
}

/// For a server that may accept writes in maintenance mode.
fn maintain_own(cycle: &mut Cycle<'_>) -> Result<(), EarlyExit> {
    let view = cycle.view;
    let has_lease = view.memory.leads_until().is_some();
    // The guard of an earlier agent process protects the lock until this one takes over.
    let is_relied_on = has_lease || cycle.facts.has_lock && !is_recorded(cycle);
    if cycle.memory.pause.fence() == PauseFence::Kept && !is_relied_on {
        cycle.memory.pause.drop_fence();
    }
    // A server in an unknown state is mostly a standby that does not listen yet.
    let must_record = view.writes().need_lock() || cycle.memory.pause.fence() == PauseFence::Kept;
    if view.cluster.is_ok() && must_record && !record(cycle)? {
        return Ok(());
    }
    let me = cycle.me();
    remove(cycle, |cycle, name| name != me && is_superseded(cycle, name))
}

/// Records the local server if it is, or is about to be, a primary in maintenance mode. `false`: the write has failed.
pub fn record(cycle: &mut Cycle<'_>) -> Result<bool, EarlyExit> {
    let view = cycle.view;
    let is_needed = cycle.facts.paused && view.global.has_strict_failover();
    // A record from before this pause is written again, so that a delayed removal of it fails.
    if !is_needed || cycle.memory.pause.fence() == PauseFence::Recorded && is_recorded(cycle) {
        return Ok(true);
    }
    let mut state = cycle.cluster.timeline_state.clone();
    let server = UnfencedServer { conn_url: view.me.conn_url.clone(), since: view.wall };
    state.unfenced.insert(view.me.name.clone(), server);
    let is_written = write(cycle, state)?;
    if is_written {
        cycle.memory.pause.record_unfenced();
    }
    Ok(is_written)
}

fn is_recorded(cycle: &Cycle<'_>) -> bool {
    cycle.cluster.timeline_state.unfenced.contains_key(cycle.me())
}

/// Outside maintenance mode the fence is armed, but only a lease makes it act before another member can be promoted.
fn is_fenced_or_harmless(cycle: &Cycle<'_>) -> bool {
    let view = cycle.view;
    // A watchdog is activated later in the first cycle after the pause.
    let awaits_watchdog = view.watchdog.wanted && view.memory.pause.was_paused();
    let is_fenced = cycle.facts.has_lock && cycle.facts.is_leader && !awaits_watchdog;
    is_fenced || !view.writes().are_possible()
}

/// Whether the record of another member has outlived its purpose. It would block every later failover.
fn is_superseded(cycle: &Cycle<'_>, name: &str) -> bool {
    let Some(leader) = cycle.cluster.leader_member().filter(|it| it.is_primary() && it.is_running()) else {
        return false;
    };
    if leader.name == name {
        // The agent has been replaced, for example by Python Patroni, with one that would never remove the record.
        return leader.data.records_unfenced != Some(true);
    }
    // A running agent in maintenance mode would write its record again.
    !cycle.facts.paused || cycle.cluster.member(name).is_none()
}

/// While the lock is free: removes the records of servers that run as standbys, whose agents may be down.
pub fn probe(cycle: &mut Cycle<'_>) -> Result<(), EarlyExit> {
    let view = cycle.view;
    if !view.global.has_strict_failover() || cycle.facts.is_primary {
        return Ok(());
    }
    // A standby whose promotion has begun can still become a primary.
    let promoting = cycle.cluster.lineage().reservation().map(|(_, member)| member);
    let records = cycle.cluster.timeline_state.unfenced.iter();
    let others = records.filter(|(name, _)| *name != cycle.me() && Some(name.as_str()) != promoting);
    let servers = Vec::from_iter(others.filter_map(|(name, server)| upstream::to_url(name, &server.conn_url)));
    let outcomes = cycle.ask(Vec::from_iter(servers.iter().cloned().map(call::is_writable)))?;
    let standbys = servers.iter().zip(outcomes).filter(|(_, outcome)| *outcome == Ok(false));
    let standbys = Vec::from_iter(standbys.map(|(server, _)| server.name.as_str()));
    remove(cycle, |_, name| standbys.contains(&name))
}

fn remove(cycle: &mut Cycle<'_>, is_obsolete: impl Fn(&Cycle<'_>, &str) -> bool) -> Result<(), EarlyExit> {
    if !cycle.cluster.timeline_state.unfenced.keys().any(|name| is_obsolete(cycle, name)) {
        return Ok(());
    }
    let mut state = cycle.cluster.timeline_state.clone();
    state.unfenced.retain(|name, _| !is_obsolete(cycle, name));
    write(cycle, state).map(drop)
}

fn write(cycle: &mut Cycle<'_>, state: TimelineState) -> Result<bool, EarlyExit> {
    match cycle.ask(call::write_timeline(state.clone()))? {
        Ok(revision) => {
            Arc::make_mut(&mut cycle.cluster).timeline_state = TimelineState { revision: Some(revision), ..state };
            Ok(true)
        }
        Err(failure) => {
            if failure != call::Failure::Conflict {
                cycle.warn(format!("Could not update the record of the primary in the timeline key: {failure}"));
            }
            cycle.wake_within(scaled(RETRY, cycle.view.global.ttl));
            Ok(false)
        }
    }
}

/// On the primary: publishes the addresses at which a server can be probed after its member key has expired. An address
/// is dropped when its server has left the cluster, because another cluster can reuse it.
pub fn publish_servers(cycle: &mut Cycle<'_>) {
    let (view, cluster) = (cycle.view, &cycle.cluster);
    let mut servers = cluster.timeline_state.servers.clone();
    let streams = |name: &str| view.status.iter().flat_map(|it| &it.replication).any(|it| it.application_name == name);
    servers.retain(|name, _| cycle.facts.paused || streams(name));
    let address = |member: &Member| Some((member.name.to_string(), member.data.conn_url.clone()?));
    servers.extend(cluster.members.iter().filter_map(address));
    if !view.global.has_strict_failover() || cluster.enrolled().is_some() {
        servers.clear();
    }
    let has_other_write = cycle.will(|command| matches!(command, Command::WriteTimeline(_)));
    if servers != cluster.timeline_state.servers && !has_other_write {
        let state = TimelineState { servers, ..cluster.timeline_state.clone() };
        cycle.defer(Command::WriteTimeline(Box::new(state)));
    }
}
