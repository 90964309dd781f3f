//! One simulated run: a bootstrap, then episodes of faults, switchovers and pauses. The cluster must be healthy after
//! each.

use super::checked_rules::{take_decisions, take_violations};
use super::checker::check;
use super::faulty_dcs::FaultyDcs;
use super::incidents;
use super::maintenance::StrictFailover;
use super::model_config::{NO_SYNC, Preset, SyncSettings};
use super::node::{Agent, Build};
use super::operator::CATCH_UP;
use super::parts::{FaultKinds, Repair, Tuning};
use super::standby::REMOTE;
use super::stories::Story;
use super::world::World;
use patroni::clock::Clock;
use patroni::dcs::{Dcs, DcsError};
use patroni::ha::request::RestartFilter;
use patroni::ha::{Request, Round, View};
use patroni::types::{Mono, Wall};
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

/// Step of the world.
pub(super) const STEP: Duration = Duration::from_millis(200);
/// Three cycles and a `ttl`, which includes the time for a copy or rewind, recovery and starts.
pub(super) const HEAL_BOUND: Duration = Duration::from_secs(3 * 10 + 30);
/// The first bootstrap with two copies.
const BOOTSTRAP_BOUND: Duration = Duration::from_secs(120);
pub const TIME_LIMIT: Duration = Duration::from_secs(5);

/// Creates a DCS client for a member, or for the operator (`None`).
pub type StoreClients = Rc<dyn Fn(Option<&str>) -> Arc<dyn Dcs>>;

/// How a simulation is run.
#[derive(Clone)]
pub struct Options {
    pub seed: u64,
    pub length: Duration,
    pub preset: Preset,
    pub decide: fn(&View) -> Round,
    pub grants_twice: bool,
    pub fence: bool,
    pub guard: GuardSetup,
    /// Failsafe mode is on, and DCS outages are more frequent.
    pub failsafe: bool,
    pub strict_failover: StrictFailover,
    /// A deliberate defect: members accept a failsafe call and forget it immediately.
    pub forgets: bool,
    /// The synchronous mode changes during the run.
    pub synchronous: bool,
    /// There is a remote server, which the cluster follows at times.
    pub standby: StandbySetup,
    /// The only episodes are returns of old primaries.
    pub returns_only: bool,
    /// Short leases are switched on and off.
    pub short_leases: bool,
    /// The members are in several sites, which are lost at times.
    pub sites: bool,
    /// The DCS is wiped at times, and members replace data directories that pg_rewind cannot repair.
    pub wipes: bool,
    /// Primaries archive their WAL, and standbys have a `restore_command`.
    pub archive: bool,
    /// The seed draws further settings and a few kinds of faults, which come in quick succession.
    pub dense: bool,
    pub store: StoreSetup,
    /// A fixed sequence of events instead of random episodes.
    pub story: Option<Story>,
    /// The episodes are stored operations.
    pub operations: Option<super::operations::Layout>,
}

/// Where the DCS runs.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum StoreSetup {
    External,
    /// It needs a majority of the agents: see `model_voters.rs`.
    OnMembers,
    /// The same with two members, and a witness as the third voter.
    WithWitness,
    /// Each agent runs a node of the real embedded store.
    Raft,
}

/// Whether members have guards.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum GuardSetup {
    Absent,
    There,
    /// A deliberate defect: the guards never act.
    Asleep,
}

/// Whether a cluster is a standby cluster at times.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum StandbySetup {
    Never,
    /// It begins as a primary cluster.
    Later,
    /// It begins as a standby cluster.
    FromBirth,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Outcome {
    pub violations: Vec<String>,
    pub fingerprint: (u64, u64),
    pub commits: u64,
    pub promotions: u64,
    pub switchovers: u64,
    /// How often the cluster became a standby cluster or a primary one.
    pub turns: u64,
    /// How often a fence had to stop a writable server.
    pub fenced: u64,
    /// How often a guard had to do so for a dead agent.
    pub guarded: u64,
    /// How often a client was told that its commits are safe.
    pub promises: u64,
    pub simulated: Duration,
    /// The names of the decisions that have occurred.
    pub decisions: BTreeSet<String>,
    pub last_lines: String,
}

