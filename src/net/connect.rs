//! Connects to a host with several addresses, and reports the most informative error.

use std::fmt::Display;
use std::io;
use tokio::net::{TcpStream, ToSocketAddrs, lookup_host};

/// This machine cannot use the address at all, as with IPv6 in many containers.
const UNUSABLE: [i32; 3] = [libc::EADDRNOTAVAIL, libc::EAFNOSUPPORT, libc::ENETUNREACH];
const UNANSWERED: [i32; 3] = [libc::ECONNREFUSED, libc::EHOSTUNREACH, libc::ETIMEDOUT];

/// Picks the error of the attempt that got further, or the later one in a tie.
fn more_telling<E: Display>(earlier: E, later: E) -> E {
    if progress(&earlier) > progress(&later) { earlier } else { later }
}

/// Matches on the message, because drivers wrap the OS error in their own types but keep its text.
fn progress(error: &impl Display) -> u8 {
    let text = error.to_string();
    let has = |code: &i32| {
        let system = io::Error::from_raw_os_error(*code).to_string();
        text.contains(system.split(" (os error").next().unwrap_or(&system))
    };
    if UNUSABLE.iter().any(has) || text.contains("failed to lookup address") {
        0
    } else if UNANSWERED.iter().any(has) || text.contains("timed out") || text.contains("timeout expired") {
        1
    } else {
        2
    }
}

/// The most informative error of the addresses tried so far.
pub struct Failures<E>(Option<E>);

impl<E> Default for Failures<E> {
    fn default() -> Self {
        Self(None)
    }
}

impl<E: Display> Failures<E> {
    /// Keeps the error if it is at least as informative as the earlier ones.
    pub fn add(&mut self, error: E) {
        self.0 = self.0.take().into_iter().chain([error]).reduce(more_telling);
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
pub(crate) fn full_text(error: &dyn std::error::Error) -> String {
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
        let system = |code| format!("error connecting to server: {}", io::Error::from_raw_os_error(code));
        let ranked = [system(libc::EADDRNOTAVAIL), system(libc::ECONNREFUSED), "wrong password".to_owned()];
        for (less, more) in [(0, 1), (0, 2), (1, 2)].map(|(less, more)| (&ranked[less], &ranked[more])) {
            assert_eq!((more_telling(less, more), more_telling(more, less)), (more, more));
        }
    }
}
