//! This host's address and ports.

use super::args::HostArguments;
use super::default_server::{POSTGRES_PORT, debian_ports};
use super::say;
use crate::cluster::membership::Ports;
use crate::setup::system::resolve;
use crate::types::address::join;
use anyhow::{Context as _, Error, Result, anyhow, bail};
use std::io::{ErrorKind, IsTerminal as _};
use std::net::{IpAddr, SocketAddr, TcpListener, UdpSocket};

/// Bridges of container engines and hypervisors, which other hosts cannot reach.
const VIRTUAL: [&str; 6] = ["docker", "br-", "virbr", "cni", "podman", "lxcbr"];

/// The addresses that another host may be able to reach. IPv6 counts only without IPv4.
fn candidates(interfaces: &[(String, IpAddr)]) -> Vec<IpAddr> {
    let is_routable = |address: &IpAddr| match address {
        IpAddr::V4(v4) => !v4.is_loopback() && !v4.is_link_local(),
        IpAddr::V6(v6) => !v6.is_loopback() && !v6.is_unicast_link_local(),
    };
    let real = interfaces.iter().filter(|(name, _)| !VIRTUAL.iter().any(|prefix| name.starts_with(prefix)));
    let all: Vec<IpAddr> = real.map(|(_, address)| *address).filter(is_routable).collect();
    let has_v4 = all.iter().any(IpAddr::is_ipv4);
    all.into_iter().filter(|address| address.is_ipv4() == has_v4).collect()
}

/// The address of the first member.
pub fn own_address() -> Result<String> {
    let all = candidates(&crate::sys::interfaces().map_err(|error| anyhow!("{error:#}; give an --address"))?);
    let list = all.iter().map(IpAddr::to_string).collect::<Vec<_>>().join(", ");
    match all.as_slice() {
        [] => Err(anyhow!("this host has no network address; for a trial, use --address 127.0.0.2")),
        [only] => Ok(only.to_string()),
        _ if std::io::stdin().is_terminal() => {
            say(format!("This host has the addresses {list}. Which one do members and clients connect to?"));
            let response = std::io::stdin().lines().next().and_then(Result::ok).unwrap_or_default();
            let chosen = response.trim().parse().ok().filter(|address| all.contains(address));
            chosen.map(|address: IpAddr| address.to_string()).context(format!("expected one of {list}"))
        }
        _ => Err(anyhow!("this host has the addresses {list}; choose one with --address")),
    }
}

/// The address from which this host reaches a peer. Connecting a UDP socket sends nothing.
pub fn address_towards(host: &str, port: u16) -> Result<String> {
    let source = |peer: &SocketAddr| {
        let socket = UdpSocket::bind(if peer.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" }).ok()?;
        socket.connect(peer).and_then(|()| socket.local_addr()).ok().map(|own| own.ip().to_string())
    };
    resolve(host, port)
        .map_err(Error::msg)?
        .iter()
        .find_map(source)
        .context(format!("there is no route to {host}; give an --address"))
}

/// The ports of a member. The listeners hold them until they are dropped.
pub struct Reserved {
    pub ports: Ports,
    listeners: Vec<TcpListener>,
    address: String,
}

impl Reserved {
    /// Checks that the address belongs to this host, and reserves the store's port.
    pub fn new(args: &HostArguments, address: &str, is_embedded: bool) -> Result<Self> {
        let is_everywhere = address.parse::<IpAddr>().is_ok_and(|address| address.is_unspecified());
        if is_everywhere || TcpListener::bind((address, 0)).is_err() {
            bail!("{address} is not an address of this host; give one with --address");
        }
        let mut reserved = Self { ports: Ports::default(), listeners: Vec::new(), address: address.to_owned() };
        if is_embedded {
            reserved.ports.raft = Some(reserved.take(args.raft_port, "--raft-port")?);
        }
        Ok(reserved)
    }

    /// Adds the ports of a server. `running` is the port of an adopted one.
    pub fn with_server(mut self, args: &HostArguments, running: Option<u16>) -> Result<Self> {
        self.ports.api = Some(self.take(args.api_port, "--api-port")?);
        self.ports.proxy_primary = Some(self.take(args.proxy_port, "--proxy-port")?);
        self.ports.proxy_replica = Some(self.take(args.proxy_port + 1, "--proxy-port")?);
        let port = match (running, args.port) {
            (Some(port), _) => port,
            (None, Some(port)) if has_socket(port) => return Err(in_use(port, "--port")),
            (None, Some(port)) => self.take(port, "--port")?,
            (None, None) => {
                let configured = debian_ports();
                let mut unused =
                    (POSTGRES_PORT..POSTGRES_PORT + 100).filter(|p| !configured.contains(p) && !has_socket(*p));
                unused
                    .find_map(|port| self.take(port, "--port").ok())
                    .with_context(|| in_use(POSTGRES_PORT, "--port"))?
            }
        };
        if running.or(args.port).is_none() && port != POSTGRES_PORT {
            say(format!("Port {POSTGRES_PORT} belongs to another server, which is left alone. This one uses {port}."));
        }
        self.ports.postgres = Some(port);
        Ok(self)
    }

    pub fn with_session_port(mut self, port: Option<u16>) -> Result<Self> {
        self.ports.proxy_session = port.map(|port| self.take(port, "--session-port")).transpose()?;
        Ok(self)
    }

    fn take(&mut self, port: u16, option: &str) -> Result<u16> {
        match TcpListener::bind((self.address.as_str(), port)) {
            Ok(listener) => self.listeners.push(listener),
            Err(error) if error.kind() == ErrorKind::AddrInUse => return Err(in_use(port, option)),
            Err(error) => bail!("cannot listen on {}: {error:#}", join(&self.address, port)),
        }
        Ok(port)
    }

    /// Frees the ports for the agent.
    pub fn release(self) -> Ports {
        self.ports
    }
}

fn in_use(port: u16, option: &str) -> Error {
    anyhow!("port {port} is in use; stop the program that listens there, or choose another with {option}")
}

/// A server on another address still has the Unix socket of its port.
fn has_socket(port: u16) -> bool {
    let listens = |dir: &&str| std::os::unix::net::UnixStream::connect(format!("{dir}/.s.PGSQL.{port}")).is_ok();
    crate::postgres::connection::SOCKET_DIRS.iter().any(listens)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_addresses_that_other_hosts_can_reach_are_candidates() {
        let of = |text: &str| {
            let all = text.split(' ').filter_map(|pair| pair.split_once('='));
            let all: Vec<_> = all.map(|(name, address)| (name.to_owned(), address.parse().unwrap())).collect();
            candidates(&all).iter().map(IpAddr::to_string).collect::<Vec<_>>().join(" ")
        };
        let local = "lo=127.0.0.1 lo=::1 eth0=fe80::1 eth1=169.254.0.1 docker0=172.17.0.1";
        assert_eq!(of(local), "");
        assert_eq!(of(&format!("{local} eth0=fd00::1")), "fd00::1");
        assert_eq!(of(&format!("{local} eth0=fd00::1 eth0=10.0.0.1 br0=10.1.0.1")), "10.0.0.1 10.1.0.1");
    }
}
