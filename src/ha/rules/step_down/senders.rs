//! What a stop needs to know of the other members: whose WAL sender no commit depends on. `ha::shutdown` decides when
//! such a sender is terminated.

use crate::cluster::{ControlState, Member, PeerStatus, slot_name};
use crate::ha::call;
use crate::ha::cycle::{Cycle, EarlyExit};
use crate::ha::election::Obstacle;
use crate::ha::rules::elect::candidates;
use crate::ha::shutdown::SPARE_TIMEOUT;
use crate::ha::sync::appearance;
use crate::ha::{Command, JobKind, JobPhase};
use crate::types::Mono;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const RECHECK: Duration = Duration::from_secs(1);

/// What happens to WAL that the standbys have not received when the server exits.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum UnsentWal {
    /// The lock was released for a successor that has all WAL, and sends it.
    SentLater,
    /// This includes a restart and a switchover that can be cancelled, because the service can be stopped next.
    Lost,
}

pub fn end_stalled(cycle: &mut Cycle<'_>, unsent: UnsentWal) -> Result<(), EarlyExit> {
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
    let suppliers = if unsent == UnsentWal::SentLater { None } else { suppliers_of_successor(cycle)? };
    // The successor still needs the WAL buffers, which the shutdown checkpoint flushes.
    let needed: BTreeSet<String> = suppliers.iter().flatten().flat_map(|name| slots_of(cycle, name)).collect();
    let members = slots_of_members(cycle);
    if unsent == UnsentWal::SentLater || suppliers.is_some() {
        let spare: BTreeMap<_, _> = members.difference(&needed).map(|slot| (slot.clone(), SPARE_TIMEOUT)).collect();
        if !spare.is_empty() {
            cycle.defer(Command::EndStalledSenders(spare));
        }
    }
    // The control file changes when the shutdown checkpoint begins.
    let is_before_checkpoint = server.facts.control.as_ref().is_some_and(|it| it.state == ControlState::InProduction);
    let successor_waits = cycle.memory.process_end.is_some() && is_before_checkpoint && suppliers.is_some();
    // Without the DCS the members are unknown. A successor from the failsafe map can lack a key too.
    let knows_members = cycle.view.cluster.is_ok();
    if knows_members && (successor_waits || server.shutdown_checkpoint.is_some()) {
        cycle.defer(Command::EndOtherSenders(&members | &needed));
    }
    Ok(())
}

fn known_members<'c>(cycle: &'c Cycle<'_>) -> impl Iterator<Item = &'c Member> {
    cycle.cluster.members.iter().chain(cycle.memory.expired_members.iter().map(|(member, _)| member))
}

/// A sender can outlast the key of its member. Other clients, such as pg_receivewal, may get their WAL nowhere else.
fn slots_of_members(cycle: &Cycle<'_>) -> BTreeSet<String> {
    let members = known_members(cycle).flat_map(|member| slots_of(cycle, member.name.as_str()));
    members.chain(cycle.cluster.status.retain_slots.iter().flatten().cloned()).collect()
}

/// A sender without a slot is known by its `application_name`, which PostgreSQL may have changed.
fn slots_of(cycle: &Cycle<'_>, member: &str) -> [String; 2] {
    [slot_name(member), slot_name(&appearance::shown(member, cycle.facts.version))]
}

/// The [`suppliers`] of a successor that has all WAL, if there is one.
///
/// A sender with a full socket prevents the shutdown checkpoint, so the end of WAL is read from the disk. After that
/// checkpoint, such a successor gets the lock instead, except in a restart.
fn suppliers_of_successor(cycle: &mut Cycle<'_>) -> Result<Option<BTreeSet<String>>, EarlyExit> {
    let Some(control) = &cycle.view.server.facts.control else { return Ok(None) };
    // Until the first checkpoint after a promotion, the control file names the wrong segments.
    let is_current = control.timeline >= cycle.facts.cluster_timeline;
    let stop = cycle.view.server.job.as_ref().filter(|job| job.job.kind() == JobKind::Stop);
    let is_shut_down = stop.is_some_and(|job| matches!(job.phase, JobPhase::ShutDown { .. }));
    if !is_current || !cycle.view.server.no_clients || is_shut_down {
        return Ok(None);
    }
    let survey = candidates::survey(cycle, Some(control.checkpoint_lsn))?;
    // A lost standby gives no vote, but that does not make its sender necessary.
    let lacks_only_votes = survey.responses.iter().zip(&survey.candidates).filter_map(|(peer, candidate)| {
        (matches!(candidate.obstacle(), Some(Obstacle::NoQuorum { .. })) && !peer.disk_full).then_some(peer)
    });
    // During a transaction, the WAL ends inside a record.
    let received = |peer: &PeerStatus| peer.received.unwrap_or(peer.position);
    // Among equals, the one that depends on the fewest members.
    let rank = |peer: &&PeerStatus| (received(peer), Reverse(suppliers(cycle, peer).len()));
    let Some(successor) = lacks_only_votes.chain(&survey.successors).max_by_key(rank) else {
        return Ok(None);
    };
    let lacks_commits = cycle.ask(call::may_have_commits_after(control.timeline, received(successor)))?;
    Ok((lacks_commits == Ok(false)).then(|| suppliers(cycle, successor)))
}

/// The standby, and the members through which `replicatefrom` leads its WAL.
fn suppliers(cycle: &Cycle<'_>, standby: &PeerStatus) -> BTreeSet<String> {
    let source_of = |name: &str| known_members(cycle).find(|it| it.name == name)?.data.tags.replicatefrom();
    // A standby whose source has lost its key follows the leader from its next cycle on, unless the stop has begun.
    let stop = cycle.view.server.last_stop.map_or(cycle.view.now, |(_, signalled_at)| signalled_at);
    let is_recent = |expired: &(Member, Mono)| stop.since(expired.1) < cycle.view.global.loop_wait;
    let is_followed = |name: &str| {
        cycle.cluster.member(name).is_some()
            || cycle.memory.expired_members.iter().any(|it| it.0.name == name && is_recent(it))
    };
    let mut names = BTreeSet::from([standby.name.clone()]);
    let mut source = standby.tags.replicatefrom().or_else(|| source_of(&standby.name));
    // The tags can form a cycle.
    while let Some(name) = source
        && name != cycle.me()
        && is_followed(name)
        && names.insert(name.to_owned())
    {
        source = source_of(name);
    }
    names
}
