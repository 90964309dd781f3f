//! Makes room on a full listener by closing the connection that has been silent for the longest time.

use futures_util::FutureExt;
use std::pin::pin;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::timeout;

/// A new connection is safe for this long, so that a burst of real clients does not evict itself.
const GRACE: Duration = Duration::from_millis(50);

/// The connections of a server that have sent nothing yet, in the order of their arrival.
#[derive(Default)]
pub struct Silent(Notify);

impl Silent {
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

    /// Waits for `room`, evicting silent connections one by one until it is ready.
    pub async fn make_room<T>(&self, room: impl Future<Output = T>) -> T {
        let mut room = pin!(tokio::task::unconstrained(room));
        if let Some(room) = (&mut room).now_or_never() {
            return room;
        }
        loop {
            self.0.notify_one();
            if let Ok(room) = timeout(GRACE, &mut room).await {
                // An eviction that found no connection must not hit a later one.
                self.0.notified().now_or_never();
                return room;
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
    async fn only_the_oldest_is_evicted_and_only_when_room_is_needed() {
        let (silent, room) = (Arc::new(Silent::default()), Arc::new(Semaphore::new(2)));
        let mut connections = Vec::new();
        for _ in 0..3 {
            let place = silent.make_room(Arc::clone(&room).acquire_owned()).await;
            let silent = Arc::clone(&silent);
            connections.push(tokio::spawn(async move {
                silent.unless_evicted(std::future::pending::<()>()).await;
                drop(place);
            }));
            sleep(GRACE * 2).await;
        }
        assert_eq!(connections.iter().map(|task| task.is_finished()).collect::<Vec<_>>(), [true, false, false]);
    }

    #[tokio::test(start_paused = true)]
    async fn an_unused_eviction_does_not_affect_a_later_connection() {
        let silent = Silent::default();
        silent.make_room(sleep(GRACE * 3)).await;
        assert_eq!(silent.unless_evicted(sleep(GRACE * 3)).await, Some(()));
    }
}
