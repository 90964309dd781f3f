//! All that a node does without being asked.

use super::core::Core;
use super::election::elections;
use super::expiry::expiries;
use super::join_or_create::join_or_create;
use super::membership::membership_changes;
use super::watch_leader::watch_leader;
use crate::sys::Alarm;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use std::convert::Infallible;
use std::time::Duration;

/// Ends when openraft does, with the reason.
pub(super) async fn work(core: &Core) -> String {
    // Unlike `select!`, this polls only the loop that was woken.
    let mut loops = FuturesUnordered::from_iter([
        heartbeats(core).boxed(),
        feel_majority(core).boxed(),
        elections(core).boxed(),
        watch_leader(core).boxed(),
        expiries(core).boxed(),
        membership_changes(core).boxed(),
        join_or_create(core).boxed(),
    ]);
    tokio::select! {
        reason = core.end() => reason,
        Some(never) = loops.next() => match never {},
    }
}

/// As the leader, sends heartbeats. openraft's own timer would wake the followers too, and twice for each.
async fn heartbeats(core: &Core) -> Infallible {
    let alarm = Alarm::new(core.clock.clone());
    let mut applied = core.replica.bell();
    loop {
        core.until_leader().await;
        applied.mark_unchanged();
        let due = core.clock.mono() + core.options.heartbeat;
        tokio::select! {
            () = alarm.until(due + core.touch.slack()) => {}
            // Whoever has missed a heartbeat needs the next one in time.
            () = core.network.fault() => alarm.until(due).await,
            // openraft has just told every follower of the commit, which is a heartbeat too.
            Ok(()) = applied.changed() => continue,
        }
        // It fails only when openraft has ended, which is noticed elsewhere.
        drop(core.raft.trigger().heartbeat().await);
    }
}

/// As the leader, takes the majority's answers to its signs of life for theirs.
async fn feel_majority(core: &Core) -> Infallible {
    let mut metrics = core.raft.metrics();
    loop {
        core.until_leader().await;
        let silence = metrics.borrow_and_update().millis_since_quorum_ack.map(Duration::from_millis);
        if let Some(silence) = silence {
            core.touch.felt(core.clock.mono() - silence);
        }
        if metrics.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}
