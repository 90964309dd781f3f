//! Runs the tasks of an upgrade, one at a time. Unlike a job, a task does not suspend the HA rules.

use super::server::{CurrentTask, Server};
use crate::actors::messages::Wake;
use crate::actors::peers::http;
use crate::cluster::operation::{TaskState, UpgradeTask};
use std::rc::Rc;
use std::time::Duration;
use tokio::sync::watch;

/// A task that has failed runs again if the rules still ask for it after this time.
const RETRY: Duration = Duration::from_secs(10);

/// The state of this task. It is started if necessary, as soon as any other one has been cancelled and has ended.
pub(super) fn request(server: &Rc<Server>, task: UpgradeTask) -> TaskState {
    let now = server.clock.mono();
    let is_retried =
        |current: &CurrentTask| matches!(current.state, TaskState::Failed(_)) && now.since(current.since) >= RETRY;
    match &*server.task.borrow() {
        Some(current) if current.state == TaskState::Running => {
            if current.task != task {
                current.cancel.send_replace(true);
            }
            return TaskState::Running;
        }
        Some(current) if current.task == task && !is_retried(current) => return current.state.clone(),
        _ => {}
    }
    let (cancel, cancelled) = watch::channel(false);
    server.task.replace(Some(CurrentTask { task: task.clone(), state: TaskState::Running, since: now, cancel }));
    let server = Rc::clone(server);
    actix::spawn(async move {
        let result = server.control.upgrade(&task, http::options(&server.settings()), cancelled).await;
        server.look().await;
        let state = result
            .map_or_else(|error| TaskState::Failed(error.to_string()), |report| TaskState::Done(Box::new(report)));
        let ended = server.task.take().filter(|current| !*current.cancel.borrow());
        server.task.replace(ended.map(|current| CurrentTask { state, since: server.clock.mono(), ..current }));
        server.wake(Wake::Job);
    });
    TaskState::Running
}
