//! Runs the local work of operations in the background. Unlike a job, a task does not suspend the HA rules.

use crate::clock::Clock;
use crate::cluster::operation::TaskState;
use crate::postgres::Cancel;
use crate::types::Mono;
use std::cell::RefCell;
use std::fmt::Display;
use std::rc::Rc;
use std::time::Duration;
use tokio::sync::watch;

/// One task of type `T` at a time, with a result of type `R`.
pub struct Tasks<T, R> {
    clock: Clock,
    /// A task that has failed runs again if the rules still ask for it after this time.
    retry: Duration,
    current: Rc<RefCell<Option<Current<T, R>>>>,
}

/// The task that is running, or the last one.
struct Current<T, R> {
    task: T,
    state: TaskState<R>,
    since: Mono,
    cancel: watch::Sender<bool>,
}

impl<T: Clone + PartialEq + 'static, R: Clone + 'static> Tasks<T, R> {
    pub fn new(clock: Clock, retry: Duration) -> Self {
        Self { clock, retry, current: Rc::default() }
    }

    /// The state of this task. It is started if necessary, as soon as any other one has been cancelled and has ended.
    /// `wake` is called when its result is available.
    pub fn request<E: Display>(
        &self,
        task: T,
        run: impl AsyncFnOnce(T, Cancel) -> Result<R, E> + 'static,
        wake: impl FnOnce() + 'static,
    ) -> TaskState<R> {
        let now = self.clock.mono();
        if let Some(current) = &*self.current.borrow() {
            match current.state {
                TaskState::Running if current.task != task => {
                    current.cancel.send_replace(true);
                    return TaskState::Running;
                }
                TaskState::Failed(_) if now.since(current.since) >= self.retry => {}
                _ if current.task == task => return current.state.clone(),
                _ => {}
            }
        }
        let (cancel, cancelled) = watch::channel(false);
        self.current.replace(Some(Current { task: task.clone(), state: TaskState::Running, since: now, cancel }));
        let (slot, clock) = (Rc::clone(&self.current), self.clock.clone());
        actix::spawn(async move {
            let state = match run(task, cancelled).await {
                Ok(result) => TaskState::Done(Box::new(result)),
                Err(error) => TaskState::Failed(error.to_string()),
            };
            let ended = slot.take().filter(|current| !*current.cancel.borrow());
            slot.replace(ended.map(|current| Current { state, since: clock.mono(), ..current }));
            wake();
        });
        TaskState::Running
    }
}
