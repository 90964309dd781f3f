//! What the members have written to the DCS, as positions in the model's WAL.

use super::model_config::MAXIMUM_LAG;
use super::wal::{BranchId, Position};
use super::world::Inner;
use patroni::cluster::{History, Status, SyncState, TimelineState};
use patroni::types::{Mono, Timeline};

/// The keys `status`, `sync`, `history` and `timeline`.
#[derive(Default)]
pub struct Published {
    status: Status,
    optime: Option<Position>,
    /// A manual failover took place after `optime` was written.
    pub loss_accepted: bool,
    /// `maximum_lag_on_failover`, if the operator has changed it.
    pub maximum_lag: Option<u64>,
    pub confirmed: Option<Position>,
    pub sync_leader: Option<usize>,
    pub sync_standbys: Vec<usize>,
    pub quorum: usize,
    /// The branch of the last primary that published its timeline, and when it did.
    pub branch: Option<(BranchId, Mono)>,
    /// A known limit: a former leader whose agent was stalled has overwritten `history`, which hides `branch`.
    pub has_stale_history: bool,
    /// The branches that were published since the DCS was wiped. `None`: it never was.
    since_wipe: Option<Vec<BranchId>>,
    /// The leader has not yet written `initialize` into the wiped DCS.
    pub lacks_system_id: bool,
}

impl Inner {
    pub(super) fn note_status(&mut self, node: usize, update: &Status) {
        let Some(end) = self.nodes[node].server.end() else { return };
        let published = &mut self.published;
        if let Some(optime) = update.optime.filter(|_| update.optime != published.status.optime) {
            (published.optime, published.loss_accepted) = (Some(self.wal.along(end, optime)), false);
            published.status.optime = update.optime;
        }
        if let Some(confirmed) = update.confirmed.filter(|_| update.confirmed != published.status.confirmed) {
            published.confirmed = Some(self.wal.along(end, confirmed.lsn));
            published.status.confirmed = update.confirmed;
        }
    }

    pub(super) fn note_sync(&mut self, node: usize, state: &SyncState, now: Mono) {
        let SyncState { leader, sync_standby, quorum, .. } = state;
        let name = self.name(node);
        self.log(now, format!("{name} writes sync: leader {leader:?}, standbys {sync_standby:?}, quorum {quorum}"));
        if *quorum > 0 && *quorum as usize >= sync_standby.len() {
            self.violate(now, format!("{name} writes a quorum of {quorum} that Python Patroni rejects"));
        }
        self.published.sync_leader = leader.as_ref().and_then(|name| self.find(name));
        self.published.sync_standbys = sync_standby.iter().filter_map(|name| self.find(name)).collect();
        if std::mem::replace(&mut self.published.quorum, *quorum as usize) > 0 {
            self.promise.note_quorum_key_replaced();
        }
        if self.leads(node, now) && self.published.sync_leader == Some(node) && !sync_standby.is_empty() {
            self.promise.note_sync_standby();
        }
    }

    pub(super) fn note_timeline_key(&mut self, node: usize, state: &TimelineState, now: Mono) {
        let current = state.current.as_ref().map(|current| current.timeline.0);
        let (name, reserved) = (self.name(node), state.reserved);
        self.log(now, format!("{name} writes timeline: reserved {reserved}, current {current:?}"));
        if current == self.nodes[node].server.end().map(|end| self.wal.timeline(end.branch).0) {
            self.note_timeline(node, now);
        }
    }

    pub(super) fn note_history(&mut self, node: usize, history: &History, now: Mono) {
        let timeline = self.published.branch.map(|(branch, _)| self.wal.timeline(branch));
        let is_older = history.end().is_some() && timeline.is_some_and(|it| history.next_timeline() < it);
        self.published.has_stale_history = is_older && !self.has_lease(node, now);
        if self.published.has_stale_history {
            self.log(now, format!("{} overwrites history after its lease has expired", self.name(node)));
        }
        self.note_timeline(node, now);
    }

