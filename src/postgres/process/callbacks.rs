//! Callbacks: the user's scripts that run on server events.

use super::process_tree::kill_tree;
use super::program::{clean_environment, split};
use crate::cluster::{CallbackEvent, Role};
use crate::postgres::files;
use crate::postgres::instance::Instance;
use crate::sys::start_with_umask;
use std::cell::OnceCell;
use std::collections::VecDeque;
use std::process::Stdio;
use std::time::Duration;
use tokio::process::{Child, Command};
use tokio::sync::mpsc;
use tracing::{debug, error, warn};

/// How long a callback may run before a newer one kills it. Scripts rely on the pauses between Patroni's events, which
/// are longer than ours: after a demotion's `on_stop` it sleeps for 2 s, and then polls the start once a second.
const ON_STOP_GRACE: Duration = Duration::from_secs(5);
const GRACE: Duration = Duration::from_secs(2);

/// `on_reload` has its own queue, so it can run concurrently with another callback.
#[derive(Default)]
pub struct Callbacks {
    others: CallQueue,
    on_reload: CallQueue,
}

/// Runs one command at a time.
#[derive(Default)]
struct CallQueue {
    runner: OnceCell<mpsc::UnboundedSender<Call>>,
}

struct Call {
    event: CallbackEvent,
    words: Vec<String>,
    umask: u32,
    grace: Duration,
}

/// The event name that is passed to scripts.
#[must_use]
pub fn event_name(event: CallbackEvent) -> &'static str {
    match event {
        CallbackEvent::OnStart => "on_start",
        CallbackEvent::OnStop => "on_stop",
        CallbackEvent::OnRestart => "on_restart",
        CallbackEvent::OnReload => "on_reload",
        CallbackEvent::OnRoleChange => "on_role_change",
    }
}

/// Starts the callback for this event, if any, and returns immediately. Must be called within a `LocalSet`.
pub fn call(instance: &Instance, callbacks: &Callbacks, event: CallbackEvent, role: Role) {
    let settings = instance.settings();
    let name = event_name(event);
    let Some(command) = settings.postgresql.callbacks.get(name) else { return };
    let role = if role == Role::Promoted { Role::Primary } else { role };
    match split(command) {
        Ok(mut words) if !words.is_empty() => {
            words.extend([name.to_owned(), role.to_string(), settings.scope.clone()]);
            debug!("CallbackExecutor.call({words:?})");
            let place = if event == CallbackEvent::OnReload { &callbacks.on_reload } else { &callbacks.others };
            let grace = if event == CallbackEvent::OnStop { ON_STOP_GRACE } else { GRACE };
            place.run(Call { event, words, grace, umask: files::program_umask(&instance.data_dir()) });
        }
        Ok(_) => error!("callback {command} {name} {role} {} failed: the command is empty", settings.scope),
        Err(reason) => error!("callback {command} {name} {role} {} failed: {reason}", settings.scope),
    }
}

impl CallQueue {
    fn run(&self, call: Call) {
        let runner = self.runner.get_or_init(|| {
            let (sender, calls) = mpsc::unbounded_channel();
            // Unlike other tasks, a local one is dropped when the agent exits.
            tokio::task::spawn_local(Runner { calls, waiting: VecDeque::new(), running: None }.run());
            sender
        });
        if let Err(mpsc::error::SendError(call)) = runner.send(call) {
            error!("Failed to execute {:?}: the agent is exiting", call.words);
        }
    }
}

struct Runner {
    calls: mpsc::UnboundedReceiver<Call>,
    /// At most an `on_stop` and the newest call after it.
    waiting: VecDeque<Call>,
    running: Option<(Call, Child)>,
}

impl Runner {
    /// Returns when the sender is dropped.
    async fn run(mut self) {
        while let Some(call) = self.calls.recv().await {
            self.enqueue(call);
            while let Some(call) = self.waiting.pop_front() {
                let grace = call.grace;
                self.running = start(&call, Command::spawn).map(|child| (call, child));
                self.supervise(grace).await;
            }
        }
    }

    /// A call replaces those that wait, but only another `on_stop` replaces an `on_stop`.
    fn enqueue(&mut self, call: Call) {
        self.waiting.retain(|older| older.is_stop() && !call.is_stop());
        self.waiting.push_back(call);
    }

