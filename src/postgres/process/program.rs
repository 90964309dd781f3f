//! Runs long, cancellable binaries and scripts in their own process group, and logs their output.

use super::activity;
use super::last_lines::{self, LastLines};
use super::libpq_environment::{self, ChildKind};
use super::process_tree::{any_left, descendants, kill_listed, kill_tree, signal_group};
use super::progress::{ProgressBoard, ProgressReader};
use crate::config::words;
use crate::postgres::instance::Instance;
use crate::postgres::{Cancel, PgError, files};
use crate::reports::Work;
use crate::sys::{ProcessStat, end_with_parent, start_with_umask};
use rustix::process::Signal;
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::os::unix::process::ExitStatusExt;
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncRead, BufReader};
use tokio::process::{Child, Command};
use tokio::task::JoinHandle;
use tracing::{debug, info, warn};

/// Time between SIGTERM and SIGKILL on cancellation.
const TERM_TIMEOUT: Duration = Duration::from_secs(10);
/// How long to wait for killed processes that are not our children.
const REST_TIMEOUT: Duration = Duration::from_secs(2);
const REST_POLL: Duration = Duration::from_millis(10);
/// How long output is still read after the exit. A leftover process may hold the pipe open forever.
const OUTPUT_TIMEOUT: Duration = Duration::from_secs(1);
/// A program without a deadline is terminated after this long without progress. It exceeds pg_basebackup's wait for two
/// spread checkpoints with a `checkpoint_timeout` of an hour.
const IDLE_TIMEOUT: Duration = Duration::from_secs(3 * 3600);
/// Output beyond this is read but discarded, so that the command does not block.
const LONGEST_OUTPUT: usize = 1024 * 1024;

#[derive(Clone, Debug)]
pub struct Program {
    words: Vec<OsString>,
    environment: Vec<(String, String)>,
    /// Variables of this process that the program does not inherit.
    hidden: Vec<String>,
    child_kind: ChildKind,
    umask: u32,
    deadline: Option<Duration>,
    idle_timeout: Duration,
    data_dir: Option<PathBuf>,
    working_directory: Option<PathBuf>,
    keep_output: bool,
    /// A non-zero exit code is a normal result, so the output is not repeated as an error.
    may_fail: bool,
    ends_with_agent: bool,
    progress: Option<(ProgressBoard, Work)>,
    input: Option<Arc<File>>,
    lines: Option<LineReader>,
}

/// Gets each line of the output, and returns whether it has used it.
#[derive(Clone)]
struct LineReader(Arc<dyn Fn(&str) -> bool + Send + Sync>);

impl std::fmt::Debug for LineReader {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("LineReader")
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Finished {
    /// The exit code, or the negated signal number if it was killed by a signal.
    pub code: i32,
    /// Standard output, with [`Program::keep_output`].
    pub stdout: String,
    /// Standard error, with [`Program::keep_output`].
    pub stderr: String,
}

impl Finished {
    #[must_use]
    pub fn success(&self) -> bool {
        self.code == 0
    }
}

impl Program {
    /// Takes a path, or a name to look up in PATH. The umask is 0077.
    #[must_use]
    pub fn new(program: impl Into<OsString>) -> Self {
        Self {
            words: vec![program.into()],
            environment: Vec::new(),
            hidden: Vec::new(),
            child_kind: ChildKind::Script,
            umask: 0o077,
            deadline: None,
            idle_timeout: IDLE_TIMEOUT,
            data_dir: None,
            working_directory: None,
            keep_output: false,
            may_fail: false,
            ends_with_agent: false,
            progress: None,
            input: None,
            lines: None,
        }
    }

    /// A PostgreSQL binary, with the configured environment.
    #[must_use]
    pub fn of_server(instance: &Instance, name: &str) -> Self {
        Self::of_version(instance, instance.bin(name))
    }

    /// A PostgreSQL binary of any version, with the configured environment.
    #[must_use]
    pub fn of_version(instance: &Instance, program: PathBuf) -> Self {
        Self { child_kind: ChildKind::Program, ..Self::new(program).for_server(instance) }
    }