    /// The member has written `history`, or its own timeline to `timeline`.
    fn note_timeline(&mut self, node: usize, now: Mono) {
        let Some(end) = self.nodes[node].server.end().filter(|_| self.leads(node, now)) else { return };
        if self.published.branch.is_none_or(|(branch, _)| branch != end.branch) {
            self.published.branch = Some((end.branch, now));
            self.published.since_wipe.iter_mut().for_each(|known| known.push(end.branch));
            self.log(now, format!("{} publishes timeline {}", self.name(node), self.wal.timeline(end.branch)));
        }
    }

    /// All keys were deleted.
    pub fn note_wipe(&mut self) {
        self.published = Published { since_wipe: Some(Vec::new()), lacks_system_id: true, ..Published::default() };
        self.promise.suspend();
        self.maintenance.must_keep = None;
        (0..self.nodes.len()).for_each(|node| self.forfeit_lease(node));
    }

    /// A known limit: an agent exits if it finds a running standby and an empty DCS. If all do, or the one that the
    /// `sync` key names as leader, the operator stops their servers.
    pub fn stop_abandoned_standbys(&mut self, now: Mono) {
        let is_abandoned = |node: &usize| !self.nodes[*node].agent && self.nodes[*node].server.is_standby(now);
        let abandoned: Vec<_> = (0..self.members()).filter(is_abandoned).collect();
        let has_sync_leader = self.published.sync_leader.is_some_and(|leader| abandoned.contains(&leader));
        if self.published.branch.is_none() && (abandoned.len() == self.members() || has_sync_leader) {
            for node in abandoned {
                self.end_process(node, now, "stopped by the operator");
            }
        }
    }

    /// A known limit: the operator must repeat a manual failover whose candidate has written the `sync` key and lost the
    /// lock before its promotion, or while it still lags behind the published position.
    pub fn interrupted_candidate(&self) -> Option<usize> {
        let allowed = self.published.maximum_lag.unwrap_or(MAXIMUM_LAG);
        let lags = |node: usize| self.nodes[node].server.end().is_some_and(|end| self.lag(end) > allowed);
        let is_interrupted =
            |node: &usize| self.promise.forced == Some(*node) || self.published.loss_accepted && lags(*node);
        self.published.sync_leader.filter(is_interrupted)
    }

    /// A known limit: the member is on the twin of an ancestor timeline whose identity a wiped DCS has never learned.
    pub fn is_on_undetected_twin(&self, node: usize) -> bool {
        let Some((end, (current, _))) = self.nodes[node].server.end().zip(self.published.branch) else { return false };
        let twin = self.wal.ancestor(current, self.wal.timeline(end.branch)).filter(|it| *it != end.branch);
        twin.zip(self.published.since_wipe.as_ref()).is_some_and(|(twin, known)| !known.contains(&twin))
    }

    /// Whether this position is outside the published history and not on a later timeline.
    pub fn is_diverged(&self, at: Position) -> bool {
        self.published.branch.is_some_and(|(branch, _)| self.wal.has_diverged(at, branch))
    }

    /// A known limit: the published position is on an unpublished timeline, so a server that has diverged from it is
    /// compared by its LSN alone.
    pub fn hides_lag(&self, at: Position, allowed: u64) -> bool {
        let Some(optime) = self.published.optime else { return false };
        let known = self.published.branch.map_or(Timeline(1), |(branch, _)| self.wal.timeline(branch));
        let is_unpublished = self.wal.timeline(optime.branch) > known;
        is_unpublished && self.wal.has_diverged(at, optime.branch) && optime.lsn.ahead_of(at.lsn) <= allowed
    }

    /// How many bytes of the WAL up to the published position a server at `at` lacks.
    pub fn lag(&self, at: Position) -> u64 {
        self.published.optime.map_or(0, |optime| optime.lsn.ahead_of(self.wal.common(at, optime)))
    }
}