    /// Waits until the running command exits, even if it cannot be killed.
    async fn supervise(&mut self, grace: Duration) {
        let mut grace = std::pin::pin!(tokio::time::sleep(grace));
        let (mut is_protected, mut is_killed) = (true, false);
        while let Some((call, child)) = &mut self.running {
            // `on_stop` never waits: it may have to remove an address that the next primary takes.
            let is_replaced = self.waiting.front().is_some_and(|next| next.is_stop() || !is_protected);
            if is_replaced && !is_killed {
                kill(call, child);
                is_killed = true;
            }
            tokio::select! {
                biased;
                Some(newer) = self.calls.recv() => self.enqueue(newer),
                status = child.wait() => {
                    match status {
                        Ok(status) if !status.success() => debug!("callback {:?} exited with {status}", call.words),
                        Ok(_) => {}
                        Err(reason) => warn!("cannot wait for callback {:?}: {reason}", call.words),
                    }
                    self.running = None;
                }
                () = &mut grace, if is_protected => is_protected = false,
            }
        }
    }
}

/// When the agent exits, the newest callback is started at once and left running.
impl Drop for Runner {
    fn drop(&mut self) {
        while let Ok(call) = self.calls.try_recv() {
            self.enqueue(call);
        }
        let Some(newest) = self.waiting.back() else { return };
        if let Some((call, child)) = &mut self.running {
            kill(call, child);
        }
        start(newest, |command| command.as_std_mut().spawn());
    }
}

impl Call {
    fn is_stop(&self) -> bool {
        self.event == CallbackEvent::OnStop
    }
}

fn kill(call: &Call, child: &mut Child) {
    if matches!(child.try_wait(), Ok(Some(_))) {
        return;
    }
    if let Some(pid) = child.id().and_then(|id| i32::try_from(id).ok()) {
        kill_tree(pid);
        warn!("Killed {:?} because it was still running", call.words);
    }
}

