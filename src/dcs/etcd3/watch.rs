//! The watch on all keys of the cluster: it wakes the agent and keeps the cache up to date.

use super::cache::Item;
use super::caller::Caller;
use super::endpoint::Access;
use super::error::Failure;
use super::write::{item, version};
use crate::dcs::key_value::{Revisions, ShouldWake};
use crate::dcs::wake::Change;
use crate::sys::Alarm;
use etcd_client::{Error, Event, EventType, GetOptions, WatchOptions, WatchResponse, WatchStream};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, Notify};
use tokio::time::{sleep, timeout};

const OPEN_TIMEOUT: Duration = Duration::from_secs(5);
const MIN_PAUSE: Duration = Duration::from_millis(100);
const MAX_PAUSE: Duration = Duration::from_secs(2);
/// A server that has been idle for this long is probed, and abandoned if the probe times out. A watch has no other
/// way to detect a dead server. Lease renewals are usually frequent enough that no probe is needed.
const PROBE_AFTER: Duration = Duration::from_secs(12);
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

struct Open {
    endpoint: String,
    /// The number of the connection that carries the stream.
    connection: u64,
    stream: WatchStream,
    /// Signals that the watch must be reopened with new credentials or certificates.
    access: tokio::sync::watch::Receiver<Arc<Access>>,
}

/// An event on an open watch.
enum Turn {
    Message(Result<Option<WatchResponse>, Error>),
    /// The state of the connection may have changed.
    Rung,
    Idle,
}

#[derive(Default)]
struct State {
    open: Option<Open>,
    alarm: Option<Alarm>,
    /// The first unseen revision, or 0 before the first event.
    next: u64,
    /// The value of `Seen::replaced` to which `next` belongs.
    replaced: u64,
    broken: bool,
    pause: Duration,
}

pub(super) struct Watcher {
    prefix: String,
    state: Mutex<State>,
    lost: Notify,
}

impl Watcher {
    pub(super) fn new(prefix: String) -> Self {
        Self { prefix, state: Mutex::default(), lost: Notify::new() }
    }

    /// Returns when an open watch breaks.
    pub(super) async fn lost(&self) {
        self.lost.notified().await;
    }

    /// Returns on a relevant change. Dropping the future loses nothing: the stream stays open for the next call.
    pub(super) async fn changed(
        &self,
        caller: &Caller,
        seen: &parking_lot::Mutex<Revisions>,
        should_wake: ShouldWake<'_>,
    ) {
        let mut state = self.state.lock().await;
        loop {
            let replaced = seen.lock().replaced();
            if state.replaced != replaced {
                // etcd was recreated or restored, so the old revisions are meaningless.
                state.open = None;
                (state.next, state.replaced) = (0, replaced);
                caller.cache().reset();
            }
            let alarm = state.alarm.get_or_insert_with(|| Alarm::new(caller.clock().clone())).clone();
            let Some(open) = state.open.as_mut() else {
                if self.open(&mut state, caller, seen).await {
                    return;
                }
                continue;
            };
            let rung = caller.rung();
            let connection = caller.connection(&open.endpoint);
            if connection.number != open.connection {
                tracing::debug!("watch: requests to {} fail", open.endpoint);
                // The watch is reopened at the same revision, so no event is missed.
                state.open = None;
                continue;
            }
            let turn = tokio::select! {
                message = open.stream.message() => Turn::Message(message),
                // The sender belongs to `caller`, so it cannot have been dropped.
                _ = open.access.changed() => {
                    state.open = None;
                    continue;
                }
                () = rung => Turn::Rung,
                () = alarm.until(connection.last_response + PROBE_AFTER) => Turn::Idle,
            };
            let broken = match turn {
                Turn::Rung => false,
                Turn::Idle => !self.is_alive(caller, &open.endpoint).await,
                Turn::Message(Ok(Some(message))) if message.canceled() => {
                    tracing::debug!("watch canceled: {}", message.cancel_reason());
                    // The next read covers the compacted revisions.
                    state.next = state.next.max(version(message.compact_revision()).0);
                    true
                }
                Turn::Message(Ok(Some(message))) => {
                    caller.note_response(&open.endpoint);
                    let events: Vec<_> = message.events().iter().filter_map(change_of).collect();
                    let changed = take(&mut state, &events, &seen.lock(), should_wake);
                    caller.cache().apply(events);
                    if changed {
                        return;
                    }
                    false
                }
                Turn::Message(Ok(None)) => true,
                Turn::Message(Err(error)) => {
                    tracing::debug!("watch: {error}");
                    true
                }
            };
            if broken {
                self.close(&mut state, caller);
            }
        }
    }

