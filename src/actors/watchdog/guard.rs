//! The part of the watchdog actor that starts, monitors and restarts the guard process.

use super::{Watchdog, WatchdogReport};
use crate::actors::messages::{Executed, Ticket};
use crate::cluster::GuardState;
use crate::config::Settings;
use crate::config::settings::{Watchdog as Section, WatchdogMode};
use crate::fencing::guard::{GuardEvent, GuardLine, Listener};
use crate::fencing::watchdog::{GUARD_DRIVER, TESTING_DRIVER};
use crate::ha::{Command, Outcome};
use actix::{ActorFutureExt, AsyncContext, Context, Recipient, WrapFuture};
use std::time::Duration;

/// Pause between attempts to start a guard.
const RETRY: Duration = Duration::from_secs(2);
/// Patroni's logger name for the watchdog.
const LOGGER: &str = "patroni.watchdog.base";
/// Consecutive failed starts after which the member counts as having no guard. A machine that is busy for a few seconds
/// must not cost the leader lock.
const TRIES: u8 = 2;
/// A start fails if the new guard does not respond within this time.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);

/// The watchdog actor's view of the guard.
pub(super) struct Guarding {
    line: GuardLine,
    section: Section,
    device_usable: bool,
    wanted: bool,
    starting: bool,
    /// A guard has responded since it was enabled.
    served: bool,
    /// Consecutive guards that could not be started or did not respond.
    failures: u8,
    /// The guards of an earlier agent, which may have had other settings, have been terminated.
    alone: bool,
    /// This actor is listening to a guard.
    listening: bool,
    /// Commands that wait for a starting guard.
    waiting: Vec<(Ticket, Recipient<Executed>)>,
    /// With `mode: required`: the rules have activated it before taking the leader lock.
    active: bool,
}

impl Guarding {
    pub(super) fn new(line: GuardLine, settings: &Settings) -> Self {
        let section = settings.watchdog.clone();
        let (wanted, starting, served, failures) = (false, false, false, 0);
        let (alone, listening, waiting, active) = (false, false, Vec::new(), false);
        let device_usable = false;
        Self { line, section, device_usable, wanted, starting, served, failures, alone, listening, waiting, active }
    }

    pub(super) fn adopt(&mut self, settings: &Settings) {
        self.section = settings.watchdog.clone();
    }

    pub(super) fn state(&self) -> GuardState {
        match self.line.state() {
            // The first guard is still starting, and nothing has failed.
            GuardState::Broken if !self.served && self.failures == 0 => GuardState::Off,
            state => state,
        }
    }

    /// Records whether the watchdog feeder finds a usable device.
    pub(super) fn device_is(&mut self, usable: bool) {
        self.device_usable = usable;
    }

    /// Whether a guard is to be used: it is the configured driver, or it replaces a missing device.
    fn is_asked_for(&self) -> bool {
        match self.section.mode {
            WatchdogMode::Off => false,
            _ if self.section.driver == GUARD_DRIVER => true,
            WatchdogMode::Required => false,
            WatchdogMode::Automatic => !self.device_usable && self.section.driver != TESTING_DRIVER,
        }
    }

    /// Whether this member needs the guard to be the leader.
    fn is_required(&self) -> bool {
        let configured = self.section.mode == WatchdogMode::Required && self.section.driver == GUARD_DRIVER;
        // If a guard was running and is lost, nothing would stop the primary when its agent fails.
        self.wanted && (configured || self.served && self.has_failed())
    }

    /// The report for the rules.
    pub(super) fn report(&self, device: WatchdogReport) -> WatchdogReport {
        let guard = self.state();
        if !self.is_required() {
            return WatchdogReport { guard, ..device };
        }
        let there = self.is_there();
        WatchdogReport {
            required: true,
            active: there && self.active,
            healthy: there || !self.has_failed(),
            wanted: true,
            guard,
            resets: false,
        }
    }

    fn has_failed(&self) -> bool {
        self.failures >= TRIES
    }

    fn is_there(&self) -> bool {
        matches!(self.state(), GuardState::Idle | GuardState::Armed)
    }

    /// Defers a command until the starting guard responds or fails. Returns whether it was deferred.
    pub(super) fn keeps(&mut self, command: &Command, ticket: Ticket, reply: &Recipient<Executed>) -> bool {
        let waits =
            *command == Command::WatchdogActivate && self.is_required() && !self.is_there() && !self.has_failed();
        if waits {
            self.waiting.push((ticket, reply.clone()));
        }
        waits
    }

    /// Executes the deferred commands.
    fn answer_waiting(&mut self) {
        for (ticket, reply) in std::mem::take(&mut self.waiting) {
            let outcome = self.command(&Command::WatchdogActivate).unwrap_or(Outcome::Ok);
            reply.do_send(Executed { ticket, outcome });
        }
    }

