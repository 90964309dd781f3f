//! Publishes the agent's state as immutable snapshots for the REST API.

use crate::api::{Snapshot, own_metrics};
use crate::cluster::{Cluster, DataDir, GuardState, NodeStatus, PgState, Readiness, Role, ServerFacts};
use crate::config::Settings;
use crate::ha::memory::ScheduledRestart;
use crate::ha::{Memory, ServerReport, WatchdogReport};
use crate::types::{Mono, Wall};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// Returns the numbers of queued and of lost log lines.
pub type LogQueue = Arc<dyn Fn() -> (usize, u64) + Send + Sync>;

pub struct SnapshotPublisher {
    state: Snapshot,
    channel: watch::Sender<Arc<Snapshot>>,
    log_queue: LogQueue,
}

impl SnapshotPublisher {
    /// Returns the publisher and a receiver for readers to clone. The server counts as stopped until its first report.
    #[must_use]
    pub fn new(settings: Arc<Settings>, now: Mono, log_queue: LogQueue) -> (Self, watch::Receiver<Arc<Snapshot>>) {
        let state = Snapshot {
            settings,
            cluster: None,
            dcs_last_seen: None,
            lease_until: None,
            server: nothing_known(now),
            status: None,
            replica_timeline: None,
            replication_fault: None,
            unfenced_primary: None,
            ballot: None,
            last_switchover: None,
            foreign_standby_names: Vec::new(),
            scheduled_restart: None,
            cycle_started: now,
            cycle_open: false,
            watchdog_failed: false,
            guard: None,
            failsafe_until: None,
            log_queue: log_queue(),
        };
        let (channel, receiver) = watch::channel(Arc::new(state.clone()));
        (Self { state, channel, log_queue }, receiver)
    }

    pub fn publish(&mut self) {
        self.state.log_queue = (self.log_queue)();
        self.channel.send_replace(Arc::new(self.state.clone()));
    }

    /// Sets the expiry of the leader lease and publishes a change immediately.
    pub fn lease(&mut self, until: Option<Mono>) {
        if self.state.lease_until != until {
            self.state.lease_until = until;
            self.publish();
        }
    }

    /// Sets until when failsafe mode is active. Published with the next snapshot.
    pub fn failsafe(&mut self, until: Option<Mono>) {
        self.state.failsafe_until = until;
    }

    #[must_use]
    pub fn role(&self) -> Role {
        self.state.server.role
    }

    /// The holder of the leader lock at the last DCS read, if that read is younger than `age`.
    #[must_use]
    pub fn leader(&self, age: Duration, now: Mono) -> Option<String> {
        let (cluster, _) = self.state.cluster.as_ref().filter(|(_, at)| now.since(*at) < age)?;
        cluster.leader_name().map(|name| name.as_str().to_owned())
    }

    /// Publishes immediately, so that a hung cycle is visible.
    pub fn cycle_started(&mut self, now: Mono) {
        (self.state.cycle_started, self.state.cycle_open) = (now, true);
        self.publish();
    }

    /// Publishes immediately.
    pub fn cycle_ended(&mut self) {
        self.state.cycle_open = false;
        self.publish();
    }

    /// Records a DCS read.
    pub fn cluster(&mut self, cluster: Arc<Cluster>, now: Mono, wall: Wall) {
        self.state.cluster = Some((cluster, now));
        self.state.dcs_last_seen = Some(wall);
    }

    pub fn server(&mut self, report: ServerReport) {
        self.state.server = report;
    }

    #[must_use]
    pub fn newest_server(&self) -> ServerReport {
        self.state.server.clone()
    }

    pub fn status(&mut self, status: Option<NodeStatus>, now: Mono) {
        self.state.status = status.map(|s| (Arc::new(s), now));
    }

    /// Sets the watchdog's state. The guard's state is published immediately, including its metric.
    pub fn watchdog(&mut self, report: WatchdogReport) {
        self.state.watchdog_failed = report.required && !report.healthy;
        let state = report.guard;
        metrics::gauge!(own_metrics::GUARD_ARMED).set(f64::from(u8::from(state == GuardState::Armed)));
        if self.state.guard != state.word() {
            self.state.guard = state.word();
            self.publish();
        }
    }

    /// Copies the rules' findings about replication.
    pub fn standby(&mut self, memory: &Memory) {
        self.state.replica_timeline = memory.last_timeline.get();
        self.state.replication_fault = memory.fault.get();
        self.state.unfenced_primary = memory.candidacy.unfenced_primary().map(str::to_owned);
        self.state.last_switchover = memory.switchover.state();
        self.state.ballot = memory.attachment.ballot;
        self.state.foreign_standby_names = memory.sync.senders().foreign.to_vec();
    }

    pub fn scheduled_restart(&mut self, restart: Option<ScheduledRestart>) {
        self.state.scheduled_restart = restart;
    }

    /// Publishes immediately.
    pub fn settings(&mut self, settings: Arc<Settings>) {
        self.state.settings = settings;
        self.publish();
    }

    /// The start of the current or last cycle.
    #[must_use]
    pub fn last_start(&self) -> Mono {
        self.state.cycle_started
    }
}

/// The server's state before its first report.
pub(in crate::actors) fn nothing_known(now: Mono) -> ServerReport {
    ServerReport {
        state: PgState::Stopped,
        state_since: now,
        role: Role::Uninitialized,
        facts: ServerFacts::without_server(now, DataDir::Empty),
        readiness: Readiness::Unknown,
        probed_at: None,
        task_activity: String::new(),
        version: None,
        pending_restart: indexmap::IndexMap::new(),
        job: None,
        ended: Vec::new(),
        promote_signal: None,
        pg_rewind_works: None,
        no_clients: false,
        last_stop: None,
        recovered_until: None,
        shutdown_checkpoint: None,
        connection_wait: std::time::Duration::ZERO,
        status_error: None,
    }
}