/// A cluster under simulation.
pub struct Cluster {
    pub world: Arc<World>,
    agents: RefCell<Vec<Option<Agent>>>,
    clients: StoreClients,
    pub operator: Arc<dyn Dcs>,
    pub options: Options,
    pub sync: Cell<SyncSettings>,
    pub short_ttl: Cell<Option<u64>>,
    pub fault_kinds: Option<FaultKinds>,
    began: Mono,
}

/// Runs one cluster on its own paused clock. Blocks the thread.
pub fn run(options: Options, clients: impl FnOnce(&Arc<World>) -> StoreClients + 'static) -> Outcome {
    // The model of the remote server supports neither.
    let synchronous = options.synchronous && options.standby == StandbySetup::Never;
    let wipes = options.wipes && options.standby == StandbySetup::Never;
    let options = Options { synchronous, wipes, ..options };
    on_paused_clock(async move |clock| {
        let names = ["a", "b", "c", REMOTE];
        let count = match (options.store, options.standby) {
            (StoreSetup::WithWitness, _) => 2,
            (_, StandbySetup::Never) => 3,
            _ => 4,
        };
        let world = World::new(clock, options.seed, &names[..count]);
        world.lock().archive.is_used = options.archive && options.standby == StandbySetup::Never;
        if options.sites {
            let layout = world.lock().rng.choice(super::sites::LAYOUTS).unwrap();
            world.lock().sites = layout;
        }
        let clients = clients(&world);
        Cluster::new(world, clients, options).run().await
    })
}

pub fn on_paused_clock(run: impl AsyncFnOnce(Clock) -> Outcome) -> Outcome {
    let runtime = || tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
    let _printing =
        std::env::var_os("PATRONI_SIM_LOG").map(|_| tracing::subscriber::set_default(super::trace::Printer));
    let start = "2026-01-01T00:00:00Z".parse::<Wall>().unwrap();
    actix::System::with_tokio_rt(runtime).block_on(async move { run(Clock::tokio(start)).await })
}

impl Cluster {
    pub fn new(world: Arc<World>, clients: StoreClients, options: Options) -> Rc<Self> {
        let agents = (0..world.lock().members()).map(|_| None).collect();
        super::model_watchdog::install(&world);
        let fault_kinds = {
            let mut world = world.lock();
            world.has_embedded_store = options.store == StoreSetup::Raft;
            (world.preset, world.guards) = (options.preset, options.guard != GuardSetup::Absent);
            world.voters.is_used = options.store != StoreSetup::External;
            world.voters.is_real = options.store == StoreSetup::Raft;
            world.voters.witness = (options.store == StoreSetup::WithWitness).then_some(true);
            world.maintenance.strict_failover = options.strict_failover;
            world.failsafe.begin(options.failsafe, options.forgets);
            if options.dense && options.story.is_some() {
                world.tuning = Tuning { has_watchdog: true, has_pre_promote: true, ..Tuning::default() };
            } else if options.dense && options.preset == Preset::Patroni {
                world.tuning = Tuning::draw(&mut world.rng);
                // As in Patroni, only pg_rewind repairs a member of a standby cluster.
                if options.standby != StandbySetup::Never && world.tuning.repair == Repair::Remove {
                    world.tuning.repair = Repair::Rewind;
                }
            }
            world.bootstrap_fails = options.dense && (options.story.is_some() || world.rng.bool());
            options.dense.then(|| FaultKinds::draw(&mut world.rng))
        };
        Rc::new(Self {
            began: world.now(),
            agents: RefCell::new(agents),
            world,
            operator: clients(None),
            clients,
            options,
            sync: Cell::new(NO_SYNC),
            short_ttl: Cell::new(None),
            fault_kinds,
        })
    }

    pub fn outcome(&self) -> Outcome {
        let world = self.world.lock();
        Outcome {
            violations: [world.violations.clone(), take_violations()].concat(),
            fingerprint: world.fingerprint(),
            commits: world.commits,
            promotions: world.promotions,
            switchovers: world.switchovers,
            turns: world.standby.turns,
            fenced: world.fenced,
            guarded: world.guarded,
            promises: world.promise.given,
            simulated: self.world.now().since(self.began),
            decisions: take_decisions(),
            last_lines: world.last_lines(),
        }
    }