    #[must_use]
    pub fn in_directory(self, directory: PathBuf) -> Self {
        Self { working_directory: Some(directory), ..self }
    }

    /// A user's command, split into words as in Patroni. An empty or invalid command is an error.
    pub fn command(instance: &Instance, command: &str) -> Result<Self, PgError> {
        let words = split(command)?;
        let mut words = words.into_iter().map(OsString::from);
        let program = words.next().ok_or_else(|| PgError::Program("the command is empty".to_owned()))?;
        Ok(Self::new(program).for_server(instance).args(words))
    }

    /// A command line for `sh -c`, for commands that PostgreSQL would also run through a shell. They also fail for a
    /// file that is not in the archive.
    #[must_use]
    pub fn shell(instance: &Instance, line: &str) -> Self {
        Self { may_fail: true, ..Self::new("/bin/sh").for_server(instance).args(["-c", line]) }
    }

    fn for_server(mut self, instance: &Instance) -> Self {
        self.umask = files::program_umask(&instance.data_dir());
        self.data_dir = Some(instance.data_dir());
        match instance.settings().postgresql.krbsrvname.as_deref() {
            Some(name) => self.env("PGKRBSRVNAME", name),
            None => self,
        }
    }

    #[must_use]
    pub fn arg(mut self, argument: impl Into<OsString>) -> Self {
        self.words.push(argument.into());
        self
    }

    #[must_use]
    pub fn args(mut self, arguments: impl IntoIterator<Item = impl Into<OsString>>) -> Self {
        self.words.extend(arguments.into_iter().map(Into::into));
        self
    }

    #[must_use]
    pub fn env(mut self, name: &str, value: &str) -> Self {
        self.environment.push((name.to_owned(), value.to_owned()));
        self
    }

    #[must_use]
    pub fn envs(mut self, variables: impl IntoIterator<Item = (String, String)>) -> Self {
        self.environment.extend(variables);
        self
    }

    #[must_use]
    pub fn without_variables(self, hidden: Vec<String>) -> Self {
        Self { hidden, ..self }
    }

    /// Sets a timeout, after which the command is terminated.
    #[must_use]
    pub fn within(mut self, deadline: Duration) -> Self {
        self.deadline = Some(deadline);
        self
    }

    /// Terminates the command when it has read and written nothing for this long.
    #[must_use]
    pub fn idle_for_at_most(self, idle_timeout: Duration) -> Self {
        Self { idle_timeout, data_dir: None, ..self }
    }

    /// Kills the command if the agent is killed, for work that only the holder of the lock may do.
    #[must_use]
    pub fn ending_with_agent(self) -> Self {
        Self { ends_with_agent: true, ..self }
    }

    /// Sets standard input. The default is /dev/null.
    #[must_use]
    pub fn input(mut self, file: Option<File>) -> Self {
        self.input = file.map(Arc::new);
        self
    }

    /// Returns the output in [`Finished`] instead of logging it.
    #[must_use]
    pub fn keep_output(mut self) -> Self {
        self.keep_output = true;
        self
    }

    /// Sends progress lines to this board instead of the log.
    #[must_use]
    pub fn tell_progress(mut self, board: &ProgressBoard, work: Work) -> Self {
        self.progress = Some((ProgressBoard::clone(board), work));
        self
    }

    /// Passes each line of standard output to `read`, for output that is too long to keep.
    #[must_use]
    pub fn read_lines(self, read: impl Fn(&str) + Send + Sync + 'static) -> Self {
        let reader = move |line: &str| {
            read(line.trim_end_matches('\n'));
            true
        };
        Self { lines: Some(LineReader(Arc::new(reader))), ..self }
    }

    /// The command line, for messages.
    #[must_use]
    pub fn shown(&self) -> String {
        let words: Vec<_> = self.words.iter().map(|w| w.to_string_lossy()).collect();
        words.join(" ")
    }

