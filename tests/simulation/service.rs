//! What clients can expect at any time: a primary if a member is fit to be one, and no reads of diverged data.

use super::model_config::MAXIMUM_LAG;
use super::model_peers::facts;
use super::parts::Part;
use super::promise::Level;
use super::wal::Position;
use super::world::Inner;
use patroni::api::call::Target;
use patroni::api::health;
use patroni::types::{Mono, Timeline};
use std::time::Duration;

/// From the end of the lease to a writable primary: a `ttl` of waiting for absent members, some cycles, and catching up.
pub const TAKEOVER_BOUND: Duration = Duration::from_secs(90);
/// How long a leader may serve no client: `primary_start_timeout`, three `ttl`, and the jobs between these waits.
const IDLE_LEADER_BOUND: Duration = Duration::from_secs(300 + 90 + 60);
/// How long it may have no server process. Crash recovery and pg_rewind take seconds in the model.
const STOPPED_LEADER_BOUND: Duration = Duration::from_secs(90);
/// A member that can reach the DCS learns of a new timeline within two cycles.
const LEARN_BOUND: Duration = Duration::from_secs(20);

impl Inner {
    /// If a member is fit to lead, there is a primary within the bound, whether or not the lost members return.
    pub(super) fn check_takeover(&mut self, now: Mono) {
        let fit = self.is_leaderless(now).then(|| (0..self.members()).find(|n| self.is_fit(*n, now))).flatten();
        let Some(fit) = fit else {
            self.leaderless_since = None;
            return;
        };
        // The agents wait at least 20 s for absent members, whatever `ttl` is.
        let bound = self.grace(TAKEOVER_BOUND).max(TAKEOVER_BOUND * 2 / 3);
        if now.since(*self.leaderless_since.get_or_insert(now)) > bound {
            let (name, bound) = (self.name(fit), bound.as_secs());
            self.violate_once(now, format!("no primary for {bound} s although {name} is fit to lead"));
        }
    }

    /// A member that serves no client gives up the leader key within the bounds, if another one is fit to lead.
    pub(super) fn check_holder(&mut self, now: Mono) {
        for node in 0..self.members() {
            if !self.blocks_successor(node, now) {
                self.nodes[node].availability.lock_justified = now;
                continue;
            }
            let last = &self.nodes[node].availability;
            let (idle, stopped) = (now.since(last.lock_justified), now.since(last.lock_justified.max(last.running)));
            if idle > IDLE_LEADER_BOUND || stopped > STOPPED_LEADER_BOUND {
                self.violate_once(now, format!("{} keeps the leader key without serving clients", self.name(node)));
            }
        }
    }

    fn blocks_successor(&self, node: usize, now: Mono) -> bool {
        let it = &self.nodes[node];
        let serves = it.server.writable(now) || self.standby.section && it.server.ready(now);
        if serves || self.paused {
            return false;
        }
        let may_succeed = |other: usize| other != node && self.was_linked(node, other, now) && self.is_fit(other, now);
        (0..self.members()).any(|other| self.sees_as_leader(other, node) && may_succeed(other))
    }

    /// The key can outlast its last renewal, so only a read of the DCS shows the holder. A stored operation is exempt,
    /// because it has its own deadlines.
    fn sees_as_leader(&self, reader: usize, node: usize) -> bool {
        let Some(snapshot) = &self.nodes[reader].snapshot else { return false };
        let snapshot = snapshot.borrow();
        let Some((cluster, _)) = &snapshot.cluster else { return false };
        cluster.running_operation().is_none()
            && cluster.leader_name().and_then(|name| self.find(name.as_str())) == Some(node)
    }

