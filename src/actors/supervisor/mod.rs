//! The PostgreSQL supervisor: owns this agent's server, its state and role, and the one long job that may run on it.
//!
//! No handler blocks: slow work runs in a separate task, and its outcome is sent as a message.

mod commands;
#[cfg(test)]
mod job_tests;
mod jobs;
#[cfg(test)]
mod redirect_tests;
mod server;
mod tasks;
#[cfg(test)]
mod tests;

use super::citus::AnnounceTo;
use super::client_manager::PausePoolsBy;
use super::messages::{
    ConfirmReload, Execute, Executed, LocalReread, Observe, Observed, ProbeServers, RoleSettingsChanged, ServerMoved,
    SettingsChanged, StatusOutcome, Wake, WalRetentionChanged,
};
use super::supervisor::commands::{apply_settings, execute};
use super::supervisor::server::{LOOK_TIMEOUT, Server, bounded};
use super::watchdog::LeadRenewed;
use crate::clock::Clock;
use crate::cluster::{ControlState, DataDir, PgState, Role, ServerFacts};
use crate::config::Settings;
use crate::ha::{Command, Outcome};
use crate::postgres::{PgError, PostgresControl};
use crate::reports::ServerProbe;
use actix::{Actor, AsyncContext, Context, Handler, Recipient, ResponseFuture};
use futures_util::future::join_all;
use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::time::timeout;
use tracing::warn;

/// Polling interval for a missing pg_rewind. Its package may be installed, or its disk mounted, later.
const INSTALLATION_LOOK: Duration = Duration::from_secs(60);
const RELOAD_POLL: Duration = Duration::from_millis(20);
/// Timeout of the query for the role of an already running server.
const ADOPTION_TIMEOUT: Duration = Duration::from_secs(12);

/// [`Observe`] gets no reply until the first inspection has completed, so that no decision is made without facts.
pub struct PostgresSupervisor {
    server: Rc<Server>,
    adopted: watch::Receiver<bool>,
    adoption: Option<watch::Sender<bool>>,
    reloading: Rc<Cell<Reload>>,
    /// The next reload is done even if none of the agent's files changes.
    reload_anyway: Rc<Cell<bool>>,
    /// Notified after the settings were applied.
    reloaded: Rc<Notify>,
}

#[derive(Clone, Copy, PartialEq)]
enum Reload {
    Idle,
    /// Idle after an update that has failed.
    Failed,
    Running,
    /// Settings changed again while the files were rewritten.
    Again,
}

impl PostgresSupervisor {
    /// `wake` is notified when a cycle should run.
    #[must_use]
    pub fn new(control: Rc<dyn PostgresControl>, clock: Clock, settings: Arc<Settings>, wake: Recipient<Wake>) -> Self {
        let (adoption, adopted) = watch::channel(false);
        Self {
            server: Server::new(control, clock, settings, wake),
            adopted,
            adoption: Some(adoption),
            reloading: Rc::new(Cell::new(Reload::Idle)),
            reload_anyway: Rc::default(),
            reloaded: Rc::default(),
        }
    }
}

impl PostgresSupervisor {
    /// Notifies `watcher` of every change of the server's state, role and process.
    #[must_use]
    pub fn watched_by(self, watcher: Recipient<ServerMoved>) -> Self {
        self.server.watched_by(watcher);
        self
    }

    /// Names the actor that applies the configuration of a restored backup.
    #[must_use]
    pub fn configured_by(self, store: Recipient<super::config_store::Inherit>) -> Self {
        self.server.inherit.replace(Some(store));
        self
    }
}

impl Actor for PostgresSupervisor {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        self.server.applied_by(ctx.address().recipient());
        let Some(adoption) = self.adoption.take() else { return };
        let server = Rc::clone(&self.server);
        actix::spawn(async move {
            adopt(&server).await;
            adoption.send_replace(true);
        });
        let (server, reloaded) = (Rc::clone(&self.server), Rc::clone(&self.reloaded));
        let mut adopted = self.adopted.clone();
        ctx.spawn(actix::fut::wrap_future(async move {
            if adopted.wait_for(|done| *done).await.is_ok() {
                follow_rewind(&server, &reloaded).await;
            }
        }));
    }

    /// Wakes a cycle, after which the lifecycle actor detects that the supervisor has stopped.
    fn stopped(&mut self, _: &mut Self::Context) {
        self.server.wake(Wake::Job);
    }
}

impl Handler<Observe> for PostgresSupervisor {
    type Result = ();

