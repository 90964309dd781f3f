//! A witness: a voter of the embedded store without PostgreSQL. Unlike `patroni_raft_controller`, it follows the
//! `membership` key.

use super::actor::MembershipActor;
use super::host::{self, Host, HostError, StateWork};
use super::witness_cycle;
use crate::clock::Clock;
use crate::config::ControllerConfig;
use crate::config::environment::text_variables;
use crate::dcs::raft::{self, RaftSettings};
use crate::dcs::{self, Dcs};
use crate::logging::Logging;
use crate::membership::State;
use crate::postgres::provision::password::Commit;
use crate::sys::{hangup, notify};
use actix::Actor as _;
use anyhow::Context as _;
use async_trait::async_trait;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::Notify;

const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone)]
struct Witness {
    path: PathBuf,
    dir: PathBuf,
    node: Rc<raft::Host>,
    dcs: Arc<dyn Dcs>,
    removed: Rc<Notify>,
}

/// Runs until SIGTERM or SIGINT, or until the witness is removed.
///
/// # Errors
/// The configuration or the certificates are invalid.
pub fn run(path: &Path, dir: &Path, scope: &str, log: &Logging) -> anyhow::Result<()> {
    let config = ControllerConfig::load(Some(path), text_variables(), &raft::KIND)?;
    log.configure(&config.log).and_then(|()| log.start())?;
    let (clock, settings) = (Clock::system(), RaftSettings::of(&config.store));
    let runtime = crate::sys::shortage::runtime(&mut tokio::runtime::Builder::new_current_thread())?;
    let _within = runtime.enter();
    let (mut terminate, mut interrupt) = (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
    let mut reload = signal(SignalKind::hangup())?;
    hangup::release()?;
    let address = settings.self_addr.as_deref().context("raft.self_addr is missing")?;
    let node = Rc::new(raft::Host::start(&settings, address, &clock)?);
    let dcs = dcs::connect_for_ctl(&config.store, &config.namespace, scope, None, clock.clone())?;
    let witness = Witness { path: path.to_owned(), dir: dir.to_owned(), node, dcs, removed: Rc::default() };
    tracing::info!("This host is a witness of {scope} at {address}");
    notify::ready();
    tokio::task::LocalSet::new().block_on(&runtime, async {
        let start = |listener| MembershipActor::new(witness.clone(), clock.clone(), listener).start().recipient();
        let mut cycles = std::pin::pin!(witness_cycle::run(witness.dcs.as_ref(), &clock, start));
        loop {
            tokio::select! {
                () = &mut cycles => return,
                () = witness.removed.notified() => return,
                _ = terminate.recv() => return,
                _ = interrupt.recv() => return,
                _ = reload.recv() => {}
            }
            if let Err(error) = witness.reread().await.and_then(|config| Ok(log.configure(&config.log)?)) {
                tracing::error!("The configuration was not reloaded: {error}");
            }
        }
    });
    notify::stopping();
    // The actor has been dropped with its tasks.
    if let Some(node) = Rc::into_inner(witness.node) {
        node.end(CLOSE_TIMEOUT);
    }
    Ok(())
}

impl Witness {
    async fn reread(&self) -> anyhow::Result<ControllerConfig> {
        let config = ControllerConfig::load(Some(&self.path), text_variables(), &raft::KIND)?;
        let settings = RaftSettings::of(&config.store);
        self.node.security().adopt(&settings)?;
        raft::Service::adopt(&*self.node, &settings);
        self.dcs.adopt(&config.store);
        self.dcs.confirm_adopted(&config.store).await?;
        Ok(config)
    }
}

#[async_trait(?Send)]
impl Host for Witness {
    async fn read<T: Send + 'static>(&self, work: impl StateWork<T>) -> Result<T, HostError> {
        host::read(&self.dir, work).await
    }

    async fn update(&self, work: impl StateWork<State>) -> Result<(), HostError> {
        host::update(&self.dir, work).await
    }

    async fn reload(&self, _version: u64) -> Result<(), HostError> {
        self.reread().await.map(drop).map_err(|error| HostError::NotReloaded(error.to_string()))
    }

    async fn set_password(&self, _commit: Commit) -> Result<(), HostError> {
        Err(HostError::NoServer)
    }

    async fn end_replication(&self, _member: &str) -> Result<(), HostError> {
        Ok(())
    }

    async fn remove_vote(&self, _address: &str) -> Result<(), HostError> {
        Err(HostError::NoServer)
    }

    fn stop(&self) {
        self.removed.notify_one();
    }
}
