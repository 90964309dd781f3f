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
    /// The plan is that of this attempt.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_resolved: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub second: Option<Second>,
    /// The WAL of the prepared timeline, for the second member.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parcel: Option<Parcel>,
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

/// The member that recovers the same data at the same time, and is the first standby of the restored primary.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Second {
    pub member: String,
    pub progress: SecondProgress,
    pub activity: String,
    /// SHA-256 of the token with which it fetches the parcel.
    pub token_digest: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SecondProgress {
    Unpacking,
    Replaying,
    /// Its scratch directory is at the target.
    Recovered,
    /// It has also replayed the prepared timeline.
    Ready,
    Installed,
    /// It is copied like the other members.
    Failed,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Parcel {
    pub size: u64,
    /// SHA-256.
    pub digest: String,
}

impl Second {
    #[must_use]
    pub fn new(member: String) -> Self {
        Self { member, progress: SecondProgress::Unpacking, activity: String::new(), token_digest: None }
    }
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
        (self.is_resolved, self.parcel) = (false, None);
        self.second = self.second.take().map(|second| Second::new(second.member));
        self.go_to(RestoreStep::Recover);
    }

    /// The second member, unless it has failed or the restore no longer waits for it.
    #[must_use]
    pub fn active_second(&self) -> Option<&Second> {
        self.second.as_ref().filter(|second| second.progress != SecondProgress::Failed && self.step < RestoreStep::Wait)
    }

    /// Whether this member is the second one and still needs its scratch directory, so that it must not be copied.
    #[must_use]
    pub fn has_work_for_second(&self, member: &str) -> bool {
        self.active_second().is_some_and(|it| it.member == member && it.progress < SecondProgress::Installed)
    }

    /// The member that needs no copy, as far as that is known yet.
    #[must_use]
    pub fn recovered_standby(&self) -> Option<&str> {
        let second = self.active_second()?;
        (second.progress >= SecondProgress::Recovered).then_some(&second.member)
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
        match self.active_second().filter(|second| !second.activity.is_empty()) {
            Some(second) => format!("{}; {} is {}", self.step_text(), second.member, second.activity),
            None => self.step_text(),
        }
    }

    fn step_text(&self) -> String {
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
