//! Who takes the lead when nobody has it.
//!
//! A node stands for election only after a majority has told it that they hear of no leader either, and have nothing in
//! their logs that it lacks. So one that was cut off and comes back does not unseat the leader, does not write a vote to its
//! disk every other second meanwhile, and one that cannot win does not stand in the way of one that can.
//!
//! When the leader is known to have ended, all stand at once. openraft has a node that heard its leader a moment ago vote for
//! nobody but itself; having stood, it is free. Of several votes in one term the one for the greatest id counts, if it lacks
//! nothing; otherwise the next round decides, which comes soon.

use super::core::Core;
use super::protocol::NodeId;
use crate::sys::Alarm;
use futures_util::stream::{FuturesUnordered, StreamExt};
use std::collections::BTreeSet;
use std::convert::Infallible;
use std::time::Duration;
use tokio::time::sleep;

/// So long the others get to notice the leader's end as well.
const NOTICING: Duration = Duration::from_millis(50);
/// So many rounds follow soon after the leader's end.
const SOON: u32 = 3;

/// Stands for election whenever it is time.
pub(super) async fn elections(core: &Core) -> Infallible {
    let mut since = core.clock.mono();
    let mut ends = core.touch.ends();
    let mut soon = 0_u32;
    let vote = || core.raft.server_metrics().borrow().vote;
    let alarm = Alarm::new(core.clock.clone());
    loop {
        let share = fastrand::f64();
        let mut vote_before = vote();
        let is_end = loop {
            core.while_leader().await;
            let patience = if soon > 0 { core.options.heartbeat } else { patience(core, share) };
            let silence = core.clock.mono().since(core.touch.last().map_or(since, |last| last.max(since)));
            let left = patience.saturating_sub(silence);
            if left.is_zero() {
                break false;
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
        // Who stands right after voting for another node unseats it, and cannot win itself.
        let is_settled = || core.touch.is_held() || soon == 0 && vote() != vote_before;
        if core.is_voter() && !core.is_leader() && is_wanted(core, is_end).await && !is_settled() {
            since = core.clock.mono();
            // It fails only when openraft has ended, which is noticed elsewhere.
            if let Err(error) = core.raft.trigger().elect().await {
                tracing::debug!("No election: {error}");
            }
        }
        sleep(core.options.heartbeat).await;
    }
}

/// How long this node waits for a leader this time: each another while, so that they do not stand against each other.
fn patience(core: &Core, share: f64) -> Duration {
    if core.membership().voter_ids().all(|id| id == core.node) {
        return Duration::ZERO;
    }
    let (least, most) = (core.touch.lasts(), core.options.election.1);
    least + most.saturating_sub(least).mul_f64(share)
}

/// Whether a majority is there without a leader, and would have this node. After a leader's end that is left to the election.
async fn is_wanted(core: &Core, is_end: bool) -> bool {
    let membership = core.membership();
    let voters: BTreeSet<NodeId> = membership.voter_ids().collect();
    let mut willing = BTreeSet::from([core.node]);
    let others = membership.nodes().filter(|(id, _)| **id != core.node && voters.contains(*id));
    let mut answers: FuturesUnordered<_> =
        others.map(|(id, node)| async { (*id, core.status_of(&node.addr, core.options.heartbeat).await) }).collect();
    // While the membership changes there are two of them, and a majority in each counts.
    let is_majority = |willing: &BTreeSet<NodeId>| {
        let sets = membership.membership().get_joint_config();
        sets.iter().all(|set| set.intersection(willing).count() * 2 > set.len())
    };
    while !is_majority(&willing) {
        match answers.next().await {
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
