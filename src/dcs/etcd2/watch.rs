//! The watch on all keys of the cluster. It only wakes the agent, which then reads the keys.

use super::caller::{Caller, index};
use super::request::Request;
use super::response::{Event, Refusal, code};
use crate::dcs::key_value::{Revisions, ShouldWake};
use crate::dcs::wake::Change;
use crate::sys::Alarm;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use std::time::Duration;
use tokio::sync::{Mutex, Notify};
use tokio::time::{sleep, timeout};

const OPEN_TIMEOUT: Duration = Duration::from_secs(5);
const MIN_PAUSE: Duration = Duration::from_millis(100);
const MAX_PAUSE: Duration = Duration::from_secs(2);
/// A server that has been idle for this long is probed, and abandoned if the probe times out. The reads of the cycles
/// are usually frequent enough that no probe is needed.
const PROBE_AFTER: Duration = Duration::from_secs(12);
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
/// The maximum size of one event.
const LINE_LIMIT: usize = 8 * 1024 * 1024;

struct Open {
    endpoint: String,
    /// etcd's index when the stream was opened.
    since: u64,
    stream: Incoming,
    /// The incomplete next line.
    rest: Vec<u8>,
}

#[derive(Default)]
struct State {
    open: Option<Open>,
    alarm: Option<Alarm>,
    /// The first unseen index, or 0 before the first event.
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
                // etcd was recreated or restored, so the old indexes are meaningless.
                state.open = None;
                (state.next, state.replaced) = (0, replaced);
            }
            let alarm = state.alarm.get_or_insert_with(|| Alarm::new(caller.clock().clone())).clone();
            let left = caller.left.notified();
            let Some(open) = state.open.as_mut() else {
                if self.open(&mut state, caller, seen).await {
                    return;
                }
                continue;
            };
            if caller.rotation().current() != Some(open.endpoint.as_str()) {
                tracing::debug!("watch: requests to {} fail", open.endpoint);
                // The watch is reopened at the same index, so no event is missed.
                state.open = None;
                continue;
            }
            let probe_at = caller.last_response() + PROBE_AFTER;
            tokio::select! {
                frame = open.stream.frame() => {
                    let data = frame.and_then(|frame| frame.ok()?.into_data().ok());
                    let Some(data) = data.filter(|data| open.rest.len() + data.len() < LINE_LIMIT) else {
                        self.close(&mut state, caller);
                        continue;
                    };
                    caller.note_watch_event();
                    open.rest.extend_from_slice(&data);
                    if take(&mut state, &seen.lock(), should_wake) {
                        return;
                    }
                }
                () = left => {}
                () = alarm.until(probe_at) => {
                    let is_idle = caller.clock().mono() >= caller.last_response() + PROBE_AFTER;
                    if is_idle && caller.text(&open.endpoint, "/version", PROBE_TIMEOUT).await.is_none() {
                        tracing::debug!("watch: {} does not respond", open.endpoint);
                        self.close(&mut state, caller);
                    }
                }
            }
        }
    }

    /// Opens the watch. Returns `true` if it recovered from a failure, so that there may be changes.
    async fn open(&self, state: &mut State, caller: &Caller, seen: &parking_lot::Mutex<Revisions>) -> bool {
        if state.broken {
            sleep(state.pause.max(MIN_PAUSE)).await;
        }
        let endpoint = caller.rotation().current().map(str::to_owned).unwrap_or_default();
        let read = seen.lock().revision();
        let next = (read > 0).then_some(read + 1).max((state.next > 0).then_some(state.next));
        let request = Request::watch(self.prefix.clone(), next);
        let error = match timeout(OPEN_TIMEOUT, caller.watch(&endpoint, &request)).await {
            Ok(Ok(response)) => {
                let since = index(response.headers());
                state.open = Some(Open { endpoint, since, stream: response.into_body(), rest: Vec::new() });
                return std::mem::take(&mut state.broken);
            }
            Ok(Err(error)) => error,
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

/// Consumes the complete lines and returns whether any is a relevant change.
fn take(state: &mut State, seen: &Revisions, should_wake: ShouldWake<'_>) -> bool {
    let Some(open) = state.open.as_mut() else { return false };
    let Some(end) = open.rest.iter().rposition(|byte| *byte == b'\n') else { return false };
    let lines: Vec<u8> = open.rest.drain(..=end).collect();
    let since = open.since;
    let mut changed = false;
    for line in lines.split(|byte| *byte == b'\n').filter(|line| !line.is_empty()) {
        if let Ok(event) = serde_json::from_slice::<Event>(line) {
            state.pause = Duration::ZERO;
            state.next = state.next.max(event.node.modified + 1);
            changed |= seen.is_new(event.node.modified) && matters(&event, should_wake);
            if event.node.modified <= since {
                // When etcd serves an event from its history, it sends nothing further on that stream.
                state.open = None;
            }
            continue;
        }
        // An error ends the stream.
        if serde_json::from_slice::<Refusal>(line).is_ok_and(|refusal| refusal.code == code::INDEX_CLEARED) {
            // The events are no longer in etcd's history. The next read covers them.
            (state.next, state.open) = (0, None);
            return true;
        }
    }
    changed
}

fn matters(event: &Event, should_wake: ShouldWake<'_>) -> bool {
    let change = match event.action.as_str() {
        "delete" | "expire" | "compareAndDelete" => Change::Deleted,
        // Python Patroni rewrites the leader key with the same value in every cycle.
        _ if event.before.as_ref().is_some_and(|before| before.value == event.node.value) => return false,
        _ if event.before.is_some() => Change::Modified,
        _ => Change::Created,
    };
    // A deleted directory means that the entire cluster was removed.
    event.node.dir && change == Change::Deleted || should_wake(&event.node.key, change)
}
