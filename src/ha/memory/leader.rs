//! The state of a member that holds the leader lock, or competes for it.

use crate::reports::FailsafeCall;
use crate::types::{Lsn, Mono, Timeline, UnchangedLsn};
use indexmap::IndexMap;
use serde::{Deserialize, Serialize};
use std::time::Duration;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct RaceMemory {
    /// The time of the first election since the leader was lost.
    pub since: Option<Mono>,
    /// After a failed attempt, this member does not take the lock in order to catch up until this time.
    pub no_catch_up_until: Option<Mono>,
    /// The newest timeline that any member reported in the last election.
    pub newest_seen: Option<Timeline>,
    /// A read of the DCS has failed since the last one that showed a leader.
    #[serde(default)]
    pub has_missed_reads: bool,
    /// The cluster has been paused since this member last saw a leader outside maintenance mode.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_seen_pause: bool,
}

/// What keeps this member out of the leader race.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct CandidacyMemory {
    /// When `primary_race_backoff` started to delay the leader race.
    pub backing_off_since: Option<Mono>,
    /// Until when the leader race waits for other members to reappear in the DCS. Set once, at this process's first
    /// successful read.
    pub members_awaited: Option<Mono>,
    /// After a failed `pre_promote` script or failed promotions, this member skips the leader race until this time.
    pub no_race_until: Option<Mono>,
    /// The former leader, if its agent was down and its server accepted writes during the last leader race.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unfenced_primary: Option<String>,
}

/// Attempts to promote the server.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct PromotionMemory {
    /// Promotions that were started under the current lock and have not led to a running primary.
    #[serde(rename = "promotion_attempts", default)]
    pub attempts: u32,
    /// The server or the agent has been down since this member last won an election, began a promotion or ran as a
    /// primary.
    #[serde(default)]
    pub was_down: bool,
    /// The `pre_promote` script failed, so the lock must be released.
    pub pre_promote_failed: bool,
    /// Since when the DCS refuses the reservation of a timeline.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reserving_since: Option<Mono>,
    /// The replay position during a promotion.
    #[serde(rename = "promotion_replay", default, skip_serializing_if = "Option::is_none")]
    pub replay: Option<UnchangedLsn>,
}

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

/// Signs that the local primary cannot serve clients.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct HealthMemory {
    /// When the local primary last responded to the status query or to a probe.
    #[serde(default)]
    pub last_sign: Option<Mono>,
    /// Since when the disk of the local primary has been full.
    #[serde(default)]
    pub disk_full_since: Option<Mono>,
    /// The primary has WAL that is not flushed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wal_stall: Option<WalStall>,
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
