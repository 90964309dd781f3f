//! Starts an agent from a parsed configuration and runs it until it exits.

use super::addresses::{Addresses, BuildTransport, Helpers, StoreFactory, build_session};
use super::unique_name::{self, NameUse};
use super::{Lifecycle, Signal};
use crate::actors::audit::AuditService;
use crate::actors::client_manager::ClientManager;
use crate::actors::config_store::{ConfigSource, ConfigStore};
use crate::actors::coordinator::{Coordinator, Parts};
use crate::actors::dcs_session::{AwaitStore, DcsSession};
use crate::actors::incidents::{IncidentService, isolated_until};
use crate::actors::journal::Journal;
use crate::actors::journal::recorder::Recorder;
use crate::actors::peers::PeerTransport;
use crate::actors::rest::gateway::RestGateway;
use crate::actors::rest::server::{RestServer, StartRest};
use crate::actors::rest::snapshot_publisher::{LogQueue, SnapshotPublisher};
use crate::actors::supervisor::PostgresSupervisor;
use crate::actors::{archive, initialized, membership};
use crate::api::Gateway;
use crate::clock::Clock;
use crate::cluster::{Cluster, DataDir, ServerFacts};
use crate::config::Settings;
use crate::config::settings::SynchronousMode;
use crate::dcs::{DcsError, kubernetes};
use crate::fencing::Fencing;
use crate::fencing::guard::GuardLine;
use crate::fencing::watchdog::{WatchdogLine, WatchdogPlan};
use crate::ha::sync::appearance;
use crate::ha::{Memory, Round, View};
use crate::postgres::{PostgresControl, Server};
use crate::sys::{hangup, notify};
use actix::{Actor, Addr, Context};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{oneshot, watch};

/// Pause between checks of a name that is in use.
const NAME_PAUSE: Duration = Duration::from_secs(2);
const NAME_TRIES_A_LINE: u32 = 30;

/// Timeout of the first inspection of the data directory.
const LOOK_TIMEOUT: Duration = Duration::from_secs(2);

/// Pause between attempts to lock the data directory. The first attempts are faster and are not logged.
const CLAIM_PAUSE: Duration = Duration::from_secs(1);
const CLAIM_QUICK_TRIES: u32 = 20;
/// The wait is logged once a minute.
const CLAIM_TRIES_A_LINE: u32 = 60;

/// Called after each reread of the local configuration, to reconfigure logging.
pub type LocalChange = Box<dyn Fn(&Settings)>;

/// The components of an agent.
pub struct Blueprint {
    pub clock: Clock,
    /// The rules.
    pub decide: fn(&View) -> Round,
    pub config: Box<dyn ConfigSource>,
    pub control: Rc<Server>,
    pub store: StoreFactory,
    pub transport: BuildTransport,
    pub rest: StartRest,
    pub fence: Box<dyn Fencing>,
    /// The connection to the guard, which also receives the fence's reports.
    pub guard: GuardLine,
    pub journal: Journal,
    pub log_queue: LogQueue,
    pub local_change: LocalChange,
}

/// Why an agent could not be started.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error("signals cannot be handled: {0}")]
    Signals(#[from] std::io::Error),
    /// The DCS client could not be built.
    #[error("{0}")]
    Store(String),
    /// A member without its site could be chosen as a synchronous standby in the primary's site.
    #[error("kubernetes.site_label cannot be used: {0}. Label the node and allow `get` on `nodes`, or set `site`")]
    Site(String),
    /// Another agent with this name is running.
    #[error("Can't start; there is already a node named '{0}' running")]
    NameTaken(String),
    /// PostgreSQL cannot distinguish the names of two members.
    #[error(
        "PostgreSQL cannot distinguish the member names '{0}' and '{1}', so neither could be a synchronous \
         standby: give this member a name that differs in an ASCII character within its first 63 bytes"
    )]
    NameNotDistinct(String, String),
    /// A watchdog is required, but none of the configured kind is available.
    #[error("{0}")]
    Watchdog(String),
    /// The REST API could not be started.
    #[error("{0}")]
    Rest(String),
    /// The lifecycle actor stopped without an exit code.
    #[error("the lifecycle actor has failed")]
    Lifecycle,
}

