//! What a guard is started with.

use super::{AGENT_CONFIG, AGENT_PROGRAM, GUARD_COMMAND, TITLE};
use crate::sys::ProcessStat;
use crate::sys::guarding::escape_argument;
use std::ffi::OsStr;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;

/// The program of the guard, kept open: an upgrade that replaces the file replaces nothing of a running agent.
#[derive(Clone, Debug)]
pub struct GuardProgram(Arc<std::fs::File>);

impl GuardProgram {
    /// The program in this file.
    ///
    /// # Errors
    /// It cannot be read.
    pub fn open(path: &Path) -> io::Result<Self> {
        Ok(Self(Arc::new(std::fs::File::open(path)?)))
    }

    /// Its name in this process, and in children until they have executed something.
    fn path(&self) -> PathBuf {
        format!("/proc/self/fd/{}", self.0.as_raw_fd()).into()
    }
}

/// What a guard is started with.
#[derive(Clone, Debug)]
pub struct GuardSpec {
    /// The program that is executed as a guard.
    pub program: GuardProgram,
    /// The agent's program, which is executed to give the leader key up.
    pub agent: PathBuf,
    /// The configuration file with which the leader key is given up; `None`: there are only variables.
    pub config: Option<PathBuf>,
    /// The server's data directory.
    pub data_dir: PathBuf,
    /// Cluster and member, which tell one member's guards from another's.
    pub member: String,
    /// The file name of the server's program, until a postmaster shows another.
    pub executable: String,
}

impl GuardSpec {
    /// What is executed as the guard of this agent.
    pub(super) fn command(&self, agent: ProcessStat) -> Command {
        let mut command = Command::new(self.program.path());
        command.arg0(OsStr::from_bytes(TITLE.to_bytes())).arg(GUARD_COMMAND);
        command.args([self.data_dir.as_os_str(), self.member.as_ref(), self.executable.as_ref()].map(escape_argument));
        command.arg(agent.pid.to_string()).arg(agent.start_ticks.to_string());
        command
            .env(AGENT_PROGRAM, &self.agent)
            .env_remove(AGENT_CONFIG)
            .envs(self.config.iter().map(|file| (AGENT_CONFIG, file)));
        command.stdout(Stdio::null());
        command
    }
}
