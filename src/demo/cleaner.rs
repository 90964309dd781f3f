//! The cleaner: a process that stops the demo if `patroni demo` itself is killed.

use super::ending::{self, CLEANER_COMMAND};
use super::error::DemoError;
use super::signals::Signals;
use super::workspace::Workspace;
use std::ffi::OsString;
use std::io;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

/// The last argument that keeps the directory.
const KEEP: &str = "keep";

/// A running cleaner. It detects our exit by EOF on its standard input, whose write end only this process holds.
pub struct Cleaner(Child);

impl Cleaner {
    /// Starts it in its own process group, so that terminal signals do not reach it.
    ///
    /// # Errors
    /// The binary cannot be started.
    pub fn start(program: &Path, workspace: &Workspace) -> io::Result<Self> {
        let mut command = Command::new(program);
        command
            .arg0("patroni: demo cleaner")
            .arg(CLEANER_COMMAND)
            .arg(&workspace.dir)
            .args(workspace.keep.then_some(KEEP));
        command.stdin(Stdio::piped()).stdout(Stdio::null()).process_group(0).spawn().map(Self)
    }

    /// Terminates the cleaner when it is no longer needed.
    ///
    /// # Errors
    /// It cannot be killed or waited for.
    pub fn dismiss(mut self) -> io::Result<()> {
        self.0.kill()?;
        self.0.wait().map(drop)
    }
}

/// The cleaner's main function: waits for EOF, then runs `finish`.
///
/// # Errors
/// A process cannot be stopped, or the directory cannot be removed.
pub fn run(mut arguments: impl Iterator<Item = OsString>) -> Result<(), DemoError> {
    let dir = arguments.next().map(PathBuf::from).unwrap_or_default();
    let workspace = Workspace { dir, account: None, keep: arguments.next().is_some() };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let mut signals = Signals::listen()?;
        let end = tokio::task::spawn_blocking(|| io::copy(&mut io::stdin(), &mut io::sink()));
        // A read error also means that the demo has exited.
        end.await.map_err(io::Error::other)?.ok();
        finish(&workspace, signals.next()).await
    })
}

/// Stops all processes of the directory, and removes it if it is temporary.
///
/// # Errors
/// A process cannot be stopped, or the directory cannot be removed.
pub async fn finish(workspace: &Workspace, hurry: impl Future<Output = ()>) -> Result<(), DemoError> {
    let left = ending::stop(&workspace.dir, hurry).await;
    if left.is_empty() { workspace.leave() } else { Err(DemoError::Left(left)) }
}
