//! Keeps a member from creating its cluster's keys while the configured servers belong to separate clusters.

use super::KeyValueStore;
use crate::dcs::{DcsError, locked};
use crate::types::Mono;
use std::sync::{Arc, Mutex};
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(2);
/// How long a successful comparison is reused, so that a silent server does not delay every read.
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
pub(super) struct OneCluster(Mutex<State>);

impl OneCluster {
    /// Call after a read without the `initialize` key, which could lead to a bootstrap or to a first leader.
    pub(super) async fn require(&self, store: &dyn KeyValueStore, now: Mono, budget: Duration) -> Result<(), DcsError> {
        if matches!(*locked(&self.0), State::Agreed(at) if now.since(at) < VALID_FOR) {
            return Ok(());
        }
        if let Err(reason) = store.server_clusters(TIMEOUT.min(budget / 2)).await.require_one() {
            // Another server may have the keys.
            store.use_next_server();
            return Err(DcsError::Refused(format!("Not initializing the cluster, because {reason}")));
        }
        *locked(&self.0) = State::Agreed(now);
        Ok(())
    }

    /// Call after a read with that key. An existing cluster keeps running, so the first call only logs the error.
    pub(super) fn report(&self, store: &Arc<dyn KeyValueStore>) {
        let before = std::mem::replace(&mut *locked(&self.0), State::Initialized);
        if !matches!(before, State::Unchecked) {
            return;
        }
        let store = Arc::clone(store);
        tokio::spawn(async move {
            if let Err(reason) = store.server_clusters(TIMEOUT).await.require_one() {
                tracing::error!("The DCS is unsafe, because {reason}");
            }
        });
    }
}
