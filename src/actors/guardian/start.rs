//! From a read configuration to a running agent, and from there to its exit code.

use super::crew::{BuildTransport, Crew, Helpers, StoreFactory, build_session};
use super::{Guardian, Signal};
use crate::actors::client_manager::ClientManager;
use crate::actors::config_store::{ConfigSource, ConfigStore};
use crate::actors::coordinator::{Coordinator, Parts};
use crate::actors::dcs_session::{AwaitStore, DcsSession};
use crate::actors::journal::Journal;
use crate::actors::peers::PeerTransport;
use crate::actors::rest::gateway::RestGateway;
use crate::actors::rest::server::{RestServer, StartRest};
use crate::actors::rest::snapshot_publisher::{LogQueue, SnapshotPublisher};
use crate::actors::supervisor::PostgresSupervisor;
use crate::clock::Clock;
use crate::cluster::{Cluster, DataDir, ServerFacts};
use crate::config::Settings;
use crate::config::settings::SynchronousMode;
use crate::fencing::Fencing;
use crate::fencing::guard::GuardLine;
use crate::fencing::watchdog::{WatchdogLine, WatchdogPlan};
use crate::ha::sync::appearance;
use crate::ha::{Memory, Round, View};
use crate::postgres::PostgresControl;
use crate::sys::{hangup, notify};
use actix::{Actor, Addr, Context};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{oneshot, watch};

/// A member of our name that answers within this is alive (DCS-36).
const NAMESAKE_TIMEOUT: Duration = Duration::from_secs(3);

/// For a first look at the data directory.
const LOOK_TIMEOUT: Duration = Duration::from_secs(2);

/// Between two tries to have the data directory for this agent alone; the first ones come quicker, and say nothing.
const CLAIM_PAUSE: Duration = Duration::from_secs(1);
const CLAIM_QUICK_TRIES: u32 = 20;
/// Each minute a line says what is waited for.
const CLAIM_TRIES_A_LINE: u32 = 60;

/// Told each time when the local configuration was read again: for the log.
pub type LocalChange = Box<dyn Fn(&Settings)>;

/// What an agent is built from.
pub struct Blueprint {
    /// Time.
    pub clock: Clock,
    /// The rules.
    pub decide: fn(&View) -> Round,
    /// The layers of the configuration.
    pub config: Box<dyn ConfigSource>,
    /// The server.
    pub control: Rc<dyn PostgresControl>,
    /// The store.
    pub store: StoreFactory,
    /// The way to other members.
    pub transport: BuildTransport,
    /// The REST server.
    pub rest: StartRest,
    /// The fence.
    pub fence: Box<dyn Fencing>,
    /// The line to the guard, which the fence's reports go to as well.
    pub guard: GuardLine,
    /// The journal.
    pub journal: Journal,
    /// Lines that wait in the log.
    pub log_queue: LogQueue,
    /// Told when the local configuration was read again.
    pub local_change: LocalChange,
}

/// Why an agent could not be started.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// A signal handler could not be set.
    #[error("signals cannot be handled: {0}")]
    Signals(#[from] std::io::Error),
    /// The client of the store could not be built.
    #[error("{0}")]
    Store(String),
    /// Another agent of this name runs (DCS-36).
    #[error("Can't start; there is already a node named '{0}' running")]
    NameTaken(String),
    /// PostgreSQL would take two members for one.
    #[error(
        "PostgreSQL does not tell the names of the members '{0}' and '{1}' apart, so that neither could be a synchronous \
         standby: give this one a name that differs within its first 63 bytes, in ASCII characters"
    )]
    NameNotDistinct(String, String),
    /// A watchdog is required, and there is none of that kind.
    #[error("{0}")]
    Watchdog(String),
    /// The REST API could not be started.
    #[error("{0}")]
    Rest(String),
    /// The guardian ended without an exit code.
    #[error("the guardian has broken down")]
    Guardian,
}

