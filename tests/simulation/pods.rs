//! Failsafe mode on Kubernetes, where a member key lasts until the leader removes it.

use super::checked_rules::checked;
use super::checker::check;
use super::faults::Fault;
use super::run::{Cluster, GuardSetup, HEAL_BOUND, Options, Outcome, STEP, StoreClients, TIME_LIMIT, on_paused_clock};
use super::world::World;
use crate::memory_dcs::MemoryStore;
use patroni::cluster::Keys;
use patroni::dcs::Dcs;
use patroni::ha::{Round, View, decide};
use serde_json::Map;
use std::collections::HashSet;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

/// When the key of a standby that is cut off is removed.
#[derive(Clone, Copy, PartialEq)]
enum Removal {
    Never,
    LongBeforeOutage,
    /// The write of the smaller map races with the outage.
    JustBeforeOutage,
}

fn run(seed: u64, decide: fn(&View) -> Round, removal: Removal) -> Outcome {
    let run = async move |clock: patroni::clock::Clock| {
        let (store, keys) = (MemoryStore::new(clock.clone()), Keys::new("service", "sim"));
        store.keep_member_keys();
        let (shared, prefix) = (store.clone(), keys.clone());
        let clients: StoreClients = Rc::new(move |member| -> Arc<dyn Dcs> {
            match member {
                Some(name) => Arc::new(shared.session(&prefix, name, Duration::from_secs(30))),
                None => Arc::new(shared.without_session(&prefix)),
            }
        });
        let world = World::new(clock, seed, &["a", "b", "c"]);
        world.lock().guards = true;
        world.lock().failsafe.begin(true, false);
        let usual = crate::failsafe(seed, Duration::ZERO);
        let options = Options { decide, guard: GuardSetup::There, wipes: false, archive: false, ..usual };
        let cluster = Cluster::new(Arc::clone(&world), clients, options);
        let steps = actix::spawn(async move {
            loop {
                sleep(STEP).await;
                world.tick();
                check(&world);
            }
        });
        (0..cluster.nodes()).for_each(|node| cluster.start_agent(node));
        cluster.heal("bootstrap", HEAL_BOUND * 2).await;
        if seed % 2 == 1 {
            cluster.short_ttl.set(Some(10));
        }
        cluster.write_config().await;
        // Only the map may keep the standby from taking over, as in an idle cluster.
        let mut config = Map::clone(&cluster.operator.load(TIME_LIMIT).await.unwrap().config.as_ref().unwrap().data);
        config.insert("maximum_lag_on_failover".to_owned(), u32::MAX.into());
        cluster.world.lock().published.maximum_lag = Some(u32::MAX.into());
        cluster.operator.write_config(&config, None, TIME_LIMIT).await.unwrap();
        cluster.cut_off_standby(removal, |name| store.delete(&keys.member(name))).await;
        steps.abort();
        cluster.outcome()
    };
    std::thread::spawn(move || on_paused_clock(run)).join().unwrap()
}

impl Cluster {
    /// A standby is cut off. Then the sides change: it alone reaches the DCS, and sees the lock expire.
    async fn cut_off_standby(&self, removal: Removal, remove_key: impl Fn(&str)) {
        self.wait(40_000, 50_000).await;
        let primary = self.primary().unwrap();
        let standby = (primary + 1) % self.nodes();
        self.world.lock().faults = true;
        Fault::Isolated(standby).begin(self);
        self.wait(50_000, 90_000).await;
        if removal != Removal::Never {
            let name = self.world.lock().name(standby);
            remove_key(&name);
        }
        if removal == Removal::JustBeforeOutage {
            Fault::StoreSlow(Duration::from_millis(200)).begin(self);
            self.wait(0, 3_000).await;
        } else {
            self.wait(110_000, 120_000).await;
            self.world.lock().failsafe.must_stay = Some(primary);
        }
        Fault::StoreDown.begin(self);
        self.wait(0, 40_000).await;
        self.world.lock().nodes[standby].store.cut = false;
        self.world.changed.notify_waiters();
        self.wait(90_000, 100_000).await;
        self.world.lock().failsafe.must_stay = None;
        Fault::Isolated(standby).end(self);
        Fault::StoreDown.end(self);
        self.heal("the partition", HEAL_BOUND * 2).await;
    }
}

