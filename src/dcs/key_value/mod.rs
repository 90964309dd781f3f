//! The interface of a key-value back end. [`KeyValueDcs`] implements [`super::Dcs`] on top of it.

mod one_cluster;
mod parsed;
mod revisions;
mod verbs;
mod written;

pub use revisions::Revisions;
pub use verbs::KeyValueDcs;

use super::failover::Retries;
use super::wake::Change;
use super::{DcsError, Lease, ServerClusters, StoreEvent, StoreServer};
use crate::cluster::{RawKey, Revision};
use crate::config::Store;
use async_trait::async_trait;
use std::time::Duration;

/// The key that [`super::Dcs::check_write`] writes and deletes.
pub(super) const WRITE_CHECK: &str = "write-check";

/// A stored key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The full path.
    pub key: String,
    pub value: Vec<u8>,
    pub revision: Revision,
    /// Whether the key is bound to this client's session.
    pub own_session: bool,
}

impl Entry {
    pub(super) fn raw(&self) -> RawKey<'_> {
        RawKey { key: &self.key, value: &self.value, revision: self.revision, own_session: self.own_session }
    }
}

/// The precondition of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expect {
    Anything,
    Absent,
    Version(Revision),
}

/// The result of releasing one version of the leader key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Release {
    Done,
    /// The key does not exist with that version and name.
    NotFound,
    /// Not found, but an earlier attempt that got no response may have deleted it.
    PerhapsDone,
}

/// Decides whether a change of a key should start a cycle.
pub type ShouldWake<'a> = &'a (dyn Fn(&str, Change) -> bool + Send + Sync);

/// One cluster's keys in a back end, and this client's session.
///
/// Key names are relative to the cluster: "config", "leader". Every request returns within its `time_limit`. `Unreachable`
/// means certainly not applied; `Unknown` means possibly applied.
#[async_trait]
pub trait KeyValueStore: Send + Sync {
    /// Reads all keys of the cluster, with a quorum read or from a cache that a watch maintains.
    async fn read_all(&self, time_limit: Duration) -> Result<Vec<Entry>, DcsError>;

    /// See [`super::Dcs::load_now`].
    async fn read_now(&self, time_limit: Duration) -> Result<Vec<Entry>, DcsError> {
        self.read_all(time_limit).await
    }

    /// Reads the keys of all groups, or of all clusters. The client must have been opened on their parent directory.
    async fn read_groups(&self, time_limit: Duration) -> Result<Vec<Entry>, DcsError> {
        self.read_all(time_limit).await
    }

    /// Writes a key that is not bound to a session and returns its new version. `Conflict` if `expect` does not hold.
    async fn put(
        &self,
        name: &str,
        value: &str,
        expect: Expect,
        retries: Retries,
        time_limit: Duration,
    ) -> Result<Revision, DcsError>;

    /// Deletes a key. With `expect`, `Conflict` unless it has that version.
    async fn delete(&self, name: &str, expect: Option<Revision>, time_limit: Duration) -> Result<(), DcsError>;

    /// Deletes all keys of the cluster.
    async fn delete_all(&self, time_limit: Duration) -> Result<(), DcsError>;

    /// Renews or creates the session, and ensures that the member key has this value and is bound to the session.
    /// `written_in` is the session in which the key got this value: the write is skipped if that is still the current
    /// one. Returns the session.
    async fn touch(
        &self,
        member: &str,
        value: &str,
        written_in: Option<u64>,
        time_limit: Duration,
    ) -> Result<u64, DcsError>;

    /// Ends the session and deletes the keys bound to it.
    async fn end_session(&self, time_limit: Duration) -> Result<(), DcsError>;

    /// Sets the session's TTL, effective from its next renewal.
    fn set_ttl(&self, ttl: Duration);

    /// See [`super::Dcs::acquire_leader`].
    async fn acquire(&self, member: &str, time_limit: Duration) -> Result<Lease, DcsError>;

    /// See [`super::Dcs::renew_leader`].
    async fn renew(&self, member: &str, time_limit: Duration) -> Result<Lease, DcsError>;

    /// Reads the leader key before a release.
    async fn holder(&self, time_limit: Duration) -> Result<Option<Entry>, DcsError>;

    /// Deletes this version of the leader key if its value is `member`. A request that arrives late must not delete a lock that
    /// was acquired after it.
    async fn release(&self, member: &str, version: Revision, time_limit: Duration) -> Result<Release, DcsError>;

    /// Waits for an unread change by another client that satisfies `is_news`, or for the end of an outage. Dropping the
    /// future loses no change.
    async fn changed(&self, should_wake: ShouldWake<'_>);

    /// See [`super::Dcs::lost`].
    async fn lost(&self);

    /// See [`super::Dcs::adopt`].
    fn adopt(&self, store: &Store);

    /// See [`super::Dcs::confirm_adopted`].
    async fn confirm_adopted(&self, _store: &Store) -> Result<(), DcsError> {
        Ok(())
    }

    /// See [`super::Dcs::server`].
    async fn server(&self, _time_limit: Duration) -> Option<StoreServer> {
        None
    }

    /// Whether several servers are configured, and each reports the ID of its cluster.
    fn can_compare_servers(&self) -> bool {
        false
    }

    /// See [`super::Dcs::server_clusters`].
    async fn server_clusters(&self, _time_limit: Duration) -> ServerClusters {
        ServerClusters::default()
    }

    /// Sends further requests to another server.
    fn use_next_server(&self) {}

    /// See [`super::Dcs::report`].
    fn report(&self, _event: &StoreEvent) {}

    /// See [`super::Dcs::flush_reports`].
    async fn flush_reports(&self) {}

    /// The back end's term for a session.
    fn session_term(&self) -> &'static str {
        "session"
    }
}

/// The error of a failed compare-and-swap.
pub fn changed_by_other(name: &str) -> DcsError {
    DcsError::Conflict(format!("{name} was changed by another client"))
}

/// Interprets a failed conditional write. `present` is the current key. `perhaps_done` means that an earlier attempt of
/// the same write got no response.
pub(super) fn refused_write(
    name: &str,
    value: &str,
    perhaps_done: bool,
    present: Option<(&[u8], Revision)>,
) -> Result<Revision, DcsError> {
    if !perhaps_done {
        return Err(changed_by_other(name));
    }
    // If the key has our value, the earlier attempt succeeded, unless other members write the same value. All members
    // write the same empty value to `initialize`.
    match present.filter(|(present, _)| *present == value.as_bytes() && !value.is_empty()) {
        Some((_, revision)) => Ok(revision),
        None => Err(DcsError::Unknown(format!("the response to a write of {name} was lost"))),
    }
}

pub fn held_by(other: &str) -> DcsError {
    DcsError::Conflict(format!("the leader lock is held by {other}"))
}

/// Logs that another member won the race, and returns the error.
pub fn not_acquired() -> DcsError {
    tracing::info!("Could not take out TTL lock");
    DcsError::Conflict("Could not take out TTL lock".to_owned())
}