/// Runs an agent and returns its exit code. Must be called within an actix system.
///
/// # Errors
/// The agent could not be started. PostgreSQL has not been touched.
pub async fn run(mut blueprint: Blueprint) -> Result<i32, StartError> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut hangup = signal(SignalKind::hangup())?;
    hangup::release()?;
    let is_enrolled = blueprint.config.settings().membership.dir.is_some();
    let starting = async {
        find_site(blueprint.config.as_mut(), &blueprint.clock).await?;
        let settings = blueprint.config.settings();
        let session = build_session(&blueprint.store, &settings, &blueprint.clock).map_err(StartError::Store)?;
        if settings.webhook.url.is_some() {
            let first_read = first_cluster(&session, &settings);
            isolated_until(first_read, session.clone().recipient(), settings.clone(), blueprint.clock.clone()).await?;
        }
        let cluster = await_unique_name((blueprint.transport)(&settings).as_ref(), &session, &settings).await?;
        let waited = await_data_dir(blueprint.control.as_ref()).await;
        let cluster = if waited { first_cluster(&session, &settings).await? } else { cluster };
        Ok::<_, StartError>((session, cluster))
    };
    let (session, cluster) = tokio::select! {
        started = starting => started?,
        never = release_boot(is_enrolled) => match never {},
        _ = terminate.recv() => return Ok(stop_requested()),
        _ = interrupt.recv() => return Ok(stop_requested()),
    };
    let unsaved = first_dynamic(blueprint.config.as_mut(), &cluster);
    ensure_distinct_name(&blueprint.config.settings(), &cluster, blueprint.control.as_ref()).await?;
    let (lifecycle, mut ended) = assemble(blueprint, session, unsaved)?;
    notify::ready();
    loop {
        tokio::select! {
            code = &mut ended => return code.map_err(|_| StartError::Lifecycle),
            _ = terminate.recv() => lifecycle.do_send(Signal::Stop),
            _ = interrupt.recv() => lifecycle.do_send(Signal::StopAll),
            _ = hangup.recv() => lifecycle.do_send(Signal::Reload),
        }
    }
}

/// Reports readiness although the agent still waits, because `multi-user.target` waits for this service.
async fn release_boot(is_enrolled: bool) -> std::convert::Infallible {
    tokio::time::sleep(Duration::from_secs(if is_enrolled { 5 } else { 60 })).await;
    notify::ready();
    std::future::pending().await
}

/// Handles a stop signal during startup.
fn stop_requested() -> i32 {
    notify::stopping();
    0
}

/// Takes the site from the member's Kubernetes node, if that is configured. Waits for the API like [`first_cluster`].
async fn find_site(config: &mut dyn ConfigSource, clock: &Clock) -> Result<(), StartError> {
    loop {
        match kubernetes::site(&config.settings(), clock).await {
            Ok(Some(site)) => {
                config.set_site(site);
                return Ok(());
            }
            Ok(None) => return Ok(()),
            Err(DcsError::Refused(reason)) => return Err(StartError::Site(reason)),
            Err(error) => tracing::warn!("Waiting: the site cannot be read: {error}"),
        }
        tokio::time::sleep(NAME_PAUSE).await;
    }
}

/// Waits without a time limit until the DCS can be read.
async fn first_cluster(session: &Addr<DcsSession>, settings: &Settings) -> Result<Arc<Cluster>, StartError> {
    let (response, cluster) = oneshot::channel();
    session.do_send(AwaitStore { time_limit: settings.global.retry_timeout, response });
    cluster.await.map_err(|_| StartError::Store("the DCS session has failed".to_owned()))
}

