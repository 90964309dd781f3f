//! One agent: the real actors on top of the model, in a task set that can be dropped at once to simulate SIGKILL.

use super::faulty_dcs::FaultyDcs;
use super::model_config::{ModelConfig, settings};
use super::model_fence::ModelFence;
use super::model_guard::ModelGuard;
use super::model_peers::ModelPeers;
use super::model_postgres::ModelPostgres;
use super::model_watchdog::driver;
use super::operations::hosts::ModelHost;
use super::world::World;
use actix::{Actor, Addr, AsyncContext, Context, Handler};
use patroni::actors::config_store::{ConfigStore, DataDirExists, Subscribers};
use patroni::actors::coordinator::{AgentDone, CheckActors, Coordinator, Partners, Parts, StopAgent};
use patroni::actors::dcs_session::{DcsSession, WatchStore};
use patroni::actors::journal::Journal;
use patroni::actors::membership::MembershipActor;
use patroni::actors::messages::Ask;
use patroni::actors::peers::Peers;
use patroni::actors::rest::snapshot_publisher::SnapshotPublisher;
use patroni::actors::watchdog::Watchdog;
use patroni::actors::{CallbackRunner, PostgresMonitor, PostgresSupervisor, SlotManager, SyncManager};
use patroni::dcs::Dcs;
use patroni::fencing::watchdog::{Feeder, WatchdogLine, WatchdogPlan};
use patroni::fencing::{Fencing, NoFence};
use patroni::ha::{Memory, Request, Round, View};
use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use tokio::sync::watch;
use tokio::task::{JoinHandle, LocalSet};

pub struct Agent {
    tasks: JoinHandle<()>,
    stalled: watch::Sender<bool>,
    coordinator: Rc<RefCell<Option<Addr<Coordinator>>>>,
}

/// The parameters of an agent.
pub struct Build {
    pub world: Arc<World>,
    pub node: usize,
    pub dcs: Arc<dyn Dcs>,
    pub decide: fn(&View) -> Round,
    pub grants_twice: bool,
    pub fence: bool,
    pub guard: bool,
    /// The first dynamic configuration is that of a standby cluster.
    pub standby: bool,
}

impl Agent {
    /// Starts the agent.
    pub fn start(build: Build) -> Self {
        let now = build.world.now();
        {
            let mut world = build.world.lock();
            let name = world.name(build.node);
            world.log(now, format!("{name} agent started"));
            world.nodes[build.node].agent = true;
            let node = &mut world.nodes[build.node];
            (node.fence, node.server.probe) = Default::default();
            node.guard = build.guard.then(|| ModelGuard::next(node.guard.take()));
            world.nodes[build.node].agent_since = now;
        }
        let coordinator = Rc::new(RefCell::new(None));
        let slot = Rc::clone(&coordinator);
        let tasks = LocalSet::new();
        tasks.spawn_local(async move {
            *slot.borrow_mut() = Some(wire(&build));
        });
        let (stalled, changes) = watch::channel(false);
        Self { tasks: actix::spawn(run_unless_stalled(tasks, changes)), stalled, coordinator }
    }

    /// SIGTERM.
    pub fn stop(&self) {
        if let Some(coordinator) = &*self.coordinator.borrow() {
            coordinator.do_send(StopAgent);
        }
    }

    /// A REST request.
    pub fn ask(&self, request: Request) {
        if let Some(coordinator) = &*self.coordinator.borrow() {
            let (response, receiver) = tokio::sync::oneshot::channel();
            coordinator.do_send(Ask { request, response });
            actix::spawn(receiver);
        }
    }

    /// Suspends or resumes all actors of the agent.
    pub fn stall(&self, stalled: bool) {
        self.stalled.send_replace(stalled);
    }

    /// kill -9.
    pub fn kill(self) {
        self.tasks.abort();
    }
}

async fn run_unless_stalled(mut tasks: LocalSet, mut stalled: watch::Receiver<bool>) {
    while stalled.wait_for(|stalled| !stalled).await.is_ok() {
        tokio::select! {
            biased;
            _ = stalled.wait_for(|stalled| *stalled) => {}
            () = &mut tasks => return,
        }
    }
}

/// A lifecycle actor that handles only the agent's exit.
struct Lifecycle {
    world: Arc<World>,
    node: usize,
}

impl Actor for Lifecycle {
    type Context = Context<Self>;
}

impl Handler<AgentDone> for Lifecycle {
    type Result = ();

