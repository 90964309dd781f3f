//! Synchronous replication: whose `synchronous_standby_names` (the list) the server has, and what is being waited for.
//!
//! The list and the `sync` key must change in the order that `rules::replicate::standby_names` describes. A write that
//! was not confirmed can still take effect later, and would break that order. It therefore
//! [unsettles](SyncMemory::unsettle) the state, and the primary changes nothing else until a later write has ruled the
//! first one out.
//!
//! The list is the user's until the rules set it. A new agent process does not know which it is, so it restores the user's
//! value once when the mode is off.
//!
//! What the standbys have confirmed is true only for this primary under this lock, so it is
//! [forgotten](SyncMemory::forget_primary) with either. A new primary counts a standby only after it has seen it confirm.

use crate::cluster::{Cluster, NameSet, NodeStatus};
use crate::ha::sync::senders::{Context, Findings, Senders};
use crate::ha::sync::{Observed, Tracker, Wanted};
use crate::types::{Mono, UnchangedLsn};
use serde::{Deserialize, Serialize};
use std::time::Duration;

#[cfg_attr(test, macro_rules_attribute::apply(open_to_tests))]
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct SyncMemory {
    /// Which standbys have confirmed what.
    tracker: Tracker,
    /// The rules have set the list, so the user's value must be restored when the mode is turned off.
    owned: bool,
    /// This process has restored the user's list. An earlier process may have left its own.
    #[serde(default)]
    given_back: bool,
    /// A write of the `sync` key or a change of the list was not confirmed and may still take effect. Nothing is
    /// decided until a later write has ruled that out.
    unsettled: bool,
    /// Until when a new list is checked for confirmation at short intervals.
    confirm_until: Option<Mono>,
    /// When this primary first ran in quorum mode.
    quorum_since: Option<Mono>,
    /// The warning that strict mode keeps its names without an active standby has been logged.
    holding: bool,
    /// Since when strict mode has had no synchronous standby, and whether the remedy has been logged.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    blocked: Option<(Mono, bool)>,
    /// Since when [`crate::ha::sync::placeholder::doubt`] has had a reason, and whether that has been logged.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    placeholder_doubt: Option<(Mono, bool)>,
    /// The replay position of a standby that commits wait for, until it connects.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    replay: Option<UnchangedLsn>,
    /// Since when too few standbys of the list are connected for commits to be confirmed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    missing_since: Option<Mono>,
    /// Until when a standby that is about to stop or restart waits to be released.
    leaving_until: Option<Mono>,
    /// The wait for which the leader has been woken.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    woken_for: Option<Mono>,
    /// Standbys that had more WAL than this member when it won the election, and are not on its timeline yet. They
    /// report their own end of WAL, which would confirm commits that they do not have.
    #[serde(default, skip_serializing_if = "NameSet::is_empty")]
    ahead: NameSet,
}

/// The owner of the list. Only `rules::replicate::standby_names` changes it.
impl SyncMemory {
    /// The rules have set the list of a primary, or have tried to.
    pub fn own_list(&mut self) {
        self.owned = true;
    }

    /// They have set that of a standby.
    pub fn own_standby_list(&mut self) {
        (self.owned, self.given_back) = (true, false);
    }

    /// The user's list has been asked for, without waiting for the result.
    pub fn offer_list_back(&mut self) {
        self.given_back = true;
    }

    /// The server has the user's list.
    pub fn give_list_back(&mut self) {
        (self.owned, self.given_back) = (false, true);
    }

    #[must_use]
    pub fn owns_list(&self) -> bool {
        self.owned
    }

    #[must_use]
    pub fn has_given_list_back(&self) -> bool {
        self.given_back
    }
}

/// On the primary.
impl SyncMemory {
    /// A write of the key or the list has an unknown outcome.
    pub fn unsettle(&mut self) {
        self.unsettled = true;
    }

    /// Both are about to be written, which supersedes that write.
    pub fn settle(&mut self) {
        self.unsettled = false;
    }

    /// This member has won an election in which these standbys had more WAL.
    pub fn win(&mut self, ahead: NameSet) {
        self.ahead = ahead;
    }

    /// These standbys have WAL that a manual failover could not get.
    pub fn leave_ahead(&mut self, more: &NameSet) {
        self.ahead = self.ahead.union(more);
    }

    /// Another member holds the lock.
    pub fn forget_ahead(&mut self) {
        self.ahead = NameSet::default();
    }

    /// Checks which connections belong to the members whose names they use.
    pub fn examine_senders(&mut self, status: &NodeStatus, context: Context<'_>) -> Findings {
        self.tracker.senders.examine(&status.replication, status.write_lsn, context)
    }