/// Returns the cluster once no other agent has this name. A voter of the embedded store waits instead of exiting:
/// without its vote the store may have no majority, and then the conflicting member key never expires.
async fn await_unique_name(
    transport: &dyn PeerTransport,
    session: &Addr<DcsSession>,
    settings: &Settings,
) -> Result<Arc<Cluster>, StartError> {
    let mut tries: u32 = 0;
    loop {
        let cluster = first_cluster(session, settings).await?;
        let taken = StartError::NameTaken(settings.name.clone());
        let reason = match unique_name::check(transport, &cluster, settings).await {
            NameUse::Free => return Ok(cluster),
            NameUse::Taken if !crate::dcs::runs_raft_node(&settings.store) => return Err(taken),
            NameUse::Taken => format!("{taken}. This agent keeps its node of the embedded store running"),
            NameUse::Unclear => format!("the REST API in the member key of '{}' reports no name", settings.name),
        };
        if tries.is_multiple_of(NAME_TRIES_A_LINE) {
            tracing::warn!("Waiting: {reason}");
            notify::status(&format!("Waiting: {reason}"));
        }
        tokio::time::sleep(NAME_PAUSE).await;
        tries = tries.wrapping_add(1);
    }
}

/// Waits until no other agent holds the data directory, for example one in another container with the same volume.
/// Returns whether the wait was long.
async fn await_data_dir(control: &Server) -> bool {
    let mut tries: u32 = 0;
    while let Err(reason) = control.claim_data_dir() {
        // An agent that was just killed releases the lock within moments.
        if tries >= CLAIM_QUICK_TRIES && (tries - CLAIM_QUICK_TRIES).is_multiple_of(CLAIM_TRIES_A_LINE) {
            tracing::warn!("Waiting: {reason}");
        }
        let pause = if tries < CLAIM_QUICK_TRIES { CLAIM_PAUSE / 20 } else { CLAIM_PAUSE };
        tokio::time::sleep(pause).await;
        tries = tries.saturating_add(1);
    }
    tries > CLAIM_QUICK_TRIES
}

/// In synchronous mode the primary must know which standby has confirmed a commit. A member that already has data may
/// still start; the primary logs a warning about it.
async fn ensure_distinct_name(settings: &Settings, cluster: &Cluster, control: &Server) -> Result<(), StartError> {
    let others = cluster.members.iter().map(|member| member.name.as_str());
    let twin = appearance::twin(&settings.name, others, None);
    let Some(other) = twin.filter(|_| settings.global.synchronous_mode != SynchronousMode::Off) else { return Ok(()) };
    // The disk may hang.
    match tokio::time::timeout(LOOK_TIMEOUT, control.look()).await {
        Ok(ServerFacts { data_dir: DataDir::Empty, .. }) => {
            Err(StartError::NameNotDistinct(settings.name.clone(), other.to_owned()))
        }
        _ => Ok(()),
    }
}

/// Applies the initial dynamic configuration: from the DCS, else the cache file, else `bootstrap.dcs`. Returns whether
/// the cache file is out of date.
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

