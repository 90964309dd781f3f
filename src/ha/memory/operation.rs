//! This member's view of the stored operation that is under way.
//!
//! The `operation` key has the steps, but no member can trust the clock of another. So each measures by its own clock for
//! how long it has seen a step, a vacancy, or a report that does not change. A new agent process or a pause starts those
//! clocks again, which can only delay a timeout.
//!
//! While an operation stops the server or exchanges its files, no other rule may start it. The operation
//! [claims](OperationMemory::claim) the server for that. It gives the claim up in each cycle without a job or a
//! demotion, and claims it again if it still needs it, so an operation that has ended cannot leave the server stopped.

use crate::types::{Lsn, Mono, UnchangedLsn};
use serde::{Deserialize, Serialize};
use std::time::Duration;

#[cfg_attr(test, macro_rules_attribute::apply(open_to_tests))]
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct OperationMemory {
    /// The current step, and when this member first saw it. Deadlines need no synchronized clocks.
    step: Option<(String, Mono)>,
    /// Since when no member has held the leader lock.
    unlocked_since: Option<Mono>,
    /// Since when the member whose step it is has had no key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    absent_since: Option<Mono>,
    /// The replay position of a standby that is about to stop.
    replay: Option<UnchangedLsn>,
    /// The bytes of the catalog archive that all standbys have reported, and when this member saw that sum change.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    transfer: Option<(u64, Mono)>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    replay_trial: Option<ReplayTrial>,
    /// What the second member of a restore has last reported, and when the member that waits for it first saw that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    second: Option<(String, Mono)>,
    /// What the operation does with the local server.
    claim: Option<ServerClaim>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ServerClaim {
    /// It restarts the server as soon as that is no longer a synchronous standby.
    Restart,
    /// No other rule and no request may start or stop the server.
    Exclusive,
    /// Like `Exclusive`, but for a long time, so the leader must not retain WAL for this member.
    Parked,
}

/// Before an upgrade: a position of the primary that the standbys must reach in time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplayTrial {
    pub target: Lsn,
    /// The bytes that they had to replay when the trial began.
    pub backlog: u64,
    pub since: Mono,
}

impl OperationMemory {
    pub fn claim(&mut self, claim: ServerClaim) {
        self.claim = Some(claim);
    }

    pub fn release(&mut self) {
        self.claim = None;
    }

    /// Returns since when this member has seen this step.
    pub fn observe_step(&mut self, step: String, now: Mono) -> Mono {
        unchanged_since(&mut self.step, step, now)
    }

    /// A witness has no operation to follow.
    pub fn forget_step(&mut self) {
        self.step = None;
    }

    pub fn observe_lock(&mut self, is_vacant: bool, now: Mono) {
        self.unlocked_since = is_vacant.then(|| self.unlocked_since.unwrap_or(now));
    }

    /// Returns since when the member whose step it is has been absent.
    pub fn observe_member(&mut self, is_absent: bool, now: Mono) -> Option<Mono> {
        self.absent_since = is_absent.then(|| self.absent_since.unwrap_or(now));
        self.absent_since
    }

    /// Returns since when the local standby has been at this position.
    pub fn observe_replay(&mut self, replayed: Lsn, now: Mono) -> UnchangedLsn {
        *self.replay.insert(UnchangedLsn::observe(self.replay, replayed, now))
    }

    /// The standbys have received this many bytes of the catalog archive.
    pub fn observe_transfer(&mut self, received: u64, now: Mono) {
        unchanged_since(&mut self.transfer, received, now);
        self.transfer.take_if(|_| received == 0);
    }

    /// Returns since when the second member of a restore has reported the same.
    pub fn observe_second(&mut self, report: String, now: Mono) -> Mono {
        unchanged_since(&mut self.second, report, now)
    }

    /// Continues the trial, or begins `next`. One that is older than the step (`elapsed`) is from an earlier operation.
    pub fn continue_trial(&mut self, next: ReplayTrial, elapsed: Duration) -> ReplayTrial {
        let running = self.replay_trial.filter(|trial| next.since.since(trial.since) <= elapsed);
        *self.replay_trial.insert(running.unwrap_or(next))
    }

    /// The backlog has shrunk, so the standbys get more time.
    pub fn repeat_trial(&mut self, next: ReplayTrial) {
        self.replay_trial = Some(next);
    }

    /// No operation concerns this member, or the cluster is paused.
    pub fn end(&mut self) {
        *self = Self::default();
    }

    /// Whether only the operation may start or stop the server.
    #[must_use]
    pub fn owns_server(&self) -> bool {
        matches!(self.claim, Some(ServerClaim::Exclusive | ServerClaim::Parked))
    }

    #[must_use]
    pub fn claimed(&self) -> Option<ServerClaim> {
        self.claim
    }

    #[must_use]
    pub fn step_since(&self) -> Option<Mono> {
        self.step.as_ref().map(|(_, since)| *since)
    }

    #[must_use]
    pub fn unlocked_since(&self) -> Option<Mono> {
        self.unlocked_since
    }

    #[must_use]
    pub fn transfer_changed_at(&self) -> Option<Mono> {
        self.transfer.map(|(_, at)| at)
    }
}

fn unchanged_since<T: PartialEq>(noted: &mut Option<(T, Mono)>, value: T, now: Mono) -> Mono {
    noted.take_if(|(before, _)| *before != value);
    noted.get_or_insert((value, now)).1
}
