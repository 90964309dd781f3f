//! A witness: a voter of the embedded store without PostgreSQL. Unlike `patroni_raft_controller`, it follows the
//! `membership` key.

use super::keeper::{Host, Keeper};
use crate::actors::dcs_session::StoreWrite;
use crate::clock::Clock;
use crate::cluster::Cluster;
use crate::config::environment::text_variables;
use crate::config::{ControllerConfig, Settings, Store};
use crate::dcs::raft::{self, RaftSettings};
use crate::dcs::{self, Dcs, DcsError};
use crate::logging::Logging;
use crate::sys::{hangup, notify};
use anyhow::Context as _;
use async_trait::async_trait;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{sleep, timeout};

const BUDGET: Duration = Duration::from_secs(10);
/// The longest time between two reads, in case the watch misses a change.
const READ_EVERY: Duration = Duration::from_secs(30);
const RETRY: Duration = Duration::from_secs(1);
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone, Copy)]
struct Witness<'a> {
    path: &'a Path,
    store: &'a Store,
    node: &'a raft::Host,
    dcs: &'a dyn Dcs,
    log: &'a Logging,
    has_read: bool,
}

/// Runs until SIGTERM or SIGINT, or until the witness is removed.
///
/// # Errors
/// The configuration or the certificates are invalid.
pub fn run(path: &Path, dir: &Path, scope: &str, log: &Logging) -> anyhow::Result<()> {
    let config = ControllerConfig::load(Some(path), text_variables(), &raft::KIND)?;
    log.configure(&config.log).and_then(|()| log.start())?;
    let (clock, settings) = (Clock::system(), RaftSettings::of(&config.store));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let _within = runtime.enter();
    let (mut terminate, mut interrupt) = (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
    let mut reload = signal(SignalKind::hangup())?;
    hangup::release()?;
    let address = settings.self_addr.as_deref().context("raft.self_addr is missing")?;
    let node = raft::Host::start(&settings, address, &clock)?;
    let dcs = dcs::connect_for_ctl(&config.store, &config.namespace, scope, None, clock.clone())?;
    let witness = Witness { path, store: &config.store, node: &node, dcs: dcs.as_ref(), log, has_read: false };
    tracing::info!("This host is a witness of {scope} at {address}");
    notify::ready();
    runtime.block_on(async {
        let mut keeper = std::pin::pin!(Keeper::new(witness, dir.to_owned(), clock).run());
        loop {
            tokio::select! {
                () = &mut keeper => return,
                _ = terminate.recv() => return,
                _ = interrupt.recv() => return,
                _ = reload.recv() => if let Err(error) = witness.reread() {
                    tracing::error!("The configuration was not reloaded: {error}");
                },
            }
        }
    });
    notify::stopping();
    node.end(CLOSE_TIMEOUT);
    Ok(())
}

impl Witness<'_> {
    fn reread(&self) -> anyhow::Result<()> {
        let config = ControllerConfig::load(Some(self.path), text_variables(), &raft::KIND)?;
        self.log.configure(&config.log)?;
        self.node.security().adopt(&RaftSettings::of(&config.store))?;
        self.dcs.adopt(&config.store);
        Ok(())
    }
}

#[async_trait(?Send)]
impl Host for Witness<'_> {
    async fn next_view(&mut self) -> Arc<Cluster> {
        if std::mem::replace(&mut self.has_read, true) {
            timeout(READ_EVERY, self.dcs.changed()).await.unwrap_or_default();
        }
        loop {
            match self.load().await {
                Ok(cluster) => return cluster,
                Err(_) => sleep(RETRY).await,
            }
        }
    }

    async fn load(&self) -> Result<Arc<Cluster>, DcsError> {
        self.dcs.load_now(BUDGET).await
    }

    async fn write(&self, write: StoreWrite) -> Result<(), DcsError> {
        write.send(self.dcs, BUDGET).await
    }

    fn store(&self) -> Store {
        self.store.clone()
    }

    fn settings(&self) -> Option<Arc<Settings>> {
        None
    }

    fn has_lease(&self) -> bool {
        false
    }

    async fn reload(&mut self, _version: u64) -> Result<(), String> {
        self.reread().map_err(|error| error.to_string())?;
        sleep(super::RELOAD_DELAY).await;
        Ok(())
    }

    /// [`run`] returns with the keeper.
    fn stop(&self) {}
}
