//! Watches on the nodes that a cycle depends on. They only wake the agent, which then reads the nodes.

use super::protocol::{Refusal, Reply, Request, Stat};
use super::session::{Held, Session};
use crate::cluster::Keys;
use crate::dcs::key_value::ShouldWake;
use crate::dcs::wake::{Change, WATCHED};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, Notify};
use tokio::time::{sleep, timeout};

const MEMBERS: &str = "members";
const OPEN_TIMEOUT: Duration = Duration::from_secs(5);
const MIN_PAUSE: Duration = Duration::from_millis(100);
const MAX_PAUSE: Duration = Duration::from_secs(2);

/// The known versions of the nodes, from the last read and our own writes.
#[derive(Default)]
struct KnownVersions {
    /// The zxid of each node's last change. `None` before the first read.
    changed: Option<BTreeMap<String, i64>>,
    members: BTreeSet<String>,
    /// Our writes that have no response yet.
    writing: Vec<String>,
}

#[derive(Default)]
struct State {
    held: Option<Held>,
    /// The nodes that have a watch set.
    armed: BTreeSet<&'static str>,
    pause: Duration,
}

impl State {
    async fn back_off(&mut self) {
        self.pause = (self.pause * 2).clamp(MIN_PAUSE, MAX_PAUSE);
        sleep(self.pause).await;
    }
}

pub(super) struct Watcher {
    /// With the chroot.
    keys: Keys,
    /// Without the chroot.
    known_as: Keys,
    seen: parking_lot::Mutex<KnownVersions>,
    /// Notified when one of our writes has finished.
    settled: Notify,
    state: Mutex<State>,
    lost: Notify,
}

/// Marks one of our writes as in progress.
pub(super) struct Writing<'a> {
    watcher: &'a Watcher,
    name: String,
}

impl Drop for Writing<'_> {
    fn drop(&mut self) {
        let mut seen = self.watcher.seen.lock();
        if let Some(at) = seen.writing.iter().position(|name| *name == self.name) {
            seen.writing.remove(at);
        }
        drop(seen);
        self.watcher.settled.notify_waiters();
    }
}

impl Watcher {
    pub fn new(keys: Keys, known_as: Keys) -> Self {
        Self {
            keys,
            known_as,
            seen: parking_lot::Mutex::default(),
            settled: Notify::new(),
            state: Mutex::default(),
            lost: Notify::new(),
        }
    }

