//! The lease to which the keys of this member are bound.

use super::caller::{CallError, Caller, Reply};
use crate::dcs::failover::{Effect, Retries};
use crate::dcs::{DcsError, Lease};
use crate::types::Mono;
use crate::types::lease::allows_unconfirmed_reads;
use etcd_client::Error;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::timeout;

/// The time that etcd gets to end the stream of a keep-alive. The renewal does not wait for it.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// The current lease.
#[derive(Clone, Debug)]
pub(super) struct Held {
    pub id: i64,
    /// The TTL that etcd granted.
    ttl: Duration,
    /// The requested TTL in seconds.
    asked: u64,
    /// The time before the last successful grant or keep-alive was sent.
    renewed: Mono,
    /// The endpoint that responded to it.
    pub endpoint: String,
    /// The Raft term that this endpoint had reported before.
    pub term_before: u64,
    /// The Raft term in which the lease was granted.
    granted_in: u64,
}

impl Held {
    pub(super) fn lease(&self) -> Lease {
        Lease { until: self.renewed + self.ttl }
    }

    /// Whether this quorum reply proves that the preceding keep-alive reached the real etcd leader: the same server
    /// responded, and there was no election in between.
    pub(super) fn is_proven_by<T>(&self, reply: &Reply<T>) -> bool {
        reply.endpoint == self.endpoint && reply.term == self.term_before
    }
}

/// When to send a keep-alive for an existing lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum KeepAlive {
    Always,
    /// Skips it if the last one was sent just before, in the same cycle.
    UnlessFresh,
}

#[derive(Debug)]
pub(super) struct Session {
    held: Mutex<Option<Held>>,
    /// The lease ID, or 0. It can be read while a keep-alive holds the mutex.
    id: AtomicI64,
    ttl: AtomicU64,
}

impl Session {
    pub(super) fn new(ttl: Duration) -> Self {
        Self { held: Mutex::new(None), id: AtomicI64::new(0), ttl: AtomicU64::new(ttl.as_secs().max(1)) }
    }

    pub(super) fn id(&self) -> i64 {
        self.id.load(Ordering::Acquire)
    }

    pub(super) fn ttl(&self) -> Duration {
        Duration::from_secs(self.ttl.load(Ordering::Acquire))
    }

    /// Whether a cycle may use the cache.
    pub(super) fn allows_cached_reads(&self, now: Mono) -> bool {
        let is_safe = |held: &Held| allows_unconfirmed_reads(held.ttl, now.since(held.renewed));
        self.held.try_lock().is_ok_and(|held| held.as_ref().is_some_and(is_safe))
    }

    /// The next renewal requests a new lease with this TTL. The old lease is left to expire, so that its keys survive
    /// until they are bound to the new one.
    pub(super) fn set_ttl(&self, ttl: Duration) {
        self.ttl.store(ttl.as_secs().max(1), Ordering::Release);
    }

    /// Forgets a lease that etcd reported as missing.
    pub(super) fn lost(&self, id: i64) {
        // If the mutex is held, a keep-alive is in progress and will get the same error.
        let Ok(mut held) = self.held.try_lock() else { return };
        if held.as_ref().is_some_and(|h| h.id == id) {
            *held = None;
            self.id.store(0, Ordering::Release);
        }
    }

    /// Renews the lease once, or requests a new one if there is none.
    pub(super) async fn ensure(
        &self,
        caller: &Caller,
        mode: KeepAlive,
        time_limit: Duration,
    ) -> Result<Held, DcsError> {
        let started = caller.clock().mono();
        let left = || time_limit.saturating_sub(caller.clock().mono().since(started));
        let Ok(mut held) = timeout(time_limit, self.held.lock()).await else {
            return Err(DcsError::Unreachable("Failed to keepalive/grant lease in time".to_owned()));
        };
        let asked = self.ttl.load(Ordering::Acquire);
        if let Some(lease) = held.as_mut().filter(|h| h.asked == asked) {
            let fresh = caller.clock().mono().since(lease.renewed) < lease.ttl / 15;
            if mode == KeepAlive::UnlessFresh && fresh {
                return Ok(lease.clone());
            }
            // An etcd leader that was deposed while its disk hung may, when it resumes, revoke the leases that it
            // believes have expired. It does not know leases granted in a later term, so request a new one. If the
            // grant fails (etcd is out of space), keep the old lease.
            if lease.granted_in != caller.term()
                && !caller.keeps_leases()
                && let Ok(granted) = grant(caller, asked, left() / 2).await
            {
                self.id.store(granted.id, Ordering::Release);
                *lease = granted;
                return Ok(lease.clone());
            }
            if keep_alive(caller, lease, left()).await? {
                return Ok(lease.clone());
            }
        }
        *held = None;
        self.id.store(0, Ordering::Release);
        let granted = grant(caller, asked, left()).await?;
        self.id.store(granted.id, Ordering::Release);
        *held = Some(granted.clone());
        Ok(granted)
    }

