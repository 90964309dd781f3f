//! The watch on the keys of the cluster. It only wakes the agent, which then reads the keys.

use super::client::Client;
use super::protocol::{self, Kind, Request, Response};
use crate::dcs::failover::Retries;
use crate::dcs::key_value::ShouldWake;
use crate::dcs::wake::Change;
use parking_lot::Mutex;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::sleep;

const MIN_PAUSE: Duration = Duration::from_millis(100);
const MAX_PAUSE: Duration = Duration::from_secs(2);
/// The wait after a failure. It is short, because any response shows that the store is back.
const BRIEF: Duration = Duration::from_secs(1);
/// The timeout of the initial read.
const READ: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
struct State {
    /// The watch is complete up to this revision.
    after: u64,
    broken: bool,
    pause: Duration,
}

pub(super) struct Watcher {
    prefix: String,
    /// Identifies our own writes, which are ignored.
    writer: u64,
    /// The revision of the last read.
    read: Mutex<Option<u64>>,
    state: tokio::sync::Mutex<State>,
    lost: Notify,
}

impl Watcher {
    pub(super) fn new(prefix: String, writer: u64) -> Self {
        let (read, state) = (Mutex::default(), tokio::sync::Mutex::default());
        Self { prefix, writer, read, state, lost: Notify::new() }
    }

    /// Returns when a working watch fails.
    pub(super) async fn lost(&self) {
        self.lost.notified().await;
    }

    /// Records a read at this revision.
    pub(super) fn read(&self, revision: u64) {
        let mut read = self.read.lock();
        *read = (*read).max(Some(revision));
    }

    /// Returns on a relevant change. Dropping the future loses nothing: the next call resumes at the same revision.
    pub(super) async fn changed(&self, client: &Client, should_wake: ShouldWake<'_>) {
        let mut state = self.state.lock().await;
        loop {
            if state.broken {
                sleep(state.pause).await;
            }
            match self.listen(client, &mut state, should_wake).await {
                Ok(changed) => {
                    state.pause = Duration::ZERO;
                    if std::mem::take(&mut state.broken) || changed {
                        return;
                    }
                }
                Err(error) => {
                    tracing::debug!("watch: {error}");
                    if !std::mem::replace(&mut state.broken, true) {
                        self.lost.notify_one();
                    }
                    state.pause = (state.pause * 2).clamp(MIN_PAUSE, MAX_PAUSE);
                }
            }
        }
    }

    async fn listen(&self, client: &Client, state: &mut State, should_wake: ShouldWake<'_>) -> Result<bool, String> {
        let read = *self.read.lock();
        let Some(read) = read else {
            // Watch from the current revision.
            let request = Request::Read { prefix: self.prefix.clone() };
            let response = client.ask(request, Retries::OneRound, READ).await.map_err(|error| error.to_string())?;
            let Response::Items { revision, .. } = response else { return Err("unexpected response".to_owned()) };
            self.read(revision);
            return Ok(false);
        };
        let after = state.after.max(read);
        let changed = client.watch(&self.prefix, after, state.broken.then_some(BRIEF)).await?;
        state.after = after.max(changed.revision);
        // Changes that are no longer kept may have been relevant.
        Ok(changed.regained
            || changed.changes.is_none_or(|changes| changes.iter().any(|change| self.is_new(change, should_wake))))
    }

    fn is_new(&self, change: &protocol::Change, should_wake: ShouldWake<'_>) -> bool {
        let kind = match change.kind {
            Kind::Created => Change::Created,
            Kind::Modified => Change::Modified,
            Kind::Deleted => Change::Deleted,
        };
        change.writer != self.writer && Some(change.revision) > *self.read.lock() && should_wake(&change.key, kind)
    }
}
