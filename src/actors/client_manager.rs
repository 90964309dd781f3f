//! The client manager: starts the thread for `proxy` and `pgbouncer`, and pauses the pools of all members before a
//! planned stop of the primary.

use super::messages::SettingsChanged;
use super::peers::{PeerTransport, UseTransport, http};
use crate::api::Snapshot;
use crate::clients::{self, Clients};
use crate::clock::Clock;
use crate::cluster::{Member, PgState};
use crate::config::hba::{Gap, LoadedRules};
use crate::types::address::api_endpoint;
use actix::{Actor, Context, Handler, Message, Recipient, ResponseFuture};
use futures_util::future::join_all;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::timeout;

/// The supervisor's new state reaches the snapshot within one message.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(1);

/// Sent by the supervisor before a planned stop of the primary. Completes within [`clients::pause_timeout`].
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct PauseAllPools {
    /// This member's server stops, and not that of another cluster.
    pub is_own_stop: bool,
}

/// Sets the recipient of the supervisor's [`PauseAllPools`] messages.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct PausePoolsBy(pub Recipient<PauseAllPools>);

/// Sent by the REST API when the named leader is about to stop. Completes within [`clients::pause_timeout`].
#[derive(Debug, Message)]
#[rtype(result = "Result<(), String>")]
pub struct PausePools(pub String);

/// Asks for the pg_hba rules that the proxy cannot apply.
#[derive(Debug, Message)]
#[rtype(result = "Option<Vec<Gap>>")]
pub struct AskHbaGaps;

/// Asks for the pg_hba rules that the server may have loaded. The sender sets the deadline.
#[derive(Debug, Message)]
#[rtype(result = "Option<LoadedRules>")]
pub struct AskLoadedRules;

/// Asks whether this standby's server refuses new logins.
#[derive(Debug, Message)]
#[rtype(result = "bool")]
pub struct TryLogin;

/// The agent is exiting. Completes when the pools are resumed and the proxy knows, or after a few seconds.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct ReleaseClients(pub clients::Exit);

pub struct ClientManager {
    clock: Clock,
    snapshots: watch::Receiver<Arc<Snapshot>>,
    transport: Arc<dyn PeerTransport>,
    clients: Option<Clients>,
}

impl ClientManager {
    /// Starts the thread if the settings require it.
    #[must_use]
    pub fn new(clock: Clock, snapshots: watch::Receiver<Arc<Snapshot>>, transport: Arc<dyn PeerTransport>) -> Self {
        let settings = Arc::clone(&snapshots.borrow().settings);
        let mut manager = Self { clock, snapshots, transport, clients: None };
        if clients::is_wanted(&settings) {
            manager.start_thread();
        }
        manager
    }

    fn start_thread(&mut self) {
        if self.clients.is_none() {
            let started = Clients::start(self.clock.clone(), self.snapshots.clone(), http::options);
            self.clients = started.inspect_err(|e| tracing::error!("could not run proxy and pgbouncer: {e}")).ok();
        }
    }
}

impl Actor for ClientManager {
    type Context = Context<Self>;
}

impl Handler<PauseAllPools> for ClientManager {
    type Result = ResponseFuture<()>;

    fn handle(&mut self, message: PauseAllPools, _: &mut Self::Context) -> Self::Result {
        Box::pin(pause_all(message, self.snapshots.clone(), Arc::clone(&self.transport), self.clients.clone()))
    }
}

async fn pause_all(
    message: PauseAllPools,
    mut snapshots: watch::Receiver<Arc<Snapshot>>,
    transport: Arc<dyn PeerTransport>,
    own: Option<Clients>,
) {
    let snapshot = Arc::clone(&snapshots.borrow());
    let me = snapshot.settings.name.as_str();
    let Some((limit, (cluster, _))) = clients::pause_timeout(&snapshot.settings).zip(snapshot.cluster.as_ref()) else {
        return;
    };
    if cluster.leader_name().is_some_and(|leader| leader.as_str() != me) {
        return;
    }
    // Members resume as soon as a leader reports `running`, so wait until this one no longer does.
    if message.is_own_stop {
        drop(timeout(SNAPSHOT_TIMEOUT, snapshots.wait_for(|now| now.server.state != PgState::Running)).await);
    }
    let warn = |name: &str, result: Result<(), String>| {
        if let Err(error) = result {
            tracing::warn!("The pools of {name} are not idle, their clients may see errors: {error}");
        }
    };
    let others = cluster.members.iter().filter(|member| member.name != me).map(|member| async {
        warn(member.name.as_str(), pause_member(transport.as_ref(), member, me, limit).await);
    });
    let (own, _) = tokio::join!(pause_own(own, me.to_owned()), join_all(others));
    warn(me, own);
}

async fn pause_member(
    transport: &dyn PeerTransport,
    member: &Member,
    leader: &str,
    limit: Duration,
) -> Result<(), String> {
    let url = api_endpoint(member.data.api_url.as_deref().ok_or("it has no api_url")?, "pgbouncer");
    let body = serde_json::json!({"leader": leader});
    let response = transport.post(&url, &body, limit).await.map_err(|error| format!("POST {url}: {error}"))?;
    match response.status {
        // 501: Python Patroni, which manages no pools.
        200 | 501 => Ok(()),
        status => Err(format!("POST {url}: {status} {}", response.body)),
    }
}

async fn pause_own(clients: Option<Clients>, leader: String) -> Result<(), String> {
    match clients {
        Some(clients) => clients.pause_pools(leader).await,
        None => Ok(()),
    }
}

impl Handler<PausePools> for ClientManager {
    type Result = ResponseFuture<Result<(), String>>;

    fn handle(&mut self, message: PausePools, _: &mut Self::Context) -> Self::Result {
        Box::pin(pause_own(self.clients.clone(), message.0))
    }
}

impl Handler<AskHbaGaps> for ClientManager {
    type Result = Option<Vec<Gap>>;

    fn handle(&mut self, _: AskHbaGaps, _: &mut Self::Context) -> Self::Result {
        self.clients.as_ref()?.hba_gaps()
    }
}

impl Handler<AskLoadedRules> for ClientManager {
    type Result = ResponseFuture<Option<LoadedRules>>;

    fn handle(&mut self, _: AskLoadedRules, _: &mut Self::Context) -> Self::Result {
        // Only the member that asks may have a proxy.
        self.start_thread();
        let clients = self.clients.clone();
        Box::pin(async move { clients?.loaded_rules().await })
    }
}

impl Handler<TryLogin> for ClientManager {
    type Result = ResponseFuture<bool>;

    fn handle(&mut self, _: TryLogin, _: &mut Self::Context) -> Self::Result {
        self.start_thread();
        let clients = self.clients.clone();
        Box::pin(async move {
            let Some(clients) = clients else { return false };
            clients.refuses_logins().await
        })
    }
}

impl Handler<ReleaseClients> for ClientManager {
    type Result = ResponseFuture<()>;

    fn handle(&mut self, message: ReleaseClients, _: &mut Self::Context) -> Self::Result {
        let clients = self.clients.clone();
        Box::pin(async move {
            if let Some(clients) = clients {
                clients.finish(message.0).await;
            }
        })
    }
}

impl Handler<SettingsChanged> for ClientManager {
    type Result = ();

    fn handle(&mut self, message: SettingsChanged, _: &mut Self::Context) {
        if clients::is_wanted(&message.0) {
            self.start_thread();
        }
    }
}

impl Handler<UseTransport> for ClientManager {
    type Result = ();

    fn handle(&mut self, message: UseTransport, _: &mut Self::Context) {
        self.transport = message.0;
    }
}
