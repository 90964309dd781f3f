//! Runs the tasks of an upgrade and of a restore.

use super::server::Server;
use crate::actors::messages::Wake;
use crate::actors::peers::http;
use crate::cluster::operation::{RestoreTask, TaskState, UpgradeTask};
use crate::ha::Outcome;
use std::rc::Rc;

pub(super) fn request(server: &Rc<Server>, task: UpgradeTask) -> TaskState {
    let (worker, waker) = (Rc::clone(server), Rc::clone(server));
    let run = async move |task, cancel| {
        let http = http::options(&worker.settings());
        let result = worker.control.upgrade(&task, http, &worker.upgrade_activity, cancel).await;
        worker.upgrade_activity.begin("");
        worker.look().await;
        result
    };
    server.tasks.request(task, run, move || waker.wake(Wake::Job))
}

pub(super) fn request_restore(server: &Rc<Server>, task: RestoreTask) -> Outcome {
    let (worker, waker) = (Rc::clone(server), Rc::clone(server));
    let run = async move |task, cancel| {
        let result = worker.control.restore(&task, &worker.restore_activity, cancel).await;
        worker.restore_activity.begin("");
        worker.look().await;
        result
    };
    let state = server.restore_tasks.request(task, run, move || waker.wake(Wake::Job));
    Outcome::RestoreTask { state, activity: server.restore_activity.current() }
}
