//! Which server a connection gets, and how many connections there may be. Pure.

use crate::clients::routes::{Routes, Server};
use crate::config::settings::{Balance, Proxy};
use crate::types::Mono;
use std::collections::HashMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::net::IpAddr;
use std::time::Duration;

/// Descriptors for listeners, name lookups and requests to members.
const OTHER_DESCRIPTORS: usize = 128;
/// Clients that are accepted beyond the limit, to receive an error or to have their cancel request forwarded.
pub const SPARE_CLIENTS: usize = 32;
/// Connections to servers that carry cancel requests at one time.
pub const CANCEL_CONNECTIONS: usize = 24;
/// After a failed attempt, a server is the last choice for this long.
const AVOID: Duration = Duration::from_secs(5);

/// The descriptors that the process needs for this number of sessions.
pub fn descriptors_for(sessions: usize) -> usize {
    OTHER_DESCRIPTORS + SPARE_CLIENTS + CANCEL_CONNECTIONS + 2 * sessions
}

/// How many sessions there may be in a process with this limit of descriptors.
pub fn session_limit(wanted: usize, descriptors: usize) -> usize {
    wanted.min(descriptors.saturating_sub(descriptors_for(0)) / 2)
}

/// Whether the server would mistake a remote client for a local one. `source` is the address that the server sees.
pub fn gains_loopback(client: IpAddr, source: IpAddr) -> bool {
    source.to_canonical().is_loopback() && !client.to_canonical().is_loopback()
}

/// One of the proxy's ports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Port {
    Primary,
    Replica,
    Session,
}

impl Port {
    pub fn name(self) -> &'static str {
        match self {
            Self::Primary => "primary",
            Self::Replica => "replica",
            Self::Session => "session",
        }
    }

    pub fn listen(self, proxy: &Proxy) -> Option<&(String, u16)> {
        match self {
            Self::Primary => proxy.primary_listen.as_ref(),
            Self::Replica => proxy.replica_listen.as_ref(),
            Self::Session => proxy.session_listen.as_ref(),
        }
    }

    /// The servers for new connections.
    pub fn servers(self, routes: &Routes) -> impl Iterator<Item = &Server> {
        let replicas = routes.replicas.iter().filter(move |_| self == Self::Replica);
        replicas.chain(routes.primary().filter(|_| self != Self::Replica || routes.settings.proxy.fallback_to_primary))
    }

    /// Whether sessions may stay on this member. Lag and tags only steer new connections.
    pub fn keeps(self, routes: &Routes, member: &str) -> bool {
        let (proxy, leads) = (&routes.settings.proxy, routes.leader_name() == Some(member));
        let fits = match self {
            Self::Primary | Self::Session => leads,
            Self::Replica if leads => proxy.fallback_to_primary,
            Self::Replica if routes.stale.iter().any(|name| name == member) => false,
            Self::Replica => routes.members.iter().any(|known| known.name == member),
        };
        fits && self.listen(proxy).is_some()
    }
}

/// What this proxy has seen of a server.
#[derive(Clone, Copy, Default)]
pub struct Usage {
    pub connections: usize,
    pub chosen_at: Mono,
    pub failed_at: Option<Mono>,
    /// According to its agent.
    pub refuses_logins: bool,
}

/// The server for a new connection.
pub fn choose<'a>(
    port: Port,
    routes: &'a Routes,
    usage: &HashMap<String, Usage>,
    client: IpAddr,
    now: Mono,
) -> Option<&'a Server> {
    port.servers(routes).min_by_key(|server| {
        let usage = usage.get(&server.name).copied().unwrap_or_default();
        let failed = usage.failed_at.filter(|at| now.since(*at) < AVOID);
        let leads = routes.leader_name() == Some(&server.name);
        // Rendezvous hashing: a replica that leaves moves only its own clients, and all members agree.
        let rank = (routes.settings.proxy.balance == Balance::Source).then(|| {
            let hasher = BuildHasherDefault::<DefaultHasher>::default();
            match client.to_canonical() {
                // The clients of different hosts would otherwise all choose the same replica.
                client if client.is_loopback() => hasher.hash_one((&routes.settings.name, &server.name)),
                client => hasher.hash_one((client, &server.name)),
            }
        });
        let is_far = routes.settings.proxy.prefer_own_site && server.site != routes.settings.site;
        (failed, leads, usage.refuses_logins, is_far, rank, usage.connections, usage.chosen_at)
    })
}
