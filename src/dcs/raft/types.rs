//! The type configuration for openraft.

use super::protocol::{Applied, Command, NodeId};
use super::state::State;
use openraft::{BasicNode, SnapshotMeta};
use serde::{Deserialize, Serialize};

openraft::declare_raft_types!(
    /// Commands, their results and the state.
    pub Types:
        D = Command,
        R = Applied,
        SnapshotData = State,
);

/// The state at a log position, as it is stored and sent.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Snapshot {
    /// The log position and the membership at that position.
    pub meta: SnapshotMeta<NodeId, BasicNode>,
    pub state: State,
}

impl From<Snapshot> for openraft::Snapshot<Types> {
    fn from(snapshot: Snapshot) -> Self {
        Self { meta: snapshot.meta, snapshot: Box::new(snapshot.state) }
    }
}
