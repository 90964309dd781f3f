//! Detects the exit of the Raft leader immediately, through its closed connections.
//!
//! A timeout needs several missed heartbeats. So each node keeps a request to the leader open, and probes the leader
//! when that request ends early.

use super::core::Core;
use super::protocol::{Envelope, Request, Response};
use super::types::Types;
use openraft::async_runtime::WatchReceiver;
use openraft::metrics::RaftServerMetrics;
use std::convert::Infallible;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// The duration of one request. The leader responds at its end.
const WATCH: Duration = Duration::from_secs(30);

pub(super) async fn watch_leader(core: &Core) -> Infallible {
    let mut updates = core.raft.server_metrics();
    loop {
        // A new node hears from its leader before it has the membership with that leader's address.
        let identity = |it: &RaftServerMetrics<Types>| (it.current_leader, it.vote, *it.membership_config.log_id());
        let known = identity(&updates.borrow_and_update());
        let address = known.0.filter(|leader| *leader != core.node).and_then(|leader| core.address_of(leader));
        let next = async {
            if updates.wait_until(|metrics| identity(metrics) != known).await.is_err() {
                // openraft has stopped, which `Core::end` detects.
                std::future::pending::<()>().await;
            }
        };
        let watch = async {
            let Some(address) = address else { return std::future::pending().await };
            end_of(core, &address).await;
            tracing::info!("Lost the connection to the Raft leader {address}");
            core.touch.lost();
            // If it is still running, watch it again later.
            sleep(core.options.election.1).await;
        };
        tokio::select! {
            () = next => {}
            () = watch => {}
        }
    }
}

/// Returns when a request to the node fails early and a status request then fails too.
async fn end_of(core: &Core, address: &str) {
    loop {
        // No key has this prefix, so the request blocks for its entire timeout.
        let envelope = Envelope::new(WATCH, Request::Watch { prefix: "\0".to_owned(), after: u64::MAX });
        let begun = core.clock.mono();
        let response = timeout(WATCH, core.transport.ask(address, &envelope)).await;
        let is_answered = matches!(response, Ok(Ok(Response::Changes { .. })));
        // A request that times out is left to the election timeout.
        let (took, heartbeat) = (core.clock.mono().since(begun), core.options.heartbeat);
        if !is_answered && took + heartbeat < WATCH && core.status_of(address, heartbeat).await.is_none() {
            return;
        }
        sleep(heartbeat.saturating_sub(took)).await;
    }
}
