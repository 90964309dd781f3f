//! The leader's state: for how long it has held the lock in vain, and the consent of failsafe mode.

use crate::reports::FailsafeCall;
use crate::types::{Lsn, Mono};
use indexmap::IndexMap;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// For how long this member has held the leader lock without serving clients.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct LockMemory {
    /// The sum of its waits before `waiting_since`. A job does not reset it, because it may fail again and again.
    pub waited: Duration,
    pub waiting_since: Option<Mono>,
    /// The furthest replay position.
    pub replayed: Option<Lsn>,
    /// Since when the rules have neither renewed nor released the lock.
    pub unattended_since: Option<Mono>,
}

impl LockMemory {
    #[must_use]
    pub fn waited_at(&self, now: Mono) -> Duration {
        self.waited.saturating_add(now.since(self.waiting_since.unwrap_or(now)))
    }
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct FailsafeMemory {
    /// All members that could take over: the `failsafe` key as last read, plus what this member may have written since.
    pub members: Option<IndexMap<String, String>>,
    /// Until when all of them have consented to this member staying primary.
    pub until: Option<Mono>,
    /// The WAL positions that they reported.
    pub positions: IndexMap<String, Lsn>,
    /// When any consent given by an earlier agent process of this member has certainly expired.
    pub promised_until: Option<Mono>,
    /// Members that are kept in the map although their keys have expired, and since when.
    #[serde(default, skip_serializing_if = "IndexMap::is_empty")]
    pub absent_since: IndexMap<String, Mono>,
    /// When the host names in the map were last looked up.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resolved_at: Option<Mono>,
}

/// A primary whose failsafe request this member has accepted.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct FailsafeCaller {
    pub call: FailsafeCall,
    /// When the consent expires.
    pub until: Mono,
}
