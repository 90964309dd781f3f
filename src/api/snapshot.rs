//! The agent's state as the REST server sees it. A snapshot is immutable and replaced entirely.

use crate::cluster::operation::RemoteServer;
use crate::cluster::{Cluster, NodeStatus, ReplicationFault, SwitchoverState, WalEnd};
use crate::config::Settings;
use crate::ha::ServerReport;
use crate::ha::memory::ScheduledRestart;
use crate::types::{Mono, Timeline, Wall};
use std::sync::Arc;

#[derive(Clone, Debug)]
pub struct Snapshot {
    /// The effective settings.
    pub settings: Arc<Settings>,
    /// The cluster as last read, and the time of the read. It is valid for `ttl`.
    pub cluster: Option<(Arc<Cluster>, Mono)>,
    /// Wall-clock time of the last successful DCS read.
    pub dcs_last_seen: Option<Wall>,
    /// Expiry of the leader lease. `/primary` returns 503 from then on, even if no new snapshot is published.
    pub lease_until: Option<Mono>,
    /// The supervisor's last report.
    pub server: ServerReport,
    /// The last status of the server, and its time.
    pub status: Option<(Arc<NodeStatus>, Mono)>,
    /// The standby's last known timeline, from its WAL receiver or a replication connection.
    pub replica_timeline: Option<Timeline>,
    /// Why the standby cannot follow the leader, as of the last cycle.
    pub replication_fault: Option<ReplicationFault>,
    /// A former leader whose agent is down and whose server this member found writable in the last leader race.
    pub unfenced_primary: Option<String>,
    /// The ballot for which this standby has detached, or 0. `None`: it does not vote.
    pub ballot: Option<u64>,
    pub last_switchover: Option<SwitchoverState>,
    /// Members whose names a foreign replication connection to this primary uses.
    pub foreign_standby_names: Vec<String>,
    pub scheduled_restart: Option<ScheduledRestart>,
    /// Start of the current or last cycle, for /liveness.
    pub cycle_started: Mono,
    /// That cycle is still running.
    pub cycle_open: bool,
    /// The watchdog is required and not usable.
    pub watchdog_failed: bool,
    /// The state of the guard process, if one is used.
    pub guard: Option<&'static str>,
    /// Until when failsafe mode keeps a primary running: this member, or one that has called it.
    pub failsafe_until: Option<Mono>,
    /// The numbers of queued and of lost log lines.
    pub log_queue: (usize, u64),
}

impl Snapshot {
    /// The servers of `standby_cluster.api_urls`.
    #[must_use]
    pub fn remote_servers(&self) -> Vec<RemoteServer> {
        let standby_cluster = self.settings.global.standby_cluster.iter();
        let servers = standby_cluster.flat_map(|it| it.addresses().into_iter().zip(&it.api_urls));
        servers.map(|((host, port), url)| RemoteServer { host, port, api_url: url.clone() }).collect()
    }

    /// A starting agent does not know its server's role yet, and a proxy would cut sessions for that.
    #[must_use]
    pub fn knows_role(&self) -> bool {
        self.cluster.is_some() && (!self.cycle_open || self.status.is_some())
    }

    /// The replication fault, given the server's latest status. Divergence is detected here before the next cycle finds
    /// it.
    #[must_use]
    pub fn fault_with(&self, status: Option<&NodeStatus>) -> Option<ReplicationFault> {
        let standby = status.filter(|status| status.in_recovery && self.settings.global.standby_cluster.is_none());
        let known = standby.zip(self.cluster.as_ref());
        let diverged = known.is_some_and(|(status, (cluster, _))| {
            let end = status.wal_end();
            let timeline = end.timeline().or(self.replica_timeline.max(status.control_timeline));
            cluster.lineage().locate_server(&self.settings.name, WalEnd { timeline, ..end }).is_none()
        });
        diverged.then_some(ReplicationFault::Diverged).or(self.replication_fault)
    }
}