    /// No server runs as a primary, and the leader key is free or held by a standby that nothing keeps from promoting.
    fn is_leaderless(&self, now: Mono) -> bool {
        let is_primary = |n: usize| self.nodes[n].server.process.as_ref().is_some_and(|p| !p.in_recovery);
        // A known limit: a winner that was restored from a snapshot keeps the lock while it catches up.
        let catches_up = |n: usize| !self.had_former_wal(n, now) && self.streams_from(n, now).is_some();
        let can_promote = |n: usize| self.was_standby(n, now) && self.could_receive(n, now) && !catches_up(n);
        let automatic = !self.paused && !self.awaits_unfenced_primary() && !self.standby.section;
        automatic && !(0..self.members()).any(is_primary) && self.holder(now).is_none_or(can_promote)
    }

    fn is_on_history(&self, at: Position) -> bool {
        !self.is_diverged(at) && !self.is_foreign(at)
    }

    /// The end of a member's WAL, if it is an operational standby that has not diverged.
    fn standby_end(&self, node: usize, now: Mono) -> Option<Position> {
        self.nodes[node].server.end().filter(|end| self.was_standby(node, now) && self.is_on_history(*end))
    }

    /// Whether the member could be promoted without breaking a promise, and could know that.
    pub(super) fn is_fit(&self, node: usize, now: Mono) -> bool {
        let Some(end) = self.standby_end(node, now).filter(|_| self.could_receive(node, now)) else { return false };
        // A reachable member on a later timeline has precedence. If it hangs or cannot start, it gets `primary_start_timeout`.
        let supersedes = |other: usize| {
            let it = &self.nodes[other];
            let cannot_start = it.server.dead_disk || it.server.broken.iter().any(|part| part.prevents_start());
            let is_stuck = it.server.frozen || it.server.status_hangs() || cannot_start && !it.server.ready(now);
            // A member that reports no position is judged by its newest history file.
            let has_later_file =
                it.server.data.as_ref().is_some_and(|d| d.newest_timeline > self.wal.timeline(end.branch));
            let later = |at: Position| {
                let has_forked = at.branch.0 > end.branch.0 && (is_stuck || !self.wal.contains(at, end));
                (has_forked || is_stuck && has_later_file) && self.is_on_history(at)
            };
            let precedes = |at: Position| later(at) || self.withholds_wal((other, at), (node, end), now);
            it.agent && self.linked(node, other) && it.server.end().is_some_and(precedes)
        };
        let outside_map = self.failsafe.on && !self.failsafe.map.contains(&node);
        if self.slow_peers || outside_map || (0..self.members()).any(supersedes) {
            return false;
        }
        // The timeouts of a winner that fails in its promotion come first. A standby with a recovery target counts as a
        // candidate, but its agent waits for the operator.
        let is_spoiled = |other: usize| {
            let spoils = |part: &Part| {
                *part == Part::Target || part.spoils_promotion() && (other == node || self.has_lease(other, now))
            };
            self.nodes[other].server.broken.iter().any(spoils)
        };
        let is_excluded = [Part::Space, Part::Mount, Part::Tag].iter().any(|it| self.nodes[node].server.is_broken(*it));
        if is_excluded || (0..self.members()).any(is_spoiled) {
            return false;
        }
        let bounded = self.lag(end) <= MAXIMUM_LAG;
        match self.promise.level {
            Level::BoundedLoss => bounded,
            Level::NoLoss => self.is_synchronous(node, end, now),
            Level::Suspended => {
                bounded && (self.published.sync_leader.is_none() || self.is_synchronous(node, end, now))
            }
        }
    }

    /// A known limit: `other` is ahead and cannot reach the DCS, and `node` cannot catch up from it. Either the agent of
    /// `node` is too young to know its address, or a wiped DCS does not know its timeline.
    fn withholds_wal(&self, (other, at): (usize, Position), (node, end): (usize, Position), now: Mono) -> bool {
        let last = &self.nodes[other].availability;
        let is_unproven = self.published.branch.is_none() && at.branch != end.branch;
        let is_unknown = is_unproven || self.nodes[node].agent_since > last.with_dcs;
        last.without_dcs == now && is_unknown && at != end && self.wal.contains(at, end)
    }

