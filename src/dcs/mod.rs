//! The distributed configuration store (DCS). The trait [`Dcs`] defines the operations that the agent needs. They are
//! implemented once, in `key_value`. Each back end has a directory that implements `key_value::KeyValueStore`.
//!
//! Back ends only do I/O: the key layout and JSON come from [`crate::cluster`], and decisions from the rules.

pub mod consul;
mod etcd2;
pub mod etcd3;
mod etcd_watch;
pub mod failover;
mod groups;
pub mod key_value;
pub mod kubernetes;
pub mod measured;
#[cfg(test)]
mod memory_tests;
pub mod raft;
mod split;
mod wake;
pub mod zookeeper;

pub use groups::AllGroups;
pub use split::{ServerCluster, ServerClusters};
pub use wake::Change;
pub use wake::should_wake;

use crate::clock::Clock;
use crate::cluster::backup::BackupState;
use crate::cluster::logins::Logins;
use crate::cluster::membership::Membership;
use crate::cluster::{
    Cluster, History, Keys, MemberData, NamedCluster, Operation, Revision, Status, SyncState, TimelineState,
    clusters_from_keys,
};
use crate::config::{Settings, Store, StoreKind};
use crate::types::{Mono, SystemId, Wall};
use async_trait::async_trait;
use key_value::{KeyValueDcs, KeyValueStore};
use serde_json::{Map, Value};
use std::sync::Arc;
use std::time::Duration;

/// The back ends that can be configured.
pub const STORES: &[StoreKind] =
    &[consul::KIND, etcd2::KIND, etcd3::KIND, kubernetes::KIND, raft::KIND, zookeeper::ZOOKEEPER, zookeeper::EXHIBITOR];

/// Why a DCS request failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DcsError {
    /// The DCS was not reached or reported that it is unavailable. The request was certainly not applied.
    #[error("{0}")]
    Unreachable(String),
    /// There was no conclusive response within the timeout. The request may have been applied.
    #[error("{0}")]
    Unknown(String),
    /// A condition failed: another client wrote first or holds the lock.
    #[error("{0}")]
    Conflict(String),
    /// The DCS rejects this client (login, permissions) or is unsupported (too old). Retrying does not help.
    #[error("{0}")]
    Refused(String),
    /// The value exceeds the limit of the embedded store, and was not sent.
    #[error("{0}")]
    TooLarge(String),
    /// A node of the embedded store has rejected this host's key, because the host was removed from the cluster.
    #[error("{}", raft::REMOVED)]
    Revoked,
}

/// An acquired or renewed lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lease {
    /// The time *before* the request was sent, plus the TTL that the DCS granted.
    pub until: Mono,
}

/// The DCS server software.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoreServer {
    /// Includes the version.
    pub name: String,
    /// A known bug of this version that can harm a cluster.
    pub fault: Option<&'static str>,
}

/// An entry for the event log of a DCS that has one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoreEvent {
    /// One word in upper camel case.
    pub reason: &'static str,
    pub is_warning: bool,
    pub message: String,
}

/// A manual failover or switchover request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FailoverRequest {
    /// `leader`: the member that steps down.
    pub leader: Option<String>,
    /// `member`: the member that takes over.
    pub candidate: Option<String>,
    /// `site`: the site of the member that takes over, if there is no candidate.
    pub site: Option<String>,
    /// `scheduled_at`: ISO 8601 with time zone.
    pub scheduled_at: Option<String>,
    pub newer_commits: crate::cluster::NewerCommits,
}

/// One cluster's keys in the DCS, and this member's session. Every operation returns within its `time_limit`.
///
/// An instance serves one member, or `patronictl`, which has no session and calls no operation that needs one.
/// Operations may run concurrently. Writes are limited to the keys of [`crate::cluster::Keys`].
#[async_trait]
pub trait Dcs: Send + Sync {
    /// Reads all keys of the cluster at once.
    async fn load(&self, time_limit: Duration) -> Result<Arc<Cluster>, DcsError>;

    /// Like [`Dcs::load`], but the result is at least as recent as this call. `load` may use a cache that a watch
    /// maintains.
    async fn load_now(&self, time_limit: Duration) -> Result<Arc<Cluster>, DcsError>;

