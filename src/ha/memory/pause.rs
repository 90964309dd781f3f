//! Maintenance mode, in which the operator controls the server.
//!
//! The rules must notice the end of a pause, because the operator may have changed anything, and what was decided before
//! it no longer holds. Within a pause they start a stopped server only if a switchover of the same pause has stopped it.
//!
//! A pause normally disarms the fence. Under `strict_failover` the other members rely on that fence, so it follows
//! [`PauseFence`]: a primary with a lease goes from `Kept` to `Recorded` only after the `timeline` key has told them. The
//! other order would let them promote a standby beside a primary that nothing stops.

use crate::config::DynamicConfig;
use serde::{Deserialize, Serialize};

#[cfg_attr(test, macro_rules_attribute::apply(open_to_tests))]
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct PauseMemory {
    /// The previous cycle saw the cluster paused.
    was_paused: bool,
    /// The server was stopped for a switchover during the current pause, so it may be rewound and started.
    #[serde(rename = "switched_over_in_pause")]
    has_switched_over: bool,
    /// The server has been down since a cycle of the pause.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_left_stopped: bool,
    #[serde(rename = "pause_fence", default, skip_serializing_if = "super::is_default")]
    fence: PauseFence,
}

/// Whether maintenance mode may disarm the fence under `strict_failover`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum PauseFence {
    /// Other members may still rely on the fence.
    #[default]
    Kept,
    /// Nobody relies on it: the server is no primary, or has become one without a lease.
    Dropped,
    /// The `timeline` key records this server as unfenced.
    Recorded,
}

impl PauseMemory {
    /// Once in each cycle.
    pub fn observe(&mut self, is_paused: bool, is_running: bool) {
        self.is_left_stopped = !is_running && (is_paused || self.was_paused && self.is_left_stopped);
        self.was_paused = is_paused;
    }

    /// A demotion begins during the pause.
    pub fn switch_over(&mut self) {
        self.has_switched_over = true;
    }

    /// The pause has ended.
    pub fn resume(&mut self) {
        self.has_switched_over = false;
    }

    /// The next pause under `strict_failover` has to record the server again.
    pub fn keep_fence(&mut self) {
        self.fence = PauseFence::Kept;
    }

    /// No member relies on the fence.
    pub fn drop_fence(&mut self) {
        self.fence = PauseFence::Dropped;
    }

    /// The DCS has confirmed the record in the `timeline` key.
    pub fn record_unfenced(&mut self) {
        self.fence = PauseFence::Recorded;
    }

    /// Whether maintenance mode lets the server accept writes after its lease has expired.
    #[must_use]
    pub fn drops_fence(&self, global: &DynamicConfig) -> bool {
        global.pause && !(global.has_strict_failover() && self.fence == PauseFence::Kept)
    }

    #[must_use]
    pub fn fence(&self) -> PauseFence {
        self.fence
    }

    #[must_use]
    pub fn was_paused(&self) -> bool {
        self.was_paused
    }

    #[must_use]
    pub fn has_switched_over(&self) -> bool {
        self.has_switched_over
    }

    #[must_use]
    pub fn is_left_stopped(&self) -> bool {
        self.is_left_stopped
    }
}
