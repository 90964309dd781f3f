//! The `operation` key: work that spans several members, such as a rolling restart. There is at most one, and it is
//! changed by compare-and-swap only. The last one stays in the key until the next one begins. Patroni ignores the key.

mod generation;
mod members;
mod restart;
mod restore;
mod restore_task;
mod switch;
mod task;
mod upgrade;

pub use generation::{EarlierUpgrade, Milestone};
pub use members::{Assignment, Removal, RemovalStep, Rotate};
pub use restart::{RollingRestart, Turn};
pub use restore::{Parcel, Restore, RestoreStep, Restored, Second, SecondProgress};
pub use restore_task::{RestoreReport, RestoreTask, RestoreWork};
pub use switch::{OtherCluster, RemoteServer, Side, StopPoint, Switch, SwitchStep};
pub use task::{TaskReport, TaskState, UpgradeTask, UpgradeWork};
pub use upgrade::{
    Direction, LOGICAL_STALL_TIMEOUT, MemberProgress, NewCluster, Participant, Upgrade, UpgradeStep, token_digest,
};

use super::Revision;
use crate::types::Wall;
use serde::{Deserialize, Serialize};

/// The kinds that this agent can take part in.
pub const OPERATION_KINDS: [&str; 7] = ["restart", "upgrade", "rotate", "remove", "set", "switch", "restore"];

/// For a restore or a rollback in strict mode that leaves the new primary without a standby.
pub const WAITS_FOR_COPY: &str = "No standby is ready for the new primary, so commits will wait until one is copied, which \
    can take hours. `patronictl operation --commit-alone` lets it commit alone until then; the loss of its host loses \
    those commits.";

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Operation {
    /// Version of the key; `None` if it does not exist.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revision: Option<Revision>,
    pub id: String,
    pub requested_by: String,
    pub started_at: Wall,
    pub state: OperationState,
    /// Why it has failed, or why a step has.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// Passed on from record to record, for members that were away.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub earlier_upgrades: Vec<EarlierUpgrade>,
    /// Passed on from record to record: how many restores have begun, and the last generation that one has produced.
    #[serde(default, skip_serializing_if = "upgrade::is_zero")]
    pub restores: u32,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restored: Option<Restored>,
    /// The operator accepts commits without a standby once a restore or a rollback has replaced the data. It is passed on
    /// from record to record, until the primary clears it for the first standby.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub commit_alone: bool,
    #[serde(flatten)]
    pub kind: OperationKind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OperationState {
    Running,
    Done,
    Failed,
    Aborted,
}

/// The parameters and the progress of an operation.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum OperationKind {
    Restart(RollingRestart),
    Upgrade(Box<Upgrade>),
    Rotate(Rotate),
    Remove(Removal),
    Set(Assignment),
    Switch(Box<Switch>),
    Restore(Box<Restore>),
    /// Written by a newer agent. This one does not change it.
    #[serde(other)]
    Unknown,
}

impl Operation {
    /// Parses the key. An invalid value counts as a failed operation, so that the next one can replace it.
    #[must_use]
    pub fn parse(revision: Revision, value: &[u8]) -> Self {
        let of_newer_agent = || {
            let mut fields: serde_json::Map<String, serde_json::Value> = serde_json::from_slice(value).ok()?;
            fields.insert("kind".to_owned(), "unknown".into());
            serde_json::from_value(fields.into()).ok()
        };
        let invalid = || Self {
            revision: None,
            id: String::new(),
            requested_by: String::new(),
            started_at: Wall::UNIX_EPOCH,
            state: OperationState::Failed,
            error: Some("the operation key in the DCS is invalid".to_owned()),
            earlier_upgrades: Vec::new(),
            restores: 0,
            restored: None,
            commit_alone: false,
            kind: OperationKind::Unknown,
        };
        let parsed = serde_json::from_slice(value).ok().or_else(of_newer_agent).unwrap_or_else(invalid);
        Self { revision: Some(revision), ..parsed }
    }

    #[must_use]
    pub fn to_json(&self) -> String {
        serde_json::to_string(&Self { revision: None, ..self.clone() }).unwrap_or_default()
    }

    #[must_use]
    pub fn is_running(&self) -> bool {
        self.state == OperationState::Running
    }

    /// Whether this member has a part in it. One that was away when an upgrade ended still has to do its part.
    #[must_use]
    pub fn concerns(&self, member: &str) -> bool {
        let progress = self.upgrade().and_then(|upgrade| upgrade.progress_of(member));
        self.is_running() || progress.is_some_and(|progress| progress != MemberProgress::Finished)
    }

