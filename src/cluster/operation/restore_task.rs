//! A member's local work in a restore. It runs in the background, beside the HA cycles, and can be repeated.

use super::restore::Restored;
use crate::cluster::Upstream;
use crate::cluster::backup::{Plan, Target, WalPoint};
use crate::types::{Lsn, Timeline};
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RestoreTask {
    /// Identifies the operation and the attempt.
    pub id: String,
    pub work: RestoreWork,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum RestoreWork {
    /// Restore a backup into the scratch directory, replay up to the target, and shut down.
    Recover {
        system_id: String,
        target: Target,
        timeline: Option<Timeline>,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        backup: Option<String>,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        repository: Option<String>,
        /// The cluster's timeline.
        current: Timeline,
        /// The archive must be complete up to here.
        reaches: Option<Lsn>,
    },
    /// Promote the scratch server to this timeline or a later one, give its roles the current passwords, and stop it.
    Prepare {
        plan: Plan,
        timeline: Timeline,
        is_rollback: bool,
        primary: Option<Box<Upstream>>,
        /// The WAL for a rollback has been read up to here.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        proven: Option<WalPoint>,
        /// The cluster's timeline, if it has left that of `proven`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        current: Option<Timeline>,
    },
    /// Check that the stopped primary has archived all commits, and read the WAL after `proven`.
    CheckArchive { proven: Option<WalPoint> },
    /// Check that the prepared data is still complete.
    CheckPrepared,
    /// Exchange the files of the stopped server for the recovered ones.
    Install,
    /// Remove the scratch directory.
    Discard,
    /// Also remove the files that were replaced.
    CleanUp,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct RestoreReport {
    pub plan: Option<Plan>,
    pub prepared: Option<Restored>,
    pub way_back: Option<WalPoint>,
    pub warnings: Vec<String>,
}
