//! What the leader of a worker group tells the leader of the coordinator (CIT-06).

use super::Shared;
use crate::actors::peers::endpoint;
use crate::cluster::{WorkerChange, WorkerEvent};
use std::sync::Arc;
use std::time::Duration;
use tracing::{info, warn};

/// A promotion waits no longer than this. The coordinator finds out by itself in its next cycle.
const BRIEF: Duration = Duration::from_secs(2);

/// Tells the coordinator each time when this member has become a primary that accepts writes.
pub(super) async fn tell_of_promotions(mut shared: Shared) {
    let mut led = false;
    loop {
        let leads = shared.leads();
        if leads && !led {
            announce(&shared, WorkerChange::AfterPromote).await;
        }
        led = leads;
        if shared.snapshots.changed().await.is_err() {
            return;
        }
    }
}

/// Tells of one change. A primary waits with its shutdown until clients are held up, `ttl` at most.
pub(super) async fn announce(shared: &Shared, change: WorkerChange) {
    let settings = Arc::clone(&shared.snapshots.borrow().settings);
    let event = WorkerEvent {
        change,
        group: shared.citus.group,
        leader: settings.name.clone(),
        timeout: settings.global.usual_ttl(),
        cooldown: settings.global.retry_timeout,
    };
    let patience = if change == WorkerChange::BeforeDemote { event.timeout } else { BRIEF };
    let late = |_| Err(format!("no answer within {} s", patience.as_secs()));
    let told = tokio::time::timeout(patience, tell(shared, &event, patience)).await.unwrap_or_else(late);
    match told {
        Ok(()) => {}
        // It finds out by itself, and a coordinator that is yet to come as well.
        Err(error) if change == WorkerChange::AfterPromote => {
            info!("Citus coordinator will find out of the primary in its next cycle ({error})");
        }
        Err(error) => {
            warn!("Citus coordinator was not told of {} ({error}): clients may see errors", change.as_str());
        }
    }
}

async fn tell(shared: &Shared, event: &WorkerEvent, patience: Duration) -> Result<(), String> {
    let groups = shared.groups.load(patience).await.map_err(|error| error.to_string())?;
    let coordinator = groups.get(&crate::config::Citus::COORDINATOR).and_then(|cluster| cluster.leader_member());
    let leader = coordinator.ok_or("it has no leader")?;
    let url = endpoint(leader.data.api_url.as_deref().ok_or("its leader has no api_url")?, "citus");
    let transport = Arc::clone(&shared.transport.borrow());
    let answer =
        transport.post(&url, &event.to_json(), patience).await.map_err(|error| format!("POST {url}: {error}"))?;
    if answer.status == 200 { Ok(()) } else { Err(format!("POST {url}: {} {}", answer.status, answer.body)) }
}
