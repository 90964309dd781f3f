//! A new node joins its partners' store, or forms a new store with them.

use super::core::Core;
use super::protocol::{Envelope, NodeStatus, Request, Response, StoreMember};
use futures_util::future::join_all;
use openraft::BasicNode;
use openraft::async_runtime::WatchReceiver as _;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;
use tokio::time::sleep;

/// The interval between polls of the partners, and their timeout.
const ROUND: Duration = Duration::from_secs(1);
/// Joining includes the transfer of the entire state.
const JOIN_TIMEOUT: Duration = Duration::from_secs(10);

/// The response to clients while a node waits for [`super::NodeOptions::vote_after`]. They use its partners.
pub(super) const NOT_JOINED: &str = "the node has not joined the store yet";

/// Whether this is a new node that may have to wait before it joins.
pub(super) fn is_deferred(core: &Core) -> bool {
    core.options.vote_after.is_some() && !core.options.partners.is_empty() && !core.is_initialized()
}

/// Whether the store would depend on this node, although its host may never get the data.
async fn awaits_copy(core: &Core, store: &NodeStatus) -> bool {
    let Some(file) = core.options.vote_after.as_ref().filter(|_| is_deferred(core)) else { return false };
    if !matches!(tokio::fs::try_exists(file).await, Ok(false)) {
        return false;
    }
    // A voter with this node's address is replaced.
    let others = store.members.iter().filter(|member| member.voter && member.address != core.options.address);
    let responds = async |voter: &StoreMember| {
        core.status_of(&voter.address, ROUND).await.is_some_and(|status| status.node == voter.node)
    };
    needs_new_voter(&join_all(others.map(responds)).await)
}

/// Whether the voters that respond are no majority once there is one more.
fn needs_new_voter(responses: &[bool]) -> bool {
    responses.iter().filter(|responds| **responds).count() * 2 <= responses.len() + 1
}

/// Whether this node has all that it asks for by joining: its address is known, and it votes unless it is a spare.
fn has_its_place(core: &Core) -> bool {
    core.is_found() && (core.is_voter() || core.is_spare(&core.options.address))
}

/// Ensures at startup that this node belongs to a store under its current address, and asks for a vote when it is no
/// longer a spare. A node that is removed while it runs does not rejoin.
pub(super) async fn join_or_create(core: &Core) -> Infallible {
    let mut spares = core.options.spares.clone();
    loop {
        get_place(core).await;
        let lacks_vote = || core.is_found() && !has_its_place(core);
        // A leader with an outdated list can take the vote later too.
        let mut updates = core.raft.server_metrics();
        while !lacks_vote() {
            tokio::select! {
                Ok(()) = spares.changed() => {}
                Ok(()) = updates.changed() => {}
                else => std::future::pending().await,
            }
        }
    }
}

async fn get_place(core: &Core) {
    let start = core.clock.mono();
    let mut logged = String::new();
    let is_settled = || has_its_place(core) && core.touch.is_held();
    let (mut updates, mut contacts) = (core.raft.server_metrics(), core.touch.times());
    while !is_settled() {
        // A node that is already a member first gives the others time to elect a leader.
        let is_member = core.is_voter() || has_its_place(core);
        let is_early = is_member && core.clock.mono().since(start) < core.options.election.1 * 2;
        if !is_early
            && let Some(obstacle) = step(core).await
            && obstacle != logged
        {
            tracing::info!("{obstacle}");
            logged = obstacle;
        }
        // A removal right after the node has got its place must not look like a failure to join.
        let mut pause = std::pin::pin!(sleep(ROUND.min(core.options.heartbeat)));
        while !is_settled() {
            tokio::select! {
                () = &mut pause => break,
                Ok(()) = updates.changed() => {}
                Ok(()) = contacts.changed() => {}
            }
        }
    }
}

