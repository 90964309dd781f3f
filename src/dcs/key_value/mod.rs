//! What a store that is a plain tree of keys has to do. [`KeyValueDcs`] makes the verbs of [`super::Dcs`] of it, once for
//! all such stores.

mod parsed;
mod seen;
mod verbs;
mod written;

pub use seen::Seen;
pub use verbs::KeyValueDcs;

use super::failover::Patience;
use super::wake::Change;
use super::{DcsError, Lease, StoreServer};
use crate::cluster::{RawKey, Revision};
use crate::config::Store;
use async_trait::async_trait;
use std::time::Duration;

/// A key as it stands in the store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The whole key.
    pub key: String,
    /// Its value.
    pub value: Vec<u8>,
    /// Its version.
    pub revision: Revision,
    /// Whether it is bound to the session of this client.
    pub own_session: bool,
}

impl Entry {
    pub(super) fn raw(&self) -> RawKey<'_> {
        RawKey { key: &self.key, value: &self.value, revision: self.revision, own_session: self.own_session }
    }
}

/// Over which version a key may be written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expect {
    /// Whatever is there, or nothing.
    Anything,
    /// There must be no such key.
    Absent,
    /// This version must be there.
    Version(Revision),
}

/// What became of the release of one version of the leader key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Release {
    /// The key is deleted.
    Done,
    /// That version with that name is not there.
    NotFound,
    /// It is not there, and an earlier try that got no answer may have deleted it.
    PerhapsDone,
}

/// Says whether a change of this key is worth a cycle.
pub type IsNews<'a> = &'a (dyn Fn(&str, Change) -> bool + Send + Sync);

/// The keys of one cluster in a store, with this client's session.
///
/// Keys are named relative to the cluster: "config", "leader". Every request ends within its `budget`. `Unreachable` means
/// surely not done, `Unknown` perhaps done.
#[async_trait]
pub trait KeyValueStore: Send + Sync {
    /// Reads all keys of the cluster, as a majority of the servers agrees on now, or as a watch has told them.
    async fn read_all(&self, budget: Duration) -> Result<Vec<Entry>, DcsError>;

    /// As [`super::Dcs::load_now`].
    async fn read_now(&self, budget: Duration) -> Result<Vec<Entry>, DcsError> {
        self.read_all(budget).await
    }

    /// Reads the keys of all groups, for a client that was opened on the folder that they lie in.
    async fn read_groups(&self, budget: Duration) -> Result<Vec<Entry>, DcsError> {
        self.read_all(budget).await
    }

    /// Writes a key that is bound to no session and returns its new version. `Conflict` when it is not as expected.
    async fn put(
        &self,
        name: &str,
        value: &str,
        expect: Expect,
        patience: Patience,
        budget: Duration,
    ) -> Result<Revision, DcsError>;

    /// Deletes a key. With `expect`, `Conflict` when that version is not there.
    async fn delete(&self, name: &str, expect: Option<Revision>, budget: Duration) -> Result<(), DcsError>;

    /// Deletes all keys of the cluster.
    async fn delete_all(&self, budget: Duration) -> Result<(), DcsError>;

    /// Keeps the session alive, or begins one, and sees to it that the key of this member has this value and is bound to the
    /// session. `written_in`: the session in which the key got this value, so it has to be written only when the session is
    /// another one. Returns the session.
    async fn touch(
        &self,
        member: &str,
        value: &str,
        written_in: Option<u64>,
        budget: Duration,
    ) -> Result<u64, DcsError>;

    /// Ends the session with the keys that are bound to it.
    async fn end_session(&self, budget: Duration) -> Result<(), DcsError>;

    /// The time to live of the session from its next renewal on.
    fn set_ttl(&self, ttl: Duration);

    /// As [`super::Dcs::acquire_leader`].
    async fn acquire(&self, member: &str, budget: Duration) -> Result<Lease, DcsError>;

    /// As [`super::Dcs::renew_leader`].
    async fn renew(&self, member: &str, budget: Duration) -> Result<Lease, DcsError>;

    /// Reads the leader key before a release.
    async fn holder(&self, budget: Duration) -> Result<Option<Entry>, DcsError>;

    /// Deletes this version of the leader key if its value is `member`. A request that arrives late must not delete a lock that
    /// was acquired after it.
    async fn release(&self, member: &str, version: Revision, budget: Duration) -> Result<Release, DcsError>;

    /// Waits for a change by somebody else that was not read yet and `is_news`, or for the end of an outage. Dropping the
    /// future loses no change.
    async fn changed(&self, is_news: IsNews<'_>);

    /// As [`super::Dcs::lost`].
    async fn lost(&self);

    /// As [`super::Dcs::adopt`].
    fn adopt(&self, store: &Store);

    /// As [`super::Dcs::server`].
    async fn server(&self, _budget: Duration) -> Option<StoreServer> {
        None
    }

    /// What the store calls a session.
    fn session_term(&self) -> &'static str {
        "session"
    }
}

/// The error of a write over a version that is not there (any more).
pub(super) fn changed_by_other(name: &str) -> DcsError {
    DcsError::Conflict(format!("{name} was changed by somebody else"))
}

/// What a refused write over `expect`ed versions means. `present`: the key as it stands; `perhaps_done`: an earlier try of the
/// same write got no answer.
pub(super) fn refused_write(
    name: &str,
    value: &str,
    perhaps_done: bool,
    present: Option<(&[u8], Revision)>,
) -> Result<Revision, DcsError> {
    if !perhaps_done {
        return Err(changed_by_other(name));
    }
    // What it was to write stands there: it was done, unless others write the same. An empty value (`initialize`) is written
    // by everybody.
    match present.filter(|(present, _)| *present == value.as_bytes() && !value.is_empty()) {
        Some((_, revision)) => Ok(revision),
        None => Err(DcsError::Unknown(format!("the answer to a write of {name} was lost"))),
    }
}

/// The error of a lock that `other` holds.
pub(super) fn held_by(other: &str) -> DcsError {
    DcsError::Conflict(format!("the leader lock is held by {other}"))
}

/// Logs that another member was faster, and is the error for it.
pub(super) fn not_acquired() -> DcsError {
    tracing::info!("Could not take out TTL lock");
    DcsError::Conflict("Could not take out TTL lock".to_owned())
}
