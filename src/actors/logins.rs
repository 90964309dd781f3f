//! Keeps this member's copy of the named logins on disk, and repairs a DCS that has an older version or none.

use super::journal::recorder::Recorder;
use super::rest::gateway::RestGateway;
use crate::api::Gateway;
use crate::dcs::DcsError;
use std::sync::Arc;
use std::time::Duration;

/// After a repair, the next read shows whether another one is needed.
const PAUSE: Duration = Duration::from_secs(1);

/// Starts the tasks, which run as long as the agent.
pub(super) fn start(recorder: Arc<Recorder>, gateway: Arc<RestGateway>) {
    let saved = recorder.logins.subscribe();
    actix::spawn(async move {
        recorder.logins_file.keep_saved(saved.clone(), Duration::ZERO, || saved.borrow().clone()).await;
    });
    actix::spawn(keep_repaired(gateway));
}

async fn keep_repaired(gateway: Arc<RestGateway>) {
    let mut snapshots = gateway.snapshots();
    while snapshots.changed().await.is_ok() {
        let snapshot = gateway.snapshot();
        let Some((cluster, _)) = &snapshot.cluster else { continue };
        let Some(logins) = gateway.logins().repair(&snapshot.settings, cluster) else { continue };
        match gateway.write_logins(logins).await {
            Ok(()) if cluster.rotates_authority() => {
                tracing::warn!("All named logins are revoked, because the certificate authority is being replaced");
            }
            Ok(()) => tracing::warn!("The named logins in the DCS were missing or out of date, and have been repaired"),
            // Another member was first, or this member's read was old.
            Err(DcsError::Conflict(_)) => {}
            Err(error) => tracing::debug!("the named logins in the DCS are not repaired yet: {error}"),
        }
        tokio::time::sleep(PAUSE).await;
    }
}
