//! How the last switchover on this leader is going, which GET /patroni reports to the client that waits for it.
//!
//! ```text
//! none --await_slots--> CopyingSlots --> none, LacksSlots or Interrupted
//! none --begin_demotion--> Stopping --> none, Cancelled or Interrupted
//! ```
//!
//! A switchover promises that no commit is lost. In `Stopping` the leader therefore keeps the lock, and leaves that state
//! in one of three ways: a successor has all WAL, the leader starts again (`Cancelled`), or it has to give way without that
//! proof. The last is reported as `Interrupted`, so that nobody takes a failover for a switchover.

use crate::cluster::SwitchoverState;
use serde::{Deserialize, Serialize};

#[cfg_attr(test, macro_rules_attribute::apply(open_to_tests))]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct SwitchoverMemory {
    state: Option<SwitchoverState>,
}

impl SwitchoverMemory {
    /// A request is checked, so the result of an earlier one no longer applies.
    pub fn consider(&mut self) {
        self.state = None;
    }

    /// The candidate is still getting its copies of the logical slots.
    pub fn await_slots(&mut self) {
        self.state = Some(SwitchoverState::CopyingSlots);
    }

    /// That has taken too long.
    pub fn lack_slots(&mut self) {
        self.state = Some(SwitchoverState::LacksSlots);
    }

    /// The request or the lock has gone during that wait.
    pub fn end_wait_for_slots(&mut self, has_lock: bool) {
        if self.state == Some(SwitchoverState::CopyingSlots) {
            self.state = (!has_lock).then_some(SwitchoverState::Interrupted);
        }
    }

    /// Any demotion begins.
    pub fn begin_demotion(&mut self, is_switchover: bool) {
        self.state = is_switchover.then_some(SwitchoverState::Stopping);
    }

    /// A successor has all WAL.
    pub fn hand_over(&mut self) {
        self.state = None;
    }

    /// No candidate receives the WAL, so this member remains the leader.
    pub fn cancel(&mut self) {
        self.state = Some(SwitchoverState::Cancelled);
    }

    /// The switchover has become a failover.
    pub fn interrupt(&mut self) {
        self.state = Some(SwitchoverState::Interrupted);
    }

    #[must_use]
    pub fn state(&self) -> Option<SwitchoverState> {
        self.state
    }
}
