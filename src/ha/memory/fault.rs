//! Why the local standby cannot follow the leader, as its member key reports it.
//!
//! A standby that does not stream is usually just slow, and the remedy for missing WAL is a new copy. So a [`Stall`] comes
//! first, and only a standby that stays at the same position until its time asks the upstream for that WAL. Any progress
//! ends both. Divergence takes precedence over missing WAL, because a diverged standby lacks the leader's WAL too, but can
//! have commits that a copy would destroy.

use crate::cluster::{CopyObstacle, ReplicationFault};
use crate::types::{Lsn, Mono};
use serde::{Deserialize, Serialize};

#[cfg_attr(test, macro_rules_attribute::apply(open_to_tests))]
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct FaultMemory {
    /// Why the local standby cannot follow the leader.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    replication_fault: Option<ReplicationFault>,
    /// Why it is not copied for missing WAL, as last logged.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    copy_obstacle: Option<CopyObstacle>,
    /// The local standby is not streaming although its upstream is ahead.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    stall: Option<Stall>,
}

impl FaultMemory {
    /// The standby stands still. The upstream is asked at the time in `stall`.
    pub fn schedule_probe(&mut self, stall: Stall) {
        self.stall = Some(stall);
    }

    /// The upstream has responded.
    pub fn observe_upstream(&mut self, lacks_wal: bool) {
        if !lacks_wal {
            self.copy_obstacle = None;
        }
        if self.replication_fault != Some(ReplicationFault::Diverged) {
            self.replication_fault = lacks_wal.then_some(ReplicationFault::MissingWal);
        }
    }

    /// Notes why no copy is made, and returns whether that has changed.
    pub fn observe_obstacle(&mut self, obstacle: Option<CopyObstacle>) -> bool {
        std::mem::replace(&mut self.copy_obstacle, obstacle) != obstacle
    }

    /// The standby has moved, is replaced, or follows no member.
    pub fn end_stall(&mut self) {
        self.stall = None;
        self.observe_upstream(false);
    }

    /// At the end of each cycle that has seen the DCS and the server.
    pub fn observe_divergence(&mut self, has_diverged: bool) {
        if has_diverged {
            self.replication_fault = Some(ReplicationFault::Diverged);
        } else {
            self.replication_fault.take_if(|fault| *fault == ReplicationFault::Diverged);
        }
    }

    /// An operation replaces the files of the server.
    pub fn forget_files(&mut self) {
        (self.replication_fault, self.stall) = (None, None);
    }

    #[must_use]
    pub fn get(&self) -> Option<ReplicationFault> {
        self.replication_fault
    }

    #[must_use]
    pub fn copy_obstacle(&self) -> Option<CopyObstacle> {
        self.copy_obstacle
    }

    #[must_use]
    pub fn stall(&self) -> Option<Stall> {
        self.stall
    }
}

/// A standby that makes no progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stall {
    /// The end of its WAL.
    pub position: Lsn,
    /// When to check next whether the upstream still has the following WAL.
    pub probe_at: Mono,
}
