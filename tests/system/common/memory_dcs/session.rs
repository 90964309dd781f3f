//! A client of the in-memory DCS.

use super::state::{Logged, State};
use super::{Effect, Fate, Loss, Shared, locked};
use async_trait::async_trait;
use patroni::cluster::{Keys, Revision};
use patroni::config::Store;
use patroni::dcs::failover::Retries;
use patroni::dcs::key_value::{
    Entry, Expect, KeyValueStore, Release, ShouldWake, changed_by_other, held_by, not_acquired,
};
use patroni::dcs::{DcsError, Lease};
use patroni::types::Mono;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::{sleep, timeout};

pub(super) struct MemorySession {
    shared: Arc<Shared>,
    keys: Keys,
    name: String,
    number: u64,
    session: Arc<Mutex<Session>>,
    watch: Mutex<Watch>,
}

/// The lease ID, or 0.
struct Session {
    lease: u64,
    /// The TTL of the current lease.
    granted: Duration,
    /// The configured TTL.
    ttl: Duration,
}

#[derive(Default)]
struct Watch {
    /// The first unseen revision. `None` before the first read or watch.
    next: Option<u64>,
    was_cut: bool,
}

/// The server side of a request.
type Work<T> = Box<dyn FnOnce(&mut State, Mono) -> Result<T, DcsError> + Send>;

impl MemorySession {
    pub(super) fn new(shared: Arc<Shared>, keys: Keys, name: &str, ttl: Duration, number: u64) -> Self {
        let session = Arc::new(Mutex::new(Session { lease: 0, granted: ttl, ttl }));
        Self { shared, keys, name: name.to_owned(), number, session, watch: Mutex::default() }
    }

    /// Sends a request, subject to the injected faults.
    async fn send<T: Send + 'static>(
        &self,
        effect: Effect,
        time_limit: Duration,
        work: Work<T>,
    ) -> Result<T, DcsError> {
        let Fate { request, reply, loss } = self.shared.fate(&self.name);
        let lost = || match effect {
            Effect::Read => DcsError::Unreachable("the DCS does not respond".to_owned()),
            Effect::Write => DcsError::Unknown("the DCS does not respond".to_owned()),
        };
        match loss {
            Loss::Connection => return Err(DcsError::Unreachable("the DCS refused the connection".to_owned())),
            Loss::Request => {
                sleep(time_limit).await;
                return Err(lost());
            }
            Loss::None | Loss::Reply => {}
        }
        let shared = Arc::clone(&self.shared);
        let carry_out = async move {
            if !request.is_zero() {
                sleep(request).await;
            }
            let result = work(&mut shared.state(), shared.clock.mono());
            if effect == Effect::Write {
                shared.ring();
            }
            result
        };
        if request >= time_limit && !time_limit.is_zero() {
            // The request arrives after the client has timed out, and is still applied.
            tokio::spawn(async move { drop(carry_out.await) });
            sleep(time_limit).await;
            return Err(lost());
        }
        let result = carry_out.await;
        let left = time_limit.saturating_sub(request);
        if loss == Loss::Reply || reply > left {
            sleep(left).await;
            return Err(lost());
        }
        if !reply.is_zero() {
            sleep(reply).await;
        }
        result
    }

    /// Like [`Self::send`], but first renews the lease, or grants a new one, when the request arrives.
    async fn send_with_lease<T: Send + 'static>(
        &self,
        time_limit: Duration,
        work: impl FnOnce(&mut State, u64) -> Result<T, DcsError> + Send + 'static,
    ) -> Result<(T, Lease), DcsError> {
        let sent = self.shared.clock.mono();
        let session = Arc::clone(&self.session);
        let with_lease = move |state: &mut State, now: Mono| {
            let mut session = locked(&session);
            let wanted = session.granted == session.ttl && session.lease != 0;
            if !(wanted && state.keep_alive(session.lease, now)) {
                session.lease = state.grant(session.ttl, now);
                session.granted = session.ttl;
            }
            work(state, session.lease).map(|done| (done, Lease { until: sent + session.granted }))
        };
        self.send(Effect::Write, time_limit, Box::new(with_lease)).await
    }

    /// Whether a change since the last check satisfies `is_news`.
    fn has_change(&self, should_wake: ShouldWake<'_>) -> bool {
        let mut watch = locked(&self.watch);
        let state = self.shared.state();
        let next = *watch.next.get_or_insert(state.revision + 1);
        watch.next = Some(state.revision.max(next.saturating_sub(1)) + 1);
        // Changes dropped from the log may have been relevant. Revisions in the log have no gaps.
        let forgotten = state.log.front().is_some_and(|first| first.revision > next);
        let prefix = self.keys.prefix();
        let new = |l: &&Logged| l.by != self.number && l.key.starts_with(&prefix);
        forgotten
            || state
                .log
                .iter()
                .rev()
                .take_while(|l| l.revision >= next)
                .filter(new)
                .any(|l| should_wake(&l.key, l.change))
    }
}

#[async_trait]
impl KeyValueStore for MemorySession {
    async fn read_all(&self, time_limit: Duration) -> Result<Vec<Entry>, DcsError> {
        let (prefix, session) = (self.keys.prefix(), Arc::clone(&self.session));
        let work = move |state: &mut State, _: Mono| Ok((state.read(&prefix, locked(&session).lease), state.revision));
        let (entries, revision) = self.send(Effect::Read, time_limit, Box::new(work)).await?;
        let mut watch = locked(&self.watch);
        watch.next = Some(watch.next.unwrap_or(0).max(revision + 1));
        Ok(entries)
    }

