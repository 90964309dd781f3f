//! Callbacks: the user's scripts that run on server events.

use super::process_tree::kill_tree;
use super::program::{clean_environment, split};
use crate::cluster::{CallbackEvent, Role};
use crate::postgres::files;
use crate::postgres::instance::Instance;
use crate::sys::start_with_umask;
use std::cell::RefCell;
use std::process::Stdio;
use tokio::process::{Child, Command};
use tokio::sync::watch;
use tracing::{debug, error, warn};

/// `on_reload` has its own queue, so it can run concurrently with another callback.
#[derive(Default)]
pub struct Callbacks {
    others: CallQueue,
    on_reload: CallQueue,
}

/// Runs one command at a time. A newer command replaces any that is still waiting.
#[derive(Default)]
struct CallQueue {
    newest: RefCell<Option<watch::Sender<Call>>>,
}

#[derive(Clone)]
struct Call {
    words: Vec<String>,
    umask: u32,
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

/// Starts the callback for this event, if any, and returns immediately. Must be called within a runtime.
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
            place.run(Call { words, umask: files::program_umask(&instance.data_dir()) });
        }
        Ok(_) => error!("callback {command} {name} {role} {} failed: the command is empty", settings.scope),
        Err(reason) => error!("callback {command} {name} {role} {} failed: {reason}", settings.scope),
    }
}

impl CallQueue {
    fn run(&self, call: Call) {
        let mut newest = self.newest.borrow_mut();
        let call = match &*newest {
            Some(sender) => match sender.send(call) {
                Ok(()) => return,
                // The runner's runtime has shut down, so start another runner.
                Err(watch::error::SendError(call)) => call,
            },
            None => call,
        };
        let (sender, receiver) = watch::channel(call);
        tokio::spawn(run_newest(receiver));
        *newest = Some(sender);
    }
}

/// Runs each new command, killing the previous one. When the sender is dropped at agent exit, the last command is left
/// running.
async fn run_newest(mut calls: watch::Receiver<Call>) {
    loop {
        let call = calls.borrow_and_update().clone();
        if let Some(child) = start(&call) {
            match wait_or_replace(child, &mut calls, &call.words).await {
                Next::Newer => continue,
                Next::Ended => {}
            }
        }
        if calls.changed().await.is_err() {
            return;
        }
    }
}

enum Next {
    /// A newer command is waiting.
    Newer,
    /// The command exited, or the sender was dropped.
    Ended,
}

async fn wait_or_replace(mut child: Child, calls: &mut watch::Receiver<Call>, words: &[String]) -> Next {
    tokio::select! {
        status = child.wait() => {
            match status {
                Ok(status) if !status.success() => debug!("callback {words:?} exited with {status}"),
                Ok(_) => {}
                Err(reason) => warn!("cannot wait for callback {words:?}: {reason}"),
            }
            return Next::Ended;
        }
        newer = calls.changed() => if newer.is_err() {
            return Next::Ended;
        },
    }
    if let Some(pid) = child.id().and_then(|id| i32::try_from(id).ok()) {
        kill_tree(pid);
        warn!("Killed {words:?} because it was still running");
    }
    // Only one may run at a time, so wait even if it cannot be killed.
    if let Err(reason) = child.wait().await {
        warn!("cannot wait for callback {words:?}: {reason}");
    }
    Next::Newer
}

fn start(call: &Call) -> Option<Child> {
    let (program, arguments) = call.words.split_first()?;
    let mut command = Command::new(program);
    // Inherit the agent's output, because a script may leave a process behind that keeps writing.
    command.args(arguments).stdin(Stdio::null()).process_group(0);
    clean_environment(&mut command);
    start_with_umask(command.as_std_mut(), call.umask);
    match command.spawn() {
        Ok(child) => Some(child),
        Err(reason) => {
            error!("Failed to execute {:?}: {reason}", call.words);
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::Path;
    use std::time::Duration;

    fn script(dir: &Path, words: &str) -> Call {
        let line = words.replace("DIR", &dir.display().to_string());
        Call { words: ["/bin/sh", "-c", &line].map(str::to_owned).to_vec(), umask: 0o077 }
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

    #[tokio::test]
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

    #[tokio::test]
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

    #[tokio::test]
    async fn one_that_cannot_be_executed_does_not_stop_the_next() {
        let dir = tempfile::tempdir().unwrap();
        let place = CallQueue::default();
        place.run(Call { words: vec!["/nowhere/script".to_owned()], umask: 0o077 });
        tokio::task::yield_now().await;
        place.run(script(dir.path(), "touch DIR/second"));
        appears(&dir.path().join("second")).await;
    }

    #[tokio::test]
    async fn what_a_callback_writes_is_closed_to_others() {
        let dir = tempfile::tempdir().unwrap();
        let place = CallQueue::default();
        place.run(script(dir.path(), "umask > DIR/new; mv DIR/new DIR/mask"));
        appears(&dir.path().join("mask")).await;
        assert_eq!(std::fs::read_to_string(dir.path().join("mask")).unwrap().trim(), "0077");
    }

    #[tokio::test]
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
