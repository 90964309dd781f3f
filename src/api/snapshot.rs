//! The agent's state as the REST server sees it: immutable, replaced whole.

use crate::cluster::{Cluster, NodeStatus, ReplicationFault, WalEnd};
use crate::config::Settings;
use crate::ha::ServerReport;
use crate::ha::memory::ScheduledRestart;
use crate::types::{Mono, Timeline, Wall};
use std::sync::Arc;

/// One state of the agent.
#[derive(Clone, Debug)]
pub struct Snapshot {
    /// Settings in force.
    pub settings: Arc<Settings>,
    /// The cluster as last read, and when. Valid for `ttl` after that (DCS-05).
    pub cluster: Option<(Arc<Cluster>, Mono)>,
    /// Wall-clock moment of the last successful read of the store.
    pub dcs_last_seen: Option<Wall>,
    /// The leader key is ours until then: `/primary` turns 503 at that moment even if nothing else moves.
    pub lease_until: Option<Mono>,
    /// The server as its supervisor reports it.
    pub server: ServerReport,
    /// The last answer of the server, and when.
    pub status: Option<(Arc<NodeStatus>, Mono)>,
    /// The standby's timeline as it was last known, from its WAL receiver or a replication connection (HA-44).
    pub replica_timeline: Option<Timeline>,
    /// Why the standby cannot follow the leader, as of the last cycle.
    pub replication_fault: Option<ReplicationFault>,
    /// The former leader whose agent is gone and whose server this member found writable in the last race.
    pub unfenced_primary: Option<String>,
    /// Members whose names a foreign replication connection to this primary uses.
    pub foreign_standby_names: Vec<String>,
    /// A restart for later.
    pub scheduled_restart: Option<ScheduledRestart>,
    /// Start of the present or last cycle (for /liveness).
    pub cycle_started: Mono,
    /// That cycle has not ended yet.
    pub cycle_open: bool,
    /// The watchdog is required and not usable.
    pub watchdog_failed: bool,
    /// The state of the guard process, where one is to be used.
    pub guard: Option<&'static str>,
    /// Fail-safe mode holds the primary up until then: this one, or one that has called.
    pub failsafe_until: Option<Mono>,
    /// Log lines that wait to be written, and lines lost.
    pub log_queue: (usize, u64),
}

impl Snapshot {
    /// The replication fault, given the server's latest answer. Divergence shows here before the next cycle finds it.
    #[must_use]
    pub fn fault_with(&self, status: Option<&NodeStatus>) -> Option<ReplicationFault> {
        let standby = status.filter(|status| status.in_recovery && self.settings.global.standby_cluster.is_none());
        let known = standby.zip(self.cluster.as_ref());
        let diverged = known.is_some_and(|(status, (cluster, _))| {
            let end = status.wal_end();
            let timeline = end.timeline().or(self.replica_timeline.max(status.control_timeline));
            cluster.lineage().locate(WalEnd { timeline, ..end }).is_none()
        });
        diverged.then_some(ReplicationFault::Diverged).or(self.replication_fault)
    }
}
