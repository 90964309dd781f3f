//! The agent's state for one request: a snapshot and the server's last status, read once for both status code and body.

use super::Snapshot;
use crate::cluster::{Cluster, MemberTags, NodeStatus, PgState, ReplicationFault, Role};
use crate::config::settings::SynchronousMode;
use crate::ha::JobPhase;
use crate::ha::shutdown::LONG_CHECKPOINT;
use crate::reports::Progress;
use crate::types::{Lsn, Mono, Timeline};
use serde_json::{Map, Value};
use std::ops::Range;
use std::sync::Arc;

/// The agent's state at one moment.
#[derive(Clone, Debug)]
pub struct Facts {
    pub snapshot: Arc<Snapshot>,
    /// `None` if the server does not respond or is not in a state to.
    pub status: Option<Arc<NodeStatus>>,
    pub now: Mono,
    /// This member holds the leader lock.
    pub leader: bool,
    /// Progress of a long operation. Set only by handlers that show it.
    pub progress: Option<Progress>,
    /// The state of the guard process. Set only by handlers that show it.
    pub guard: Option<&'static str>,
    /// Set only for GET /patroni.
    pub for_election: Option<ForElection>,
    /// The cluster, if the last view of it is still valid.
    pub cluster: Option<Arc<Cluster>>,
}

/// Adds the fields that only elections read to the status.
#[derive(Clone, Copy, Debug)]
pub struct ForElection {
    /// From a snapshot that is older than the status, so that a vote never comes with an earlier position.
    pub ballot: Option<u64>,
}

impl Facts {
    #[must_use]
    pub fn new(snapshot: Arc<Snapshot>, status: Option<Arc<NodeStatus>>, now: Mono) -> Self {
        let leader = snapshot.lease_until.is_some_and(|until| until > now);
        let ttl = snapshot.settings.global.regular_ttl();
        let cluster = snapshot.cluster.as_ref().filter(|(_, at)| now.since(*at) < ttl).map(|(c, _)| Arc::clone(c));
        let status = status.filter(|_| may_respond(snapshot.server.state));
        Self { snapshot, status, now, leader, progress: None, guard: None, for_election: None, cluster }
    }

    /// `role` in the status. The server's own report takes precedence.
    #[must_use]
    pub fn role(&self) -> Role {
        match &self.status {
            Some(status) if !status.in_recovery => Role::Primary,
            Some(_) if !self.standby_cluster() => Role::Replica,
            _ => self.snapshot.server.role,
        }
    }

    /// `state` in the status. `None` ("unknown") if the server should respond but does not.
    #[must_use]
    pub fn state(&self) -> Option<PgState> {
        let state = self.snapshot.server.state;
        (self.status.is_some() || state != PgState::Running).then_some(state)
    }

    /// Maintenance mode.
    #[must_use]
    pub fn paused(&self) -> bool {
        self.snapshot.settings.global.pause
    }

    #[must_use]
    pub fn failsafe_active(&self) -> bool {
        self.snapshot.failsafe_until.is_some_and(|until| until > self.now)
    }

    #[must_use]
    pub fn standby_cluster(&self) -> bool {
        self.snapshot.settings.global.standby_cluster.is_some()
    }

    /// The mode in which this server is a synchronous standby; `Off` if it is not one.
    #[must_use]
    pub fn synchronous_standby(&self) -> SynchronousMode {
        let settings = &self.snapshot.settings;
        let listed = self.cluster.as_ref().is_some_and(|c| c.sync.matches(&settings.name, false));
        if listed && self.status.is_some() && self.role() == Role::Replica && !self.standby_cluster() {
            settings.global.synchronous_mode
        } else {
            SynchronousMode::Off
        }
    }

    /// The end of WAL on the upstream server, as last reported to the WAL receiver.
    #[must_use]
    pub fn upstream_end(&self) -> Lsn {
        self.standby().and_then(|s| s.receiver.as_ref()?.latest_end_lsn).unwrap_or_default()
    }

    /// The best known position of the leader.
    #[must_use]
    pub fn leader_position(&self) -> Lsn {
        self.cluster.as_ref().map_or(Lsn(0), |c| c.last_lsn()).max(self.upstream_end())
    }

