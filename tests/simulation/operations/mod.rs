//! Runs of stored operations: rolling restarts, upgrades, restores, rotations, removals, and switches between two clusters.

mod checker;
pub mod disk;
mod episodes;
pub mod hosts;
mod losses;
mod operator;
mod restores;
mod runs;
mod second;

use super::model_config::{Preset, SyncSettings};
use super::published::Published;
use super::run::{Cluster, Options, Outcome, STEP, on_paused_clock};
use super::standby::REMOTE;
use super::stories::Story;
use super::wal::Position;
use super::world::{Inner, World};
use crate::memory_dcs::MemoryStore;
use patroni::cluster::operation::RestoreStep;
use patroni::cluster::{Keys, Operation};
use patroni::dcs::Dcs;
use patroni::membership::State;
use patroni::types::Mono;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

const NAMES: [&str; 4] = ["a", "b", "c", "d"];
/// The delay of the reporting member. After each start, it replays its own WAL for this long before it connects.
pub const DELAY: Duration = Duration::from_secs(100);
const SCOPES: [&str; 2] = ["sim", "other"];

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub enum Layout {
    #[default]
    Three,
    Four,
    /// Three members from `patroni init`.
    Enrolled,
    /// Those and `d`, a delayed reporting member.
    Reporting,
    /// `a` and `b`, and their standby cluster `c` and `d`.
    Pair,
    /// Three members with a backup repository.
    Backups,
}

/// The part of the world that only operations use.
#[derive(Default)]
pub struct Model {
    layout: Layout,
    versions: Vec<disk::Version>,
    repository: restores::Repository,
    pub hosts: BTreeMap<usize, State>,
    /// Every second run of `pg_upgrade` and the like fails.
    programs_fail: bool,
    /// The replay of a restore fails on this node, or takes this much longer.
    failing_node: Option<usize>,
    slow_node: Option<(usize, Duration)>,
    /// The time for which the stop of a primary waits for its archiver.
    pub archive_backlog: Duration,
    /// The newest commit that a client was told to be safe, and the last primary.
    acknowledged: Option<(Position, usize)>,
    accepted: checker::Accepted,
    /// How often a member has written a record.
    writes: u64,
}

impl Inner {
    pub fn cluster_of(&self, node: usize) -> usize {
        if self.operations.layout == Layout::Pair { node / 2 } else { 0 }
    }

    pub fn is_reporting(&self, node: usize) -> bool {
        self.operations.layout == Layout::Reporting && node == 3
    }

    /// The server that this node reaches under an upstream's name. With several hosts, libpq chooses the primary.
    pub fn upstream(&self, node: usize, name: &str) -> Option<usize> {
        if self.operations.layout != Layout::Pair || name != REMOTE {
            return self.find(name);
        }
        let is_primary = |other: usize| self.nodes[other].server.process.as_ref().is_some_and(|p| !p.in_recovery);
        (0..self.nodes.len()).find(|other| self.cluster_of(*other) != self.cluster_of(node) && is_primary(*other))
    }

    pub fn note_operation(&mut self, node: usize, operation: &Operation, now: Mono) {
        self.operations.writes += 1;
        let is_irreversible =
            operation.is_running() && operation.restore().is_some_and(|it| it.step >= RestoreStep::Install);
        self.operations.accepted.is_irreversible |= is_irreversible;
        let members = operation.upgrade().map(|it| it.members.values().map(|it| it.progress).collect::<Vec<_>>());
        let (name, error) = (self.name(node), operation.error.as_deref().unwrap_or_default());
        self.log(now, format!("{name} records {} {:?} {error}", operation.summary(), members.unwrap_or_default()));
    }
}

/// One or two clusters with their operator.
struct Run {
    agents: Rc<Cluster>,
    layout: Layout,
    store: MemoryStore,
    /// The operator's client for each cluster.
    clients: Vec<Arc<dyn Dcs>>,
    /// A snapshot of the DCS from the previous episode.
    old_snapshot: RefCell<Option<operator::Snapshot>>,
}

impl std::ops::Deref for Run {
    type Target = Cluster;

    fn deref(&self) -> &Cluster {
        &self.agents
    }
}

fn keys(cluster: usize) -> Keys {
    Keys::new("service", SCOPES[cluster])
}

/// Runs on its own paused clock, and blocks the thread.
pub fn run(options: Options, layout: Layout) -> Outcome {
    run_with(options, layout, async |run, end| run.run(end).await)
}

/// `course` begins when all members are in service, and gets the end of the run's length.
fn run_with(options: Options, layout: Layout, course: impl AsyncFnOnce(&Run, Mono)) -> Outcome {
    on_paused_clock(async |clock| {
        let names =
            if matches!(layout, Layout::Four | Layout::Pair | Layout::Reporting) { &NAMES[..] } else { &NAMES[..3] };
        let (store, world) = (MemoryStore::new(clock.clone()), World::new(clock, options.seed, names));
        world.lock().operations.layout = layout;
        let shared = store.clone();
        let sessions = Rc::new(move |member: Option<&str>| -> Arc<dyn Dcs> {
            let keys = keys(usize::from(layout == Layout::Pair && member >= Some("c")));
            match member {
                Some(name) => Arc::new(shared.session(&keys, name, Duration::from_secs(30))),
                None => Arc::new(shared.without_session(&keys)),
            }
        });
        let clusters = 0..=usize::from(layout == Layout::Pair);
        let clients = clusters.map(|cluster| Arc::new(store.without_session(&keys(cluster))) as Arc<dyn Dcs>).collect();
        let agents = Cluster::new(world, sessions, options);
        let run = Run { agents, layout, store, clients, old_snapshot: RefCell::default() };
        tokio::select! {
            biased;
            () = run.step_until_violation() => {}
            () = async {
                let end = run.world.now() + run.options.length;
                run.start().await;
                course(&run, end).await;
            } => {}
        }
        run.outcome()
    })
}

impl Run {
    async fn step_until_violation(&self) {
        while self.world.lock().violations.is_empty() {
            sleep(STEP).await;
            {
                // These describe one history of one cluster. `checker` follows the commits across both.
                let mut world = self.world.lock();
                (world.published, world.promise.newest) = (Published::default(), None);
            }
            self.world.tick();
            self.world.lock().check_operations(self.world.now());
            self.release();
        }
    }

    async fn start(&self) {
        let requested = SyncSettings::draw(&mut self.world.lock().rng);
        if self.options.preset == Preset::Init {
            self.sync.set(self.draw_sync());
            self.note_ttl();
        } else if self.options.synchronous {
            self.sync.set(SyncSettings { count: 1, ..requested });
        }
        self.world.log(format!("{:?} with {:?}", self.layout, self.sync.get()));
        self.set_up().await;
    }

    async fn run(&self, end: Mono) {
        match self.options.story {
            Some(Story::PreparedDataLost) => return self.lose_prepared_data().await,
            Some(_) => return self.restore_to_checks().await,
            None => {}
        }
        while self.world.now() < end {
            if self.layout == Layout::Backups {
                self.choose_target();
            }
            self.wait(20_000, 60_000).await;
            self.operation_episode().await;
        }
    }

    fn draw_below(&self, count: usize) -> usize {
        self.world.lock().rng.usize(0..count)
    }
}
