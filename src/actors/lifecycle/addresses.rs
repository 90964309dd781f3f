//! The actors of an agent and their construction.

use super::Lifecycle;
use crate::actors::callback_runner::CallbackRunner;
use crate::actors::citus::{AnnounceTo, CitusManager};
use crate::actors::client_manager::{ClientManager, PausePoolsBy};
use crate::actors::config_store::{ConfigStore, Subscribers};
use crate::actors::coordinator::{Coordinator, Partners};
use crate::actors::dcs_session::{DcsSession, WatchStore};
use crate::actors::membership::{Agent, MembershipActor};
use crate::actors::messages::ReportTo;
use crate::actors::monitor::PostgresMonitor;
use crate::actors::peers::{PeerTransport, Peers, UseTransport};
use crate::actors::rest::gateway::Lines;
use crate::actors::rest::server::RestServer;
use crate::actors::slot_manager::SlotManager;
use crate::actors::supervisor::PostgresSupervisor;
use crate::actors::sync_manager::SyncManager;
use crate::actors::watchdog::Watchdog;
use crate::api::Snapshot;
use crate::clock::Clock;
use crate::config::Settings;
use crate::dcs::{self, Dcs};
use crate::fencing::guard::GuardLine;
use crate::fencing::watchdog::WatchdogLine;
use crate::postgres::Server;
use actix::{Actor, Addr};
use std::rc::Rc;
use std::sync::Arc;
use tokio::sync::watch;

/// Builds the DCS client. Called again after the DCS session has failed.
pub type StoreFactory = Arc<dyn Fn(&Settings) -> Result<Arc<dyn Dcs>, String> + Send + Sync>;

/// Builds the transport to other members.
pub(super) type BuildTransport = fn(&Settings) -> Arc<dyn PeerTransport>;

/// The addresses of all actors.
pub(super) struct Addresses {
    pub clock: Clock,
    pub snapshots: watch::Receiver<Arc<Snapshot>>,
    pub control: Rc<Server>,
    pub store: StoreFactory,
    pub transport: BuildTransport,
    pub coordinator: Addr<Coordinator>,
    pub supervisor: Addr<PostgresSupervisor>,
    pub config: Addr<ConfigStore>,
    pub rest: Addr<RestServer>,
    pub clients: Addr<ClientManager>,
    pub lifecycle: Addr<Lifecycle>,
    pub session: Addr<DcsSession>,
    pub helpers: Helpers,
    /// Outlives the watchdog actor, because only the device's thread knows whether it is armed.
    pub watchdog: WatchdogLine,
    /// Also outlives the watchdog actor.
    pub guard: GuardLine,
    pub lines: watch::Sender<Lines>,
    pub incidents: crate::actors::incidents::IncidentService,
    pub audit: Option<crate::actors::audit::AuditService>,
    /// Only in a cluster that `patroni init` created.
    pub membership: Option<(Addr<MembershipActor<Agent>>, Agent)>,
}

/// Actors that can be restarted, because all their state can be recovered.
#[derive(Clone)]
pub(super) struct Helpers {
    monitor: Addr<PostgresMonitor>,
    slots: Addr<SlotManager>,
    sync: Addr<SyncManager>,
    callbacks: Addr<CallbackRunner>,
    peers: Addr<Peers>,
    watchdog: Addr<Watchdog>,
    /// Only in a Citus cluster.
    citus: Option<Addr<CitusManager>>,
}

/// `None` outside a Citus cluster.
fn build_citus(
    control: &Rc<Server>,
    clock: &Clock,
    settings: &Settings,
    snapshots: &watch::Receiver<Arc<Snapshot>>,
    transport: &Arc<dyn PeerTransport>,
) -> Option<Addr<CitusManager>> {
    let citus = settings.citus.clone()?;
    match dcs::connect_to_groups(&settings.store, &settings.namespace, &settings.scope, clock) {
        Ok(groups) => {
            let (control, snapshots, transport) = (control.clone(), snapshots.clone(), transport.clone());
            Some(CitusManager::new(clock.clone(), citus, groups, control, snapshots, transport).start())
        }
        Err(error) => {
            tracing::error!("the groups of the Citus cluster cannot be read: {error}");
            None
        }
    }
}