/// Polls the partners and acts on the result. Returns the obstacle to log, if any.
async fn step(core: &Core) -> Option<String> {
    if core.is_leader() && !core.is_found() {
        // The others would forward the request to this node's old address.
        return match core.respond(joining(core)).await {
            Response::Failed(failure) => Some(format!("The store does not know this node's address yet: {failure}")),
            _ => None,
        };
    }
    let configured = core.options.configured();
    let partners = configured.iter().filter(|address| **address != core.options.address);
    let responses = join_all(partners.map(async |address| (address, core.status_of(address, ROUND).await))).await;
    let stores: Vec<(&String, &NodeStatus)> =
        responses.iter().filter_map(|(address, status)| Some((*address, status.as_ref()?))).collect();
    stores.iter().for_each(|(_, status)| core.note_address(status.node, &status.address));
    if stores.iter().any(|(_, status)| status.initialized) {
        return join(core, stores.into_iter().filter(|(_, status)| status.initialized)).await;
    }
    if core.is_initialized() {
        return None;
    }
    let missing: Vec<&str> = responses.iter().filter(|(_, s)| s.is_none()).map(|(a, _)| a.as_str()).collect();
    if !missing.is_empty() {
        return Some(format!("The store is not formed yet: waiting for {}", missing.join(", ")));
    }
    if let Some((address, status)) = stores.iter().find(|(_, status)| status.configured != configured) {
        let (theirs, ours) = (status.configured.join(", "), configured.join(", "));
        return Some(format!("The store cannot be formed: {address} is configured for {theirs}, this node for {ours}"));
    }
    // All nodes have the same sorted list, so they agree that the first one forms the store.
    if configured.first() != Some(&core.options.address) {
        return None;
    }
    let others = stores.iter().map(|(address, status)| (status.node, BasicNode::new(*address)));
    let members: BTreeMap<_, _> = others.chain([(core.node, BasicNode::new(&core.options.address))]).collect();
    if members.len() < configured.len() {
        return Some(format!("The store cannot be formed: two of {} are the same node", configured.join(", ")));
    }
    match core.raft.initialize(members).await {
        Ok(()) => tracing::info!("Formed a new store of {}", configured.join(", ")),
        Err(error) => return Some(format!("The store cannot be formed: {error}")),
    }
    None
}

fn joining(core: &Core) -> Envelope {
    let (address, is_spare) = (core.options.address.clone(), core.is_spare(&core.options.address));
    Envelope::new(JOIN_TIMEOUT, Request::Join { node: core.node, address, is_spare })
}

/// Requests to join, through any node that responds.
async fn join(core: &Core, stores: impl Iterator<Item = (&String, &NodeStatus)>) -> Option<String> {
    let mut obstacle = None;
    for (address, status) in stores {
        let is_spare = core.is_spare(&core.options.address);
        let own = status.members.iter().find(|member| member.node == core.node && (member.voter || is_spare));
        if own.is_some_and(|own| own.address == core.options.address) {
            if status.leader.is_some() {
                // The leader will contact this node.
                return None;
            }
            // A partner without a leader may have an outdated membership.
            continue;
        }
        if !is_spare && awaits_copy(core, status).await {
            return Some("This host gets its vote in the store after the first copy of the data".to_owned());
        }
        let reason = match core.transport.ask(address, &joining(core)).await {
            Ok(Response::Done) => {
                tracing::info!("Joined the store through {address}");
                log_unreachable(core, &status.members).await;
                return None;
            }
            Ok(Response::Failed(failure)) => failure.to_string(),
            Ok(_) => "unexpected response".to_owned(),
            Err(error) => error.to_string(),
        };
        obstacle = Some(format!("Cannot join the store through {address} yet: {reason}"));
    }
    obstacle
}

/// Warns of unreachable voters. A node that restarts with another address has another file and so is a new node, while
/// the old one still counts as a voter. After a second such move, the majority may be lost. The old node cannot be
/// distinguished from a stopped one, not even by its file, because several nodes may share a directory. So the operator
/// has to decide.
async fn log_unreachable(core: &Core, members: &[StoreMember]) {
    for StoreMember { node, address, voter } in members {
        let is_other = *voter && *node != core.node && *address != core.options.address;
        if is_other && core.status_of(address, ROUND).await.is_none() {
            tracing::warn!(
                "The Raft voter {address} does not respond. If this node had that address before, remove it \
                 before another node is moved: patronictl raft remove {address}"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::needs_new_voter;

    #[test]
    fn a_vote_waits_for_the_copy_if_the_store_would_depend_on_it() {
        for (responding, lost, waits) in
            [(1, 0, true), (2, 0, false), (2, 1, true), (3, 0, false), (3, 1, false), (3, 2, true)]
        {
            let responses = [vec![true; responding], vec![false; lost]].concat();
            assert_eq!(needs_new_voter(&responses), waits, "{responses:?}");
        }
    }
}
