//! The slot manager: applies the slot plan of a cycle, one pass at a time. Slow operations run in the background.

use super::messages::{Execute, Executed};
use crate::cluster::{SlotPlan, SlotReport};
use crate::ha::{Command, Outcome};
use crate::postgres::{PgError, SlotControl};
use actix::{Actor, Context, Handler};
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;
use tokio::sync::{Mutex, oneshot};
use tokio::time::timeout;
use tracing::{debug, info};

/// A pass is abandoned after this time, because its connection may be dead.
const PASS_TIMEOUT: Duration = Duration::from_secs(60);

pub struct SlotManager {
    pass: Rc<Pass>,
}

struct Pass {
    control: Rc<dyn SlotControl>,
    /// Held while a pass runs.
    turn: Mutex<()>,
    /// The slot names on the server after the last pass.
    confirmed: RefCell<BTreeSet<String>>,
    /// The newest plan whose logical slots are to be advanced.
    pending: RefCell<Option<SlotPlan>>,
    /// Logical slots are being advanced.
    advancing: Cell<bool>,
}

impl SlotManager {
    #[must_use]
    pub fn new(control: Rc<dyn SlotControl>) -> Self {
        Self {
            pass: Rc::new(Pass {
                control,
                turn: Mutex::new(()),
                confirmed: RefCell::default(),
                pending: RefCell::default(),
                advancing: Cell::default(),
            }),
        }
    }
}

impl Actor for SlotManager {
    type Context = Context<Self>;
}

impl Handler<Execute> for SlotManager {
    type Result = ();

    /// A pass that exceeds its timeout continues, and the next one waits for it.
    fn handle(&mut self, message: Execute, _: &mut Self::Context) {
        let Execute { ticket, command, time_limit, reply } = message;
        let Command::SyncSlots(plan) = command else {
            let outcome = Outcome::Failed(format!("not a command for the slot manager: {command:?}"));
            return reply.do_send(Executed { ticket, outcome });
        };
        let (response, outcome) = oneshot::channel();
        let pass = Rc::clone(&self.pass);
        actix::spawn(async move {
            let _turn = pass.turn.lock().await;
            // The request has timed out, and a newer plan will follow.
            if response.is_closed() {
                return;
            }
            let outcome = pass.run(&plan).await;
            let went_well = matches!(outcome, Outcome::Slots(_));
            if response.send(outcome).is_err() {
                debug!("a pass over the slots took longer than its cycle");
            }
            if went_well {
                Pass::advance(&pass, plan);
            }
        });
        actix::spawn(async move {
            let timed_out = || Outcome::Unknown(format!("slots: no response within {} s", time_limit.as_secs_f32()));
            let outcome = timeout(time_limit, outcome).await.ok().and_then(Result::ok).unwrap_or_else(timed_out);
            reply.do_send(Executed { ticket, outcome });
        });
    }
}

impl Pass {
    async fn run(&self, plan: &SlotPlan) -> Outcome {
        match timeout(PASS_TIMEOUT, self.control.sync_slots(plan)).await {
            Ok(Ok(report)) => {
                self.confirm(&report);
                Outcome::Slots(report)
            }
            Ok(Err(PgError::NoConnection(reason) | PgError::ServerDown(reason))) => Outcome::Unreachable(reason),
            Ok(Err(error)) => Outcome::Failed(error.to_string()),
            Err(_) => Outcome::Unknown(format!("slots: no response within {} s", PASS_TIMEOUT.as_secs())),
        }
    }

    /// Advances the logical slots of a standby, or alters the subscriptions of a primary, in one background task. While it
    /// runs, only the newest plan is queued.
    fn advance(pass: &Rc<Self>, plan: SlotPlan) {
        let due = if plan.primary { plan.durable_subscriptions } else { plan.logical().next().is_some() };
        pass.pending.replace(due.then_some(plan));
        if !due || pass.advancing.replace(true) {
            return;
        }
        let pass = Rc::clone(pass);
        actix::spawn(async move {
            loop {
                let Some(plan) = pass.pending.take() else { break };
                pass.control.advance_slots(&plan).await;
            }
            pass.advancing.set(false);
        });
    }

    /// Logs the slots that have appeared or disappeared since the last pass.
    fn confirm(&self, report: &SlotReport) {
        let names: BTreeSet<String> = report.slots.iter().map(|(name, ..)| name.clone()).collect();
        let before = self.confirmed.replace(names.clone());
        for name in names.difference(&before) {
            info!("replication slot {name} is present");
        }
        for name in before.difference(&names) {
            info!("replication slot {name} no longer exists");
        }
    }
}
