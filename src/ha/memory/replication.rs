//! The state of replication on the local server.

use crate::cluster::{ReplicationFault, SlotCopies, SlotState};
use crate::types::{Lsn, Mono, Timeline};
use indexmap::IndexMap;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A standby that cannot follow the leader, and what was done about it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct RepairMemory {
    /// Why the local standby cannot follow the leader.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replication_fault: Option<ReplicationFault>,
    /// Why it is not copied for missing WAL, as last logged.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copy_obstacle: Option<crate::cluster::CopyObstacle>,
    /// The local standby is not streaming although its upstream is ahead.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stall: Option<Stall>,
    /// When replay was last seen waiting for `recovery_min_apply_delay`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub awaited_delay_at: Option<Mono>,
    /// The local timeline and the cluster's, if a delayed standby needs no further redirection between them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub redirected: Option<(Timeline, Timeline)>,
    /// The log has said that a repair waits for a paused replay.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_told_of_pause: bool,
    /// When a repair has brought a delayed standby to the present, until its delay has passed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub delay_ended_at: Option<Mono>,
    /// The cluster's timeline for which the standby was restarted to leave an abandoned one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restarted_for: Option<Timeline>,
    /// The timeline on which the local server last ran as a primary.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub primary_timeline: Option<Timeline>,
    /// The data that the `timeline` key records as promoted by hand has been replaced.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_replaced: bool,
    /// The server has been started since pg_rewind last failed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_started_unrewound: bool,
    /// A rewind failed, and a setting requires removing the data directory.
    pub remove_data: bool,
    /// When the data directory was last reinitialized because of missing WAL.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copied_for_wal_at: Option<Mono>,
    /// When a copy last found no room beside the old data.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lacked_room_at: Option<Mono>,
    /// The restored timeline for which this agent has begun to replace the data directory.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copied_for: Option<Timeline>,
}

/// A standby that makes no progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stall {
    /// The end of its WAL.
    pub position: Lsn,
    /// When to check next whether the upstream still has the following WAL.
    pub probe_at: Mono,
}

/// Replication slots.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct SlotMemory {
    /// The managed slots last seen on the local server (name, position, active).
    #[serde(rename = "slots")]
    pub local: Vec<(String, Option<Lsn>, bool)>,
    /// Member slots, and when each member was last present. Used by the leader only.
    #[serde(rename = "retain_slots")]
    pub retained: IndexMap<String, Mono>,
    /// Local logical slots that may be unsafe to use after a promotion.
    #[serde(rename = "unproven_slots")]
    pub unproven: Vec<String>,
    /// `hot_standby_feedback` is enforced.
    pub feedback: bool,
    #[serde(rename = "logical_slots", default, skip_serializing_if = "LogicalMemory::is_empty")]
    pub logical: LogicalMemory,
}

/// For `keep_logical_slots`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct LogicalMemory {
    /// This standby's copies.
    pub copies: SlotCopies,
    /// The slots for which this standby last restarted, and when.
    pub last_copy: Option<(Vec<String>, Mono)>,
    /// The last `SetSlotSafety`.
    pub safety: BTreeMap<String, bool>,
    /// On the leader, as are all below: since when each slot has its state.
    pub since: BTreeMap<String, (SlotState, Mono)>,
    /// Since when each member lacks a copy.
    pub lacking: BTreeMap<String, Mono>,
    /// When the standby that may restart got its turn.
    pub turn_since: Option<Mono>,
    pub handover: Option<Handover>,
    /// The last slots of first table synchronizations, and when they appeared.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub table_syncs: Option<(String, Mono)>,
    /// The slots that were last chosen for `synchronized_standby_slots`.
    pub awaited: Vec<String>,
    /// A position that enough standbys had flushed, and when.
    pub reached: Option<(Lsn, Mono)>,
}

impl LogicalMemory {
    fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// A switchover that waits for copies of logical slots.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Handover {
    pub candidate: String,
    pub since: Mono,
    pub was_synchronous: bool,
}
