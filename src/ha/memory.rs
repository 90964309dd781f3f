//! State that is carried from one cycle to the next.

use super::rewind::RewindState;
use super::sync::SyncMemory;
use super::takeover::{ArchiveMemory, Attachment, Takeover, is_default};
use super::{Exit, JobId, JobResult, Outcome, RequestId};
use crate::cluster::{Cluster, FailsafeCall, Member, Postmaster, ReplicationFault, Role, ScheduledRestartData};
use crate::types::{Lsn, Mono, Timeline, Wall};
use indexmap::IndexMap;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;

/// The rules' state between cycles. Only the right to lead, `scheduled_restart` and `bootstrapping` are read elsewhere.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Memory {
    /// When this member's leader lease expires.
    pub lease_until: Option<Mono>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub lock: LockMemory,
    /// The last cluster state that had a leader.
    pub last_led: Option<Arc<Cluster>>,
    /// Members that have dropped out of `last_led` under a short lease, and when.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub expired_members: Vec<(Member, Mono)>,
    pub scheduled_restart: Option<ScheduledRestart>,
    /// This process is bootstrapping the cluster.
    pub bootstrapping: bool,
    /// Requests that get their response when a job ends.
    pub waiting: Vec<(JobId, RequestId)>,
    /// When the local primary last responded to the status query or to a probe.
    #[serde(default)]
    pub last_sign: Option<Mono>,
    /// Since when the disk of the local primary has been full.
    #[serde(default)]
    pub disk_full_since: Option<Mono>,
    /// The last known local timeline.
    pub last_timeline: Option<Timeline>,
    /// The last known local WAL position.
    pub position: Option<Lsn>,
    /// When `primary_race_backoff` started to delay the leader race.
    pub backing_off_since: Option<Mono>,

    /// The current job and its name in the log.
    pub action: Option<(JobId, String)>,
    /// The previous cycle saw the cluster paused.
    pub was_paused: bool,
    /// This process has seen a running server or has run a callback for one.
    pub joined: bool,
    /// The callback to run once the server is up.
    pub start_event: Option<StartEvent>,
    /// The `on_stop` callback to run when a job has stopped this server.
    pub stop_event: Option<StopEvent>,
    /// The promotion for which `on_role_change` has run.
    pub announced_promotion: Option<JobId>,
    /// Divergence from the leader, and the checkpoint after a promotion.
    pub rewind: RewindState,
    /// A start after a failure was attempted. The next cycle without a job checks the result.
    pub recovering: bool,
    /// When crash recovery in single-user mode was tried in this outage.
    pub crash_recovery: Option<Mono>,
    pub demotion: Option<Demotion>,
    /// The server was stopped for a switchover during the current pause, so it may be rewound and started.
    pub switched_over_in_pause: bool,
    /// The timeout of the current start, from a restart request.
    pub start_timeout: Option<Duration>,
    /// The number of consecutive failed starts.
    pub failed_starts: u32,
    /// The earliest time for a retry of a failed start.
    pub start_not_before: Option<Mono>,
    /// Promotions that were started under the current lock and have not led to a running primary.
    #[serde(default)]
    pub promotion_attempts: u32,
    /// The server or the agent has been down since this member last won an election, began a promotion or ran as a
    /// primary.
    #[serde(default)]
    pub was_down: bool,
    /// The `pre_promote` script failed, so the lock must be released.
    pub pre_promote_failed: bool,
    /// Until when the leader race waits for other members to reappear in the DCS. Set once, at this process's first
    /// successful read.
    pub members_awaited: Option<Mono>,
    #[serde(default)]
    pub race: RaceMemory,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub takeover: Option<Box<Takeover>>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub attachment: Attachment,
    #[serde(default, skip_serializing_if = "is_default")]
    pub archive: ArchiveMemory,
    /// Since when the DCS refuses the reservation of a timeline.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reserving_since: Option<Mono>,
    /// The cluster's timeline for which the standby was restarted to leave an abandoned one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restarted_for: Option<Timeline>,
    /// After a failed `pre_promote` script or failed promotions, this member skips the leader race until this time.
    pub no_race_until: Option<Mono>,
    /// The bootstrap failed: the data directory is being moved aside.
    pub bootstrap_failed: bool,
    /// `post_bootstrap` succeeded, and the DCS keys have not been written yet.
    pub post_bootstrap_done: bool,
    /// A rewind failed, and a setting requires removing the data directory.
    pub remove_data: bool,
    /// The managed slots last seen on the local server (name, position, active).
    pub slots: Vec<(String, Option<Lsn>, bool)>,
    /// Member slots, and when each member was last present. Used by the leader only.
    pub retain_slots: IndexMap<String, Mono>,
    /// Local logical slots that may be unsafe to use after a promotion.
    pub unproven_slots: Vec<String>,
    /// `hot_standby_feedback` is enforced.
    pub feedback: bool,
    /// The progress of the agent's shutdown.
    pub process_end: Option<ProcessEnd>,
    pub sync: SyncMemory,
    #[serde(default)]
    pub failsafe: FailsafeMemory,
    /// Why the local standby cannot follow the leader.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replication_fault: Option<ReplicationFault>,
    /// The former leader, if its agent was down and its server accepted writes during the last leader race.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unfenced_primary: Option<String>,
    /// The local standby is not streaming although its upstream is ahead.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stall: Option<Stall>,
    /// When the data directory was last reinitialized because of missing WAL.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copied_for_wal_at: Option<Mono>,
    /// The primary has WAL that is not flushed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wal_stall: Option<WalStall>,
    /// The replay position during a promotion, and since when it has not moved.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub promotion_replay: Option<(Lsn, Mono)>,
    #[serde(default, skip_serializing_if = "OperationMemory::is_empty")]
    pub operation: OperationMemory,
    /// The restored timeline for which this agent has begun to replace the data directory.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copied_for: Option<Timeline>,
}

