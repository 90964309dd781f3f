//! The watch on the keys of the cluster: it only wakes, what changed is then read anew.

use super::client::Client;
use super::protocol::{self, Answer, Kind, Request};
use crate::dcs::failover::Patience;
use crate::dcs::key_value::IsNews;
use crate::dcs::locked;
use crate::dcs::wake::Change;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::sleep;

const MIN_PAUSE: Duration = Duration::from_millis(100);
const MAX_PAUSE: Duration = Duration::from_secs(2);
/// After a failure only so long is waited for changes: any answer tells that the store is back.
const BRIEF: Duration = Duration::from_secs(1);
/// For the first look.
const READ: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
struct State {
    /// Up to this revision all was heard.
    after: u64,
    broken: bool,
    pause: Duration,
}

pub(super) struct Watcher {
    prefix: String,
    /// Our own writes are no news.
    writer: u64,
    /// All up to this revision was read.
    read: Mutex<Option<u64>>,
    /// The newest revision that a watch has reported.
    heard: AtomicU64,
    state: tokio::sync::Mutex<State>,
    lost: Notify,
}

impl Watcher {
    pub(super) fn new(prefix: String, writer: u64) -> Self {
        let (read, state) = (Mutex::default(), tokio::sync::Mutex::default());
        Self { prefix, writer, read, heard: AtomicU64::new(0), state, lost: Notify::new() }
    }

    /// Returns when no node could be asked for changes any more.
    pub(super) async fn lost(&self) {
        self.lost.notified().await;
    }

    /// All up to this revision was read.
    pub(super) fn read(&self, revision: u64) {
        let mut read = locked(&self.read);
        *read = (*read).max(Some(revision));
    }

    /// A read before this revision would miss what the agent was woken for.
    pub(super) fn heard(&self) -> u64 {
        self.heard.load(Ordering::Acquire)
    }

    /// Returns when there is news. Dropping the future loses nothing: the next call goes on where this one stood.
    pub(super) async fn changed(&self, client: &Client, is_news: IsNews<'_>) {
        let mut state = self.state.lock().await;
        loop {
            if state.broken {
                sleep(state.pause).await;
            }
            match self.listen(client, &mut state, is_news).await {
                Ok(news) => {
                    state.pause = Duration::ZERO;
                    if std::mem::take(&mut state.broken) || news {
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

    async fn listen(&self, client: &Client, state: &mut State, is_news: IsNews<'_>) -> Result<bool, String> {
        let read = *locked(&self.read);
        let Some(read) = read else {
            // Changes count from now on.
            let request = Request::Read { prefix: self.prefix.clone() };
            let answer = client.ask(request, Patience::OneRound, READ).await.map_err(|error| error.to_string())?;
            let Answer::Items { revision, .. } = answer else { return Err("it answers something else".to_owned()) };
            self.read(revision);
            return Ok(false);
        };
        let after = state.after.max(read);
        let news = client.watch(&self.prefix, after, state.broken.then_some(BRIEF)).await?;
        state.after = after.max(news.revision);
        self.heard.store(state.after, Ordering::Release);
        // What was forgotten may have been news.
        Ok(news.regained
            || news.changes.is_none_or(|changes| changes.iter().any(|change| self.is_new(change, is_news))))
    }

    fn is_new(&self, change: &protocol::Change, is_news: IsNews<'_>) -> bool {
        let kind = match change.kind {
            Kind::Created => Change::Created,
            Kind::Modified => Change::Modified,
            Kind::Deleted => Change::Deleted,
        };
        change.writer != self.writer && Some(change.revision) > *locked(&self.read) && is_news(&change.key, kind)
    }
}
