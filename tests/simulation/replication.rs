//! Streaming replication between the model's servers, and a standby outside the cluster.

use super::server::Source;
use super::wal::Position;
use super::world::Inner;
use patroni::cluster::{Postmaster, StopMode};
use patroni::types::{Lsn, Mono};
use std::time::Duration;

/// The bytes that a connection carries per step. Less is used where a standby's catch-up time matters.
const CARRIED: u64 = 256 * 1024;
const CARRIED_SLOWLY: u64 = 96 * 1024;
/// `wal_retrieve_retry_interval`.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// The time in which a leader reacts to a foreign connection: one `loop_wait` and the cycle itself.
const FOREIGN_REACTION: Duration = Duration::from_secs(15);

/// `wal_sender_timeout`.
pub(super) const SENDER_TIMEOUT: Duration = Duration::from_secs(60);

/// The WAL sender of a standby. It outlasts a standby that is lost without closing its connection.
#[derive(Clone, Copy)]
pub struct Sender {
    postmaster: Postmaster,
    last_reply: Mono,
}

/// A row of `pg_stat_replication`.
pub struct Connection {
    /// The node whose name is the `application_name`.
    pub name: usize,
    /// The node at the other end; `None` for the foreign standby.
    pub member: Option<usize>,
    pub flushed: Lsn,
    pub replayed: Lsn,
}

/// A standby outside the cluster that uses a member's name and no slot. It confirms all WAL at once.
#[derive(Clone, Copy, Debug)]
pub struct Foreign {
    name: usize,
    pub upstream: usize,
    /// Since when the upstream's agent has been able to see the connection and to write to the DCS.
    visible_since: Mono,
}

impl Foreign {
    /// Whether the leader has had the time to react to it.
    pub fn is_known(self, now: Mono) -> bool {
        now.since(self.visible_since) > FOREIGN_REACTION
    }

    pub fn has_name_of(self, node: usize) -> bool {
        self.name == node
    }
}

impl Inner {
    /// The foreign standby connects to the leader.
    pub fn connect_foreign(&mut self, name: usize, now: Mono) {
        let upstream = self.holder(now).filter(|leader| *leader != name);
        self.foreign = upstream.map(|upstream| Foreign { name, upstream, visible_since: now });
    }

    pub(super) fn stream_foreign(&mut self, now: Mono) {
        let Some(foreign) = self.foreign else { return };
        if !self.leads(foreign.upstream, now) || !self.is_operational(foreign.upstream) || self.paused {
            self.foreign = Some(Foreign { visible_since: now, ..foreign });
        }
    }

    /// The replication connections of this server, in the order of its WAL senders.
    pub fn connections(&self, node: usize, now: Mono) -> Vec<Connection> {
        let foreign = self.foreign.filter(|foreign| foreign.upstream == node).zip(self.nodes[node].server.end());
        let foreign =
            foreign.map(|(it, end)| Connection { name: it.name, member: None, flushed: end.lsn, replayed: end.lsn });
        let members = (0..self.nodes.len()).filter(|n| self.streams_from(*n, now) == Some(node)).filter_map(|n| {
            let server = &self.nodes[n].server;
            let (flushed, replayed) = (server.received()?, server.data.as_ref()?.replayed);
            Some(Connection { name: n, member: Some(n), flushed, replayed })
        });
        foreign.into_iter().chain(members).collect()
    }

    /// Whether the WAL receiver of this node is connected or tries to connect now.
    fn is_receiving(&self, node: usize, now: Mono) -> bool {
        let server = &self.nodes[node].server;
        let Some(process) = server.process.as_ref().filter(|p| p.in_recovery && p.stopping.is_none()) else {
            return false;
        };
        let starts = now < process.started + Duration::from_millis(100) || now < process.replayed_at;
        !server.frozen && !starts && (process.streaming || now >= process.connect_at && !self.waits_for_archive(node))
    }

    /// From which node this one streams now. PostgreSQL compares only timeline numbers and LSNs, so that can be a twin.
    pub fn streams_from(&self, node: usize, now: Mono) -> Option<usize> {
        let me = &self.nodes[node].server;
        if me.cannot_connect() || !self.is_receiving(node, now) {
            return None;
        }
        let Source { name, slot } = me.process.as_ref()?.upstream.as_ref()?;
        let source = self.upstream(node, name).filter(|s| *s != node && self.linked(node, *s))?;
        let server = &self.nodes[source].server;
        // A server that shuts down cleanly serves its standbys to the end.
        let stopping = server.process.as_ref().and_then(|p| p.stopping);
        let connected = me.process.as_ref()?.streaming;
        let finishes = connected && !server.frozen && stopping.is_some_and(|s| s.mode == StopMode::Fast);
        let data = server.data.as_ref().filter(|_| server.ready(now) || finishes)?;
        if slot.as_ref().is_some_and(|s| !data.slots.contains_key(s)) {
            return None;
        }
        let mine = me.end()?;
        let twin = self.wal.are_twins(mine.branch, data.end.branch) && mine.lsn <= data.end.lsn;
        let is_same_system = me.data.as_ref()?.system_id == data.system_id;
        (is_same_system && (twin || self.wal.contains(data.end, mine))).then_some(source)
    }

