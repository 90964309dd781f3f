//! The state of a stored operation on this member.

use crate::types::{Lsn, Mono, UnchangedLsn};
use serde::{Deserialize, Serialize};

/// This member's view of the operation that is under way.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct OperationMemory {
    /// The current step, and when this member first saw it. Deadlines need no synchronized clocks.
    pub step: Option<(String, Mono)>,
    /// Since when no member has held the leader lock.
    pub unlocked_since: Option<Mono>,
    /// Since when the member whose step it is has had no key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub absent_since: Option<Mono>,
    /// The replay position of a standby that is about to stop.
    pub replay: Option<UnchangedLsn>,
    /// The bytes of the catalog archive that all standbys have reported, and when this member saw that sum change.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub transfer: Option<(u64, Mono)>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replay_trial: Option<ReplayTrial>,
    /// What the second member of a restore has last reported, and when the member that waits for it first saw that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub second: Option<(String, Mono)>,
    /// What the operation does with the local server.
    pub claim: Option<ServerClaim>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ServerClaim {
    /// It restarts the server as soon as that is no longer a synchronous standby.
    Restart,
    /// No other rule and no request may start or stop the server.
    Exclusive,
    /// Like `Exclusive`, but for a long time, so the leader must not retain WAL for this member.
    Parked,
}

/// Before an upgrade: a position of the primary that the standbys must reach in time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplayTrial {
    pub target: Lsn,
    /// The bytes that they had to replay when the trial began.
    pub backlog: u64,
    pub since: Mono,
}

impl OperationMemory {
    /// Whether only the operation may start or stop the server.
    #[must_use]
    pub fn owns_server(&self) -> bool {
        matches!(self.claim, Some(ServerClaim::Exclusive | ServerClaim::Parked))
    }
}
