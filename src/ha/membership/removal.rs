//! The removal of a member. Its vote goes before its agent stops, so that the store keeps its majority. Its certificate
//! is revoked after that, so that it can still read that it has to stop.

use super::{Me, NO_LEADER, Step, Task, global, lagging};
use crate::cluster::membership::{Enrolled, Membership};
use crate::cluster::operation::{OperationKind, OperationState, Removal, RemovalStep};
use crate::cluster::{Cluster, Member, Operation, PgState, slot_name};
use crate::config::DynamicConfig;
use crate::config::settings::SynchronousMode;
use crate::ha::refusal::MembershipRefusal;
use crate::reports::host::HostWork;
use std::time::Duration;

/// The first state, or the reason for a refusal.
pub(in crate::ha) fn plan(
    cluster: &Cluster,
    global: &DynamicConfig,
    membership: &Membership,
    name: &str,
) -> Result<Removal, MembershipRefusal> {
    let Some(member) = membership.members.get(name) else {
        // An unfinished removal continues, although the entry is gone.
        return match cluster.operation.as_ref().map(|last| (last.state, &last.kind)) {
            Some((OperationState::Failed, OperationKind::Remove(last))) if last.member == name => Ok(last.clone()),
            _ => Err(MembershipRefusal::NotMember(name.to_owned())),
        };
    };
    let leads = cluster.leader_name().is_some_and(|leader| *leader == name);
    if leads && others(cluster, membership, name).all(|other| other.data.tags.nofailover()) {
        return Err(MembershipRefusal::NoSuccessor(name.to_owned()));
    }
    if !member.is_reporting() && would_block_commits(cluster, global, membership, name) {
        return Err(MembershipRefusal::NeededForCommits(name.to_owned()));
    }
    let step = if leads { RemovalStep::Switchover } else { RemovalStep::Vote };
    Ok(Removal {
        member: name.to_owned(),
        raft_address: member.raft_address(),
        key: Some(member.certificate.key.clone()),
        step,
    })
}

/// The running servers besides this one, without the reporting ones.
fn others<'c>(cluster: &'c Cluster, membership: &'c Membership, name: &'c str) -> impl Iterator<Item = &'c Member> {
    let others = membership.regular_servers().filter(move |(other, _)| *other != name);
    others.filter_map(|(other, _)| cluster.member(other)).filter(|other| other.is_running())
}

/// Whether strict mode would block commits if this member stopped confirming them for good.
pub(super) fn would_block_commits(
    cluster: &Cluster,
    global: &DynamicConfig,
    membership: &Membership,
    name: &str,
) -> bool {
    let running = others(cluster, membership, name).count();
    let is_strict = global.synchronous_mode_strict && global.synchronous_mode != SynchronousMode::Off;
    let would_block = match global.strict_is_unset {
        // The default ends with this member, unless enough servers remain. One standby satisfies it.
        true => running <= 1 && cluster.is_strict_without(name),
        false => running <= global.synchronous_node_count as usize,
    };
    is_strict && cluster.member(name).is_some() && would_block
}

/// The step while the member `name` is the leader and must not remain so.
pub(super) fn hand_over(cluster: &Cluster, name: &str, me: &Me) -> Step {
    let is_requested = cluster.failover.as_ref().is_some_and(|key| !key.is_empty());
    match me.leads && !is_requested {
        true => Ok(Task::Switchover),
        false => Err(format!("no other member has taken over from {name}; see patronictl explain")),
    }
}

/// Ends a removal that a restored DCS has brought back, if its name has another key by now.
pub(super) fn end_outdated(cluster: &Cluster, membership: &Membership) -> Option<Task> {
    let operation = super::operation(cluster)?;
    let removal = operation.removal()?;
    if membership.members.get(&removal.member)?.certificate.key == *removal.key.as_ref()? {
        return None;
    }
    let error = Some(format!("{} has joined again since; the DCS was probably restored", removal.member));
    Some(Task::Record(Box::new(Operation { state: OperationState::Aborted, error, ..operation.clone() })))
}

pub(super) fn must_stop(cluster: &Cluster, me: &Me) -> bool {
    let is_mine = |removal: &Removal| removal.member == me.host.name && removal.step >= RemovalStep::Stop;
    !me.leads && super::operation(cluster).and_then(Operation::removal).is_some_and(is_mine)
}

