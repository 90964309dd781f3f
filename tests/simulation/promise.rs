//! Tracks the commits that PostgreSQL would acknowledge under `synchronous_standby_names`. In a synchronous mode, every
//! member that is promoted later must have all of them.

use super::model_config::{MAXIMUM_LAG, SyncSettings};
use super::received::ChosenFailover;
use super::replication::Connection;
use super::wal::{BranchId, Position};
use super::world::Inner;
use patroni::config::settings::SynchronousMode;
use patroni::ha::sync::names::{self, Listed};
use patroni::types::{Lsn, Mono};
use std::time::Duration;

/// The most WAL that clients write while they wait for standbys.
pub const IN_FLIGHT: u64 = 100 * 1024;
/// An agent that has just come back needs a cycle to find out that its server has no lease.
const DETECTION_TIME: Duration = Duration::from_secs(30);
/// A sync standby must have been available for this long before the primary may not run without it.
const HEALTHY: Duration = Duration::from_secs(30);
/// A member counts as reachable in an election if it was so for this long before the winner took the leader key.
const REACHABLE: Duration = Duration::from_secs(15);

/// The promise that is in force.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub enum Level {
    /// None: the mode is being changed, or the `sync` key was wiped and has not been written again.
    #[default]
    Suspended,
    /// A failover loses at most `maximum_lag_on_failover` of the position that was published last.
    BoundedLoss,
    /// A failover loses no acknowledged commit.
    NoLoss,
}

/// What the cluster has promised.
#[derive(Default)]
pub struct Promise {
    /// Connections are slow.
    pub slow: bool,
    pub level: Level,
    /// No server may acknowledge a commit alone.
    pub needs_two_disks: bool,
    /// The mode in the dynamic configuration.
    requested: SyncSettings,
    /// Quorum mode is in force, or may still be.
    quorum: bool,
    /// Since the cluster last healed, a member may have been promoted that the former primary does not wait for.
    unsettled: bool,
    /// The candidate of a manual failover. The operator accepts the loss of what it lacks at its promotion.
    pub forced: Option<usize>,
    /// A standby was restored from a snapshot after `last` was acknowledged.
    pub restored: bool,
    pub chosen_failover: Option<ChosenFailover>,
    /// How often a client was told that its commits are safe.
    pub given: u64,
    /// The newest commit that a client was told to be safe.
    pub last: Option<Position>,
    /// The branch that the newest promotion began.
    pub newest: Option<BranchId>,
    /// For each member that has been healthy since it was a sync standby: the leader, and when that took the leader key.
    protects: [Option<(usize, Mono)>; 4],
}

impl Promise {
    /// The operator sets a mode. Leaving the synchronous modes ends the promise at once.
    pub fn request(&mut self, requested: SyncSettings) {
        let (before, mode) = (std::mem::replace(&mut self.requested, requested).mode, requested.mode);
        if mode == before {
            return;
        }
        if mode == SynchronousMode::Off || before == SynchronousMode::Off {
            self.suspend();
        }
        self.quorum |= mode == SynchronousMode::Quorum;
        self.unsettled = true;
    }

    /// The DCS was wiped, with the leader key and the `sync` key. Any member may take over, so commits can be lost until a
    /// primary has written the `sync` key again. From then on the promise covers all commits that this primary has.
    pub fn suspend(&mut self) {
        (self.level, self.last, self.unsettled) = (Level::Suspended, None, true);
        self.protects = Default::default();
    }

    /// The primary has written a `sync` key that names a standby.
    pub fn note_sync_standby(&mut self) {
        if self.requested.on() {
            self.level = Level::NoLoss;
        }
    }

    /// After a change to `on`, the leader keeps only the standbys in the key that have just confirmed, as in Patroni.
    pub fn note_quorum_key_replaced(&mut self) {
        if self.requested.mode == SynchronousMode::On {
            self.protects = Default::default();
        }
    }

