//! `restapi.allowlist` and `allowlist_include_members`: the addresses that may send unsafe requests.

use super::Snapshot;
use crate::cluster::host_and_port;
use crate::net::names::{Lookup, system_lookup};
use crate::types::Mono;
use futures_util::future::join_all;
use ipnet::{IpNet, ipv4_mask_to_prefix};
use parking_lot::{Mutex, MutexGuard};
use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// How long a resolved host name is cached.
const REMEMBER: Duration = Duration::from_secs(60);
/// Maximum wait for a lookup, because failsafe calls time out after 2 s. A later result is used for later requests.
const TIMEOUT: Duration = Duration::from_secs(1);
/// A lookup is abandoned after this time.
const LOOKUP_ENDS: Duration = Duration::from_secs(60);

/// Whether the members' addresses are part of an endpoint's allowlist.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MembersCount {
    /// According to `allowlist_include_members`.
    AsConfigured,
    /// Never (POST /failsafe).
    Never,
}

/// The cache entry of a host name.
#[derive(Default)]
struct Known {
    addresses: Arc<[IpAddr]>,
    /// Time of the last lookup; `None` before the first.
    since: Option<Mono>,
    /// The start of the running lookup, and a channel that closes when it ends.
    asking: Option<(Mono, watch::Receiver<()>)>,
}

/// A cache of resolved host names. Clones share it.
#[derive(Clone)]
pub struct Allowlist {
    clock: crate::clock::Clock,
    lookup: Lookup,
    names: Arc<Mutex<HashMap<String, Known>>>,
}

impl Allowlist {
    #[must_use]
    pub fn new(clock: crate::clock::Clock) -> Self {
        Self { clock, lookup: system_lookup(), names: Arc::default() }
    }

    /// Whether this address may send unsafe requests. Returns within a second. Without a list every address may; an
    /// invalid or unresolved entry matches no address.
    pub async fn admits(&self, address: Option<IpAddr>, snapshot: &Snapshot, members: MembersCount) -> bool {
        let restapi = &snapshot.settings.restapi;
        let entries = restapi.allowlist.as_deref().unwrap_or_default();
        let include_members = restapi.allowlist_include_members && members == MembersCount::AsConfigured;
        if entries.is_empty() && !include_members {
            return true;
        }
        let Some(address) = address.map(|a| a.to_canonical()) else { return false };
        let cluster = snapshot.cluster.as_ref().filter(|_| include_members).map(|(c, _)| Arc::clone(c));
        let urls = cluster.iter().flat_map(|c| &c.members).filter_map(|m| m.data.api_url.as_deref());
        let mut names = Vec::new();
        for entry in entries.iter().map(|e| e.trim().to_owned()).chain(urls.filter_map(|url| host_and_port(url).0)) {
            match Entry::read(&entry, address) {
                Entry::Fits => return true,
                Entry::Differs => {}
                Entry::Unreadable => self.complain(&entry),
                Entry::Name => names.push(entry),
            }
        }
        let found = join_all(names.iter().map(|name| self.resolve(name))).await;
        found.iter().any(|addresses| addresses.contains(&address))
    }

    /// The addresses of a name. If a lookup fails, the previous addresses remain valid.
    async fn resolve(&self, host: &str) -> Arc<[IpAddr]> {
        let mut asking = match self.known_or_asked(host) {
            Ok(addresses) => return addresses,
            Err(asking) => asking,
        };
        // Nothing is ever sent; this waits for the channel to close.
        drop(tokio::time::timeout(TIMEOUT, asking.changed()).await);
        self.names().get(host).map_or_else(|| Arc::from([]), |known| Arc::clone(&known.addresses))
    }

