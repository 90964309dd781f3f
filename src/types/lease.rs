//! How the leader's lease is divided: whoever may write has to be stopped before it ends.

use std::time::Duration;

/// The shortest `ttl` of Patroni. Anything below it is a short lease.
pub const USUAL_MIN_TTL: Duration = Duration::from_secs(20);

/// A wait that suits the usual leases, shortened in proportion for a short one.
#[must_use]
pub fn scaled(wait: Duration, ttl: Duration) -> Duration {
    if ttl < USUAL_MIN_TTL { wait.mul_f64(ttl.div_duration_f64(USUAL_MIN_TTL)) } else { wait }
}

/// What is kept of a lease: the fence fires this long before its end (2 s, or a fifth of a short one).
#[must_use]
pub fn margin(ttl: Duration) -> Duration {
    Duration::from_secs(2).min(ttl / 5)
}

/// What a fast stop gets before the fence fires: a tenth of the lease, 3 s at most.
#[must_use]
pub fn stop_reserve(ttl: Duration) -> Duration {
    (ttl / 10).min(Duration::from_secs(3))
}

/// Whether a cycle may go by a local copy of the store, so long after the last renewal. A member that was suspended has not heard what
/// became of its keys. A short lease has no time for a renewal that fails and then a read that does.
#[must_use]
pub fn allows_unconfirmed_reads(ttl: Duration, since_renewal: Duration) -> bool {
    ttl >= USUAL_MIN_TTL && since_renewal < ttl * 2 / 3
}