/// Runs an agent until it ends, and returns its exit code. Must be called within an actix system.
///
/// # Errors
/// It could not be started; PostgreSQL was not touched.
pub async fn run(mut blueprint: Blueprint) -> Result<i32, StartError> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut hangup = signal(SignalKind::hangup())?;
    hangup::release()?;
    let starting = async {
        let settings = blueprint.config.settings();
        let session = build_session(&blueprint.store, &settings).map_err(StartError::Store)?;
        let cluster = first_cluster(&session, &settings).await?;
        ensure_unique_name((blueprint.transport)(&settings).as_ref(), &cluster, &settings.name).await?;
        let waited = await_data_dir(blueprint.control.as_ref()).await;
        let cluster = if waited { first_cluster(&session, &settings).await? } else { cluster };
        Ok::<_, StartError>((session, cluster))
    };
    let (session, cluster) = tokio::select! {
        started = starting => started?,
        _ = terminate.recv() => return Ok(told_to_stop()),
        _ = interrupt.recv() => return Ok(told_to_stop()),
    };
    let unsaved = first_dynamic(blueprint.config.as_mut(), &cluster);
    ensure_distinct_name(&blueprint.config.settings(), &cluster, blueprint.control.as_ref()).await?;
    let (guardian, mut ended) = assemble(blueprint, session, unsaved)?;
    notify::ready();
    loop {
        tokio::select! {
            code = &mut ended => return code.map_err(|_| StartError::Guardian),
            _ = terminate.recv() => guardian.do_send(Signal::Stop),
            _ = interrupt.recv() => guardian.do_send(Signal::Stop),
            _ = hangup.recv() => guardian.do_send(Signal::Reload),
        }
    }
}

/// A signal came before anything was begun.
fn told_to_stop() -> i32 {
    notify::stopping();
    0
}

/// Waits until the store can be read, however long it takes (DCS-08).
async fn first_cluster(session: &Addr<DcsSession>, settings: &Settings) -> Result<Arc<Cluster>, StartError> {
    let (answer, cluster) = oneshot::channel();
    session.do_send(AwaitStore { budget: settings.global.retry_timeout, answer });
    cluster.await.map_err(|_| StartError::Store("the session in the store has broken down".to_owned()))
}

/// Whatever answers under the address of a member of our name is taken for a living one.
async fn ensure_unique_name(transport: &dyn PeerTransport, cluster: &Cluster, name: &str) -> Result<(), StartError> {
    let Some(api_url) = cluster.member(name).and_then(|m| m.data.api_url.as_deref()) else { return Ok(()) };
    let base = api_url.splitn(4, '/').take(3).collect::<Vec<_>>().join("/");
    let liveness = format!("{base}/liveness");
    let asked = transport.get(&liveness, NAMESAKE_TIMEOUT);
    match tokio::time::timeout(NAMESAKE_TIMEOUT, asked).await {
        Ok(Ok(_)) => Err(StartError::NameTaken(name.to_owned())),
        Ok(Err(_)) | Err(_) => Ok(()),
    }
}

/// Waits until no other agent has the data directory: one in another container, say, that has the same volume. Whether it took long.
async fn await_data_dir(control: &dyn PostgresControl) -> bool {
    let mut tries: u32 = 0;
    while let Err(reason) = control.claim_data_dir().await {
        // One that was just killed is gone in a moment.
        if tries >= CLAIM_QUICK_TRIES && (tries - CLAIM_QUICK_TRIES).is_multiple_of(CLAIM_TRIES_A_LINE) {
            tracing::warn!("Waiting: {reason}");
        }
        let pause = if tries < CLAIM_QUICK_TRIES { CLAIM_PAUSE / 20 } else { CLAIM_PAUSE };
        tokio::time::sleep(pause).await;
        tries = tries.saturating_add(1);
    }
    tries > CLAIM_QUICK_TRIES
}

/// With a synchronous mode the primary has to know which standby has confirmed a commit. A member that has data already is not
/// kept from its work: the primary warns of it.
async fn ensure_distinct_name(
    settings: &Settings,
    cluster: &Cluster,
    control: &dyn PostgresControl,
) -> Result<(), StartError> {
    let others = cluster.members.iter().map(|member| member.name.as_str());
    let twin = appearance::twin(&settings.name, others, None);
    let Some(other) = twin.filter(|_| settings.global.synchronous_mode != SynchronousMode::Off) else { return Ok(()) };
    // A disk may hang.
    match tokio::time::timeout(LOOK_TIMEOUT, control.look()).await {
        Ok(ServerFacts { data_dir: DataDir::Empty, .. }) => {
            Err(StartError::NameNotDistinct(settings.name.clone(), other.to_owned()))
        }
        _ => Ok(()),
    }
}

