//! Tracks the postmaster: its start, its exit, and inspections.

use super::{JOB_LOOK_TIMEOUT, LOOK_TIMEOUT, PROBE_TIMEOUT, Server, bounded};
use crate::actors::messages::Wake;
use crate::cluster::{ControlState, DataDir, PgState, Postmaster, Readiness, ServerFacts, StopMode};
use crate::ha::JobKind;
use crate::postgres::process::activity::unchanged_for;
use crate::reports::PromoteSignal;
use std::rc::Rc;
use std::time::Duration;
use tokio::time::timeout;
use tracing::warn;

/// Probe interval for a starting server that no job waits for.
const WATCH_START_EVERY: Duration = Duration::from_millis(500);
/// The startup process does no I/O of its own while it syncs the data directory or waits for a checkpoint.
const STALLED_START_TIMEOUT: Duration = Duration::from_secs(3 * 3600);

impl Server {
    /// Records a running postmaster and watches for its exit.
    pub fn set_postmaster(self: &Rc<Self>, postmaster: Postmaster) {
        {
            let mut inner = self.inner_mut();
            if inner.known == Some(postmaster) {
                return;
            }
            inner.known = Some(postmaster);
            inner.left = None;
            inner.report.facts.postmaster = Some(postmaster);
            inner.report.shutdown_checkpoint = None;
            inner.report.promote_signal = None;
            inner.changes += 1;
            inner.answered = false;
        }
        // The fence must learn the new postmaster before anything else can fail.
        self.moved();
        let server = Rc::clone(self);
        actix::spawn(async move {
            server.control.exited(postmaster).await;
            server.postmaster_exited(postmaster);
        });
    }

    /// Records when the current postmaster began to stop, which is when writes end.
    pub fn note_stop(&self, postmaster: Postmaster) {
        let mut inner = self.inner_mut();
        if inner.known == Some(postmaster) && inner.report.last_stop.is_none_or(|(known, _)| known != postmaster) {
            inner.report.last_stop = Some((postmaster, self.clock.mono()));
        }
    }

    /// Publishes the end of the primary's WAL, before the lock is released.
    pub fn note_shutdown_checkpoint(&self, checkpoint: crate::types::Lsn) {
        self.inner_mut().report.shutdown_checkpoint = Some(checkpoint);
        self.moved();
    }

    pub fn has_shutdown_checkpoint(&self) -> bool {
        self.inner().report.shutdown_checkpoint.is_some()
    }

    /// Records that this postmaster may have been told to end recovery.
    pub fn note_promote_signal(&self, postmaster: Postmaster, signal: PromoteSignal) {
        if self.postmaster() == Some(postmaster) {
            self.inner_mut().report.promote_signal = Some(signal);
            self.moved();
        }
    }

    /// Inspects the server, and whether it still has the signal that it was sent.
    async fn look_with_signal(self: &Rc<Self>) {
        let is_signalled = self.inner().report.promote_signal.is_some() && self.job().is_none();
        let Some(postmaster) = self.postmaster().filter(|_| is_signalled) else { return self.look_on().await };
        let jobs = self.inner().next_job;
        // The startup process also exits when it has completed the promotion, which the inspection then shows.
        let found = self.control.promote_signal(postmaster).await;
        self.look_on().await;
        let mut inner = self.inner_mut();
        if inner.next_job == jobs && inner.report.promote_signal.is_some() {
            inner.report.promote_signal = found.or(Some(PromoteSignal::Unconfirmed));
        }
    }

    pub fn note_recovered(&self, until: Option<crate::types::Lsn>) {
        self.inner_mut().report.recovered_until = until;
    }

