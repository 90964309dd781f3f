//! The addresses of this host's network interfaces.

use nix::ifaddrs::getifaddrs;
use nix::net::if_::InterfaceFlags;
use nix::sys::socket::SockaddrStorage;
use std::io;
use std::net::IpAddr;

/// The interfaces that are up, each with one of its addresses.
///
/// # Errors
/// `getifaddrs` failed.
pub fn interfaces() -> io::Result<Vec<(String, IpAddr)>> {
    let up = getifaddrs()?.filter(|entry| entry.flags.contains(InterfaceFlags::IFF_UP));
    Ok(up.filter_map(|entry| Some((entry.interface_name, ip(&entry.address?)?))).collect())
}

fn ip(address: &SockaddrStorage) -> Option<IpAddr> {
    match address.as_sockaddr_in() {
        Some(v4) => Some(v4.ip().into()),
        None => Some(address.as_sockaddr_in6()?.ip().into()),
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn loopback_is_found() {
        assert!(super::interfaces().unwrap().contains(&("lo".to_owned(), [127, 0, 0, 1].into())));
    }
}
