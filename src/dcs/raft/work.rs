//! The background tasks of a node.

use super::core::Core;
use super::election::elections;
use super::expiry::expiries;
use super::join_or_create::join_or_create;
use super::membership::membership_changes;
use super::renewals::late_renewals;
use super::spares::spare_votes;
use super::watch_leader::watch_leader;
use crate::sys::Alarm;
use crate::types::Mono;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use openraft::Instant;
use openraft::async_runtime::WatchReceiver;
use std::convert::Infallible;
use std::time::Duration;

/// Runs until openraft stops, and returns the reason.
pub(super) async fn work(core: &Core) -> String {
    // Unlike `select!`, this polls only the loop that was woken.
    let mut loops = FuturesUnordered::from_iter([
        heartbeats(core).boxed(),
        feel_majority(core).boxed(),
        elections(core).boxed(),
        watch_leader(core).boxed(),
        expiries(core).boxed(),
        late_renewals(core).boxed(),
        membership_changes(core).boxed(),
        spare_votes(core).boxed(),
        join_or_create(core).boxed(),
    ]);
    tokio::select! {
        reason = core.end() => reason,
        Some(never) = loops.next() => match never {},
    }
}

/// As the leader, sends heartbeats. openraft's own timer would also wake the followers, twice per heartbeat.
async fn heartbeats(core: &Core) -> Infallible {
    let alarm = Alarm::new(core.clock.clone());
    let mut applied = core.replica.bell();
    let mut has_failed = false;
    loop {
        core.until_leader().await;
        applied.mark_unchanged();
        let (now, interval) = (core.clock.mono(), core.touch.paced(core.options.heartbeat));
        has_failed = tokio::select! {
            () = silence(core, &alarm, now, interval + core.touch.slack()) => false,
            // A follower that missed a heartbeat needs the next one without the slack. After the second miss, a whole
            // interval would reach its election timeout.
            () = core.network.fault() => {
                alarm.until(now + if has_failed { interval * 2 / 3 } else { interval }).await;
                true
            }
            // openraft has just sent the commit to every follower, which counts as a heartbeat.
            Ok(()) = applied.changed() => continue,
        };
        // This fails only when openraft has stopped, which `Core::end` detects.
        drop(core.raft.trigger().heartbeat().await);
        core.feel_self();
    }
}

/// Returns when some node has got no message for this time. The round of a read counts as a heartbeat.
async fn silence(core: &Core, alarm: &Alarm, mut since: Mono, time: Duration) {
    loop {
        alarm.until(since + time).await;
        let membership = core.membership();
        let others = membership.nodes().filter(|(id, _)| **id != core.node);
        match others.map(|(_, node)| core.network.last_append(&node.addr)).min().flatten() {
            Some(sent) if sent > since => since = sent,
            _ => return,
        }
    }
}

/// As the leader, records the majority's acknowledgments as contact.
async fn feel_majority(core: &Core) -> Infallible {
    let mut metrics = core.raft.metrics();
    loop {
        core.until_leader().await;
        let since_contact = metrics.borrow_and_update().last_quorum_acked.map(|at| at.elapsed());
        if let Some(since_contact) = since_contact {
            core.touch.felt(core.clock.mono() - since_contact);
        }
        core.feel_self();
        if metrics.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}
