//! The wrapper around a standby's `restore_command`, with which the agent limits what it fetches.
//!
//! The wrapper runs a script in the WAL directory first. Base backups omit that file, and without it the command is not
//! limited. A change of the script needs no reload, and takes effect while the startup process waits for the archive.

use super::parameters;
use crate::cluster::ArchiveAccess;
use crate::config::Settings;
use crate::postgres::PgError;
use crate::postgres::files::{self, Step};
use crate::postgres::instance::Instance;
use crate::postgres::process::{postmaster, process_tree};
use crate::sys::{self, Process, ProcessStat};
use crate::types::PgVersion;
use rustix::process::Signal;
use std::cell::Cell;
use tokio::sync::Mutex;
use tracing::warn;

const SCRIPT: &str = "patroni.restore";
/// A command that is killed by a signal stops the server, and SIGTERM shuts it down. With this trap the shell reports a
/// missing file instead. A shell that has not set the trap yet ignores SIGWINCH.
const TRAP: &str = "trap \"exit 1\" WINCH; ";

/// The `restore_command` in the agent's configuration.
#[must_use]
pub fn configured(settings: &Settings) -> Option<&str> {
    parameters::get(&settings.postgresql.recovery_conf, "restore_command").filter(|command| !command.trim().is_empty())
}

fn prefix(wal_dir: &str) -> String {
    format!("{TRAP}test ! -f {wal_dir}/{SCRIPT} || sh {wal_dir}/{SCRIPT} %f || exit 1; ")
}

#[must_use]
pub fn wrap(command: &str, version: PgVersion) -> String {
    prefix(if version.at_least(100_000) { "pg_wal" } else { "pg_xlog" }) + unwrap(command)
}

/// The user's command.
#[must_use]
pub fn unwrap(command: &str) -> &str {
    ["pg_wal", "pg_xlog"].into_iter().find_map(|wal_dir| command.strip_prefix(&prefix(wal_dir))).unwrap_or(command)
}

/// The script gets the file name, and fails if the file is withheld.
fn script(access: ArchiveAccess) -> Option<String> {
    let test = match access {
        ArchiveAccess::Open => return None,
        ArchiveAccess::Closed => "exit 1".to_owned(),
        // The archive can have another timeline of the same number, whose file would replace the local one.
        // It may replace a placeholder, which is empty or names the parent 0.
        ArchiveAccess::UpTo(timeline) => format!(
            r#"case "$1" in *.history) ;; *) exit 0 ;; esac
test "$((0x${{1%.history}}))" -le {timeline} || exit 1
test -s "${{0%/*}}/$1" || exit 0
read -r parent rest <"${{0%/*}}/$1"
test "$parent" = 0"#
        ),
    };
    Some(format!("# Written by Patroni: the files that restore_command may fetch.\n{test}\n"))
}

/// The limit in force.
#[derive(Default)]
pub struct RestoreGate {
    access: Cell<ArchiveAccess>,
    /// Held while the script is written, so that an older version cannot overwrite a newer one.
    turn: Mutex<()>,
}

impl RestoreGate {
    /// A stopped server gets the limit at its next start, because a copy may be filling its data directory.
    pub async fn set(&self, instance: &Instance, access: ArchiveAccess) -> Result<(), PgError> {
        self.access.set(access);
        if postmaster::find(instance).is_none() {
            return Ok(());
        }
        self.write(instance).await?;
        if access == ArchiveAccess::Closed && end_commands(instance) {
            warn!("Ended restore_command, which has delivered nothing and holds up recovery. Check the WAL archive");
        }
        Ok(())
    }

    pub async fn write(&self, instance: &Instance) -> Result<(), PgError> {
        let _turn = self.turn.lock().await;
        let path = instance.wal_dir().join(SCRIPT);
        let step = match script(self.access.get()) {
            Some(text) => Step::Write { path, content: text.into(), mode: files::data_file_mode(&instance.data_dir()) },
            None => Step::Remove(path),
        };
        files::carry_out(vec![step]).await.map(drop)
    }
}