    /// Writes the member key, bound to the session. Skipped when neither value nor session changed.
    async fn touch_member(&self, data: &MemberData, time_limit: Duration) -> Result<(), DcsError>;

    /// Creates the leader key, bound to the session, only if it does not exist.
    async fn acquire_leader(&self, time_limit: Duration) -> Result<Lease, DcsError>;

    /// Renews the session and ensures that the leader key has our name and is bound to the session. Rebinds the key if
    /// it has our name under another session, and creates it if it is missing. `Conflict` if another member holds it.
    async fn renew_leader(&self, time_limit: Duration) -> Result<Lease, DcsError>;

    /// Deletes the leader key if its value is our name.
    async fn release_leader(&self, time_limit: Duration) -> Result<(), DcsError>;

    /// Deletes this version of the leader key if its value is our name, on behalf of a member whose agent has exited.
    /// `Conflict` if the key has another version, which means that there is a leader.
    async fn release_leader_at(&self, version: Revision, time_limit: Duration) -> Result<(), DcsError>;

    /// Writes `initialize`, with an empty value for `None`. With `create_only`, `Conflict` if it exists.
    async fn initialize(
        &self,
        system_id: Option<SystemId>,
        create_only: bool,
        time_limit: Duration,
    ) -> Result<(), DcsError>;

    /// Deletes the `initialize` key.
    async fn cancel_initialize(&self, time_limit: Duration) -> Result<(), DcsError>;

    /// Writes `config`. With `expect`, only if it has that version.
    async fn write_config(
        &self,
        data: &Map<String, Value>,
        expect: Option<Revision>,
        time_limit: Duration,
    ) -> Result<(), DcsError>;

    /// Writes `failover`. With `expect`, only if it has that version.
    async fn write_failover(
        &self,
        request: &FailoverRequest,
        expect: Option<Revision>,
        time_limit: Duration,
    ) -> Result<(), DcsError>;

    /// Writes `status` if it changed. Fields that are `None` keep their last known value; empty fields are removed.
    async fn write_status(&self, status: &Status, time_limit: Duration) -> Result<(), DcsError>;

    async fn write_history(&self, history: &History, time_limit: Duration) -> Result<(), DcsError>;

    /// Writes `sync` if it has the version in `state` (`None`: if it is absent). Returns the new version.
    async fn write_sync(&self, state: &SyncState, time_limit: Duration) -> Result<Revision, DcsError>;

    /// Writes `timeline` if it has the version in `state` (`None`: if it is absent). Returns the new version.
    async fn write_timeline(&self, state: &TimelineState, time_limit: Duration) -> Result<Revision, DcsError>;

    /// Writes `operation` if it has the version in `operation` (`None`: if it is absent). Returns the new version.
    async fn write_operation(&self, operation: &Operation, time_limit: Duration) -> Result<Revision, DcsError>;

    /// Writes `backup` if it has the version in `backup` (`None`: if it is absent). Returns the new version.
    async fn write_backup(&self, backup: &BackupState, time_limit: Duration) -> Result<Revision, DcsError>;

    /// Writes `membership` if it has the version in `membership` (`None`: if it is absent). Returns the new version.
    async fn write_membership(&self, membership: &Membership, time_limit: Duration) -> Result<Revision, DcsError>;

    /// Writes `logins` if it has the version in `logins` (`None`: if it is absent). Returns the new version.
    async fn write_logins(&self, logins: &Logins, time_limit: Duration) -> Result<Revision, DcsError>;

    /// Deletes `sync` if it has this version.
    async fn delete_sync(&self, expect: Revision, time_limit: Duration) -> Result<(), DcsError>;

    /// Writes `failsafe` if it changed.
    async fn write_failsafe(&self, map: &Map<String, Value>, time_limit: Duration) -> Result<(), DcsError>;

    /// Deletes every key of the cluster (`patronictl remove`).
    async fn delete_cluster(&self, time_limit: Duration) -> Result<(), DcsError>;

