//! Replication slots: the desired state, and the result of a reconciliation pass.

use super::{LogicalPlan, LogicalSlot, SlotCopies, SlotKind, Upstream};
use crate::types::Lsn;
use serde::{Deserialize, Serialize};

/// A slot that must exist.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WantedSlot {
    pub name: String,
    pub kind: SlotKind,
    /// The position to advance an inactive slot to. `None` if it is unknown or the slot's consumer advances it.
    pub lsn: Option<Lsn>,
    /// Whether the slot is expected to be in use on this node. `None` if that is unknown (its member is absent).
    pub expected_active: Option<bool>,
}

/// The slots that the rules want.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct SlotPlan {
    /// Slots that must exist.
    pub slots: Vec<WantedSlot>,
    /// Drop other inactive slots, and those that lost their WAL. Never set in maintenance mode.
    pub drop_unknown: bool,
    /// Drop unused physical slots that hold back `xmin`. Set only when the cluster is known to have a leader.
    pub drop_xmin: bool,
    /// A primary creates missing logical slots; a standby copies and advances them.
    pub primary: bool,
    /// The server streams while another member is the primary, and the cluster is not paused.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub follows_primary: bool,
    /// The local replay position. A standby does not advance logical slots past it.
    pub replay: Option<Lsn>,
    /// `ignore_slots` matchers.
    pub ignore: Vec<serde_json::Value>,
    /// Where a standby verifies its logical slots.
    pub proof: Option<SlotProof>,
    /// Present with `keep_logical_slots`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kept: Option<Box<LogicalPlan>>,
    /// The primary makes the commits of its subscriptions wait for the synchronous standbys.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub durable_subscriptions: bool,
}

/// Where a standby checks whether its logical slots are safe to use.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SlotProof {
    pub leader: Box<Upstream>,
    /// The physical slot on the leader that carries this standby's feedback.
    pub slot: Option<String>,
}

/// The result of a reconciliation pass.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct SlotReport {
    /// The wanted slots that exist: name, position (`restart_lsn`, or `confirmed_flush_lsn` if logical), active.
    pub slots: Vec<(String, Option<Lsn>, bool)>,
    /// Logical slots that must be copied from the primary.
    pub copy: Vec<String>,
    /// Logical slots that may be unsafe to use after a promotion.
    pub unproven: Vec<String>,
    /// With `keep_logical_slots`, a standby's copies of the wanted logical slots.
    #[serde(default, skip_serializing_if = "SlotCopies::is_empty")]
    pub copies: SlotCopies,
    /// With `keep_logical_slots`, a primary's logical slots if the pass may have changed them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub changed: Option<Vec<LogicalSlot>>,
}

/// A logical slot as stored on the primary.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SlotCopy {
    pub name: String,
    /// The content of the slot's state file.
    pub state: Vec<u8>,
    /// The files that its decoding needs: the path below `pg_logical`, and the content.
    pub files: Vec<(String, Vec<u8>)>,
}

impl WantedSlot {
    /// A physical slot that may or may not be in use.
    #[must_use]
    pub fn physical(name: &str, lsn: Option<Lsn>) -> Self {
        Self { name: name.to_owned(), kind: SlotKind::Physical, lsn, expected_active: None }
    }

    #[must_use]
    pub fn is_logical(&self) -> bool {
        self.kind != SlotKind::Physical
    }
}

impl SlotPlan {
    #[must_use]
    pub fn wanted(&self, name: &str) -> Option<&WantedSlot> {
        self.slots.iter().find(|slot| slot.name == name)
    }

    pub fn logical(&self) -> impl Iterator<Item = &WantedSlot> {
        self.slots.iter().filter(|slot| slot.is_logical())
    }
}
