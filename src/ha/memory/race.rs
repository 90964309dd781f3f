//! What this member knows about the current vacancy of the leader lock.
//!
//! A vacancy can take several elections. The first one starts the clock by which later ones stop waiting for a member, and
//! only a leader resets it, so a member that never responds cannot prolong the outage. A failed read or a pause means that
//! this member has not seen all that happened, and makes the election check more. Both are forgotten only when it has seen
//! a leader again.

use crate::types::{Mono, Timeline};
use serde::{Deserialize, Serialize};

#[cfg_attr(test, macro_rules_attribute::apply(open_to_tests))]
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct RaceMemory {
    /// The time of the first election since the leader was lost.
    since: Option<Mono>,
    /// After a failed attempt, this member does not take the lock in order to catch up until this time.
    no_catch_up_until: Option<Mono>,
    /// The newest timeline that any member reported in the last election.
    newest_seen: Option<Timeline>,
    /// A read of the DCS has failed since the last one that showed a leader.
    #[serde(default)]
    has_missed_reads: bool,
    /// The cluster has been paused since this member last saw a leader outside maintenance mode.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    has_seen_pause: bool,
}

impl RaceMemory {
    /// An election is held. Returns the time of the vacancy's first one.
    pub fn hold_election(&mut self, now: Mono) -> Mono {
        *self.since.get_or_insert(now)
    }

    /// A member holds the lock.
    pub fn end_vacancy(&mut self) {
        (self.since, self.has_missed_reads) = (None, false);
    }

    pub fn miss_read(&mut self) {
        self.has_missed_reads = true;
    }

    /// Once in each cycle.
    pub fn observe_pause(&mut self, is_paused: bool, has_leader: bool) {
        self.has_seen_pause = is_paused || self.has_seen_pause && !has_leader;
    }

    /// The members have reported their timelines. `None` also after their data was replaced.
    pub fn observe_timelines(&mut self, newest: Option<Timeline>) {
        self.newest_seen = newest;
    }

    /// This member has won and given the lock up again, so another one gets a chance.
    pub fn suspend_catch_up(&mut self, until: Mono) {
        self.no_catch_up_until = Some(until);
    }

    #[must_use]
    pub fn may_catch_up(&self, now: Mono) -> bool {
        self.no_catch_up_until <= Some(now)
    }

    #[must_use]
    pub fn has_held_election(&self) -> bool {
        self.since.is_some()
    }

    #[must_use]
    pub fn newest_seen(&self) -> Option<Timeline> {
        self.newest_seen
    }

    #[must_use]
    pub fn has_missed_reads(&self) -> bool {
        self.has_missed_reads
    }

    #[must_use]
    pub fn has_seen_pause(&self) -> bool {
        self.has_seen_pause
    }
}
