//! What major upgrades, restores and switches between clusters have left in a data directory.

use super::operation::{Milestone, Operation, Restored, Switch};
use crate::types::{Timeline, Wall};
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct UpgradeFiles {
    /// The ID of the operation whose work directory exists.
    pub work: Option<String>,
    pub saved: Option<SavedUpgrade>,
    /// The size of the catalog archive in the work directory, which grows during its transfer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parcel_size: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub switch: Option<SavedSwitch>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restore: Option<SavedRestore>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restore_directory: Option<RestoreDirectory>,
}

/// A summary of the record that a member has saved at a milestone.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SavedUpgrade {
    pub id: String,
    pub started_at: Wall,
    pub milestone: Milestone,
    #[serde(default)]
    pub failed_rollbacks: u32,
    /// Empty before `pg_upgrade` has ended.
    pub target_system_id: String,
}

/// The record of the last switch that has stopped a primary.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SavedSwitch {
    pub id: String,
    pub requested_by: String,
    pub started_at: Wall,
    pub switch: Switch,
}

/// What the work directory of a restore contains.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RestoreDirectory {
    Scratch,
    /// The exchange of the files has begun and not ended.
    Exchange,
    /// At most the files that were replaced.
    Replaced,
}

/// A summary of the last record of a restore that a member has seen.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SavedRestore {
    pub id: String,
    pub started_at: Wall,
    /// How many restores the cluster has begun.
    pub number: u32,
    pub serial: u32,
    pub restored: Option<Restored>,
}

impl SavedRestore {
    /// The order of the records of one restore. A new generation outranks a cancellation that did not know of it.
    #[must_use]
    pub fn rank(&self) -> (Option<Timeline>, u32) {
        (self.restored.as_ref().map(|restored| restored.timeline), self.serial)
    }
}

impl Operation {
    /// What the rules need of the copy in a data directory.
    #[must_use]
    pub fn as_saved_upgrade(&self) -> Option<SavedUpgrade> {
        let upgrade = self.upgrade()?;
        Some(SavedUpgrade {
            id: self.id.clone(),
            started_at: self.started_at,
            milestone: upgrade.milestone()?,
            failed_rollbacks: upgrade.failed_rollbacks,
            target_system_id: upgrade.target_system_id().unwrap_or_default().to_owned(),
        })
    }

    #[must_use]
    pub fn as_saved_switch(&self) -> Option<SavedSwitch> {
        let (id, requested_by) = (self.id.clone(), self.requested_by.clone());
        Some(SavedSwitch { id, requested_by, started_at: self.started_at, switch: self.switch()?.clone() })
    }

    #[must_use]
    pub fn as_saved_restore(&self) -> Option<SavedRestore> {
        let (serial, id, restored) = (self.restore()?.serial, self.id.clone(), self.restored.clone());
        Some(SavedRestore { id, started_at: self.started_at, number: self.restores, serial, restored })
    }
}