    /// Sets the TTL after a configuration change. It takes effect with the next renewal.
    fn set_ttl(&self, ttl: Duration);

    /// Switches in the background to the credentials and certificates of these settings, rereading their files. The old
    /// ones are used until the DCS accepts the new ones. The session continues.
    fn adopt(&self, store: &Store);

    /// Returns when the embedded store uses the certificates of these settings. Other stores do not use a member's.
    async fn confirm_adopted(&self, _store: &Store) -> Result<(), DcsError> {
        Ok(())
    }

    /// Waits for a change that should start a cycle (leader, config, failover and, where the back end can watch them,
    /// members). Reconnects automatically, and treats a reconnection as a change. Also returns when the session needs a
    /// renewal sooner than `loop_wait` would provide (ZooKeeper).
    async fn changed(&self);

    /// Waits until the client notices between requests that the DCS is unreachable. Returns once per occurrence.
    async fn lost(&self);

    /// Ends the session, which removes the member key and the lease. Release the leader key first: if it is still bound
    /// to the session (a shutdown in maintenance mode), the session is left to expire.
    async fn close(&self, time_limit: Duration);

    /// The wall-clock time of the last successful [`Dcs::load`] (`dcs_last_seen`).
    fn last_seen(&self) -> Option<Wall>;

    /// Tests that the DCS accepts a write, with a key that no member reads. `None`: this client cannot test it.
    async fn check_write(&self, _time_limit: Duration) -> Option<Result<(), DcsError>> {
        None
    }

    /// `None` for the embedded store, and if the server does not report its version.
    async fn server(&self, _time_limit: Duration) -> Option<StoreServer> {
        None
    }

    /// Queries all configured servers. Empty if the DCS has no cluster IDs.
    async fn server_clusters(&self, _time_limit: Duration) -> ServerClusters {
        ServerClusters::default()
    }

    /// Records an event in the background, if the DCS has an event log (Kubernetes). It may be lost.
    fn report(&self, _event: &StoreEvent) {}

    /// Waits until the reported events are written or given up. The caller sets the timeout.
    async fn flush_reports(&self) {}
}

/// Why a DCS client cannot be created.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConnectError {
    /// The configuration is invalid.
    #[error("{0}")]
    Invalid(String),
}

