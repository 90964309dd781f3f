//! The state of a major upgrade.

use crate::types::digest::{hex, sha256};
use crate::types::{Lsn, Wall};
use indexmap::IndexMap;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// How long a planned stop waits by default for a logical client that makes no progress, and would lose changes.
pub const LOGICAL_STALL_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Upgrade {
    /// The major versions.
    pub from: u32,
    pub to: u32,
    /// End after the checks.
    pub check_only: bool,
    pub step: UpgradeStep,
    pub direction: Direction,
    /// The member that runs `pg_upgrade`.
    pub leader: String,
    /// The standby that stays on the old version until the upgrade is finished.
    pub kept: Option<String>,
    pub old_system_id: String,
    /// Seconds that `pg_upgrade` took in the trial.
    pub estimate: Option<f64>,
    /// The expected size of the catalog archive.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parcel_estimate: Option<u64>,
    /// The shutdown checkpoint of the old primary.
    pub checkpoint: Option<Lsn>,
    pub new: Option<NewCluster>,
    /// When the old primary had stopped. A rollback loses all later commits.
    pub stopped_at: Option<Wall>,
    pub members: IndexMap<String, Participant>,
    /// How often a rollback has failed or was aborted. A restored DCS must not begin it again.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub failed_rollbacks: u32,
    /// The operator has aborted a rollback that has left the cluster without a leader.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub gives_up_rollback: bool,
}

pub(super) fn is_zero(count: &u32) -> bool {
    *count == 0
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum UpgradeStep {
    Check,
    Stop,
    PgUpgrade,
    Relink,
    /// The point of no return, unless the server provably never accepted a write.
    Start,
    Follow,
    Finalize,
    Wait,
    Finish,
    /// Returns to the old version before the point of no return. Also cleans up after the checks.
    Revert,
    /// Hands the leader lock to the kept standby.
    Rollback,
}

/// The version on which the cluster ends, and why.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Direction {
    Forward,
    /// The old one, after a failure or after the checks of `check_only`.
    Reverted,
    /// The old one, on request before the point of no return.
    Aborted,
    /// The old one, on request after the point of no return.
    RolledBack,
}

/// The result of `pg_upgrade`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct NewCluster {
    pub system_id: String,
    /// The new cluster's checkpoint before the first start.
    pub checkpoint: Lsn,
    /// Seconds that `pg_upgrade` took.
    pub seconds: f64,
    /// Size and SHA-256 of the catalog archive: the new catalog files and the link map for the standbys.
    pub parcel_size: u64,
    pub parcel_digest: String,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Participant {
    pub progress: MemberProgress,
    /// SHA-256 of the token with which this member fetches the catalog archive.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub token_digest: Option<String>,
    /// The bytes of the catalog archive that have arrived, if the transfer takes some time.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub received: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub has_checksums: Option<bool>,
    /// What its check, or its work after the upgrade, is doing.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub activity: String,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub obstacles: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MemberProgress {
    #[default]
    Pending,
    Checked,
    /// Stopped at the shutdown checkpoint, with its files moved aside.
    Parked,
    Upgraded,
    NeedsCopy,
    /// The old files are back in place.
    Restored,
    /// It leads or streams on the version on which the cluster ends.
    Serving,
    Finished,
}

impl MemberProgress {
    #[must_use]
    pub fn label(self) -> &'static str {
        match self {
            Self::Pending => "checking",
            Self::Checked => "checked",
            Self::Parked => "stopped at the shutdown checkpoint",
            Self::Upgraded => "upgraded",
            Self::NeedsCopy => "will be copied from the primary",
            Self::Restored => "old files are in place",
            Self::Serving => "running",
            Self::Finished => "finished",
        }
    }
}

impl UpgradeStep {
    /// Whether the primary is stopped, or about to be, in this step.
    #[must_use]
    pub fn has_no_primary(self) -> bool {
        matches!(self, Self::Stop | Self::PgUpgrade | Self::Relink | Self::Start | Self::Rollback)
    }

    /// Whether the old version can be restored without a loss.
    #[must_use]
    pub fn can_be_undone(self) -> bool {
        matches!(self, Self::Check | Self::Stop | Self::PgUpgrade | Self::Relink)
    }
}

