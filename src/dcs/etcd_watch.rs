//! The watch on all keys of the cluster, for both of etcd's APIs: where it resumes, and when it is opened again.

use super::key_value::{Revisions, ShouldWake};
use crate::clock::Clock;
use crate::sys::Alarm;
use async_trait::async_trait;
use std::time::Duration;
use tokio::sync::{Mutex, Notify};
use tokio::time::{sleep, timeout};

pub(super) const OPEN_TIMEOUT: Duration = Duration::from_secs(5);
const MIN_PAUSE: Duration = Duration::from_millis(100);
const MAX_PAUSE: Duration = Duration::from_secs(2);
/// A server that has been idle for this long is probed, and abandoned if the probe times out. A watch has no other way
/// to detect a dead server. The requests of the cycles are usually frequent enough that no probe is needed.
pub(super) const PROBE_AFTER: Duration = Duration::from_secs(12);
pub(super) const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

/// What differs between the APIs.
#[async_trait]
pub(super) trait Source: Sync {
    type Stream: Send;

    fn clock(&self) -> &Clock;

    /// The server that requests go to.
    fn endpoint(&self) -> String;

    /// The watch has failed at this server. The reason for which it could not be opened goes to the back end's logger.
    fn abandon(&self, endpoint: &str, error: Option<&str>);

    /// No stream is open. `is_replaced`: etcd was recreated or restored.
    fn unwatched(&self, _is_replaced: bool) {}

    /// Opens a stream that begins with the revision `start`, or with the next change.
    async fn open(&self, endpoint: &str, prefix: &str, start: Option<u64>) -> Result<Self::Stream, String>;

    /// Waits for one message or another event on the stream. Dropping the future must lose nothing.
    async fn turn(&self, stream: &mut Self::Stream, context: Context<'_>) -> Turn;
}

pub(super) struct Context<'a> {
    pub endpoint: &'a str,
    pub prefix: &'a str,
    pub alarm: &'a Alarm,
    pub seen: &'a parking_lot::Mutex<Revisions>,
    pub should_wake: ShouldWake<'a>,
    pub progress: &'a mut Progress,
}

/// What a turn means for the stream and the agent.
pub(super) enum Turn {
    Open {
        wakes: bool,
    },
    /// The stream is replaced at once. It resumes at the same revision, so no event is missed.
    Reopen {
        wakes: bool,
    },
    /// The server is abandoned.
    Broken,
}

#[derive(Default)]
pub(super) struct Progress {
    /// The first unseen revision, or 0 before the first event.
    pub next: u64,
    /// The delay before the next attempt to open a broken watch.
    pause: Duration,
}

impl Progress {
    /// The stream has delivered a message, with the events up to this revision.
    pub fn received(&mut self, revision: Option<u64>) {
        self.pause = Duration::ZERO;
        self.next = self.next.max(revision.map_or(0, |revision| revision + 1));
    }
}

struct State<Stream> {
    /// With its endpoint.
    open: Option<(String, Stream)>,
    alarm: Option<Alarm>,
    progress: Progress,
    /// The value of [`Revisions::replaced`] to which the progress belongs.
    replaced: u64,
    is_broken: bool,
}

pub(super) struct Watcher<S: Source> {
    prefix: String,
    state: Mutex<State<S::Stream>>,
    lost: Notify,
}

impl<S: Source> Watcher<S> {
    pub fn new(prefix: String) -> Self {
        let state = State { open: None, alarm: None, progress: Progress::default(), replaced: 0, is_broken: false };
        Self { prefix, state: Mutex::new(state), lost: Notify::new() }
    }

    /// Returns when an open watch breaks.
    pub async fn lost(&self) {
        self.lost.notified().await;
    }

    /// Returns on a relevant change. Dropping the future loses nothing: the stream stays open for the next call.
    pub async fn changed(&self, source: &S, seen: &parking_lot::Mutex<Revisions>, should_wake: ShouldWake<'_>) {
        let state = &mut *self.state.lock().await;
        loop {
            let replaced = seen.lock().replaced();
            if state.replaced != replaced {
                // The old revisions are meaningless.
                (state.open, state.progress.next, state.replaced) = (None, 0, replaced);
                source.unwatched(true);
            }
            let Some((endpoint, stream)) = &mut state.open else {
                if self.open(state, source, seen).await {
                    return;
                }
                continue;
            };
            let alarm = state.alarm.get_or_insert_with(|| Alarm::new(source.clock().clone()));
            let context =
                Context { endpoint, prefix: &self.prefix, alarm, seen, should_wake, progress: &mut state.progress };
            let wakes = match source.turn(stream, context).await {
                Turn::Open { wakes } => wakes,
                Turn::Reopen { wakes } => {
                    state.open = None;
                    wakes
                }
                Turn::Broken => {
                    source.abandon(endpoint, None);
                    state.break_off();
                    self.lost.notify_one();
                    false
                }
            };
            if wakes {
                return;
            }
        }
    }

    /// Opens the watch. Returns `true` if it recovered from a failure, so that there may be changes.
    async fn open(&self, state: &mut State<S::Stream>, source: &S, seen: &parking_lot::Mutex<Revisions>) -> bool {
        source.unwatched(false);
        if state.is_broken {
            sleep(state.progress.pause.max(MIN_PAUSE)).await;
        }
        let endpoint = source.endpoint();
        let read = seen.lock().revision();
        let start = state.progress.next.max(if read > 0 { read + 1 } else { 0 });
        let opened = timeout(OPEN_TIMEOUT, source.open(&endpoint, &self.prefix, (start > 0).then_some(start))).await;
        match opened.unwrap_or_else(|_| Err("timed out".to_owned())) {
            Ok(stream) => {
                state.open = Some((endpoint, stream));
                std::mem::take(&mut state.is_broken)
            }
            Err(error) => {
                source.abandon(&endpoint, Some(&error));
                state.break_off();
                false
            }
        }
    }
}

impl<Stream> State<Stream> {
    fn break_off(&mut self) {
        (self.open, self.is_broken) = (None, true);
        self.progress.pause = (self.progress.pause * 2).clamp(MIN_PAUSE, MAX_PAUSE);
    }
}
