//! Connects to a host with several addresses, and reports the most informative error.

use std::io;
use tokio::net::{TcpStream, ToSocketAddrs, lookup_host};

/// How far an attempt to connect has got.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reach {
    /// This machine cannot use the address at all, as with IPv6 in many containers, or the name has no address.
    Unusable,
    Unanswered,
    /// The host has no server on that port or socket.
    NoServer,
    Server,
}

/// The error of an attempt to connect.
pub trait Attempted {
    fn reach(&self) -> Reach;
}

impl Attempted for io::Error {
    fn reach(&self) -> Reach {
        match self.raw_os_error() {
            _ if self.kind() == io::ErrorKind::TimedOut => Reach::Unanswered,
            // The errors of a name lookup have no number.
            None | Some(libc::EADDRNOTAVAIL | libc::EAFNOSUPPORT | libc::ENETUNREACH) => Reach::Unusable,
            Some(libc::EHOSTUNREACH) => Reach::Unanswered,
            Some(libc::ECONNREFUSED | libc::ENOENT) => Reach::NoServer,
            Some(_) => Reach::Server,
        }
    }
}

/// The most informative error of the addresses tried so far.
pub struct Failures<E>(Option<E>);

impl<E> Default for Failures<E> {
    fn default() -> Self {
        Self(None)
    }
}

impl<E: Attempted> Failures<E> {
    /// Keeps the error if it is at least as informative as the earlier ones.
    pub fn add(&mut self, error: E) {
        self.0 = self.0.take().into_iter().chain([error]).max_by_key(E::reach);
    }

    /// The error to report, or `none` if no address was tried.
    pub fn or(self, none: E) -> E {
        self.0.unwrap_or(none)
    }
}

/// Connects to the first address that accepts. The caller sets the deadline.
///
/// # Errors
/// The most informative error of all addresses.
pub async fn connect(host: impl ToSocketAddrs) -> io::Result<TcpStream> {
    let mut failures = Failures::default();
    for address in lookup_host(host).await? {
        match TcpStream::connect(address).await {
            Ok(stream) => return Ok(stream),
            Err(error) => failures.add(error),
        }
    }
    Err(failures.or(io::Error::new(io::ErrorKind::NotFound, "the host has no address")))
}

/// Formats an error with its causes.
pub fn full_text(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        text.push_str(": ");
        text.push_str(&error.to_string());
        cause = error.source();
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_attempt_that_got_furthest_is_reported() {
        let ranked = [libc::EADDRNOTAVAIL, libc::ETIMEDOUT, libc::ECONNREFUSED, libc::ECONNRESET];
        for [less, more] in ranked.array_windows().copied() {
            for order in [[less, more], [more, less]] {
                let mut failures = Failures::default();
                order.into_iter().for_each(|code| failures.add(io::Error::from_raw_os_error(code)));
                assert_eq!(failures.or(io::Error::other("none")).raw_os_error(), Some(more));
            }
        }
    }
}