    /// Replayed position of a standby, else 0.
    #[must_use]
    pub fn replayed(&self) -> Lsn {
        self.standby().and_then(|s| s.replay_lsn).unwrap_or_default()
    }

    /// Received position of a standby, else 0. Falls back to the replayed position if nothing was received.
    #[must_use]
    pub fn received(&self) -> Lsn {
        let received = self.standby().and_then(|s| s.receive_lsn).filter(|l| l.0 != 0);
        received.unwrap_or_else(|| self.replayed())
    }

    /// The server's status if it is a standby.
    #[must_use]
    pub fn standby(&self) -> Option<&NodeStatus> {
        self.status.as_deref().filter(|s| s.in_recovery)
    }

    /// `streaming` or `in archive recovery`, for a standby of version 9.6 or later.
    #[must_use]
    pub fn replication_state(&self) -> Option<&'static str> {
        let standby = self.standby()?;
        let version = self.snapshot.server.version?;
        if !version.at_least(90_600) {
            return None;
        }
        if standby.receiver.as_ref().is_some_and(|r| r.status == "streaming") {
            return Some("streaming");
        }
        let restore = if version.at_least(120_000) {
            standby.restore_command.as_deref()
        } else {
            self.snapshot.settings.postgresql.recovery_conf.get("restore_command").map(String::as_str)
        };
        restore.is_some_and(|c| !c.is_empty()).then_some("in archive recovery")
    }

    /// Why the standby cannot follow the leader.
    #[must_use]
    pub fn replication_fault(&self) -> Option<ReplicationFault> {
        self.snapshot.fault_with(self.status.as_deref())
    }

    #[must_use]
    pub fn timeline(&self) -> Option<Timeline> {
        let status = self.status.as_deref()?;
        if !status.in_recovery {
            return Some(status.timeline);
        }
        let received = status.receiver.as_ref().map(|r| r.timeline).filter(|t| t.0 != 0);
        // The control data lags by a restartpoint. A member that has lost its sender must not appear to be behind.
        let known = || self.snapshot.replica_timeline.max(status.control_timeline).filter(|t| t.0 != 0);
        received.or_else(known)
    }

    /// The newest timeline known to the data directory. The last inspection may be older than the server's status.
    #[must_use]
    pub fn newest_on_disk(&self) -> Option<Timeline> {
        let newest = self.snapshot.server.facts.newest_timeline?;
        Some(newest.max(self.timeline().unwrap_or_default()))
    }

    /// The configured tags as published: boolean tags that are false are omitted.
    #[must_use]
    pub fn tags(&self) -> Map<String, Value> {
        self.configured_tags().published().0
    }

    #[must_use]
    pub fn noloadbalance(&self) -> bool {
        self.configured_tags().noloadbalance()
    }

    /// `failover_priority`; 0 for a member that must not become the leader.
    #[must_use]
    pub fn failover_priority(&self) -> i64 {
        self.configured_tags().failover_priority()
    }

    fn configured_tags(&self) -> MemberTags {
        MemberTags(self.snapshot.settings.tags.clone())
    }
}

/// Whether a server in this state may respond to a query.
#[must_use]
pub fn may_respond(state: PgState) -> bool {
    matches!(state, PgState::Running | PgState::Restarting | PgState::Starting)
}

/// The period of `long_checkpoint`, if this leader will announce its stop to the members' proxies.
#[must_use]
pub fn serving_period(snapshot: &Snapshot) -> Option<Range<Mono>> {
    long_checkpoint(snapshot).filter(|_| snapshot.settings.proxy.is_on() || snapshot.settings.pgbouncer.is_some())
}

/// When proxies send new clients to a leader that runs the checkpoint before a planned stop.
pub(super) fn long_checkpoint(snapshot: &Snapshot) -> Option<Range<Mono>> {
    let Snapshot { server, settings, .. } = snapshot;
    let job = server.job.as_ref().filter(|job| job.phase == JobPhase::Checkpoint && !job.cancelled)?;
    let (cluster, read_at) = snapshot.cluster.as_ref()?;
    let has_lock = cluster.leader_name()?.as_str() == settings.name;
    let is_primary = matches!(server.state, PgState::Running | PgState::Restarting) && !server.facts.recovery_files;
    (has_lock && is_primary).then(|| job.since + LONG_CHECKPOINT..*read_at + settings.global.ttl)
}
