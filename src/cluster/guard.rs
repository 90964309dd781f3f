//! The state of a member's guard process.

use serde::{Deserialize, Serialize};

/// The state as published in the member key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum GuardState {
    /// No guard is configured, or the first one is still starting.
    #[default]
    Off,
    /// The guard runs but has nothing to do: no primary, no lease, or maintenance mode.
    Idle,
    /// The guard has the lease deadline.
    Armed,
    /// A guard is configured but does not respond.
    Broken,
}

impl GuardState {
    /// The display name; `None` for `Off`.
    #[must_use]
    pub fn word(self) -> Option<&'static str> {
        match self {
            Self::Off => None,
            Self::Idle => Some("idle"),
            Self::Armed => Some("armed"),
            Self::Broken => Some("broken"),
        }
    }
}
