//! An agent as the host of the membership actor.

use super::actor::MembershipActor;
use super::host::{self, Host, HostError, StateWork};
use crate::actors::config_store::ReloadLocal;
use crate::actors::messages::{ConfirmReload, HostReported};
use crate::api::Snapshot;
use crate::clock::Clock;
use crate::config::Settings;
use crate::membership::State;
use crate::postgres::provision::members;
use crate::postgres::provision::password::Commit;
use actix::{Actor, Addr, Recipient};
use async_trait::async_trait;
use std::cell::Cell;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

const RELOAD_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Clone)]
pub struct Agent {
    pub dir: PathBuf,
    pub clock: Clock,
    pub snapshots: watch::Receiver<Arc<Snapshot>>,
    pub config: Recipient<ReloadLocal>,
    pub services: Recipient<ConfirmReload>,
    pub coordinator: Recipient<HostReported>,
    /// Shuts the agent down cleanly.
    pub stop: Rc<dyn Fn()>,
    /// The last reload was not confirmed.
    pub must_reload: Cell<bool>,
}

impl Agent {
    #[must_use]
    pub fn start(&self) -> Addr<MembershipActor<Self>> {
        MembershipActor::new(self.clone(), self.clock.clone(), self.coordinator.clone()).start()
    }

    fn settings(&self) -> Arc<Settings> {
        Arc::clone(&self.snapshots.borrow().settings)
    }
}

#[async_trait(?Send)]
impl Host for Agent {
    async fn read<T: Send + 'static>(&self, work: impl StateWork<T>) -> Result<T, HostError> {
        host::read(&self.dir, work).await
    }

    async fn update(&self, work: impl StateWork<State>) -> Result<(), HostError> {
        host::update(&self.dir, work).await
    }

    async fn reload(&self, version: u64) -> Result<(), HostError> {
        if self.must_reload.replace(true) || self.settings().membership.version != version {
            self.config.do_send(ReloadLocal);
        }
        let confirmed = async {
            let mut snapshots = self.snapshots.clone();
            snapshots.wait_for(|now| now.settings.membership.version == version).await.ok()?;
            self.services.send(ConfirmReload).await.ok()
        };
        let response = tokio::time::timeout(RELOAD_TIMEOUT, confirmed).await.ok().flatten();
        let late = || Err("the reload has timed out; see the errors above".to_owned());
        response.unwrap_or_else(late).map_err(HostError::NotReloaded)?;
        self.must_reload.set(false);
        Ok(())
    }

    async fn set_password(&self, commit: Commit) -> Result<(), HostError> {
        Ok(members::set_superuser_password(&self.settings().postgresql, commit).await?)
    }

    async fn end_replication(&self, member: &str) -> Result<(), HostError> {
        Ok(members::end_replication(&self.settings().postgresql, member).await?)
    }

    async fn remove_vote(&self, address: &str) -> Result<(), HostError> {
        host::remove_vote(&self.settings().store, &self.clock, address).await
    }

    async fn erase_backup_secrets(&self) -> Result<(), HostError> {
        Ok(crate::postgres::backup::config_file::erase(&self.settings()).await?)
    }

    fn stop(&self) {
        (self.stop)();
    }
}
