//! Implements [`KeyValueStore`] on the embedded store.

use super::client::Client;
use super::protocol::{self, Action, Applied, Command, Item, Refusal, Request, Response, SessionLease};
use super::security::Security;
use super::settings::RaftSettings;
use super::watcher::Watcher;
use crate::clock::Clock;
use crate::cluster::{Keys, Revision};
use crate::config::Store;
use crate::dcs::failover::Retries;
use crate::dcs::key_value::{
    Entry, Expect, KeyValueStore, Release, ShouldWake, changed_by_other, held_by, not_acquired,
};
use crate::dcs::{DcsError, Lease, countdown};
use crate::types::Mono;
use crate::types::lease::REGULAR_MIN_TTL;
use async_trait::async_trait;
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The limit of etcd. Much larger entries delay heartbeats and reads until the store stops responding.
const MAX_VALUE_BYTES: usize = 1536 << 10;
/// How much one write may add to a value that an earlier version has stored above the limit.
const MAX_GROWTH_BYTES: usize = 64 << 10;

pub(super) struct RaftStore {
    keys: Keys,
    client: Client,
    security: Arc<Security>,
    clock: Clock,
    /// Identifies this client's writes.
    writer: u64,
    /// A random ID. It is replaced when a late request could harm the keys of the current session.
    session: AtomicU64,
    /// The session's TTL in milliseconds.
    ttl: AtomicU64,
    /// When the last renewal succeeded. A slow store must not get a second one in the same cycle.
    renewed: Mutex<Option<Mono>>,
    watcher: Watcher,
}

/// Replaces the session if a release has an unknown outcome or its future was dropped. The release may still be in
/// flight. If the key is held again, the new session gives it a new version, which the late release does not delete.
struct Unclear<'a> {
    session: &'a AtomicU64,
    is_settled: bool,
}

impl Drop for Unclear<'_> {
    fn drop(&mut self) {
        if !self.is_settled {
            self.session.store(fastrand::u64(1..), Ordering::Release);
        }
    }
}

/// Whether a write renews the session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Renewal {
    Yes,
    No,
}

impl RaftStore {
    /// The session is created by the first operation that needs it.
    pub(super) fn new(keys: Keys, ttl: Duration, client: Client, security: Arc<Security>, clock: Clock) -> Self {
        let writer = fastrand::u64(1..);
        Self {
            client,
            security,
            clock,
            writer,
            session: AtomicU64::new(fastrand::u64(1..)),
            ttl: AtomicU64::new(milliseconds(ttl)),
            renewed: Mutex::default(),
            watcher: Watcher::new(keys.prefix(), writer),
            keys,
        }
    }

    fn session(&self) -> u64 {
        self.session.load(Ordering::Acquire)
    }

    /// After `patroni recover`, the lost hosts still accept each other. One rejection shows that the cluster has gone on
    /// without this host.
    async fn ask(&self, request: Request, retries: Retries, time_limit: Duration) -> Result<Response, DcsError> {
        if self.security.is_removed() {
            return Err(DcsError::Revoked);
        }
        self.client.ask(request, retries, time_limit).await
    }

    /// Reads the store's revision and the keys with this prefix.
    async fn read(&self, prefix: String, time_limit: Duration) -> Result<(u64, Vec<Item>), DcsError> {
        match self.ask(Request::Read { prefix }, Retries::UntilTimeout, time_limit).await? {
            Response::Items { revision, items } => Ok((revision, items)),
            _ => Err(DcsError::Unreachable("unexpected response from Raft".to_owned())),
        }
    }

    /// Sends a command. The returned lease is valid only with `Renewal::Yes`.
    async fn change(
        &self,
        action: Action,
        renewal: Renewal,
        retries: Retries,
        time_limit: Duration,
    ) -> Result<(Applied, Lease), DcsError> {
        let ttl_ms = self.ttl.load(Ordering::Acquire);
        let session = (renewal == Renewal::Yes).then_some(SessionLease { id: self.session(), ttl_ms });
        let command = Command { id: fastrand::u64(1..), writer: self.writer, session, action };
        // Take the time before the first attempt: a retry may only return that attempt's result.
        let sent = self.clock.mono();
        let Response::Applied(applied) = self.ask(Request::Write(command), retries, time_limit).await? else {
            return Err(DcsError::Unknown("unexpected response from Raft".to_owned()));
        };
        if renewal == Renewal::Yes {
            *self.renewed.lock() = Some(self.clock.mono());
        }
        Ok((applied, Lease { until: sent + Duration::from_millis(ttl_ms) }))
    }