    /// The cluster has healed and runs in the configured mode.
    pub fn settle(&mut self) {
        self.chosen_failover = None;
        self.level = if self.requested.on() { Level::NoLoss } else { Level::BoundedLoss };
        (self.quorum, self.unsettled) = (self.requested.mode == SynchronousMode::Quorum, false);
    }
}

impl Inner {
    /// The standby list that commits actually wait for, which may lag behind the displayed one.
    pub(super) fn list(&self, node: usize, now: Mono) -> (Listed, bool) {
        let server = &self.nodes[node].server;
        let waits = server.process.as_ref().is_some_and(|p| now >= p.waits_at);
        let text = server.data.as_ref().filter(|_| waits).map_or("", |d| d.sync_names.as_str());
        (names::parse(text).unwrap_or_default(), text.starts_with("ANY"))
    }

    fn is_listed(&self, listed: &Listed, node: usize) -> bool {
        listed.star || listed.names.contains(&self.nodes[node].name)
    }

    /// `sync_state` of each of the server's connections, as `pg_stat_replication` shows it.
    pub(super) fn sync_states(&self, node: usize, connections: &[Connection], now: Mono) -> Vec<&'static str> {
        let (listed, any) = self.list(node, now);
        let is_listed = |connection: &&Connection| self.is_listed(&listed, connection.name);
        let state = |(index, connection)| match any {
            _ if !is_listed(&connection) => "async",
            true => "quorum",
            false if connections[..index].iter().filter(is_listed).count() < listed.num => "sync",
            false => "potential",
        };
        connections.iter().enumerate().map(state).collect()
    }

    /// Up to where these connections have confirmed the primary's WAL.
    pub(super) fn confirmed(
        &self,
        (listed, any): &(Listed, bool),
        connections: &[Connection],
        end: Lsn,
    ) -> Option<Lsn> {
        let mut positions: Vec<Lsn> =
            connections.iter().filter(|c| self.is_listed(listed, c.name)).map(|c| c.flushed).collect();
        if *any {
            positions.sort_unstable_by_key(|lsn| std::cmp::Reverse(*lsn));
        }
        Some(positions.get(..listed.num)?.iter().copied().fold(end, Lsn::min))
    }

    /// Tracks which members have been healthy all the time since they were sync standbys of the present leader.
    pub(super) fn note_protection(&mut self, now: Mono) {
        let leader = self.holder(now).filter(|_| self.promise.level == Level::NoLoss);
        for node in 0..self.members() {
            let healthy = |leader: &usize| {
                self.could_replicate(node, *leader, now - self.grace(HEALTHY))
                    && self.had_former_wal(node, now - self.grace(HEALTHY))
                    && self.may_be_synchronous(self.promise.requested.sites, node, *leader)
            };
            let term = leader.filter(healthy).map(|leader| (leader, self.nodes[leader].acquired));
            // A key that is written ahead of a promotion, or needs the votes of all, says nothing about commits yet.
            let key = &self.published;
            let binds = key.quorum < key.sync_standbys.len() && leader.is_some_and(|leader| self.leads(leader, now));
            let in_key = binds && key.sync_leader == leader && key.sync_standbys.contains(&node);
            // A promotion leaves a standby that seemed to be ahead in the key, but not in the list.
            let list = leader.map(|leader| self.list(leader, now).0);
            let is_left_out = list.is_some_and(|list| list.num > 0 && !self.is_listed(&list, node));
            self.promise.protects[node] =
                term.filter(|_| in_key && !is_left_out || self.promise.protects[node] == term);
        }
    }

    /// A primary waits for some standby as long as its sync standby is healthy. Otherwise that standby could not take over.
    fn check_protection(&mut self, node: usize, listed: &Listed, end: Position, now: Mono) {
        for standby in 0..self.members() {
            if self.promise.protects[standby].is_none_or(|(leader, _)| leader != node) {
                continue;
            }
            if listed.num > 0 && !self.is_listed(listed, standby) {
                self.promise.protects[standby] = None;
            } else if listed.num == 0 && self.nodes[standby].server.end().is_some_and(|at| at.lsn < end.lsn) {
                let (name, standby) = (self.name(node), self.name(standby));
                let text = format!(
                    "{name} acknowledges commits without a standby although {standby} was a healthy sync standby"
                );
                self.violate_once(now, text);
            }
        }
    }

    /// After a manual failover, a change of mode or a wiped DCS, a member can have been promoted without votes. Only the
    /// expiry of the old lease then stops the former primary, and only its agent or guard enforces that.
    fn is_fenced(&self, node: usize, now: Mono) -> bool {
        let it = &self.nodes[node];
        let watched = self.guards || it.agent && now.since(it.agent_since) > self.grace(DETECTION_TIME);
        self.has_lease(node, now) || watched && !self.has_wiped_lease(node, now)
    }

    /// A voter needs the DCS and its data directory to detach. Without either, it votes with its present position.
    fn has_attached_voter(&self, connections: &[Connection], now: Mono) -> bool {
        let stays = |n: usize| now.since(self.nodes[n].availability.cannot_detach) < self.grace(DETECTION_TIME);
        self.promise.quorum && connections.iter().filter_map(|connection| connection.member).any(stays)
    }

    /// Acknowledges the confirmed commits to the clients of this server.
    pub(super) fn acknowledge(&mut self, node: usize, now: Mono) {
        if !self.serves_writes(node, now) {
            return;
        }
        let Some(end) = self.nodes[node].server.end() else { return };
        let (list, mut connections) = (self.list(node, now), self.connections(node, now));
        let Some(mut confirmed) = self.confirmed(&list, &connections, end.lsn) else { return };
        if let Some(process) = self.process(node) {
            process.in_flight = process.in_flight.min(end.lsn.0 - confirmed.0);
        }
        let needs_fence = self.promise.unsettled || self.has_attached_voter(&connections, now);
        if self.promise.level != Level::NoLoss || needs_fence && !self.is_fenced(node, now) {
            return;
        }
        // A server that was promoted by hand keeps its commits, but no election knows of them before its `sync` key.
        if self.is_promoted_in_pause(node) && self.published.sync_leader != Some(node) {
            return;
        }
        self.check_protection(node, &list.0, end, now);
        // PostgreSQL accepts the confirmations of a foreign standby until the leader has been able to react to it.
        if self.foreign.is_some_and(|foreign| !foreign.is_known(now)) {
            connections.retain(|connection| connection.member.is_some());
            let Some(by_members) = self.confirmed(&list, &connections, end.lsn) else { return };
            confirmed = confirmed.min(by_members);
        }
        let at = self.wal.along(end, confirmed);
        self.promise.given += 1;
        if let Some(newest) = self.promise.newest
            && !self.wal.contains(Position { branch: newest, lsn: Lsn(u64::MAX) }, at)
        {
            let (name, timeline) = (self.name(node), self.wal.timeline(newest));
            let text = format!("{name} acknowledges a commit that is lost already: timeline {timeline} lacks it");
            return self.violate_once(now, text);
        }
        if self.promise.last.is_none_or(|last| at != last && self.wal.contains(at, last)) {
            (self.promise.last, self.promise.restored) = (Some(at), false);
            self.check_two_disks(node, at, now);
        }
    }

    /// A promoted member has all acknowledged commits, unless the operator forced the promotion.
    pub(super) fn judge_promotion(&mut self, node: usize, at: Position, branch: BranchId, now: Mono) {
        if self.promise.forced.take_if(|forced| *forced == node).is_some() {
            self.judge_manual_failover(node, at, now);
            self.log(now, format!("the operator has accepted the loss of what {} lacks", self.name(node)));
            (self.promise.last, self.promise.unsettled) = (None, true);
            self.published.loss_accepted = true;
        } else if node < self.members() {
            self.judge_loss(node, at, now);
            self.judge_chosen_failover(node, at, now);
        }
        self.promise.chosen_failover = None;
        // A leader that was lost between two sync standbys is promoted again with an empty key, like any other member.
        for standby in (0..self.members()).filter(|it| !self.published.sync_standbys.contains(it)) {
            self.promise.protects[standby] = None;
        }
        self.judge_takeover(node, at, branch, "is promoted", now);
    }

    /// A diverged member is not promoted, and asynchronous loss is bounded.
    fn judge_loss(&mut self, node: usize, at: Position, now: Mono) {
        let what = format!("{} is promoted at {}", self.name(node), self.wal.show(at));
        // A known limit: in asynchronous mode, the winner still streams from its former upstream.
        let was_on_history = self.nodes[node].availability.on_history >= self.nodes[node].acquired;
        if self.is_diverged(at) && !(was_on_history && self.promise.level == Level::BoundedLoss) {
            self.violate(now, format!("{what}, which has diverged from the published timeline"));
        }
        let (lag, allowed) = (self.lag(at), self.published.maximum_lag.unwrap_or(MAXIMUM_LAG));
        let is_tolerated = self.published.loss_accepted || self.hides_lag(at, allowed);
        if self.promise.level == Level::BoundedLoss && lag > allowed && !is_tolerated {
            let text =
                format!("loss exceeds maximum_lag_on_failover: {what}, without {lag} bytes of the published WAL");
            self.violate(now, text);
        }
    }

    /// So does a primary that reacquires the key after another member was promoted. In quorum mode it may do so if that
    /// member acknowledged nothing, and in asynchronous mode always. Its WAL is authoritative from then on.
    pub(super) fn judge_return(&mut self, node: usize, now: Mono) {
        // A primary that was promoted by hand has taken the key.
        if let Some(at) = self.nodes[node].server.end().filter(|at| self.is_foreign(*at) && self.leads(node, now)) {
            self.foreign_branches.retain(|branch| *branch != at.branch);
            self.judge_takeover(node, at, at.branch, "leads", now);
        }
        let may_return = self.promise.level != Level::NoLoss || self.promise.quorum;
        if !may_return || !self.leads(node, now) {
            return;
        }
        let Some((at, newest)) = self.nodes[node].server.end().zip(self.promise.newest) else { return };
        if !self.wal.contains(at, Position { branch: newest, lsn: Lsn(0) }) {
            self.judge_loss(node, at, now);
            self.judge_takeover(node, at, at.branch, "goes on", now);
        }
    }

    /// The commits that this member must have to take over. After a standby was restored from a snapshot, those are the
    /// commits up to the published `confirmed` and all that a reachable member has.
    fn required(&self, node: usize) -> Option<Position> {
        let last = self.promise.last?;
        if !self.promise.restored {
            return Some(last);
        }
        let since = self.nodes[node].acquired - self.grace(REACHABLE);
        let reachable = (0..self.members()).filter(|other| self.could_fetch(node, *other, since));
        let copies = reachable.filter_map(|other| self.nodes[other].server.end()).chain(self.published.confirmed);
        Some(self.wal.along(last, copies.map(|copy| self.wal.common(copy, last)).max()?))
    }

    fn judge_takeover(&mut self, node: usize, at: Position, branch: BranchId, how: &str, now: Mono) {
        self.promise.newest = Some(branch);
        if let Some(required) = self.required(node)
            && !self.wal.contains(at, required)
        {
            let (name, at, required) = (self.name(node), self.wal.show(at), self.wal.show(required));
            self.violate(now, format!("acknowledged commits are lost: {name} {how} at {at} without {required}"));
        }
        self.promise.last = self.promise.last.map(|last| self.wal.along(last, self.wal.common(at, last)));
    }
}
