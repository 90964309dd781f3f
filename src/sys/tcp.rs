//! The state of a TCP connection.

use std::io;
use std::os::fd::RawFd;
use std::time::Duration;

/// This many retransmissions or window probes must have been left unanswered.
const ATTEMPTS: u8 = 3;

/// For how long the peer's host has acknowledged nothing, although it was sent something repeatedly. It is zero for a
/// peer that merely does not read, because its host still responds to the window probes.
///
/// # Errors
/// The descriptor is not a TCP socket.
#[expect(unsafe_code)]
pub fn unacknowledged_for(socket: RawFd) -> io::Result<Duration> {
    // SAFETY: `tcp_info` consists of integers.
    let mut info: libc::tcp_info = unsafe { std::mem::zeroed() };
    let mut length = libc::socklen_t::try_from(size_of_val(&info)).map_err(io::Error::other)?;
    // SAFETY: the kernel writes at most `length` bytes to `info`, and checks the descriptor.
    let result =
        unsafe { libc::getsockopt(socket, libc::IPPROTO_TCP, libc::TCP_INFO, (&raw mut info).cast(), &raw mut length) };
    if result != 0 {
        return Err(io::Error::last_os_error());
    }
    let is_repeating = info.tcpi_retransmits.max(info.tcpi_probes) >= ATTEMPTS;
    Ok(Duration::from_millis(if is_repeating { info.tcpi_last_ack_recv.into() } else { 0 }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write;
    use std::net::{TcpListener, TcpStream};
    use std::os::fd::AsRawFd;

    #[test]
    fn a_peer_that_does_not_read_still_acknowledges() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut stream = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let _peer = listener.accept().unwrap();
        // The window probes begin after 0.2 s, and their interval doubles.
        stream.set_write_timeout(Some(Duration::from_secs(2))).unwrap();
        while stream.write_all(&[0; 4096]).is_ok() {}
        assert_eq!(unacknowledged_for(stream.as_raw_fd()).unwrap(), Duration::ZERO);
        assert!(unacknowledged_for(tempfile::tempfile().unwrap().as_raw_fd()).is_err());
    }
}
