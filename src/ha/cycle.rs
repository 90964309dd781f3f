//! One pass through the rules: its inputs, the commands it issues, and its results.
//!
//! The n-th command of a pass gets its outcome from the n-th entry of [`View::done`]. A command without an outcome ends
//! the pass with [`EarlyExit::Need`]. The next pass reaches the same command and finds the outcome.

use super::call::{self, Batch, Failure};
use super::facts::Facts;
use super::failsafe::with_caller;
use super::invariant::{self, Violation};
use super::{
    Cause, Command, CycleResult, Decision, Event, Exit, Job, JobId, JobKind, Level, LogLine, MAX_ROUNDS, Memory,
    Outcome, RequestId, Response, ResponseKind, Round, View, Why, Writes, sentence::sentence,
};
use crate::cluster::{CallbackEvent, Cluster, LogicalSlot, NodeStatus, PeerStatus, Role, WantedSlot};
use crate::types::Mono;
use std::sync::Arc;
use std::time::Duration;

/// Why a pass ends early.
#[derive(Debug, PartialEq)]
pub(super) enum EarlyExit {
    /// The outcomes of these commands are needed.
    Need(Vec<Command>),
    /// The DCS neither confirmed nor refused a command on the leader lock.
    DcsUnreachable,
    /// This rule ends the cycle.
    End(Box<Decision>),
    /// The recorded outcomes do not match the commands.
    Bug(String),
    /// A job would violate an invariant.
    Refused(Violation),
}

/// The rule that ends the cycle, or why there is none yet.
pub(super) type Step = Result<Decision, EarlyExit>;

/// The rule that ends the cycle. `None`: continue with the next stage.
pub(super) type StageResult = Result<Option<Decision>, EarlyExit>;

/// Proof that the leader lock was acquired or renewed in this cycle. A promotion requires it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Lease {
    /// The response time of the DCS. After an election, at least the time since the members' responses were due.
    pub took: Duration,
}

/// The state of one pass.
#[derive(Debug)]
pub(super) struct Cycle<'a> {
    pub view: &'a View,
    /// The latest read of the DCS; empty if it is unreachable.
    pub cluster: Arc<Cluster>,
    pub facts: Facts,
    /// The state for the next cycle.
    pub memory: Memory,
    /// The published role, including changes made in this cycle.
    pub role: Role,
    /// The running job, including one started in this cycle.
    pub job: Option<JobId>,
    job_kind: Option<JobKind>,
    /// The longest allowed delay before the next cycle.
    pub wake_in: Option<Duration>,
    /// Set when the agent must exit.
    pub exit: Option<Exit>,
    /// Write the `status` key at the end of the cycle.
    pub publish_status: bool,
    /// The newest server status, if it was queried again in this cycle.
    pub latest_status: Option<Box<NodeStatus>>,
    /// Replication slots have been synchronized in this cycle.
    pub slots_done: bool,
    /// Logical slots that must be copied from the leader.
    pub slots_to_copy: Vec<WantedSlot>,
    /// The primary's logical slots, if they have changed since its status was queried.
    pub logical_slots: Option<Vec<LogicalSlot>>,
    /// The responses in that election, for the check under the lock in the same cycle.
    pub election_responses: Option<Vec<PeerStatus>>,
    /// A probe of the former leader's server has just ended with a timeout.
    pub has_probe_timed_out: bool,
    /// The result of such a probe that has run beside the last poll.
    pub early_probe: Option<Result<bool, super::call::Failure>>,
    /// A rule has renewed, acquired or released the lock in this cycle, or has tried to.
    pub is_lock_attended: bool,
    pub refused: Option<Violation>,
    log: Vec<LogLine>,
    events: Vec<Event>,
    deferred: Vec<Command>,
    responses: Vec<(RequestId, Response)>,
    asked: usize,
    rounds: usize,
    lease: Option<Lease>,
}

