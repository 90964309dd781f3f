//! The store: the trait [`Dcs`] has the verbs that Patroni needs of it. For stores that are a tree of keys they are written
//! once, in `key_value`; such a store has a folder with an implementation of `key_value::KeyValueStore`.
//!
//! Implementations do I/O only: key layout and JSON come from [`crate::cluster`], decisions from the rules.

pub mod consul;
mod etcd2;
pub mod etcd3;
pub mod failover;
mod groups;
mod key_value;
pub mod kubernetes;
pub mod measured;
pub mod memory;
pub mod raft;
mod wake;
pub mod zookeeper;

pub use groups::AllGroups;
pub(crate) use wake::is_news;

use crate::clock::Clock;
use crate::cluster::{Cluster, History, Keys, MemberData, Revision, Status, SyncState, TimelineState};
use crate::config::{Settings, Store, StoreKind};
use crate::types::{Mono, SystemId, Wall};
use async_trait::async_trait;
use key_value::{KeyValueDcs, KeyValueStore};
use serde_json::{Map, Value};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// The stores that can be configured.
pub const STORES: &[StoreKind] =
    &[consul::KIND, etcd2::KIND, etcd3::KIND, kubernetes::KIND, raft::KIND, zookeeper::ZOOKEEPER, zookeeper::EXHIBITOR];

/// How a request to the store ended badly. The cases are those that callers tell apart.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DcsError {
    /// The store was not reached or said that it cannot serve: surely not done.
    #[error("{0}")]
    Unreachable(String),
    /// No (clear) answer within the budget: perhaps done.
    #[error("{0}")]
    Unknown(String),
    /// A condition did not hold: somebody else was first, or holds it.
    #[error("{0}")]
    Conflict(String),
    /// The store refuses us (login, permission) or is unfit (too old): trying again does not help.
    #[error("{0}")]
    Refused(String),
}

/// A lease that was got or renewed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lease {
    /// It holds until this moment: the moment *before* the request was sent, plus the time to live that the store granted.
    pub until: Mono,
}

/// The program that keeps the store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoreServer {
    /// With its version.
    pub name: String,
    /// What is known to be wrong with this version, if it can harm a cluster.
    pub fault: Option<&'static str>,
}

/// What a manual failover asks for.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FailoverRequest {
    /// `leader`: who steps down.
    pub leader: Option<String>,
    /// `member`: who takes over.
    pub candidate: Option<String>,
    /// `scheduled_at`, as text with zone (ISO 8601).
    pub scheduled_at: Option<String>,
}

/// The store of one cluster, with this member's session in it. Every verb ends within its `budget`.
///
/// One instance serves one member, or `patronictl` (which has no session and uses none of the session's verbs).
/// Verbs may run side by side. All writes are bound to the keys of [`crate::cluster::Keys`].
#[async_trait]
pub trait Dcs: Send + Sync {
    /// Reads all keys of the cluster at once.
    async fn load(&self, budget: Duration) -> Result<Arc<Cluster>, DcsError>;

    /// As [`Dcs::load`], and surely as new as this call: a store that keeps itself informed may answer that one by what it has heard.
    async fn load_now(&self, budget: Duration) -> Result<Arc<Cluster>, DcsError>;

    /// Writes the member key, bound to the session. Skipped when neither value nor session changed.
    async fn touch_member(&self, data: &MemberData, budget: Duration) -> Result<(), DcsError>;

    /// Creates the leader key, bound to the session, only if it does not exist.
    async fn acquire_leader(&self, budget: Duration) -> Result<Lease, DcsError>;

    /// Renews the session and makes sure that the leader key is ours and bound to it: re-binds it when the value is our
    /// name under another session, creates it when it is gone. `Conflict` when somebody else holds it.
    async fn renew_leader(&self, budget: Duration) -> Result<Lease, DcsError>;

    /// Deletes the leader key if its value is our name.
    async fn release_leader(&self, budget: Duration) -> Result<(), DcsError>;

    /// Deletes this version of the leader key if its value is our name, for a member whose agent is gone. `Conflict`: there is
    /// another version, so somebody leads.
    async fn release_leader_at(&self, version: Revision, budget: Duration) -> Result<(), DcsError>;

