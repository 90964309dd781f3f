//! Signs that the local primary cannot serve clients.
//!
//! A failover costs more than a short stall, so no single observation causes one. Each fault has a clock that starts
//! with its first sign, and its own sign of health resets it: a response, free space, or a flush position that has
//! moved. A server that is only slow therefore reaches no deadline.

use crate::types::{Lsn, Mono, UnchangedLsn};
use serde::{Deserialize, Serialize};

#[cfg_attr(test, macro_rules_attribute::apply(open_to_tests))]
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct HealthMemory {
    /// When the local primary last responded to the status query or to a probe.
    #[serde(default)]
    last_sign: Option<Mono>,
    /// Since when the disk of the local primary has been full.
    #[serde(default)]
    disk_full_since: Option<Mono>,
    /// The primary has WAL that is not flushed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    wal_stall: Option<WalStall>,
}

impl HealthMemory {
    /// Once in each cycle, with the time of the server's last response, if there is a new one.
    pub fn observe_response(&mut self, at: Option<Mono>, now: Mono) {
        self.last_sign = self.last_sign.max(at).or(Some(now));
    }

    /// Returns since when the disk has been full.
    pub fn observe_full_disk(&mut self, now: Mono) -> Mono {
        *self.disk_full_since.get_or_insert(now)
    }

    pub fn forget_full_disk(&mut self) {
        self.disk_full_since = None;
    }

    /// Continues the stall at this flush position, or begins one. [`Self::keep_stall`] stores it again.
    pub fn take_stall(&mut self, flush: UnchangedLsn) -> WalStall {
        let first = WalStall { flush, waiting_since: None, forced: false, is_overdue: false, successor_since: None };
        self.wal_stall.take().unwrap_or(first)
    }

    pub fn keep_stall(&mut self, stall: WalStall) {
        self.wal_stall = Some(stall);
    }

    /// Ends the stall unless it still holds for its flush position.
    pub fn end_stall_unless(&mut self, holds: impl FnOnce(Lsn) -> bool) {
        self.wal_stall.take_if(|stall| !holds(stall.flush.lsn));
    }

    #[must_use]
    pub fn last_sign(&self) -> Option<Mono> {
        self.last_sign
    }

    #[must_use]
    pub fn is_stall_overdue(&self) -> bool {
        self.wal_stall.as_ref().is_some_and(|stall| stall.is_overdue)
    }
}

/// A flush position of the primary with unflushed WAL behind it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct WalStall {
    #[serde(flatten, with = "FlushKeys")]
    pub flush: UnchangedLsn,
    /// Since when every status has shown a process that waits for WAL I/O.
    pub waiting_since: Option<Mono>,
    /// A commit was written to force a flush.
    pub forced: bool,
    /// The timeout has passed.
    pub is_overdue: bool,
    /// Since when every check has found a successor whose disk works.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub successor_since: Option<Mono>,
}

/// The keys of [`WalStall::flush`] in the journal.
#[derive(Serialize, Deserialize)]
#[serde(remote = "UnchangedLsn")]
struct FlushKeys {
    lsn: Lsn,
    since: Mono,
}
