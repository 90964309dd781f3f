//! Checks the guarantees of the embedded store against the responses that clients received.

use patroni::dcs::raft::protocol::Item;
use patroni::types::Mono;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

pub const LOCK: &str = "/leader";
pub const COUNTER: &str = "/counter";

pub fn member_key(client: usize) -> String {
    format!("/members/{client}")
}

/// The combined knowledge of all clients. Clones share it.
#[derive(Clone, Default)]
pub struct Checker(Arc<Mutex<Known>>);

#[derive(Clone, Default)]
pub struct Known {
    /// The newest revision and counter that any client has seen.
    revision: u64,
    counter: u64,
    /// When each client considers its lock expired.
    locks: BTreeMap<usize, Mono>,
    /// The same for its session and the key bound to it.
    sessions: BTreeMap<usize, Mono>,
    pub tally: Tally,
}

/// Counts operations, so that a run in which nothing happened does not pass.
#[derive(Clone, Copy, Debug, Default)]
pub struct Tally {
    pub locks: u64,
    pub takeovers: u64,
    pub counts: u64,
    pub reads: u64,
    pub failures: u64,
}

impl Checker {
    fn known(&self) -> MutexGuard<'_, Known> {
        self.0.lock().unwrap()
    }

    /// What is known before a request is sent.
    pub fn look(&self) -> Known {
        self.known().clone()
    }

    pub fn tally(&self) -> Tally {
        self.known().tally
    }

    pub fn failed(&self) {
        self.known().tally.failures += 1;
    }

    /// The store reported to a client that it holds the lock until then.
    pub fn locked(&self, client: usize, until: Mono, now: Mono) {
        let mut known = self.known();
        if until <= now {
            return;
        }
        for (other, theirs) in &known.locks {
            assert!(*other == client || *theirs <= now, "{client} and {other} hold the lock at {now:?}");
        }
        known.tally.locks += 1;
        if known.locks.insert(client, until).is_none_or(|before| before <= now) {
            known.tally.takeovers += 1;
        }
    }

    /// Called before a client sends the request to release the lock.
    pub fn unlocked(&self, client: usize) {
        self.known().locks.remove(&client);
    }

    /// A client's session was renewed, with its key.
    pub fn renewed(&self, client: usize, until: Mono) {
        let mut known = self.known();
        let session = known.sessions.entry(client).or_insert(until);
        *session = until.max(*session);
    }

    /// A client forgets its session, before it begins another.
    pub fn forgot(&self, client: usize) {
        let mut known = self.known();
        known.sessions.remove(&client);
        known.locks.remove(&client);
    }

    /// The store reported to a client that it has counted up to `value`.
    pub fn counted(&self, value: u64, before: &Known) {
        let mut known = self.known();
        assert!(value > before.counter, "counted to {value} when {} was known", before.counter);
        known.counter = known.counter.max(value);
        known.tally.counts += 1;
    }

    /// Checks the response to a read that was sent when `before` was known.
    pub fn read(&self, before: &Known, now: Mono, revision: u64, items: &[Item]) {
        let mut known = self.known();
        assert!(revision >= before.revision, "read revision {revision} after {}", before.revision);
        let counter = items.iter().find(|item| item.key == COUNTER).map_or(0, |item| item.value.parse().unwrap());
        assert!(counter >= before.counter, "read the counter as {counter} after {}", before.counter);
        for (client, until) in &before.sessions {
            let is_there = items.iter().any(|item| item.key == member_key(*client));
            // The session is the same and has not expired.
            let lasts = *until > now && known.sessions.get(client).is_some_and(|present| present >= until);
            assert!(is_there || !lasts, "the session of {client} ended before its time, {until:?}, at {now:?}");
        }
        known.revision = known.revision.max(revision);
        known.counter = known.counter.max(counter);
        known.tally.reads += 1;
    }
}
