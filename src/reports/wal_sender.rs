//! The WAL senders of the local server, as a stop observes them.

use crate::cluster::WAL_PAGE;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SenderProcess {
    pub pid: i32,
    /// The process start time in clock ticks since boot.
    pub start_ticks: u64,
}

/// The size of a keepalive message, with room for TLS or GSSAPI.
const KEEPALIVE: u64 = 128;

/// A WAL sender and its client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WalSender {
    pub process: SenderProcess,
    pub application_name: String,
    /// Empty if it uses none.
    pub slot: String,
    /// For logical replication, the bytes of WAL that it has not decoded yet.
    pub logical_backlog: Option<u64>,
    /// The bytes of WAL that its slot retains.
    pub retained: u64,
    /// The server's `wal_sender_timeout`, unless it is 0.
    pub timeout: Option<std::time::Duration>,
}

/// What changes while a WAL sender makes progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SenderProgress {
    pub process: SenderProcess,
    /// The pages that it has read.
    pub pages: u64,
    /// The bytes in its TCP socket that the other host has not acknowledged.
    pub unsent: u64,
    /// It waits for room in its socket.
    pub is_blocked: bool,
}

impl SenderProgress {
    /// Reduces the progress of a logical sender to what changes while it decodes WAL or its client takes data, but not
    /// with keepalives. At the end of WAL a sender rereads the last page in a loop, so no more I/O counts than decoding
    /// the `retained` bytes can need, with spill files and catalogs.
    #[must_use]
    pub fn decoded_since(self, first: Self, retained: u64) -> Self {
        let needed = retained.saturating_mul(4).saturating_add(64 << 20) / WAL_PAGE;
        Self { pages: self.pages.saturating_sub(first.pages).min(needed), unsent: self.unsent / WAL_PAGE, ..self }
    }

    /// Whether the client's host has received all that the sender has read, apart from a keepalive.
    #[must_use]
    pub fn is_drained(self) -> bool {
        !self.is_blocked && self.unsent <= KEEPALIVE
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rereading_the_last_page_and_keepalives_are_no_progress() {
        let process = SenderProcess { pid: 1, start_ticks: 0 };
        let at = |pages, unsent| SenderProgress { process, pages, unsent, is_blocked: false };
        let progress = |pages, unsent| at(pages, unsent).decoded_since(at(1_000_000, 0), 1 << 30);
        assert_ne!(progress(1_100_000, 0), progress(1_100_001, 0));
        assert_ne!(progress(2_000_000, 90_000), progress(2_000_000, 50_000));
        assert_eq!(progress(2_000_000, 0), progress(3_000_000, 23));
    }
}
