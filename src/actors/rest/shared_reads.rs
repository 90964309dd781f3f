//! Concurrent requests share one DCS read. Each gets a read that began after it arrived.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::Mutex;

/// After this time a request does its own read, so that it does not wait for two slow reads in a row.
const MAX_QUEUE_TIME: Duration = Duration::from_millis(50);

pub(super) struct SharedReads<T> {
    begun: AtomicU64,
    /// The last result, with the number of reads begun before it. Locked during a read.
    last: Mutex<Option<(u64, T)>>,
}

impl<T: Clone> SharedReads<T> {
    pub(super) fn new() -> Self {
        Self { begun: AtomicU64::new(0), last: Mutex::new(None) }
    }

    pub(super) async fn share(&self, read: impl Future<Output = T>) -> T {
        let arrived = self.begun.load(Ordering::SeqCst);
        let Ok(mut last) = tokio::time::timeout(MAX_QUEUE_TIME, self.last.lock()).await else { return read.await };
        if let Some((_, result)) = last.as_ref().filter(|(number, _)| *number >= arrived) {
            return result.clone();
        }
        let number = self.begun.fetch_add(1, Ordering::SeqCst);
        last.insert((number, read.await)).1.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::future::join_all;

    #[tokio::test(start_paused = true)]
    async fn a_read_is_shared_only_with_requests_that_came_before_it() {
        for (millis, together, after) in [(1, [0, 1, 1, 1], 2), (1000, [0, 1, 2, 3], 4)] {
            let (reads, count) = (SharedReads::new(), AtomicU64::new(0));
            let read = || async {
                let number = count.fetch_add(1, Ordering::SeqCst);
                tokio::time::sleep(Duration::from_millis(millis)).await;
                number
            };
            assert_eq!(join_all([(); 4].map(|()| reads.share(read()))).await, together);
            assert_eq!(reads.share(read()).await, after);
        }
    }
}
