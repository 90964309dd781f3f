//! This node's state machine: the applied state, the session deadlines by the local clock, and change notifications.

use super::state::State;
use super::storage::Storage;
use super::types::{LogId, RaftSnapshot, Snapshot, SnapshotMeta, StoredMembership, Types};
use crate::clock::Clock;
use crate::types::Mono;
use futures_util::{Stream, TryStreamExt};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::{EntryPayload, RaftSnapshotBuilder};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

pub struct Replica {
    clock: Clock,
    held: Mutex<Held>,
    /// Signals after entries were applied.
    bell: watch::Sender<()>,
}

#[derive(Default)]
struct Held {
    state: State,
    applied: Option<LogId>,
    membership: StoredMembership,
    /// When each session expires unless it is renewed.
    deadlines: BTreeMap<u64, Deadline>,
}

#[derive(Clone, Copy)]
struct Deadline {
    /// [`super::state::SessionRecord::renewal_index`].
    renewal_index: u64,
    at: Mono,
}

impl Held {
    /// A renewal counts from when it was applied here. On every node that is later than the time from which the sender
    /// counts, so no future leader can expire a session too early. After a restart or a snapshot, all deadlines start
    /// over.
    fn note_deadlines(&mut self, now: Mono) {
        let known = std::mem::take(&mut self.deadlines);
        for (id, record) in self.state.sessions() {
            let deadline = match known.get(&id) {
                Some(deadline) if deadline.renewal_index == record.renewal_index => *deadline,
                _ => Deadline { renewal_index: record.renewal_index, at: now + Duration::from_millis(record.ttl_ms) },
            };
            self.deadlines.insert(id, deadline);
        }
    }
}

impl Replica {
    fn new(clock: Clock) -> Self {
        Self { clock, held: Mutex::default(), bell: watch::Sender::new(()) }
    }

    pub fn look<T>(&self, look: impl FnOnce(&State) -> T) -> T {
        look(&self.held.lock().state)
    }

    /// Signals after entries were applied.
    pub fn bell(&self) -> watch::Receiver<()> {
        self.bell.subscribe()
    }

    /// The shortest `ttl` of all sessions.
    pub fn shortest_lease(&self) -> Option<Duration> {
        self.look(|state| state.sessions().map(|(_, record)| record.ttl_ms).min()).map(Duration::from_millis)
    }

    /// When the next session expires unless it is renewed.
    pub fn next_deadline(&self) -> Option<Mono> {
        self.held.lock().deadlines.values().map(|deadline| deadline.at).min()
    }

    /// When this session expires unless it is renewed.
    pub fn deadline(&self, session: u64) -> Option<Mono> {
        self.held.lock().deadlines.get(&session).map(|deadline| deadline.at)
    }

    /// The expired sessions, each with the log index of its last renewal.
    pub fn overdue(&self) -> Vec<(u64, u64)> {
        let now = self.clock.mono();
        let held = self.held.lock();
        held.deadlines.iter().filter(|(_, d)| d.at <= now).map(|(id, d)| (*id, d.renewal_index)).collect()
    }

    /// Replaces the state with a snapshot.
    fn adopt(&self, snapshot: &Snapshot) {
        let mut held = self.held.lock();
        *held = Held {
            state: snapshot.state.clone(),
            applied: snapshot.meta.last_log_id,
            membership: snapshot.meta.last_membership.clone(),
            deadlines: BTreeMap::new(),
        };
        held.note_deadlines(self.clock.mono());
        drop(held);
        self.bell.send_replace(());
    }

    fn snapshot(&self) -> Snapshot {
        let held = self.held.lock();
        let last_membership = held.membership.clone();
        let meta = SnapshotMeta { last_log_id: held.applied, last_membership };
        Snapshot { meta, state: held.state.clone() }
    }
}

/// openraft's interface to the replica.
#[derive(Clone)]
pub struct Machine {
    replica: Arc<Replica>,
    storage: Storage,
}

impl Machine {
    /// Restores the last snapshot. openraft then replays the log.
    ///
    /// # Errors
    /// The disk fails or the file is damaged.
    pub fn new(storage: Storage, clock: Clock) -> Result<Self, redb::Error> {
        let replica = Arc::new(Replica::new(clock));
        if let Some(snapshot) = storage.snapshot()? {
            replica.adopt(&snapshot);
        }
        Ok(Self { replica, storage })
    }

    #[must_use]
    pub fn replica(&self) -> Arc<Replica> {
        Arc::clone(&self.replica)
    }
}

impl RaftStateMachine<Types> for Machine {
    type SnapshotData = State;
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        let held = self.replica.held.lock();
        Ok((held.applied, held.membership.clone()))
    }

    async fn apply<S>(&mut self, entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + Send,
    {
        let entries: Vec<_> = entries.try_collect().await?;
        let mut held = self.replica.held.lock();
        let mut responses = Vec::new();
        for (entry, responder) in entries {
            held.applied = Some(entry.log_id);
            let outcome = match entry.payload {
                EntryPayload::Blank => Ok(held.state.revision()),
                EntryPayload::Normal(command) => held.state.apply(entry.log_id.index, &command),
                EntryPayload::Membership(membership) => {
                    held.membership = StoredMembership::new(Some(entry.log_id), membership);
                    Ok(held.state.revision())
                }
            };
            responses.extend(responder.map(|responder| (responder, outcome)));
        }
        held.note_deadlines(self.replica.clock.mono());
        drop(held);
        self.replica.bell.send_replace(());
        responses.into_iter().for_each(|(responder, outcome)| responder.send(outcome));
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, state: State) -> io::Result<()> {
        let snapshot = Snapshot { meta: meta.clone(), state };
        let kept = self.storage.keep_snapshot(&snapshot);
        kept.map_err(io::Error::other)?;
        self.replica.adopt(&snapshot);
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<RaftSnapshot>> {
        let snapshot = self.storage.snapshot().map_err(io::Error::other)?;
        Ok(snapshot.map(Into::into))
    }
}

impl RaftSnapshotBuilder<Types> for Machine {
    type SnapshotData = State;

    async fn build_snapshot(&mut self) -> io::Result<RaftSnapshot> {
        let snapshot = self.replica.snapshot();
        let kept = self.storage.keep_snapshot(&snapshot);
        kept.map_err(io::Error::other)?;
        Ok(snapshot.into())
    }
}