    /// Executes a command if the guard is the required watchdog.
    pub(super) fn command(&mut self, command: &Command) -> Option<Outcome> {
        if !self.is_required() {
            return None;
        }
        match command {
            Command::WatchdogActivate if self.is_there() => {
                self.active = true;
                Some(Outcome::Ok)
            }
            Command::WatchdogActivate => {
                tracing::error!(target: LOGGER, "Configuration requires watchdog, but the guard is not running.");
                Some(Outcome::Failed("the guard is not running".to_owned()))
            }
            Command::WatchdogDisable => {
                self.active = false;
                // A device may be armed as well.
                self.section.driver.eq(GUARD_DRIVER).then_some(Outcome::Ok)
            }
            _ => None,
        }
    }
}

impl Watchdog {
    /// Starts or releases the guard according to the current settings and device state.
    pub(super) fn tend_guard(&mut self, ctx: &mut Context<Self>) {
        if self.device.is_none() {
            return;
        }
        let wanted = self.guard.is_asked_for();
        let changed = std::mem::replace(&mut self.guard.wanted, wanted) != wanted;
        if changed {
            self.guard.served = false;
            self.guard.failures = 0;
            self.guard.active = false;
        }
        self.guard.line.want(wanted);
        // The guard of an earlier agent no longer receives renewals.
        if !self.guard.alone && !wanted && self.guard.line.is_there() {
            self.end_other_guards(ctx);
        }
        // A restarted actor is not listening to any guard yet.
        let unwatched = wanted && !self.guard.listening && self.guard.line.is_there();
        if !self.guard.starting && (unwatched || self.guard.line.needs_start()) {
            self.start_guard(ctx);
        }
    }

    fn start_guard(&mut self, ctx: &mut Context<Self>) {
        self.guard.starting = true;
        let line = self.guard.line.clone();
        let starting = async move {
            match tokio::task::spawn_blocking(move || line.start()).await {
                Ok(started) => started.map_err(|error| error.to_string()),
                Err(error) => Err(error.to_string()),
            }
        };
        ctx.spawn(starting.into_actor(self).map(|started, act, ctx| match started {
            Ok(listener) => {
                tracing::info!(target: LOGGER, "Guard process {} started", listener.pid());
                act.guard.listening = true;
                listen(listener, false, act, ctx);
            }
            Err(error) => {
                tracing::error!(target: LOGGER, "The guard cannot be started: {error}");
                act.guard_failed(ctx);
            }
        }));
    }

    /// Records a failed start and schedules another.
    fn guard_failed(&mut self, ctx: &mut Context<Self>) {
        self.guard.failures = self.guard.failures.saturating_add(1);
        if self.guard.has_failed() {
            self.guard.answer_waiting();
        }
        self.tell();
        ctx.run_later(RETRY, |act, ctx| {
            act.guard.starting = false;
            act.tend_guard(ctx);
        });
    }

    fn guard_answered(&mut self, takes_over: bool, ctx: &mut Context<Self>) {
        self.guard.starting = false;
        self.guard.served = true;
        self.guard.failures = 0;
        if takes_over {
            self.end_other_guards(ctx);
        }
        self.tend_guard(ctx);
        self.guard.answer_waiting();
        self.tell();
    }

    fn end_other_guards(&mut self, ctx: &mut Context<Self>) {
        self.guard.alone = true;
        let line = self.guard.line.clone();
        let ended = tokio::task::spawn_blocking(move || line.stop_others());
        ctx.spawn(ended.into_actor(self).map(|ended, _act, _ctx| {
            if let Err(error) = ended {
                tracing::error!(target: LOGGER, "Could not search for guards of an earlier agent: {error}");
            }
        }));
    }
}

/// Listens to a guard until it exits. `answered`: it has responded at least once.
fn listen(mut listener: Listener, answered: bool, act: &mut Watchdog, ctx: &mut Context<Watchdog>) {
    let hearing = async move {
        let received = if answered {
            listener.next().await
        } else {
            // The next start disconnects an unresponsive guard.
            tokio::time::timeout(RESPONSE_TIMEOUT, listener.next()).await.unwrap_or(GuardEvent::Gone)
        };
        (listener, received)
    };
    ctx.spawn(hearing.into_actor(act).map(move |(listener, received), act, ctx| {
        act.guard.listening = received != GuardEvent::Gone;
        match received {
            GuardEvent::Response { takes_over } => {
                act.guard_answered(takes_over, ctx);
                listen(listener, true, act, ctx);
            }
            GuardEvent::Gone if !act.guard.wanted => act.guard.starting = false,
            GuardEvent::Gone if answered => {
                tracing::error!(target: LOGGER, "The guard process {} has exited, starting another", listener.pid());
                act.guard.starting = false;
                act.tend_guard(ctx);
                act.tell();
            }
            GuardEvent::Gone => {
                tracing::error!(target: LOGGER, "The guard process {} is unresponsive or has exited", listener.pid());
                act.guard_failed(ctx);
            }
        }
    }));
}
