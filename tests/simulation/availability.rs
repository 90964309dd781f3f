//! When each part of a member was last unavailable. The conditions of the promises are stated in these terms.

use super::parts::Part;
use super::run::STEP;
use super::world::{Inner, StoreFault};
use patroni::ha::JobKind;
use patroni::types::{Lsn, Mono};
use std::time::Duration;

/// A leader can still step down this long after its fault has ended and the cluster was seen to be healthy.
const AFTERMATH: Duration = Duration::from_secs(60);

/// Whether anything has happened that justifies a promotion.
#[derive(Default)]
pub struct Excuses {
    /// The last fault of the leader or of the DCS, or the last request of the operator.
    pub last: Mono,
    /// When the cluster was last healthy.
    pub healed: Mono,
}

/// The last step in which each condition was true.
#[derive(Default)]
pub struct Availability {
    /// The member was not operational.
    pub impaired: Mono,
    /// It had a fault between itself and the DCS.
    pub without_dcs: Mono,
    /// It had none.
    pub with_dcs: Mono,
    /// It could not reach the DCS or write its configuration.
    pub cannot_detach: Mono,
    /// It was a standby whose WAL had not diverged.
    pub on_history: Mono,
    /// Its agent was stalled.
    pub stalled: Mono,
    /// Its server was not a standby that accepts connections and has replayed its own WAL.
    no_standby: Mono,
    /// It could not receive WAL.
    not_receiving: Mono,
    /// Its status query hung, so it reported no position.
    pub silent: Mono,
    /// Its disk was full.
    pub full: Mono,
    /// Its tags or a broken part kept it from leading.
    pub barred: Mono,
    /// A foreign standby used its name.
    name_in_use: Mono,
    /// It lacked WAL that it had before it was restored from a snapshot.
    lacks_former_wal: Mono,
    /// The end of its WAL before that restore, until it has that much again.
    pub former_end: Option<Lsn>,
    /// The link to each other node was cut or slow.
    unlinked: [Mono; 4],
    /// It did not hold the leader key, served clients, or had an excuse.
    pub lock_justified: Mono,
    /// Its server had a process, or its crash recovery or start could not end.
    pub running: Mono,
    /// Since when it has answered 200 on /replica with diverged data.
    pub serves_diverged: Option<Mono>,
}

impl Inner {
    /// Whether the agent runs and can use the DCS, the disk and its server.
    pub fn is_operational(&self, node: usize) -> bool {
        let it = &self.nodes[node];
        let local = it.agent && !it.stalled && !it.off && !it.server.dead_disk && !it.server.frozen;
        local && it.store == StoreFault::default() && self.reaches_store(node)
    }

    /// A known limit: a crash recovery or a start that hangs keeps the lock until its own timeout.
    fn has_hung_start(&self, node: usize) -> bool {
        let it = &self.nodes[node];
        let job = || Some(it.snapshot.as_ref()?.borrow().server.job.as_ref()?.job.kind());
        it.server.is_broken(Part::Recovery)
            || it.server.dead_disk && matches!(job(), Some(JobKind::CrashRecovery | JobKind::Restart | JobKind::Follow))
    }

    pub(super) fn note_availability(&mut self, now: Mono) {
        for node in 0..self.members() {
            let operational = self.is_operational(node);
            let name_in_use = self.foreign.is_some_and(|foreign| foreign.has_name_of(node));
            let is_on_history = self.nodes[node].server.end().is_some_and(|end| !self.is_diverged(end));
            let is_barred = self.is_barred(node);
            let has_dcs = self.nodes[node].store == StoreFault::default() && self.reaches_store(node);
            let has_process = self.nodes[node].server.process.is_some() || self.has_hung_start(node);
            let it = &mut self.nodes[node];
            let (server, last) = (&it.server, &mut it.availability);
            // A restart can take less than one step.
            let replayed = server.process.as_ref().is_some_and(|p| now >= p.replayed_at && now.since(p.started) > STEP);
            // Its agent waits for the operator, and does not point it at a new primary.
            let has_target = server.is_broken(Part::Target);
            last.former_end.take_if(|former| server.end().is_none_or(|end| end.lsn >= *former));
            let conditions = [
                (&mut last.lacks_former_wal, last.former_end.is_some()),
                (&mut last.impaired, !operational),
                (&mut last.without_dcs, !has_dcs),
                (&mut last.with_dcs, has_dcs),
                (&mut last.cannot_detach, !has_dcs || server.dead_disk),
                (&mut last.on_history, is_on_history && server.is_standby(now)),
                (&mut last.full, server.is_broken(Part::Space)),
                (&mut last.silent, server.status_hangs()),
                (&mut last.barred, is_barred),
                (&mut last.stalled, it.stalled),
                (&mut last.running, has_process),
                (&mut last.no_standby, !server.is_standby(now) || !replayed),
                (&mut last.not_receiving, server.cannot_connect() || server.receives_nothing() || has_target),
                (&mut last.name_in_use, name_in_use),
            ];
            let links = last.unlinked.iter_mut().zip(self.cut[node].iter().map(|cut| *cut || self.slow_peers));
            conditions.into_iter().chain(links).filter(|(_, holds)| *holds).for_each(|(at, _)| *at = now);
        }
    }

    pub(super) fn check_excuse(&mut self, node: usize, now: Mono) {
        if node < self.members() && self.excuses.last + AFTERMATH < self.excuses.healed {
            self.violate(now, format!("no fault justifies the promotion of {}", self.name(node)));
        }
    }

    /// A standby that is to restart or stop asks the primary to stop waiting for it, before its server stops.
    pub fn note_stop_request(&mut self, node: usize, now: Mono) {
        self.nodes[node].availability.no_standby = now;
    }

    /// Whether the member has been an operational standby without interruption from `since` on.
    pub fn was_standby(&self, node: usize, since: Mono) -> bool {
        let last = &self.nodes[node].availability;
        last.impaired.max(last.no_standby) < since
    }

    /// Whether it has been able to receive WAL from `since` on.
    pub fn could_receive(&self, node: usize, since: Mono) -> bool {
        self.nodes[node].availability.not_receiving < since
    }

    /// Whether it has had as much WAL as before its last restore from `since` on.
    pub fn had_former_wal(&self, node: usize, since: Mono) -> bool {
        self.nodes[node].availability.lacks_former_wal < since
    }

    /// Whether the link between the two has worked from `since` on.
    pub fn was_linked(&self, node: usize, other: usize, since: Mono) -> bool {
        self.nodes[node].availability.unlinked[other] < since
    }

    /// Whether `node` has been able to stream from the standby `other` from `since` on.
    pub fn could_fetch(&self, node: usize, other: usize, since: Mono) -> bool {
        self.was_standby(other, since) && self.was_linked(node, other, since) && self.could_receive(node, since)
    }

    /// Whether no fault of its own has kept the member from being a sync standby of `leader` from `since` on.
    pub fn could_replicate(&self, node: usize, leader: usize, since: Mono) -> bool {
        let ends = self.nodes[leader].server.end().zip(self.nodes[node].server.end());
        node != leader
            && self.was_standby(node, since)
            && self.could_receive(node, since)
            && self.was_linked(node, leader, since)
            && self.nodes[node].availability.name_in_use < since
            && ends.is_some_and(|(theirs, mine)| self.wal.contains(theirs, mine))
    }
}