/// This member's view of the operation that is under way.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct OperationMemory {
    /// The current step, and when this member first saw it. Deadlines need no synchronized clocks.
    pub step: Option<(String, Mono)>,
    /// Since when no member has held the leader lock.
    pub unlocked_since: Option<Mono>,
    /// Since when the member whose step it is has had no key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub absent_since: Option<Mono>,
    /// The replay position of a standby that is about to stop, and since when it has not moved.
    pub replay: Option<(Lsn, Mono)>,
    /// What the operation does with the local server.
    pub claim: Option<ServerClaim>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ServerClaim {
    /// It restarts the server as soon as that is no longer a synchronous standby.
    Restart,
    /// No other rule and no request may start or stop the server.
    Exclusive,
    /// The same for a long time, so the leader must not retain WAL for this member.
    Parked,
}

impl OperationMemory {
    fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Whether only the operation may start or stop the server.
    #[must_use]
    pub fn owns_server(&self) -> bool {
        matches!(self.claim, Some(ServerClaim::Exclusive | ServerClaim::Parked))
    }
}

/// For how long this member has held the leader lock without serving clients.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct LockMemory {
    /// The sum of its waits before `waiting_since`. A job does not reset it, because it may fail again and again.
    pub waited: Duration,
    pub waiting_since: Option<Mono>,
    /// The furthest replay position.
    pub replayed: Option<Lsn>,
    /// Since when the rules have neither renewed nor released the lock.
    pub unattended_since: Option<Mono>,
}

impl LockMemory {
    #[must_use]
    pub fn waited_at(&self, now: Mono) -> Duration {
        self.waited.saturating_add(now.since(self.waiting_since.unwrap_or(now)))
    }
}

/// A flush position of the primary with unflushed WAL behind it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct WalStall {
    pub lsn: Lsn,
    /// When it was first seen.
    pub since: Mono,
    /// Since when every status has shown a process that waits for WAL I/O.
    pub waiting_since: Option<Mono>,
    /// A commit was written to force a flush.
    pub forced: bool,
    /// The timeout has passed.
    pub is_overdue: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct RaceMemory {
    /// The time of the first election since the leader was lost.
    pub since: Option<Mono>,
    /// After a failed attempt, this member does not take the lock in order to catch up until this time.
    pub no_catch_up_until: Option<Mono>,
    /// The newest timeline that any member reported in the last election.
    pub newest_seen: Option<Timeline>,
    /// A read of the DCS has failed since the last one that showed a leader.
    #[serde(default)]
    pub has_missed_reads: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct FailsafeMemory {
    /// All members that could take over: the `failsafe` key as last read, plus what this member may have written since.
    pub members: Option<IndexMap<String, String>>,
    /// Until when all of them have consented to this member staying primary.
    pub until: Option<Mono>,
    /// The WAL positions that they reported.
    pub positions: IndexMap<String, Lsn>,
    /// When any consent given by an earlier agent process of this member has certainly expired.
    pub promised_until: Option<Mono>,
    /// Members that are kept in the map although their keys have expired, and since when.
    #[serde(default, skip_serializing_if = "IndexMap::is_empty")]
    pub absent_since: IndexMap<String, Mono>,
    /// When the host names in the map were last looked up.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resolved_at: Option<Mono>,
}

/// A primary whose failsafe request this member has accepted.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct FailsafeCaller {
    pub call: FailsafeCall,
    /// When the consent expires.
    pub until: Mono,
}

impl Memory {
    /// When the right to lead expires, whether it comes from the leader lock or from failsafe mode.
    #[must_use]
    pub fn leads_until(&self) -> Option<Mono> {
        self.lease_until.max(self.failsafe.until)
    }

    /// The right to lead as reported to the REST API and proxies: `None` as soon as a demotion starts. The recorded
    /// lease lasts longer, so that the fence does not act early.
    #[must_use]
    pub fn shown_lease(&self) -> Option<Mono> {
        self.leads_until().filter(|_| self.demotion.is_none())
    }

