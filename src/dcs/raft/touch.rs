//! Tracks contact with the majority: a follower receives heartbeats, and the leader receives acknowledgments.

use super::machine::Replica;
use super::options::NodeOptions;
use crate::clock::Clock;
use crate::types::Mono;
use crate::types::lease::REGULAR_MIN_TTL;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// A shorter lease does not outlast an election with the default timers.
const FAST_BELOW: Duration = Duration::from_secs(6);

pub(super) struct Touch {
    clock: Clock,
    replica: Arc<Replica>,
    min_timeout: Duration,
    slack: Duration,
    /// A silence longer than this is an outage.
    outage: Duration,
    signs: Mutex<Signs>,
    /// Counts how often contact was gained or regained.
    times: watch::Sender<u64>,
    /// Signals that the leader has exited.
    ends: watch::Sender<()>,
}

#[derive(Default)]
struct Signs {
    /// The last contact, unless that leader has exited.
    last: Option<Mono>,
    /// The last contact with any leader.
    latest: Option<Mono>,
    /// The first contact after an outage.
    back: Option<Mono>,
}

impl Touch {
    pub fn new(clock: Clock, options: &NodeOptions, replica: Arc<Replica>) -> Self {
        let (min_timeout, slack, outage) = (options.election.0, options.slack, options.grace());
        let (times, ends) = (watch::Sender::new(0), watch::Sender::new(()));
        Self { clock, replica, min_timeout, slack, outage, signs: Mutex::default(), times, ends }
    }

    /// Added to both the heartbeat interval and the timeout, so the tolerated delay stays the same.
    pub fn slack(&self) -> Duration {
        if self.replica.shortest_lease() >= Some(REGULAR_MIN_TTL) { self.slack } else { Duration::ZERO }
    }

    /// Whether a lease needs faster timers. Configured timers, which have no slack, never change.
    pub fn is_fast(&self) -> bool {
        !self.slack.is_zero() && self.replica.shortest_lease().is_some_and(|ttl| ttl < FAST_BELOW)
    }

    /// A heartbeat interval or an election timeout, for the present leases.
    pub fn paced(&self, time: Duration) -> Duration {
        if self.is_fast() { time * 2 / 5 } else { time }
    }

    /// How long a contact remains valid.
    pub fn lasts(&self) -> Duration {
        self.paced(self.min_timeout) + self.slack()
    }

    /// Records a contact at this time.
    pub fn felt(&self, at: Mono) {
        let lasts = self.lasts();
        let mut signs = self.signs.lock();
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

    /// Records that the leader has exited, so there is no need to wait for the timeout.
    pub fn lost(&self) {
        self.signs.lock().last = None;
        self.ends.send_replace(());
    }

    /// Signals that the leader has exited.
    pub fn ends(&self) -> watch::Receiver<()> {
        self.ends.subscribe()
    }

    /// The time of the last contact.
    pub fn last(&self) -> Option<Mono> {
        self.signs.lock().last
    }

    /// When the last outage ended.
    pub fn back(&self) -> Option<Mono> {
        self.signs.lock().back
    }

    /// Whether the node is in contact with the majority now.
    pub fn is_held(&self) -> bool {
        self.last().is_some_and(|last| self.clock.mono().since(last) <= self.lasts())
    }

    /// Changes whenever contact is gained or regained.
    pub fn times(&self) -> watch::Receiver<u64> {
        self.times.subscribe()
    }
}
