//! Timeouts for DCS requests while a writable server's lease runs down. They leave enough time to stop the server
//! before the fence does.

use crate::config::DynamicConfig;
use crate::types::Mono;
use crate::types::lease::{margin, stop_reserve};
use std::time::Duration;

/// Minimum timeout of a DCS request. The DCS usually responds within milliseconds.
const LEAST: Duration = Duration::from_millis(500);
/// Timeout for a DCS that has just timed out, when the next step does not need the response.
pub(super) const SHORT_TIMEOUT: Duration = Duration::from_secs(1);

/// A DCS that responds within this time is expected to meet [`SHORT_TIMEOUT`] on the next request.
pub(super) const QUICK: Duration = Duration::from_millis(100);

/// The lease time available for requests: up to the fence's deadline, minus the time that a fast stop needs to take
/// effect, minus `calls` for a failsafe round. `None` if the lease has already expired.
pub(super) fn left(now: Mono, until: Mono, calls: Duration, global: &DynamicConfig) -> Option<Duration> {
    let reserve = margin(global.ttl) + stop_reserve(global.ttl) + calls;
    (until > now).then(|| until.since(now).saturating_sub(reserve))
}

/// A renewal may use all the remaining time.
pub(super) fn for_renewal(configured: Duration, left: Option<Duration>) -> Duration {
    left.map_or(configured, |left| configured.min(left.max(LEAST)))
}

/// The longest renewal beside a failsafe round. The cycle waits for it after the members have consented, and their
/// consent must last for the next cycle's read and round.
pub(super) fn beside_round(ttl: Duration) -> Duration {
    ttl.saturating_sub(margin(ttl) + stop_reserve(ttl) + LEAST * 2)
}

/// Any other request may use half of the remaining time, which leaves some for the renewal.
pub(super) fn for_others(configured: Duration, left: Option<Duration>) -> Duration {
    for_renewal(configured, left.map(|left| left / 2))
}

/// The timeout of a server step or a peer request under a short lease. Several may run in sequence.
pub(super) fn for_step(configured: Duration, left: Option<Duration>) -> Duration {
    left.map_or(configured, |left| configured.min((left / 3).max(QUICK)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_read_and_a_renewal_end_before_the_fence() {
        let ms = Duration::from_millis;
        let global = DynamicConfig::default();
        let now = Mono(ms(100_000));
        let retry = global.retry_timeout;
        assert_eq!((global.ttl, retry), (ms(30_000), ms(10_000)));
        for (lease, read, renewal) in [
            (30_000, 10_000, 10_000),
            (25_000, 10_000, 10_000),
            (20_000, 7_500, 7_500),
            (12_000, 3_500, 3_500),
            (6_400, 700, 700),
            (5_500, 500, 500),
            (4_000, 500, 500),
            (0, 10_000, 10_000),
        ] {
            let until = now + ms(lease);
            assert_eq!(for_others(retry, left(now, until, Duration::ZERO, &global)), ms(read), "{lease}");
            let then = now + ms(read);
            let rest = left(then, until, Duration::ZERO, &global);
            assert_eq!(for_renewal(retry, rest), ms(renewal), "{lease}");
            let timed_out = then + ms(renewal);
            assert!(lease < 4_000 || timed_out + ms(1_000) <= until - margin(global.ttl), "{lease}");
        }
    }

    #[test]
    fn a_round_of_calls_fits_between_an_unreachable_store_and_the_stop() {
        let secs = Duration::from_secs;
        for (ttl, loop_wait, retry) in [(30, 10, 10), (20, 2, 3), (20, 10, 5), (20, 1, 9), (60, 10, 25)] {
            let (global, calls) =
                (DynamicConfig { ttl: secs(ttl), ..DynamicConfig::default() }, Duration::from_millis(4_200));
            let (now, until) = (Mono(secs(loop_wait)), Mono(secs(ttl)));
            // The worst case before a failsafe round: both the read and the renewal time out.
            let then = now + for_others(secs(retry), left(now, until, calls, &global));
            let then = then + for_renewal(secs(retry), left(then, until, calls, &global));
            let called = then + for_renewal(calls, left(then, until, Duration::ZERO, &global));
            let stop = (until - margin(global.ttl)).since(called);
            assert!(called.since(then) == calls, "{ttl} {loop_wait} {retry}: {called:?}");
            assert!(stop >= stop_reserve(global.ttl), "{ttl} {loop_wait} {retry}: {stop:?}");
        }
    }

    #[test]
    fn a_short_lease_keeps_its_share() {
        let global = DynamicConfig { ttl: Duration::from_secs(20), ..DynamicConfig::default() };
        let left = left(Mono::default(), Mono(Duration::from_secs(20)), Duration::ZERO, &global);
        assert_eq!(left, Some(Duration::from_secs(16)));
        assert_eq!(for_renewal(Duration::from_secs(10), None), Duration::from_secs(10));
    }

    #[test]
    fn the_next_round_ends_before_the_fence_after_a_hung_renewal() {
        for ttl in (3..20).map(Duration::from_secs) {
            let global = DynamicConfig { ttl, ..DynamicConfig::default() };
            let left_at = |now| left(Mono(now), Mono(ttl), Duration::ZERO, &global);
            let read = beside_round(ttl) + for_others(ttl, left_at(beside_round(ttl)));
            let round = read + for_renewal(ttl, left_at(read));
            assert!(beside_round(ttl) >= LEAST && round < ttl - margin(ttl), "{ttl:?}: {round:?}");
        }
    }
}
