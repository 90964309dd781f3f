//! When a host may have the virtual IP address. Every proxy routes alike, so two holders cost connections, not data.

use crate::types::Mono;
use std::time::Duration;

/// A shorter lease would not survive one slow renewal.
pub const MIN_TTL: Duration = Duration::from_secs(6);
/// The address expires this long before its lease, give or take the rounding to seconds.
const MARGIN: Duration = Duration::from_secs(2);

/// What a host knows about its proxy.
#[derive(Clone, Copy, Debug, Default)]
pub struct Health {
    /// When the proxy last served a connection.
    pub served_at: Option<Mono>,
    /// Since when the leader's host has been unreachable while it kept its lock.
    pub cut_off_since: Option<Mono>,
    /// The last result.
    pub probe: Probe,
}

/// The result of a check of the proxy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Probe {
    Serving,
    /// The proxy's member stops, and its last sessions still need the address.
    Draining,
    #[default]
    Unreachable,
}

impl Health {
    #[must_use]
    pub fn after(self, probe: Probe, now: Mono) -> Self {
        let served_at = match (self.probe, probe) {
            (_, Probe::Serving | Probe::Draining) => Some(now),
            // It will not return, so the address moves at once.
            (Probe::Draining, Probe::Unreachable) => None,
            (Probe::Serving | Probe::Unreachable, Probe::Unreachable) => self.served_at,
        };
        Self { served_at, probe, ..self }
    }

    /// Why the proxy should not have the address. A move ends all sessions, so short faults do not count.
    #[must_use]
    pub fn fault(self, now: Mono, ttl: Duration) -> Option<&'static str> {
        if self.served_at.is_none_or(|at| now.since(at) > ttl / 2) {
            return Some("the proxy does not respond");
        }
        // A leader that is lost for everybody is replaced before this.
        self.cut_off_since.is_some_and(|since| now.since(since) > ttl * 2).then_some("the primary is unreachable")
    }
}

/// The result of a request for the lease.
#[derive(Clone, Copy, Debug)]
pub enum Grant {
    Until(Mono),
    /// Another member holds it.
    Refused,
    NoDcs {
        primary_responds: bool,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Add or renew the address for this many seconds.
    Assign(u32),
    Remove,
    /// An address that is assigned expires, unless a later request succeeds.
    Wait,
}

#[must_use]
pub fn decide(grant: Grant, is_assigned: bool, now: Mono, ttl: Duration) -> Action {
    let left = match grant {
        Grant::Until(until) => until.since(now),
        // Other hosts request the lease only if nobody responds for the address.
        Grant::NoDcs { primary_responds: true } if is_assigned => ttl,
        Grant::NoDcs { .. } => return Action::Wait,
        Grant::Refused => return Action::Remove,
    };
    match left.saturating_sub(MARGIN).as_secs_f64().round() as u32 {
        0 => Action::Wait,
        seconds => Action::Assign(seconds),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ha::testing::{secs, view};

    #[test]
    fn the_address_expires_before_its_lease_and_only_its_holder_keeps_it_without_the_dcs() {
        let now = view().now;
        for left in (0..30_000).step_by(50).map(Duration::from_millis) {
            match decide(Grant::Until(now + left), false, now, MIN_TTL) {
                Action::Assign(seconds) => assert!(secs(u64::from(seconds) + 1) < left),
                other => assert!(other == Action::Wait && left < secs(3)),
            }
        }
        let outage =
            |primary_responds, is_assigned| decide(Grant::NoDcs { primary_responds }, is_assigned, now, MIN_TTL);
        assert_eq!(
            [outage(true, true), outage(true, false), outage(false, true)],
            [Action::Assign(4), Action::Wait, Action::Wait]
        );
        assert_eq!(decide(Grant::Refused, true, now, MIN_TTL), Action::Remove);
    }

    #[test]
    fn the_address_moves_when_the_drain_has_ended() {
        let now = view().now;
        let stays = |first, next| Health::default().after(first, now).after(next, now).fault(now, MIN_TTL).is_none();
        assert!(stays(Probe::Serving, Probe::Unreachable) && stays(Probe::Unreachable, Probe::Draining));
        assert!(!stays(Probe::Draining, Probe::Unreachable));
    }

    #[test]
    fn only_a_lasting_fault_moves_the_address() {
        let start = view().now;
        let fault = |served, now| {
            Health { served_at: Some(start + secs(served)), cut_off_since: Some(start), probe: Probe::Serving }
                .fault(start + secs(now), MIN_TTL)
        };
        assert_eq!([fault(0, 3), fault(12, 12)], [None, None]);
        assert_eq!(fault(0, 4), Health::default().fault(start, MIN_TTL));
        assert_eq!(
            [fault(0, 4), fault(13, 13)],
            [Some("the proxy does not respond"), Some("the primary is unreachable")]
        );
    }
}
