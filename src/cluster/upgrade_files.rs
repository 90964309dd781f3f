//! What major upgrades have left in a data directory.

use crate::types::Wall;
use serde::{Deserialize, Serialize};

/// The points of an upgrade that cannot be undone, in their order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Milestone {
    /// The new version has run, and has changed the data files that it shares with the old one.
    Started,
    /// It is being finished or was rolled back, so the other version's files are removed.
    Decided,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct UpgradeFiles {
    /// The ID of the operation whose work directory exists.
    pub work: Option<String>,
    pub saved: Option<SavedUpgrade>,
}

/// A summary of the record that a member has saved at a milestone.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SavedUpgrade {
    pub id: String,
    pub started_at: Wall,
    pub milestone: Milestone,
    pub target_system_id: String,
}
