//! A DNS cache that keeps serving old addresses while DNS is unavailable.

use crate::clock::Clock;
use crate::types::Mono;
use hyper_util::client::legacy::connect::dns::Name;
use parking_lot::{Mutex, MutexGuard};
use std::collections::HashMap;
use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tower::Service;

/// How long a cached result is used without a new lookup.
const FRESH: Duration = Duration::from_secs(600);
/// How long to wait for a lookup when there is an old result. A later response still updates the cache.
const TIMEOUT: Duration = Duration::from_secs(1);

/// Resolves a host name.
pub type Lookup =
    Arc<dyn Fn(String) -> Pin<Box<dyn Future<Output = io::Result<Vec<SocketAddr>>> + Send>> + Send + Sync>;

pub fn system_lookup() -> Lookup {
    Arc::new(|host| Box::pin(async move { Ok(tokio::net::lookup_host((host, 0)).await?.collect()) }))
}

/// A caching resolver for connectors. Clones share the cache.
#[derive(Clone)]
pub struct Names {
    clock: Clock,
    lookup: Lookup,
    /// How long a result is used without a new lookup.
    fresh: Duration,
    /// How long a lookup is waited for when there is an old result.
    timeout: Duration,
    known: Arc<Mutex<HashMap<String, Known>>>,
}

#[derive(Clone)]
struct Known {
    addresses: Vec<SocketAddr>,
    /// `None` forces a new lookup.
    since: Option<Mono>,
    /// When the running lookup began, if names are looked up at each use.
    asked: Option<Mono>,
    /// A failure has been logged since the last result.
    has_warned: bool,
}

impl Names {
    /// Uses the system's resolver.
    #[must_use]
    pub fn system(clock: Clock) -> Self {
        Self::with(clock, system_lookup())
    }

    /// One lookup without a cache. `None` if it fails or takes more than 2 s.
    pub async fn addresses_of(host: &str) -> Option<Vec<std::net::IpAddr>> {
        let found =
            tokio::time::timeout(Duration::from_secs(2), tokio::net::lookup_host((host, 0))).await.ok()?.ok()?;
        Some(found.map(|address| address.ip().to_canonical()).collect())
    }

    fn with(clock: Clock, lookup: Lookup) -> Self {
        Self { clock, lookup, fresh: FRESH, timeout: TIMEOUT, known: Arc::default() }
    }

    /// Looks a name up at each use, and falls back to the old result if that fails or takes longer than `timeout`.
    #[must_use]
    pub fn only_as_fallback(self, timeout: Duration) -> Self {
        Self { fresh: Duration::ZERO, timeout, ..self }
    }

