//! The backup manager. It keeps this member's pgBackRest configuration and the `backup` key up to date, and carries out
//! what [`crate::ha::backup`] decides. It only reads snapshots, so no cycle ever waits for it or for the repository.

mod lag;
mod repository;
mod runs;
mod secrets;

use crate::api::{Gateway, Snapshot};
use crate::cluster::Cluster;
use crate::cluster::backup::BackupState;
use crate::config::Settings;
use crate::config::backup::Policy;
use crate::dcs::DcsError;
use crate::postgres::instance::Instance;
use crate::types::Timeline;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// Several members change the key.
const TRIES: usize = 10;
/// While the agent has no other reason to publish a snapshot.
const BUSY_POLL: Duration = Duration::from_secs(1);

/// Starts the manager, which runs as long as the agent.
pub fn start(gateway: Arc<dyn Gateway>, mut snapshots: watch::Receiver<Arc<Snapshot>>) {
    actix::spawn(async move {
        let is_needed = |snapshot: &Arc<Snapshot>| {
            snapshot.settings.backup.policy.is_some()
                || snapshot.cluster.as_ref().is_some_and(|it| it.0.backup.is_some())
        };
        if snapshots.wait_for(is_needed).await.is_err() {
            return;
        }
        let link = || Link { gateway: Arc::clone(&gateway), snapshots: snapshots.clone() };
        // A repository that does not respond must delay neither the secrets nor the end of a run.
        actix::spawn(Box::pin(secrets::exchange(link())));
        actix::spawn(Box::pin(repository::answer_checks(link())));
        actix::spawn(Box::pin(repository::watch(link())));
        actix::spawn(Box::pin(lag::watch(link())));
        actix::spawn(Box::pin(runs::schedule(link())));
    });
}

/// A task's access to the agent.
#[derive(Clone)]
struct Link {
    gateway: Arc<dyn Gateway>,
    snapshots: watch::Receiver<Arc<Snapshot>>,
}

/// The parts of a snapshot that the tasks read.
struct Facts {
    settings: Arc<Settings>,
    cluster: Arc<Cluster>,
    state: Arc<BackupState>,
    /// The timeline, if this member is a primary with a valid lease.
    leads_on: Option<Timeline>,
}

impl Facts {
    fn system_id(&self) -> &str {
        self.cluster.initialize.as_deref().unwrap_or_default()
    }
}

impl Link {
    fn facts(&self) -> Facts {
        let snapshot = self.gateway.snapshot();
        let cluster = snapshot.cluster.as_ref().map(|(cluster, _)| Arc::clone(cluster)).unwrap_or_default();
        let leads =
            snapshot.lease_until > Some(self.gateway.clock().mono()) && snapshot.server.facts.postmaster.is_some();
        let status = snapshot.status.as_ref().map(|(status, _)| status).filter(|status| leads && !status.in_recovery);
        Facts {
            settings: Arc::clone(&snapshot.settings),
            state: cluster.backup.clone().unwrap_or_default(),
            leads_on: status.map(|status| status.timeline),
            cluster,
        }
    }

    /// Waits for the next snapshot. `false`: the agent is exiting.
    async fn changed(&mut self) -> bool {
        self.snapshots.changed().await.is_ok()
    }

    fn instance(&self) -> Instance {
        Instance::new(Arc::clone(&self.gateway.snapshot().settings), self.gateway.clock().clone())
    }

    /// Applies a change to the current value of the key. Returns the result, or `None` if the DCS has not confirmed it.
    async fn update(&self, change: impl Fn(&mut BackupState)) -> Option<BackupState> {
        for _ in 0..TRIES {
            let cluster = self.gateway.load_cluster().await.ok()?;
            let before = cluster.backup.clone().unwrap_or_default();
            let mut next = BackupState::clone(&before);
            change(&mut next);
            // A catalog without the section means that nobody has run `backup disable`.
            if cluster.config.as_ref().is_none_or(|config| Policy::of_dynamic(&config.data, "").is_none()) {
                next.catalog.clone_from(&before.catalog);
            }
            if next == *before {
                return Some(next);
            }
            match self.gateway.write_backup(next.clone()).await {
                Ok(()) => {
                    // A member's own writes do not wake it on every DCS.
                    self.gateway.request(crate::ha::Request::Wake).await;
                    return Some(next);
                }
                Err(DcsError::Conflict(_)) => {}
                Err(error) => {
                    tracing::warn!("Could not write the backup key: {error}");
                    break;
                }
            }
        }
        None
    }
}
