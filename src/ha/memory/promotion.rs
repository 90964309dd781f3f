//! Attempts to promote the server.
//!
//! A holder of the lock that never becomes a primary keeps all others from taking over. Each way in which a promotion
//! can fail to end therefore has a count or a clock here: repeated crashes, a failed `pre_promote`, a timeline that the
//! DCS does not reserve, and replay that stands still. After a failed `pre_promote` the holder releases the lock. After
//! crashes or a standstill it does so if another member can take over. Without a reservation it is promoted all the
//! same, unless a standby would then lose its data.
//!
//! Giving up has its own danger. If the server or the agent was down meanwhile, an earlier agent can have signalled the
//! server without a record. So `was_down` holds until this process has won an election, has begun a promotion itself or
//! has seen a primary, and until then the server is stopped before the lock is released. The exceptions are a pause and
//! a recovery target, in which the operator is in control.

use crate::types::{Lsn, Mono, UnchangedLsn};
use serde::{Deserialize, Serialize};

#[cfg_attr(test, macro_rules_attribute::apply(open_to_tests))]
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct PromotionMemory {
    /// Promotions that were started under the current lock and have not led to a running primary.
    #[serde(rename = "promotion_attempts", default)]
    attempts: u32,
    /// The server or the agent has been down since this member last won an election, began a promotion or ran as a
    /// primary.
    #[serde(default)]
    was_down: bool,
    /// The `pre_promote` script failed, so the lock must be released.
    pre_promote_failed: bool,
    /// Since when the DCS refuses the reservation of a timeline.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    reserving_since: Option<Mono>,
    /// The replay position during a promotion.
    #[serde(rename = "promotion_replay", default, skip_serializing_if = "Option::is_none")]
    replay: Option<UnchangedLsn>,
}

impl PromotionMemory {
    /// The server is down, or this process does not know what has happened to it.
    pub fn lose_track(&mut self) {
        self.was_down = true;
    }

    /// No earlier agent can have begun a promotion that is still pending.
    pub fn regain_track(&mut self) {
        self.was_down = false;
    }

    pub fn fail_pre_promote(&mut self) {
        self.pre_promote_failed = true;
    }

    /// The failure has been dealt with, or belongs to an earlier attempt.
    pub fn forget_pre_promote(&mut self) {
        self.pre_promote_failed = false;
    }

    /// The DCS has not reserved the timeline. Returns since when it refuses.
    pub fn fail_reservation(&mut self, now: Mono) -> Mono {
        *self.reserving_since.get_or_insert(now)
    }

    /// The timeline is reserved, or the lock is gone.
    pub fn end_reservation(&mut self) {
        self.reserving_since = None;
    }

    /// The promotion job has started.
    pub fn attempt(&mut self) {
        self.attempts = self.attempts.saturating_add(1);
        (self.was_down, self.pre_promote_failed) = (false, false);
    }

    /// The server is a primary, or the lock is gone.
    pub fn forget_attempts(&mut self) {
        self.attempts = 0;
    }

    /// Returns since when replay has stood still. A fetch from the archive counts as progress.
    pub fn observe_replay(&mut self, replayed: Lsn, is_fetching: bool, now: Mono) -> UnchangedLsn {
        *self.replay.insert(UnchangedLsn::observe(self.replay.filter(|_| !is_fetching), replayed, now))
    }

    /// No promotion is pending.
    pub fn forget_replay(&mut self) {
        self.replay = None;
    }

    #[must_use]
    pub fn attempts(&self) -> u32 {
        self.attempts
    }

    #[must_use]
    pub fn was_down(&self) -> bool {
        self.was_down
    }

    #[must_use]
    pub fn pre_promote_failed(&self) -> bool {
        self.pre_promote_failed
    }
}
