//! The replication slots of the local server, and for how long the leader keeps those of absent members.
//!
//! A slot that is dropped too early costs its member a new copy, and one that is kept for ever fills the disk. The time
//! since a member was last present is measured by the leader's own clock, so it [restarts](SlotMemory::restart_retention)
//! with each new leader: a change of leader can only keep a slot longer.

use crate::types::{Lsn, Mono};
use indexmap::IndexMap;
use serde::{Deserialize, Serialize};
use std::time::Duration;

#[cfg_attr(test, macro_rules_attribute::apply(open_to_tests))]
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct SlotMemory {
    /// The managed slots last seen on the local server (name, position, active).
    #[serde(rename = "slots")]
    local: Vec<(String, Option<Lsn>, bool)>,
    /// Member slots, and when each member was last present. Used by the leader only.
    #[serde(rename = "retain_slots")]
    retained: IndexMap<String, Mono>,
    /// Local logical slots that may be unsafe to use after a promotion.
    #[serde(rename = "unproven_slots")]
    unproven: Vec<String>,
    /// `hot_standby_feedback` is enforced.
    feedback: bool,
}

impl SlotMemory {
    /// The slots have been synchronized.
    pub fn observe(&mut self, local: Vec<(String, Option<Lsn>, bool)>, unproven: Vec<String>) {
        (self.local, self.unproven) = (local, unproven);
    }

    /// A promotion warns of them once.
    pub fn take_unproven(&mut self) -> Vec<String> {
        std::mem::take(&mut self.unproven)
    }

    /// Returns whether the server has to be told.
    pub fn enforce_feedback(&mut self, is_wanted: bool) -> bool {
        std::mem::replace(&mut self.feedback, is_wanted) != is_wanted
    }

    /// This process begins to lead, and the `status` key retains these slots.
    pub fn restart_retention<'a>(&mut self, slots: impl Iterator<Item = &'a String>, now: Mono) {
        self.retained = slots.map(|slot| (slot.clone(), now)).collect();
    }

    /// The members of these slots are present.
    pub fn renew_retention<'a>(&mut self, slots: impl Iterator<Item = &'a String>, now: Mono) {
        self.retained.extend(slots.map(|slot| (slot.clone(), now)));
    }

    /// Ends the retention of the slots that need none, and returns those that have expired after `ttl`.
    pub fn expire(&mut self, needs_none: impl Fn(&str) -> bool, ttl: Duration, now: Mono) -> Vec<String> {
        self.retained.retain(|name, _| !needs_none(name));
        self.retained.extract_if(.., |_, seen| now.since(*seen) >= ttl).map(|(name, _)| name).collect()
    }

    /// The WAL that the slots retained belongs to data that was replaced.
    pub fn end_retention(&mut self) {
        self.retained.clear();
    }

    #[must_use]
    pub fn retained(&self) -> Vec<String> {
        let mut names = Vec::from_iter(self.retained.keys().cloned());
        names.sort_unstable();
        names
    }

    /// The name and the position of each local slot.
    pub fn local(&self) -> impl Iterator<Item = (&String, Option<Lsn>)> {
        self.local.iter().map(|(name, position, _)| (name, *position))
    }

    #[must_use]
    pub fn unproven(&self) -> &[String] {
        &self.unproven
    }
}