    async fn run(self: Rc<Self>) -> Outcome {
        let mover = Rc::clone(&self);
        let steps = actix::spawn(async move {
            loop {
                sleep(STEP).await;
                mover.world.tick();
                check(&mover.world);
                incidents::step(&mover.world);
                mover.release();
                mover.reset_hosts();
            }
        });
        let end = self.world.now() + self.options.length;
        if self.options.standby == StandbySetup::FromBirth {
            let now = self.world.now();
            let mut world = self.world.lock();
            world.standby.section = true;
            world.found_remote(now);
        }
        if self.is_enrolled() {
            self.enrol_hosts().await;
        }
        for node in 0..self.nodes() {
            self.start_agent(node);
            self.wait(0, if self.options.dense { 0 } else { 3000 }).await;
        }
        self.heal("bootstrap", BOOTSTRAP_BOUND).await;
        self.world.lock().promise.slow = self.options.synchronous;
        if self.options.wipes {
            self.write_config().await;
        }
        if self.options.preset == Preset::Init || self.options.synchronous && self.options.story.is_none() {
            self.change_sync().await;
        }
        self.world.lock().promise.needs_two_disks = self.is_enrolled() && self.nodes() == 3;
        if let Some(story) = self.options.story {
            self.note_ttl();
            self.run_story(story).await;
        }
        while self.world.now() < end && self.world.lock().violations.is_empty() {
            self.wait(5_000, if self.options.dense { 15_000 } else { 60_000 }).await;
            self.note_ttl();
            if self.options.short_leases && self.world.lock().rng.u32(0..3) == 0 {
                self.change_ttl().await;
                // The next episode may start during the change.
                self.wait(0, 4_000).await;
            }
            self.episode().await;
            incidents::check_records(&self.world);
        }
        steps.abort();
        self.outcome()
    }

    /// For a healthy cluster: the checker's grace periods follow the configured `ttl` from now on.
    pub fn note_ttl(&self) {
        let ttl = self.config()["ttl"].as_u64().unwrap();
        self.world.lock().ttl = Duration::from_secs(ttl);
    }

    /// Executes the releases of leader keys that guards have started.
    pub(super) fn release(&self) {
        let released = std::mem::take(&mut self.world.lock().released);
        for (node, version) in released {
            let name = self.world.lock().name(node);
            self.world.log(format!("{name} guard gives the leader key up"));
            let (inner, world) = ((self.clients)(Some(&name)), Arc::clone(&self.world));
            let dcs = FaultyDcs { inner, world, node, grants_twice: false };
            actix::spawn(async move {
                for _ in 0..3 {
                    match dcs.release_leader_at(version, TIME_LIMIT).await {
                        Err(DcsError::Unreachable(_) | DcsError::Unknown(_)) => sleep(STEP).await,
                        Ok(()) | Err(_) => return,
                    }
                }
            });
        }
    }

    /// Waits until the cluster is healthy, and restarts agents that exit.
    pub(super) async fn heal(&self, what: &str, bound: Duration) {
        let bound = if self.options.synchronous { bound + CATCH_UP } else { bound };
        let mut since = self.world.now();
        loop {
            if self.world.lock().consent_delays_switchover(self.world.now()) {
                since = self.world.now();
            }
            self.world.lock().stop_abandoned_standbys(self.world.now());
            self.restart_ended();
            self.discard_kept_data().await;
            let mut state = self.check_health();
            // Before the first mode is requested, the operator does not know what to expect.
            if state.is_ok() && self.options.synchronous && what != "bootstrap" {
                state = self.sync_settled().await;
            }
            match state {
                Ok(()) => break,
                Err(why) if self.world.now().since(since) > bound => {
                    let now = self.world.now();
                    let text = format!("not healed {} s after {what}: {why}", bound.as_secs());
                    return self.world.lock().violate(now, text);
                }
                Err(_) => sleep(STEP).await,
            }
        }
        let took = self.world.now().since(since);
        self.world.log(format!("healthy {:.1} s after {what}", took.as_secs_f64()));
        self.settle();
        let mut world = self.world.lock();
        world.promise.settle();
        world.excuses.healed = self.world.now();
        world.take_images(self.world.now());
    }

    /// The nodes of the real embedded store have fixed partners, so no host can begin alone.
    pub fn is_enrolled(&self) -> bool {
        self.options.preset == Preset::Init && self.options.store != StoreSetup::Raft
    }

    pub fn restart_ended(&self) {
        (0..self.nodes()).for_each(|node| self.restart_ended_agent(node));
    }

