//! The copies of logical slots that `keep_logical_slots` keeps on the standbys.
//!
//! A standby may need a restart to get a copy. If several restarted at once, commits could lose their synchronous
//! standbys, so the leader gives the turn to one at a time, to the one that has waited longest or to the candidate of a
//! switchover. A switchover waits in a [`Handover`] until its candidate has all copies. A standby notes its last
//! attempt, so that a copy that fails does not restart it in a loop.
//!
//! The leader's clocks mean nothing to another leader, so they all [end](LogicalMemory::step_down) with the lock. A new
//! leader starts them again, which can only delay a restart or the drop of a copy.

use crate::cluster::{CopyState, SlotCopies, SlotState};
use crate::types::{Lsn, Mono};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;

#[cfg_attr(test, macro_rules_attribute::apply(open_to_tests))]
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct LogicalMemory {
    /// This standby's copies.
    copies: SlotCopies,
    /// The slots for which this standby last restarted, and when.
    last_copy: Option<(Vec<String>, Mono)>,
    /// The last `SetSlotSafety`.
    safety: BTreeMap<String, bool>,
    /// On the leader, as are all below: since when each slot has its state.
    since: BTreeMap<String, (SlotState, Mono)>,
    /// Since when each member lacks a copy.
    lacking: BTreeMap<String, Mono>,
    /// When the standby that may restart got its turn.
    turn_since: Option<Mono>,
    handover: Option<Handover>,
    /// The last slots of first table synchronizations, and when they appeared.
    #[serde(skip_serializing_if = "Option::is_none")]
    table_syncs: Option<(String, Mono)>,
    /// The slots that were last chosen for `synchronized_standby_slots`.
    awaited: Vec<String>,
    /// A position that enough standbys had flushed, and when.
    reached: Option<(Lsn, Mono)>,
}

/// A switchover that waits for copies of logical slots.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Handover {
    pub candidate: String,
    pub since: Mono,
    pub was_synchronous: bool,
}

/// On a standby.
impl LogicalMemory {
    /// The slots have been synchronized.
    pub fn observe_copies(&mut self, copies: SlotCopies) {
        self.last_copy.take_if(|(names, _)| names.iter().all(|name| copies.get(name) == Some(&CopyState::Ready)));
        self.copies = copies;
    }

    /// The server is down, or is a primary.
    pub fn forget_copies(&mut self) {
        self.copies.clear();
    }

    /// The server restarts to copy these slots.
    pub fn begin_copy(&mut self, names: Vec<String>, now: Mono) {
        self.last_copy = Some((names, now));
    }

    /// Whether a copy of these slots has begun within `time`, and has not succeeded.
    #[must_use]
    pub fn has_tried(&self, names: &[String], time: Duration, now: Mono) -> bool {
        self.last_copy.as_ref().is_some_and(|(tried, at)| tried == names && now.since(*at) < time)
    }

    #[must_use]
    pub fn copies(&self) -> &SlotCopies {
        &self.copies
    }
}

/// On the leader.
impl LogicalMemory {
    /// Returns whether the supervisor has to be told which consumers can continue on the next primary.
    pub fn announce_safety(&mut self, safety: &BTreeMap<String, bool>) -> bool {
        std::mem::replace(&mut self.safety, safety.clone()) != *safety
    }

    /// Notes the state of every slot, and returns the names of those for which it is new.
    pub fn observe_states<'a>(
        &mut self,
        states: impl Iterator<Item = (&'a String, SlotState)>,
        now: Mono,
    ) -> Vec<&'a String> {
        let (before, mut changed) = (std::mem::take(&mut self.since), Vec::new());
        for (name, state) in states {
            let unchanged = before.get(name).filter(|(noted, _)| *noted == state);
            changed.extend(unchanged.is_none().then_some(name));
            self.since.insert(name.clone(), *unchanged.unwrap_or(&(state, now)));
        }
        changed
    }

    /// These members lack a copy.
    pub fn observe_lacking<'a>(&mut self, members: impl Iterator<Item = &'a str>, now: Mono) {
        self.lacking = members.map(|name| (name.to_owned(), self.lacking_since(name).unwrap_or(now))).collect();
    }

    /// Each choice of the standby that may restart takes the start of the current turn, and can give it again.
    pub fn take_turn(&mut self) -> Option<Mono> {
        self.turn_since.take()
    }

    pub fn give_turn(&mut self, since: Mono) {
        self.turn_since = Some(since);
    }

    /// This member has had its turn, so it comes last if it still lacks a copy.
    pub fn end_turn(&mut self, member: &str) {
        self.lacking.remove(member);
    }

    pub fn begin_handover(&mut self, handover: Handover) {
        self.handover = Some(handover);
    }

    /// Ends the wait unless it is for this candidate, and returns whether it has done so.
    pub fn end_handover_unless(&mut self, candidate: Option<&String>) -> bool {
        self.handover.take_if(|handover| candidate != Some(&handover.candidate)).is_some()
    }

    /// A table that keeps failing has the same slot each time. It keeps its first time, or it would prevent every switchover.
    pub fn observe_table_syncs(&mut self, slots: String, now: Mono) {
        if !slots.is_empty() && self.table_syncs.as_ref().is_none_or(|(last, _)| *last != slots) {
            self.table_syncs = Some((slots, now));
        }
    }

    /// Enough standbys have flushed this position. Returns an earlier such position once it is `age` old.
    pub fn observe_flush(&mut self, reached: Lsn, age: Duration, now: Mono) -> Option<Lsn> {
        let due = self.reached.take_if(|(_, at)| now.since(*at) >= age).map(|(lsn, _)| lsn);
        self.reached.get_or_insert((reached, now));
        due
    }

    /// Consumers wait for these slots from now on.
    pub fn await_slots(&mut self, mut slots: Vec<String>) {
        slots.sort_unstable();
        self.awaited = slots;
    }

    /// This member is not the leader.
    pub fn step_down(&mut self) {
        let Self { copies, last_copy, safety, .. } = std::mem::take(self);
        *self = Self { copies, last_copy, safety, ..Self::default() };
    }

    /// Since when the slot has this state.
    #[must_use]
    pub fn state_since(&self, slot: &str, state: SlotState) -> Option<Mono> {
        self.since.get(slot).filter(|(noted, _)| *noted == state).map(|(_, since)| *since)
    }

    #[must_use]
    pub fn lacking_since(&self, member: &str) -> Option<Mono> {
        self.lacking.get(member).copied()
    }

    #[must_use]
    pub fn turn_since(&self) -> Option<Mono> {
        self.turn_since
    }

    #[must_use]
    pub fn handover(&self) -> Option<&Handover> {
        self.handover.as_ref()
    }

    #[must_use]
    pub fn table_syncs(&self) -> Option<&(String, Mono)> {
        self.table_syncs.as_ref()
    }

    #[must_use]
    pub fn awaited(&self) -> &[String] {
        &self.awaited
    }
}