/// Builds and connects all actors. Adoption of PostgreSQL and the first cycle begin after this returns.
fn assemble(
    blueprint: Blueprint,
    session: Addr<DcsSession>,
    unsaved: bool,
) -> Result<(Addr<Lifecycle>, oneshot::Receiver<i32>), StartError> {
    let Blueprint { clock, decide, config, control, store, transport, .. } = blueprint;
    let Blueprint { rest, fence, guard, journal, log_queue, local_change, .. } = blueprint;
    let (settings, dynamic) = (config.settings(), config.dynamic());
    let watchdog = WatchdogLine::start(WatchdogPlan::new(&settings), clock.clone()).map_err(StartError::Watchdog)?;
    session.do_send(crate::actors::messages::SettingsChanged(settings.clone()));
    let (publisher, snapshots) = SnapshotPublisher::new(settings.clone(), clock.mono(), log_queue);
    let (coordinator_context, lifecycle_context) = (Context::<Coordinator>::new(), Context::<Lifecycle>::new());
    let (coordinator, lifecycle) =
        (actix::AsyncContext::address(&coordinator_context), actix::AsyncContext::address(&lifecycle_context));
    let config = ConfigStore::new(config, unsaved).start();
    let wake = coordinator.clone().recipient();
    let supervisor = PostgresSupervisor::new(control.clone(), clock.clone(), settings.clone(), wake)
        .watched_by(coordinator.clone().recipient())
        .configured_by(config.clone().recipient())
        .start();
    let peers = transport(&settings);
    let clients = ClientManager::new(clock.clone(), snapshots.clone(), peers.clone()).start();
    let fences = (watchdog.clone(), guard.clone());
    let helpers = Helpers::build(&control, &clock, fences, peers, &coordinator, &supervisor, &snapshots);
    let (lines, line_ends) =
        watch::channel(Addresses::rest_lines(&session, &supervisor, &helpers, &coordinator, &config, &clients));
    let (journal, history) = journal.with_history(snapshots.clone(), clock.wall());
    let gateway = RestGateway::new(clock.clone(), snapshots.clone(), line_ends, control.progress(), history.clone());
    let (gateway, incidents, audit) = start_services(gateway, history, transport, &journal);
    let rest = RestServer::new(rest, gateway, settings.clone(), coordinator.clone().recipient())
        .map_err(StartError::Rest)?
        .start();
    let parts = Parts {
        clock: clock.clone(),
        decide,
        partners: Addresses::partners(&session, &supervisor, &helpers, &config),
        fence,
        publisher,
        journal,
        lifecycle: lifecycle.clone().recipient(),
        actor_check: lifecycle.clone().recipient(),
        settings,
        dynamic,
        memory: Memory::default(),
    };
    coordinator_context.run(Coordinator::new(parts));
    let mut addresses = Addresses {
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
        lifecycle: lifecycle.clone(),
        session,
        helpers,
        watchdog,
        guard,
        lines,
        incidents,
        audit,
        membership: None,
    };
    start_background_work(&mut addresses);
    addresses.connect();
    let (end, ended) = oneshot::channel();
    lifecycle_context.run(Lifecycle::new(clock, addresses, local_change, end));
    Ok((lifecycle, ended))
}

/// Starts the work that uses the agent as the REST API does. Without a journal, there is no audit record either.
fn start_services(
    gateway: RestGateway,
    recorder: Arc<Recorder>,
    transport: BuildTransport,
    journal: &Journal,
) -> (Arc<RestGateway>, IncidentService, Option<AuditService>) {
    let (snapshots, clock, gateway) = (gateway.snapshots(), gateway.clock().clone(), Arc::new(gateway));
    crate::actors::backup::start(gateway.clone(), snapshots.clone());
    let incidents =
        IncidentService { log: Arc::clone(&recorder.incidents), gateway: gateway.clone(), transport }.start();
    crate::actors::logins::start(Arc::clone(&recorder), Arc::clone(&gateway));
    let audit = (!journal.is_disabled()).then(|| AuditService { recorder, snapshots, clock, transport }.start());
    (gateway, incidents, audit)
}

fn start_background_work(addresses: &mut Addresses) {
    addresses.membership = membership_host(addresses).map(|agent| (agent.start(), agent));
    let Addresses { control, clock, snapshots, supervisor, .. } = &*addresses;
    archive::start(control, clock, snapshots, supervisor.clone().recipient());
    actix::spawn(initialized::record(snapshots.clone()));
    actix::spawn(crate::actors::certificates::watch(snapshots.clone(), addresses.config.clone().recipient()));
}

/// `None` without `membership.dir`.
fn membership_host(addresses: &Addresses) -> Option<membership::Agent> {
    let lifecycle = addresses.lifecycle.clone();
    Some(membership::Agent {
        dir: addresses.snapshots.borrow().settings.membership.dir.clone()?,
        clock: addresses.clock.clone(),
        snapshots: addresses.snapshots.clone(),
        config: addresses.config.clone().recipient(),
        services: lifecycle.clone().recipient(),
        coordinator: addresses.coordinator.clone().recipient(),
        stop: Rc::new(move || lifecycle.do_send(Signal::Leave)),
        must_reload: false.into(),
    })
}
