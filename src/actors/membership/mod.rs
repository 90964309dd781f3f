//! The membership actor, in a cluster that `patroni init` created. It keeps this host's certificate, secrets and list of
//! members up to date, and does this member's part of a rotation or a removal.

mod keeper;
pub mod witness;

use self::keeper::{Host, Keeper};
use super::dcs_session::StoreWrite;
use crate::api::{Gateway, Snapshot};
use crate::clock::Clock;
use crate::cluster::Cluster;
use crate::config::{Settings, Store};
use crate::dcs::DcsError;
use crate::membership::{MembershipError, Stage, State};
use actix::{Actor, Addr, AsyncContext, Context, WrapFuture};
use async_trait::async_trait;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

const RELOAD_TIMEOUT: Duration = Duration::from_secs(30);
/// PostgreSQL, the REST API and the embedded store do not report when they have reread their files.
const RELOAD_DELAY: Duration = Duration::from_secs(1);

/// Runs before the configuration is read: repairs the derived files, and renews an expired certificate.
///
/// # Errors
/// The state cannot be read or written.
pub fn prepare(dir: &Path, clock: &Clock) -> Result<State, MembershipError> {
    let mut state = State::require(dir)?;
    if state.stage != Stage::Removed {
        state.stage = Stage::Started;
        state.renew_expired(clock.wall())?;
        state.save(dir)?;
    }
    Ok(state)
}

/// The agent as the keeper's host.
#[derive(Clone)]
pub struct Agent {
    pub gateway: Arc<dyn Gateway>,
    pub snapshots: watch::Receiver<Arc<Snapshot>>,
    /// Shuts the agent down cleanly.
    pub stop: Rc<dyn Fn()>,
}

pub struct MembershipActor(Option<Keeper<Agent>>);

impl Agent {
    /// Starts the actor, if the configuration has `membership.dir`.
    #[must_use]
    pub fn start(&self) -> Option<Addr<MembershipActor>> {
        let dir = self.gateway.snapshot().settings.membership.dir.clone()?;
        Some(MembershipActor(Some(Keeper::new(self.clone(), dir, self.gateway.clock().clone()))).start())
    }
}

impl Actor for MembershipActor {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        if let Some(keeper) = self.0.take() {
            ctx.spawn(keeper.run().into_actor(self));
        }
    }
}

#[async_trait(?Send)]
impl Host for Agent {
    async fn next_view(&mut self) -> Arc<Cluster> {
        let read_at = |snapshot: &Snapshot| snapshot.cluster.as_ref().map(|(_, at)| *at);
        let before = read_at(&self.snapshots.borrow());
        let next = self.snapshots.wait_for(|now| now.cluster.is_some() && read_at(now) != before).await;
        match next.ok().and_then(|snapshot| snapshot.cluster.clone()) {
            Some((cluster, _)) => cluster,
            // The agent is exiting.
            None => std::future::pending().await,
        }
    }

    async fn load(&self) -> Result<Arc<Cluster>, DcsError> {
        self.gateway.load_cluster().await
    }

    async fn write(&self, write: StoreWrite) -> Result<(), DcsError> {
        match write {
            StoreWrite::Membership(membership) => self.gateway.write_membership(*membership).await,
            StoreWrite::Operation(operation) => self.gateway.write_operation(*operation).await,
            StoreWrite::Failover(request, expect) => self.gateway.write_failover(request, expect).await,
            StoreWrite::Config(data, expect) => self.gateway.write_config(data, expect).await,
        }?;
        // The watch ignores the agent's own writes.
        let gateway = Arc::clone(&self.gateway);
        actix::spawn(async move { gateway.request(crate::ha::Request::Wake).await });
        Ok(())
    }

    fn store(&self) -> Store {
        self.gateway.snapshot().settings.store.clone()
    }

    fn settings(&self) -> Option<Arc<Settings>> {
        Some(Arc::clone(&self.gateway.snapshot().settings))
    }

    fn has_lease(&self) -> bool {
        self.gateway.snapshot().lease_until.is_some_and(|until| until > self.gateway.clock().mono())
    }

    async fn reload(&mut self, version: u64) -> Result<(), String> {
        if self.gateway.snapshot().settings.membership.version == version {
            return Ok(());
        }
        self.gateway.reload();
        // A running server is reloaded only between jobs. Any other reads its files when it starts.
        let is_loaded = |now: &Arc<Snapshot>| {
            let is_deferred = now.server.job.is_some() && now.server.facts.postmaster.is_some();
            now.settings.membership.version == version && !is_deferred
        };
        let loaded = tokio::time::timeout(RELOAD_TIMEOUT, self.snapshots.wait_for(is_loaded)).await.is_ok();
        tokio::time::sleep(RELOAD_DELAY).await;
        loaded.then_some(()).ok_or_else(|| "the configuration was not reloaded; see the errors above".to_owned())
    }

    fn stop(&self) {
        (self.stop)();
    }
}