    fn handle(&mut self, message: AgentDone, _: &mut Self::Context) {
        let now = self.world.now();
        let mut world = self.world.lock();
        let name = world.name(self.node);
        world.log(now, format!("{name} agent ends: {} {}", message.0.code, message.0.reason));
        world.nodes[self.node].agent = false;
    }
}

impl Handler<CheckActors> for Lifecycle {
    type Result = ();

    /// Actors never fail in the model.
    fn handle(&mut self, _: CheckActors, _: &mut Self::Context) {}
}

impl Handler<DataDirExists> for Lifecycle {
    type Result = ();

    /// The model has no cache file.
    fn handle(&mut self, _: DataDirExists, _: &mut Self::Context) {}
}

fn wire(build: &Build) -> Addr<Coordinator> {
    let (world, node) = (Arc::clone(&build.world), build.node);
    let clock = world.clock.clone();
    let first = world.lock().first_config(build.standby);
    let settings = settings(&world.lock(), node, first);
    let control = Rc::new(ModelPostgres { world: Arc::clone(&world), node });
    let dcs =
        FaultyDcs { inner: Arc::clone(&build.dcs), world: Arc::clone(&world), node, grants_twice: build.grants_twice };
    let session = DcsSession::new(Arc::new(dcs), clock.clone()).start();
    let lifecycle = Lifecycle { world: Arc::clone(&world), node }.start();
    let source = ModelConfig::new(Arc::clone(&settings));
    let dynamic = source.dynamic_now();
    let config = ConfigStore::new(Box::new(source), false).start();
    let log_queue = Arc::new(|| (0, 0));
    let (publisher, snapshots) = SnapshotPublisher::new(Arc::clone(&settings), clock.mono(), log_queue);
    world.lock().nodes[node].snapshot = Some(snapshots);
    let decide = build.decide;
    let fence: Box<dyn Fencing> = match build.fence {
        true => Box::new(ModelFence { world: Arc::clone(&world), node }),
        false => Box::new(NoFence),
    };
    let feeder = Feeder::new(WatchdogPlan::new(&settings), driver).unwrap();
    let line = WatchdogLine::inline(feeder, clock.clone());
    Coordinator::create(|context| {
        let me = context.address();
        let wake = me.clone().recipient();
        world.lock().nodes[node].word.hear = Some(me.clone().recipient());
        let supervisor = PostgresSupervisor::new(control.clone(), clock.clone(), settings.clone(), wake)
            .watched_by(me.clone().recipient())
            .start();
        let monitor = PostgresMonitor::new(control.clone(), clock.clone(), supervisor.clone().recipient())
            .waking(me.clone().recipient())
            .start();
        let peers = Peers::new(clock.clone(), Arc::new(ModelPeers { world: Arc::clone(&world), node })).start();
        config.do_send(Subscribers {
            all: vec![supervisor.clone().recipient(), session.clone().recipient()],
            local_only: Vec::new(),
            reread: Vec::new(),
            heir: None,
        });
        session.do_send(WatchStore(me.clone().recipient()));
        let watchdog = Watchdog::new(line, clock.clone(), &settings, me.clone().recipient()).start();
        let is_enrolled = world.lock().operations.hosts.contains_key(&node);
        let host =
            ModelHost { machine: ModelPostgres { world: Arc::clone(&world), node }, agent: me.clone().recipient() };
        let membership =
            is_enrolled.then(|| MembershipActor::new(host, clock.clone(), me.recipient()).start().recipient());
        let partners = Partners {
            load: session.clone().recipient(),
            store: session.recipient(),
            observe: supervisor.clone().recipient(),
            server: supervisor.clone().recipient(),
            status: monitor.recipient(),
            slots: SlotManager::new(control.clone()).start().recipient(),
            sync: SyncManager::new(control.clone()).start().recipient(),
            peers: peers.recipient(),
            callbacks: CallbackRunner::new(control).start().recipient(),
            watchdog: watchdog.clone().recipient(),
            membership,
            renewals: vec![watchdog.recipient(), supervisor.recipient()],
            config: config.clone().recipient(),
            data_dir_seen: lifecycle.clone().recipient(),
        };
        Coordinator::new(Parts {
            clock,
            decide,
            partners,
            fence,
            publisher,
            journal: Journal::disabled(),
            lifecycle: lifecycle.clone().recipient(),
            actor_check: lifecycle.recipient(),
            settings,
            dynamic,
            memory: Memory::default(),
        })
    })
}
