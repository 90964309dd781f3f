//! The rules for the `membership` key: what a member or a witness does next. They run outside the HA cycle, because a
//! witness has none. Each task can be repeated.

mod removal;
mod rotation;
#[cfg(test)]
mod tests;

use crate::cluster::membership::{Certificate, Enrolled, Membership, Ports, Rotated};
use crate::cluster::operation::{OperationKind, OperationState, abridged};
use crate::cluster::{Cluster, Operation};
use crate::config::Global;
use crate::types::Wall;
use std::time::Duration;

pub(super) use removal::plan as plan_removal;
pub(super) use rotation::plan as plan_rotation;

/// A certificate is renewed this long before it expires.
const RENEW_BEFORE: jiff::SignedDuration = jiff::SignedDuration::from_hours(120 * 24);

/// What a member knows about itself.
#[derive(Clone, Debug, Default)]
pub struct Me {
    pub name: String,
    /// [`Membership::id`] of its cluster.
    pub cluster_id: String,
    /// The digest of its public key.
    pub key: String,
    /// The version that is in effect here.
    pub applied: u64,
    pub leads: bool,
    /// The public key that it has created for the current rotation.
    pub next_key: Option<String>,
    /// The operator's certificate as it is on disk.
    pub own_certificate: Option<Certificate>,
    /// The ports in its configuration; `None` on a witness.
    pub ports: Option<Ports>,
    /// For how long it has seen the operation at the current step.
    pub waited: Duration,
    pub now: Wall,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Task {
    /// Write the key from the local copy, because the DCS has none or an invalid one.
    Restore,
    /// Write the local files for the current version, and reload.
    Apply,
    /// This member was removed: stop the agent permanently.
    Leave,
    Write(Box<Membership>),
    Record(Box<Operation>),
    /// Issue these certificates and write the next version.
    Issue(Vec<Order>),
    /// Create the new secrets and write the first phase.
    BeginRotation(Rotated),
    /// Give the superuser the new password, then write this.
    SetPassword(Box<Membership>),
    /// Hand the leader role to any other member.
    Switchover,
    /// Remove this node from the embedded store if the others are a working majority, then write the record.
    RemoveVote(String, Box<Operation>),
}

/// A certificate to issue.
#[derive(Clone, Debug, PartialEq)]
pub struct Order {
    pub member: String,
    /// It is for the member's new key.
    pub is_next: bool,
}

/// The running operation, if it belongs to these rules and is not suspended by maintenance mode.
#[must_use]
pub fn operation(cluster: &Cluster) -> Option<&Operation> {
    let is_ours =
        |operation: &&Operation| matches!(operation.kind, OperationKind::Rotate(_) | OperationKind::Remove(_));
    cluster.running_operation().filter(is_ours).filter(|_| !global(cluster).pause)
}

fn global(cluster: &Cluster) -> Global {
    cluster.config.as_ref().map(|config| Global::of_dynamic(&config.data).0).unwrap_or_default()
}

/// The next task, if any.
#[must_use]
pub fn next_task(cluster: &Cluster, me: &Me) -> Option<Task> {
    let Some(membership) = cluster.enrolled() else { return me.leads.then_some(Task::Restore) };
    if membership.id != me.cluster_id {
        return None;
    }
    let Some(own) = membership.members.get(&me.name) else { return removal::leave(cluster, membership, me) };
    if removal::is_told_to_stop(cluster, me) {
        return Some(Task::Leave);
    }
    let step = operation(cluster).and_then(|operation| match &operation.kind {
        OperationKind::Rotate(rotate) => Some((operation, rotation::step(membership, operation, rotate, me))),
        OperationKind::Remove(removal) => Some((operation, removal::step(cluster, membership, operation, removal, me))),
        _ => None,
    });
    // This comes first, because the tasks below may be the ones that keep failing.
    if let Some((operation, step)) = &step
        && me.waited >= step_timeout(cluster)
    {
        let reason = step.as_ref().err().map_or("the step keeps failing; see the log of the leader", String::as_str);
        let seconds = step_timeout(cluster).as_secs();
        let error = abridged(&format!("{reason} (timeout: {seconds} s). Run the command again to continue"));
        let failed = Operation { state: OperationState::Failed, error: Some(error), ..(*operation).clone() };
        return Some(Task::Record(Box::new(failed)));
    }
    if me.applied != membership.version {
        return Some(Task::Apply);
    }
    if let Some(next) = published(membership, own, me) {
        return Some(Task::Write(Box::new(next)));
    }
    let orders = if me.leads { orders(membership, me.now) } else { Vec::new() };
    if orders.is_empty() { step?.1.ok() } else { Some(Task::Issue(orders)) }
}

/// Longer than a failover followed by the expiry of the failsafe entries.
fn step_timeout(cluster: &Cluster) -> Duration {
    global(cluster).usual_ttl() * 4 + Duration::from_secs(60)
}

/// The key with this member's entry brought up to date, if that changes it.
fn published(membership: &Membership, own: &Enrolled, me: &Me) -> Option<Membership> {
    let certificate = me.own_certificate.as_ref().filter(|certificate| **certificate != own.certificate);
    let ports = me.ports.map_or(own.ports, |ports| Ports { raft: own.ports.raft, ..ports });
    if (own.applied, &own.next_key, own.ports) == (me.applied, &me.next_key, ports) && certificate.is_none() {
        return None;
    }
    let mut next = if certificate.is_some() { membership.next_version() } else { membership.clone() };
    let certificate = certificate.unwrap_or(&own.certificate).clone();
    let entry = Enrolled { applied: me.applied, next_key: me.next_key.clone(), ports, certificate, ..own.clone() };
    next.members.insert(me.name.clone(), entry);
    Some(next)
}

/// The certificates that are missing, expire soon, or have other names than the cluster.
#[must_use]
pub fn orders(membership: &Membership, now: Wall) -> Vec<Order> {
    let mut orders = Vec::new();
    for (name, member) in membership.members.iter().filter(|_| membership.authority.is_some()) {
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
