//! The rules for the `membership` key: what a member or a witness does next. Each task can be repeated. The cycle carries
//! them out in `rules::operation::members`.

mod assignment;
mod removal;
mod rotation;
#[cfg(test)]
mod tests;

use crate::cluster::membership::{Certificate, Enrolled, Membership, Ports};
use crate::cluster::operation::{OperationKind, OperationState, abridged};
use crate::cluster::{Cluster, Member, Operation};
use crate::config::DynamicConfig;
use crate::reports::host::{HostReport, HostWork, Order};
use crate::types::Wall;
use std::time::Duration;

pub(super) use assignment::plan as plan_assignment;
pub(super) use removal::plan as plan_removal;
pub(super) use rotation::plan as plan_rotation;

/// A certificate is renewed this long before it expires.
const RENEW_BEFORE: jiff::SignedDuration = jiff::SignedDuration::from_hours(120 * 24);

/// What a member knows about itself.
#[derive(Clone, Debug, Default)]
pub struct Me {
    pub host: HostReport,
    pub leads: bool,
    /// Its settings let it be a synchronous standby at any time.
    pub may_confirm: bool,
    /// Its server leads or streams.
    pub has_data: bool,
    /// For how long it has seen the operation at the current step.
    pub waited: Duration,
    pub now: Wall,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Task {
    /// Do this work, and write the key if that is its result.
    Run(HostWork),
    /// Do this work, and then the other task.
    After(HostWork, Box<Task>),
    Write(Box<Membership>),
    Record(Box<Operation>),
    /// Hand the leader role to any other member.
    Switchover,
}

/// The running operation, if it belongs to these rules and is not suspended by maintenance mode.
#[must_use]
pub fn operation(cluster: &Cluster) -> Option<&Operation> {
    let is_ours = |operation: &&Operation| {
        matches!(operation.kind, OperationKind::Rotate(_) | OperationKind::Remove(_) | OperationKind::Set(_))
    };
    let running = cluster.running_operation().filter(is_ours)?;
    (!global(cluster).pause).then_some(running)
}

fn global(cluster: &Cluster) -> DynamicConfig {
    cluster.global().0
}

/// The next task, if any.
#[must_use]
pub fn next_task(cluster: &Cluster, me: &Me) -> Option<Task> {
    let Some(membership) = cluster.enrolled() else { return me.leads.then_some(Task::Run(HostWork::Restore)) };
    if membership.id != me.host.cluster_id {
        return None;
    }
    // A restored DCS would bring back revoked keys and old secrets.
    if membership.version < me.host.saved && !membership.revoked.contains_key(&me.host.key) {
        return Some(Task::Run(HostWork::Restore));
    }
    if let Some(end) = removal::end_outdated(cluster, membership) {
        return Some(end);
    }
    let Some(own) = membership.members.get(&me.host.name) else { return removal::leave(cluster, membership, me) };
    if removal::must_stop(cluster, me) {
        return Some(removal::erase_and_leave(membership, own, me));
    }
    // Before `Apply`, which may be what has failed.
    if let Some(undo) = assignment::undo(cluster, membership, me) {
        return Some(undo);
    }
    let step = operation(cluster).and_then(|operation| match &operation.kind {
        OperationKind::Rotate(rotate) => Some((operation, rotation::step(membership, operation, rotate, me))),
        OperationKind::Remove(removal) => Some((operation, removal::step(cluster, membership, operation, removal, me))),
        OperationKind::Set(wanted) => Some((operation, assignment::step(cluster, membership, operation, wanted, me))),
        _ => None,
    });
    // This comes first, because the tasks below may be the ones that keep failing.
    if let Some((operation, step)) = &step
        && me.waited >= step_timeout(cluster)
    {
        let reason = step.as_ref().err().map_or("the step keeps failing; see the log of the leader", String::as_str);
        let seconds = step_timeout(cluster).as_secs();
        let advice = match &operation.kind {
            OperationKind::Set(wanted) if wanted.former_parameters.is_some() => {
                "The member gets its former parameters back. Remove the cause, and run the command again"
            }
            _ => "Run the command again to continue",
        };
        let error = abridged(&format!("{reason} (timeout: {seconds} s). {advice}"));
        let failed = Operation { state: OperationState::Failed, error: Some(error), ..(*operation).clone() };
        return Some(Task::Record(Box::new(failed)));
    }
    let rotation = membership.rotation.as_ref().map(|rotation| &rotation.id);
    if me.host.applied != membership.version || me.host.rotation.as_ref() != rotation {
        return Some(Task::Run(HostWork::Apply));
    }
    if let Some(next) = published(cluster, membership, own, me) {
        return Some(Task::Write(Box::new(next)));
    }
    let orders = orders(membership, me.now);
    if orders.is_empty() || !me.leads { step?.1.ok() } else { Some(Task::Run(HostWork::Issue(orders))) }
}

/// Longer than a failover followed by the expiry of the failsafe entries.
fn step_timeout(cluster: &Cluster) -> Duration {
    global(cluster).regular_ttl() * 4 + Duration::from_secs(60)
}

/// The key with this member's entry brought up to date, if that changes it.
fn published(cluster: &Cluster, membership: &Membership, own: &Enrolled, me: &Me) -> Option<Membership> {
    if let Some(address) = me.host.address.clone().filter(|address| *address != own.address) {
        let mut next = membership.next_version();
        next.members.insert(me.host.name.clone(), Enrolled { address, ..own.clone() });
        return Some(next);
    }
    let certificate = me.host.own_certificate.as_ref().filter(|certificate| **certificate != own.certificate);
    let ports = me.host.ports.map_or(own.ports, |ports| Ports { raft: own.ports.raft, ..ports });
    let first_data = cluster.system_id().filter(|_| me.has_data && !own.has_had_data()).map(|id| id.to_string());
    // A new server must not turn strict mode on for a primary without a standby, which would wait for its whole copy.
    let streams = |it: &Member| it.data.replication_state.as_deref() == Some("streaming");
    let has_standby =
        cluster.members.iter().any(|it| streams(it) && cluster.confirming_servers().contains(&it.name.as_str()));
    let in_copy = (has_standby || cluster.is_strict_by_default()).then(String::new);
    let confirms = first_data.or_else(|| own.confirms.clone()).or(in_copy).filter(|_| me.may_confirm);
    let wanted = (me.host.applied, &me.host.next_key, ports, &confirms);
    if (own.applied, &own.next_key, own.ports, &own.confirms) == wanted && certificate.is_none() {
        return None;
    }
    let mut next = if certificate.is_some() { membership.next_version() } else { membership.clone() };
    let (certificate, next_key) = (certificate.unwrap_or(&own.certificate).clone(), me.host.next_key.clone());
    let entry = Enrolled { applied: me.host.applied, next_key, ports, certificate, confirms, ..own.clone() };
    next.members.insert(me.host.name.clone(), entry);
    Some(next)
}

/// The certificates that are missing, expire soon, or have other names than the cluster.
#[must_use]
pub fn orders(membership: &Membership, now: Wall) -> Vec<Order> {
    let mut orders = Vec::new();
    if membership.authority.is_none() {
        return orders;
    }
    for (name, member) in &membership.members {
        let names = membership.names_for(member);
        let is_due = |it: &Certificate| it.names != names || it.expires_at.duration_since(now) < RENEW_BEFORE;
        if is_due(&member.certificate) {
            orders.push(Order { member: name.clone(), is_next: false });
        }
        if member.next_key.is_some() && member.next_certificate.as_ref().is_none_or(is_due) {
            orders.push(Order { member: name.clone(), is_next: true });
        }
    }
    orders
}

/// The running servers that have not applied the current version.
#[must_use]
pub fn lagging<'m>(cluster: &Cluster, membership: &'m Membership) -> Vec<&'m str> {
    let lags =
        |(name, member): &(&String, &Enrolled)| member.applied != membership.version && cluster.member(name).is_some();
    membership.servers().filter(lags).map(|(name, _)| name.as_str()).collect()
}

/// A task, or what the operation is waiting for.
type Step = Result<Task, String>;

const NO_LEADER: &str = "the cluster has no leader, or the leader cannot complete the step; see its log";