    pub fn restart_ended_agent(&self, node: usize) {
        let (alive, off) = {
            let world = self.world.lock();
            (world.nodes[node].agent, world.nodes[node].off)
        };
        if !alive && !off {
            self.restart_agent(node);
        }
    }

    pub(super) fn nodes(&self) -> usize {
        self.agents.borrow().len()
    }

    /// The writable primary with the key.
    pub(super) fn primary(&self) -> Option<usize> {
        let now = self.world.now();
        let world = self.world.lock();
        (0..world.nodes.len()).find(|n| world.nodes[*n].server.writable(now) && world.has_lease(*n, now))
    }

    pub(super) async fn wait(&self, least_ms: u64, most_ms: u64) {
        let span = self.world.lock().span(least_ms, most_ms);
        sleep(span).await;
    }

    pub fn cut(&self, a: usize, b: usize, cut: bool) {
        let mut world = self.world.lock();
        world.cut[a][b] = cut;
        world.cut[b][a] = cut;
    }

    pub fn start_agent(&self, node: usize) {
        let is_removed = self.world.lock().is_removed(node);
        if self.agents.borrow()[node].is_some() || is_removed || self.world.lock().nodes[node].off {
            return;
        }
        let name = self.world.lock().name(node);
        let cluster = self.world.lock().cluster_of(node);
        let build = Build {
            world: Arc::clone(&self.world),
            node,
            dcs: (self.clients)(Some(&name)),
            decide: self.options.decide,
            grants_twice: self.options.grants_twice,
            fence: self.options.fence,
            guard: self.options.guard == GuardSetup::There,
            standby: self.options.standby == StandbySetup::FromBirth || cluster > 0,
        };
        self.agents.borrow_mut()[node] = Some(Agent::start(build));
    }

    pub fn kill_agent(&self, node: usize) {
        if let Some(agent) = self.agents.borrow_mut()[node].take() {
            agent.kill();
            let now = self.world.now();
            let mut world = self.world.lock();
            let name = world.name(node);
            world.nodes[node].agent = false;
            world.nodes[node].stalled = false;
            world.nodes[node].snapshot = None;
            world.log(now, format!("{name} agent is gone"));
        }
    }

    pub fn stall_agent(&self, node: usize, stalled: bool) {
        if let Some(agent) = &self.agents.borrow()[node] {
            agent.stall(stalled);
            self.world.lock().nodes[node].stalled = stalled;
        }
    }

    pub fn restart_agent(&self, node: usize) {
        self.kill_agent(node);
        self.start_agent(node);
    }

    /// POST /restart.
    pub fn restart_server(&self, node: usize) {
        self.world.lock().note_stop_request(node, self.world.now());
        let (filter, body) = (RestartFilter::default(), serde_json::Map::new());
        self.ask(node, Request::Restart { schedule: None, schedule_text: None, filter, timeout: None, body });
    }

    pub fn ask(&self, node: usize, request: Request) {
        if let Some(agent) = &self.agents.borrow()[node] {
            agent.ask(request);
        }
    }

    pub fn power_off(&self, node: usize) {
        self.kill_agent(node);
        let mut world = self.world.lock();
        world.end_process(node, self.world.now(), "power lost");
        world.nodes[node].guard = None;
        (world.nodes[node].off, world.nodes[node].reset_at) = (true, None);
    }

    /// Something has happened after which a member may be promoted.
    pub fn excuse_failover(&self) {
        self.world.lock().excuses.last = self.world.now();
    }

    /// A new session of this member with the DCS.
    pub fn client_of(&self, node: usize) -> Arc<dyn Dcs> {
        let name = self.world.lock().name(node);
        (self.clients)(Some(&name))
    }

    pub fn violate(&self, text: String) {
        self.world.lock().violate(self.world.now(), text);
    }

    /// Waits until `find` returns something, for at most `timeout`.
    pub async fn wait_for<T>(&self, timeout: Duration, find: impl Fn() -> Option<T>) -> Option<T> {
        let deadline = self.world.now() + timeout;
        loop {
            let found = find();
            if found.is_some() || self.world.now() >= deadline {
                return found;
            }
            sleep(STEP / 2).await;
        }
    }

    pub fn stop_agent(&self, node: usize) {
        if let Some(agent) = &self.agents.borrow()[node] {
            self.world.log("SIGTERM".to_owned());
            self.world.lock().note_stop_request(node, self.world.now());
            agent.stop();
        }
    }
}
