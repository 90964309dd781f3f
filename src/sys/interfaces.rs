//! The addresses of this host's network interfaces.

use std::ffi::CStr;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// The interfaces that are up, each with one of its addresses.
///
/// # Errors
/// `getifaddrs` failed.
#[allow(unsafe_code)]
pub fn interfaces() -> io::Result<Vec<(String, IpAddr)>> {
    let mut list: *mut libc::ifaddrs = std::ptr::null_mut();
    let mut found = Vec::new();
    // SAFETY: on success `list` is a linked list that stays valid until it is freed. Each entry has a name, and an
    // address that is null or has the type that its family says.
    unsafe {
        if libc::getifaddrs(&raw mut list) != 0 {
            return Err(io::Error::last_os_error());
        }
        for entry in std::iter::successors(list.as_ref(), |entry| entry.ifa_next.as_ref()) {
            let address = match entry.ifa_addr.as_ref().map(|address| i32::from(address.sa_family)) {
                Some(libc::AF_INET) => {
                    let address = entry.ifa_addr.cast::<libc::sockaddr_in>().read_unaligned().sin_addr.s_addr;
                    IpAddr::V4(Ipv4Addr::from(address.to_ne_bytes()))
                }
                Some(libc::AF_INET6) => {
                    let address = entry.ifa_addr.cast::<libc::sockaddr_in6>().read_unaligned().sin6_addr.s6_addr;
                    IpAddr::V6(Ipv6Addr::from(address))
                }
                _ => continue,
            };
            if entry.ifa_flags & libc::IFF_UP.unsigned_abs() != 0 {
                found.push((CStr::from_ptr(entry.ifa_name).to_string_lossy().into_owned(), address));
            }
        }
        libc::freeifaddrs(list);
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    #[test]
    fn loopback_is_found() {
        assert!(super::interfaces().unwrap().contains(&("lo".to_owned(), [127, 0, 0, 1].into())));
    }
}
