//! The state of the operations that change the `membership` key.

use crate::cluster::membership::{Phase, Rotated};
use crate::cluster::purpose::Purpose;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Rotate {
    pub what: Rotated,
    /// A copy of the phase in the `membership` key.
    pub phase: Phase,
}

/// A change of a member's purpose. It has no steps: the members act until the cluster agrees with it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Assignment {
    pub member: String,
    pub purpose: Purpose,
    /// The parameters that the member gets back if the change fails or is aborted. `None`: they do not change.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub former_parameters: Option<BTreeMap<String, String>>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Removal {
    pub member: String,
    /// The member's node of the embedded store.
    pub raft_address: Option<String>,
    /// The digest of its public key. A restored DCS must not remove a host that has joined under this name since.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    pub step: RemovalStep,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RemovalStep {
    Switchover,
    /// The first step that cannot be undone.
    Vote,
    Stop,
    Revoke,
    CleanUp,
}

impl Rotate {
    pub(super) fn title(&self) -> &'static str {
        match self.what {
            Rotated::Passwords => "rotation of passwords",
            Rotated::Certificates => "rotation of certificates",
            Rotated::Authority => "rotation of the certificate authority",
        }
    }

    pub(super) fn progress(&self) -> &'static str {
        match self.phase {
            Phase::Distribute => "distributing the new ones",
            Phase::Switch => "switching to the new ones",
            Phase::Retire => "withdrawing the old ones",
        }
    }
}

impl Removal {
    pub(super) fn progress(&self) -> &'static str {
        match self.step {
            RemovalStep::Switchover => "waiting for another member to be the leader",
            RemovalStep::Vote => "removing its vote",
            RemovalStep::Stop => "stopping its agent",
            RemovalStep::Revoke => "revoking its certificate",
            RemovalStep::CleanUp => "waiting for its member key to expire and its slot to be dropped",
        }
    }
}
