//! Exchanges frames with the other hosts in a subnet.

use super::frames::{self, Mac};
use rustix::net::{AddressFamily, SocketFlags, SocketType};
use std::io;
use std::net::IpAddr;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::time::Duration;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

const PROBES: usize = 3;
const PROBE_TIMEOUT: Duration = Duration::from_millis(100);

#[expect(unsafe_code)]
fn open(interface: u32, address: IpAddr) -> io::Result<OwnedFd> {
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let socket = rustix::net::socket_with(AddressFamily::PACKET, SocketType::RAW, flags, None)?;
    let place = libc::sockaddr_ll {
        sll_family: AddressFamily::PACKET.as_raw(),
        sll_protocol: frames::ether_type(address).to_be(),
        sll_ifindex: interface.cast_signed(),
        sll_hatype: 0,
        sll_pkttype: 0,
        sll_halen: 0,
        sll_addr: [0; 8],
    };
    // SAFETY: the pointer and the length describe `place`, which outlives the call.
    match unsafe { libc::bind(socket.as_raw_fd(), (&raw const place).cast(), size_of_val(&place) as libc::socklen_t) } {
        0 => Ok(socket),
        _ => Err(io::Error::last_os_error()),
    }
}

pub fn announce(interface: u32, mac: Mac, address: IpAddr) -> io::Result<()> {
    rustix::io::write(open(interface, address)?, &frames::announcement(mac, address))?;
    Ok(())
}

/// Another host that has the address.
pub async fn probe(interface: u32, mac: Mac, address: IpAddr) -> io::Result<Option<Mac>> {
    let socket = crate::sys::readable(open(interface, address)?)?;
    for _ in 0..PROBES {
        rustix::io::write(&socket, &frames::probe(mac, address))?;
        if let Ok(found) = tokio::time::timeout(PROBE_TIMEOUT, response(&socket, mac, address)).await {
            return found.map(Some);
        }
    }
    Ok(None)
}

async fn response(socket: &AsyncFd<OwnedFd>, own: Mac, address: IpAddr) -> io::Result<Mac> {
    let mut frame = [0; 128];
    loop {
        let length = socket.async_io(Interest::READABLE, |fd| Ok(rustix::io::read(fd, &mut frame)?)).await?;
        if let Some(mac) = frames::user(&frame[..length], address).filter(|mac| *mac != own) {
            return Ok(mac);
        }
    }
}
