//! A change of a member's role, delay or parameters. The leader writes it into the member's entry, from which each host
//! derives its settings. The Raft leader then moves the vote by itself.

use super::removal::{hand_over, would_block_commits};
use super::{Me, NO_LEADER, Step, Task, global, lagging};
use crate::cluster::membership::{Enrolled, Membership};
use crate::cluster::operation::{Assignment, OperationKind, OperationState};
use crate::cluster::purpose::{MemberRole, Purpose, PurposeChange};
use crate::cluster::{Cluster, Operation};
use crate::config::DynamicConfig;
use crate::config::settings::SynchronousMode;
use crate::ha::refusal::MembershipRefusal;

/// The record, or the reason for a refusal.
pub(in crate::ha) fn plan(
    cluster: &Cluster,
    global: &DynamicConfig,
    membership: &Membership,
    name: &str,
    change: &PurposeChange,
) -> Result<Assignment, MembershipRefusal> {
    let entry = membership.members.get(name).ok_or_else(|| MembershipRefusal::NotMember(name.to_owned()))?;
    if entry.is_witness() {
        return Err(MembershipRefusal::Witness(name.to_owned()));
    }
    let purpose = entry.purpose.changed(change).map_err(MembershipRefusal::Purpose)?;
    if purpose.role == MemberRole::Reporting && !entry.is_reporting() {
        let others = membership.regular_servers().filter(|(other, _)| *other != name);
        let running = others.filter_map(|(other, _)| cluster.member(other)).filter(|other| other.is_running());
        let may_lead = running.filter(|other| !other.data.tags.nofailover()).count();
        let leads = cluster.leader_name().is_some_and(|leader| *leader == name);
        let is_no_loss = !leads && cluster.member(name).is_some_and(|member| member.data.tags.nofailover());
        // The leader and its successor.
        if may_lead < 2 && !is_no_loss {
            return Err(MembershipRefusal::LastSuccessor(name.to_owned()));
        }
        if would_block_commits(cluster, global, membership, name) {
            return Err(MembershipRefusal::NeededForCommits(name.to_owned()));
        }
    }
    let former_parameters = Some(entry.purpose.parameters.clone()).filter(|former| *former != purpose.parameters);
    Ok(Assignment { member: name.to_owned(), purpose, former_parameters })
}

/// Takes back the parameters of a change that has failed or was aborted, since the server may be unable to start with
/// them. The role and the delay stay: votes, elections and replay may rely on them already.
pub(super) fn undo(cluster: &Cluster, membership: &Membership, me: &Me) -> Option<Task> {
    let is_given_up = |it: &&Operation| matches!(it.state, OperationState::Failed | OperationState::Aborted);
    let OperationKind::Set(wanted) = &cluster.operation.as_deref().filter(is_given_up)?.kind else { return None };
    let former = wanted.former_parameters.as_ref().filter(|_| me.leads)?;
    let entry =
        membership.members.get(&wanted.member).filter(|it| it.purpose.parameters == wanted.purpose.parameters)?;
    let purpose = Purpose { parameters: former.clone(), ..entry.purpose.clone() };
    let mut next = membership.next_version();
    next.members.insert(wanted.member.clone(), Enrolled { purpose, ..entry.clone() });
    Some(Task::Write(Box::new(next)))
}

pub(super) fn step(
    cluster: &Cluster,
    membership: &Membership,
    operation: &Operation,
    Assignment { member: name, purpose, .. }: &Assignment,
    me: &Me,
) -> Step {
    let is_reporting = purpose.role == MemberRole::Reporting;
    if is_reporting && cluster.leader_name().is_some_and(|leader| leader == name.as_str()) {
        return hand_over(cluster, name, me);
    }
    if !me.leads {
        return Err(NO_LEADER.to_owned());
    }
    let entry = membership.members.get(name).ok_or_else(|| format!("{name} is no longer a member"))?;
    if entry.purpose != *purpose {
        let mut next = membership.next_version();
        next.members.insert(name.clone(), Enrolled { purpose: purpose.clone(), ..entry.clone() });
        return Ok(Task::Write(Box::new(next)));
    }
    let lagging = lagging(cluster, membership);
    if !lagging.is_empty() {
        return Err(format!("{} did not apply the change; see the log there", lagging.join(", ")));
    }
    let is_synchronous = global(cluster).synchronous_mode != SynchronousMode::Off && cluster.sync.matches(name, true);
    if is_reporting && is_synchronous && cluster.member(name).is_some() {
        return Err(format!("commits still wait for {name}; see patronictl explain"));
    }
    Ok(Task::Record(Box::new(Operation { state: OperationState::Done, ..operation.clone() })))
}
