//! For how long a WAL position has not moved.

use super::{Lsn, Mono};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// A position, and since when it is unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "(Lsn, Mono)", into = "(Lsn, Mono)")]
pub struct Standstill {
    pub lsn: Lsn,
    pub since: Mono,
}

impl Standstill {
    /// Continues `before` if the position is the same, and otherwise begins now.
    #[must_use]
    pub fn observe(before: Option<Self>, lsn: Lsn, now: Mono) -> Self {
        before.filter(|before| before.lsn == lsn).unwrap_or(Self { lsn, since: now })
    }

    #[must_use]
    pub fn duration(self, now: Mono) -> Duration {
        now.since(self.since)
    }
}

impl From<(Lsn, Mono)> for Standstill {
    fn from((lsn, since): (Lsn, Mono)) -> Self {
        Self { lsn, since }
    }
}

impl From<Standstill> for (Lsn, Mono) {
    fn from(standstill: Standstill) -> Self {
        (standstill.lsn, standstill.since)
    }
}