fn start<C>(call: &Call, spawn: fn(&mut Command) -> std::io::Result<C>) -> Option<C> {
    let (program, arguments) = call.words.split_first()?;
    let mut command = Command::new(program);
    // Inherit the agent's output, because a script may leave a process behind that keeps writing.
    command.args(arguments).stdin(Stdio::null()).process_group(0);
    clean_environment(&mut command);
    start_with_umask(command.as_std_mut(), call.umask);
    spawn(&mut command).inspect_err(|reason| error!("Failed to execute {:?}: {reason}", call.words)).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::Path;

    const FOREVER: Duration = Duration::from_secs(1000);

    fn script(dir: &Path, words: &str) -> Call {
        let line = words.replace("DIR", &dir.display().to_string());
        let words = ["/bin/sh", "-c", &line].map(str::to_owned).to_vec();
        Call { event: CallbackEvent::OnRoleChange, words, umask: 0o077, grace: Duration::from_millis(50) }
    }

    async fn appears(path: &Path) {
        for _ in 0..2000 {
            if path.exists() {
                return;
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        panic!("{} does not appear", path.display());
    }

    #[actix::test]
    async fn a_new_callback_kills_the_running_one_and_runs_itself() {
        let dir = tempfile::tempdir().unwrap();
        let place = CallQueue::default();
        place.run(script(
            dir.path(),
            "sleep 1000 & echo $! > DIR/pid.new; mv DIR/pid.new DIR/pid; wait; touch DIR/wrong",
        ));
        appears(&dir.path().join("pid")).await;
        place.run(script(dir.path(), "touch DIR/second"));
        appears(&dir.path().join("second")).await;
        let child = std::fs::read_to_string(dir.path().join("pid")).unwrap();
        // The child was killed, and exits as soon as it is scheduled.
        let stat = format!("/proc/{}/stat", child.trim());
        while std::fs::read_to_string(&stat).is_ok_and(|stat| !stat.contains(") Z")) {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        assert!(!dir.path().join("wrong").exists());
    }

    #[actix::test]
    async fn on_stop_does_not_wait_and_is_waited_for() {
        let dir = tempfile::tempdir().unwrap();
        let place = CallQueue::default();
        let run = |event, line| place.run(Call { event, grace: FOREVER, ..script(dir.path(), line) });
        run(CallbackEvent::OnStart, "touch DIR/first; sleep 60");
        appears(&dir.path().join("first")).await;
        run(CallbackEvent::OnStop, "sleep 0.2; echo stop >> DIR/new");
        run(CallbackEvent::OnRoleChange, "echo outdated >> DIR/new");
        run(CallbackEvent::OnRoleChange, "echo newest >> DIR/new; mv DIR/new DIR/calls");
        appears(&dir.path().join("calls")).await;
        assert_eq!(std::fs::read_to_string(dir.path().join("calls")).unwrap(), "stop\nnewest\n");
    }

    #[actix::test]
    async fn a_waiting_callback_runs_when_the_agent_exits() {
        let dir = tempfile::tempdir().unwrap();
        let place = CallQueue::default();
        let agent = async {
            place.run(Call { grace: FOREVER, ..script(dir.path(), "touch DIR/first; sleep 60") });
            appears(&dir.path().join("first")).await;
            place.run(script(dir.path(), "touch DIR/second"));
        };
        tokio::task::LocalSet::new().run_until(agent).await;
        appears(&dir.path().join("second")).await;
    }

    #[actix::test]
    async fn on_reload_runs_beside_the_others() {
        let dir = tempfile::tempdir().unwrap();
        let mut settings = crate::postgres::test_settings::settings(&dir.path().join("data"));
        let wait = |name: &str, until: &str| {
            let place = dir.path().display();
            format!(
                "sh -c 'touch {place}/{name}; while [ ! -e {place}/{until} ]; do sleep 0.01; done; touch {place}/{name}-done'"
            )
        };
        settings.postgresql.callbacks.insert("on_start".to_owned(), wait("start", "go"));
        settings.postgresql.callbacks.insert("on_reload".to_owned(), wait("reload", "go"));
        let instance = Instance::new(std::sync::Arc::new(settings), crate::clock::Clock::system());
        let callbacks = Callbacks::default();
        call(&instance, &callbacks, CallbackEvent::OnStart, Role::Replica);
        appears(&dir.path().join("start")).await;
        call(&instance, &callbacks, CallbackEvent::OnReload, Role::Replica);
        appears(&dir.path().join("reload")).await;
        std::fs::write(dir.path().join("go"), "").unwrap();
        appears(&dir.path().join("start-done")).await;
        appears(&dir.path().join("reload-done")).await;
    }

    #[actix::test]
    async fn one_that_cannot_be_executed_does_not_stop_the_next() {
        let dir = tempfile::tempdir().unwrap();
        let place = CallQueue::default();
        place.run(Call { words: vec!["/nowhere/script".to_owned()], ..script(dir.path(), "") });
        tokio::task::yield_now().await;
        place.run(script(dir.path(), "touch DIR/second"));
        appears(&dir.path().join("second")).await;
    }

    #[actix::test]
    async fn what_a_callback_writes_is_closed_to_others() {
        let dir = tempfile::tempdir().unwrap();
        let place = CallQueue::default();
        place.run(script(dir.path(), "umask > DIR/new; mv DIR/new DIR/mask"));
        appears(&dir.path().join("mask")).await;
        assert_eq!(std::fs::read_to_string(dir.path().join("mask")).unwrap().trim(), "0077");
    }

    #[actix::test]
    async fn scripts_get_event_role_and_scope() {
        let dir = tempfile::tempdir().unwrap();
        let mut settings = crate::postgres::test_settings::settings(&dir.path().join("data"));
        let seen = dir.path().join("seen");
        let command = format!("sh -c 'echo \"$@\" > {0}.new; mv {0}.new {0}' 'a b'", seen.display());
        settings.postgresql.callbacks.insert("on_role_change".to_owned(), command);
        let instance = Instance::new(std::sync::Arc::new(settings), crate::clock::Clock::system());
        let callbacks = Callbacks::default();
        call(&instance, &callbacks, CallbackEvent::OnStart, Role::Replica);
        call(&instance, &callbacks, CallbackEvent::OnRoleChange, Role::Promoted);
        appears(&seen).await;
        assert_eq!(std::fs::read_to_string(&seen).unwrap(), "on_role_change primary batman\n");
    }
}