    /// The event for our own change arrives before the write returns. Until it returns, the change cannot be
    /// attributed.
    pub fn writing(&self, name: &str) -> Writing<'_> {
        self.seen.lock().writing.push(name.to_owned());
        Writing { watcher: self, name: name.to_owned() }
    }

    /// Records the zxid of our write, or `None` for a deletion.
    pub fn note(&self, name: &str, transaction: Option<i64>) {
        let mut seen = self.seen.lock();
        let Some(changed) = seen.changed.as_mut() else { return };
        match transaction {
            Some(transaction) => drop(changed.insert(name.to_owned(), transaction)),
            None => drop(changed.remove(name)),
        }
    }

    /// Records a read of all nodes.
    pub fn loaded<'a>(&self, nodes: impl Iterator<Item = (&'a str, Stat)>) {
        let prefix = self.keys.prefix();
        let named = nodes.filter_map(|(path, stat)| Some((path.strip_prefix(&prefix)?.to_owned(), stat.changed)));
        let changed: BTreeMap<String, i64> = named.collect();
        let members = changed.keys().filter_map(|name| name.strip_prefix("members/")).map(str::to_owned).collect();
        let mut seen = self.seen.lock();
        (seen.changed, seen.members) = (Some(changed), members);
    }

    pub async fn lost(&self) {
        self.lost.notified().await;
    }

    /// Returns on a relevant change. Dropping the future loses nothing: nodes without a watch are checked again.
    pub async fn changed(&self, data: &Session, should_wake: ShouldWake<'_>) {
        let mut state = self.state.lock().await;
        loop {
            let held = match data.open(OPEN_TIMEOUT).await {
                Ok(held) => held,
                Err(error) => {
                    tracing::debug!("watch: {error}");
                    state.back_off().await;
                    continue;
                }
            };
            let former = state.held.replace(held.clone());
            if former.as_ref().is_none_or(|former| !Arc::ptr_eq(&former.connection, &held.connection)) {
                state.armed.clear();
                if former.is_some() {
                    // Changes may have been missed while there was no connection.
                    return;
                }
            }
            match self.look(&mut state, &held, should_wake).await {
                Ok(true) => return,
                Ok(false) => state.pause = Duration::ZERO,
                Err(reason) => {
                    held.connection.abandon(&reason);
                    self.lost.notify_one();
                    // A refused watch will also be refused on the next connection.
                    state.back_off().await;
                    continue;
                }
            }
            match held.connection.event().await {
                Some(path) => {
                    let name = path.strip_prefix(&self.keys.prefix()).unwrap_or_default();
                    state.armed.retain(|armed| *armed != name);
                }
                None => self.lost.notify_one(),
            }
        }
    }

    /// Sets the missing watches, and returns whether there already is a relevant change.
    async fn look(&self, state: &mut State, held: &Held, should_wake: ShouldWake<'_>) -> Result<bool, String> {
        // Keys that would not wake this member now need no watch.
        let matters = |name: &str| should_wake(&self.known_as.key(name), Change::Modified);
        let names: Vec<&'static str> =
            WATCHED.into_iter().filter(|name| !state.armed.contains(name) && matters(name)).collect();
        let members = !state.armed.contains(MEMBERS);
        let mut requests: Vec<Request> = names.iter().map(|name| Request::exists(&self.keys.key(name), true)).collect();
        if members {
            requests.push(Request::children(&self.keys.key(MEMBERS), true));
            // A child watch needs an existing node, so also watch for its creation.
            requests.push(Request::exists(&self.keys.key(MEMBERS), true));
        }
        if requests.is_empty() {
            return Ok(false);
        }
        let responses = timeout(OPEN_TIMEOUT, held.connection.ask(&requests)).await;
        let replies = responses.map_err(|_| "the server does not respond".to_owned())??;
        let mut changed = false;
        for (name, reply) in names.iter().zip(&replies) {
            state.armed.insert(*name);
            changed |= self.is_new(name, stat(reply)?, should_wake).await;
        }
        if members {
            state.armed.insert(MEMBERS);
            let present = replies.get(names.len()).and_then(|reply| reply.names().ok()).unwrap_or_default();
            changed |= self.have_members_changed(present, should_wake);
        }
        Ok(changed)
    }

    async fn is_new(&self, name: &str, present: Option<i64>, should_wake: ShouldWake<'_>) -> bool {
        loop {
            let settled = self.settled.notified();
            if !self.seen.lock().writing.iter().any(|written| written == name) {
                break;
            }
            settled.await;
        }
        let mut seen = self.seen.lock();
        let Some(known) = seen.changed.as_mut() else { return false };
        let change = match (known.get(name).copied(), present) {
            (before, now) if before >= now && now.is_some() || before == now => return false,
            (None, _) => Change::Created,
            (_, None) => Change::Deleted,
            _ => Change::Modified,
        };
        match present {
            Some(now) => drop(known.insert(name.to_owned(), now)),
            None => drop(known.remove(name)),
        }
        drop(seen);
        should_wake(&self.known_as.key(name), change)
    }

    fn have_members_changed(&self, present: Vec<String>, should_wake: ShouldWake<'_>) -> bool {
        let present: BTreeSet<String> = present.into_iter().collect();
        let mut seen = self.seen.lock();
        if seen.changed.is_none() {
            return false;
        }
        let before = std::mem::replace(&mut seen.members, present.clone());
        drop(seen);
        let changed = |name: &String, change| should_wake(&self.known_as.member(name), change);
        present.difference(&before).any(|name| changed(name, Change::Created))
            || before.difference(&present).any(|name| changed(name, Change::Deleted))
    }
}

fn stat(reply: &Reply) -> Result<Option<i64>, String> {
    match reply.stat() {
        Ok(stat) => Ok(Some(stat.changed)),
        Err(Refusal::NoNode) => Ok(None),
        Err(refusal) => Err(refusal.to_string()),
    }
}
