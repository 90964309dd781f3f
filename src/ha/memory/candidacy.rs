//! What keeps this member out of the leader race.
//!
//! These are reasons that only this member knows, and the others do not wait for it. So that the cluster does not stay
//! without a leader, three of them have a deadline. The fourth is found anew in every election, and lasts only while a
//! former primary accepts writes.

use crate::types::Mono;
use serde::{Deserialize, Serialize};

#[cfg_attr(test, macro_rules_attribute::apply(open_to_tests))]
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct CandidacyMemory {
    /// When `primary_race_backoff` started to delay the leader race.
    backing_off_since: Option<Mono>,
    /// Until when the leader race waits for other members to reappear in the DCS. Set once, at this process's first
    /// successful read.
    members_awaited: Option<Mono>,
    /// After a failed `pre_promote` script or failed promotions, this member skips the leader race until this time.
    no_race_until: Option<Mono>,
    /// The former leader, if its agent was down and its server accepted writes during the last leader race.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    unfenced_primary: Option<String>,
}

impl CandidacyMemory {
    /// At this process's first successful read of the DCS.
    pub fn await_members(&mut self, until: Mono) {
        self.members_awaited = Some(until);
    }

    /// `primary_race_backoff` applies. Returns since when.
    pub fn back_off(&mut self, now: Mono) -> Mono {
        *self.backing_off_since.get_or_insert(now)
    }

    /// A member holds the lock.
    pub fn end_backoff(&mut self) {
        self.backing_off_since = None;
    }

    /// This member could not be promoted, and would win again if it took part.
    pub fn abstain(&mut self, until: Mono) {
        self.no_race_until = Some(until);
    }

    /// A probe has found that this member's server accepts writes without its agent.
    pub fn find_unfenced(&mut self, primary: String) {
        self.unfenced_primary = Some(primary);
    }

    /// Before each election.
    pub fn forget_unfenced(&mut self) {
        self.unfenced_primary = None;
    }

    #[must_use]
    pub fn abstains(&self, now: Mono) -> bool {
        self.no_race_until.is_some_and(|until| now < until)
    }

    /// `None`: this process has not read the DCS yet.
    #[must_use]
    pub fn members_awaited(&self) -> Option<Mono> {
        self.members_awaited
    }

    #[must_use]
    pub fn unfenced_primary(&self) -> Option<&str> {
        self.unfenced_primary.as_deref()
    }
}
