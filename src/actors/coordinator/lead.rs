//! Distributes a renewed leader lease to every component that acts on its expiry.

use super::Coordinator;
use crate::actors::watchdog::LeadRenewed;
use crate::config::settings::WatchdogMode;
use crate::ha::{Outcome, WatchdogReport};
use crate::types::Mono;
use crate::types::lease::margin;
use std::time::Duration;

impl Coordinator {
    /// Publishes a renewal by the leader key or by a failsafe round. This does not wait for the end of the cycle, which
    /// may come after the old lease has expired.
    pub(super) fn right_to_lead(&mut self, until: Mono, outcome: &Outcome) {
        self.memory.note_right(outcome);
        self.fence.lease(until, self.settings.global.ttl);
        self.publisher.failsafe(self.shown_failsafe());
        self.publisher.lease(self.memory.shown_lease());
        self.partners.renewals.iter().for_each(|partner| partner.do_send(LeadRenewed { until }));
    }

    /// The next renewal gives the lock a shorter `ttl`, and its response may be lost. The shorter lease therefore
    /// applies from now on.
    pub(super) fn shorten_lease(&mut self) {
        let until = self.clock.mono() + self.settings.global.ttl;
        if self.memory.lease_until.is_some_and(|old| old > until) {
            self.right_to_lead(until, &Outcome::Leased { until, took: Duration::ZERO });
        }
    }

    /// Whether the lease has expired or is about to, for example because the machine was suspended between acquiring
    /// the lock and the promotion. No server may become a primary on such a lease.
    pub(super) fn right_has_ended(&self) -> bool {
        let global = &self.settings.global;
        let now = self.clock.mono() + margin(global.ttl);
        !global.pause && self.memory.leads_until().is_some_and(|until| until <= now)
    }
}

/// The watchdog's state before its first report: a required one counts as unhealthy, and any enabled one as wanted.
pub(super) fn unseen_watchdog(mode: WatchdogMode) -> WatchdogReport {
    let required = mode == WatchdogMode::Required;
    let wanted = mode != WatchdogMode::Off;
    WatchdogReport { required, healthy: !required, wanted, ..WatchdogReport::default() }
}
