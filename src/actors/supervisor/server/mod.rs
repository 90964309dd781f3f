//! The supervisor's knowledge of its server, shared on one thread between the actor and the running job.

mod candidates;
mod connections;
mod job;
mod process;
mod reconnect;

use crate::actors::citus::AnnounceChange;
use crate::actors::client_manager::PauseAllPools;
use crate::actors::messages::{RoleSettingsChanged, ServerMoved, Wake};
use crate::actors::tasks::Tasks;
use crate::clock::Clock;
use crate::cluster::operation::{RestoreReport, RestoreTask, TaskReport, UpgradeTask};
use crate::cluster::{DataDir, PendingRestart, PgState, Postmaster, Readiness, Role, ServerFacts};
use crate::config::{PgRole, Settings};
use crate::ha::{JobKind, ServerReport};
use crate::postgres::process::task_activity::Activity;
use crate::postgres::{PgError, PostgresControl, StartAs};
use crate::reports::WorkerChange;
use crate::types::lease;
use crate::types::{Mono, PgVersion};
use actix::Recipient;
use std::cell::{Cell, Ref, RefCell, RefMut};
use std::future::Future;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, oneshot, watch};
use tokio::time::timeout;
use tracing::debug;

/// Timeout of one inspection. Later requests wait for a hung inspection instead of starting another.
pub(super) const LOOK_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout of an inspection within a job, where no cycle waits for the result.
const JOB_LOOK_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout of one readiness probe.
pub(super) const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout of one short query.
const QUERY_TIMEOUT: Duration = Duration::from_secs(10);

/// The delay before a failed task of an upgrade runs again.
const TASK_RETRY: Duration = Duration::from_secs(10);

pub(super) struct Server {
    pub control: Rc<dyn PostgresControl>,
    pub clock: Clock,
    wake: Recipient<Wake>,
    watcher: RefCell<Option<Recipient<ServerMoved>>>,
    /// The config store.
    pub inherit: RefCell<Option<Recipient<crate::actors::config_store::Inherit>>>,
    /// Updates the files when a new role has different settings.
    applier: RefCell<Option<Recipient<RoleSettingsChanged>>>,
    /// Notifies the Citus coordinator of primary changes.
    announcer: RefCell<Option<Recipient<AnnounceChange>>>,
    /// Pauses the pools before a planned stop.
    pub pools: RefCell<Option<Recipient<PauseAllPools>>>,
    pub tasks: Tasks<UpgradeTask, TaskReport>,
    pub restore_tasks: Tasks<RestoreTask, RestoreReport>,
    pub upgrade_activity: Activity,
    pub restore_activity: Activity,
    /// When the last leader lease ends.
    pub lease_until: Cell<Option<Mono>>,
    /// The last `EndStalledSenders`. It holds for one check, because a successor can be lost.
    pub sender_timeouts: Cell<std::collections::BTreeMap<String, Duration>>,
    /// The last `EndOtherSenders`, likewise.
    pub member_slots: Cell<Option<std::collections::BTreeSet<String>>>,
    /// The last `SetSlotSafety`.
    pub slot_safety: RefCell<std::collections::BTreeMap<String, bool>>,
    /// The last fast stop of a running server, with the WAL senders that it found.
    pub clean_stop: RefCell<Option<(Postmaster, Option<Vec<crate::reports::WalSender>>)>>,
    pub candidates: candidates::Probes,
    inner: RefCell<Inner>,
    looking: Cell<bool>,
    looked: Notify,
    job_ended: Notify,
    /// Aborts the running job immediately.
    pub job_abandoned: Notify,
    refreshes: Cell<u64>,
    checkpointing: Cell<bool>,
    watching_start: Cell<bool>,
    watching_receiver: Cell<bool>,
    probing_connections: Cell<bool>,
}

struct Inner {
    settings: Arc<Settings>,
    /// The role-specific settings last passed to `control`.
    given: Arc<Settings>,
    report: ServerReport,
    /// The postmaster that is believed to be alive. Its exit is watched.
    known: Option<Postmaster>,
    /// Counts launches and exits. An inspection that overlaps one is stale.
    changes: u64,
    next_job: u64,
    cancel: Option<watch::Sender<bool>>,
    /// When a postmaster exited that the agent had not stopped.
    left: Option<Mono>,
    /// When the server last read its configuration.
    loaded: Option<String>,
    /// The last status query succeeded.
    answered: bool,
    /// At least one inspection has completed.
    looked_at: bool,
    /// The recovery settings of the last start or reload.
    started_as: Option<StartAs>,
    /// A bootstrap is in progress, so callbacks are suppressed.
    bootstrapping: bool,
}