    /// Records the postmaster's exit. Updates the state, unless a job that stops or starts the server does that.
    pub fn postmaster_exited(&self, postmaster: Postmaster) {
        self.note_stop(postmaster);
        let state = {
            let mut inner = self.inner_mut();
            if inner.known != Some(postmaster) {
                return;
            }
            inner.known = None;
            inner.report.status_error = None;
            inner.report.promote_signal = None;
            inner.changes += 1;
            inner.answered = false;
            inner.report.facts.postmaster = None;
            inner.report.facts.at = self.clock.mono();
            inner.report.readiness = Readiness::NoResponse;
            let kind = inner.report.job.as_ref().map(|j| j.job.kind());
            let unexpected = kind.is_none_or(|kind| kind.is_part_of_promotion() || kind == JobKind::PostBootstrap);
            inner.left = unexpected.then(|| self.clock.mono());
            unexpected.then(|| state_after_exit(inner.report.state, inner.settings.global.pause))
        };
        if let Some(state) = state {
            self.set_state(state);
        }
        self.moved();
        self.wake(Wake::PostmasterExit);
    }

    /// A server that exited just before the agent learned of maintenance mode was stopped manually and did not crash.
    pub fn excuse_crash(&self) {
        let paused = self.settings().global.pause;
        if paused && self.postmaster().is_none() && matches!(self.state(), PgState::Crashed | PgState::StartFailed) {
            self.set_state(PgState::Stopped);
            self.wake(Wake::Job);
        }
    }

    /// Inspects the server and stores the result. If the inspection hangs (a failed disk), returns the last facts.
    pub async fn look(self: &Rc<Self>) -> ServerFacts {
        if timeout(JOB_LOOK_TIMEOUT, self.look_on()).await.is_err() {
            warn!("inspecting the server did not finish within {} s", JOB_LOOK_TIMEOUT.as_secs());
        }
        self.facts()
    }

    /// An inspection that overlaps a launch or an exit is repeated.
    async fn look_on(self: &Rc<Self>) {
        loop {
            let before = self.inner().changes;
            let facts = self.control.look().await;
            if self.inner().changes == before {
                return self.accept(facts);
            }
        }
    }

    /// Stores the facts. Only the exit watch clears a known postmaster, because its pid file may not be written yet.
    fn accept(self: &Rc<Self>, mut facts: ServerFacts) {
        let found = facts.postmaster;
        {
            let mut inner = self.inner_mut();
            facts.postmaster = found.or(inner.known);
            if let DataDir::Present(Some(version)) = facts.data_dir
                && inner.report.version.is_none_or(|v| v.major() != version.major())
            {
                inner.report.version = Some(version);
            }
            let state = facts.control.as_ref().map(|control| control.state);
            if state == Some(ControlState::InProduction) && !facts.recovery_files {
                inner.report.promote_signal = None;
            }
            inner.report.facts = facts;
            inner.looked_at = true;
        }
        if let Some(postmaster) = found
            && self.postmaster() != Some(postmaster)
        {
            self.set_postmaster(postmaster);
            if self.job().is_none() {
                self.set_state(PgState::Starting);
                self.watch_start();
            }
        }
    }

    /// Inspects the server within [`LOOK_TIMEOUT`], and probes it if its state is in doubt. If the inspection hangs (a
    /// failed disk), the last facts remain, with their old timestamp.
    pub async fn observe(self: &Rc<Self>) {
        let done = self.looked.notified();
        if !self.looking.replace(true) {
            let server = Rc::clone(self);
            actix::spawn(async move {
                server.look_with_signal().await;
                server.probe_if_in_doubt().await;
                server.looking.set(false);
                server.looked.notify_waiters();
            });
        }
        if timeout(LOOK_TIMEOUT, done).await.is_err() {
            warn!("inspecting the server did not finish within {} s", LOOK_TIMEOUT.as_secs());
        }
    }