    /// The state of the upgrade, if this is one.
    #[must_use]
    pub fn upgrade(&self) -> Option<&Upgrade> {
        match &self.kind {
            OperationKind::Upgrade(upgrade) => Some(upgrade),
            _ => None,
        }
    }

    /// The state of the removal, if this is one.
    #[must_use]
    pub fn removal(&self) -> Option<&Removal> {
        match &self.kind {
            OperationKind::Remove(removal) => Some(removal),
            _ => None,
        }
    }

    /// The state of the switch between two clusters, if this is one.
    #[must_use]
    pub fn switch(&self) -> Option<&Switch> {
        match &self.kind {
            OperationKind::Switch(switch) => Some(switch),
            _ => None,
        }
    }

    /// The state of the restore, if this is one.
    #[must_use]
    pub fn restore(&self) -> Option<&Restore> {
        match &self.kind {
            OperationKind::Restore(restore) => Some(restore),
            _ => None,
        }
    }

    /// Whether `commit_alone` is in effect. Until the data is replaced, the former primary has its standbys.
    #[must_use]
    pub fn commits_alone(&self) -> bool {
        let is_replaced = match &self.kind {
            OperationKind::Restore(restore) => !restore.can_be_undone(),
            OperationKind::Upgrade(upgrade) => upgrade.direction == Direction::RolledBack,
            _ => true,
        };
        self.commit_alone && is_replaced
    }

    /// The record after a failure or, without an error, an abort. After a rollback, the restore waits as before.
    #[must_use]
    pub fn cancel_restore(&self, error: Option<String>) -> Self {
        let mut next = Self { error, commit_alone: false, ..self.clone() };
        let OperationKind::Restore(restore) = &mut next.kind else { return next };
        restore.prepared = None;
        if std::mem::take(&mut restore.is_rollback) {
            next.error = next.error.map(|error| format!("the rollback has failed: {error}"));
            restore.go_to(RestoreStep::Wait);
        } else {
            next.state = if next.error.is_some() { OperationState::Failed } else { OperationState::Aborted };
            restore.go_to(restore.step);
        }
        next
    }

    /// Whether nothing happens until the operator decides.
    #[must_use]
    pub fn awaits_operator(&self) -> bool {
        self.upgrade().is_some_and(|upgrade| upgrade.step == UpgradeStep::Wait)
            || self.restore().is_some_and(|restore| matches!(restore.step, RestoreStep::Confirm | RestoreStep::Wait))
    }

    /// The upgrades up to this operation that have stopped the primary, oldest first.
    pub fn upgrades(&self) -> impl Iterator<Item = EarlierUpgrade> {
        let own = self.upgrade().and_then(|upgrade| EarlierUpgrade::of(&self.id, upgrade));
        self.earlier_upgrades.iter().cloned().chain(own)
    }

    /// Whether the primary is stopped on purpose, so that clients should wait for it.
    #[must_use]
    pub fn holds_clients(&self) -> bool {
        let is_upgrading = self.upgrade().is_some_and(|upgrade| upgrade.step.has_no_primary());
        let is_switching = self.switch().is_some_and(Switch::holds_clients) && self.delay().is_none();
        let is_restoring = self.restore().is_some_and(|it| (RestoreStep::Stop..RestoreStep::Follow).contains(&it.step));
        self.is_running() && (is_upgrading || is_switching || is_restoring && self.delay().is_none())
    }

    /// The source of a switch looks for the next primary among these before its own configuration has changed.
    #[must_use]
    pub fn next_servers(&self) -> Option<Vec<RemoteServer>> {
        use SwitchStep::{Follow, Stop, Stopped};
        let stopping = self.switch().filter(|it| it.side == Side::Source && matches!(it.step, Stop | Stopped | Follow));
        stopping.map(|it| it.other.servers.clone())
    }

    /// Whether the primary is being replaced by one with an earlier state of the data.
    #[must_use]
    pub fn sets_data_back(&self) -> bool {
        let is_restoring = self.restore().is_some_and(|it| (RestoreStep::Stop..RestoreStep::Wait).contains(&it.step));
        is_restoring || self.upgrade().is_some_and(|it| it.step == UpgradeStep::Rollback)
    }