    /// Runs the command to completion. Fails if it cannot be executed, is cancelled or times out; a non-zero exit code
    /// is not an error. Dropping the future kills the command and its descendants.
    pub async fn run(self, cancel: &Cancel) -> Result<Finished, PgError> {
        if *cancel.borrow() {
            return Err(PgError::Cancelled);
        }
        let mut running = Running { child: self.spawn()?, pid: None };
        running.pid = running.child.id().and_then(|id| i32::try_from(id).ok());
        let name = self.words.first().map(|w| base_name(w)).unwrap_or_default();
        let progress = self.progress.as_ref().map(|(board, work)| Arc::new(ProgressReader::new(board, *work)));
        let (last_out, last_err) = (LastLines::default(), LastLines::default());
        let stdout =
            collect(running.child.stdout.take(), self.keep_output, last_out.clone(), name.clone(), self.lines.clone());
        // pg_basebackup and pg_rewind both report progress on standard error.
        let reader = progress.as_ref().map(progress_lines);
        let stderr = collect(running.child.stderr.take(), self.keep_output, last_err.clone(), name.clone(), reader);
        let pid = running.pid;
        let deadline = async {
            let data_dir = self.data_dir.clone();
            match self.deadline {
                Some(length) => tokio::time::sleep(length).await,
                None => {
                    let measure = async move || activity::of_program(pid?, data_dir.clone()).await;
                    activity::unchanged_for(self.idle_timeout, measure).await;
                }
            }
        };
        let status = tokio::select! {
            status = running.child.wait() => status,
            () = raised(cancel) => {
                running.end(&self.shown()).await;
                return Err(PgError::Cancelled);
            }
            () = deadline => {
                running.end(&self.shown()).await;
                return Err(PgError::TimedOut(format!("{} timed out", self.shown())));
            }
        };
        running.pid = None;
        let status = status.map_err(|e| PgError::Program(format!("cannot wait for {}: {e}", self.shown())))?;
        let code = status.code().unwrap_or_else(|| -status.signal().unwrap_or_default());
        let finished = Finished { code, stdout: finish(stdout).await, stderr: finish(stderr).await };
        if !finished.success() && !self.may_fail {
            last_lines::log_failure(&name, &last_out.text(), &last_err.text());
        }
        Ok(finished)
    }

    fn spawn(&self) -> Result<Child, PgError> {
        let mut words = self.words.iter();
        let program = words.next().ok_or_else(|| PgError::Program("the command is empty".to_owned()))?;
        let mut command = Command::new(program);
        let input = self.input.as_ref().and_then(|file| file.try_clone().ok()).map_or_else(Stdio::null, Stdio::from);
        command.args(words).stdin(input).stdout(Stdio::piped()).stderr(Stdio::piped()).process_group(0);
        if let Some(directory) = &self.working_directory {
            command.current_dir(directory);
        }
        clean_environment(&mut command);
        let has_password = self.environment.iter().any(|(name, _)| name == "PGPASSFILE");
        libpq_environment::clean(command.as_std_mut(), self.child_kind, has_password);
        self.hidden.iter().for_each(|name| _ = command.env_remove(name));
        command.envs(self.environment.iter().map(|(name, value)| (name, value)));
        start_with_umask(command.as_std_mut(), self.umask);
        if self.ends_with_agent {
            end_with_parent(command.as_std_mut());
        }
        command.spawn().map_err(|e| PgError::Program(format!("Failed to execute {}: {e}", self.shown())))
    }
}

/// Splits a command as Patroni does (`config::words`).
pub fn split(command: &str) -> Result<Vec<String>, PgError> {
    words::split(command).ok_or_else(|| PgError::Program(format!("cannot split the command: {command}")))
}

/// Formats a configured option as an argument. A flag has no value.
pub(crate) fn option(name: &str, value: Option<&str>) -> String {
    value.map_or_else(|| format!("--{name}"), |value| format!("--{name}={value}"))
}

/// Removes the agent's configuration, which may contain passwords, from a command's environment.
pub(crate) fn clean_environment(command: &mut Command) {
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("PATRONI_") {
            command.env_remove(name);
        }
    }
}

fn base_name(program: &OsStr) -> String {
    std::path::Path::new(program).file_name().unwrap_or(program).to_string_lossy().into_owned()
}

/// Waits until the flag is set. Never returns if the sender is dropped first.
pub async fn raised(cancel: &Cancel) {
    let mut cancel = cancel.clone();
    if cancel.wait_for(|raised| *raised).await.is_err() {
        std::future::pending::<()>().await;
    }
}

