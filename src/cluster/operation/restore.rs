//! The state of a point-in-time restore.

use crate::cluster::backup::{Plan, Target, WalPoint};
use crate::types::{Lsn, Timeline};
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Restore {
    pub target: Target,
    /// The history on which the operator wants the target.
    pub timeline: Option<Timeline>,
    /// The backup that the operator wants: a label, or the name of a kept one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup: Option<String>,
    /// The repository that the operator wants.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub repository: Option<String>,
    /// The member that recovers, and then becomes the primary.
    pub member: String,
    pub step: RestoreStep,
    /// Incremented with each change of the step or the state, so that a restored DCS is recognized.
    pub serial: u32,
    /// Incremented when the recovery begins again.
    pub attempt: u32,
    pub is_confirmed: bool,
    /// The steps are repeated, with `way_back` as their target.
    pub is_rollback: bool,
    /// The restore fails unless a rollback is possible.
    pub needs_way_back: bool,
    /// A commit from the time of the request. `None`: no primary was running.
    pub marker: Option<WalPoint>,
    /// The end of the history that the restore discards.
    pub way_back: Option<WalPoint>,
    pub plan: Option<Plan>,
    /// The recovered data, until the cluster is committed to it.
    pub prepared: Option<Restored>,
    /// What the member is doing.
    pub activity: String,
    pub warnings: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RestoreStep {
    Recover,
    Confirm,
    Prepare,
    Stop,
    Handover,
    /// The point of no return.
    Install,
    Follow,
    Wait,
}

/// The generation of the data that a restore has begun. All later timelines descend from this one.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Restored {
    pub system_id: String,
    pub timeline: Timeline,
    pub checkpoint: Lsn,
    /// The last lines of its history file.
    pub history: Vec<(Timeline, Lsn)>,
}

impl Restored {
    /// Whether WAL that ends at this position of an earlier timeline is all part of the restored history.
    #[must_use]
    pub fn contains(&self, timeline: Timeline, lsn: Lsn) -> bool {
        self.history.iter().any(|(ancestor, end)| *ancestor == timeline && lsn <= *end)
    }
}

impl Restore {
    pub fn go_to(&mut self, step: RestoreStep) {
        (self.step, self.serial) = (step, self.serial.saturating_add(1));
        self.activity.clear();
    }

    pub fn recover_again(&mut self) {
        (self.attempt, self.prepared) = (self.attempt.saturating_add(1), None);
        self.go_to(RestoreStep::Recover);
    }

    #[must_use]
    pub fn can_be_undone(&self) -> bool {
        self.step < RestoreStep::Install
    }

    /// Whether the primary's last WAL must be in the archive before the cluster gives it up.
    #[must_use]
    pub fn needs_clean_stop(&self) -> bool {
        self.needs_way_back && !self.is_rollback && self.marker.is_some()
    }

    pub(super) fn title(&self) -> String {
        format!("{}restore to {}", if self.is_rollback { "rollback of the " } else { "" }, self.target)
    }

    pub(super) fn progress(&self) -> String {
        let member = &self.member;
        match self.step {
            RestoreStep::Recover => format!("recovering in a scratch directory on {member}"),
            RestoreStep::Confirm => "waiting for patronictl restore --confirm".to_owned(),
            RestoreStep::Prepare => format!("ending the recovery on {member}"),
            RestoreStep::Stop => "stopping the primary".to_owned(),
            RestoreStep::Handover => format!("passing the leader lock to {member}"),
            RestoreStep::Install => format!("putting the recovered data in place on {member}"),
            RestoreStep::Follow => "starting the primary and copying the standbys".to_owned(),
            RestoreStep::Wait => "waiting for patronictl restore --finish or --rollback".to_owned(),
        }
    }
}
