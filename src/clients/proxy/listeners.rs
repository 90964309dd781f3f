//! The listening sockets of a port.

use super::balance::Port;
use crate::clients::routes::Routes;
use crate::types::address::join;
use rustix::net::sockopt;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;
use std::{fmt, io};
use tokio::net::{TcpListener, TcpSocket};
use tokio::time::timeout;

/// All clients come back at once after a failover. The kernel caps this at `net.core.somaxconn`.
pub const BACKLOG: u32 = 4096;
/// Between two attempts to open a port, and the time for one.
pub const BIND_RETRY: Duration = Duration::from_secs(5);

/// Where a port listens.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Endpoint {
    host: String,
    port: u16,
    vip: Option<IpAddr>,
}

impl Endpoint {
    pub fn new((host, port): (String, u16)) -> Self {
        Self { host, port, vip: None }
    }

    pub fn of(port: Port, routes: &Routes) -> Option<Self> {
        let (host, port) = port.listen(&routes.settings.proxy)?.clone();
        Some(Self { host, port, vip: routes.settings.vip.address })
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&join(&self.host, self.port))?;
        self.vip.map_or(Ok(()), |vip| write!(f, " and {}", SocketAddr::new(vip, self.port)))
    }
}

#[derive(Default)]
pub struct Listeners {
    pub address: Option<Endpoint>,
    pub sockets: Vec<TcpListener>,
}

impl Listeners {
    async fn open(address: Option<Endpoint>) -> io::Result<Self> {
        let Some(Endpoint { host, port, vip }) = address.clone() else { return Ok(Self::default()) };
        let mut sockets = Vec::new();
        if vip.is_none() || host.parse().ok() != vip {
            // The host may be a name.
            let bound = tokio::task::spawn_blocking(move || crate::api::bind_all(&host, port, BACKLOG));
            for socket in timeout(BIND_RETRY, bound).await??? {
                sockets.push(TcpListener::from_std(socket)?);
            }
        }
        if let Some(vip) = vip.filter(|vip| !sockets.iter().any(|socket| covers(socket, *vip))) {
            sockets.push(bind_absent(SocketAddr::new(vip, port))?);
        }
        Ok(Self { address, sockets })
    }

    /// Moves to another address, or stays at the present one if that fails.
    pub async fn move_to(&mut self, wanted: Option<Endpoint>) -> io::Result<()> {
        let same_port = self.address.as_ref().zip(wanted.as_ref()).is_some_and(|(old, new)| old.port == new.port);
        match Self::open(wanted.clone()).await {
            Err(error) if same_port && error.kind() == io::ErrorKind::AddrInUse => {}
            other => return other.map(|opened| *self = opened),
        }
        // The current sockets may conflict with the new address.
        let former = std::mem::take(self).address;
        let moved = Self::open(wanted).await.map(|opened| *self = opened);
        if moved.is_err() {
            *self = Self::open(former).await?;
        }
        moved
    }
}

/// Whether the socket receives connections to this address. The IPv6 wildcard also accepts IPv4.
fn covers(socket: &TcpListener, address: IpAddr) -> bool {
    let Ok(own) = socket.local_addr().map(|own| own.ip()) else { return false };
    own == address || own.is_unspecified() && (own.is_ipv6() || address.is_ipv4())
}

/// Listens on an address that this host need not have yet.
fn bind_absent(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    if address.is_ipv4() {
        sockopt::set_ip_freebind(&socket, true)
    } else {
        sockopt::set_ipv6_freebind(&socket, true)
    }?;
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_virtual_address_is_bound_while_it_is_absent() {
        for (host, expected) in
            [("127.0.0.1", "127.0.0.1 192.0.2.1"), ("192.0.2.1", "192.0.2.1"), ("0.0.0.0", "0.0.0.0")]
        {
            let endpoint = Endpoint { host: host.to_owned(), port: 0, vip: "192.0.2.1".parse().ok() };
            let sockets = Listeners::open(Some(endpoint)).await.unwrap().sockets;
            let bound: Vec<_> = sockets.iter().map(|socket| socket.local_addr().unwrap().ip().to_string()).collect();
            assert_eq!(bound.join(" "), expected);
        }
    }
}