#[test]
fn an_expired_member_neither_stops_the_primary_nor_takes_over() {
    for (seeds, removal) in [(0..4, Removal::LongBeforeOutage), (0..12, Removal::JustBeforeOutage)] {
        for seed in seeds {
            let outcome = run(seed, checked, removal);
            assert!(outcome.violations.is_empty(), "seed {seed}: {}\n{:#?}", outcome.last_lines, outcome.violations);
        }
    }
}

#[test]
fn the_checker_sees_a_member_that_never_expires_and_one_that_ignores_the_map() {
    fn ignores_map(view: &View) -> Round {
        let mut view = view.clone();
        if let Some(cluster) = view.cluster.as_mut().ok().filter(|cluster| cluster.is_unlocked()) {
            Arc::make_mut(cluster).failsafe = None;
        }
        decide(&view)
    }
    for (outcome, text) in [
        (run(0, checked, Removal::Never), "stepped down"),
        (run(0, ignores_map, Removal::LongBeforeOutage), "two servers accept writes"),
    ] {
        assert!(outcome.violations.iter().any(|it| it.contains(text)), "{text}: {:#?}", outcome.violations);
    }
}

/// A version of the leader object.
#[derive(Clone, Copy, Default, PartialEq, Eq, Hash)]
struct Lock {
    renew_time: u8,
    /// The standby is not in the failsafe map.
    excludes: bool,
}

/// The leader object, and a standby whose watch lags by any number of versions.
#[derive(Clone, PartialEq, Eq, Hash)]
struct State {
    versions: Vec<Lock>,
    cached: usize,
    /// The version in which the standby has won its election.
    elected: Option<usize>,
}

#[derive(Clone, Copy, PartialEq)]
enum Agent {
    /// Every version takes the lock in the version of its election.
    Rust,
    /// It uses the cached version instead if the lock record is the same.
    Python,
}

/// Tries every order of events, with a lock that may count as expired at any time. Returns whether the standby can
/// take the lock while the map excludes it, and the primary therefore does not ask it.
fn takes_lock_outside_map(agent: Agent, map_changes_record: bool) -> bool {
    let mut open = vec![State { versions: vec![Lock::default()], cached: 0, elected: None }];
    let mut seen = HashSet::new();
    while let Some(state) = open.pop() {
        if !seen.insert(state.clone()) {
            continue;
        }
        let newest = state.versions.len() - 1;
        let (stored, cached) = (state.versions[newest], state.versions[state.cached]);
        if let Some(elected) = state.elected {
            let uses_cache = agent == Agent::Python && cached.renew_time == state.versions[elected].renew_time;
            let expected = if uses_cache { state.cached } else { elected };
            if expected == newest && stored.excludes {
                return true;
            }
        }
        open.push(State { cached: newest.min(state.cached + 1), ..state.clone() });
        open.push(State { elected: (!cached.excludes).then_some(state.cached), ..state.clone() });
        if newest < 5 {
            let renewal = Lock { renew_time: stored.renew_time + 1, ..stored };
            let map = Lock { excludes: !stored.excludes, ..if map_changes_record { renewal } else { stored } };
            // A write of `status` changes only the version.
            for write in [renewal, map, stored] {
                open.push(State { versions: [&state.versions[..], &[write]].concat(), ..state.clone() });
            }
        }
    }
    false
}

#[test]
fn no_version_of_the_agent_takes_the_lock_with_an_outdated_map() {
    assert!(!takes_lock_outside_map(Agent::Rust, true));
    assert!(!takes_lock_outside_map(Agent::Python, true));
    assert!(takes_lock_outside_map(Agent::Python, false), "the model does not show why the record must change");
}