/// The location of a cluster in the DCS, and the TTL of its leases.
pub struct Scope<'a> {
    namespace: &'a str,
    scope: &'a str,
    /// The Citus group.
    group: Option<u32>,
    ttl: Duration,
    /// The data directory, if `patroni init` or `join` has set this member up.
    joined_data_dir: Option<&'a std::path::Path>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ClientRole<'a> {
    /// The agent of this member. It has a session and, with the embedded store, runs a Raft node.
    Member(&'a str),
    /// A process that acts on behalf of a member whose agent has exited.
    OnBehalfOf(&'a str),
    /// A client without a session.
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

/// Creates the agent's client, with a session for its member. It connects lazily, so an outage shows in the first
/// operation. A Raft node started here runs until [`end`].
///
/// # Errors
/// The configuration is invalid.
pub fn connect(settings: &Settings, clock: Clock) -> Result<Arc<dyn Dcs>, ConnectError> {
    open(&settings.store, &Scope::of(settings), ClientRole::Member(&settings.name), clock)
}

/// Creates a client that acts on behalf of a member's agent. That agent has exited, but may have been restarted.
///
/// # Errors
/// The configuration is invalid.
pub fn connect_as_deputy(settings: &Settings, clock: Clock) -> Result<Arc<dyn Dcs>, ConnectError> {
    open(&settings.store, &Scope::of(settings), ClientRole::OnBehalfOf(&settings.name), clock)
}

/// Creates a client without a session. It refuses operations on member and leader keys.
///
/// # Errors
/// The configuration is invalid.
pub fn connect_without_session(settings: &Settings, clock: Clock) -> Result<Arc<dyn Dcs>, ConnectError> {
    open(&settings.store, &Scope::of(settings), ClientRole::Guest, clock)
}

/// Creates a client without a session for `patronictl`, which has no full [`Settings`].
///
/// # Errors
/// The configuration is invalid.
pub fn connect_for_ctl(
    store: &Store,
    namespace: &str,
    scope: &str,
    group: Option<u32>,
    clock: Clock,
) -> Result<Arc<dyn Dcs>, ConnectError> {
    open(store, &Scope::for_reading(namespace, scope, group), ClientRole::Guest, clock)
}

/// The key that turns off a check of etcd's certificate.
#[must_use]
pub fn disabled_check(store: &Store) -> Option<String> {
    let etcd = matches!(store.name(), "etcd" | "etcd3").then(|| etcd3::EtcdSettings::of(store))?;
    Some(format!("{}.{}", store.name(), etcd.disabled_check()?))
}

/// Creates a client for all groups of a Citus cluster.
///
/// # Errors
/// The configuration is invalid.
pub fn connect_to_groups(
    store: &Store,
    namespace: &str,
    scope: &str,
    clock: &Clock,
) -> Result<AllGroups, ConnectError> {
    let place = Scope::for_reading(namespace, scope, None);
    Ok(AllGroups::new(connect_store(store, &place, ClientRole::Guest, clock)?, place.keys()))
}

/// Reads the clusters of a namespace in one request: those named `scope`, or all if that is empty.
///
/// # Errors
/// As [`Dcs::load`]. An invalid configuration is [`DcsError::Refused`].
pub async fn read_clusters(
    store: &Store,
    namespace: &str,
    scope: &str,
    time_limit: Duration,
) -> Result<Vec<NamedCluster>, DcsError> {
    let store = connect_store(store, &Scope::for_reading(namespace, scope, None), ClientRole::Guest, &Clock::system());
    let entries = store.map_err(|error| DcsError::Refused(error.to_string()))?.read_groups(time_limit).await?;
    let mut clusters = clusters_from_keys(namespace, entries.iter().map(key_value::Entry::raw));
    clusters.retain(|it| scope.is_empty() || it.name == scope.trim_matches('/'));
    Ok(clusters)
}

/// Whether an agent with these settings runs a node of the embedded store.
#[must_use]
pub fn runs_raft_node(store: &Store) -> bool {
    store.name() == raft::KIND.section && raft::RaftSettings::of(store).self_addr.is_some()
}

/// Shuts down this process's Raft nodes cleanly within `time_limit`. Call it last.
pub fn end(time_limit: Duration) {
    raft::end_all(time_limit);
}

impl<'a> Scope<'a> {
    fn of(settings: &'a Settings) -> Self {
        let group = settings.citus.as_ref().map(|citus| citus.group);
        let joined_data_dir = settings.membership.dir.as_ref().map(|_| settings.postgresql.data_dir.as_path());
        Self {
            namespace: &settings.namespace,
            scope: &settings.scope,
            group,
            ttl: settings.global.ttl,
            joined_data_dir,
        }
    }

    /// For a client that never requests a lease.
    fn for_reading(namespace: &'a str, scope: &'a str, group: Option<u32>) -> Self {
        Self { namespace, scope, group, ttl: crate::config::DynamicConfig::default().ttl, joined_data_dir: None }
    }

    fn keys(&self) -> Keys {
        let keys = Keys::new(self.namespace, self.scope);
        self.group.map_or_else(|| keys.clone(), |group| keys.of_group(group))
    }
}

fn open(store: &Store, place: &Scope<'_>, role: ClientRole<'_>, clock: Clock) -> Result<Arc<dyn Dcs>, ConnectError> {
    let opened = connect_store(store, place, role, &clock)?;
    Ok(Arc::new(KeyValueDcs::new(opened, place.keys(), role.name(), clock)))
}

fn connect_store(
    store: &Store,
    place: &Scope<'_>,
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
        other => Err(ConnectError::Invalid(format!("{other} is not a supported DCS"))),
    }
}

/// Returns a function that gives the remainder of a timeout that starts now.
fn countdown(clock: &Clock, time_limit: Duration) -> impl Fn() -> Duration + Send + Sync + use<> {
    let clock = clock.clone();
    let started = clock.mono();
    move || time_limit.saturating_sub(clock.mono().since(started))
}
