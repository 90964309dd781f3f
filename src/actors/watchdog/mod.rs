//! The watchdog actor: arms and disarms the device for the rules, feeds it on each lease renewal, and reports its
//! state. A separate thread drives the device, because the device may hang.

mod guard;

use super::messages::{Execute, Executed, SettingsChanged};
use crate::clock::Clock;
use crate::config::Settings;
use crate::fencing::guard::GuardLine;
use crate::fencing::watchdog::{WatchdogLine, WatchdogOrder, WatchdogPlan, WatchdogResponse};
use crate::ha::{Command, Outcome, WatchdogReport};
use crate::types::Mono;
use actix::{Actor, ActorFutureExt, AsyncContext, Context, Handler, Message, Recipient, WrapFuture};
use guard::Guarding;
use std::collections::VecDeque;
use std::time::Duration;

/// Polling interval for a required device, which may appear or disappear, and for one that has not responded yet.
const LOOK_EVERY: Duration = Duration::from_secs(2);
/// A device that takes longer for one operation counts as failed until it responds.
const HUNG_AFTER: Duration = Duration::from_secs(5);

/// Reports each change of the watchdog's or the guard's state to the coordinator.
#[derive(Clone, Copy, Debug, Message)]
#[rtype(result = "()")]
pub struct WatchdogChanged(pub WatchdogReport);

/// The leader lease was renewed, by the DCS or by a failsafe round. Nothing else feeds the watchdog.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Message)]
#[rtype(result = "()")]
pub struct LeadRenewed {
    pub until: Mono,
}

pub struct Watchdog {
    line: WatchdogLine,
    clock: Clock,
    plan: WatchdogPlan,
    coordinator: Recipient<WatchdogChanged>,
    /// The last report of the watchdog feeder.
    device: Option<WatchdogReport>,
    guard: Guarding,
    reported: Option<WatchdogReport>,
    /// Submission times of the outstanding orders, oldest first.
    open: VecDeque<Mono>,
    /// The next poll is scheduled.
    looks: bool,
}

impl Watchdog {
    /// The actor reports to the coordinator when it starts and on every change.
    #[must_use]
    pub fn new(line: WatchdogLine, clock: Clock, settings: &Settings, coordinator: Recipient<WatchdogChanged>) -> Self {
        let plan = WatchdogPlan::new(settings);
        let guard = Guarding::new(GuardLine::absent(), settings);
        Self {
            line,
            clock,
            plan,
            coordinator,
            device: None,
            guard,
            reported: None,
            open: VecDeque::new(),
            looks: false,
        }
    }

    /// Adds a guard, which is used if the settings ask for it.
    #[must_use]
    pub fn guarded(mut self, line: GuardLine, settings: &Settings) -> Self {
        self.guard = Guarding::new(line, settings);
        self
    }

    /// Submits an order. `then` receives the reply, or `None` if the device is too busy to accept it.
    fn order(
        &mut self,
        order: WatchdogOrder,
        ctx: &mut Context<Self>,
        then: impl FnOnce(Option<WatchdogResponse>) + 'static,
    ) {
        let Some(answered) = self.line.order(order) else {
            then(None);
            return;
        };
        self.open.push_back(self.clock.mono());
        self.look_later(ctx);
        ctx.spawn(answered.into_actor(self).map(move |response, act, ctx| {
            act.open.pop_front();
            if let Ok(WatchdogResponse { state, .. }) = response {
                let report = WatchdogReport {
                    required: state.required,
                    active: state.active,
                    healthy: state.healthy,
                    wanted: state.wanted,
                    resets: state.active,
                    ..WatchdogReport::default()
                };
                act.guard.device_is(state.usable);
                act.report(report, ctx);
            }
            // After the report, so that the recipient of the outcome already has the new state.
            then(response.ok());
        }));
    }