    /// Writes `initialize`: empty for `None`. With `create_only`, `Conflict` when it exists.
    async fn initialize(
        &self,
        system_id: Option<SystemId>,
        create_only: bool,
        budget: Duration,
    ) -> Result<(), DcsError>;

    /// Deletes `initialize`.
    async fn cancel_initialize(&self, budget: Duration) -> Result<(), DcsError>;

    /// Writes `config`; with `expect`, only over that version.
    async fn write_config(
        &self,
        data: &Map<String, Value>,
        expect: Option<Revision>,
        budget: Duration,
    ) -> Result<(), DcsError>;

    /// Writes `failover`; with `expect`, only over that version.
    async fn write_failover(
        &self,
        request: &FailoverRequest,
        expect: Option<Revision>,
        budget: Duration,
    ) -> Result<(), DcsError>;

    /// Writes `status`. Skipped when nothing changed. Parts that are `None` keep their last known value, empty ones are
    /// taken away.
    async fn write_status(&self, status: &Status, budget: Duration) -> Result<(), DcsError>;

    /// Writes `history`.
    async fn write_history(&self, history: &History, budget: Duration) -> Result<(), DcsError>;

    /// Writes `sync` over the version in `state` (`None`: only if absent); returns its new version.
    async fn write_sync(&self, state: &SyncState, budget: Duration) -> Result<Revision, DcsError>;

    /// Writes `timeline` over the version that `state` names, or creates it. Returns the new version.
    async fn write_timeline(&self, state: &TimelineState, budget: Duration) -> Result<Revision, DcsError>;

    /// Deletes `sync` if it has this version.
    async fn delete_sync(&self, expect: Revision, budget: Duration) -> Result<(), DcsError>;

    /// Writes `failsafe`. Skipped when nothing changed.
    async fn write_failsafe(&self, map: &Map<String, Value>, budget: Duration) -> Result<(), DcsError>;

    /// Deletes every key of the cluster (`patronictl remove`).
    async fn delete_cluster(&self, budget: Duration) -> Result<(), DcsError>;

    /// The time to live from now on (after a change of configuration); takes effect with the next renewal.
    fn set_ttl(&self, ttl: Duration);

    /// Takes up login and certificates of these settings, and the present content of the files that they name, beside
    /// everything else and as soon as the store accepts them; until then the former ones are used. The session goes on.
    fn adopt(&self, store: &Store);

    /// Waits until something changed that a cycle should see (leader, config, failover, members as the store allows).
    /// Never returns when nothing does; reconnects by itself, and counts a reconnection as a change.
    async fn changed(&self);

    /// Waits until the store is found out of reach without a request that says so; returns once for each time.
    async fn lost(&self);

    /// Ends the session: member key and lease vanish. The leader key must have been released before; while it is still
    /// bound to the session (a shutdown in pause), the session is left to expire by itself.
    async fn close(&self, budget: Duration);

    /// The wall-clock moment of the last successful [`Dcs::load`] (`dcs_last_seen`).
    fn last_seen(&self) -> Option<Wall>;

    /// The program that keeps the store. `None`: it is a part of this one, or does not tell.
    async fn server(&self, _budget: Duration) -> Option<StoreServer> {
        None
    }
}

/// Why there can be no store at all.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConnectError {
    /// The configuration makes no sense.
    #[error("{0}")]
    Invalid(String),
}

/// Where in the store a cluster lies, and for how long its leases are.
pub struct Place<'a> {
    namespace: &'a str,
    scope: &'a str,
    /// Of a Citus cluster.
    group: Option<u32>,
    ttl: Duration,
}

/// Who asks the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ClientRole<'a> {
    /// The agent of this member, with a session. Where the members keep the store themselves, it runs its node.
    Member(&'a str),
    /// A program in the name of a member whose agent is gone.
    OnBehalfOf(&'a str),
    /// Somebody without session.
    Guest,
}

impl<'a> ClientRole<'a> {
    const fn name(self) -> Option<&'a str> {
        match self {
            Self::Member(name) | Self::OnBehalfOf(name) => Some(name),
            Self::Guest => None,
        }
    }
}

