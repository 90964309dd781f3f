//! An in-memory DCS with fault injection, for the unit tests, the simulation and the system tests.
//!
//! It uses only the [`Clock`] and tokio's timers, so on a paused runtime it runs in virtual time.

#![allow(dead_code, reason = "each test program uses a part")]

mod faults;
mod session;
mod state;

pub use faults::{Fate, Faults, Loss};

use patroni::clock::Clock;
use patroni::cluster::Keys;
use patroni::dcs::AllGroups;
use patroni::dcs::failover::Effect;
use patroni::dcs::key_value::KeyValueDcs;
use patroni::types::Mono;
use session::MemorySession;
use state::State;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::watch;

/// Clones share the same data.
#[derive(Clone)]
pub struct MemoryStore {
    shared: Arc<Shared>,
}

struct Shared {
    clock: Clock,
    state: Mutex<State>,
    faults: Mutex<Option<Faults>>,
    cut: Mutex<BTreeSet<String>>,
    /// Signals every change of keys or connections.
    bell: watch::Sender<()>,
    sessions: AtomicU64,
}

impl MemoryStore {
    #[must_use]
    pub fn new(clock: Clock) -> Self {
        let shared = Shared {
            clock,
            state: Mutex::default(),
            faults: Mutex::default(),
            cut: Mutex::default(),
            bell: watch::Sender::new(()),
            sessions: AtomicU64::new(0),
        };
        Self { shared: Arc::new(shared) }
    }

    /// From now on, member keys outlive their sessions, as on Kubernetes.
    pub fn keep_member_keys(&self) {
        self.shared.state().keeps_member_keys = true;
    }

    /// Opens a session for a member. A second session with the same name acts as another process of that member.
    #[must_use]
    pub fn session(&self, keys: &Keys, name: &str, ttl: Duration) -> KeyValueDcs {
        self.open(keys, Some(name), ttl)
    }

    /// A client without a session, like patronictl's.
    #[must_use]
    pub fn without_session(&self, keys: &Keys) -> KeyValueDcs {
        self.open(keys, None, Duration::from_secs(30))
    }

    /// A client for all Citus groups below the directory of these keys.
    #[must_use]
    pub fn all_groups(&self, keys: &Keys) -> AllGroups {
        AllGroups::new(Box::new(self.client(keys, "", Duration::from_secs(30))), keys.clone())
    }

    fn client(&self, keys: &Keys, name: &str, ttl: Duration) -> MemorySession {
        let number = self.shared.sessions.fetch_add(1, Ordering::Relaxed) + 1;
        MemorySession::new(Arc::clone(&self.shared), keys.clone(), name, ttl, number)
    }

    fn open(&self, keys: &Keys, name: Option<&str>, ttl: Duration) -> KeyValueDcs {
        let session = self.client(keys, name.unwrap_or_default(), ttl);
        KeyValueDcs::new(Box::new(session), keys.clone(), name, self.shared.clock.clone())
    }

    /// Sets the faults for later requests. `None` disables them.
    pub fn set_faults(&self, faults: Option<Faults>) {
        *locked(&self.shared.faults) = faults;
    }

    /// Cuts or restores a member's connection. While it is cut, requests are lost and watches stall. Restoring it
    /// counts as a change for the watch.
    pub fn cut(&self, name: &str, cut: bool) {
        let mut names = locked(&self.shared.cut);
        let _ = if cut { names.insert(name.to_owned()) } else { names.remove(name) };
        drop(names);
        self.shared.ring();
    }

    /// Writes any key, as an external client would.
    pub fn put(&self, key: &str, value: &str) {
        self.shared.state().put(key, value, 0, 0);
        self.shared.ring();
    }

    /// Deletes any key, as an external client would.
    pub fn delete(&self, key: &str) {
        self.shared.state().delete(key, 0);
        self.shared.ring();
    }

    #[must_use]
    pub fn entries(&self) -> BTreeMap<String, String> {
        self.shared.state().entries.iter().map(|(key, entry)| (key.clone(), entry.value.clone())).collect()
    }
}

impl Shared {
    /// The current state, after expiring leases.
    fn state(&self) -> MutexGuard<'_, State> {
        let mut state = locked(&self.state);
        state.expire(self.clock.mono());
        state
    }

    fn ring(&self) {
        self.bell.send_replace(());
    }

    fn is_cut(&self, name: &str) -> bool {
        locked(&self.cut).contains(name)
    }

    fn fate(&self, name: &str) -> Fate {
        if self.is_cut(name) {
            return Fate { loss: Loss::Request, ..Fate::default() };
        }
        let faults = locked(&self.faults).clone();
        faults.map_or_else(Fate::default, |decide| decide(name))
    }

    /// The time until the next lease expires.
    fn until_expiry(&self) -> Option<Duration> {
        let now: Mono = self.clock.mono();
        self.state().next_expiry().map(|at| at.since(now))
    }
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