/// Ends the wrapped command that the server runs, as if its file were not in the archive. Returns whether one ran.
pub fn end_commands(instance: &Instance) -> bool {
    let Some(postmaster) = postmaster::find(instance) else { return false };
    let is_wrapper =
        |process: &ProcessStat| sys::arguments(process.pid).iter().any(|it| it.starts_with(TRAP.as_bytes()));
    let wrappers: Vec<ProcessStat> = process_tree::descendants(postmaster.pid).into_iter().filter(is_wrapper).collect();
    // A subshell has the command line of its parent.
    let is_outermost = |shell: &&ProcessStat| wrappers.iter().all(|other| other.pid != shell.ppid);
    wrappers.iter().filter(is_outermost).for_each(end_command);
    !wrappers.is_empty()
}

/// The shell runs its trap when the command that it waits for has ended.
fn end_command(shell: &ProcessStat) {
    if let Ok(Some(process)) = Process::open(shell.pid, shell.start_ticks)
        && process.signal(Signal::WINCH).unwrap_or(false)
    {
        process_tree::kill_listed(&process_tree::descendants(shell.pid));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::Timeline;
    use std::path::Path;
    use std::process::Command;

    fn shell(data_dir: &Path, command: &str, file: &str) -> Command {
        let mut shell = Command::new("sh");
        shell.arg("-c").arg(wrap(command, PgVersion(150_000)).replace("%f", file)).current_dir(data_dir);
        shell
    }

    #[test]
    fn only_files_within_the_limit_reach_the_command() {
        let dir = tempfile::tempdir().unwrap();
        let wal_dir = dir.path().join("pg_wal");
        std::fs::create_dir(&wal_dir).unwrap();
        std::fs::write(wal_dir.join("00000002.history"), "1\t0/1\tx\n").unwrap();
        std::fs::write(wal_dir.join("00000003.history"), crate::postgres::data_dir::history::PLACEHOLDER).unwrap();
        let files = [
            "0000000B0000000000000001",
            "00000002.history",
            "00000003.history",
            "0000000A.history",
            "0000000B.history",
        ];
        for (access, expected) in [
            (ArchiveAccess::Open, [7; 5]),
            (ArchiveAccess::UpTo(Timeline(10)), [7, 1, 7, 7, 1]),
            (ArchiveAccess::Closed, [1; 5]),
        ] {
            script(access).inspect(|text| std::fs::write(wal_dir.join(SCRIPT), text).unwrap());
            let codes = files.map(|file| shell(dir.path(), "exit 7 # a comment", file).status().unwrap().code());
            assert_eq!(codes, expected.map(Some), "{access:?}");
        }
    }

    #[test]
    fn an_ended_command_reports_a_missing_file() {
        let dir = tempfile::tempdir().unwrap();
        for command in ["sleep 1000", "sleep 1000 | cat", "sleep 1000 || sleep 1000", "(sleep 1000; true)"] {
            let mut child = shell(dir.path(), command, "x").spawn().unwrap();
            let pid = i32::try_from(child.id()).unwrap();
            let sleeps = |process: &ProcessStat| sys::kernel_name(process.pid).is_some_and(|name| name == b"sleep\n");
            let processes = if command.contains("| cat") { 2 } else { 1 };
            while Some(process_tree::descendants(pid)).is_none_or(|it| it.len() < processes || !it.iter().any(sleeps)) {
                std::thread::yield_now();
            }
            end_command(&sys::stat(pid).unwrap());
            assert_eq!(child.wait().unwrap().code(), Some(1), "{command}");
        }
    }

    #[test]
    fn a_command_is_wrapped_once() {
        for version in [PgVersion(90_600), PgVersion(150_000)] {
            let wrapped = wrap("cp /a/%f %p", version);
            assert_eq!((wrap(&wrapped, version).as_str(), unwrap(&wrapped)), (wrapped.as_str(), "cp /a/%f %p"));
        }
    }
}