/// The store of an agent, with a session for its member. Nothing is connected yet: that the store is down shows with the
/// first verb. A node that the agent keeps lives until [`end`].
///
/// # Errors
/// When the configuration is unfit.
pub fn connect(settings: &Settings, clock: Clock) -> Result<Arc<dyn Dcs>, ConnectError> {
    open(&settings.store, &Place::of(settings), ClientRole::Member(&settings.name), clock)
}

/// The store for a program that does something in the place of a member's agent, which is gone or perhaps runs again.
///
/// # Errors
/// When the configuration is unfit.
pub fn connect_as_deputy(settings: &Settings, clock: Clock) -> Result<Arc<dyn Dcs>, ConnectError> {
    open(&settings.store, &Place::of(settings), ClientRole::OnBehalfOf(&settings.name), clock)
}

/// A store without session: the verbs for member and leader keys are refused.
///
/// # Errors
/// When the configuration is unfit.
pub fn connect_without_session(settings: &Settings, clock: Clock) -> Result<Arc<dyn Dcs>, ConnectError> {
    open(&settings.store, &Place::of(settings), ClientRole::Guest, clock)
}

/// The store for `patronictl`, which knows no more than this: without session.
///
/// # Errors
/// When the configuration is unfit.
pub fn connect_for_ctl(
    store: &Store,
    namespace: &str,
    scope: &str,
    group: Option<u32>,
    clock: Clock,
) -> Result<Arc<dyn Dcs>, ConnectError> {
    open(store, &Place::for_reading(namespace, scope, group), ClientRole::Guest, clock)
}

/// All groups of a Citus cluster.
///
/// # Errors
/// When the configuration is unfit.
pub fn connect_to_groups(
    store: &Store,
    namespace: &str,
    scope: &str,
    clock: &Clock,
) -> Result<AllGroups, ConnectError> {
    let place = Place::for_reading(namespace, scope, None);
    Ok(AllGroups::new(connect_store(store, &place, ClientRole::Guest, clock)?, place.keys()))
}

/// Ends what this process keeps of a store, in order. To be called last, with no more than this patience.
pub fn end(patience: Duration) {
    raft::end_all(patience);
}

impl<'a> Place<'a> {
    fn of(settings: &'a Settings) -> Self {
        let group = settings.citus.as_ref().map(|citus| citus.group);
        Self { namespace: &settings.namespace, scope: &settings.scope, group, ttl: settings.global.ttl }
    }

    /// For a client that never asks for a lease.
    fn for_reading(namespace: &'a str, scope: &'a str, group: Option<u32>) -> Self {
        Self { namespace, scope, group, ttl: crate::config::Global::default().ttl }
    }

    fn keys(&self) -> Keys {
        let keys = Keys::new(self.namespace, self.scope);
        self.group.map_or_else(|| keys.clone(), |group| keys.of_group(group))
    }
}

fn open(store: &Store, place: &Place<'_>, role: ClientRole<'_>, clock: Clock) -> Result<Arc<dyn Dcs>, ConnectError> {
    let opened = connect_store(store, place, role, &clock)?;
    Ok(Arc::new(KeyValueDcs::new(opened, place.keys(), role.name(), clock)))
}

fn connect_store(
    store: &Store,
    place: &Place<'_>,
    role: ClientRole<'_>,
    clock: &Clock,
) -> Result<Box<dyn KeyValueStore>, ConnectError> {
    match store.name() {
        "consul" => consul::connect(place, store, role, clock),
        "etcd" => etcd2::connect(place, store, role, clock),
        "etcd3" => etcd3::connect(place, store, role, clock),
        "kubernetes" => kubernetes::connect(place, store, role, clock),
        "raft" => raft::connect(place, store, role, clock),
        "zookeeper" | "exhibitor" => zookeeper::connect(place, store, role, clock),
        other => Err(ConnectError::Invalid(format!("{other} is no store"))),
    }
}

/// Tells what is left of a budget that begins now.
fn countdown(clock: &Clock, budget: Duration) -> impl Fn() -> Duration + Send + Sync + use<> {
    let clock = clock.clone();
    let started = clock.mono();
    move || budget.saturating_sub(clock.mono().since(started))
}

/// The lock of a mutex whose holders cannot leave it half changed.
fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
