//! Which data is current after an upgrade or a rollback, according to the DCS and to a member's disk. Either can be
//! older than the other: a member can have been away, and the DCS can have been restored.

use super::upgrade::{Direction, MemberProgress, Upgrade, UpgradeStep};
use serde::{Deserialize, Serialize};

/// The points of an upgrade that a restored DCS must not undo, in their order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Milestone {
    /// The primary has stopped, and the members move their files.
    Stopped,
    /// The new version may have run on the leader.
    Starting,
    /// The old files are put back, and the new ones removed.
    Reverted,
    /// The new version has run, and has changed the data files that it shares with the old one.
    Started,
    /// It is being finished or was rolled back, so the other version's files are removed.
    Decided,
    /// The rollback was given up, because the kept standby was lost.
    Revised,
}

impl Upgrade {
    /// Derived from the step, so that it survives a write by an agent that does not know it.
    #[must_use]
    pub fn milestone(&self) -> Option<Milestone> {
        use UpgradeStep::{Check, Finalize, Finish, Follow, PgUpgrade, Relink, Revert, Rollback, Start, Stop, Wait};
        let has_left_out_kept = self.kept.as_ref().is_some_and(|kept| !self.members.contains_key(kept));
        match self.step {
            _ if self.direction == Direction::RolledBack => Some(Milestone::Decided),
            Check | Stop => None,
            PgUpgrade | Relink => Some(Milestone::Stopped),
            Start => Some(Milestone::Starting),
            Revert => self.stopped_at.map(|_| Milestone::Reverted),
            Follow | Finalize | Wait | Rollback => Some(Milestone::Started),
            Finish if has_left_out_kept => Some(Milestone::Revised),
            Finish => Some(Milestone::Decided),
        }
    }

    /// Whether the new version has run.
    #[must_use]
    pub fn has_started(&self) -> bool {
        self.milestone() >= Some(Milestone::Started)
    }

    /// Whether it was rolled back, and no member has been copied from the kept standby yet.
    #[must_use]
    pub fn depends_on_kept(&self) -> bool {
        let mut others = self.members.iter().filter(|(name, _)| self.kept.as_ref() != Some(name));
        self.direction == Direction::RolledBack && others.all(|(_, it)| it.progress == MemberProgress::NeedsCopy)
    }

    /// Returns to the new version before the kept standby has taken over.
    pub fn cancel_rollback(&mut self) {
        (self.step, self.failed_rollbacks) = (UpgradeStep::Follow, self.failed_rollbacks.saturating_add(1));
    }

    /// The system identifier of the version on which the cluster does not end.
    #[must_use]
    pub fn replaced_system_id(&self) -> Option<&str> {
        match self.direction {
            Direction::Forward => self.has_started().then_some(self.old_system_id.as_str()),
            _ => self.new.as_ref().map(|new| new.system_id.as_str()),
        }
    }
}

/// What a member that has missed the end of an upgrade needs to know about it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct EarlierUpgrade {
    pub id: String,
    pub from: u32,
    pub to: u32,
    /// Data with this system identifier is out of date.
    pub replaced_system_id: Option<String>,
    pub was_rolled_back: bool,
}

impl EarlierUpgrade {
    /// `None`: no member has moved its files.
    pub(super) fn of(id: &str, upgrade: &Upgrade) -> Option<Self> {
        upgrade.stopped_at.map(|_| Self {
            id: id.to_owned(),
            from: upgrade.from,
            to: upgrade.to,
            replaced_system_id: upgrade.replaced_system_id().map(str::to_owned),
            was_rolled_back: upgrade.direction == Direction::RolledBack,
        })
    }
}
