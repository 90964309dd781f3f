//! The logical slots of a cluster with `keep_logical_slots`: what the primary has, what the leader publishes about them,
//! and what a standby reports about its copies.

use super::slot_kind::SlotKind;
use crate::types::Lsn;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::ops::Not;

/// A logical slot of the local server that can outlast its session.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogicalSlot {
    pub name: String,
    pub definition: SlotDefinition,
    /// `confirmed_flush_lsn`.
    pub confirmed: Lsn,
    pub is_active: bool,
    pub is_invalidated: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlotDefinition {
    pub database: String,
    /// It changes if the database is dropped and created again.
    pub database_oid: u32,
    pub plugin: String,
    #[serde(default, skip_serializing_if = "Not::not")]
    pub failover: bool,
    #[serde(default, skip_serializing_if = "Not::not")]
    pub two_phase: bool,
}

impl SlotDefinition {
    #[must_use]
    pub fn kind(&self) -> SlotKind {
        SlotKind::Logical { database: self.database.clone(), plugin: self.plugin.clone() }
    }
}

/// `logical` in the `status` key. It is absent while it has no slots.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlotRecord {
    /// The primary that wrote it.
    pub leader: String,
    pub slots: BTreeMap<String, SlotEntry>,
    /// The one standby that may restart to copy slots.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copier: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlotEntry {
    #[serde(flatten)]
    pub definition: SlotDefinition,
    pub state: SlotState,
    /// `slots` declares it with this database and plugin, or did so until it was to be dropped.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub declared: bool,
    /// It is a failover slot, but the copy that the new primary has is not one yet.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub lacks_failover: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SlotState {
    /// It may be the slot of a short job, so only a switchover restarts a standby for it.
    New,
    Kept,
    /// It is invalidated, or it is declared and missing.
    Lost,
    /// The copies must be dropped.
    Dropped,
}

impl SlotEntry {
    /// Whether a consumer can read it, so that the standbys need copies.
    #[must_use]
    pub fn is_usable(&self) -> bool {
        matches!(self.state, SlotState::New | SlotState::Kept)
    }
}

impl SlotRecord {
    pub fn usable(&self) -> impl Iterator<Item = (&String, &SlotEntry)> {
        self.slots.iter().filter(|(_, entry)| entry.is_usable())
    }
}

/// A standby's copy of a slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CopyState {
    /// A restart can copy it.
    Missing,
    /// It cannot be used yet, and a restart would not change that.
    Pending,
    Ready,
}

/// `logical_slots` in a member key, by the name of the slot.
pub type SlotCopies = BTreeMap<String, CopyState>;

/// What the rules want of the local logical slots.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct LogicalPlan {
    /// The declared slots that a primary creates if they are missing, each unless its database still has this OID.
    pub create: BTreeMap<String, (SlotKind, Option<u32>)>,
    /// The slots to drop whatever the server's role.
    pub drop: Vec<String>,
    /// The server streams while another member is the primary, so its slots are copies and may be dropped.
    pub has_copies: bool,
    /// The primary's usable slots.
    pub originals: BTreeMap<String, SlotDefinition>,
    /// The slots that a primary must turn into failover slots.
    pub enable_failover: Vec<String>,
    /// A standby is creating a slot, for which it needs a list of the primary's running transactions.
    pub log_snapshot: bool,
    /// `synchronized_standby_slots`.
    pub awaited: Vec<String>,
}