impl Server {
    pub fn new(
        control: Rc<dyn PostgresControl>,
        clock: Clock,
        settings: Arc<Settings>,
        wake: Recipient<Wake>,
    ) -> Rc<Self> {
        let at = clock.mono();
        let report = ServerReport {
            state: PgState::Stopped,
            state_since: at,
            role: Role::Uninitialized,
            facts: not_inspected(at),
            readiness: Readiness::Unknown,
            probed_at: None,
            task_activity: String::new(),
            version: None,
            pending_restart: PendingRestart::new(),
            job: None,
            ended: Vec::new(),
            promote_signal: None,
            pg_rewind_works: None,
            no_clients: false,
            last_stop: None,
            recovered_until: None,
            shutdown_checkpoint: None,
            connection_wait: Duration::ZERO,
            status_error: None,
        };
        control.configure(Arc::clone(&settings));
        let inner = Inner {
            given: Arc::clone(&settings),
            settings,
            report,
            known: None,
            changes: 0,
            next_job: 1,
            cancel: None,
            left: None,
            loaded: None,
            answered: false,
            looked_at: false,
            started_as: None,
            bootstrapping: false,
        };
        Rc::new(Self {
            control,
            tasks: Tasks::new(clock.clone(), TASK_RETRY),
            restore_tasks: Tasks::new(clock.clone(), TASK_RETRY),
            upgrade_activity: Activity::new(clock.clone()),
            restore_activity: Activity::new(clock.clone()),
            clock,
            wake,
            watcher: RefCell::new(None),
            inherit: RefCell::new(None),
            applier: RefCell::new(None),
            announcer: RefCell::new(None),
            pools: RefCell::new(None),
            lease_until: Cell::default(),
            sender_timeouts: Cell::default(),
            member_slots: Cell::default(),
            slot_safety: RefCell::default(),
            clean_stop: RefCell::default(),
            candidates: candidates::Probes::default(),
            inner: RefCell::new(inner),
            looking: Cell::new(false),
            looked: Notify::new(),
            job_ended: Notify::new(),
            job_abandoned: Notify::new(),
            refreshes: Cell::new(0),
            checkpointing: Cell::new(false),
            watching_start: Cell::new(false),
            watching_receiver: Cell::new(false),
            probing_connections: Cell::new(false),
        })
    }

