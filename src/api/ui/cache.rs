//! Results that all viewers share, so that the load on members does not grow with their number.

use crate::clock::Clock;
use crate::types::Mono;
use parking_lot::{Mutex, MutexGuard};
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// An entry that has not been read for this long is dropped.
const UNUSED: Duration = Duration::from_secs(5);

/// When a value is fetched again, and how long readers wait for it, counted from the start of the fetch.
#[derive(Clone, Copy)]
pub struct Timing {
    pub max_age: Duration,
    /// While there is no earlier value.
    pub first_wait: Duration,
    /// While there is one.
    pub wait: Duration,
}

struct Entry<T> {
    /// The sender lives as long as the fetch.
    value: watch::Receiver<Option<T>>,
    started: Mono,
    used: Mono,
}

/// Values by key. Without readers it holds no entry and runs no task.
#[derive(Clone)]
pub struct Cache<T> {
    clock: Clock,
    entries: Arc<Mutex<HashMap<String, Entry<T>>>>,
}

impl<T: Clone + Send + Sync + 'static> Cache<T> {
    pub fn new(clock: Clock) -> Self {
        Self { clock, entries: Arc::default() }
    }

    /// The newest value. `fetch` runs only if one is due and none is in progress; it must have its own timeout.
    pub async fn get(&self, key: &str, timing: Timing, fetch: impl Future<Output = T> + 'static) -> Option<T> {
        let now = self.clock.mono();
        let (mut value, started) = {
            let mut entries = self.entries();
            if entries.is_empty() {
                tokio::task::spawn_local(self.clone().expire());
            }
            let is_current = |e: &Entry<T>| e.value.has_changed().is_ok() || now.since(e.started) < timing.max_age;
            let (value, started) = match entries.remove(key) {
                Some(entry) if is_current(&entry) => (entry.value, entry.started),
                stale => {
                    let (sender, value) = watch::channel(stale.and_then(|entry| entry.value.borrow().clone()));
                    tokio::task::spawn_local(async move { drop(sender.send_replace(Some(fetch.await))) });
                    (value, now)
                }
            };
            entries.insert(key.to_owned(), Entry { value: value.clone(), started, used: now });
            (value, started)
        };
        let wait = if value.borrow().is_some() { timing.wait } else { timing.first_wait };
        drop(tokio::time::timeout((started + wait).since(now), value.changed()).await);
        value.borrow().clone()
    }

    async fn expire(self) {
        loop {
            tokio::time::sleep(UNUSED).await;
            let (mut entries, now) = (self.entries(), self.clock.mono());
            entries.retain(|_, entry| now.since(entry.used) < UNUSED);
            if entries.is_empty() {
                return;
            }
        }
    }

    fn entries(&self) -> MutexGuard<'_, HashMap<String, Entry<T>>> {
        self.entries.lock()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::sleep;

    #[tokio::test(start_paused = true)]
    async fn fetches_are_shared_do_not_block_readers_and_expire() {
        let second = Duration::from_secs(1);
        let cache = Cache::new(Clock::tokio(crate::types::Wall::UNIX_EPOCH));
        let timing = Timing { max_age: second, first_wait: second * 3, wait: second / 10 };
        let get = |value: u8| {
            cache.get("key", timing, async move {
                sleep(second * 2).await;
                value
            })
        };
        let readers = async {
            assert_eq!(tokio::join!(get(1), get(2)), (Some(1), Some(1)));
            assert_eq!((get(3).await, get(4).await), (Some(1), Some(1)));
            sleep(second * 2).await;
            assert_eq!(get(5).await, Some(3));
        };
        let tasks = tokio::task::LocalSet::new();
        tasks.run_until(readers).await;
        tokio::time::timeout(UNUSED * 3, tasks).await.expect("all tasks end");
        assert!(cache.entries().is_empty());
    }
}