    /// Stores the report of the watchdog feeder.
    fn report(&mut self, report: WatchdogReport, ctx: &mut Context<Self>) {
        self.device = Some(report);
        self.tend_guard(ctx);
        self.tell();
    }

    /// Reports a changed state to the coordinator.
    fn tell(&mut self) {
        let Some(device) = self.device else { return };
        let state = self.guard.report(device);
        if self.reported != Some(state) {
            self.reported = Some(state);
            self.coordinator.do_send(WatchdogChanged(state));
        }
    }

    /// Schedules a poll only if the watchdog is required or an order is outstanding, to avoid idle wake-ups.
    fn look_later(&mut self, ctx: &mut Context<Self>) {
        if self.looks || self.open.is_empty() && !self.plan.required() {
            return;
        }
        self.looks = true;
        ctx.run_later(LOOK_EVERY, |act, ctx| {
            act.looks = false;
            act.look(ctx);
            act.look_later(ctx);
        });
    }

    fn look(&mut self, ctx: &mut Context<Self>) {
        let required = self.plan.required();
        let now = self.clock.mono();
        match self.open.front() {
            Some(since) if now.since(*since) > HUNG_AFTER => {
                // The device may still be counting down.
                let resets = self.device.is_some_and(|device| device.resets);
                let (healthy, wanted) = (!required, required);
                let report = WatchdogReport { required, healthy, wanted, resets, ..WatchdogReport::default() };
                if self.device != Some(report) {
                    tracing::error!(target: "patroni.watchdog.base", "The watchdog device does not respond");
                    self.report(report, ctx);
                }
            }
            Some(_) => {}
            None if required => self.order(WatchdogOrder::Look, ctx, |_| {}),
            None => {}
        }
    }
}

impl Actor for Watchdog {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        // A previous instance of this actor may have used the line.
        self.order(WatchdogOrder::Adopt(Box::new(self.plan.clone())), ctx, |_| {});
    }
}

impl Handler<Execute> for Watchdog {
    type Result = ();

    fn handle(&mut self, msg: Execute, ctx: &mut Self::Context) {
        let Execute { ticket, command, time_limit, reply } = msg;
        if self.guard.keeps(&command, ticket, &reply) {
            return;
        }
        if let Some(outcome) = self.guard.command(&command) {
            self.tell();
            reply.do_send(Executed { ticket, outcome });
            return;
        }
        let order = match command {
            Command::WatchdogActivate => WatchdogOrder::Activate { until: self.clock.mono() + time_limit },
            Command::WatchdogDisable => WatchdogOrder::Disable,
            other => {
                let outcome = Outcome::Failed(format!("not a command for the watchdog: {other:?}"));
                reply.do_send(Executed { ticket, outcome });
                return;
            }
        };
        self.order(order, ctx, move |response| {
            let outcome = match response {
                Some(WatchdogResponse { done: true, .. }) => Outcome::Ok,
                Some(_) => Outcome::Failed("the watchdog could not be activated".to_owned()),
                None => Outcome::Failed("the watchdog device does not respond".to_owned()),
            };
            reply.do_send(Executed { ticket, outcome });
        });
    }
}

impl Handler<LeadRenewed> for Watchdog {
    type Result = ();

    fn handle(&mut self, msg: LeadRenewed, ctx: &mut Self::Context) {
        if self.device.is_some_and(|device| device.active) {
            self.order(WatchdogOrder::Feed { until: msg.until }, ctx, |_| {});
        }
    }
}

impl Handler<SettingsChanged> for Watchdog {
    type Result = ();

    fn handle(&mut self, msg: SettingsChanged, ctx: &mut Self::Context) {
        let plan = WatchdogPlan::new(&msg.0);
        self.guard.adopt(&msg.0);
        self.tend_guard(ctx);
        self.tell();
        if plan != self.plan {
            self.plan = plan.clone();
            self.order(WatchdogOrder::Adopt(Box::new(plan)), ctx, |_| {});
        }
    }
}

#[cfg(test)]
mod tests;