    /// Call after a connection failure: all names are looked up again before their next use.
    pub fn doubt(&self) {
        for known in self.lock().values_mut() {
            known.since = None;
        }
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<String, Known>> {
        self.known.lock()
    }

    /// Returns at least one address, with port 0. Must be called within a runtime.
    ///
    /// # Errors
    /// The lookup fails and there is no old result.
    pub async fn resolve(self, host: String) -> io::Result<Vec<SocketAddr>> {
        let old = self.lock().get(&host).cloned();
        let now = self.clock.mono();
        let is_fresh = |known: &Known| known.since.is_some_and(|at| now.since(at) < self.fresh);
        // Each lookup occupies a thread until the resolver gives up.
        let is_stuck = |known: &Known| known.asked.is_some_and(|at| now.since(at) >= self.timeout);
        if let Some(known) = old.as_ref().filter(|known| is_fresh(known) || is_stuck(known)) {
            return Ok(known.addresses.clone());
        }
        if self.fresh.is_zero() {
            self.lock().entry(host.clone()).and_modify(|known| known.asked = known.asked.or(Some(now)));
        }
        // Use a separate task, so that a late response is not lost.
        let mut asking = tokio::spawn(self.clone().ask(host.clone()));
        let response = match old {
            None => asking.await,
            Some(known) => match tokio::time::timeout(self.timeout, &mut asking).await {
                Ok(Ok(Ok(addresses))) => return Ok(addresses),
                Ok(Ok(Err(error))) => {
                    if self.lock().get_mut(&host).is_some_and(|it| !std::mem::replace(&mut it.has_warned, true)) {
                        tracing::warn!("failed to resolve host {host}: {error}; using its old address");
                    }
                    return Ok(known.addresses);
                }
                Ok(Err(_)) | Err(_) => return Ok(known.addresses),
            },
        };
        response.map_err(io::Error::other)?
    }

    async fn ask(self, host: String) -> io::Result<Vec<SocketAddr>> {
        let response = (self.lookup)(host.clone()).await;
        self.lock().entry(host.clone()).and_modify(|known| known.asked = None);
        let addresses = response?;
        if addresses.is_empty() {
            return Err(io::Error::new(io::ErrorKind::NotFound, "no address"));
        }
        let known =
            Known { addresses: addresses.clone(), since: Some(self.clock.mono()), asked: None, has_warned: false };
        self.lock().insert(host, known);
        Ok(addresses)
    }
}

impl Service<Name> for Names {
    type Response = std::vec::IntoIter<SocketAddr>;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<Self::Response>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, name: Name) -> Self::Future {
        let names = self.clone();
        Box::pin(async move { Ok(names.resolve(name.as_str().to_owned()).await?.into_iter()) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicU16, Ordering};

    /// A resolver that returns 127.0.0.1, with the lookup's sequence number as the port. `mood`: 0 fails, 1 responds, 2
    /// hangs.
    fn service(clock: &Clock) -> (Names, Arc<AtomicU16>, Arc<AtomicU16>) {
        let (mood, asked) = (Arc::new(AtomicU16::new(1)), Arc::new(AtomicU16::new(0)));
        let (feels, counts) = (mood.clone(), asked.clone());
        let lookup: Lookup = Arc::new(move |_host| {
            let (mood, number) = (feels.load(Ordering::SeqCst), counts.fetch_add(1, Ordering::SeqCst) + 1);
            Box::pin(async move {
                match mood {
                    0 => Err(io::Error::other("no such host")),
                    1 => Ok(vec![SocketAddr::from(([127, 0, 0, 1], number))]),
                    _ => std::future::pending().await,
                }
            })
        });
        (Names::with(clock.clone(), lookup), mood, asked)
    }

    async fn port(names: &Names) -> Option<u16> {
        Some(names.clone().resolve("etcd".into()).await.ok()?.first()?.port())
    }

    #[tokio::test(start_paused = true)]
    async fn cached_addresses_survive_a_dns_outage() {
        let clock = Clock::tokio("2026-01-01T00:00:00Z".parse().unwrap());
        let (names, mood, asked) = service(&clock);
        mood.store(0, Ordering::SeqCst);
        assert_eq!(port(&names).await, None);
        mood.store(1, Ordering::SeqCst);
        assert_eq!(port(&names).await, Some(2));
        tokio::time::sleep(FRESH - Duration::from_secs(1)).await;
        assert_eq!((port(&names).await, asked.load(Ordering::SeqCst)), (Some(2), 2));
        tokio::time::sleep(Duration::from_secs(2)).await;
        mood.store(0, Ordering::SeqCst);
        assert_eq!((port(&names).await, asked.load(Ordering::SeqCst)), (Some(2), 3));
        mood.store(2, Ordering::SeqCst);
        let before = clock.mono();
        assert_eq!(port(&names).await, Some(2));
        assert_eq!(clock.mono().since(before), TIMEOUT);
        mood.store(1, Ordering::SeqCst);
        assert_eq!(port(&names).await, Some(5));
        // After a failed connection, the name is looked up again immediately.
        names.doubt();
        assert_eq!(port(&names).await, Some(6));
        assert_eq!(port(&names).await, Some(6));
    }

    #[tokio::test(start_paused = true)]
    async fn a_fallback_is_used_only_while_the_lookup_fails_or_hangs() {
        let (names, mood, asked) = service(&Clock::tokio("2026-01-01T00:00:00Z".parse().unwrap()));
        let names = names.only_as_fallback(TIMEOUT);
        assert_eq!((port(&names).await, port(&names).await), (Some(1), Some(2)));
        mood.store(2, Ordering::SeqCst);
        assert_eq!((port(&names).await, port(&names).await, asked.load(Ordering::SeqCst)), (Some(2), Some(2), 3));
    }
}