    /// Revokes the lease, which deletes every key bound to it.
    pub(super) async fn revoke(&self, caller: &Caller, time_limit: Duration) -> Result<(), DcsError> {
        let Ok(mut held) = timeout(time_limit, self.held.lock()).await else {
            return Err(DcsError::Unreachable("the lease is in use".to_owned()));
        };
        let Some(lease) = held.take() else { return Ok(()) };
        self.id.store(0, Ordering::Release);
        let request = |mut client: etcd_client::Client| async move { client.lease_revoke(lease.id).await.map(|_| ()) };
        match caller.call(Effect::Write, Retries::OneRound, time_limit, request).await {
            Ok(_) | Err(CallError::LeaseNotFound) => Ok(()),
            Err(CallError::Dcs(error)) => Err(error),
        }
    }
}

/// Returns `false` if the lease does not exist.
async fn keep_alive(caller: &Caller, lease: &mut Held, time_limit: Duration) -> Result<bool, DcsError> {
    let id = lease.id;
    // Use one stream per keep-alive. While a stream stays open, etcd's gRPC proxy renews the lease automatically.
    let request = |client: etcd_client::Client| async move {
        let (requests, mut stream) = client.lease_client().keep_alive(id).await?;
        // Dropping an open stream resets it, which etcd counts as a failed request. So end the request and let etcd end the response.
        drop(requests);
        tokio::spawn(timeout(CLOSE_TIMEOUT, async move { drop(stream.message().await) }));
        Ok(())
    };
    match caller.call(Effect::Write, Retries::UntilTimeout, time_limit, request).await {
        Ok(reply) => {
            lease.renewed = reply.sent;
            lease.endpoint = reply.endpoint;
            lease.term_before = reply.term_before;
            Ok(true)
        }
        Err(CallError::LeaseNotFound) => Ok(false),
        Err(CallError::Dcs(error)) => Err(error),
    }
}

async fn grant(caller: &Caller, asked: u64, time_limit: Duration) -> Result<Held, DcsError> {
    let seconds = i64::try_from(asked).unwrap_or(i64::MAX);
    let request = |mut client: etcd_client::Client| async move {
        let granted = client.lease_grant(seconds, None).await?;
        if granted.ttl() > 0 { Ok(granted) } else { Err(Error::Internal("a lease without time to live".to_owned())) }
    };
    // Counts as a read: a lease whose grant response was lost has no keys.
    let reply =
        caller.call(Effect::Read, Retries::UntilTimeout, time_limit, request).await.map_err(|error| match error {
            CallError::LeaseNotFound => DcsError::Unreachable("Failed to keepalive/grant lease".to_owned()),
            CallError::Dcs(error) => error,
        })?;
    Ok(Held {
        id: reply.response.id(),
        ttl: Duration::from_secs(u64::try_from(reply.response.ttl()).unwrap_or(0)),
        asked,
        renewed: reply.sent,
        endpoint: reply.endpoint,
        // A grant needs a majority, so it needs no confirmation.
        term_before: reply.term,
        granted_in: reply.term,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cache_counts_for_two_thirds_of_a_long_lease() {
        for (asked, passed, expected) in [(30, 19, true), (30, 20, false), (19, 0, false)] {
            let (ttl, now) = (Duration::from_secs(asked), Mono(Duration::from_secs(passed)));
            let mut session = Session::new(ttl);
            assert!(!session.allows_cached_reads(now), "there is no lease");
            let (renewed, endpoint) = (Mono::default(), String::new());
            *session.held.get_mut() =
                Some(Held { id: 1, ttl, asked, renewed, endpoint, term_before: 1, granted_in: 1 });
            assert_eq!(session.allows_cached_reads(now), expected, "{passed} of {asked} s");
        }
    }
}
