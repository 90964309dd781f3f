//! Computes the rows that `pg_dist_node` should have for a Citus group, and the steps that produce them.
//!
//! Citus imposes these constraints:
//! - The row of a primary is never removed, because shards belong to its group. A failover changes the row's address.
//! - No two rows may have the same address, not even briefly.
//! - Rows are added and removed on all primaries at once. After the address of a primary has changed, that fails until
//!   Citus has synchronized its metadata, so it is deferred to a later round.

use crate::cluster::{Cluster, Member, Role, host_and_port};
use crate::reports::{NodeAddress, NodeRow, NodeStep};
use std::collections::BTreeSet;

/// The addresses that the coordinator should have for a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupNodes {
    pub primary: NodeAddress,
    /// Running standbys that accept read-only queries.
    pub secondaries: BTreeSet<NodeAddress>,
}

impl GroupNodes {
    /// Reads the member keys. `None`: the leader has no usable address.
    #[must_use]
    pub fn of(cluster: &Cluster) -> Option<Self> {
        let leader = cluster.leader_member()?;
        let primary = address(leader)?;
        let takes_queries =
            |member: &&Member| member.name != leader.name && member.is_running() && !member.data.tags.noloadbalance();
        let secondaries = cluster.members.iter().filter(takes_queries).filter_map(address);
        Some(Self { secondaries: secondaries.filter(|other| *other != primary).collect(), primary })
    }
}

/// An open transaction on the coordinator that blocks the clients of a group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Hold {
    /// The real address of the primary, while its row has a placeholder address.
    pub suspended: Option<NodeAddress>,
    /// The primary that is about to shut down. Its member key still shows it as running for a while.
    pub leaving: Option<String>,
}

/// Whether the DCS shows a primary that the group's clients can use.
#[must_use]
pub fn has_primary(cluster: &Cluster, hold: Option<&Hold>) -> bool {
    let leaving = hold.and_then(|hold| hold.leaving.as_deref());
    cluster.leader_member().is_some_and(|leader| {
        leader.data.role == Some(Role::Primary)
            && leader.is_running()
            && leaving.is_none_or(|leaving| leader.name != *leaving)
    })
}

fn address(member: &Member) -> Option<NodeAddress> {
    let (host, port) = host_and_port(member.data.conn_url.as_deref()?);
    Some(NodeAddress { host: host?, port: port? })
}

/// The ordered steps that turn the rows of a group into `wanted`. `table` has the rows of all groups.
#[must_use]
pub fn steps(group: u32, table: &[NodeRow], hold: Option<&Hold>, wanted: &GroupNodes) -> Vec<NodeStep> {
    let rows = || table.iter().filter(|row| row.group == group);
    let can_resize = hold.is_none() && table.iter().all(|row| row.is_synced);
    let Some(primary) = rows().find(|row| row.is_primary) else {
        let add = |address: &NodeAddress, is_primary| NodeStep::Add(group, address.clone(), is_primary);
        let secondaries = wanted.secondaries.iter().map(|address| add(address, false));
        let all = std::iter::once(add(&wanted.primary, true)).chain(secondaries);
        return if can_resize { all.collect() } else { Vec::new() };
    };
    let suspended = hold.and_then(|hold| hold.suspended.as_ref());
    let former = suspended.unwrap_or(&primary.address);
    let (kept, mut free): (Vec<&NodeRow>, Vec<&NodeRow>) =
        rows().filter(|row| !row.is_primary).partition(|row| wanted.secondaries.contains(&row.address));
    let has = |address: &&NodeAddress| !kept.iter().any(|row| row.address == **address);
    let mut missing: Vec<&NodeAddress> = wanted.secondaries.iter().filter(has).collect();
    // The row of a promoted standby must be reassigned first, if necessary temporarily to the former primary.
    free.sort_by_key(|row| row.address != wanted.primary);
    let mut moves = Moves::default();
    if *former != wanted.primary || suspended.is_some() {
        moves.add(primary, &wanted.primary);
    }
    while let (Some(row), Some(address)) = (free.first(), missing.first()) {
        moves.add(row, address);
        free.remove(0);
        missing.remove(0);
    }
    if let Some(row) = free.first().filter(|row| row.address == wanted.primary) {
        moves.add(row, former);
        free.remove(0);
    }
    let changes_primary = *former != wanted.primary;
    let mut steps = moves.in_order(primary, former);
    if can_resize && !changes_primary {
        steps.extend(free.iter().map(|row| NodeStep::Remove(row.address.clone())));
        steps.extend(missing.into_iter().map(|address| NodeStep::Add(group, address.clone(), false)));
    }
    steps
}

/// The primary's real address, and the step that blocks the group's clients. `None`: the group has no primary yet, so
/// it has no clients.
#[must_use]
pub fn suspend(group: u32, table: &[NodeRow]) -> Option<(NodeAddress, NodeStep)> {
    let primary = table.iter().find(|row| row.group == group && row.is_primary)?;
    Some((primary.address.clone(), NodeStep::Update(primary.id, primary.address.suspended())))
}

/// Rows and their new addresses.
#[derive(Default)]
struct Moves<'a>(Vec<(&'a NodeRow, &'a NodeAddress)>);

impl<'a> Moves<'a> {
    fn add(&mut self, row: &'a NodeRow, to: &'a NodeAddress) {
        self.0.push((row, to));
    }

    /// Orders the updates so that an address is free before it is reused. When a primary and a standby swap addresses,
    /// the primary's row gets a placeholder address first.
    fn in_order(mut self, primary: &NodeRow, former: &NodeAddress) -> Vec<NodeStep> {
        let mut steps = Vec::new();
        let mut aside = false;
        while !self.0.is_empty() {
            let taken =
                |to: &NodeAddress| self.0.iter().any(|(row, _)| row.address == *to && !(aside && row.id == primary.id));
            let next = self.0.iter().position(|(row, to)| row.address == **to || !taken(to));
            match next {
                Some(next) => {
                    let (row, to) = self.0.remove(next);
                    steps.push(NodeStep::Update(row.id, to.clone()));
                }
                None => {
                    aside = true;
                    steps.push(NodeStep::Update(primary.id, former.suspended()));
                }
            }
        }
        steps
    }
}

#[cfg(test)]
#[path = "citus_nodes_tests.rs"]
mod tests;
