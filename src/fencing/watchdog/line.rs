//! The channel to the watchdog feeder, which has its own thread so that a hung device blocks nothing else.

use super::device::driver;
use super::feeder::{Feeder, WatchdogPlan, WatchdogState};
use crate::clock::Clock;
use crate::sys::watchdog::Standing;
use crate::types::Mono;
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::sync::{Arc, Mutex};
use tokio::sync::oneshot;

/// Maximum number of orders queued for a slow device. Further orders are rejected.
const LONGEST_QUEUE: usize = 16;

/// A command for the feeder.
#[derive(Clone, Debug)]
pub enum WatchdogOrder {
    /// Arm the device. If that completes after `until`, it is disarmed again, because the caller has timed out.
    Activate {
        until: Mono,
    },
    /// Feed the device, unless `until` (the expiry of the leader lease) has passed.
    Feed {
        until: Mono,
    },
    Disable,
    /// Apply new settings.
    Adopt(Box<WatchdogPlan>),
    /// Only return the state.
    Look,
}

/// The result of an order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WatchdogResponse {
    /// The order succeeded. For [`WatchdogOrder::Activate`], this member may become the leader.
    pub done: bool,
    pub state: WatchdogState,
}

type Waiting = (WatchdogOrder, oneshot::Sender<WatchdogResponse>);

/// A handle to the feeder. Orders are executed sequentially.
#[derive(Clone)]
pub struct WatchdogLine(Way);

#[derive(Clone)]
enum Way {
    Thread(SyncSender<Waiting>),
    Inline(Arc<Mutex<Feeder>>, Clock),
}

impl WatchdogLine {
    /// Starts the thread, which exits when the last handle is dropped. An armed device then stays armed.
    ///
    /// # Errors
    /// [`Feeder::new`] failed, or the thread cannot be started.
    pub fn start(plan: WatchdogPlan, clock: Clock) -> Result<Self, String> {
        let left_counting = Standing::of(plan.device()).counts;
        let feeder = Feeder::new(plan, driver)?;
        let (sender, receiver) = sync_channel(LONGEST_QUEUE);
        std::thread::Builder::new()
            .name("watchdog".to_owned())
            .spawn(move || {
                crate::sys::raise_priority();
                work(feeder, left_counting, &receiver, &clock);
            })
            .map_err(|error| format!("the watchdog thread cannot be started: {error}"))?;
        Ok(Self(Way::Thread(sender)))
    }

    /// Runs the feeder on the caller's thread, for a simulated device that never blocks.
    #[must_use]
    pub fn inline(feeder: Feeder, clock: Clock) -> Self {
        Self(Way::Inline(Arc::new(Mutex::new(feeder)), clock))
    }

    /// Submits an order. `None` if the queue is full.
    #[must_use]
    pub fn order(&self, order: WatchdogOrder) -> Option<oneshot::Receiver<WatchdogResponse>> {
        let (response, answered) = oneshot::channel();
        match &self.0 {
            Way::Thread(sender) => sender.try_send((order, response)).ok()?,
            Way::Inline(feeder, clock) => {
                let done = carry_out(&mut *feeder.lock().ok()?, order, clock);
                response.send(done).ok()?;
            }
        }
        Some(answered)
    }
}

fn work(mut feeder: Feeder, left_counting: bool, orders: &Receiver<Waiting>, clock: &Clock) {
    if left_counting {
        feeder.take_over();
    }
    loop {
        let next = match feeder.feed_at_rest() {
            Some(pause) => orders.recv_timeout(pause),
            None => orders.recv().map_err(|_| RecvTimeoutError::Disconnected),
        };
        let (order, response) = match next {
            Ok(waiting) => waiting,
            Err(RecvTimeoutError::Timeout) => continue,
            // The owner did not disarm the device, so it is closed without the magic character and keeps running.
            Err(RecvTimeoutError::Disconnected) => return,
        };
        let done = carry_out(&mut feeder, order, clock);
        if response.send(done).is_err() {
            tracing::debug!("the caller is no longer waiting for the watchdog's response");
        }
    }
}

fn carry_out(feeder: &mut Feeder, order: WatchdogOrder, clock: &Clock) -> WatchdogResponse {
    let mut done = true;
    match order {
        WatchdogOrder::Activate { until } => {
            done = feeder.activate();
            if clock.mono() > until {
                tracing::warn!("the watchdog was activated too late");
                feeder.disable();
                done = false;
            }
        }
        WatchdogOrder::Feed { until } if clock.mono() < until => feeder.keepalive(),
        // This process was suspended for a while, and another member may be the leader now.
        WatchdogOrder::Feed { .. } => done = false,
        WatchdogOrder::Disable => feeder.disable(),
        WatchdogOrder::Adopt(plan) => feeder.adopt(*plan),
        WatchdogOrder::Look => {}
    }
    WatchdogResponse { done, state: feeder.state() }
}

#[cfg(test)]
#[path = "line_tests.rs"]
mod tests;
