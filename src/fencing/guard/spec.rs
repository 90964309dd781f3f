//! The command line and environment of a guard.

use super::{AGENT_CONFIG, AGENT_PROGRAM, GUARD_COMMAND, HAS_EVENTS, TITLE};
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

/// The guard's binary, kept open so that an upgrade that replaces the file does not affect a running agent.
#[derive(Clone, Debug)]
pub struct GuardProgram(Arc<std::fs::File>);

impl GuardProgram {
    pub fn open(path: &Path) -> io::Result<Self> {
        Ok(Self(Arc::new(std::fs::File::open(path)?)))
    }

    /// A path to the binary that is valid in this process, and in its children until they call exec.
    fn path(&self) -> PathBuf {
        format!("/proc/self/fd/{}", self.0.as_raw_fd()).into()
    }
}

#[derive(Clone, Debug)]
pub struct GuardSpec {
    pub program: GuardProgram,
    /// The agent's binary, which is executed to release the leader key.
    pub agent: PathBuf,
    /// The configuration file for releasing the leader key; `None` if only environment variables are used.
    pub config: Option<PathBuf>,
    pub data_dir: PathBuf,
    /// The cluster and member name, which distinguish this member's guards from those of others.
    pub member: String,
    /// The file name of the postgres binary, used until a running postmaster shows the actual one.
    pub executable: String,
    /// Whether the DCS has an event log.
    pub has_events: bool,
}

impl GuardSpec {
    pub(super) fn command(&self, agent: ProcessStat) -> Command {
        let mut command = Command::new(self.program.path());
        command.arg0(OsStr::from_bytes(TITLE.to_bytes())).arg(GUARD_COMMAND);
        command.args([self.data_dir.as_os_str(), self.member.as_ref(), self.executable.as_ref()].map(escape_argument));
        command.arg(agent.pid.to_string()).arg(agent.start_ticks.to_string());
        command
            .env(AGENT_PROGRAM, &self.agent)
            .env_remove(AGENT_CONFIG)
            .envs(self.config.iter().map(|file| (AGENT_CONFIG, file)));
        command.env_remove(HAS_EVENTS).envs(self.has_events.then_some((HAS_EVENTS, "1")));
        command.stdout(Stdio::null());
        command
    }
}
