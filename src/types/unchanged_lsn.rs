//! For how long a WAL position has not moved.

use super::{Lsn, Mono};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// A position, and since when it is unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "(Lsn, Mono)", into = "(Lsn, Mono)")]
pub struct UnchangedLsn {
    pub lsn: Lsn,
    pub since: Mono,
}

impl UnchangedLsn {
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

impl From<(Lsn, Mono)> for UnchangedLsn {
    fn from((lsn, since): (Lsn, Mono)) -> Self {
        Self { lsn, since }
    }
}

impl From<UnchangedLsn> for (Lsn, Mono) {
    fn from(standstill: UnchangedLsn) -> Self {
        (standstill.lsn, standstill.since)
    }
}
