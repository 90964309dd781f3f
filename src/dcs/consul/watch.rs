//! The watch on all keys of the cluster: a blocking query. It only wakes the agent, which then reads the keys.

use super::caller::{Caller, Response};
use super::request::Request;
use super::response::{Failure, Node, nodes};
use crate::cluster::Keys;
use crate::dcs::key_value::ShouldWake;
use crate::dcs::wake::Change;
use futures_util::future::BoxFuture;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::{Mutex, Notify};
use tokio::time::sleep;

/// The `wait` of the blocking query. Consul adds up to a sixteenth as jitter.
const WAIT: Duration = Duration::from_secs(30);
/// The timeout of the blocking query. Consul may wait up to 7 s more for a leader.
const WATCH_TIMEOUT: Duration = Duration::from_secs(42);
const MIN_PAUSE: Duration = Duration::from_millis(100);
const MAX_PAUSE: Duration = Duration::from_secs(2);

#[derive(Clone, Copy)]
struct Known {
    /// Consul's index at the last write.
    version: u64,
    is_there: bool,
}

/// The known versions of all keys, from reads, the watch and our own writes.
#[derive(Default)]
struct KnownVersions {
    /// `None` before the first read.
    keys: Option<BTreeMap<String, Known>>,
    /// Consul's index at the last read.
    index: u64,
    /// Our writes that have no response yet.
    writing: Vec<String>,
}

#[derive(Default)]
struct State {
    /// The pending query. It stays open between calls.
    asked: Option<BoxFuture<'static, Result<Response, String>>>,
    /// Consul's index in the last response, or 0.
    index: u64,
    broken: bool,
    pause: Duration,
}

pub(super) struct Watcher {
    keys: Keys,
    seen: parking_lot::Mutex<KnownVersions>,
    /// Notified when one of our writes has finished.
    settled: Notify,
    state: Mutex<State>,
    lost: Notify,
    outages: AtomicU64,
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
    pub(super) fn new(keys: Keys) -> Self {
        Self {
            keys,
            seen: parking_lot::Mutex::default(),
            settled: Notify::new(),
            state: Mutex::default(),
            lost: Notify::new(),
            outages: AtomicU64::new(0),
        }
    }

    /// The watch may show our own change before the write returns. Until it returns, the change cannot be attributed.
    pub(super) fn writing(&self, name: &str) -> Writing<'_> {
        self.seen.lock().writing.push(name.to_owned());
        Writing { watcher: self, name: name.to_owned() }
    }

    /// Records the version that we wrote, or 0 for a deletion.
    pub(super) fn note(&self, name: &str, version: u64) {
        let mut seen = self.seen.lock();
        let Some(keys) = seen.keys.as_mut() else { return };
        if version > 0 {
            keys.insert(name.to_owned(), Known { version, is_there: true });
        } else if let Some(known) = keys.get_mut(name) {
            known.is_there = false;
        }
    }

    /// Records a read of all keys at this index.
    pub(super) fn loaded(&self, nodes: &[Node], index: u64) {
        let present = self.versions(nodes);
        let mut seen = self.seen.lock();
        if index < std::mem::replace(&mut seen.index, index) {
            // Consul has purged old deletions, or was recreated, so the known versions may be meaningless.
            seen.keys = None;
        }
        compare(seen.keys.get_or_insert_default(), &present, index);
    }

    fn versions(&self, nodes: &[Node]) -> BTreeMap<String, u64> {
        let prefix = self.keys.prefix();
        let name = |node: &Node| node.key.strip_prefix(prefix.trim_start_matches('/')).map(str::to_owned);
        nodes.iter().filter_map(|node| Some((name(node)?, node.modify_index))).collect()
    }

    /// Returns when an open watch breaks.
    pub(super) async fn lost(&self) {
        self.lost.notified().await;
    }

    /// How often the watch has broken.
    pub(super) fn outages(&self) -> u64 {
        self.outages.load(Ordering::Acquire)
    }

    /// Returns on a relevant change. Dropping the future loses nothing: the query stays open for the next call.
    pub(super) async fn changed(&self, caller: &Arc<Caller>, should_wake: ShouldWake<'_>) {
        let mut state = self.state.lock().await;
        loop {
            if state.asked.is_none() && state.broken {
                sleep(state.pause).await;
            }
            let index = state.index;
            let asked = state.asked.get_or_insert_with(|| ask(Arc::clone(caller), &self.keys, index));
            let response = asked.await;
            state.asked = None;
            let read = response.and_then(|response| {
                let nodes = nodes(response.status, &response.body).map_err(|error| error.to_string())?;
                Ok((response.index(), nodes))
            });
            let (index, nodes) = match read {
                Ok(read) => read,
                Err(error) => {
                    tracing::debug!("watch: {error}");
                    if !std::mem::replace(&mut state.broken, true) {
                        self.outages.fetch_add(1, Ordering::AcqRel);
                        self.lost.notify_one();
                    }
                    // Do not block in the next query, so that it returns as soon as Consul is back.
                    state.index = 0;
                    state.pause = (state.pause * 2).clamp(MIN_PAUSE, MAX_PAUSE);
                    continue;
                }
            };
            let mut changed = self.take(&self.versions(&nodes), index, should_wake).await;
            // After the index goes backwards, anything may have changed.
            changed |= index < state.index;
            state.index = index;
            state.pause = Duration::ZERO;
            if std::mem::take(&mut state.broken) || changed {
                return;
            }
            if nodes.is_empty() {
                // While there are no keys, the query returns for any change in Consul.
                sleep(MIN_PAUSE).await;
            }
        }
    }

    /// Records a response and returns whether it contains a relevant change.
    async fn take(&self, present: &BTreeMap<String, u64>, index: u64, should_wake: ShouldWake<'_>) -> bool {
        loop {
            let settled = self.settled.notified();
            if self.seen.lock().writing.is_empty() {
                break;
            }
            settled.await;
        }
        let changes = self.seen.lock().keys.as_mut().map(|keys| compare(keys, present, index)).unwrap_or_default();
        changes.iter().any(|(name, change)| should_wake(&self.keys.key(name), *change))
    }
}

