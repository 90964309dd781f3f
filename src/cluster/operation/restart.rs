//! The state of a rolling restart.

use crate::cluster::Postmaster;
use crate::types::Lsn;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RollingRestart {
    /// Members without a pending restart are skipped.
    pub pending_only: bool,
    /// Seconds that a member may take to start and to stream again.
    pub timeout: u64,
    pub turns: Vec<Turn>,
    /// The leader still has to order the turns by the settings that it must restart for.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub awaits_plan: bool,
    /// The number of completed turns.
    pub done: usize,
    /// How many of them had no pending restart.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub skipped: Option<usize>,
    /// The server that the current turn replaces. Set when the turn begins.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub postmaster: Option<Postmaster>,
    /// A standby must have replayed this position before its turn, to know the primary's lowered limits.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub position: Option<Lsn>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Turn {
    pub member: String,
    /// A leader restarts without a switchover.
    pub in_place: bool,
}

impl RollingRestart {
    #[must_use]
    pub fn turn(&self) -> Option<&Turn> {
        self.turns.get(self.done)
    }

    /// What the operator must know about a restart that is done.
    #[must_use]
    pub fn remark(&self) -> Option<&'static str> {
        (self.skipped == Some(self.turns.len())).then_some(
            "No member was restarted, because none has a pending change. After a package upgrade, omit --pending.",
        )
    }

    pub(super) fn progress(&self) -> String {
        let member = self.turn().map_or("no member", |turn| turn.member.as_str());
        let action = if self.pending_only && self.postmaster.is_none() { "checking" } else { "restarting" };
        format!("{action} {member} ({} of {})", self.done.saturating_add(1), self.turns.len())
    }
}
