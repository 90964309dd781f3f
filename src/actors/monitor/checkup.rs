//! The monitor's part of GET /doctor. One checkup runs at a time, and concurrent requests share its result.

use super::PostgresMonitor;
use crate::postgres::MonitorControl;
use crate::reports::ServerCheckup;
use crate::types::Mono;
use actix::{Context, Handler, Message};
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;
use tokio::sync::oneshot;
use tracing::debug;

/// Between the starts of two checkups. GET /doctor needs no login, so its callers must not decide the load.
const MIN_INTERVAL: Duration = Duration::from_secs(1);

/// Requests a checkup of the machine and the server, for the REST API.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct AskCheckup {
    pub response: oneshot::Sender<ServerCheckup>,
}

/// The requests that wait for the running checkup.
#[derive(Default)]
pub(super) struct Waiters {
    responses: Rc<RefCell<Vec<oneshot::Sender<ServerCheckup>>>>,
    last_start: Cell<Option<Mono>>,
}

impl Waiters {
    /// Joins the running checkup or starts one. Each of its steps has its own timeout.
    pub(super) fn join(&self, control: &Rc<dyn MonitorControl>, now: Mono, response: oneshot::Sender<ServerCheckup>) {
        self.responses.borrow_mut().push(response);
        if self.responses.borrow().len() > 1 {
            return;
        }
        let start = self.last_start.get().map_or(now, |last| now.max(last + MIN_INTERVAL));
        self.last_start.set(Some(start));
        let (responses, control) = (Rc::clone(&self.responses), Rc::clone(control));
        actix::spawn(async move {
            tokio::time::sleep(start.since(now)).await;
            let found = control.checkup().await;
            for response in responses.take() {
                if response.send(found.clone()).is_err() {
                    debug!("the request for the checkup was abandoned");
                }
            }
        });
    }
}

impl Handler<AskCheckup> for PostgresMonitor {
    type Result = ();

    fn handle(&mut self, message: AskCheckup, _: &mut Context<Self>) {
        self.look(message.response);
    }
}
