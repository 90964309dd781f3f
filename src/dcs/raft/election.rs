//! Starts Raft elections.
//!
//! A node becomes a candidate only after a pre-vote: a majority must report no leader and no log entries that the node
//! lacks. So a node that returns from isolation does not depose the leader, and does not keep writing votes to disk
//! while isolated. A node that cannot win does not obstruct one that can.
//!
//! When the leader is known to have exited, all nodes become candidates immediately. In openraft, a node that recently
//! heard from its leader refuses other candidates; becoming a candidate lifts that restriction. Of several candidates
//! in one term, the one with the greatest ID wins if its log is complete. Otherwise the next round decides, which
//! follows quickly.

use super::core::Core;
use super::protocol::NodeId;
use crate::sys::Alarm;
use futures_util::stream::{FuturesUnordered, StreamExt};
use openraft::async_runtime::WatchReceiver;
use std::collections::BTreeSet;
use std::convert::Infallible;
use std::time::Duration;
use tokio::time::sleep;

/// Gives the other nodes time to notice the leader's exit too.
const NOTICING: Duration = Duration::from_millis(50);
/// The number of quick rounds after the leader's exit.
const SOON: u32 = 3;

pub(super) async fn elections(core: &Core) -> Infallible {
    let mut since = core.clock.mono();
    let mut ends = core.touch.ends();
    let mut soon = 0_u32;
    let vote = || core.raft.server_metrics().borrow_watched().vote;
    let heartbeat = || core.touch.paced(core.options.heartbeat);
    let alarm = Alarm::new(core.clock.clone());
    loop {
        let share = fastrand::f64();
        let mut vote_before = vote();
        let is_end = loop {
            core.while_leader().await;
            let election_timeout = if soon > 0 { heartbeat() } else { election_timeout(core, share) };
            let since_contact = core.clock.mono().since(core.touch.last().map_or(since, |last| last.max(since)));
            let left = election_timeout.saturating_sub(since_contact);
            if left.is_zero() {
                // The faster timeout ends before openraft would grant a vote, so it counts as an exit.
                break soon == 0 && core.touch.is_fast();
            }
            vote_before = vote();
            tokio::select! {
                () = alarm.until(core.clock.mono() + left) => {}
                Ok(()) = ends.changed() => {
                    sleep(NOTICING).await;
                    break true;
                }
            }
        };
        soon = if is_end { SOON } else { soon.saturating_sub(1) };
        // A node that becomes a candidate right after voting for another would depose that one and could not win.
        let is_settled = || core.touch.is_held() || soon == 0 && vote() != vote_before;
        if core.is_voter() && !core.is_leader() && is_wanted(core, is_end).await && !is_settled() {
            since = core.clock.mono();
            // This fails only when openraft has stopped, which `Core::end` detects.
            if let Err(error) = core.raft.trigger().elect(false).await {
                tracing::debug!("No election: {error}");
            }
        }
        sleep(heartbeat()).await;
    }
}

/// The election timeout for this round. It is random, to avoid split votes.
fn election_timeout(core: &Core, share: f64) -> Duration {
    if core.membership().voter_ids().all(|id| id == core.node) {
        return Duration::ZERO;
    }
    let (least, most) = (core.touch.lasts(), core.touch.paced(core.options.election.1));
    least + most.saturating_sub(least).mul_f64(share)
}

/// The pre-vote: whether a majority has no leader and would vote for this node. After a leader's exit, the comparison
/// of logs is left to the election.
async fn is_wanted(core: &Core, is_end: bool) -> bool {
    let membership = core.membership();
    let voters: BTreeSet<NodeId> = membership.voter_ids().collect();
    let mut willing = BTreeSet::from([core.node]);
    let others = membership.nodes().filter(|(id, _)| **id != core.node && voters.contains(*id));
    let mut responses: FuturesUnordered<_> = others
        .map(|(id, node)| async {
            (*id, core.status_of(&core.network.locate(*id, &node.addr), core.options.heartbeat).await)
        })
        .collect();
    // A joint configuration needs a majority of each set.
    let is_majority = |willing: &BTreeSet<NodeId>| {
        let sets = membership.membership().get_joint_config();
        sets.iter().all(|set| set.intersection(willing).count() * 2 > set.len())
    };
    while !is_majority(&willing) {
        match responses.next().await {
            Some((id, Some(status))) => {
                if status.node == id && status.leader.is_none() && (is_end || status.log <= core.log_end()) {
                    willing.insert(id);
                }
            }
            Some((_, None)) => {}
            None => return false,
        }
    }
    true
}
