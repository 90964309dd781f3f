//! The watches that keep the cache of pods and objects current.

use super::exchange::UNAVAILABLE;
use super::objects::{Object, ObjectKind};
use super::state::{Resource, State};
use super::{KubernetesStore, record::Observed};
use crate::dcs::DcsError;
use crate::dcs::failover::Retries;
use crate::dcs::key_value::ShouldWake;
use crate::dcs::kubernetes::caller::{BODY_LIMIT, Caller};
use crate::net::full_text;
use crate::sys::Alarm;
use crate::types::lease::scaled;
use http_body_util::BodyExt;
use kube::api::WatchEvent;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

/// The timeout for a list and for opening a watch.
const OPEN_TIMEOUT: Duration = Duration::from_secs(10);
/// If a watch ends sooner than this, the next one is delayed.
const BRIEF: Duration = Duration::from_secs(1);
const MIN_PAUSE: Duration = Duration::from_millis(100);
const MAX_PAUSE: Duration = Duration::from_secs(2);

pub(super) struct Watch {
    pub resource: Resource,
    /// Includes the label selector.
    pub path: String,
    pub caller: Arc<Caller>,
    pub state: Arc<Mutex<State>>,
    pub observed: Arc<Mutex<Observed>>,
    pub bells: Arc<Bells>,
    pub ttl: Arc<Mutex<Duration>>,
}

/// Notifications between the watches and the client.
#[derive(Default)]
pub(super) struct Bells {
    /// The cache has changed.
    pub cache_changed: Notify,
    /// A working watch has broken.
    pub lost: Notify,
    /// The watches have stalled and must be restarted.
    pub stalled: Notify,
}

/// How a watch ended.
enum End {
    /// It ended cleanly. The next watch resumes at the same version.
    GoesOn,
    /// The version is too old to resume from.
    TooOld,
}

/// The lines of a watch. kube's reader is not used: it logs errors in Rust's debug format and hides `Retry-After`.
struct Events {
    body: kube::client::Body,
    unread: Vec<u8>,
}

impl Events {
    /// `None`: the stream has ended or was cut off, and can be resumed after the last complete event.
    async fn next(&mut self) -> Result<Option<WatchEvent<Object>>, String> {
        loop {
            if let Some(end) = self.unread.iter().position(|byte| *byte == b'\n') {
                let line: Vec<u8> = self.unread.drain(..=end).collect();
                if line.trim_ascii().is_empty() {
                    continue;
                }
                let event = serde_json::from_slice(&line);
                return event.map(Some).map_err(|error| format!("cannot parse a watch event: {error}"));
            }
            if self.unread.len() > BODY_LIMIT {
                return Err("a watch event is too large".to_owned());
            }
            match self.body.frame().await {
                Some(Ok(frame)) => self.unread.extend_from_slice(&frame.into_data().unwrap_or_default()),
                Some(Err(error)) => {
                    tracing::debug!("a watch was cut off: {}", full_text(&error));
                    return Ok(None);
                }
                None => return Ok(None),
            }
        }
    }
}

impl Watch {
    /// Never returns.
    pub(super) async fn keep(self) {
        let (mut pause, mut begins, mut is_broken) = (Duration::ZERO, true, false);
        loop {
            let begun = self.caller.clock().mono();
            match self.once(begins, &mut is_broken).await {
                Ok(end) => begins = matches!(end, End::TooOld),
                Err(error) => {
                    tracing::debug!("watch of {}: {error}", self.path);
                    self.caller.renew_access(&self.path);
                    let mut state = self.state.lock();
                    state.trouble = Some(error);
                    if std::mem::take(&mut state.cache(self.resource).is_kept) {
                        self.bells.lost.notify_one();
                    }
                    (begins, is_broken) = (true, true);
                }
            }
            if self.caller.clock().mono().since(begun) >= BRIEF {
                pause = Duration::ZERO;
            }
            sleep(pause).await;
            pause = (pause * 2).min(scaled(MAX_PAUSE, *self.ttl.lock())).max(MIN_PAUSE);
        }
    }