    /// Probes the server. Any response counts, even an error.
    async fn is_alive(&self, caller: &Caller, endpoint: &str) -> bool {
        let asking = async {
            let mut client = caller.client(endpoint, PROBE_TIMEOUT).await?;
            let options = GetOptions::new().with_serializable().with_count_only();
            client.get(self.prefix.clone(), Some(options)).await.map_err(|e| Failure::of(&e))
        };
        let failure = match timeout(PROBE_TIMEOUT, asking).await {
            Ok(Ok(_)) => None,
            Ok(Err(failure)) => Some(failure),
            Err(_) => Some(Failure::Lost("timed out".to_owned())),
        };
        if let Some(failure @ (Failure::NotDone(_) | Failure::Lost(_))) = failure {
            tracing::debug!("watch: {endpoint} does not respond: {}", failure.text());
            return false;
        }
        caller.note_response(endpoint);
        true
    }

    /// Opens the watch. Returns `true` if it recovered from a failure, so that there may be changes.
    async fn open(&self, state: &mut State, caller: &Caller, seen: &parking_lot::Mutex<Revisions>) -> bool {
        caller.cache().set_watched(false);
        if state.broken {
            sleep(state.pause.max(MIN_PAUSE)).await;
        }
        let endpoint = caller.rotation().current().map(str::to_owned).unwrap_or_default();
        let loaded = seen.lock().revision();
        let mut options = WatchOptions::new().with_prefix();
        let start = state.next.max(if loaded > 0 { loaded + 1 } else { 0 });
        if start > 0 {
            options = options.with_start_revision(i64::try_from(start).unwrap_or(i64::MAX));
        }
        let access = caller.accesses().subscribe();
        let connection = caller.connection(&endpoint).number;
        let opening = async {
            let client = caller.client(&endpoint, OPEN_TIMEOUT).await?;
            let mut client = client.watch_client().max_decoding_message_size(super::channel::MAX_RESPONSE);
            client.watch(self.prefix.clone(), Some(options)).await.map_err(|e| Failure::of(&e))
        };
        let error = match timeout(OPEN_TIMEOUT, opening).await {
            Ok(Ok(stream)) => {
                caller.note_response(&endpoint);
                // Without a start revision, it is unknown from which point the watch reports changes.
                caller.cache().set_watched(start > 0);
                state.open = Some(Open { endpoint, connection, stream, access });
                return std::mem::take(&mut state.broken);
            }
            Ok(Err(failure)) => failure.text().to_owned(),
            Err(_) => "timed out".to_owned(),
        };
        tracing::debug!("watch at {endpoint}: {error}");
        caller.leave(&endpoint);
        state.broken = true;
        state.pause = (state.pause * 2).clamp(MIN_PAUSE, MAX_PAUSE);
        false
    }

    fn close(&self, state: &mut State, caller: &Caller) {
        if let Some(open) = state.open.take() {
            caller.leave(&open.endpoint);
            self.lost.notify_one();
        }
        state.broken = true;
        state.pause = (state.pause * 2).clamp(MIN_PAUSE, MAX_PAUSE);
    }
}

fn change_of(event: &Event) -> Option<(Change, Item)> {
    let kv = event.kv()?;
    let change = match event.event_type() {
        EventType::Delete => Change::Deleted,
        EventType::Put if kv.create_revision() == kv.mod_revision() => Change::Created,
        EventType::Put => Change::Modified,
    };
    Some((change, item(kv)))
}

/// Records the events and returns whether any is relevant.
fn take(state: &mut State, events: &[(Change, Item)], seen: &Revisions, should_wake: ShouldWake<'_>) -> bool {
    state.pause = Duration::ZERO;
    let mut changed = false;
    for (change, item) in events {
        state.next = state.next.max(item.revision + 1);
        changed |= seen.is_new(item.revision) && should_wake(&item.key, *change);
    }
    changed
}
