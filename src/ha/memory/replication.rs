//! The state of replication on the local server.

use crate::cluster::ReplicationFault;
use crate::types::{Lsn, Mono, Timeline};
use indexmap::IndexMap;
use serde::{Deserialize, Serialize};

/// A standby that cannot follow the leader, and what was done about it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct RepairMemory {
    /// Why the local standby cannot follow the leader.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replication_fault: Option<ReplicationFault>,
    /// The local standby is not streaming although its upstream is ahead.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stall: Option<Stall>,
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
}