    /// Runs one watch until it ends. With `begins`, lists the objects first. `is_broken` means that the previous watch
    /// failed.
    async fn once(&self, begins: bool, is_broken: &mut bool) -> Result<End, String> {
        if begins {
            let list = self.caller.list(&self.path, Retries::OneRound, OPEN_TIMEOUT).await;
            let list = list.map_err(|error| error.to_string())?;
            let mut state = self.state.lock();
            state.begin(self.resource, list);
            state.is_back |= std::mem::take(is_broken);
            self.note_lock(&state);
        }
        let from = self.state.lock().cache(self.resource).delivered();
        let path = format!("{}&watch=true&allowWatchBookmarks=true&resourceVersion={from}", self.path);
        let mut events = Events { body: self.caller.open_watch(path, OPEN_TIMEOUT).await?, unread: Vec::new() };
        self.state.lock().cache(self.resource).is_kept = true;
        self.bells.cache_changed.notify_waiters();
        loop {
            let event = tokio::select! {
                event = events.next() => event?,
                () = self.bells.stalled.notified() => return Err("the watch has stalled".to_owned()),
            };
            match event {
                None => return Ok(End::GoesOn),
                Some(WatchEvent::Error(status)) if status.code == 410 => return Ok(End::TooOld),
                Some(WatchEvent::Error(status)) => return Err(format!("{}: {}", status.code, status.message)),
                Some(event) => self.take(event),
            }
        }
    }

    fn take(&self, event: WatchEvent<Object>) {
        let mut state = self.state.lock();
        match event {
            WatchEvent::Added(object) | WatchEvent::Modified(object) => state.on_event(self.resource, object),
            WatchEvent::Deleted(object) => state.on_deleted(self.resource, &object),
            WatchEvent::Bookmark(bookmark) => {
                let version = bookmark.metadata.resource_version.parse().unwrap_or(0);
                return state.on_bookmark(self.resource, version);
            }
            WatchEvent::Error(_) => return,
        }
        self.note_lock(&state);
        self.bells.cache_changed.notify_waiters();
    }

    fn note_lock(&self, state: &State) {
        if self.resource == Resource::Objects {
            self.observed.lock().note(state.object(ObjectKind::Leader), self.caller.clock().mono());
        }
    }
}

impl KubernetesStore {
    /// Waits until both watches are open.
    pub(super) async fn wait_for_watches(&self, time_limit: Duration) -> Result<(), DcsError> {
        self.watch();
        let waiting = async {
            loop {
                let cache_changed = self.bells.cache_changed.notified();
                if self.is_kept() {
                    return;
                }
                cache_changed.await;
            }
        };
        timeout(time_limit, waiting).await.map_err(|_| {
            let trouble = self.state.lock().trouble.clone().unwrap_or_else(|| "no response yet".to_owned());
            DcsError::Unreachable(format!("{UNAVAILABLE}{}", trouble.trim_start_matches(UNAVAILABLE)))
        })
    }

    fn is_kept(&self) -> bool {
        let (now, ttl) = (self.caller.clock().mono(), *self.ttl.lock());
        let mut state = self.state.lock();
        if state.pods.is_stalled(now, ttl) || state.objects.is_stalled(now, ttl) {
            (state.pods.is_kept, state.objects.is_kept) = (false, false);
            self.bells.stalled.notify_waiters();
        }
        state.pods.is_kept && state.objects.is_kept
    }

    /// Whether the watch shows a holder of the lock within this time.
    pub(super) async fn sees_holder_within(&self, time: Duration) -> bool {
        let waiting = async {
            loop {
                let cache_changed = self.bells.cache_changed.notified();
                if self.observed.lock().holder().is_some() {
                    return;
                }
                cache_changed.await;
            }
        };
        self.is_kept() && timeout(time, waiting).await.is_ok()
    }

    /// Returns on a relevant unread change, or when the lock expires.
    pub(super) async fn wait_for_change(&self, should_wake: ShouldWake<'_>) {
        self.watch();
        let alarm = Alarm::new(self.caller.clock().clone());
        loop {
            let cache_changed = self.bells.cache_changed.notified();
            if self.has_change(should_wake) {
                return;
            }
            let end = self.lock_end().filter(|_| !self.observed.lock().end_is_reported);
            tokio::select! {
                () = cache_changed => {}
                () = async { alarm.until(end.unwrap_or_default()).await }, if end.is_some() => {}
            }
        }
    }

    fn has_change(&self, should_wake: ShouldWake<'_>) -> bool {
        let (unread, is_back) = {
            let mut state = self.state.lock();
            (std::mem::take(&mut state.unread), std::mem::take(&mut state.is_back))
        };
        let has_ended = self.lock_end().is_some_and(|end| end <= self.caller.clock().mono());
        let ends_now = has_ended && !std::mem::replace(&mut self.observed.lock().end_is_reported, true);
        is_back || ends_now || unread.iter().any(|unread| should_wake(&self.keys.key(&unread.key), unread.change))
    }
}
