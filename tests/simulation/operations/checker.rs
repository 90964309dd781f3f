//! What operations must never do, across versions and across two clusters: lose an acknowledged commit without the
//! operator's consent, delete its last copy, or let two servers accept writes.

use crate::checker::{check_cycles, check_leases, check_unleased};
use crate::wal::{BranchId, Position};
use crate::world::Inner;
use patroni::types::{Mono, Timeline};

/// The losses that the operator has accepted in this episode.
#[derive(Clone, Copy, Default)]
pub struct Accepted {
    /// That of a failover within one cluster and one version: it is asynchronous or manual, or the `sync` key was lost.
    pub failover: bool,
    /// All commits after the target of a restore.
    pub restore: bool,
    /// A member has passed the point of no return of that restore.
    pub is_irreversible: bool,
    /// The DCS was restored after that, so it can still accept an abort.
    pub is_record_stale: bool,
    /// A rollback was requested before the restored data was in place.
    pub interrupts_install: bool,
    /// That rollback was aborted, which leaves no primary until it is requested again.
    pub has_no_data: bool,
    /// All commits of the new version, or since a restore.
    pub rollback: bool,
    /// All commits since a rollback.
    pub aborted_rollback: bool,
    /// What the other cluster lacks.
    pub other_cluster: bool,
}

impl Inner {
    fn root(&self, at: Position) -> BranchId {
        self.wal.ancestor(at.branch, Timeline(1)).unwrap()
    }

    /// The end of the previous version's WAL, if this position follows an upgrade.
    fn origin(&self, at: Position) -> Option<Position> {
        let root = self.root(at);
        self.operations.versions.iter().rfind(|version| version.data.end.branch == root).map(|version| version.origin)
    }

    /// Whether data at `at` has the rows of this commit.
    fn has_rows(&self, at: Position, commit: Position) -> bool {
        self.wal.contains(at, commit) || self.origin(at).is_some_and(|origin| self.has_rows(origin, commit))
    }

    pub(super) fn check_operations(&mut self, now: Mono) {
        check_leases(self, now);
        for node in 0..self.nodes.len() {
            check_unleased(self, node, now);
            check_cycles(self, node, now);
            if self.nodes[node].server.writable(now) {
                self.check_alone(node, now);
                self.check_commits(node, now);
            }
        }
        if let Some((last, _)) = self.operations.acknowledged
            && !self.nodes.iter().flat_map(|node| node.server.copies()).any(|data| self.has_rows(data.end, last))
        {
            self.violate_once(now, format!("the last copy of {} is deleted", self.wal.show(last)));
        }
    }

    /// A primary cannot know that its lease was lost with the DCS. That is no excuse for a primary in the other cluster.
    fn check_alone(&mut self, node: usize, now: Mono) {
        let is_excused = |other: usize| {
            let has_lost_lease = self.has_wiped_lease(node, now) || self.has_wiped_lease(other, now);
            has_lost_lease && self.cluster_of(node) == self.cluster_of(other)
        };
        if let Some(other) = (0..node).find(|other| self.nodes[*other].server.writable(now) && !is_excused(*other)) {
            self.violate_once(now, format!("two servers accept writes: {} and {}", self.name(other), self.name(node)));
        }
    }

    fn check_commits(&mut self, node: usize, now: Mono) {
        let end = self.nodes[node].server.end().unwrap();
        let (mut last, writer) = self.operations.acknowledged.unwrap_or((end, node));
        if !self.has_rows(end, last) {
            if !self.has_lease(node, now) {
                return;
            }
            let what = format!("{} leads at {} without {}", self.name(node), self.wal.show(end), self.wal.show(last));
            let Some(kept) = self.after_accepted_loss(end, last, self.cluster_of(node) != self.cluster_of(writer))
            else {
                self.operations.acknowledged = None;
                return self.violate(now, format!("acknowledged commits are lost: {what}"));
            };
            self.log(now, format!("accepted: {what}"));
            last = kept;
        }
        let confirmed = self.confirmed(&self.list(node, now), &self.connections(node, now), end.lsn);
        let newer = confirmed.map(|lsn| self.wal.along(end, lsn)).filter(|at| self.has_rows(*at, last));
        self.operations.acknowledged = Some((newer.unwrap_or(last), node));
    }

    /// The newest commit that remains. `None`: more is lost than the operator has accepted.
    fn after_accepted_loss(&mut self, end: Position, last: Position, is_other_cluster: bool) -> Option<Position> {
        let accepted = self.operations.accepted;
        if self.root(end) == self.root(last) {
            let is_accepted = if is_other_cluster { accepted.other_cluster } else { accepted.failover };
            let is_accepted = self.is_accepted_restore(end, last).unwrap_or(is_accepted);
            return is_accepted.then(|| self.wal.along(last, self.wal.common(end, last)));
        }
        let rolled_back = self.origin(last).filter(|origin| accepted.rollback && self.wal.contains(end, *origin));
        rolled_back.or(self.origin(end).filter(|origin| accepted.aborted_rollback && self.wal.contains(last, *origin)))
    }

    /// The servers that are switched on have one primary, and all others stream from it, directly or not.
    pub(super) fn is_healthy(&self, now: Mono) -> Result<(), (Option<usize>, &'static str)> {
        let primary = (0..self.nodes.len()).find(|node| self.leads(*node, now)).ok_or((None, "no primary"))?;
        let branch = |node: usize| self.nodes[node].server.end().map(|end| end.branch);
        for node in (0..self.nodes.len()).filter(|node| *node != primary && !self.nodes[*node].off) {
            let mut upstreams = std::iter::successors(Some(node), |next| self.streams_from(*next, now)).take(3);
            if !self.nodes[node].agent || !upstreams.any(|it| it == primary) || branch(node) != branch(primary) {
                return Err((Some(node), "a member does not follow the primary"));
            }
        }
        Ok(())
    }
}
