//! Runs the callbacks that a cycle requests. [`CallbackControl`] ensures that only one runs at a time.

use super::messages::{Execute, Executed};
use crate::cluster::Role;
use crate::ha::{Command, Outcome};
use crate::postgres::CallbackControl;
use actix::{Actor, Context, Handler};
use std::rc::Rc;

pub struct CallbackRunner {
    control: Rc<dyn CallbackControl>,
}

impl CallbackRunner {
    #[must_use]
    pub fn new(control: Rc<dyn CallbackControl>) -> Self {
        Self { control }
    }
}

impl Actor for CallbackRunner {
    type Context = Context<Self>;
}

impl Handler<Execute> for CallbackRunner {
    type Result = ();

    fn handle(&mut self, message: Execute, _: &mut Self::Context) {
        let outcome = match message.command {
            Command::Callback { event, role } => {
                // Callback scripts do not know the transitional role `promoted`.
                let role = if role == Role::Promoted { Role::Primary } else { role };
                self.control.callback(event, role);
                Outcome::Ok
            }
            other => Outcome::Failed(format!("not a command for the callback runner: {other:?}")),
        };
        message.reply.do_send(Executed { ticket: message.ticket, outcome });
    }
}
