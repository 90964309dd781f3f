//! Finds programs and runs short commands.

use std::ffi::OsStr;
use std::io;
use std::path::PathBuf;
use std::process::{Output, Stdio};
use std::time::Duration;
use tokio::process::Command;

/// Where the system's programs are. The PATH of a service may have only those of PostgreSQL.
pub const SYSTEM_PATH: &str = "/usr/bin:/bin:/usr/sbin:/sbin";

/// Runs a program and returns its output. It is killed after `time_limit` (`ErrorKind::TimedOut`) or when the future is
/// dropped.
///
/// # Errors
/// It cannot be executed, or it times out.
pub async fn output(command: &mut Command, time_limit: Duration) -> io::Result<Output> {
    command.stdin(Stdio::null()).kill_on_drop(true);
    match tokio::time::timeout(time_limit, command.output()).await {
        Ok(result) => result,
        Err(_) => Err(io::Error::new(io::ErrorKind::TimedOut, format!("did not finish within {time_limit:?}"))),
    }
}

/// The first program of this name in PATH.
#[must_use]
pub fn find_program(name: &str) -> Option<PathBuf> {
    find_program_in(&std::env::var_os("PATH")?, name)
}

/// Like [`find_program`], in a colon-separated list of directories.
#[must_use]
pub fn find_program_in(path: &OsStr, name: &str) -> Option<PathBuf> {
    std::env::split_paths(path).map(|dir| dir.join(name)).find(|file| file.is_file())
}

/// A program of the system, such as `mv`, from PATH or else from [`SYSTEM_PATH`].
#[must_use]
pub fn system_program(name: &str) -> PathBuf {
    find_program(name).or_else(|| find_program_in(SYSTEM_PATH.as_ref(), name)).unwrap_or_else(|| name.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_program_that_hangs_is_ended() {
        let error = output(Command::new("sleep").arg("60"), Duration::from_millis(50)).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
        let done = output(Command::new("echo").arg("x"), Duration::from_secs(10)).await.unwrap();
        assert_eq!(done.stdout, b"x\n");
    }
}
