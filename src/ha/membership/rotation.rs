//! A rotation of passwords or certificates. The leader begins a phase when every member has applied the previous one,
//! so any two members accept each other at any time.

use super::{Me, NO_LEADER, Step, Task};
use crate::cluster::membership::{Enrolled, Membership, Phase, Rotated, Rotation};
use crate::cluster::operation::{OperationKind, OperationState, Rotate};
use crate::cluster::{Cluster, Operation};
use crate::config::DynamicConfig;
use crate::ha::refusal::MembershipRefusal;
use crate::reports::host::HostWork;
use crate::types::Wall;

/// The first state, or the reason for a refusal.
pub(in crate::ha) fn plan(
    cluster: &Cluster,
    global: &DynamicConfig,
    membership: &Membership,
    what: Rotated,
) -> Result<Rotate, MembershipRefusal> {
    if what != Rotated::Passwords && membership.authority.is_none() {
        return Err(MembershipRefusal::OwnCertificates);
    }
    if what == Rotated::Passwords && global.standby_cluster.is_some() {
        return Err(MembershipRefusal::StandbyCluster);
    }
    if let Some(other) = membership.rotation.as_ref().filter(|other| other.what != what) {
        return Err(MembershipRefusal::Unfinished(other.what));
    }
    if let Some((name, _)) = membership.servers().find(|(name, _)| cluster.member(name).is_none()) {
        return Err(MembershipRefusal::Absent(name.clone()));
    }
    Ok(Rotate { what, phase: membership.rotation.as_ref().map_or(Phase::Distribute, |rotation| rotation.phase) })
}

pub(super) fn step(membership: &Membership, operation: &Operation, rotate: &Rotate, me: &Me) -> Step {
    let rotation = membership.rotation.as_ref();
    let is_late = |member: &Enrolled| {
        let needs_certificate = rotation.is_some_and(|it| it.what != Rotated::Passwords && it.phase != Phase::Retire);
        let lacks_certificate = needs_certificate && member.next_certificate.is_none();
        member.applied != membership.version || lacks_certificate
    };
    let late: Vec<&str> =
        membership.members.iter().filter(|(_, m)| is_late(m)).map(|(name, _)| name.as_str()).collect();
    let waiting = || {
        let names = late.join(", ");
        Err(format!("{names} did not apply the change; see the log there, or run patronictl member remove"))
    };
    let record = |next: Operation| Ok(Task::Record(Box::new(next)));
    match rotation {
        _ if !me.leads && late.is_empty() => Err(NO_LEADER.to_owned()),
        _ if !me.leads => waiting(),
        None if membership.rotated_by.as_ref() == Some(&operation.id) => {
            record(Operation { state: OperationState::Done, ..operation.clone() })
        }
        Some(Rotation { phase, .. }) if *phase != rotate.phase => {
            let kind = OperationKind::Rotate(Rotate { phase: *phase, ..rotate.clone() });
            record(Operation { kind, ..operation.clone() })
        }
        _ if !late.is_empty() => waiting(),
        None => Ok(Task::Run(HostWork::BeginRotation(rotate.what))),
        Some(rotation) => {
            let next = Task::Write(Box::new(after_phase(membership, rotation, &operation.id, me.now)));
            let sets_password = rotation.what == Rotated::Passwords && rotation.phase == Phase::Switch;
            Ok(if sets_password { Task::After(HostWork::SetPassword, Box::new(next)) } else { next })
        }
    }
}

fn after_phase(membership: &Membership, rotation: &Rotation, operation_id: &str, now: Wall) -> Membership {
    let mut next = membership.next_version();
    match rotation.phase {
        Phase::Distribute => {
            next.members.values_mut().for_each(|member| member.sealed = None);
            next.rotation = Some(Rotation { phase: Phase::Switch, ..rotation.clone() });
        }
        Phase::Switch => {
            let replace = |member: &mut Enrolled| {
                member.next_key = None;
                member.next_certificate.take().map(|new| std::mem::replace(&mut member.certificate, new))
            };
            let old: Vec<_> = next.members.values_mut().filter_map(replace).collect();
            old.iter().for_each(|certificate| next.revoke(certificate, now));
            if rotation.authority.is_some() {
                next.authority.clone_from(&rotation.authority);
                // They contain the old authority's fingerprint.
                next.tokens.clear();
            }
            next.rotation = Some(Rotation { phase: Phase::Retire, authority: None, ..rotation.clone() });
        }
        // This changes no setting, so the version stays.
        Phase::Retire => {
            next = Membership { rotation: None, rotated_by: Some(operation_id.to_owned()), ..membership.clone() };
        }
    }
    next
}
