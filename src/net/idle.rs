//! Frees capacity on a full listener by closing the connection that has been idle for the longest time.

use futures_util::FutureExt;
use std::pin::pin;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::timeout;

/// A new connection is safe for this long, so that a burst of real clients does not evict itself.
const GRACE: Duration = Duration::from_millis(50);

/// The connections of a server that have sent nothing yet, in the order of their arrival.
#[derive(Default)]
pub struct IdleConnections(Notify);

impl IdleConnections {
    /// Waits for a connection's first bytes. `None` means that it was evicted and must be closed.
    pub async fn unless_evicted<T>(&self, first: impl Future<Output = T>) -> Option<T> {
        let mut first = pin!(first);
        if let Ok(first) = timeout(GRACE, &mut first).await {
            return Some(first);
        }
        tokio::select! {
            biased;
            first = first => Some(first),
            () = self.0.notified() => None,
        }
    }

    /// Waits for `capacity`, evicting idle connections one by one until it is ready.
    pub async fn evict_until<T>(&self, capacity: impl Future<Output = T>) -> T {
        let mut capacity = pin!(tokio::task::unconstrained(capacity));
        if let Some(capacity) = (&mut capacity).now_or_never() {
            return capacity;
        }
        loop {
            self.0.notify_one();
            if let Ok(capacity) = timeout(GRACE, &mut capacity).await {
                // An eviction that found no connection must not hit a later one.
                self.0.notified().now_or_never();
                return capacity;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;
    use tokio::sync::Semaphore;
    use tokio::time::sleep;

    #[tokio::test(start_paused = true)]
    async fn only_the_oldest_is_evicted_and_only_when_capacity_is_needed() {
        let (idle, capacity) = (Arc::new(IdleConnections::default()), Arc::new(Semaphore::new(2)));
        let mut connections = Vec::new();
        for _ in 0..3 {
            let place = idle.evict_until(Arc::clone(&capacity).acquire_owned()).await;
            let idle = Arc::clone(&idle);
            connections.push(tokio::spawn(async move {
                idle.unless_evicted(std::future::pending::<()>()).await;
                drop(place);
            }));
            sleep(GRACE * 2).await;
        }
        assert_eq!(connections.iter().map(|task| task.is_finished()).collect::<Vec<_>>(), [true, false, false]);
    }

    #[tokio::test(start_paused = true)]
    async fn an_unused_eviction_does_not_affect_a_later_connection() {
        let idle = IdleConnections::default();
        idle.evict_until(sleep(GRACE * 3)).await;
        assert_eq!(idle.unless_evicted(sleep(GRACE * 3)).await, Some(()));
    }
}
