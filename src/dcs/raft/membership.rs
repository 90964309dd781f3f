//! Membership changes, which the Raft leader performs.

use super::core::Core;
use super::protocol::{Failure, NodeId, Response};
use super::types::Types;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{ClientWriteError, RaftError};
use openraft::{BasicNode, ChangeMembers, RaftMetrics};
use std::collections::BTreeSet;
use std::convert::Infallible;
use std::time::Duration;
use tokio::sync::MutexGuard;
use tokio::time::{sleep, timeout};

/// A new node becomes a voter when it lags by at most this many entries.
const NEARLY: u64 = 10;
/// An unfinished change is retried after this time.
const SETTLED_WITHIN: Duration = Duration::from_secs(10);

type ChangeError = RaftError<Types, ClientWriteError<Types>>;

fn unclear(error: ChangeError) -> Failure {
    match error {
        RaftError::APIError(ClientWriteError::ChangeMembershipError(error)) => Failure::NotDone(error.to_string()),
        error => Failure::Unknown(error.to_string()),
    }
}

/// Whether a node has nearly all of this leader's log.
pub(super) fn has_caught_up(metrics: &RaftMetrics<Types>, node: NodeId) -> bool {
    let matched = metrics.replication.as_ref().and_then(|replication| *replication.get(&node)?);
    matched.is_some_and(|id| id.index + NEARLY >= metrics.last_log_index.unwrap_or(0))
}

impl Core {
    /// Waits for earlier changes. If one has removed this leader, its successor makes the next.
    async fn begin_change(&self) -> Result<MutexGuard<'_, ()>, Failure> {
        let turn = self.membership_turn.lock().await;
        if !self.is_voter() {
            return Err(Failure::NotDone("the Raft leader is being removed".to_owned()));
        }
        Ok(turn)
    }

    /// Adds a node, replacing any others with its address. It is safe to repeat after an interruption.
    pub async fn join(&self, node: NodeId, address: &str, is_spare: bool) -> Result<Response, Failure> {
        let _turn = self.begin_change().await?;
        let known = self.membership().nodes().find(|(id, _)| **id == node).map(|(_, known)| known.addr.clone());
        if known.as_deref() != Some(address) {
            let nodes = [(node, BasicNode::new(address))].into();
            // A node is identified by its ID, so one that moved only gets a new address.
            let change = if known.is_some() { ChangeMembers::SetNodes(nodes) } else { ChangeMembers::AddNodes(nodes) };
            self.raft.change_membership(change, true).await.map_err(unclear)?;
        }
        self.caught_up(node).await;
        let membership = self.membership();
        let others: BTreeSet<NodeId> =
            membership.nodes().filter(|(id, known)| **id != node && known.addr == address).map(|(id, _)| *id).collect();
        let voters: BTreeSet<NodeId> = membership.voter_ids().collect();
        let lacks_vote = !voters.contains(&node) && !is_spare && !self.is_spare(address);
        if lacks_vote || !voters.is_disjoint(&others) {
            let voters: BTreeSet<NodeId> = voters.difference(&others).copied().chain([node]).collect();
            self.raft.change_membership(voters, false).await.map_err(unclear)?;
            tracing::info!("{address} was added to the store");
        }
        self.forget(&others).await
    }

    /// Removes the nodes with this address. Succeeds if there are none.
    pub async fn remove(&self, address: &str) -> Result<Response, Failure> {
        let _turn = self.begin_change().await?;
        let membership = self.membership();
        let gone: BTreeSet<NodeId> =
            membership.nodes().filter(|(_, known)| known.addr == address).map(|(id, _)| *id).collect();
        let voters: BTreeSet<NodeId> = membership.voter_ids().collect();
        if !voters.is_disjoint(&gone) {
            let left: BTreeSet<NodeId> = voters.difference(&gone).copied().collect();
            if left.is_empty() {
                return Err(Failure::Refused(format!("{address} is the only node of the store")));
            }
            self.raft.change_membership(left, false).await.map_err(unclear)?;
            tracing::info!("{address} was removed from the store");
        }
        self.forget(&gone).await
    }

    /// Removes these nodes, which no longer vote, from the membership.
    async fn forget(&self, nodes: &BTreeSet<NodeId>) -> Result<Response, Failure> {
        let left: BTreeSet<NodeId> =
            self.membership().nodes().map(|(id, _)| *id).filter(|id| nodes.contains(id)).collect();
        if !left.is_empty() {
            self.raft.change_membership(ChangeMembers::RemoveNodes(left), false).await.map_err(unclear)?;
        }
        Ok(Response::Done)
    }

    /// Waits until a node has nearly caught up with the log, or this node is no longer the leader.
    async fn caught_up(&self, node: NodeId) {
        let mut metrics = self.raft.metrics();
        let done = metrics.wait_until(|metrics| metrics.replication.is_none() || has_caught_up(metrics, node));
        // An error means that openraft has stopped, which the next step reports.
        drop(done.await);
    }
}

/// As the leader, finishes a change that an earlier leader left in a joint configuration. Until then, both sets of
/// voters must agree.
pub(super) async fn membership_changes(core: &Core) -> Infallible {
    let mut updates = core.raft.server_metrics();
    let is_half = |core: &Core| core.is_leader() && core.membership().membership().get_joint_config().len() > 1;
    loop {
        drop(updates.borrow_and_update());
        if is_half(core) {
            let _turn = core.membership_turn.lock().await;
            let voters = core.membership().membership().get_joint_config().last().cloned();
            if let Some(voters) = voters.filter(|_| is_half(core)) {
                // openraft may never respond on a node that was isolated and then caught up through a snapshot.
                match timeout(SETTLED_WITHIN, core.raft.change_membership(voters, false)).await {
                    Ok(Ok(_)) => {}
                    Ok(Err(error)) => tracing::debug!("The membership change is not finished yet: {error}"),
                    Err(_) => tracing::debug!("The membership change timed out"),
                }
            }
            sleep(core.options.heartbeat).await;
        } else if updates.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}
