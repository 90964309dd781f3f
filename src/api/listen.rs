//! Opens the sockets for `restapi.listen`.

use super::ApiError;
use crate::types::address::{bare, split_port};
use rustix::net::{AddressFamily, SocketFlags, SocketType, sockopt};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, ToSocketAddrs};

/// Minimum listen backlog. When the backlog is full, a client waits a second or more for the kernel's retry. The kernel
/// caps the value at `net.core.somaxconn`.
const MIN_BACKLOG: u32 = 1024;

/// Host (without brackets) and port of `host:port`, `*:port`, `:port`, `[::1]:port` or `::1:port`.
///
/// # Errors
/// [`ApiError::Listen`] if the port is missing or invalid.
pub fn split(listen: &str) -> Result<(String, u16), ApiError> {
    let wrong = || {
        ApiError::Listen(format!(
            r#"Invalid "restapi" config: expected <HOST>:<PORT> for "listen", but got "{listen}""#
        ))
    };
    let (host, port) = split_port(listen);
    let port = port.and_then(|port| port.trim().parse().ok()).ok_or_else(wrong)?;
    Ok((bare(host).to_owned(), port))
}

/// Whether listeners on the two addresses may conflict.
#[must_use]
pub fn same_port(one: &str, other: &str) -> bool {
    match (split(one), split(other)) {
        (Ok((_, one)), Ok((_, other))) => one == other,
        _ => false,
    }
}

/// Opens a listening socket for each address of `listen`, for both IPv4 and IPv6 if it names no host. `queue_size` is
/// `restapi.request_queue_size`, which can only increase the backlog.
///
/// # Errors
/// [`ApiError::Listen`] if `listen` cannot be parsed or resolved, or an address cannot be bound.
pub fn open(listen: &str, queue_size: u32) -> Result<Vec<TcpListener>, ApiError> {
    let backlog = queue_size.max(MIN_BACKLOG);
    let (host, port) = split(listen)?;
    let failed = |error: std::io::Error| {
        tracing::error!(
            "Couldn't start a service on '{host}:{port}', please check your `restapi.listen` configuration"
        );
        ApiError::Listen(format!("restapi.listen '{listen}': {error}"))
    };
    bind_all(&host, port, backlog).map_err(failed)
}

/// Opens a listening socket for each address of a host.
///
/// # Errors
/// The host cannot be resolved, or an address cannot be bound.
pub fn bind_all(host: &str, port: u16, backlog: u32) -> std::io::Result<Vec<TcpListener>> {
    if host.is_empty() || host == "*" {
        let both = bind(SocketAddr::new(IpAddr::V6(Ipv6Addr::UNSPECIFIED), port), backlog);
        // Fallback for a machine without IPv6.
        let listener = both.or_else(|_| bind(SocketAddr::new(IpAddr::V4(Ipv4Addr::UNSPECIFIED), port), backlog))?;
        return Ok(vec![listener]);
    }
    let mut addresses: Vec<SocketAddr> = Vec::new();
    for address in (host, port).to_socket_addrs()? {
        if !addresses.contains(&address) {
            addresses.push(address);
        }
    }
    let mut listeners = Vec::new();
    let mut missing = None;
    for address in addresses {
        match bind(address, backlog) {
            Ok(listener) => listeners.push(listener),
            // A name may resolve to an address family that this machine lacks.
            Err(e)
                if e.kind() == std::io::ErrorKind::AddrNotAvailable || e.raw_os_error() == Some(libc::EAFNOSUPPORT) =>
            {
                missing = Some(e);
            }
            Err(e) => return Err(e),
        }
    }
    match (listeners.is_empty(), missing) {
        (false, _) => Ok(listeners),
        (true, Some(e)) => Err(e),
        (true, None) => Err(std::io::Error::other("the host has no address")),
    }
}

fn bind(address: SocketAddr, backlog: u32) -> std::io::Result<TcpListener> {
    let family = if address.is_ipv6() { AddressFamily::INET6 } else { AddressFamily::INET };
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let socket = rustix::net::socket_with(family, SocketType::STREAM, flags, None)?;
    sockopt::set_socket_reuseaddr(&socket, true)?;
    // Connections inherit the option from the listener.
    sockopt::set_tcp_nodelay(&socket, true)?;
    if let SocketAddr::V6(v6) = address {
        // The wildcard address also accepts IPv4.
        sockopt::set_ipv6_v6only(&socket, !v6.ip().is_unspecified())?;
    }
    rustix::net::bind(&socket, &address)?;
    rustix::net::listen(&socket, i32::try_from(backlog).unwrap_or(i32::MAX))?;
    Ok(TcpListener::from(socket))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn listen_texts_are_split() {
        for (text, host, port) in [
            ("127.0.0.1:8008", "127.0.0.1", 8008),
            ("*:8008", "*", 8008),
            (":8008", "", 8008),
            ("[::1]:80", "::1", 80),
            ("::1:80", "::1", 80),
            ("host.example:1", "host.example", 1),
        ] {
            assert_eq!(split(text).unwrap(), (host.to_owned(), port), "{text}");
        }
        for bad in ["", "host", "host:", "host:x", "host:70000"] {
            let error = split(bad).unwrap_err().to_string();
            assert!(error.contains("expected <HOST>:<PORT>") && error.contains(bad), "{error}");
        }
    }

    #[test]
    fn addresses_with_the_same_port_may_conflict() {
        assert!(same_port("127.0.0.1:8008", "*:8008") && same_port("[::1]:1", ":1"));
        assert!(!same_port("127.0.0.1:8008", "127.0.0.1:8009") && !same_port("127.0.0.1:8008", "nonsense"));
    }

    #[test]
    fn the_wildcard_listens_on_both_families() {
        let listeners = open("*:0", 5).unwrap();
        let port = listeners.first().unwrap().local_addr().unwrap().port();
        assert!(std::net::TcpStream::connect(("127.0.0.1", port)).is_ok());
        let (taken, _) = loop {
            // The listener is non-blocking.
            if let Ok(taken) = listeners.first().unwrap().accept() {
                break taken;
            }
        };
        assert!(taken.nodelay().unwrap(), "responses are sent immediately");
    }

    #[test]
    fn many_connections_may_wait_whatever_is_configured() {
        let listeners = open("127.0.0.1:0", 5).unwrap();
        let address = listeners.first().unwrap().local_addr().unwrap();
        // Nothing accepts the connections. With a full backlog, a client would wait at least a second.
        let time_limit = std::time::Duration::from_millis(900);
        let waiting: Vec<_> = (0..300).map(|_| std::net::TcpStream::connect_timeout(&address, time_limit)).collect();
        assert!(waiting.iter().all(Result::is_ok));
    }

    #[test]
    fn a_taken_port_is_an_error() {
        let listeners = open("127.0.0.1:0", 5).unwrap();
        let port = listeners.first().unwrap().local_addr().unwrap().port();
        let error = open(&format!("127.0.0.1:{port}"), 5).unwrap_err().to_string();
        assert!(error.contains("restapi.listen"), "{error}");
    }
}