    /// The cached addresses if they are fresh, or else a channel that closes when the single running lookup ends.
    fn known_or_asked(&self, host: &str) -> Result<Arc<[IpAddr]>, watch::Receiver<()>> {
        let now = self.clock.mono();
        let mut names = self.names();
        let known = names.entry(host.to_owned()).or_default();
        if let Some((since, asking)) = &known.asking {
            // A slow lookup does not delay further requests.
            let is_late = now.since(*since) >= TIMEOUT;
            return if is_late { Ok(Arc::clone(&known.addresses)) } else { Err(asking.clone()) };
        }
        if known.since.is_some_and(|at| now.since(at) < REMEMBER) {
            return Ok(Arc::clone(&known.addresses));
        }
        let (done, asking) = watch::channel(());
        known.asking = Some((now, asking.clone()));
        drop(names);
        // A separate task, so that a late result is not lost.
        tokio::spawn(self.clone().ask(host.to_owned(), done));
        Err(asking)
    }

    async fn ask(self, host: String, done: watch::Sender<()>) {
        let mut lookup = (self.lookup)(host.clone());
        let in_time = tokio::time::timeout(TIMEOUT, &mut lookup).await;
        let found = match in_time {
            Ok(found) => found,
            Err(_) => {
                tracing::error!("Failed to resolve {host}: still no response after {} s", TIMEOUT.as_secs());
                let late = tokio::time::timeout(LOOKUP_ENDS, lookup).await;
                late.unwrap_or_else(|_| Err(std::io::ErrorKind::TimedOut.into()))
            }
        };
        if let Some(known) = self.names().get_mut(&host) {
            match found {
                Ok(found) => known.addresses = found.iter().map(|a| a.ip().to_canonical()).collect(),
                Err(error) => tracing::error!("Failed to resolve {host}: {error}"),
            }
            (known.since, known.asking) = (Some(self.clock.mono()), None);
        }
        drop(done);
    }

    /// Logs an invalid entry at most once per [`REMEMBER`].
    fn complain(&self, entry: &str) {
        let now = self.clock.mono();
        let mut names = self.names();
        let resolved = names.entry(entry.to_owned()).or_default();
        if resolved.since.is_none_or(|at| now.since(at) >= REMEMBER) {
            resolved.since = Some(now);
            tracing::error!("Invalid value \"{entry}\" in the allowlist");
        }
    }

    fn names(&self) -> MutexGuard<'_, HashMap<String, Known>> {
        self.names.lock()
    }
}

/// The result of matching an address against an entry.
#[derive(Debug, PartialEq, Eq)]
enum Entry {
    Fits,
    Differs,
    Unreadable,
    /// A host name, which must be resolved.
    Name,
}

impl Entry {
    fn read(entry: &str, address: IpAddr) -> Self {
        let fits = if entry.contains('/') {
            match in_network(entry, address) {
                Some(fits) => fits,
                None => return Self::Unreadable,
            }
        } else {
            match entry.parse::<IpAddr>() {
                Ok(ip) => ip.to_canonical() == address,
                Err(_) => return Self::Name,
            }
        };
        if fits { Self::Fits } else { Self::Differs }
    }
}

