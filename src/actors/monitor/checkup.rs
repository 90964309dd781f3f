//! The monitor's part of GET /doctor. One checkup runs at a time, and concurrent requests share its result.

use super::PostgresMonitor;
use crate::cluster::ServerCheckup;
use crate::postgres::PostgresControl;
use actix::{Context, Handler, Message};
use std::cell::RefCell;
use std::rc::Rc;
use tokio::sync::oneshot;
use tracing::debug;

/// Requests a checkup of the machine and the server, for the REST API.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct AskCheckup {
    pub answer: oneshot::Sender<ServerCheckup>,
}

/// The requests that wait for the running checkup.
#[derive(Clone, Default)]
pub(super) struct Waiters(Rc<RefCell<Vec<oneshot::Sender<ServerCheckup>>>>);

impl Waiters {
    /// Joins the running checkup or starts one. Each of its steps has its own timeout.
    pub(super) fn join(&self, control: &Rc<dyn PostgresControl>, answer: oneshot::Sender<ServerCheckup>) {
        self.0.borrow_mut().push(answer);
        if self.0.borrow().len() > 1 {
            return;
        }
        let (waiters, control) = (self.clone(), Rc::clone(control));
        actix::spawn(async move {
            let found = control.checkup().await;
            for answer in waiters.0.take() {
                if answer.send(found.clone()).is_err() {
                    debug!("the request for the checkup was abandoned");
                }
            }
        });
    }
}

impl Handler<AskCheckup> for PostgresMonitor {
    type Result = ();

    fn handle(&mut self, message: AskCheckup, _: &mut Context<Self>) {
        self.look(message.answer);
    }
}