    /// What a switch or a restore is still waiting for after the timeout of its step, or an upgrade after damage.
    #[must_use]
    pub fn delay(&self) -> Option<&str> {
        let waits = self.switch().is_some_and(|it| matches!(it.step, SwitchStep::Stopped | SwitchStep::Promote));
        let waits =
            waits || self.restore().is_some_and(|it| matches!(it.step, RestoreStep::Install | RestoreStep::Follow));
        let waits = waits || self.upgrade().is_some_and(Upgrade::is_damaged);
        self.error.as_deref().filter(|_| waits && self.is_running())
    }

    /// Such as `rolling restart`.
    #[must_use]
    pub fn title(&self) -> String {
        match &self.kind {
            OperationKind::Restart(_) => "rolling restart".to_owned(),
            OperationKind::Upgrade(upgrade) => upgrade.title(),
            OperationKind::Rotate(rotate) => rotate.title().to_owned(),
            OperationKind::Remove(removal) => format!("removal of {}", removal.member),
            OperationKind::Set(assignment) => format!("change of {}", assignment.member),
            OperationKind::Switch(switch) => switch.title(),
            OperationKind::Restore(restore) => restore.title(),
            OperationKind::Unknown => "operation of an unknown kind".to_owned(),
        }
    }

    /// The current step, or the result.
    #[must_use]
    pub fn progress(&self) -> String {
        let ended = |word: &str| self.error.as_ref().map_or(word.to_owned(), |error| format!("{word}: {error}"));
        match (self.state, &self.kind) {
            (OperationState::Done, OperationKind::Upgrade(upgrade)) if upgrade.direction == Direction::RolledBack => {
                "rolled back".to_owned()
            }
            (OperationState::Done, _) => "done".to_owned(),
            (OperationState::Failed, _) => ended("failed"),
            (OperationState::Aborted, _) => ended("aborted"),
            (OperationState::Running, OperationKind::Restart(restart)) => restart.progress(),
            (OperationState::Running, OperationKind::Upgrade(upgrade)) => upgrade.progress(),
            (OperationState::Running, OperationKind::Rotate(rotate)) => rotate.progress().to_owned(),
            (OperationState::Running, OperationKind::Remove(removal)) => removal.progress().to_owned(),
            (OperationState::Running, OperationKind::Set(_)) => "applying it on all members".to_owned(),
            (OperationState::Running, OperationKind::Switch(switch)) => switch.progress(),
            (OperationState::Running, OperationKind::Restore(restore)) => restore.progress(),
            (OperationState::Running, OperationKind::Unknown) => "running".to_owned(),
        }
    }

    /// The title and the progress in one line.
    #[must_use]
    pub fn summary(&self) -> String {
        format!("{}: {}", self.title(), self.progress())
    }
}

/// Shortens a message for the key, which must stay small on every DCS.
#[must_use]
pub fn abridged(text: &str) -> String {
    const MAX_CHARACTERS: usize = 600;
    let printable = |c: char| if c.is_control() { ' ' } else { c };
    let rest = if text.chars().nth(MAX_CHARACTERS).is_some() { "..." } else { "" };
    text.chars().take(MAX_CHARACTERS).map(printable).chain(rest.chars()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEAD: &str = r#""id":"x","requested_by":"ann","started_at":"2030-01-01T00:00:00Z","state":"running""#;

    #[test]
    fn the_key_is_read_as_it_was_written() {
        let turns = r#""turns":[{"member":"a","in_place":false}],"done":0"#;
        let text = format!(r#"{{{HEAD},"kind":"restart","pending_only":false,"timeout":300,{turns}}}"#);
        let operation = Operation::parse(Revision(5), text.as_bytes());
        assert_eq!(operation.summary(), "rolling restart: restarting a (1 of 1)");
        assert_eq!((operation.revision, operation.to_json()), (Some(Revision(5)), text));
    }

    #[test]
    fn an_operation_of_a_newer_agent_blocks_others_and_an_invalid_key_does_not() {
        for rest in [r#""kind":"rotation","step":1"#, r#""kind":"upgrade","step":"subscribe""#] {
            let operation = Operation::parse(Revision(5), format!("{{{HEAD},{rest}}}").as_bytes());
            assert!(operation.is_running() && operation.kind == OperationKind::Unknown, "{rest}");
        }
        for garbage in ["", "{", "5", "{}", r#"{"kind":"restart"}"#] {
            let operation = Operation::parse(Revision(5), garbage.as_bytes());
            assert_eq!((operation.state, operation.revision), (OperationState::Failed, Some(Revision(5))));
        }
    }
}
