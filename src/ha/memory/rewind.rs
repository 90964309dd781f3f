//! Whether the local data has diverged from the leader's, and how far its repair has come.
//!
//! A former primary, or a standby that was ahead of the winner of an election, can have WAL that the new leader lacks. It
//! cannot stream until pg_rewind or a new copy has removed that WAL. Both destroy data, so neither starts on suspicion:
//!
//! ```text
//! Initial --arm--> Check --conclude--> NotNeed
//!                    ^            |--> Need --succeed--> Success --started--> Initial
//!                    |            |         \--fail----> Failed
//!                    |            |--> Twin
//!                    \--recheck---\--> Kept
//! ```
//!
//! Whatever can have changed the leader or the local history only arms the check. Only [`Rewind::conclude`] leads to
//! `Need` and `Twin`, which are the states in which `rules::repair::discard` repairs a divergence. Its caller has
//! compared both histories, and has shown that the leader lacks no commit that must be kept. `Need` outlasts a new
//! `arm`, because a pg_rewind that was interrupted can leave nothing to compare. A new copy, a promotion, a start with
//! the lock, replaced files or the end of a pause returns to `Initial`.
//!
//! A primary has no leader to diverge from. It uses `Checkpoint` to tell the others that they can rewind from it.

use serde::{Deserialize, Serialize};

/// The state of the divergence check.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum RewindState {
    /// No check is pending.
    #[default]
    Initial,
    /// On a primary: the control file shows the new timeline, so other members can rewind from it.
    Checkpoint,
    /// The check is pending and runs as soon as the leader can be queried.
    Check,
    /// Diverged.
    Need,
    /// Diverged on a timeline with the same number as the leader's. pg_rewind compares only the numbers and changes
    /// nothing, so the member must be reinitialized.
    Twin,
    /// Diverged from a leader that may lack commits. The data is kept until the operator decides.
    Kept,
    /// Not diverged.
    NotNeed,
    /// pg_rewind succeeded.
    Success,
    /// pg_rewind failed.
    Failed,
}

/// The result of the check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Divergence {
    /// The leader has all local WAL.
    None,
    /// The histories fork, and the local WAL after the fork may be discarded.
    Forked,
    /// The same, but on a timeline with the leader's number.
    Twin,
    /// The local WAL must not be discarded.
    LastCopy,
}

#[cfg_attr(test, macro_rules_attribute::apply(open_to_tests))]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Rewind {
    state: RewindState,
}

impl Rewind {
    /// Schedules the check, unless divergence is already known or no repair is configured (`wants_repair`). Whether a
    /// repair is possible is decided later, because a new agent process may not know that yet.
    pub fn arm(&mut self, wants_repair: bool) {
        if wants_repair && self.state != RewindState::Need {
            self.state = RewindState::Check;
        }
    }

    /// The leader has changed, so the reason to keep the data may be gone.
    pub fn recheck(&mut self) {
        if self.state == RewindState::Kept {
            self.state = RewindState::Check;
        }
    }

    /// Both histories have been compared.
    pub fn conclude(&mut self, divergence: Divergence) {
        self.state = match divergence {
            Divergence::None => RewindState::NotNeed,
            Divergence::Forked => RewindState::Need,
            Divergence::Twin => RewindState::Twin,
            Divergence::LastCopy => RewindState::Kept,
        };
    }

    /// pg_rewind has ended, and the next start needs no check.
    pub fn succeed(&mut self) {
        self.state = RewindState::Success;
    }

    /// pg_rewind has failed, or has left the server on a timeline that the leader lacks.
    pub fn fail(&mut self) {
        self.state = RewindState::Failed;
    }

    /// The server has been started, so a later outage needs a check of its own.
    pub fn started(&mut self) {
        if self.state == RewindState::Success {
            self.state = RewindState::Initial;
        }
    }

    /// The control file of the local primary shows its timeline.
    pub fn checkpointed(&mut self) {
        self.state = RewindState::Checkpoint;
    }

    /// Nothing that is known applies any more: the data is replaced, gets a new timeline, or was left to the operator.
    pub fn reset(&mut self) {
        self.state = RewindState::Initial;
    }

    #[must_use]
    pub fn state(&self) -> RewindState {
        self.state
    }

    /// No check is pending, and none has found a divergence. A primary that is demoted while no repair is configured
    /// keeps [`RewindState::Checkpoint`].
    #[must_use]
    pub fn is_idle(&self) -> bool {
        matches!(self.state, RewindState::Initial | RewindState::Checkpoint | RewindState::NotNeed)
    }

    /// Whether the check is pending or has found a divergence.
    #[must_use]
    pub fn is_needed(&self) -> bool {
        matches!(self.state, RewindState::Check | RewindState::Need | RewindState::Twin)
    }

    /// pg_rewind has been run.
    #[must_use]
    pub fn executed(&self) -> bool {
        matches!(self.state, RewindState::Success | RewindState::Failed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arming_respects_what_is_known_and_possible() {
        use RewindState as S;
        for (state, wants_repair, after) in [
            (S::Initial, true, S::Check),
            (S::Initial, false, S::Initial),
            (S::Checkpoint, true, S::Check),
            (S::Need, true, S::Need),
            (S::NotNeed, true, S::Check),
            (S::Failed, true, S::Check),
            (S::Success, false, S::Success),
        ] {
            let mut rewind = Rewind { state };
            rewind.arm(wants_repair);
            assert_eq!(rewind.state, after, "{state:?}");
        }
    }
}