    /// Until when failsafe mode is reported as active for this primary.
    #[must_use]
    pub fn shown_failsafe(&self) -> Option<Mono> {
        self.failsafe.until.filter(|_| self.demotion.is_none())
    }

    /// Records the right to lead that an outcome gives, if any.
    pub fn note_right(&mut self, outcome: &Outcome) {
        match (outcome, outcome.right_to_lead()) {
            (Outcome::Failsafe { .. }, Some(until)) => self.failsafe.until = Some(until),
            (_, Some(until)) => self.lease_until = Some(until),
            (_, None) => {}
        }
    }
}

/// A standby that makes no progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stall {
    /// The end of its WAL.
    pub position: Lsn,
    /// When to check next whether the upstream still has the following WAL.
    pub probe_at: Mono,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ScheduledRestart {
    pub at: Wall,
    /// As shown in the member key.
    pub data: ScheduledRestartData,
}

/// The callback to run once the server is up. A role change replaces `on_start` and `on_restart`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StartEvent {
    /// `on_start`.
    Start,
    /// `on_restart`.
    Restart,
    /// `on_role_change`, as soon as the start has finished, even if it failed.
    RoleChange(Role),
}

impl StartEvent {
    /// The event for a start as a standby. It is a role change if callbacks have already seen the server (`joined`) in
    /// another role.
    #[must_use]
    pub fn of_standby(before: Role, role: Role, joined: bool) -> Self {
        let standbys = [Role::Replica, Role::StandbyLeader];
        let change = matches!(before, Role::Primary | Role::Promoted | Role::Demoted)
            || before != role && standbys.contains(&before) && standbys.contains(&role);
        if change && joined { Self::RoleChange(role) } else { Self::Start }
    }
}

/// A server that a job is about to stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StopEvent {
    pub job: JobId,
    pub postmaster: Postmaster,
    /// The role to pass to `on_stop`.
    pub role: Role,
}

/// How a primary is taken out of service.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DemoteMode {
    /// The DCS is unreachable: fast stop, lock untouched, then start as a standby without an upstream.
    Offline,
    /// A requested failover: checkpoint, fast stop, then release the lock and publish the final position.
    Graceful,
    /// The primary is unhealthy: immediate stop, then release the lock.
    Immediate,
    /// The lock is lost: immediate stop, leader key untouched.
    ImmediateNolock,
    /// The cluster became a standby cluster: fast stop, archive the shutdown checkpoint, then follow the remote server.
    /// The lock is kept, or handed over if archiving is off.
    Cluster,
}

impl DemoteMode {
    /// The name in log lines.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Offline => "offline",
            Self::Graceful => "graceful",
            Self::Immediate => "immediate",
            Self::ImmediateNolock => "immediate-nolock",
            Self::Cluster => "demote-cluster",
        }
    }

    /// Whether the server is stopped without a shutdown checkpoint.
    #[must_use]
    pub fn is_immediate(self) -> bool {
        matches!(self, Self::Immediate | Self::ImmediateNolock)
    }

    /// Whether this demotion releases the leader lock once the server is down.
    #[must_use]
    pub fn releases(self) -> bool {
        matches!(self, Self::Graceful | Self::Immediate)
    }

    /// Whether the leader lock is renewed while the server stops.
    #[must_use]
    pub fn keeps_lock(self) -> bool {
        self.releases() || self == Self::Cluster
    }
}

/// The archiving state of the WAL segment that contains the shutdown checkpoint.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Archiving {
    /// It is not archived.
    #[default]
    Off,
    /// It will be archived as soon as the server is down.
    Due,
    /// The job has been started.
    Begun(JobId),
}

/// A demotion in progress: stop, release the lock, wait for a new leader, start as a standby.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Demotion {
    pub mode: DemoteMode,
    /// The stop job, once started.
    pub stop: Option<JobId>,
    /// Its result.
    pub stopped: Option<JobResult>,
    /// The role to pass to `on_stop`.
    pub role: Role,
    pub archiving: Archiving,
    /// The leader lock has been released.
    pub released: bool,
    /// Until when to wait for a new leader, once the server is down and the lock is released.
    pub wait_until: Option<Mono>,
}

/// The progress of the agent's shutdown.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ProcessEnd {
    pub exit: Exit,
    /// When the shutdown began.
    pub since: Mono,
    /// The stop job, once started.
    pub stop: Option<JobId>,
    /// Its result.
    pub stopped: Option<JobResult>,
    /// The first stop failed and was retried in immediate mode. There is no third attempt.
    pub escalated: bool,
    /// The leader lock has been released.
    pub released: bool,
}

impl ProcessEnd {
    #[must_use]
    pub fn new(exit: Exit, now: Mono) -> Self {
        Self { exit, since: now, stop: None, stopped: None, escalated: false, released: false }
    }
}