    async fn find(&self, name: &str, time_limit: Duration) -> Result<Option<Item>, DcsError> {
        let key = self.keys.key(name);
        let (_, items) = self.read(key.clone(), time_limit).await?;
        Ok(items.into_iter().find(|item| item.key == key))
    }

    /// Refuses an oversized value before it is sent to a node.
    async fn check_size(&self, name: &str, size: usize, time_limit: Duration) -> Result<(), DcsError> {
        if size <= MAX_VALUE_BYTES {
            return Ok(());
        }
        let stored = self.find(name, time_limit).await?.map_or(0, |item| item.value.len());
        if stored > MAX_VALUE_BYTES && size <= stored + MAX_GROWTH_BYTES {
            return Ok(());
        }
        Err(DcsError::TooLarge(format!(
            "the value of the key {name} has {size} bytes, but the embedded store accepts at most 1.5 MiB; make it smaller"
        )))
    }

    /// Whether the session was just renewed, in the same cycle.
    fn is_fresh(&self) -> bool {
        let moment = Duration::from_millis(self.ttl.load(Ordering::Acquire)) / 15;
        self.renewed.lock().is_some_and(|at| self.clock.mono().since(at) < moment)
    }

    fn entry(&self, item: Item) -> Entry {
        Entry {
            key: item.key,
            value: item.value.into_bytes(),
            revision: Revision(item.version),
            own_session: item.session == self.session(),
        }
    }
}

#[async_trait]
impl KeyValueStore for RaftStore {
    async fn read_all(&self, time_limit: Duration) -> Result<Vec<Entry>, DcsError> {
        let (revision, items) = self.read(self.keys.prefix(), time_limit).await?;
        self.watcher.read(revision);
        Ok(items.into_iter().map(|item| self.entry(item)).collect())
    }

    async fn put(
        &self,
        name: &str,
        value: &str,
        expect: Expect,
        retries: Retries,
        time_limit: Duration,
    ) -> Result<Revision, DcsError> {
        let left = countdown(&self.clock, time_limit);
        self.check_size(name, value.len(), time_limit).await?;
        let expect = match expect {
            Expect::Anything => protocol::Expect::Anything,
            Expect::Absent => protocol::Expect::Absent,
            Expect::Version(Revision(version)) => protocol::Expect::Version(version),
        };
        let action = Action::Put { key: self.keys.key(name), value: value.to_owned(), expect, bound: false };
        let (applied, _) = self.change(action, Renewal::No, retries, left()).await?;
        applied.map(Revision).map_err(|_| changed_by_other(name))
    }

    async fn delete(&self, name: &str, expect: Option<Revision>, time_limit: Duration) -> Result<(), DcsError> {
        let left = countdown(&self.clock, time_limit);
        // The nodes would report success for a missing key.
        if expect.is_some() && self.find(name, left()).await?.is_none() {
            return Err(changed_by_other(name));
        }
        let action = Action::Delete { key: self.keys.key(name), value: None, version: expect.map(|version| version.0) };
        let (applied, _) = self.change(action, Renewal::No, Retries::UntilTimeout, left()).await?;
        applied.map(|_| ()).map_err(|_| changed_by_other(name))
    }

    async fn delete_all(&self, time_limit: Duration) -> Result<(), DcsError> {
        let action = Action::DeletePrefix { prefix: self.keys.prefix() };
        let (applied, _) = self.change(action, Renewal::No, Retries::UntilTimeout, time_limit).await?;
        applied.map(|_| ()).map_err(|_| changed_by_other("the cluster"))
    }

