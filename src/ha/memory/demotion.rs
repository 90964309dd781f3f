//! A primary on its way to being a standby.
//!
//! Two primaries arise if the lock is released while the old one can still commit, and commits are lost if it is released
//! before a successor has them. So a demotion keeps this order:
//!
//! ```text
//! begin --> stop (Due, Running, Ended) --> archive --> release the lock --> await a new leader --> end
//! ```
//!
//! The [mode](DemoteMode) says which steps apply. The lock is released only with a proof that the server cannot write, which
//! can come before the end of the stop job: the shutdown checkpoint is one. A stop that fails, or outlasts the lock, is
//! [escalated](DemotionMemory::escalate) to an immediate one, and no transition leads back to a gentler mode. The wait keeps
//! this member from winning the election that it has just made necessary.

use crate::cluster::Role;
use crate::ha::{JobId, JobResult};
use crate::types::{Mono, UnchangedLsn};
use serde::{Deserialize, Serialize};

#[cfg_attr(test, macro_rules_attribute::apply(open_to_tests))]
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct DemotionMemory {
    current: Option<Demotion>,
}

impl DemotionMemory {
    /// `role` is that of the server before the stop.
    pub fn begin(&mut self, mode: DemoteMode, role: Role, archiving: Archiving) {
        self.current = Some(Demotion {
            mode,
            stop: StopJob::Due,
            role,
            archiving,
            released: false,
            wait_until: None,
            received: None,
            candidate_seen_at: None,
        });
    }

    pub fn stop_started(&mut self, job: JobId) {
        self.change(|demotion| demotion.stop = StopJob::Running(job));
    }

    /// A stop job has ended, which need not be that of the demotion.
    pub fn stop_ended(&mut self, job: JobId, result: &JobResult) {
        if let Some(demotion) = self.current.as_mut().filter(|demotion| demotion.stop.job() == Some(job)) {
            demotion.stop = StopJob::Ended(job, result.clone());
        }
    }

    /// Switches to the immediate counterpart of `mode`. Only an immediate stop that still runs is not replaced.
    pub fn escalate(&mut self, mode: DemoteMode) {
        self.change(|demotion| {
            if !demotion.mode.is_immediate() || demotion.stop.result().is_some() {
                demotion.stop = StopJob::Due;
            }
            demotion.mode = match mode {
                DemoteMode::Graceful | DemoteMode::Immediate | DemoteMode::Cluster => DemoteMode::Immediate,
                DemoteMode::Offline | DemoteMode::ImmediateNolock => DemoteMode::ImmediateNolock,
            };
        });
    }

    pub fn archiving_started(&mut self, job: JobId) {
        self.change(|demotion| demotion.archiving = Archiving::Begun(job));
    }

    /// The candidate of a switchover has responded, or another one has been named.
    pub fn candidate_seen(&mut self, now: Mono) {
        self.change(|demotion| demotion.candidate_seen_at = Some(now));
    }

    /// The furthest candidate has this much WAL, which is not all.
    pub fn await_candidate(&mut self, received: UnchangedLsn) {
        self.change(|demotion| demotion.received = Some(received));
    }

    pub fn lock_released(&mut self) {
        self.change(|demotion| demotion.released = true);
    }

    /// The server is down, and the other members get until this time to take the lock.
    pub fn await_leader(&mut self, until: Mono) {
        self.change(|demotion| demotion.wait_until = Some(until));
    }

    /// The server starts as a standby, or the agent's shutdown takes over.
    pub fn end(&mut self) {
        self.current = None;
    }

    fn change(&mut self, change: impl FnOnce(&mut Demotion)) {
        if let Some(demotion) = &mut self.current {
            change(demotion);
        }
    }

    #[must_use]
    pub fn get(&self) -> Option<&Demotion> {
        self.current.as_ref()
    }

    #[must_use]
    pub fn is_under_way(&self) -> bool {
        self.current.is_some()
    }

    #[must_use]
    pub fn mode(&self) -> Option<DemoteMode> {
        self.current.as_ref().map(|demotion| demotion.mode)
    }
}

/// A demotion in progress: stop, release the lock, wait for a new leader, start as a standby.
#[cfg_attr(test, macro_rules_attribute::apply(open_to_tests))]
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Demotion {
    mode: DemoteMode,
    #[serde(flatten)]
    stop: StopJob,
    /// The role to pass to `on_stop`.
    role: Role,
    archiving: Archiving,
    /// The leader lock has been released.
    released: bool,
    /// Until when to wait for a new leader, once the server is down and the lock is released.
    wait_until: Option<Mono>,
    /// The position of the furthest candidate, while the stopped primary of a switchover waits for one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    received: Option<UnchangedLsn>,
    /// When the candidate of a switchover last responded during the stop.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    candidate_seen_at: Option<Mono>,
}

impl Demotion {
    #[must_use]
    pub fn mode(&self) -> DemoteMode {
        self.mode
    }

    #[must_use]
    pub fn stop(&self) -> &StopJob {
        &self.stop
    }

    #[must_use]
    pub fn role(&self) -> Role {
        self.role
    }

    #[must_use]
    pub fn archiving(&self) -> Archiving {
        self.archiving
    }

    #[must_use]
    pub fn is_released(&self) -> bool {
        self.released
    }

    #[must_use]
    pub fn wait_until(&self) -> Option<Mono> {
        self.wait_until
    }

    #[must_use]
    pub fn received(&self) -> Option<UnchangedLsn> {
        self.received
    }

    #[must_use]
    pub fn candidate_seen_at(&self) -> Option<Mono> {
        self.candidate_seen_at
    }
}

/// The job that stops the server.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(from = "StopKeys", into = "StopKeys")]
pub enum StopJob {
    Due,
    Running(JobId),
    Ended(JobId, JobResult),
}

impl StopJob {
    #[must_use]
    pub fn job(&self) -> Option<JobId> {
        match self {
            Self::Due => None,
            Self::Running(job) | Self::Ended(job, _) => Some(*job),
        }
    }

    #[must_use]
    pub fn result(&self) -> Option<&JobResult> {
        match self {
            Self::Ended(_, result) => Some(result),
            Self::Due | Self::Running(_) => None,
        }
    }
}

/// A [`StopJob`] in the journal.
#[derive(Serialize, Deserialize)]
struct StopKeys {
    stop: Option<JobId>,
    stopped: Option<JobResult>,
}

impl From<StopJob> for StopKeys {
    fn from(stop: StopJob) -> Self {
        Self { stop: stop.job(), stopped: stop.result().cloned() }
    }
}

impl From<StopKeys> for StopJob {
    fn from(keys: StopKeys) -> Self {
        match (keys.stop, keys.stopped) {
            (None, _) => Self::Due,
            (Some(job), None) => Self::Running(job),
            (Some(job), Some(result)) => Self::Ended(job, result),
        }
    }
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
