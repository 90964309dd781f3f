//! Notifications from the leader of a worker group to the leader of the coordinator.

use super::Shared;
use crate::reports::{WorkerChange, WorkerEvent};
use crate::types::address::api_endpoint;
use std::sync::Arc;
use std::time::Duration;
use tracing::{info, warn};

/// Maximum delay of a promotion. Without the notification, the coordinator detects the change in its next cycle.
const BRIEF: Duration = Duration::from_secs(2);

/// Notifies the coordinator whenever this member becomes a writable primary.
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

/// Announces one change. A primary delays its shutdown until clients are blocked, for at most `ttl`.
pub(super) async fn announce(shared: &Shared, change: WorkerChange) {
    let settings = Arc::clone(&shared.snapshots.borrow().settings);
    let event = WorkerEvent {
        change,
        group: shared.citus.group,
        leader: settings.name.clone(),
        timeout: settings.global.regular_ttl(),
        cooldown: settings.global.retry_timeout,
    };
    let time_limit = if change == WorkerChange::BeforeDemote { event.timeout } else { BRIEF };
    let late = |_| Err(format!("no response within {} s", time_limit.as_secs()));
    let sent = tokio::time::timeout(time_limit, tell(shared, &event, time_limit)).await.unwrap_or_else(late);
    match sent {
        Ok(()) => {}
        // Harmless: the coordinator detects the change in its next cycle, even if it starts later.
        Err(error) if change == WorkerChange::AfterPromote => {
            info!("Citus coordinator will detect the new primary in its next cycle ({error})");
        }
        Err(error) => {
            warn!("Citus coordinator was not notified of {} ({error}): clients may see errors", change.as_str());
        }
    }
}

async fn tell(shared: &Shared, event: &WorkerEvent, time_limit: Duration) -> Result<(), String> {
    let groups = shared.groups.load(time_limit).await.map_err(|error| error.to_string())?;
    let coordinator = groups.get(&crate::config::Citus::COORDINATOR).and_then(|cluster| cluster.leader_member());
    let leader = coordinator.ok_or("it has no leader")?;
    let url = api_endpoint(leader.data.api_url.as_deref().ok_or("its leader has no api_url")?, "citus");
    let transport = Arc::clone(&shared.transport.borrow());
    let response =
        transport.post(&url, &event.to_json(), time_limit).await.map_err(|error| format!("POST {url}: {error}"))?;
    if response.status == 200 { Ok(()) } else { Err(format!("POST {url}: {} {}", response.status, response.body)) }
}