    /// Like [`Tracker::observe`]. A standby that was ahead does not count until it is on the primary's timeline.
    pub fn observe(
        &mut self,
        status: &NodeStatus,
        cluster: &Cluster,
        wanted: Wanted<'_>,
    ) -> (Observed, bool, Option<String>) {
        let has_followed = |name: &str| cluster.member(name).is_some_and(|m| m.data.timeline == Some(status.timeline));
        self.ahead = self.ahead.iter().filter(|name| !has_followed(name)).collect();
        self.tracker.senders.pending = self.tracker.senders.pending.union(&self.ahead);
        self.tracker.observe(status, cluster, wanted)
    }

    /// A new list is checked at short intervals until this time.
    pub fn await_confirmation(&mut self, until: Mono) {
        self.confirm_until = Some(until);
    }

    /// Returns the end of the wait that this ends.
    pub fn end_confirmation(&mut self) -> Option<Mono> {
        self.confirm_until.take()
    }

    /// Returns when this primary first ran in quorum mode.
    pub fn observe_quorum_mode(&mut self, now: Mono) -> Mono {
        *self.quorum_since.get_or_insert(now)
    }

    /// Returns whether strict mode has just begun to keep its names without an active standby.
    pub fn hold_names(&mut self) -> bool {
        !std::mem::replace(&mut self.holding, true)
    }

    pub fn release_names(&mut self) {
        self.holding = false;
    }

    /// Returns `true` once, when strict mode has had no synchronous standby for `time`.
    pub fn observe_blocked(&mut self, is_blocked: bool, time: Duration, now: Mono) -> bool {
        let Some((since, is_reported)) = self.blocked.filter(|_| is_blocked) else {
            self.blocked = is_blocked.then_some((now, false));
            return false;
        };
        let is_due = !is_reported && now.since(since) >= time;
        self.blocked = Some((since, is_reported || is_due));
        is_due
    }

    /// Returns `true` once in this process, when the placeholder has been in doubt for longer than `time`.
    pub fn observe_doubt(&mut self, has_doubt: bool, time: Duration, now: Mono) -> bool {
        let (since, is_logged) = self.placeholder_doubt.unwrap_or((now, false));
        let is_due = now.since(since) > time;
        self.placeholder_doubt = (has_doubt || is_logged).then_some((since, is_logged || is_due));
        is_due && !is_logged
    }

    /// Too few standbys of the list are connected. Returns since when.
    pub fn miss_standbys(&mut self, now: Mono) -> Mono {
        *self.missing_since.get_or_insert(now)
    }

    pub fn forget_missing(&mut self) {
        self.missing_since = None;
    }

    /// This member is no primary, has lost the lock, or is about to be promoted.
    pub fn forget_primary(&mut self) {
        self.tracker = Tracker::default();
        (self.quorum_since, self.confirm_until, self.blocked, self.missing_since) = (None, None, None, None);
        self.holding = false;
    }

    /// The mode is off, and the server has the user's list.
    pub fn switch_off(&mut self) {
        *self = Self { leaving_until: self.leaving_until, given_back: true, ..Self::default() };
    }

    #[must_use]
    pub fn is_unsettled(&self) -> bool {
        self.unsettled
    }

    #[must_use]
    pub fn ahead(&self) -> &NameSet {
        &self.ahead
    }

    #[must_use]
    pub fn senders(&self) -> &Senders {
        &self.tracker.senders
    }

    #[must_use]
    pub fn confirm_until(&self) -> Option<Mono> {
        self.confirm_until
    }
}

/// On a standby.
impl SyncMemory {
    /// Each check of a standby that commits wait for takes its replay position, and can keep the new one.
    pub fn take_replay(&mut self) -> Option<UnchangedLsn> {
        self.replay.take()
    }

    pub fn keep_replay(&mut self, replay: UnchangedLsn) {
        self.replay = Some(replay);
    }

    /// The standby asks to be released before a stop. Returns the end of its wait, which a second call does not extend.
    pub fn leave(&mut self, until: Mono) -> Mono {
        *self.leaving_until.get_or_insert(until)
    }

    /// Returns whether the leader has not been woken for this wait yet.
    pub fn wake_leader(&mut self) -> bool {
        std::mem::replace(&mut self.woken_for, self.leaving_until) != self.leaving_until
    }

    /// No stop is planned any more.
    pub fn stay(&mut self) {
        self.leaving_until = None;
    }

    #[must_use]
    pub fn is_leaving(&self) -> bool {
        self.leaving_until.is_some()
    }
}
