//! A member's local work in a restore. It runs in the background, beside the HA cycles, and can be repeated.

use super::restore::{Parcel, Restored};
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
    /// Find the backup and the point for the target, and restore that backup into the scratch directory.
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
    /// Restore the newest backup into the scratch directory, because the plan will probably need it.
    Unpack { backup: Option<String>, repository: Option<String>, timeline: Timeline },
    /// Restore the backup of the plan unless that is done, replay up to its point, and shut down.
    Replay { plan: Plan, is_second: bool },
    /// Fetch the WAL of the prepared timeline from the first member's REST API, and replay it in the scratch directory.
    CatchUp { plan: Plan, prepared: Restored, api_url: String, parcel: Parcel },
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
        /// Write the parcel for a second member.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        has_second: bool,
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
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parcel: Option<Parcel>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token_digest: Option<String>,
}