    /// A connecting standby fetches all history files of its upstream, even if its own WAL turns out to have diverged.
    fn fetch_history(&mut self, node: usize, now: Mono) {
        let server = &self.nodes[node].server;
        let process = server.process.as_ref().filter(|_| !server.cannot_connect() && self.is_receiving(node, now));
        let source = process.and_then(|p| p.upstream.as_ref()).and_then(|source| self.upstream(node, &source.name));
        let other = source.filter(|s| *s != node && self.linked(node, *s)).map(|s| &self.nodes[s].server);
        let Some(theirs) = other.filter(|s| s.ready(now)).and_then(|s| s.data.as_ref()) else { return };
        let (timeline, system_id) = (self.wal.timeline(theirs.end.branch), theirs.system_id);
        if let Some(data) = self.nodes[node].server.data.as_mut().filter(|data| data.system_id == system_id) {
            data.newest_timeline = data.newest_timeline.max(timeline);
        }
    }

    /// The standbys that have stopped responding to a WAL sender of this server.
    pub fn stalled_senders(&self, node: usize, now: Mono) -> Vec<usize> {
        let postmaster = self.nodes[node].server.process.as_ref().map(|process| process.postmaster);
        let is_stalled = |other: &usize| {
            let is_own = |it: Sender| Some(it.postmaster) == postmaster && now.since(it.last_reply) < SENDER_TIMEOUT;
            let it = &self.nodes[*other];
            it.sender.is_some_and(is_own)
                && (it.server.frozen || it.server.receives_nothing() || !self.linked(node, *other))
        };
        (0..self.nodes.len()).filter(is_stalled).collect()
    }

    /// Returns whether the WAL receiver has connected or exited.
    pub(super) fn stream(&mut self, node: usize, now: Mono) -> bool {
        self.fetch_history(node, now);
        let source = self.streams_from(node, now);
        if let Some(process) = source.and_then(|source| self.nodes[source].server.process.as_ref())
            && !self.nodes[node].server.receives_nothing()
        {
            self.nodes[node].sender = Some(Sender { postmaster: process.postmaster, last_reply: now });
        }
        let failed = source.is_none() && self.is_receiving(node, now);
        let server = &mut self.nodes[node].server;
        let Some(process) = &mut server.process else { return false };
        let changed = process.in_recovery && process.streaming != source.is_some();
        process.streaming = source.is_some();
        if failed {
            process.connect_at = now + RETRY_INTERVAL;
        }
        // What was received a step ago is replayed now.
        if let Some(data) =
            server.data.as_mut().filter(|_| process.in_recovery && now >= process.replayed_at && !server.frozen)
        {
            data.replayed = data.end.lsn;
        }
        let stalled = server.receives_nothing();
        if changed {
            let state = source.map_or("does not stream".to_owned(), |s| format!("streams from {}", self.name(s)));
            self.log(now, format!("{} {state}", self.name(node)));
        }
        // Now and then nothing arrives in a step.
        if let Some(end) = source.and_then(|s| self.nodes[s].server.end())
            && !stalled
            && self.rng.u32(0..4) != 0
        {
            let carried = if self.promise.slow { CARRIED_SLOWLY } else { CARRIED };
            let most = Lsn(self.nodes[node].server.received().unwrap_or_default().0 + carried);
            // Recovery never ends inside a record, so a standby that lacks the last commit lacks all of it.
            let most = if most < end.lsn { most.min(Lsn(end.lsn.0 - super::world::COMMIT_RECORD)) } else { most };
            self.receive_up_to(node, end, most);
        }
        changed
    }

    /// A primary that has shut down sends the rest of its WAL over every connection that works.
    pub(super) fn send_last_wal(&mut self, node: usize, now: Mono) {
        let Some(end) = self.nodes[node].server.end() else { return };
        for other in 0..self.nodes.len() {
            if self.streams_from(other, now) == Some(node) && !self.nodes[other].server.receives_nothing() {
                self.receive(other, end);
            }
        }
    }

    /// The standby receives all WAL of an upstream that is at `end`.
    pub(super) fn receive(&mut self, node: usize, end: Position) {
        self.receive_up_to(node, end, end.lsn);
    }

    fn receive_up_to(&mut self, node: usize, end: Position, most: Lsn) {
        let server = &mut self.nodes[node].server;
        let (Some(data), Some(process)) = (&mut server.data, &mut server.process) else { return };
        if self.wal.contains(end, data.end) {
            data.end = if end.lsn <= most { end } else { self.wal.along(end, most) };
            data.newest_timeline = data.newest_timeline.max(self.wal.timeline(data.end.branch));
            process.unusable = None;
        } else {
            process.unusable = Some(end.lsn.min(most));
        }
    }
}