/// Updates `keys` to what was `present` at this index, and returns the changes.
fn compare(keys: &mut BTreeMap<String, Known>, present: &BTreeMap<String, u64>, index: u64) -> Vec<(String, Change)> {
    let mut changes = Vec::new();
    for (name, version) in present {
        let before = keys.get(name).copied();
        if before.is_some_and(|known| known.version >= *version) {
            continue;
        }
        let existed = before.is_some_and(|known| known.is_there);
        changes.push((name.clone(), if existed { Change::Modified } else { Change::Created }));
        keys.insert(name.clone(), Known { version: *version, is_there: true });
    }
    for (name, known) in keys.iter_mut() {
        // A key that was written after this response does not count as deleted.
        if known.is_there && known.version <= index && !present.contains_key(name) {
            known.is_there = false;
            changes.push((name.clone(), Change::Deleted));
        }
    }
    changes
}

/// Queries the keys, blocking until Consul's index exceeds this one. Does not block for 0.
fn ask(caller: Arc<Caller>, keys: &Keys, index: u64) -> BoxFuture<'static, Result<Response, String>> {
    let request = Request::keys(&keys.prefix());
    let request = if index == 0 {
        request
    } else {
        request.with("index", index).with("wait", format_args!("{}s", WAIT.as_secs()))
    };
    Box::pin(async move {
        let access = caller.access();
        caller.one_try(&access, WATCH_TIMEOUT, &request).await.map_err(Failure::text)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn late_responses_report_no_change() {
        let mut keys = BTreeMap::new();
        let mut changes = |present: &[(&str, u64)], index| {
            let present = present.iter().map(|(name, version)| ((*name).to_owned(), *version)).collect();
            compare(&mut keys, &present, index)
        };
        let leader = |change| vec![("leader".to_owned(), change)];
        assert_eq!(changes(&[("leader", 5)], 5), leader(Change::Created));
        assert_eq!(changes(&[("leader", 7)], 7), leader(Change::Modified));
        // One response from before the key was created, and one from before its last write.
        assert!(changes(&[], 4).is_empty() && changes(&[("leader", 5)], 6).is_empty());
        assert_eq!(changes(&[], 8), leader(Change::Deleted));
        assert!(changes(&[("leader", 7)], 7).is_empty());
        assert_eq!(changes(&[("leader", 9)], 9), leader(Change::Created));
    }
}