/// The dynamic configuration to begin with: the store's, else the cache's, else `bootstrap.dcs`. Whether it is new to
/// the cache.
fn first_dynamic(config: &mut dyn ConfigSource, cluster: &Cluster) -> bool {
    let settings = config.settings();
    let data = match &cluster.config {
        Some(stored) if !stored.data.is_empty() => &stored.data,
        _ if !config.dynamic().is_empty() => return false,
        _ => match &settings.bootstrap {
            Some(bootstrap) => &bootstrap.dcs,
            None => return false,
        },
    };
    config.set_dynamic(data).unwrap_or_else(|error| {
        tracing::error!(target: "patroni.config", "Exception when setting dynamic_configuration: {error}");
        false
    })
}

/// Builds all actors and connects them. PostgreSQL is looked for, and the first cycle begins, when this returns.
fn assemble(
    blueprint: Blueprint,
    session: Addr<DcsSession>,
    unsaved: bool,
) -> Result<(Addr<Guardian>, oneshot::Receiver<i32>), StartError> {
    let Blueprint { clock, decide, config, control, store, transport, .. } = blueprint;
    let Blueprint { rest, fence, guard, journal, log_queue, local_change, .. } = blueprint;
    let (settings, dynamic) = (config.settings(), config.dynamic());
    let watchdog = WatchdogLine::start(WatchdogPlan::new(&settings), clock.clone()).map_err(StartError::Watchdog)?;
    session.do_send(crate::actors::messages::SettingsChanged(settings.clone()));
    let (publisher, snapshots) = SnapshotPublisher::new(settings.clone(), clock.mono(), log_queue);
    let (coordinator_context, guardian_context) = (Context::<Coordinator>::new(), Context::<Guardian>::new());
    let (coordinator, guardian) =
        (actix::AsyncContext::address(&coordinator_context), actix::AsyncContext::address(&guardian_context));
    let config = ConfigStore::new(config, unsaved).start();
    let wake = coordinator.clone().recipient();
    let supervisor = PostgresSupervisor::new(control.clone(), clock.clone(), settings.clone(), wake)
        .watched_by(coordinator.clone().recipient())
        .start();
    let peers = transport(&settings);
    let clients = ClientManager::new(clock.clone(), snapshots.clone(), peers.clone()).start();
    let helpers = Helpers::build(
        &control,
        &clock,
        (watchdog.clone(), guard.clone()),
        peers,
        &coordinator,
        &supervisor,
        &snapshots,
    );
    let (lines, line_ends) = watch::channel(Crew::rest_lines(&session, &helpers, &coordinator, &config, &clients));
    let (journal, history) = journal.with_history(snapshots.clone());
    let gateway = Arc::new(RestGateway::new(clock.clone(), snapshots.clone(), line_ends, control.progress(), history));
    let rest = RestServer::new(rest, gateway, settings.clone(), coordinator.clone().recipient())
        .map_err(StartError::Rest)?
        .start();
    let parts = Parts {
        clock: clock.clone(),
        decide,
        partners: Crew::partners(&session, &supervisor, &helpers, &config),
        fence,
        publisher,
        journal,
        guardian: guardian.clone().recipient(),
        looker: guardian.clone().recipient(),
        settings,
        dynamic,
        memory: Memory::default(),
    };
    coordinator_context.run(Coordinator::new(parts));
    let crew = Crew {
        clock: clock.clone(),
        snapshots,
        control,
        store,
        transport,
        coordinator,
        supervisor,
        config,
        rest,
        clients,
        guardian: guardian.clone(),
        session,
        helpers,
        watchdog,
        guard,
        lines,
    };
    crew.connect();
    let (end, ended) = oneshot::channel();
    guardian_context.run(Guardian::new(clock, crew, local_change, end));
    Ok((guardian, ended))
}
