//! The type configuration for openraft.

use super::protocol::{Applied, Command};
use super::state::State;
use openraft::type_config::alias;
use serde::{Deserialize, Serialize};

openraft::declare_raft_types!(
    /// Commands and their results.
    pub Types:
        D = Command,
        R = Applied,
);

pub type Entry = alias::EntryOf<Types>;
pub type LogId = alias::LogIdOf<Types>;
pub type SnapshotMeta = alias::SnapshotMetaOf<Types>;
pub type StoredMembership = alias::StoredMembershipOf<Types>;
pub type Vote = alias::VoteOf<Types>;
pub(super) type RaftSnapshot = alias::SnapshotOf<Types, State>;

/// The state at a log position, as it is stored and sent.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Snapshot {
    /// The log position and the membership at that position.
    pub meta: SnapshotMeta,
    pub state: State,
}

impl From<Snapshot> for RaftSnapshot {
    fn from(snapshot: Snapshot) -> Self {
        Self { meta: snapshot.meta, snapshot: snapshot.state }
    }
}

/// openraft's log lines show commands. Their values may be secrets.
impl std::fmt::Display for Command {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "command {}", self.id)
    }
}