impl<'a> Cycle<'a> {
    pub fn new(view: &'a View) -> Self {
        let cluster = view.cluster.as_ref().map(Arc::clone).unwrap_or_default();
        let cluster = with_caller(view, cluster);
        let role = view.server.role;
        Self {
            view,
            facts: Facts::new(view, &cluster, role),
            cluster,
            memory: view.memory.clone(),
            role,
            job: view.server.job.as_ref().map(|j| j.id),
            job_kind: view.server.job.as_ref().map(|j| j.job.kind()),
            wake_in: None,
            exit: None,
            publish_status: false,
            latest_status: None,
            slots_done: false,
            slots_to_copy: Vec::new(),
            logical_slots: None,
            election_responses: None,
            has_probe_timed_out: false,
            early_probe: None,
            is_lock_attended: false,
            refused: None,
            log: Vec::new(),
            events: Vec::new(),
            deferred: Vec::new(),
            responses: Vec::new(),
            asked: 0,
            rounds: 0,
            lease: None,
        }
    }

    /// This member's name.
    pub fn me(&self) -> &'a str {
        &self.view.me.name
    }

    pub fn in_standby_cluster(&self) -> bool {
        self.view.global.standby_cluster.is_some()
    }

    /// Whether the server may have been told to end recovery, and was not yet seen as a primary.
    pub fn is_promoting(&self) -> bool {
        self.view.writes() == Writes::Possible(Why::Signalled)
    }

    // --- events and log ---

    pub fn emit(&mut self, event: Event) {
        self.events.push(event);
    }

    pub fn log(&mut self, level: Level, text: impl Into<String>) {
        self.log.push(LogLine { level, text: text.into() });
    }

    pub fn info(&mut self, text: impl Into<String>) {
        self.log(Level::Info, text);
    }

    pub fn warn(&mut self, text: impl Into<String>) {
        self.log(Level::Warning, text);
    }

    // --- commands ---

    /// Issues the calls of a batch in parallel, and returns their results.
    pub fn ask<B: Batch>(&mut self, batch: B) -> Result<B::Results, EarlyExit> {
        let first = self.asked;
        self.require_outcomes(&batch.commands())?;
        Ok(batch.read(&mut self.view.done.iter().skip(first).map(|(_, outcome)| outcome)))
    }

    fn require_outcomes(&mut self, commands: &[&Command]) -> Result<(), EarlyExit> {
        for (at, command) in commands.iter().copied().enumerate() {
            match self.view.done.get(self.asked + at) {
                Some((done, _)) if done == command => {}
                Some((done, _)) => {
                    return Err(EarlyExit::Bug(format!("expected the outcome of {command:?}, found that of {done:?}")));
                }
                None if self.rounds + 1 >= MAX_ROUNDS => {
                    return Err(EarlyExit::Bug(format!("the cycle exceeded {MAX_ROUNDS} rounds at {command:?}")));
                }
                None => return Err(EarlyExit::Need(commands.iter().skip(at).copied().cloned().collect())),
            }
        }
        self.asked += commands.len();
        self.rounds += usize::from(!commands.is_empty());
        Ok(())
    }

    /// The number of command batches so far.
    pub fn rounds(&self) -> usize {
        self.rounds
    }

    /// Renews the leader lock. `None`: it is lost. If the DCS does not respond, `rules::dcs_unreachable` ends the pass.
    pub fn renew(&mut self) -> Result<Option<Lease>, EarlyExit> {
        // Without a lease in memory, the lock was acquired by an earlier agent process of this member.
        let continued = self.memory.lease_until.is_some();
        let outcome = self.ask(call::renew_leader())?;
        let lease = self.leased(&outcome)?;
        if lease.is_some() && !continued {
            self.reset_retention();
        }
        Ok(lease)
    }

    /// Tries to acquire the leader lock. `None`: another member holds it. If the DCS does not respond, the pass ends.
    pub fn acquire(&mut self) -> Result<Option<Lease>, EarlyExit> {
        let outcome = self.ask(call::acquire_leader())?;
        let lease = self.leased(&outcome)?;
        if lease.is_some() {
            self.emit(Event::LockAcquired);
            self.reset_retention();
        }
        Ok(lease)
    }

    /// The lease, if the last command on the lock in this cycle has returned one.
    pub fn lease(&self) -> Option<Lease> {
        self.lease
    }

    /// The retention timers of slots restart with each new leader, and after a restart of the leader's agent.
    fn reset_retention(&mut self) {
        self.memory.slots.restart_retention(self.cluster.status.retain_slots.iter().flatten(), self.view.now);
    }

    fn leased(&mut self, outcome: &Result<Outcome, Failure>) -> Result<Option<Lease>, EarlyExit> {
        self.is_lock_attended = true;
        let consent = self.memory.failsafe.until.map_or(Duration::ZERO, |until| until.since(self.view.now));
        match outcome {
            Ok(outcome @ Outcome::Leased { took, .. }) => {
                self.lease = Some(Lease { took: *took });
                self.right_renewed(outcome);
                Ok(self.lease)
            }
            // The key has just expired. No member takes it while its consent lasts, so the next cycle runs the election.
            Ok(Outcome::Cluster(_)) if !consent.is_zero() => {
                self.forget_lock();
                self.wake_within(Duration::ZERO);
                Err(EarlyExit::End(Box::new(Decision::LeaseOutlastsStore(consent.as_secs()))))
            }
            Err(Failure::Conflict) | Ok(Outcome::Cluster(_)) => {
                self.forget_lease();
                Ok(None)
            }
            // No other failure proves that another member holds the lock.
            _ => Err(EarlyExit::DcsUnreachable),
        }
    }

    /// Records a new or renewed right to lead, from the lock or from failsafe mode.
    pub fn right_renewed(&mut self, outcome: &Outcome) {
        self.memory.note_right(outcome);
        self.facts.is_leader = self.memory.leads_until().is_some_and(|until| until > self.view.now);
    }

    /// Gives up the right to lead, from both the lock and failsafe mode.
    pub fn forget_lease(&mut self) {
        self.memory.failsafe.until = None;
        self.forget_lock();
    }

    /// Forgets the lock only. Consent in failsafe mode stays valid as long as no other member is the leader.
    pub fn forget_lock(&mut self) {
        self.memory.lease_until = None;
        self.facts.is_leader = self.memory.failsafe.until.is_some_and(|until| until > self.view.now);
        self.lease = None;
    }

    /// Reads the DCS again. On failure the previous state is kept.
    pub fn reload(&mut self) -> Result<(), EarlyExit> {
        if let Ok(cluster) = self.ask(call::reload_cluster())? {
            self.cluster = with_caller(self.view, cluster);
            let is_leader = self.facts.is_leader;
            self.facts = Facts::new(self.view, &self.cluster, self.role);
            self.facts.is_leader = is_leader;
        }
        Ok(())
    }

    /// Starts a job that the log calls `action`. The inner `Err` means that it could not be started.
    pub fn start(&mut self, action: &str, job: Job) -> Result<Result<JobId, Decision>, EarlyExit> {
        // A later pass only repeats the path to a job that has been started.
        let has_outcome = matches!(self.view.done.get(self.asked), Some((Command::StartJob(done), _)) if *done == job);
        if !has_outcome && let Some(violation) = invariant::forbids(self.view, &job) {
            return Err(EarlyExit::Refused(violation));
        }
        let kind = job.kind();
        match self.ask(call::start_job(job))? {
            Ok(id) => {
                self.memory.jobs.started(id, action);
                (self.job, self.job_kind) = (Some(id), Some(kind));
                if kind.stops_on_its_way() {
                    self.emit(Event::Stopping(Cause::Restart));
                    self.tell_of_stop(id);
                }
                Ok(Ok(id))
            }
            Err(Failure::Conflict) => Ok(Err(Decision::JobRefused(action.to_owned(), self.action()))),
            Err(failure) => {
                self.log(Level::Error, format!("failed to start {action}: {failure}"));
                Ok(Err(Decision::JobRefused(action.to_owned(), self.action())))
            }
        }
    }

    /// Like [`Self::start`], for a job that stops or restarts the server without a demotion.
    pub fn stop_for(&mut self, cause: Cause, action: &str, job: Job) -> Result<Result<JobId, Decision>, EarlyExit> {
        let started = self.start(action, job)?;
        if started.is_ok() {
            self.emit(Event::Stopping(cause));
        }
        Ok(started)
    }

    /// Arranges for the `on_stop` callback to run when this job has stopped the current server.
    pub fn tell_of_stop(&mut self, job: JobId) {
        let server = self.view.server.facts.postmaster;
        self.memory.callbacks.expect_stop(job, server, self.role);
    }

    /// Whether the running job promotes the server, or prepares for that.
    pub fn has_promotion_job(&self) -> bool {
        matches!(self.job_kind, Some(JobKind::PreparePromotion | JobKind::Promote))
    }

    /// The name of the running job.
    pub fn action(&self) -> String {
        let running = self.view.server.job.as_ref();
        match self.memory.jobs.action() {
            Some((id, name)) if self.job == Some(id) => name.to_owned(),
            _ => running.map_or_else(|| "another action".to_owned(), |r| default_action(&r.job).to_owned()),
        }
    }

    // --- deferred commands ---

    /// Defers a command to the end of the cycle. Its outcome is only logged.
    pub fn defer(&mut self, command: Command) {
        self.deferred.push(command);
    }

    /// Whether a matching command has been deferred.
    pub fn will(&self, which: impl Fn(&Command) -> bool) -> bool {
        self.deferred.iter().any(which)
    }

    pub fn set_role(&mut self, role: Role) {
        if self.role != role {
            self.role = role;
            self.defer(Command::SetRole(role));
        }
    }

    /// Runs a callback, except during bootstrap.
    pub fn callback(&mut self, event: CallbackEvent, role: Role) {
        if self.memory.bootstrap.is_running() {
            return;
        }
        if event != CallbackEvent::OnReload {
            self.memory.callbacks.join();
        }
        let role = if role == Role::Promoted { Role::Primary } else { role };
        self.defer(Command::Callback { event, role });
    }

    /// Activates the watchdog if one is configured. `false`: it is required and cannot be activated.
    pub fn activate_watchdog(&mut self) -> Result<bool, EarlyExit> {
        let watchdog = self.view.watchdog;
        if watchdog.active || !watchdog.wanted {
            return Ok(true);
        }
        let activated = self.ask(call::watchdog_activate())?.is_ok();
        Ok(activated || !watchdog.required)
    }

    /// Disables an active watchdog, unless it may still have to fence the server.
    pub fn disable_watchdog(&mut self) {
        let is_needed = invariant::needs_watchdog(self.view);
        if self.view.watchdog.active && !is_needed && !self.will(|command| *command == Command::WatchdogDisable) {
            self.defer(Command::WatchdogDisable);
        }
    }

    /// Responds to a REST request.
    pub fn respond(&mut self, id: RequestId, kind: ResponseKind, text: impl Into<String>) {
        self.responses.push((id, Response { kind, text: text.into() }));
    }

    pub fn is_answered(&self, id: RequestId) -> bool {
        self.responses.iter().any(|(answered, _)| *answered == id)
    }

    /// Starts the next cycle after this delay at the latest.
    pub fn wake_within(&mut self, length: Duration) {
        self.wake_in = Some(self.wake_in.map_or(length, |w| w.min(length)));
    }

    /// Starts the next cycle at this time at the latest.
    pub fn wake_at(&mut self, moment: Mono) {
        self.wake_within(moment.since(self.view.now));
    }

    // --- results ---

    pub fn into_need(self, commands: Vec<Command>) -> Round {
        Round::Need { commands, log: self.log }
    }

    /// Ends the cycle. `member_key` is written last.
    pub fn into_finish(mut self, rule: Decision, member_key: Option<Command>) -> Round {
        self.deferred.extend(member_key);
        self.events.extend(Event::of_rule(&rule));
        let sentence = sentence(&rule, &self.view.me.name, self.facts.paused && self.exit.is_none());
        Round::Done(Box::new(CycleResult {
            rule,
            sentence,
            log: self.log,
            events: self.events,
            memory: self.memory,
            commands: self.deferred,
            responses: self.responses,
            wake_in: self.wake_in,
            exit: self.exit,
            refused: self.refused,
        }))
    }
}

/// The name of a job that is not recorded in `JobMemory::action`.
fn default_action(job: &Job) -> &'static str {
    match job {
        Job::StartPrimary { .. } => "starting primary after failure",
        Job::Follow { .. } | Job::Redirect { .. } => super::sentence::STANDBY_START,
        Job::Stop { .. } => "stop",
        Job::Restart { .. } => "restart",
        Job::PreparePromotion { .. } | Job::Promote { .. } => "promote",
        Job::Rewind { .. } => "running pg_rewind",
        Job::CrashRecovery => "doing crash recovery in a single user mode",
        Job::Bootstrap => "bootstrap",
        Job::PostBootstrap => "post_bootstrap",
        Job::Clone { .. } => "bootstrap",
        Job::Reinitialize { .. } | Job::CopyBeside { .. } => "reinitialize",
        Job::CopySlots { .. } => "copy_logical_slots",
        Job::ArchiveCheckpoint => "demoting to a standby cluster",
        Job::MoveDataAside => "moving data directory aside",
        Job::RemoveData => "removing data directory",
    }
}
