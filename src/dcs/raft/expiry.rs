//! Expires sessions. The Raft leader proposes the expiry, and the state machine ignores it if the session was renewed
//! in the meantime. No session can be renewed without a majority, so there is a grace period after an outage.

use super::core::Core;
use super::protocol::{Action, Command};
use openraft::async_runtime::WatchReceiver;
use std::convert::Infallible;
use std::time::Duration;
use tokio::time::{sleep, timeout};

pub(super) async fn expiries(core: &Core) -> Infallible {
    let mut applied = core.replica.bell();
    let mut leadership = core.raft.server_metrics();
    let mut majority = core.touch.times();
    loop {
        core.until_leader().await;
        applied.mark_unchanged();
        drop(leadership.borrow_and_update());
        majority.mark_unchanged();
        let overdue = core.replica.overdue();
        let mut wait = Duration::MAX;
        let grace_left =
            core.touch.back().map_or(Duration::ZERO, |back| (back + core.options.grace()).since(core.clock.mono()));
        if !grace_left.is_zero() {
            wait = grace_left;
        } else if overdue.is_empty() {
            if let Some(next) = core.replica.next_deadline() {
                wait = next.since(core.clock.mono());
            }
        } else if core.touch.is_held() {
            let id = fastrand::u64(..);
            let command = Command { id, writer: 0, session: None, action: Action::Expire { sessions: overdue } };
            // The result shows in the state.
            drop(timeout(core.options.election.1, core.raft.client_write(command)).await);
            wait = core.options.heartbeat;
        }
        tokio::select! {
            Ok(()) = applied.changed() => {}
            Ok(()) = leadership.changed() => {}
            Ok(()) = majority.changed() => {}
            () = sleep(wait) => {}
        }
    }
}
