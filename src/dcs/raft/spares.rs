//! Spare voters: nodes whose hosts may be off without notice, such as those of reporting members.
//!
//! A further voter raises the majority, so its absence would use up a failure that the store could otherwise survive.
//! A spare therefore votes only as the third voter, which lets two other nodes survive the loss of one. Otherwise it is
//! a learner: it has the whole log and serves its clients, but does not count. The Raft leader moves the votes.

use super::core::Core;
use super::protocol::NodeId;
use openraft::Instant as _;
use openraft::async_runtime::WatchReceiver as _;
use std::collections::BTreeSet;
use std::convert::Infallible;
use std::time::Duration;
use tokio::time::{sleep, timeout};

const CHANGE_TIMEOUT: Duration = Duration::from_secs(10);

type Nodes = BTreeSet<NodeId>;

/// The voters that the store should have, if they differ from the present ones and would have a working majority.
fn next_voters(voters: &Nodes, spares: &Nodes, responding: &Nodes) -> Option<Nodes> {
    let mut next = voters - spares;
    if next.len() == 2 {
        let possible = spares.iter().filter(|spare| voters.contains(spare) || responding.contains(spare));
        next.extend(possible.max_by_key(|spare| (responding.contains(spare), voters.contains(spare))));
    }
    let has_majority = next.intersection(responding).count() * 2 > next.len();
    (next != *voters && has_majority).then_some(next)
}

pub(super) async fn spare_votes(core: &Core) -> Infallible {
    let mut configured = core.options.spares.clone();
    loop {
        if configured.wait_for(|spares| !spares.is_empty()).await.is_err() {
            std::future::pending::<()>().await;
        }
        core.until_leader().await;
        if timeout(CHANGE_TIMEOUT, move_votes(core)).await.is_err() {
            tracing::debug!("The change of the spare voters timed out");
        }
        sleep(core.options.heartbeat).await;
    }
}

async fn move_votes(core: &Core) {
    let _turn = core.membership_turn.lock().await;
    let membership = core.membership();
    let spares = membership.nodes().filter(|(_, node)| core.is_spare(&node.addr)).map(|(id, _)| *id).collect();
    let responding = responding(core);
    let Some(next) = next_voters(&membership.voter_ids().collect(), &spares, &responding) else { return };
    let result = match next.intersection(&responding).next().filter(|_| !next.contains(&core.node)) {
        // The successor takes this node's vote.
        Some(successor) => core.raft.trigger().transfer_leader(*successor).await.map_err(|error| error.to_string()),
        None => {
            let addresses = next.iter().filter_map(|id| Some(membership.get_node(id)?.addr.as_str()));
            let list = addresses.collect::<Vec<_>>().join(", ");
            let changed = core.raft.change_membership(next, true).await.map_err(|error| error.to_string());
            changed.map(|_| tracing::info!("The voters of the store are now {list}"))
        }
    };
    if let Err(error) = result {
        tracing::debug!("The spare voters were not changed yet: {error}");
    }
}

/// This leader, and the nodes that have acknowledged a recent heartbeat and have nearly all of the log.
fn responding(core: &Core) -> Nodes {
    let metrics = core.raft.metrics().borrow_watched().clone();
    let acknowledged = metrics.heartbeat.iter().flatten();
    let recent = acknowledged.filter(|(_, at)| at.is_some_and(|at| at.elapsed() <= core.touch.lasts()));
    recent.map(|(id, _)| *id).filter(|id| super::membership::has_caught_up(&metrics, *id)).chain([core.node]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_spare_is_only_the_third_voter_and_no_change_costs_the_majority() {
        let nodes = |digits: &str| digits.bytes().map(u64::from).collect::<Nodes>();
        // 8 and 9 are the spares.
        for (voters, responding, expected) in [
            ("123", "1238", None),
            ("1238", "1238", Some("123")),
            ("1238", "12", Some("123")),
            ("1238", "18", None),
            ("12", "128", Some("128")),
            ("12", "12", None),
            ("128", "1289", None),
            ("128", "12", None),
            ("128", "129", Some("129")),
            ("18", "18", Some("1")),
            ("8", "8", None),
        ] {
            let next = next_voters(&nodes(voters), &nodes("89"), &nodes(responding));
            assert_eq!(next, expected.map(nodes), "{voters} with {responding}");
        }
    }
}