impl Upgrade {
    /// The major version on which the cluster ends.
    #[must_use]
    pub fn target(&self) -> u32 {
        if self.direction == Direction::Forward { self.to } else { self.from }
    }

    /// The system identifier of that version.
    #[must_use]
    pub fn target_system_id(&self) -> Option<&str> {
        match self.direction {
            Direction::Forward => self.new.as_ref().map(|new| new.system_id.as_str()),
            _ => Some(&self.old_system_id),
        }
    }

    #[must_use]
    pub fn progress_of(&self, member: &str) -> Option<MemberProgress> {
        self.members.get(member).map(|participant| participant.progress)
    }

    /// Whether this member is stopped on the old version, and stays so until the record changes.
    #[must_use]
    pub fn keeps(&self, member: &str) -> bool {
        let is_parked =
            self.kept.as_deref() == Some(member) && self.progress_of(member) == Some(MemberProgress::Parked);
        is_parked && self.direction == Direction::Forward && self.step != UpgradeStep::Finish
    }

    /// The expected time for sending the catalog archive to one standby, at 1 Gbit/s.
    #[must_use]
    pub fn transfer_estimate(&self) -> Duration {
        Duration::from_secs(self.parcel_estimate.unwrap_or_default() / 125_000_000)
    }

    /// How much of the catalog archive the furthest standby has.
    #[must_use]
    pub fn received_percent(&self) -> Option<u64> {
        let received = self.members.values().filter_map(|member| member.received).max()?;
        received.saturating_mul(100).checked_div(self.new.as_ref()?.parcel_size)
    }

    /// Whether the upgrade is reverted, and the member that ran `pg_upgrade` cannot return to its old files.
    #[must_use]
    pub fn is_damaged(&self) -> bool {
        self.step == UpgradeStep::Revert && self.progress_of(&self.leader) == Some(MemberProgress::NeedsCopy)
    }

    /// The text, followed by the activity of the leader or else of any other member.
    fn with_activity(&self, text: &str) -> String {
        let active = self.members.iter().filter(|(_, member)| !member.activity.is_empty());
        match active.min_by_key(|(name, _)| **name != self.leader) {
            Some((name, member)) => format!("{text}: {name} is {}", member.activity),
            None => text.to_owned(),
        }
    }

    pub(super) fn title(&self) -> String {
        let what = if self.check_only { "check of an upgrade" } else { "upgrade" };
        format!("{what} from PostgreSQL {} to {}", self.from, self.to)
    }

    pub(super) fn progress(&self) -> String {
        let (leader, target) = (&self.leader, self.target());
        match self.step {
            _ if self.gives_up_rollback => {
                format!("returning to PostgreSQL {}, if a member still has its data", self.to)
            }
            UpgradeStep::Check => self.with_activity("checking all members"),
            UpgradeStep::Stop => format!("stopping the primary on {leader}"),
            UpgradeStep::PgUpgrade => format!("running pg_upgrade on {leader}"),
            UpgradeStep::Relink => match self.received_percent() {
                Some(percent) => format!("upgrading the standbys ({percent}% of the new catalog transferred)"),
                None => "upgrading the standbys".to_owned(),
            },
            UpgradeStep::Start => format!("starting PostgreSQL {target} on {leader}"),
            UpgradeStep::Follow => format!("waiting for the members to run PostgreSQL {target}"),
            UpgradeStep::Finalize if self.direction == Direction::RolledBack => "running post_upgrade".to_owned(),
            UpgradeStep::Finalize => self.with_activity("updating extensions and statistics"),
            UpgradeStep::Wait => "waiting for patronictl upgrade --finish".to_owned(),
            UpgradeStep::Finish => format!("bringing all members to PostgreSQL {target} and removing other files"),
            UpgradeStep::Revert if self.stopped_at.is_none() => "cleaning up".to_owned(),
            UpgradeStep::Revert => format!("returning to PostgreSQL {target}"),
            UpgradeStep::Rollback => format!("rolling back to {}", self.kept.as_deref().unwrap_or_default()),
        }
    }
}

/// The value of [`Participant::token_digest`].
#[must_use]
pub fn token_digest(token: &str) -> String {
    hex(&sha256(token.as_bytes()))
}
