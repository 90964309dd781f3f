//! The backup manager. For each repository, it keeps this member's pgBackRest configuration and the `backup` key up to date, and carries out
//! what [`crate::ha::backup`] decides. It only reads snapshots, so no cycle ever waits for it or for the repository.

mod lag;
mod relay;
mod repository;
mod runs;
mod secrets;

use crate::api::{Gateway, Snapshot};
use crate::cluster::backup::BackupState;
use crate::cluster::{Cluster, ControlState, PgState};
use crate::config::Settings;
use crate::config::backup::{Policy, names};
use crate::dcs::DcsError;
use crate::postgres::instance::Instance;
use crate::types::{Lsn, Timeline};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::{Mutex, Notify, watch};

/// Several members change the key.
const TRIES: usize = 20;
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
        let mut link = Link { gateway, snapshots, repository: None, turn: Arc::default(), signals: Arc::default() };
        link.spawn_tasks();
        let mut served = BTreeSet::new();
        loop {
            let snapshot = link.gateway.snapshot();
            // A repository that is being checked is not configured yet.
            let states = snapshot.cluster.iter().flat_map(|it| &it.0.backup).flat_map(|it| it.repositories.keys());
            for name in states.chain(snapshot.settings.backup.repositories.keys()) {
                if names::is_valid(name) && served.insert(name.clone()) {
                    Link { repository: Some(name.clone()), signals: Arc::default(), ..link.clone() }.spawn_tasks();
                }
            }
            if !link.changed().await {
                return;
            }
        }
    });
}

/// A task's access to the agent, and to the settings and the state of one repository.
#[derive(Clone)]
struct Link {
    gateway: Arc<dyn Gateway>,
    snapshots: watch::Receiver<Arc<Snapshot>>,
    /// `None`: the first repository.
    repository: Option<String>,
    /// Held while pgBackRest copies the files for a backup to any repository.
    turn: Arc<Mutex<()>>,
    signals: Arc<Signals>,
}

/// Between the tasks of one repository.
#[derive(Default)]
struct Signals {
    /// A backup needs its WAL.
    new_backup: Notify,
    /// The catalog is outdated, or the repository may have failed.
    must_inspect: AtomicBool,
    /// As this member last found it. An agent that does not know [`BackupState::has_inherited`] drops it from the key.
    has_inherited: AtomicBool,
}

/// The parts of a snapshot that the tasks read.
struct Facts {
    settings: Arc<Settings>,
    cluster: Arc<Cluster>,
    state: Arc<BackupState>,
    /// The timeline, if this member is a primary with a valid lease.
    leads_on: Option<Timeline>,
    /// How long this member still holds the lock.
    lease: Option<Duration>,
    /// The shutdown checkpoint, if the server is a primary that has stopped cleanly.
    stopped_at: Option<Lsn>,
}

impl Facts {
    fn system_id(&self) -> &str {
        self.cluster.initialize.as_deref().unwrap_or_default()
    }
}

impl Link {
    /// A repository that does not respond must delay neither the secrets nor the end of a run.
    fn spawn_tasks(&self) {
        actix::spawn(Box::pin(secrets::exchange(self.clone())));
        actix::spawn(Box::pin(repository::answer_checks(self.clone())));
        actix::spawn(Box::pin(repository::watch(self.clone())));
        actix::spawn(Box::pin(repository::leave_signs_of_life(self.clone())));
        actix::spawn(Box::pin(lag::watch(self.clone())));
        actix::spawn(Box::pin(runs::schedule(self.clone())));
        if self.repository.is_some() {
            actix::spawn(Box::pin(relay::follow(self.clone())));
        }
    }

    fn name(&self) -> Option<&str> {
        self.repository.as_deref()
    }

    /// For the log.
    fn title(&self) -> String {
        self.name().map_or("the backup repository".to_owned(), |name| format!("the backup repository {name}"))
    }

    /// For the first repository, from which the others get their WAL.
    fn of_first(&self) -> Self {
        Self { repository: None, ..self.clone() }
    }

    fn completed(&self, mut state: BackupState) -> BackupState {
        state.has_inherited |= self.signals.has_inherited.load(Ordering::Relaxed);
        state
    }

    fn facts(&self) -> Facts {
        let snapshot = self.gateway.snapshot();
        let cluster = snapshot.cluster.as_ref().map(|(cluster, _)| Arc::clone(cluster)).unwrap_or_default();
        let (now, server) = (self.gateway.clock().mono(), &snapshot.server);
        let lease = snapshot.lease_until.filter(|until| *until > now).map(|until| until.since(now));
        let leads = lease.is_some() && server.facts.postmaster.is_some();
        let is_down = server.state == PgState::Stopped && server.facts.postmaster.is_none();
        let control = server.facts.control.as_ref().filter(|it| is_down && it.state == ControlState::ShutDown);
        let status = snapshot.status.as_ref().map(|(status, _)| status).filter(|status| leads && !status.in_recovery);
        Facts {
            settings: snapshot.settings.for_repository(self.name()),
            state: self.completed(cluster.backup.as_ref().map(|all| all.of(self.name())).unwrap_or_default()).into(),
            leads_on: status.map(|status| status.timeline),
            lease,
            stopped_at: control.map(|control| control.checkpoint_lsn),
            cluster,
        }
    }

    /// Waits for the next snapshot. `false`: the agent is exiting.
    async fn changed(&mut self) -> bool {
        self.snapshots.changed().await.is_ok()
    }

    fn instance(&self) -> Instance {
        Instance::new(self.gateway.snapshot().settings.for_repository(self.name()), self.gateway.clock().clone())
    }

    /// Applies a change to the current state of this repository. Returns the result, or `None` if the DCS has not confirmed it.
    async fn update(&self, change: impl Fn(&mut BackupState)) -> Option<BackupState> {
        for _ in 0..TRIES {
            let cluster = self.gateway.load_cluster().await.ok()?;
            let before = cluster.backup.clone().unwrap_or_default();
            let is_enabled = cluster.config.as_ref().is_some_and(|it| Policy::section(&it.data, self.name()).is_some());
            let next = before.changed(self.name(), |state| {
                let catalog = state.catalog.clone();
                change(state);
                // A catalog without the section means that nobody has run `backup disable`.
                if !is_enabled {
                    state.catalog = catalog;
                }
            });
            if next == *before {
                return Some(next.of(self.name()));
            }
            match self.gateway.write_backup(next.clone()).await {
                Ok(()) => {
                    // A member's own writes do not wake it on every DCS.
                    self.gateway.request(crate::ha::Request::Wake).await;
                    return Some(next.of(self.name()));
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
