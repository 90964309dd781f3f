//! Allocates free ports.

use std::net::TcpListener;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixListener};

/// Free ports on 127.0.0.1. Each stays reserved while this value lives, even before a process listens on it: an
/// abstract Unix socket named after the port marks it for other demos.
#[derive(Debug, Default)]
pub struct Ports {
    claims: Vec<UnixListener>,
}

impl Ports {
    /// The next free port at or above `first`; `None` if there is none.
    pub fn next(&mut self, first: u16) -> Option<u16> {
        (first..=u16::MAX).find(|port| {
            let claim = SocketAddr::from_abstract_name(format!("patroni-demo-port-{port}"))
                .and_then(|address| UnixListener::bind_addr(&address));
            let Ok(claim) = claim else { return false };
            let idle = TcpListener::bind(("127.0.0.1", *port)).is_ok();
            if idle {
                self.claims.push(claim);
            }
            idle
        })
    }

    /// The first of two consecutive free ports.
    pub fn next_pair(&mut self, first: u16) -> Option<u16> {
        let mut lower = self.next(first)?;
        loop {
            let upper = self.next(lower)?;
            if upper - lower == 1 {
                return Some(lower);
            }
            lower = upper;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_is_given_once_and_never_when_in_use() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let used = listener.local_addr().unwrap().port();
        let (mut one, mut other) = (Ports::default(), Ports::default());
        let first = one.next(used).unwrap();
        let second = other.next(used).unwrap();
        assert!(used < first && first < second, "{used} {first} {second}");
    }
}