    async fn touch(
        &self,
        member: &str,
        value: &str,
        written_in: Option<u64>,
        time_limit: Duration,
    ) -> Result<u64, DcsError> {
        let session = self.session();
        if self.is_fresh() && written_in == Some(session) {
            return Ok(session);
        }
        let (key, value, expect) = (self.keys.member(member), value.to_owned(), protocol::Expect::Anything);
        let action = Action::Put { key, value, expect, bound: true };
        let (applied, _) = self.change(action, Renewal::Yes, Retries::OneRound, time_limit).await?;
        applied.map(|_| session).map_err(|_| changed_by_other("the member key"))
    }

    async fn end_session(&self, time_limit: Duration) -> Result<(), DcsError> {
        let action = Action::EndSession { id: self.session() };
        self.change(action, Renewal::No, Retries::OneRound, time_limit).await.map(|_| ())
    }

    fn set_ttl(&self, ttl: Duration) {
        // The store does not reduce an existing session to a short lease, so use a new session.
        if self.ttl.swap(milliseconds(ttl), Ordering::AcqRel) > milliseconds(ttl) && ttl < REGULAR_MIN_TTL {
            self.session.store(fastrand::u64(1..), Ordering::Release);
        }
    }

    async fn acquire(&self, member: &str, time_limit: Duration) -> Result<Lease, DcsError> {
        let (key, value, expect) = (self.keys.key("leader"), member.to_owned(), protocol::Expect::Absent);
        let action = Action::Put { key, value, expect, bound: true };
        let (applied, lease) = self.change(action, Renewal::Yes, Retries::UntilTimeout, time_limit).await?;
        applied.map(|_| lease).map_err(|_| not_acquired())
    }

    async fn renew(&self, member: &str, time_limit: Duration) -> Result<Lease, DcsError> {
        let action = Action::Hold { key: self.keys.key("leader"), value: member.to_owned() };
        let (applied, lease) = self.change(action, Renewal::Yes, Retries::UntilTimeout, time_limit).await?;
        applied.map(|_| lease).map_err(|refusal| match refusal {
            Refusal::Held(other) => held_by(&other),
            Refusal::Changed => changed_by_other("leader"),
        })
    }

    async fn holder(&self, time_limit: Duration) -> Result<Option<Entry>, DcsError> {
        Ok(self.find("leader", time_limit).await?.map(|item| self.entry(item)))
    }

    async fn release(&self, member: &str, version: Revision, time_limit: Duration) -> Result<Release, DcsError> {
        let (key, value) = (self.keys.key("leader"), Some(member.to_owned()));
        let action = Action::Delete { key, value, version: Some(version.0) };
        let mut unclear = Unclear { session: &self.session, is_settled: false };
        let released = self.change(action, Renewal::No, Retries::OneRound, time_limit).await;
        unclear.is_settled = !matches!(released, Err(DcsError::Unknown(_)));
        drop(unclear);
        Ok(if released?.0.is_ok() { Release::Done } else { Release::NotFound })
    }

    async fn changed(&self, should_wake: ShouldWake<'_>) {
        self.watcher.changed(&self.client, should_wake).await;
    }

    async fn lost(&self) {
        self.watcher.lost().await;
    }

    /// Reloads the partners and the certificates. The password and the other settings need a restart, because all members must
    /// agree on them.
    async fn confirm_adopted(&self, store: &Store) -> Result<(), DcsError> {
        let (security, raft) = (Arc::clone(&self.security), RaftSettings::of(store));
        let adopted = tokio::task::spawn_blocking(move || security.adopt(&raft).map_err(|error| error.to_string()));
        adopted.await.map_err(|error| error.to_string()).flatten().map_err(DcsError::Refused)
    }

    fn adopt(&self, store: &Store) {
        let (security, raft) = (Arc::clone(&self.security), RaftSettings::of(store));
        self.client.adopt(&raft);
        // The disk may hang.
        tokio::task::spawn_blocking(move || {
            if let Err(error) = security.adopt(&raft) {
                tracing::error!("Keeping the old Raft certificates, because the new ones are invalid: {error}");
            }
        });
    }
}

fn milliseconds(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
#[path = "store_tests.rs"]
mod tests;