/// A server first erases the cluster's secrets and records that, so that the operator need not rotate them.
pub(super) fn erase_and_leave(membership: &Membership, own: &Enrolled, me: &Me) -> Task {
    if own.has_erased || own.is_witness() {
        return Task::Run(HostWork::Leave);
    }
    let mut next = membership.clone();
    next.members.insert(me.host.name.clone(), Enrolled { has_erased: true, ..own.clone() });
    Task::After(HostWork::Erase, Box::new(Task::Write(Box::new(next))))
}

/// For a member without an entry. Only a revocation proves a removal: the key may have been restored from a backup that
/// is older than this member.
pub(super) fn leave(cluster: &Cluster, membership: &Membership, me: &Me) -> Option<Task> {
    let is_removed = membership.revoked.contains_key(&me.host.key) || must_stop(cluster, me);
    is_removed.then_some(Task::Run(HostWork::Leave))
}

pub(super) fn step(
    cluster: &Cluster,
    membership: &Membership,
    operation: &Operation,
    removal: &Removal,
    me: &Me,
) -> Step {
    let name = removal.member.as_str();
    if cluster.leader_name().is_some_and(|leader| *leader == name) {
        return hand_over(cluster, name, me);
    }
    if !me.leads {
        return Err(NO_LEADER.to_owned());
    }
    let at = |step| Operation { kind: OperationKind::Remove(Removal { step, ..removal.clone() }), ..operation.clone() };
    let without_vote = |next: Operation| match &removal.raft_address {
        Some(address) => Task::After(HostWork::RemoveVote(address.clone()), Box::new(Task::Record(Box::new(next)))),
        None => Task::Record(Box::new(next)),
    };
    let entry = membership.members.get(name);
    match removal.step {
        RemovalStep::Switchover => Ok(Task::Record(Box::new(at(RemovalStep::Vote)))),
        RemovalStep::Vote => Ok(without_vote(at(RemovalStep::Stop))),
        RemovalStep::Stop => {
            let limit = match cluster.member(name) {
                Some(member) if member.data.state != Some(PgState::Stopped) => global(cluster).regular_ttl() * 2,
                // A witness has no member key that shows whether it has stopped.
                _ if entry.is_some_and(|entry| entry.is_witness()) => global(cluster).regular_ttl(),
                _ => Duration::ZERO,
            };
            let next = Task::Record(Box::new(at(RemovalStep::Revoke)));
            if me.waited >= limit { Ok(next) } else { Err(format!("{name} has not stopped")) }
        }
        RemovalStep::Revoke => {
            let Some(entry) = entry else { return Ok(Task::Record(Box::new(at(RemovalStep::CleanUp)))) };
            let mut next = membership.next_version();
            next.expel(name, entry, me.now);
            Ok(Task::Write(Box::new(next)))
        }
        // The vote is removed again, because a node that restarted before the revocation has rejoined.
        RemovalStep::CleanUp => match remainder(cluster, membership, name) {
            Some(reason) => Err(reason),
            None => Ok(without_vote(Operation { state: OperationState::Done, ..operation.clone() })),
        },
    }
}

/// What still refers to the removed member. The HA rules clear these keys once its member key has expired.
fn remainder(cluster: &Cluster, membership: &Membership, name: &str) -> Option<String> {
    let global = global(cluster);
    let lagging = lagging(cluster, membership);
    let has_slot = cluster.status.retain_slots.iter().flatten().any(|slot| *slot == slot_name(name));
    let is_synchronous = global.synchronous_mode != SynchronousMode::Off && cluster.sync.matches(name, true);
    let is_failsafe = global.failsafe_mode && cluster.failsafe.as_ref().is_some_and(|map| map.contains_key(name));
    let reason = match () {
        () if !lagging.is_empty() => format!("{} did not apply the revocation; see the log there", lagging.join(", ")),
        () if cluster.member(name).is_some() => format!("the agent of {name} is still running; stop it"),
        () if is_synchronous => format!("the sync key still names {name}; see patronictl explain"),
        () if is_failsafe => format!("the failsafe key still names {name}"),
        () if has_slot => format!("the slot of {name} is still retained"),
        () => return None,
    };
    Some(reason)
}