impl Helpers {
    pub(super) fn build(
        control: &Rc<Server>,
        clock: &Clock,
        (watchdog, guard): (WatchdogLine, GuardLine),
        transport: Arc<dyn PeerTransport>,
        coordinator: &Addr<Coordinator>,
        supervisor: &Addr<PostgresSupervisor>,
        snapshots: &watch::Receiver<Arc<Snapshot>>,
    ) -> Self {
        let settings = &*Arc::clone(&snapshots.borrow().settings);
        Self {
            citus: build_citus(control, clock, settings, snapshots, &transport),
            monitor: PostgresMonitor::new(control.clone(), clock.clone(), supervisor.clone().recipient())
                .waking(coordinator.clone().recipient())
                .start(),
            slots: SlotManager::new(control.clone()).start(),
            sync: SyncManager::new(control.clone()).start(),
            callbacks: CallbackRunner::new(control.clone()).start(),
            peers: Peers::new(clock.clone(), transport).start(),
            watchdog: Watchdog::new(watchdog, clock.clone(), settings, coordinator.clone().recipient())
                .guarded(guard, settings)
                .start(),
        }
    }

    fn all_there(&self) -> bool {
        self.monitor.connected()
            && self.slots.connected()
            && self.sync.connected()
            && self.callbacks.connected()
            && self.peers.connected()
            && self.watchdog.connected()
            && self.citus.as_ref().is_none_or(Addr::connected)
    }
}

/// Builds the DCS client and its session on this thread. A separate thread would cost two wake-ups for every step of a
/// cycle.
pub(super) fn build_session(
    factory: &StoreFactory,
    settings: &Settings,
    clock: &Clock,
) -> Result<Addr<DcsSession>, String> {
    let built = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| factory(settings)));
    let dcs = built.map_err(|_| "the DCS client could not be created".to_owned())??;
    Ok(DcsSession::new(dcs, clock.clone()).start())
}

impl Addresses {
    fn settings(&self) -> Arc<Settings> {
        self.snapshots.borrow().settings.clone()
    }

    /// The recipients of the coordinator's requests.
    pub(super) fn partners(
        session: &Addr<DcsSession>,
        supervisor: &Addr<PostgresSupervisor>,
        helpers: &Helpers,
        config: &Addr<ConfigStore>,
    ) -> Partners {
        Partners {
            load: session.clone().recipient(),
            store: session.clone().recipient(),
            observe: supervisor.clone().recipient(),
            server: supervisor.clone().recipient(),
            status: helpers.monitor.clone().recipient(),
            slots: helpers.slots.clone().recipient(),
            sync: helpers.sync.clone().recipient(),
            peers: helpers.peers.clone().recipient(),
            callbacks: helpers.callbacks.clone().recipient(),
            watchdog: helpers.watchdog.clone().recipient(),
            membership: None,
            renewals: vec![helpers.watchdog.clone().recipient(), supervisor.clone().recipient()],
            config: config.clone().recipient(),
            data_dir_seen: config.clone().recipient(),
        }
    }

    /// The recipients of the REST API's requests.
    pub(super) fn rest_lines(
        session: &Addr<DcsSession>,
        supervisor: &Addr<PostgresSupervisor>,
        helpers: &Helpers,
        coordinator: &Addr<Coordinator>,
        config: &Addr<ConfigStore>,
        clients: &Addr<ClientManager>,
    ) -> Lines {
        Lines {
            status: helpers.monitor.clone().recipient(),
            read: session.clone().recipient(),
            write: session.clone().recipient(),
            check: session.clone().recipient(),
            ask: coordinator.clone().recipient(),
            hear: coordinator.clone().recipient(),
            journal: coordinator.clone().recipient(),
            checkup: helpers.monitor.clone().recipient(),
            peers: helpers.peers.clone().recipient(),
            rehearse: helpers.peers.clone().recipient(),
            pools: clients.clone().recipient(),
            loaded_rules: clients.clone().recipient(),
            try_login: clients.clone().recipient(),
            hba_gaps: clients.clone().recipient(),
            probe: supervisor.clone().recipient(),
            reload: config.clone().recipient(),
            groups: helpers.citus.as_ref().map(|manager| manager.clone().recipient()),
            citus: helpers.citus.as_ref().map(|manager| manager.clone().recipient()),
        }
    }