    fn handle(&mut self, message: Observe, _: &mut Self::Context) {
        let server = Rc::clone(&self.server);
        let mut adopted = self.adopted.clone();
        actix::spawn(async move {
            let seen = async {
                // An error means that the adoption was dropped with its runtime.
                if adopted.wait_for(|done| *done).await.is_ok() {
                    server.observe().await;
                }
            };
            // A short lease is renewed on the last known facts of a running server, so that a slow disk cannot use it
            // up.
            let runs = server.state() == crate::cluster::PgState::Running;
            let limit = if runs { server.settings().global.between_renewals(LOOK_TIMEOUT) } else { LOOK_TIMEOUT };
            if timeout(limit, seen).await.is_err() {
                warn!("could not inspect the server within {} s", limit.as_secs_f32());
            }
            if server.was_looked_at() {
                message.reply.do_send(Observed { ticket: message.ticket, report: server.take_report() });
            }
        });
    }
}

impl Handler<LeadRenewed> for PostgresSupervisor {
    type Result = ();

    fn handle(&mut self, message: LeadRenewed, _: &mut Self::Context) {
        self.server.lease_until.set(Some(message.until));
    }
}

impl Handler<Execute> for PostgresSupervisor {
    type Result = ();

    fn handle(&mut self, message: Execute, _: &mut Self::Context) {
        if let Command::EnforceFeedback(on) = message.command {
            self.server.control.enforce_feedback(on);
            self.apply_soon();
            return message.reply.do_send(Executed { ticket: message.ticket, outcome: Outcome::Ok });
        }
        let server = Rc::clone(&self.server);
        actix::spawn(async move {
            let outcome = execute(&server, message.command, message.time_limit).await;
            message.reply.do_send(Executed { ticket: message.ticket, outcome });
        });
    }
}

impl Handler<ProbeServers> for PostgresSupervisor {
    type Result = ResponseFuture<Vec<ServerProbe>>;

    fn handle(&mut self, message: ProbeServers, _: &mut Self::Context) -> Self::Result {
        let control = Rc::clone(&self.server.control);
        Box::pin(async move { join_all(message.0.iter().map(|(host, port)| control.probe_remote(host, *port))).await })
    }
}

impl Handler<AnnounceTo> for PostgresSupervisor {
    type Result = ();

    fn handle(&mut self, message: AnnounceTo, _: &mut Self::Context) {
        self.server.announced_by(message.0);
    }
}

impl Handler<PausePoolsBy> for PostgresSupervisor {
    type Result = ();

    fn handle(&mut self, message: PausePoolsBy, _: &mut Self::Context) {
        self.server.pools.replace(Some(message.0));
    }
}

impl Handler<StatusOutcome> for PostgresSupervisor {
    type Result = ();

    fn handle(&mut self, message: StatusOutcome, _: &mut Self::Context) {
        self.server.set_answered(message == StatusOutcome::Answered);
        if message == StatusOutcome::Rejected {
            self.server.note_status_error();
        }
    }
}

impl Handler<SettingsChanged> for PostgresSupervisor {
    type Result = ();

    fn handle(&mut self, message: SettingsChanged, _: &mut Self::Context) {
        self.server.set_settings(message.0);
        self.server.excuse_crash();
        self.apply_soon();
    }
}

impl Handler<RoleSettingsChanged> for PostgresSupervisor {
    type Result = ();

    fn handle(&mut self, _: RoleSettingsChanged, _: &mut Self::Context) {
        self.apply_soon();
    }
}

impl Handler<WalRetentionChanged> for PostgresSupervisor {
    type Result = ();

    fn handle(&mut self, _: WalRetentionChanged, _: &mut Self::Context) {
        self.apply_soon();
    }
}

impl Handler<LocalReread> for PostgresSupervisor {
    type Result = ();

    fn handle(&mut self, _: LocalReread, _: &mut Self::Context) {
        self.reload_anyway.set(true);
        self.apply_soon();
    }
}

impl Handler<ConfirmReload> for PostgresSupervisor {
    type Result = ResponseFuture<Result<(), String>>;

    fn handle(&mut self, _: ConfirmReload, _: &mut Self::Context) -> Self::Result {
        let (server, reloading) = (Rc::clone(&self.server), Rc::clone(&self.reloading));
        Box::pin(async move {
            let confirmed = bounded(commands::RELOAD_TIMEOUT, "reload", confirm_reload(&server, &reloading)).await;
            confirmed.map_err(|error| format!("PostgreSQL: {error}"))
        })
    }
}

/// A stopped server reads its files when it starts.
async fn confirm_reload(server: &Server, reloading: &Cell<Reload>) -> Result<(), PgError> {
    while server.postmaster().is_some() {
        match reloading.get() {
            Reload::Running | Reload::Again => tokio::time::sleep(RELOAD_POLL).await,
            Reload::Failed => return Err(PgError::File("the configuration could not be applied".to_owned())),
            Reload::Idle if server.state() == PgState::Running => return server.control.confirm_reload().await,
            // It cannot be asked, but it handles the signal before it accepts a connection.
            Reload::Idle => return server.control.reload().await,
        }
    }
    Ok(())
}