    async fn put(
        &self,
        name: &str,
        value: &str,
        expect: Expect,
        _: Retries,
        time_limit: Duration,
    ) -> Result<Revision, DcsError> {
        let (key, name, value, by) = (self.keys.key(name), name.to_owned(), value.to_owned(), self.number);
        let work = move |state: &mut State, _: Mono| {
            let present = state.get(&key).map(|record| Revision(record.revision));
            let fits = match expect {
                Expect::Anything => true,
                Expect::Absent => present.is_none(),
                Expect::Version(version) => present == Some(version),
            };
            if fits { Ok(state.put(&key, &value, 0, by)) } else { Err(changed_by_other(&name)) }
        };
        self.send(Effect::Write, time_limit, Box::new(work)).await
    }

    async fn delete(&self, name: &str, expect: Option<Revision>, time_limit: Duration) -> Result<(), DcsError> {
        let (key, name, by) = (self.keys.key(name), name.to_owned(), self.number);
        let work = move |state: &mut State, _: Mono| {
            if expect.is_some() && state.get(&key).map(|record| Revision(record.revision)) != expect {
                return Err(changed_by_other(&name));
            }
            state.delete(&key, by);
            Ok(())
        };
        self.send(Effect::Write, time_limit, Box::new(work)).await
    }

    async fn delete_all(&self, time_limit: Duration) -> Result<(), DcsError> {
        let (prefix, by) = (self.keys.prefix(), self.number);
        let work = move |state: &mut State, _: Mono| {
            state.delete_prefix(&prefix, by);
            Ok(())
        };
        self.send(Effect::Write, time_limit, Box::new(work)).await
    }

    async fn touch(&self, member: &str, value: &str, _: Option<u64>, time_limit: Duration) -> Result<u64, DcsError> {
        let (key, value, by) = (self.keys.member(member), value.to_owned(), self.number);
        let work = move |state: &mut State, lease: u64| {
            if state.get(&key).is_none_or(|record| record.lease != lease || record.value != value) {
                state.put(&key, &value, lease, by);
            }
            Ok(lease)
        };
        self.send_with_lease(time_limit, work).await.map(|(lease, _)| lease)
    }

    async fn end_session(&self, time_limit: Duration) -> Result<(), DcsError> {
        let (session, by) = (Arc::clone(&self.session), self.number);
        let work = move |state: &mut State, _: Mono| {
            let lease = std::mem::take(&mut locked(&session).lease);
            state.revoke(lease, by);
            Ok(())
        };
        self.send(Effect::Write, time_limit, Box::new(work)).await
    }

    fn set_ttl(&self, ttl: Duration) {
        locked(&self.session).ttl = ttl;
    }

    async fn acquire(&self, member: &str, time_limit: Duration) -> Result<Lease, DcsError> {
        let (key, name, by) = (self.keys.key("leader"), member.to_owned(), self.number);
        let work = move |state: &mut State, lease: u64| {
            if state.get(&key).is_some() {
                return Err(not_acquired());
            }
            Ok(state.put(&key, &name, lease, by))
        };
        self.send_with_lease(time_limit, work).await.map(|(_, lease)| lease)
    }

    async fn renew(&self, member: &str, time_limit: Duration) -> Result<Lease, DcsError> {
        let (key, name, by) = (self.keys.key("leader"), member.to_owned(), self.number);
        let work = move |state: &mut State, lease: u64| {
            match state.get(&key) {
                Some(record) if record.value != name => return Err(held_by(&record.value)),
                Some(record) if record.lease == lease => {}
                _ => drop(state.put(&key, &name, lease, by)),
            }
            Ok(())
        };
        self.send_with_lease(time_limit, work).await.map(|((), lease)| lease)
    }

    async fn holder(&self, time_limit: Duration) -> Result<Option<Entry>, DcsError> {
        let (key, session) = (self.keys.key("leader"), Arc::clone(&self.session));
        let work = move |state: &mut State, _: Mono| {
            let entries = state.read(&key, locked(&session).lease);
            Ok(entries.into_iter().find(|entry| entry.key == key))
        };
        self.send(Effect::Read, time_limit, Box::new(work)).await
    }

    async fn release(&self, member: &str, version: Revision, time_limit: Duration) -> Result<Release, DcsError> {
        let (key, name, by) = (self.keys.key("leader"), member.to_owned(), self.number);
        let work = move |state: &mut State, _: Mono| {
            let fits = |record: &super::state::Record| record.value == name && Revision(record.revision) == version;
            if !state.get(&key).is_some_and(fits) {
                return Ok(Release::NotFound);
            }
            state.delete(&key, by);
            Ok(Release::Done)
        };
        self.send(Effect::Write, time_limit, Box::new(work)).await
    }

    async fn changed(&self, should_wake: ShouldWake<'_>) {
        let mut bell = self.shared.bell.subscribe();
        loop {
            bell.mark_unchanged();
            if self.shared.is_cut(&self.name) {
                locked(&self.watch).was_cut = true;
            } else if std::mem::take(&mut locked(&self.watch).was_cut) || self.has_change(should_wake) {
                return;
            }
            // The sender lives as long as the store, which `self` holds.
            let rung = async { bell.changed().await.is_ok() };
            match self.shared.until_expiry() {
                Some(time) => drop(timeout(time.max(Duration::from_millis(1)), rung).await),
                None => drop(rung.await),
            }
        }
    }

    /// Never returns: tests that cut a member off check what the cycle detects without this signal.
    async fn lost(&self) {
        std::future::pending().await
    }

    fn adopt(&self, _: &Store) {}

    fn session_term(&self) -> &'static str {
        "lease"
    }
}
