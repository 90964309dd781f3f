//! Keeps a member from creating its cluster's keys while the configured servers belong to separate clusters.

use super::KeyValueStore;
use crate::dcs::{DcsError, ServerClusters};
use crate::types::Mono;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(2);
/// How long a successful comparison is reused, so that an unreachable server does not delay every read.
const VALID_FOR: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, Default)]
enum State {
    #[default]
    Unchecked,
    /// The servers were found to be one cluster at this time.
    Agreed(Mono),
    /// The last read found the `initialize` key.
    Initialized,
}

#[derive(Default)]
pub(super) struct OneCluster {
    state: Mutex<State>,
    /// The last conclusive comparison.
    split: Arc<Mutex<ServerClusters>>,
}

/// A split holds until all of its servers respond and agree. One that is unreachable may be the one with the keys.
fn compare(split: &Mutex<ServerClusters>, found: ServerClusters) -> Result<(), String> {
    let mut known = split.lock();
    let all_respond = known.0.iter().all(|server| found.0.iter().any(|it| it.endpoint == server.endpoint));
    if known.is_split() && !found.is_split() && !all_respond {
        return Err(format!("{known}. If you have stopped one of them for good, reload or restart this agent."));
    }
    *known = found;
    known.require_one()
}

impl OneCluster {
    /// Call after a read without the `initialize` key, which could lead to a bootstrap or to a first leader.
    pub(super) async fn require(
        &self,
        store: &dyn KeyValueStore,
        now: Mono,
        time_limit: Duration,
    ) -> Result<(), DcsError> {
        if matches!(*self.state.lock(), State::Agreed(at) if now.since(at) < VALID_FOR) {
            return Ok(());
        }
        if let Err(reason) = compare(&self.split, store.server_clusters(TIMEOUT.min(time_limit / 2)).await) {
            // Another server may have the keys.
            store.use_next_server();
            return Err(DcsError::Refused(format!("Not initializing the cluster, because {reason}")));
        }
        *self.state.lock() = State::Agreed(now);
        Ok(())
    }

    /// Call after a reload. The next read compares the servers again.
    pub(super) fn forget(&self) {
        *self.state.lock() = State::Unchecked;
        *self.split.lock() = ServerClusters::default();
    }

    /// Call after a read with that key. An existing cluster keeps running, so the first call only logs the error.
    pub(super) fn report(&self, store: &Arc<dyn KeyValueStore>) {
        let before = std::mem::replace(&mut *self.state.lock(), State::Initialized);
        if matches!(before, State::Initialized) {
            return;
        }
        let (store, split) = (Arc::clone(store), Arc::clone(&self.split));
        tokio::spawn(async move {
            if let Err(reason) = compare(&split, store.server_clusters(TIMEOUT).await) {
                tracing::error!("The DCS is unsafe, because {reason}");
            }
        });
    }
}
