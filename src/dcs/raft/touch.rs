//! Whether this node is in touch with the majority: as a follower it hears of the leader, as the leader it is heard by them.

use super::machine::Replica;
use super::options::NodeOptions;
use crate::clock::Clock;
use crate::dcs::locked;
use crate::types::Mono;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::watch;

/// The last sign of a majority.
pub(super) struct Touch {
    clock: Clock,
    replica: Arc<Replica>,
    min_timeout: Duration,
    slack: Duration,
    /// A silence longer than this is an outage.
    outage: Duration,
    signs: Mutex<Signs>,
    /// How often touch was got (back).
    times: watch::Sender<u64>,
    /// Rings when the leader has ended.
    ends: watch::Sender<()>,
}

#[derive(Default)]
struct Signs {
    /// The last one, unless who gave it has ended.
    last: Option<Mono>,
    /// The last one ever.
    latest: Option<Mono>,
    /// The first one after an outage.
    back: Option<Mono>,
}

impl Touch {
    pub fn new(clock: Clock, options: &NodeOptions, replica: Arc<Replica>) -> Self {
        let (min_timeout, slack, outage) = (options.election.0, options.slack, options.grace());
        let (times, ends) = (watch::Sender::new(0), watch::Sender::new(()));
        Self { clock, replica, min_timeout, slack, outage, signs: Mutex::default(), times, ends }
    }

    /// Heartbeats come later by this and are awaited longer by it, so the delay that is tolerated stays the same.
    pub fn slack(&self) -> Duration {
        if self.replica.has_long_leases() { self.slack } else { Duration::ZERO }
    }

    /// So long a sign is good for.
    pub fn lasts(&self) -> Duration {
        self.min_timeout + self.slack()
    }

    /// There was a sign at this moment.
    pub fn felt(&self, at: Mono) {
        let lasts = self.lasts();
        let mut signs = locked(&self.signs);
        let is_back = signs.last.is_none_or(|last| at.since(last) > lasts);
        if signs.latest.is_some_and(|latest| at.since(latest) > self.outage) {
            signs.back = Some(at);
        }
        signs.last = signs.last.max(Some(at));
        signs.latest = signs.latest.max(Some(at));
        drop(signs);
        if is_back {
            self.times.send_modify(|times| *times += 1);
        }
    }

    /// Whoever led has ended: there is nothing to wait for.
    pub fn lost(&self) {
        locked(&self.signs).last = None;
        self.ends.send_replace(());
    }

    /// Rings when the leader has ended.
    pub fn ends(&self) -> watch::Receiver<()> {
        self.ends.subscribe()
    }

    /// The moment of the last sign.
    pub fn last(&self) -> Option<Mono> {
        locked(&self.signs).last
    }

    /// When the last outage ended.
    pub fn back(&self) -> Option<Mono> {
        locked(&self.signs).back
    }

    /// Whether there is touch now.
    pub fn is_held(&self) -> bool {
        self.last().is_some_and(|last| self.clock.mono().since(last) <= self.lasts())
    }

    /// Changes whenever touch is got (back).
    pub fn times(&self) -> watch::Receiver<u64> {
        self.times.subscribe()
    }
}