impl PostgresSupervisor {
    /// Updates the files and reloads a running server once no job is running. Only one update runs at a time.
    fn apply_soon(&self) {
        if matches!(self.reloading.get(), Reload::Running | Reload::Again) {
            self.reloading.set(Reload::Again);
            return;
        }
        self.reloading.set(Reload::Running);
        let (server, reloading) = (Rc::clone(&self.server), Rc::clone(&self.reloading));
        let reloaded = Rc::clone(&self.reloaded);
        let anyway = Rc::clone(&self.reload_anyway);
        let mut adopted = self.adopted.clone();
        actix::spawn(async move {
            if adopted.wait_for(|done| *done).await.is_err() {
                return;
            }
            loop {
                // A job may be filling the data directory, and it starts the server with the newest settings anyway.
                server.no_job().await;
                // This round covers all requests so far. A reload sends two.
                reloading.set(Reload::Running);
                let result = apply_settings(&server, anyway.take()).await;
                if let Err(error) = &result {
                    warn!("could not apply the changed configuration: {error}");
                }
                if reloading.get() != Reload::Again {
                    reloading.set(if result.is_ok() { Reload::Idle } else { Reload::Failed });
                    break;
                }
            }
            reloaded.notify_one();
        });
    }
}

/// Determines the initial state: no data, a stopped server, or a running one, which is adopted as it is.
async fn adopt(server: &Rc<Server>) {
    let facts = server.look().await;
    let by_files = role_by_files(&facts);
    let Some(postmaster) = server.postmaster() else {
        // A stopped primary must check the cluster before it can be a primary again.
        server.set_role(if by_files == Role::Primary { Role::Demoted } else { by_files });
        return;
    };
    // The promotion of an earlier agent can complete at any moment, so that server needs a lease and a fence.
    // PostgreSQL removes the recovery files before the last steps of a promotion.
    let has_ended = facts.control.as_ref().is_some_and(|control| control.state == ControlState::InProduction);
    let may_be_promoting = by_files == Role::Replica || by_files == Role::Primary && !has_ended;
    let signal = if may_be_promoting { server.control.promote_signal(postmaster).await } else { None };
    if let Some(signal) = signal {
        server.note_promote_signal(postmaster, signal);
    }
    let in_recovery = if signal.is_some() { Role::Promoted } else { Role::Replica };
    server.set_role(if by_files == Role::Replica || signal.is_some() { in_recovery } else { by_files });
    server.probe().await;
    if server.state() != PgState::Running {
        return;
    }
    match bounded(ADOPTION_TIMEOUT, "status query", server.control.status()).await {
        Ok(status) => server.set_role(if status.in_recovery { in_recovery } else { Role::Primary }),
        Err(error) => warn!("could not query the role of the running server: {error}"),
    }
    // A standby's recovery settings are not known yet. From version 12 they share a file with the other settings, so
    // the first cycle writes the files.
    let apart = server.control.connected_version().is_some_and(|version| !version.at_least(120_000));
    if (apart || server.role() == Role::Primary)
        && let Err(error) = apply_settings(server, false).await
    {
        warn!("could not apply the configuration: {error}");
    }
}

fn role_by_files(facts: &ServerFacts) -> Role {
    match facts.data_dir {
        DataDir::Present(_) if facts.control.is_none() => Role::Uninitialized,
        DataDir::Present(_) if facts.recovery_files => Role::Replica,
        DataDir::Present(_) => Role::Primary,
        DataDir::Empty | DataDir::Inaccessible(_) => Role::Uninitialized,
    }
}

/// Tracks whether pg_rewind can be executed while `use_pg_rewind` is set. No decision depends on it until the result is
/// known, because a data directory may be removed if pg_rewind is unusable.
async fn follow_rewind(server: &Rc<Server>, reloaded: &Notify) {
    loop {
        let next = if server.settings().global.use_pg_rewind {
            match timeout(commands::RELOAD_TIMEOUT, server.control.pg_rewind_works()).await {
                Ok(Some(works)) => {
                    server.set_pg_rewind_works(works);
                    (!works).then_some(INSTALLATION_LOOK)
                }
                _ => {
                    warn!("pg_rewind --help did not complete: check its disk and the machine's free memory");
                    Some(commands::RELOAD_TIMEOUT)
                }
            }
        } else {
            server.forget_pg_rewind();
            None
        };
        match next {
            Some(pause) => _ = timeout(pause, reloaded.notified()).await,
            None => reloaded.notified().await,
        }
    }
}