    /// Whether the position is on a timeline whose primary was lost before it had published it.
    fn is_unpublished(&self, at: Position) -> bool {
        let published = self.published.branch.map_or(Timeline(1), |(branch, _)| self.wal.timeline(branch));
        self.wal.timeline(at.branch) > published
    }

    /// The `sync` key names it, it has all acknowledged and confirmed WAL, and it reaches enough voters.
    fn is_synchronous(&self, node: usize, end: Position, now: Mono) -> bool {
        let key = &self.published;
        let complete = self.promise.last.into_iter().chain(key.confirmed).all(|at| self.wal.contains(end, at));
        // A known limit: the standby has followed a primary that was lost before it published its timeline, and the
        // voter has WAL beyond the start of that timeline.
        let is_left_behind = |at: Position| self.wal.has_diverged(at, end.branch);
        // Or the voter cannot change to that timeline, or is on an earlier one that was not published either.
        let is_elsewhere = |at: Position| at.branch.0 < end.branch.0 && self.is_unpublished(end);
        let is_stray = |at: Position| is_elsewhere(at) && self.is_unpublished(at);
        let cannot_follow = |n: usize| !self.could_receive(n, now) || self.nodes[n].server.is_broken(Part::Space);
        let is_usable = |n: usize| {
            let is_barred = |at| is_left_behind(at) || is_stray(at) || is_elsewhere(at) && cannot_follow(n);
            self.standby_end(n, now).is_some_and(|at| !is_barred(at))
        };
        let responds = |n: usize| self.was_linked(node, n, now) && !self.nodes[n].server.status_hangs();
        let votes = |n: &&usize| **n != node && responds(**n) && is_usable(**n);
        let elected = key.sync_standbys.contains(&node) && key.sync_standbys.iter().filter(votes).count() >= key.quorum;
        let has_stray_voter =
            key.quorum > 0 && key.sync_standbys.iter().any(|n| self.standby_end(*n, now).is_some_and(is_stray));
        complete && (elected || key.sync_leader == Some(node) && !has_stray_voter)
    }

    /// No member answers 200 on /replica with replayed WAL that is outside the history of the published timeline.
    pub(super) fn check_readers(&mut self, now: Mono) {
        // After a later promotion the published timeline is itself out of date.
        let published = self.published.branch.filter(|(branch, _)| self.promise.newest == Some(*branch));
        let bound = self.grace(LEARN_BOUND);
        for node in 0..self.members() {
            let published =
                published.filter(|_| !self.published.has_stale_history && !self.is_on_undetected_twin(node));
            let served = published.and_then(|(_, at)| Some((at, self.diverged_data_served(node, now)?)));
            let it = &mut self.nodes[node];
            let Some((published_at, replayed)) = served else {
                it.availability.serves_diverged = None;
                continue;
            };
            let since = *it.availability.serves_diverged.get_or_insert(now);
            let impaired = it.availability.impaired;
            // A new agent reads the DCS before it starts its server. One that was cut off starts it without the DCS.
            let started = it.server.process.as_ref().map_or(now, |p| p.started);
            let has_read = it.agent_since >= impaired || started > impaired + bound;
            let informed = has_read && started >= impaired && started > published_at + bound;
            if informed || now.since(since.max(impaired).max(published_at)) > bound {
                let (name, at) = (self.name(node), self.wal.show(replayed));
                let text = format!("readers are routed to diverged data: {name} answers 200 on /replica");
                if !self.violations.iter().any(|known| known.starts_with(&text)) {
                    self.violate(now, format!("{text} at {at}"));
                }
            }
        }
    }

    fn diverged_data_served(&self, node: usize, now: Mono) -> Option<Position> {
        let server = &self.nodes[node].server;
        let data = server.data.as_ref().filter(|_| server.is_standby(now))?;
        let replayed = Some(self.wal.along(data.end, data.replayed)).filter(|at| self.is_diverged(*at))?;
        (health::code(&Target::new("/replica", ""), &facts(self, node, now)?) == 200).then_some(replayed)
    }
}
