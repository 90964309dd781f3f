//! One supervised process.

use super::error::DemoError;
use super::workspace::Workspace;
use crate::clock::Clock;
use crate::sys;
use crate::types::Mono;
use std::fs::File;
use std::io;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

/// Delay before a killed process is restarted. Another member has taken over by then.
pub const RESTART_AFTER: Duration = Duration::from_secs(30);
/// Number of log lines shown when a process fails.
const TAIL: usize = 20;

/// The signals that a user sends to stop a process. Any other signal indicates a crash.
const ENDED_BY_HAND: [i32; 5] = [libc::SIGKILL, libc::SIGTERM, libc::SIGINT, libc::SIGQUIT, libc::SIGHUP];

pub struct Process {
    /// The display name.
    pub name: String,
    program: PathBuf,
    arguments: Vec<String>,
    log: PathBuf,
    state: State,
}

enum State {
    Runs(Child),
    /// Stopped by the user.
    Gone {
        since: Mono,
    },
}

/// The state of a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standing {
    /// Running with this pid.
    Runs(i32),
    /// Suspended by SIGSTOP.
    Suspended(i32),
    /// Stopped by the user; it will be restarted after this time.
    Gone(Duration),
}

impl Standing {
    #[must_use]
    pub fn pid(self) -> Option<i32> {
        match self {
            Self::Runs(pid) | Self::Suspended(pid) => Some(pid),
            Self::Gone(_) => None,
        }
    }
}

impl Process {
    /// Starts the process in the demo's data directory.
    ///
    /// # Errors
    /// The binary cannot be executed there.
    pub fn start(name: &str, program: &Path, arguments: Vec<String>, workspace: &Workspace) -> Result<Self, DemoError> {
        let log = workspace.dir.join(format!("{name}.log"));
        let child = spawn(program, &arguments, &log, workspace)?;
        Ok(Self { name: name.to_owned(), program: program.to_owned(), arguments, log, state: State::Runs(child) })
    }

    /// Returns whether the user has stopped the process since the last check.
    ///
    /// # Errors
    /// The process has exited unexpectedly.
    pub fn check(&mut self, clock: &Clock) -> Result<bool, DemoError> {
        let State::Runs(child) = &mut self.state else { return Ok(false) };
        let Some(status) = child.try_wait()? else { return Ok(false) };
        if status.success() || status.signal().is_some_and(|signal| ENDED_BY_HAND.contains(&signal)) {
            self.state = State::Gone { since: clock.mono() };
            return Ok(true);
        }
        Err(DemoError::Ended { name: self.name.clone(), how: ending(status), tail: tail(&self.log) })
    }

    /// Restarts the process after [`RESTART_AFTER`], unless the user has already restarted it.
    ///
    /// # Errors
    /// The binary cannot be executed.
    pub fn revive(&mut self, clock: &Clock, workspace: &Workspace) -> Result<bool, DemoError> {
        let State::Gone { since } = self.state else { return Ok(false) };
        if clock.mono().since(since) < RESTART_AFTER {
            return Ok(false);
        }
        if self.runs_elsewhere() {
            self.state = State::Gone { since: clock.mono() };
            return Ok(false);
        }
        self.state = State::Runs(spawn(&self.program, &self.arguments, &self.log, workspace)?);
        Ok(true)
    }

    fn runs_elsewhere(&self) -> bool {
        let words = |pid| sys::arguments(pid).into_iter().skip(1);
        let same = |pid| words(pid).eq(self.arguments.iter().map(|word| word.as_bytes().to_vec()));
        sys::process_stats().iter().any(|process| !process.ended && same(process.pid))
    }

    #[must_use]
    pub fn standing(&self, clock: &Clock) -> Standing {
        match &self.state {
            State::Gone { since } => Standing::Gone(RESTART_AFTER.saturating_sub(clock.mono().since(*since))),
            State::Runs(child) => {
                let pid = i32::try_from(child.id()).unwrap_or(0);
                if sys::is_suspended(pid) { Standing::Suspended(pid) } else { Standing::Runs(pid) }
            }
        }
    }
}

fn spawn(program: &Path, arguments: &[String], log: &Path, workspace: &Workspace) -> Result<Child, DemoError> {
    let failed = |error| DemoError::File(log.to_owned(), error);
    let output = File::options().create(true).append(true).open(log).map_err(failed)?;
    let errors = output.try_clone().map_err(failed)?;
    let mut command = Command::new(program);
    command.args(arguments).current_dir(workspace.data()).stdin(Stdio::null()).stdout(output).stderr(errors);
    // Patroni's and PostgreSQL's environment variables would change the demo's behaviour.
    command.env_clear().env("HOME", workspace.data()).env("LC_ALL", "C");
    command.envs(["PATH", "TZ"].into_iter().filter_map(|name| Some((name, std::env::var_os(name)?))));
    if let Some(account) = workspace.account {
        command.uid(account.uid).gid(account.gid);
    }
    // A separate process group, so that terminal signals do not reach it.
    let started = command.process_group(0).spawn();
    started.map_err(|error: io::Error| DemoError::Start { program: program.to_owned(), dir: workspace.data(), error })
}

fn ending(status: ExitStatus) -> String {
    match (status.code(), status.signal()) {
        (Some(code), _) => format!("exit code {code}"),
        (None, Some(signal)) => format!("signal {signal}"),
        (None, None) => status.to_string(),
    }
}

fn tail(log: &Path) -> String {
    let text = std::fs::read(log).map(|bytes| String::from_utf8_lossy(&bytes).into_owned()).unwrap_or_default();
    let lines: Vec<&str> = text.lines().collect();
    lines.get(lines.len().saturating_sub(TAIL)..).unwrap_or_default().join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ended(workspace: &Workspace, script: &str) -> (Process, Result<bool, DemoError>) {
        let mut process =
            Process::start("x", Path::new("/bin/sh"), vec!["-c".into(), script.into()], workspace).unwrap();
        let clock = Clock::system();
        loop {
            match process.check(&clock) {
                Ok(false) => std::thread::sleep(Duration::from_millis(5)),
                end => return (process, end),
            }
        }
    }

    #[test]
    fn a_crash_is_distinguished_from_a_manual_stop() {
        let folder = tempfile::tempdir().unwrap();
        let workspace = Workspace::make(Some(folder.path()), None).unwrap();
        for script in ["kill -9 $$", "kill -TERM $$", "exit 0"] {
            let (process, end) = ended(&workspace, script);
            assert!(end.unwrap());
            assert!(
                matches!(process.standing(&Clock::system()), Standing::Gone(left) if left > Duration::from_secs(9))
            );
        }
        let error = ended(&workspace, "echo first; echo last >&2; exit 3").1.unwrap_err().to_string();
        assert!(error.starts_with("x exited unexpectedly (exit code 3); the end of its log:"), "{error}");
        assert!(error.ends_with("first\nlast"), "{error}");
        let error = ended(&workspace, "kill -ABRT $$").1.unwrap_err().to_string();
        assert!(error.contains("(signal 6)"), "{error}");
    }
}
