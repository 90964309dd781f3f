//! The safety margins of the leader's lease. The primary must be stopped before the lease expires.

use std::time::Duration;

/// Patroni's minimum `ttl`. Anything below it is a short lease.
pub const REGULAR_MIN_TTL: Duration = Duration::from_secs(20);

/// Shortens a wait proportionally for a short lease.
#[must_use]
pub fn scaled(wait: Duration, ttl: Duration) -> Duration {
    if ttl < REGULAR_MIN_TTL { wait.mul_f64(ttl.div_duration_f64(REGULAR_MIN_TTL)) } else { wait }
}

/// The fence fires this long before the lease expires: 2 s, or a fifth of the lease if that is less.
#[must_use]
pub fn margin(ttl: Duration) -> Duration {
    Duration::from_secs(2).min(ttl / 5)
}

/// Whether a lease with this much time left is too close to its end for a server to become a primary.
#[must_use]
pub fn is_ending(ttl: Duration, left: Duration) -> bool {
    left <= margin(ttl)
}

/// The time for a fast shutdown before the fence fires: a tenth of the lease, at most 3 s.
#[must_use]
pub fn stop_reserve(ttl: Duration) -> Duration {
    (ttl / 10).min(Duration::from_secs(3))
}

/// Whether a cycle may use cached keys, given the time since the last renewal. A member that was suspended may have
/// missed changes to its keys. A short lease leaves no time for a failed renewal followed by a failed read.
#[must_use]
pub fn allows_unconfirmed_reads(ttl: Duration, since_renewal: Duration) -> bool {
    ttl >= REGULAR_MIN_TTL && since_renewal < ttl * 2 / 3
}
