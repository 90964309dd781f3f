//! A standby with `recovery_min_apply_delay`, whose old data lets an operator undo a mistake.
//!
//! After a failover it can have received WAL that the new leader lacks. A rewind would bring its data to the present, so it
//! is redirected to the new timeline before it replays that WAL, once for each pair of timelines. If a repair ends the delay
//! all the same, the member reports that until the delay has passed again, because the operator cannot rely on it before.

use crate::types::{Mono, Timeline};
use serde::{Deserialize, Serialize};
use std::time::Duration;

#[cfg_attr(test, macro_rules_attribute::apply(open_to_tests))]
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct DelayMemory {
    /// When replay was last seen waiting for `recovery_min_apply_delay`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    awaited_delay_at: Option<Mono>,
    /// The local timeline and the cluster's, if a delayed standby needs no further redirection between them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    redirected: Option<(Timeline, Timeline)>,
    /// The log has said that a repair waits for a paused replay.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    has_told_of_pause: bool,
    /// When a repair has brought a delayed standby to the present, until its delay has passed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    delay_ended_at: Option<Mono>,
}

impl DelayMemory {
    /// Replay waits for the delay now.
    pub fn observe_wait(&mut self, now: Mono) {
        self.awaited_delay_at = Some(now);
    }

    /// The server is down, or is no delayed standby.
    pub fn forget_wait(&mut self) {
        self.awaited_delay_at = None;
    }

    /// Forgets a wait that is older than `limit`, and returns whether one is left.
    pub fn has_waited_within(&mut self, limit: Duration, now: Mono) -> bool {
        self.awaited_delay_at.take_if(|at| now.since(*at) > limit);
        self.awaited_delay_at.is_some()
    }

    /// The standby needs no further redirection from its own timeline to the cluster's.
    pub fn redirect(&mut self, timelines: (Timeline, Timeline)) {
        self.redirected = Some(timelines);
    }

    /// The redirection has not taken place.
    pub fn retry_redirection(&mut self) {
        self.redirected = None;
    }

    /// Returns whether a repair has just begun to wait for a paused replay.
    pub fn observe_pause(&mut self, is_paused: bool) -> bool {
        !std::mem::replace(&mut self.has_told_of_pause, is_paused) && is_paused
    }

    /// A repair brings the data to the present. Returns whether the standby had its delay until now.
    pub fn lose(&mut self, now: Mono) -> bool {
        self.delay_ended_at.replace(now).is_none()
    }

    /// Returns whether the data is still newer than the delay, which counts from the end of the repair.
    pub fn rebuild(&mut self, is_being_repaired: bool, delay: Duration, now: Mono) -> bool {
        let ended_at = self.delay_ended_at.map(|at| if is_being_repaired { now } else { at });
        self.delay_ended_at = ended_at.filter(|at| now.since(*at) < delay);
        self.delay_ended_at.is_some()
    }

    #[must_use]
    pub fn is_redirected(&self, timelines: (Timeline, Timeline)) -> bool {
        self.redirected == Some(timelines)
    }
}