    fn inner(&self) -> Ref<'_, Inner> {
        self.inner.borrow()
    }

    fn inner_mut(&self) -> RefMut<'_, Inner> {
        self.inner.borrow_mut()
    }

    /// Wakes the coordinator.
    pub fn wake(&self, why: Wake) {
        self.wake.do_send(why);
    }

    /// Sets the recipient of state, role and process changes.
    pub fn watched_by(&self, watcher: Recipient<ServerMoved>) {
        *self.watcher.borrow_mut() = Some(watcher);
    }

    /// Sets the recipient that applies the settings of a new role.
    pub fn applied_by(&self, applier: Recipient<RoleSettingsChanged>) {
        *self.applier.borrow_mut() = Some(applier);
    }

    /// Sets the recipient that announces primary changes.
    pub fn announced_by(&self, announcer: Recipient<AnnounceChange>) {
        *self.announcer.borrow_mut() = Some(announcer);
    }

    /// Announces a primary change, and waits until it has been delivered or has failed.
    pub async fn announce(&self, change: WorkerChange) {
        let Some(announcer) = self.announcer.borrow().clone() else { return };
        let (done, acknowledged) = oneshot::channel();
        announcer.do_send(AnnounceChange { change, done });
        // An error means that the announcer has failed. It will be restarted, and the job continues.
        drop(acknowledged.await);
    }

    /// Before the first inspection, a report would say that no server runs, and the new guard would replace the armed one.
    fn moved(&self) {
        if let Some(watcher) = self.watcher.borrow().as_ref().filter(|_| self.was_looked_at()) {
            let report = ServerReport { ended: Vec::new(), ..self.inner().report.clone() };
            watcher.do_send(ServerMoved(Box::new(report)));
        }
    }

    // --- Reading the state ---

    /// The report, including the jobs that have ended since the last call.
    pub fn take_report(&self) -> ServerReport {
        let mut inner = self.inner_mut();
        let report = ServerReport { task_activity: self.upgrade_activity.current(), ..inner.report.clone() };
        inner.report.ended.clear();
        report
    }

    pub fn version(&self) -> Option<PgVersion> {
        self.inner().report.version
    }

    /// When the server exited without a job stopping it, if it has not been started since.
    pub fn ended_unasked(&self) -> Option<Mono> {
        self.inner().left
    }

    /// Whether at least one inspection has completed.
    pub fn was_looked_at(&self) -> bool {
        self.inner().looked_at
    }

    /// The published state.
    pub fn state(&self) -> PgState {
        self.inner().report.state
    }

    /// The published role.
    pub fn role(&self) -> Role {
        self.inner().report.role
    }

    pub fn facts(&self) -> ServerFacts {
        self.inner().report.facts.clone()
    }

    /// The postmaster that is believed to be alive.
    pub fn postmaster(&self) -> Option<Postmaster> {
        self.inner().known
    }

    /// The running job.
    pub fn job(&self) -> Option<JobKind> {
        self.inner().report.job.as_ref().map(|j| j.job.kind())
    }

    /// The effective settings, without role-specific overrides.
    pub fn settings(&self) -> Arc<Settings> {
        Arc::clone(&self.inner().settings)
    }

    pub fn set_settings(&self, settings: Arc<Settings>) {
        self.inner_mut().settings = settings;
        self.configure_for(self.role());
    }

    /// Passes this role's settings to `control`, for files that are written before the role is published. Returns
    /// whether the PostgreSQL settings have changed.
    pub fn configure_for(&self, role: Role) -> bool {
        let (differs, given) = {
            let mut inner = self.inner_mut();
            let given = inner.settings.in_role(settings_role(role));
            let before = std::mem::replace(&mut inner.given, Arc::clone(&given));
            (before.postgresql != given.postgresql, given)
        };
        self.control.configure(given);
        differs
    }

    /// The recovery settings of the last start or reload by this process.
    pub fn started_as(&self) -> Option<StartAs> {
        self.inner().started_as.clone()
    }

    pub fn set_started_as(&self, start: Option<StartAs>) {
        self.inner_mut().started_as = start;
    }

    /// Checked right before a server becomes a primary. If the agent was stalled, no cycle has cancelled the job,
    /// and another member may be the primary by now. The rules start no such job before the first lease, except in a
    /// bootstrap or in maintenance mode.
    pub fn check_lease(&self) -> Result<(), PgError> {
        let has_ended = self.lease_until.get().is_some() && !self.has_lease();
        match has_ended && !self.settings().global.pause && !self.inner().bootstrapping {
            true => Err(PgError::TimedOut("the leader lease has ended meanwhile".to_owned())),
            false => Ok(()),
        }
    }

    pub fn has_lease(&self) -> bool {
        let ttl = self.settings().global.ttl;
        self.lease_until.get().is_some_and(|until| !lease::is_ending(ttl, until.since(self.clock.mono())))
    }

    /// Callbacks are suppressed during a bootstrap.
    pub fn may_call_back(&self) -> bool {
        !self.inner().bootstrapping
    }

    pub fn set_bootstrapping(&self, bootstrapping: bool) {
        self.inner_mut().bootstrapping = bootstrapping;
    }

    // --- Changing the state ---

    /// Publishes a state. `state_since` is updated only on a change.
    pub fn set_state(&self, state: PgState) {
        let now = self.clock.mono();
        {
            let mut inner = self.inner_mut();
            if inner.report.state == state {
                return;
            }
            debug!("postgres state {} -> {state}", inner.report.state);
            inner.report.state = state;
            inner.report.state_since = now;
        }
        self.moved();
    }

    /// Publishes a role.
    pub fn set_role(&self, role: Role) {
        let before = std::mem::replace(&mut self.inner_mut().report.role, role);
        if before == role {
            return;
        }
        if self.configure_for(role)
            && let Some(applier) = &*self.applier.borrow()
        {
            applier.do_send(RoleSettingsChanged);
        }
        self.moved();
    }

    /// Records the result of a readiness probe.
    pub fn set_readiness(&self, readiness: Readiness) {
        let now = self.clock.mono();
        let report = &mut self.inner_mut().report;
        (report.readiness, report.probed_at) = (readiness, Some(now));
    }

    /// Records that all clients of a stopping server have disconnected.
    pub fn note_no_clients(&self) {
        self.inner_mut().report.no_clients = true;
        self.wake(Wake::Job);
    }

    /// Resets to unknown whether pg_rewind can be executed.
    pub fn forget_pg_rewind(&self) {
        self.inner_mut().report.pg_rewind_works = None;
    }

    pub fn set_pg_rewind_works(&self, works: bool) {
        let before = self.inner_mut().report.pg_rewind_works.replace(works);
        if before != Some(works) {
            self.wake(Wake::Job);
        }
    }

    /// Records whether the last status query succeeded. A successful query also returns the version and the last
    /// configuration load time. An external reload can change whether a restart is pending.
    pub fn set_answered(self: &Rc<Self>, answered: bool) {
        let reported = self.control.connected_version().filter(|_| answered);
        if let Some(loaded) = self.control.configuration_loaded().filter(|_| answered) {
            let before = self.inner_mut().loaded.replace(loaded.clone());
            if before.is_some_and(|before| before != loaded) {
                self.refresh_pending_restart(Duration::ZERO);
            }
        }
        if answered {
            self.inner_mut().report.status_error = None;
            self.archive_placeholders();
            self.watch_receiver();
            self.probe_connections();
        }
        let changed = {
            let mut inner = self.inner_mut();
            inner.answered = answered;
            let changed = reported.is_some() && inner.report.version != reported;
            inner.report.version = reported.or(inner.report.version);
            changed
        };
        if changed {
            self.moved();
        }
    }

    /// Archives placeholder history files in the background if that is due. The attempt ends with the postmaster.
    fn archive_placeholders(self: &Rc<Self>) {
        let Some(postmaster) = self.postmaster().filter(|_| self.control.placeholders_due()) else { return };
        let server = Rc::clone(self);
        actix::spawn(async move {
            tokio::select! {
                biased;
                () = server.control.archive_placeholders() => {}
                () = server.control.exited(postmaster) => {}
            }
        });
    }

    /// Called at each start, which applies the pending settings.
    pub fn clear_pending_restart(&self) {
        self.refreshes.set(self.refreshes.get() + 1);
        self.inner_mut().report.pending_restart.clear();
    }

    /// Queries after `delay` which settings need a restart. A newer query supersedes an older one.
    pub fn refresh_pending_restart(self: &Rc<Self>, delay: Duration) {
        let number = self.refreshes.get() + 1;
        self.refreshes.set(number);
        let server = Rc::clone(self);
        actix::spawn(async move {
            tokio::time::sleep(delay).await;
            match bounded(QUERY_TIMEOUT, "query of pending_restart", server.control.pending_restart()).await {
                Ok(pending) if server.refreshes.get() == number => server.set_pending_restart(pending),
                Ok(_) => {}
                Err(error) => debug!("pending_restart is not known: {error}"),
            }
        });
    }

    /// Wakes a cycle on a change, so that the member key shows it promptly.
    fn set_pending_restart(&self, pending: PendingRestart) {
        let before = std::mem::replace(&mut self.inner_mut().report.pending_restart, pending);
        if before != self.inner().report.pending_restart {
            self.moved();
            self.wake(Wake::Job);
        }
    }

    /// Marks the CHECKPOINT after a promotion as running. Returns `false` if it already is.
    pub fn begin_checkpoint(&self) -> bool {
        !self.checkpointing.replace(true)
    }

    pub fn end_checkpoint(&self) {
        self.checkpointing.set(false);
    }
}

/// The data directory counts as inaccessible until the first inspection.
fn not_inspected(at: Mono) -> ServerFacts {
    ServerFacts::without_server(at, DataDir::Inaccessible("not inspected yet".to_owned()))
}

/// The role whose settings apply to a server in this role. `None` without a data directory.
fn settings_role(role: Role) -> Option<PgRole> {
    match role {
        Role::Primary | Role::Promoted => Some(PgRole::Primary),
        Role::Replica | Role::Demoted => Some(PgRole::Replica),
        Role::StandbyLeader => Some(PgRole::StandbyLeader),
        Role::Uninitialized => None,
    }
}

/// Runs a step with a timeout.
pub(super) async fn bounded<T>(
    time_limit: Duration,
    what: &str,
    step: impl Future<Output = Result<T, PgError>>,
) -> Result<T, PgError> {
    match timeout(time_limit, step).await {
        Ok(result) => result,
        Err(_) => Err(PgError::TimedOut(format!("{what} did not finish within {} s", time_limit.as_secs_f32()))),
    }
}
