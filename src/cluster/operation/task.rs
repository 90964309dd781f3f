//! A member's local work in an upgrade. It runs in the background, beside the HA cycles, and can be repeated.

use super::NewCluster;
use crate::types::Lsn;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct UpgradeTask {
    /// The ID of the operation.
    pub id: String,
    pub from: u32,
    pub to: u32,
    pub work: UpgradeWork,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum UpgradeWork {
    /// Look for obstacles. The leader also upgrades a copy of the schema.
    Check {
        is_leader: bool,
        /// An upgrade follows, so initialize the new cluster and run a checkpoint.
        prepares: bool,
    },
    /// Test again, just before the stop, whether the consumers of logical slots confirm new WAL.
    TestSlots,
    /// Run `pg_upgrade` on the stopped primary, write the catalog archive, and put the new files in place.
    PgUpgrade,
    /// Move the files of the stopped standby aside. Fails afterwards if it is not at this checkpoint.
    Park { checkpoint: Lsn },
    /// Fetch the catalog archive from the leader's REST API, link the old data files, and put the new files in place.
    Relink { api_url: String, new: NewCluster },
    /// Put the old files of a standby back in place, without their replication slots.
    Unpark,
    /// `Unpark`, then `CleanUp`.
    Revert,
    /// Run `post_upgrade` and, unless this follows a rollback, update extensions, statistics and indexes.
    Finalize { is_rollback: bool },
    /// Remove the files that are not in place.
    CleanUp,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum TaskState<R = TaskReport> {
    Running,
    Done(Box<R>),
    Failed(String),
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct TaskReport {
    /// Each with its remedy.
    pub obstacles: Vec<String>,
    pub warnings: Vec<String>,
    pub token_digest: Option<String>,
    /// Seconds that `pg_upgrade` took in the trial.
    pub estimate: Option<f64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parcel_estimate: Option<u64>,
    pub new: Option<NewCluster>,
    /// Whether the member's data files have checksums.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub has_checksums: Option<bool>,
    /// The new version has written to the data files, so the old files were not put back.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_damaged: bool,
}