/// Sleeps, or fails if cancelled first.
pub async fn pause(length: Duration, cancel: &Cancel) -> Result<(), PgError> {
    tokio::select! {
        () = tokio::time::sleep(length) => Ok(()),
        () = raised(cancel) => Err(PgError::Cancelled),
    }
}

/// A child whose process tree is killed if it is dropped while running.
struct Running {
    child: Child,
    pid: Option<i32>,
}

impl Running {
    /// Sends SIGTERM to the group, then SIGKILL to the entire tree if the child has not exited after 10 s.
    async fn end(&mut self, shown: &str) {
        let Some(pid) = self.pid else { return };
        info!("Terminating {shown}");
        let family = descendants(pid);
        signal_group(pid, Signal::TERM);
        match tokio::time::timeout(TERM_TIMEOUT, self.child.wait()).await {
            Ok(Ok(_)) => {
                self.pid = None;
                kill_rest(pid, &family).await;
            }
            Ok(Err(error)) => warn!("cannot wait for {shown}: {error}"),
            Err(_) => {
                kill_tree(pid);
                warn!("Killed {shown} because it was still running");
                match tokio::time::timeout(TERM_TIMEOUT, self.child.wait()).await {
                    Ok(_) => {
                        self.pid = None;
                        kill_rest(pid, &family).await;
                    }
                    Err(_) => warn!("{shown} did not exit after SIGKILL"),
                }
            }
        }
    }
}

/// Kills leftover processes and waits for them to exit, because the caller may next remove the files that they were
/// writing.
async fn kill_rest(leader: i32, family: &[ProcessStat]) {
    let mut waited = Duration::ZERO;
    while any_left(leader, family) && waited < REST_TIMEOUT {
        signal_group(leader, Signal::KILL);
        kill_listed(family);
        tokio::time::sleep(REST_POLL).await;
        waited += REST_POLL;
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        if let Some(pid) = self.pid {
            kill_tree(pid);
        }
    }
}

fn collect(
    pipe: Option<impl AsyncRead + Unpin + Send + 'static>,
    keep: bool,
    logged: LastLines,
    name: String,
    lines: Option<LineReader>,
) -> Option<JoinHandle<String>> {
    let mut reader = BufReader::new(pipe?);
    Some(tokio::spawn(async move {
        let mut kept = String::new();
        let mut line = Vec::new();
        loop {
            line.clear();
            match reader.read_until(b'\n', &mut line).await {
                Ok(0) => return kept,
                Ok(_) if lines.as_ref().is_some_and(|reader| reader.0(&String::from_utf8_lossy(&line))) => {}
                Ok(_) if keep => {
                    if kept.len() < LONGEST_OUTPUT {
                        kept.push_str(&String::from_utf8_lossy(&line));
                    }
                }
                Ok(_) => {
                    let text = String::from_utf8_lossy(&line);
                    if !text.trim().is_empty() {
                        info!("{name}: {}", text.trim_end());
                        logged.push(text.trim_end());
                    }
                }
                Err(error) => {
                    debug!("cannot read the output of {name}: {error}");
                    return kept;
                }
            }
        }
    }))
}

/// Records progress lines while the command runs.
fn progress_lines(reader: &Arc<ProgressReader>) -> LineReader {
    let reader: Weak<ProgressReader> = Arc::downgrade(reader);
    LineReader(Arc::new(move |line| reader.upgrade().is_some_and(|reader| reader.take(line))))
}

async fn finish(reader: Option<JoinHandle<String>>) -> String {
    let Some(mut reader) = reader else { return String::new() };
    match tokio::time::timeout(OUTPUT_TIMEOUT, &mut reader).await {
        Ok(Ok(text)) => text,
        Ok(Err(error)) => {
            debug!("the output reader failed: {error}");
            String::new()
        }
        Err(_) => {
            // Output of leftover processes is no longer collected.
            debug!("the output pipe is still open after the command exited");
            String::new()
        }
    }
}

#[cfg(test)]
#[path = "program_tests.rs"]
mod tests;