    /// Distributes the addresses, at startup and after an actor was restarted.
    pub(super) fn connect(&self) {
        let (session, helpers) = (&self.session, &self.helpers);
        let membership = self.membership.as_ref().map(|(actor, _)| actor.clone().recipient());
        self.coordinator
            .do_send(Partners { membership, ..Self::partners(session, &self.supervisor, helpers, &self.config) });
        self.coordinator.do_send(ReportTo(session.clone().recipient()));
        self.lines.send_replace(Self::rest_lines(
            session,
            &self.supervisor,
            helpers,
            &self.coordinator,
            &self.config,
            &self.clients,
        ));
        self.supervisor.do_send(PausePoolsBy(self.clients.clone().recipient()));
        session.do_send(WatchStore(self.coordinator.clone().recipient()));
        if let Some(manager) = &helpers.citus {
            self.supervisor.do_send(AnnounceTo(manager.clone().recipient()));
        }
        self.config.do_send(Subscribers {
            heir: Some(self.coordinator.clone().recipient()),
            all: [
                session.clone().recipient(),
                self.supervisor.clone().recipient(),
                helpers.watchdog.clone().recipient(),
                self.rest.clone().recipient(),
            ]
            .into_iter()
            .chain(helpers.citus.iter().map(|manager| manager.clone().recipient()))
            .collect(),
            local_only: vec![
                self.coordinator.clone().recipient(),
                self.lifecycle.clone().recipient(),
                self.clients.clone().recipient(),
            ],
            reread: [
                session.clone().recipient(),
                self.supervisor.clone().recipient(),
                self.rest.clone().recipient(),
                self.lifecycle.clone().recipient(),
            ]
            .into_iter()
            .chain(helpers.citus.iter().map(|manager| manager.clone().recipient()))
            .collect(),
        });
    }

    /// Rebuilds the transport to other members, whose settings or certificates may have changed.
    pub(super) fn renew_transport(&self, settings: &Settings) {
        let transport = (self.transport)(settings);
        if let Some(manager) = &self.helpers.citus {
            manager.do_send(UseTransport(transport.clone()));
        }
        self.clients.do_send(UseTransport(transport.clone()));
        self.helpers.peers.do_send(UseTransport(transport));
    }

    /// The name of a failed actor that cannot be restarted because its state would be lost.
    pub(super) fn broken_for_good(&self) -> Option<&'static str> {
        [
            ("the coordinator", self.coordinator.connected()),
            ("the PostgreSQL supervisor", self.supervisor.connected()),
            ("the config store", self.config.connected()),
            ("the REST actor", self.rest.connected()),
        ]
        .into_iter()
        .find_map(|(name, there)| (!there).then_some(name))
    }

    /// Restarts the actors that have failed.
    pub(super) fn rebuild(&mut self) {
        if !self.helpers.all_there() {
            tracing::error!("an actor has failed; restarting it");
            let settings = self.settings();
            let transport = (self.transport)(&settings);
            let (coordinator, supervisor) = (&self.coordinator, &self.supervisor);
            let line = (self.watchdog.clone(), self.guard.clone());
            self.helpers =
                Helpers::build(&self.control, &self.clock, line, transport, coordinator, supervisor, &self.snapshots);
            self.connect();
        }
        if let Some((_, agent)) = self.membership.take_if(|(actor, _)| !actor.connected()) {
            tracing::error!("the membership actor has failed; restarting it");
            self.membership = Some((agent.start(), agent));
            self.connect();
        }
        if !self.session.connected() {
            tracing::error!("the DCS session has failed; restarting it");
            match build_session(&self.store, &self.settings(), &self.clock) {
                Ok(session) => {
                    self.session = session;
                    self.connect();
                }
                // Retried at the next check.
                Err(error) => tracing::error!("could not restart the DCS session: {error}"),
            }
        }
    }
}
