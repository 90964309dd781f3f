//! Runs the tasks of an upgrade.

use super::server::Server;
use crate::actors::messages::Wake;
use crate::actors::peers::http;
use crate::cluster::operation::{TaskState, UpgradeTask};
use std::rc::Rc;

pub(super) fn request(server: &Rc<Server>, task: UpgradeTask) -> TaskState {
    let (worker, waker) = (Rc::clone(server), Rc::clone(server));
    let run = async move |task, cancel| {
        let result = worker.control.upgrade(&task, http::options(&worker.settings()), cancel).await;
        worker.look().await;
        result
    };
    server.tasks.request(task, run, move || waker.wake(Wake::Job))
}
