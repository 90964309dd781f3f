//! Progress of long-running operations on a server.

use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Work {
    /// pg_basebackup copies another member.
    #[serde(rename = "base backup")]
    BaseBackup,
    /// pg_rewind copies what differs from the leader.
    Rewind,
    /// A starting server replays WAL.
    Recovery,
}

impl Work {
    /// The display name.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::BaseBackup => "base backup",
            Self::Rewind => "rewind",
            Self::Recovery => "recovery",
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    pub work: Work,
    /// Bytes done.
    pub bytes: u64,
    /// `None` if the total is unknown.
    pub total_bytes: Option<u64>,
}

impl Progress {
    /// Percent done, at most 100; `None` without a total.
    #[must_use]
    pub fn percent(&self) -> Option<u64> {
        let total = u128::from(self.total_bytes.filter(|total| *total > 0)?);
        u64::try_from((u128::from(self.bytes) * 100 / total).min(100)).ok()
    }
}