/// Whether the address is in `address/length` or `address/mask`. `None` if the network is invalid.
fn in_network(network: &str, address: IpAddr) -> Option<bool> {
    let (base, length) = network.split_once('/')?;
    let base: IpAddr = base.trim().parse().ok()?;
    let mask = || length.trim().parse().ok().filter(|_| base.is_ipv4()).and_then(|mask| ipv4_mask_to_prefix(mask).ok());
    let length = length.trim().parse().ok().or_else(mask)?;
    let network = match base.to_canonical() {
        // An IPv4-mapped IPv6 network, the form that a dual-stack socket reports.
        inner @ IpAddr::V4(_) if base.is_ipv6() && length >= 96 => IpNet::new(inner, length - 96),
        _ => IpNet::new(base, length),
    };
    Some(network.ok()?.contains(&address))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::fixture::snapshot;
    use std::net::SocketAddr;
    use std::sync::atomic::{AtomicUsize, Ordering};

    fn admitting(entries: &[&str]) -> Snapshot {
        let mut snapshot = snapshot();
        let restapi = &mut Arc::make_mut(&mut snapshot.settings).restapi;
        restapi.allowlist = Some(entries.iter().map(|&e| e.to_owned()).collect());
        snapshot
    }

    #[tokio::test(start_paused = true)]
    async fn a_name_is_resolved_again_and_keeps_its_addresses_while_it_cannot_be() {
        let clock = crate::clock::Clock::tokio(crate::types::Wall::UNIX_EPOCH);
        let list = Allowlist::new(clock.clone());
        let here = Some("127.0.0.1".parse().unwrap());
        let admits = |snapshot: Snapshot| {
            let list = &list;
            async move { list.admits(here, &snapshot, MembersCount::Never).await }
        };
        let remembered = |name: &str, address: &str| {
            let addresses = Arc::from([address.parse::<IpAddr>().unwrap()]);
            list.names().insert(name.to_owned(), Known { addresses, since: Some(clock.mono()), ..Known::default() });
        };
        // A changed address is noticed only when the cache entry expires.
        remembered("localhost", "192.0.2.1");
        assert!(!admits(admitting(&["localhost"])).await);
        tokio::time::advance(REMEMBER).await;
        assert!(admits(admitting(&["localhost"])).await);
        // The name no longer resolves.
        remembered("gone.invalid", "127.0.0.1");
        tokio::time::advance(REMEMBER).await;
        assert!(admits(admitting(&["gone.invalid"])).await);
        assert!(!admits(admitting(&["never.invalid", "10.0.0.0/33", "x/y"])).await);
    }

    #[tokio::test(start_paused = true)]
    async fn a_late_response_of_the_name_service_counts_for_the_next_request() {
        let clock = crate::clock::Clock::tokio(crate::types::Wall::UNIX_EPOCH);
        let asked = Arc::new(AtomicUsize::new(0));
        let counts = Arc::clone(&asked);
        let lookup: Lookup = Arc::new(move |_host| {
            counts.fetch_add(1, Ordering::SeqCst);
            Box::pin(async {
                tokio::time::sleep(TIMEOUT + Duration::from_secs(1)).await;
                Ok(vec![SocketAddr::from(([127, 0, 0, 1], 0))])
            })
        });
        let list = Allowlist { lookup, ..Allowlist::new(clock.clone()) };
        let here = Some("127.0.0.1".parse().unwrap());
        let snapshot = admitting(&["slow.example"]);
        let admits = || list.admits(here, &snapshot, MembersCount::Never);
        let before = clock.mono();
        // Concurrent requests share a lookup.
        assert_eq!(tokio::join!(admits(), admits()), (false, false));
        assert_eq!(clock.mono().since(before), TIMEOUT);
        // The slow lookup does not delay further requests.
        assert!(!admits().await);
        assert_eq!(clock.mono().since(before), TIMEOUT);
        tokio::time::sleep(Duration::from_secs(2)).await;
        assert!(admits().await);
        assert!(admits().await);
        assert_eq!(asked.load(Ordering::SeqCst), 1);
    }

    #[test]
    fn networks_hold_their_addresses() {
        for (network, address, inside) in [
            ("10.0.0.0/8", "10.200.0.1", Some(true)),
            ("10.0.0.7/8", "10.200.0.1", Some(true)),
            ("10.0.0.0/8", "11.0.0.1", Some(false)),
            ("0.0.0.0/0", "1.2.3.4", Some(true)),
            ("0.0.0.0/0", "::1", Some(false)),
            ("192.168.1.0/255.255.255.0", "192.168.1.77", Some(true)),
            ("192.168.1.0/255.0.255.0", "192.168.1.77", None),
            ("fe80::/10", "fe80::1", Some(true)),
            ("::/0", "fe80::1", Some(true)),
            ("fe80::/10", "2001::1", Some(false)),
            ("::ffff:10.0.0.0/104", "10.0.0.5", Some(true)),
            ("::ffff:10.0.0.0/104", "11.0.0.5", Some(false)),
            ("10.0.0.0/33", "10.0.0.1", None),
            ("x/8", "10.0.0.1", None),
            ("10.0.0.0/", "10.0.0.1", None),
        ] {
            assert_eq!(in_network(network, address.parse().unwrap()), inside, "{network} {address}");
        }
    }
}