    async fn probe_if_in_doubt(self: &Rc<Self>) {
        let (doubt, alive) = {
            let inner = self.inner();
            let starting = matches!(inner.report.state, PgState::Starting | PgState::BootstrapStarting);
            // While pg_authid is locked, each probe would hold a connection slot until `authentication_timeout`.
            let max_age = inner.settings.global.loop_wait + LOOK_TIMEOUT;
            let sends_errors = inner.report.status_error.is_some_and(|it| self.clock.mono().since(it.at) < max_age);
            let running = inner.report.state == PgState::Running && !inner.answered && !sends_errors;
            let not_stopped = inner.report.state == PgState::StopFailed;
            (inner.report.job.is_none() && (starting || running || not_stopped), inner.known.is_some())
        };
        if doubt && alive {
            self.probe().await;
        }
    }

    /// Probes readiness. If no job is running, the result decides whether the state is `running`.
    pub async fn probe(self: &Rc<Self>) -> Readiness {
        let readiness = timeout(PROBE_TIMEOUT, self.control.readiness()).await.unwrap_or(Readiness::NoResponse);
        if self.postmaster().is_none() {
            return Readiness::NoResponse;
        }
        self.set_readiness(readiness);
        if self.job().is_none() {
            match (self.state(), readiness) {
                (PgState::Starting | PgState::BootstrapStarting, Readiness::Accepting) => {
                    self.set_state(PgState::Running);
                    self.refresh_pending_restart(Duration::ZERO);
                }
                // A server that has received the signal accepts no connection.
                (PgState::StopFailed, Readiness::Accepting) => {
                    self.inner_mut().report.last_stop = None;
                    self.clean_stop.take();
                    self.set_state(PgState::Running);
                }
                (PgState::Running, Readiness::Rejecting) => {
                    self.set_state(PgState::Starting);
                    self.watch_start();
                }
                _ => {}
            }
        }
        readiness
    }

    /// Polls the readiness of a starting server that no job waits for, so that it is noticed before the next cycle.
    pub fn watch_start(self: &Rc<Self>) {
        if !self.starts_alone() || self.watching_start.replace(true) {
            return;
        }
        let server = Rc::clone(self);
        actix::spawn(async move {
            tokio::select! {
                biased;
                () = server.await_start() => {}
                () = server.end_stalled_starts() => {}
            }
            server.watching_start.set(false);
        });
    }

    async fn await_start(self: &Rc<Self>) {
        while self.starts_alone() {
            tokio::time::sleep(WATCH_START_EVERY).await;
            if self.starts_alone() {
                self.probe().await;
                if self.state() == PgState::Running {
                    self.wake(Wake::Job);
                }
            }
        }
    }

    /// Stops a server whose recovery hangs, for example in `restore_command`. The rules start it again. Never returns.
    async fn end_stalled_starts(&self) {
        let managed = || self.postmaster().filter(|_| self.starts_alone() && !self.settings().global.pause);
        loop {
            unchanged_for(STALLED_START_TIMEOUT, async || self.control.startup_io(managed()?).await).await;
            let Some(postmaster) = managed() else { continue };
            warn!("Stopping PostgreSQL: its start has made no progress for {} s", STALLED_START_TIMEOUT.as_secs());
            let signal = self.control.signal_stop(postmaster, StopMode::Immediate);
            if let Err(error) = bounded(PROBE_TIMEOUT, "immediate stop", signal).await {
                warn!("could not stop the starting server: {error}");
            }
        }
    }

    fn starts_alone(&self) -> bool {
        let starting = matches!(self.state(), PgState::Starting | PgState::BootstrapStarting);
        starting && self.job().is_none() && self.postmaster().is_some()
    }
}

/// The state after a postmaster exit that no job caused. In maintenance mode a manual stop is not a crash.
fn state_after_exit(state: PgState, pause: bool) -> PgState {
    match state {
        PgState::Stopping => PgState::Stopped,
        PgState::Running | PgState::Restarting | PgState::Starting | PgState::BootstrapStarting if pause => {
            PgState::Stopped
        }
        PgState::Starting | PgState::BootstrapStarting => PgState::StartFailed,
        PgState::Running | PgState::Restarting => PgState::Crashed,
        other => other,
    }
}
