//! The wrapper around a standby's `restore_command`, with which the agent limits what it fetches.
//!
//! The wrapper runs a script in the WAL directory before and after the command. Base backups omit that file, and
//! without it the command is not limited. A change of the script needs no reload, and takes effect while the startup
//! process waits for the archive.

use super::parameters;
use crate::cluster::ArchiveAccess;
use crate::config::Settings;
use crate::postgres::PgError;
use crate::postgres::data_dir::waldump;
use crate::postgres::files::{self, Step};
use crate::postgres::instance::Instance;
use crate::postgres::process::{postmaster, process_tree};
use crate::sys::{self, Process, ProcessStat};
use crate::types::PgVersion;
use rustix::process::Signal;
use std::cell::Cell;
use std::path::{Path, PathBuf};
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

/// An EXIT trap runs after any command, even one that ends in a comment or in `exit`. The command can change the
/// directory, and `PATH` may lack the shell. Bash also runs that trap after SIGTERM, with status 0 and a partial file,
/// so the shell removes it before it ends by that signal.
fn prefix(wal_dir: &str) -> String {
    let check = format!("/bin/sh {wal_dir}/{SCRIPT} %f");
    format!(
        "{TRAP}if test -f {wal_dir}/{SCRIPT}; then {check} || exit 1; trap 'trap - EXIT TERM; kill $$' TERM; \
         trap 'test $? != 0 || (cd \"$patroni_dir\" && exec {check} fetched) || exit 1' EXIT; fi; patroni_dir=$PWD; "
    )
}

/// Those of versions 0.4, 0.3.0 and 0.2, which can still be in the configuration of a running server.
fn former_prefixes(wal_dir: &str) -> [String; 3] {
    let script = format!("{wal_dir}/{SCRIPT}");
    let before = format!("{TRAP}test ! -f {script} || sh {script} %f || exit 1; ");
    let with = |check: String| format!("{before}test ! -f {script} || trap 'test $? != 0 || {check} || exit 1' EXIT; ");
    [
        with(format!("(cd \"$patroni_dir\" && exec /bin/sh {script} %f fetched)")) + "patroni_dir=$PWD; ",
        with(format!("sh {script} %f fetched")),
        before,
    ]
}

#[must_use]
pub fn wrap(command: &str, version: PgVersion) -> String {
    prefix(if version.at_least(100_000) { "pg_wal" } else { "pg_xlog" }) + unwrap(command)
}

/// The user's command.
#[must_use]
pub fn unwrap(command: &str) -> &str {
    let known = |wal_dir| std::iter::once(prefix(wal_dir)).chain(former_prefixes(wal_dir));
    ["pg_wal", "pg_xlog"].into_iter().flat_map(known).find_map(|it| command.strip_prefix(&it)).unwrap_or(command)
}

/// The size of the segment that `restore_command` is writing.
#[must_use]
pub fn fetched_bytes(instance: &Instance) -> Option<u64> {
    Some(std::fs::metadata(instance.wal_dir().join("RECOVERYXLOG")).ok()?.len())
}

/// PostgreSQL exits if `restore_command` is not found, although a standby can stream without pgBackRest.
fn require_program(settings: &Settings) -> String {
    let (backup, command) = (&settings.backup, configured(settings).unwrap_or_default());
    if !command.contains(&crate::config::backup::command_word(&backup.config_file())) {
        return String::new();
    }
    let program = backup.program.to_string_lossy();
    format!("test -x \"$(command -v {})\" || exit 1\n", shlex::try_quote(&program).unwrap_or_default())
}

fn script(access: ArchiveAccess, host: &[u8], data_dir: &Path, waldump: &Path) -> Vec<u8> {
    let quoted = |text: &[u8]| {
        [b"'", &text.split(|byte| *byte == b'\'').collect::<Vec<_>>().join(&b"'\\''"[..])[..], b"'"].concat()
    };
    let limit = match access {
        ArchiveAccess::Open => "open".to_owned(),
        ArchiveAccess::Closed => "closed".to_owned(),
        ArchiveAccess::UpTo(timeline) => timeline.to_string(),
    };
    let head = format!("# Written by Patroni: the files that restore_command may fetch.\nlimit={limit} host=");
    let [directory, program] = [data_dir, waldump].map(|path| quoted(path.as_os_str().as_encoded_bytes()));
    let body = include_bytes!("restore_gate.sh");
    [head.as_bytes(), &quoted(host), b" data_dir=", &directory, b" waldump=", &program, b"\n", body].concat()
}

/// The script runs in the data directory, where a relative `bin_dir` has another meaning.
fn waldump_path(instance: &Instance) -> PathBuf {
    let program = instance.bin(waldump::name(instance));
    if program.components().count() > 1 { std::path::absolute(&program).unwrap_or(program) } else { program }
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
            warn!("Ended restore_command, which was delaying recovery. Check the WAL archive if this repeats");
        }
        Ok(())
    }

    pub async fn write(&self, instance: &Instance) -> Result<(), PgError> {
        let _turn = self.turn.lock().await;
        let path = instance.wal_dir().join(SCRIPT);
        let step = if configured(&instance.settings()).is_some() {
            let data_dir = std::path::absolute(instance.data_dir()).unwrap_or_else(|_| instance.data_dir());
            let mut content = require_program(&instance.settings()).into_bytes();
            let system = rustix::system::uname();
            content.extend(script(self.access.get(), system.nodename().to_bytes(), &data_dir, &waldump_path(instance)));
            Step::Write { path, content, mode: files::data_file_mode(&data_dir) }
        } else {
            Step::Remove(path)
        };
        files::carry_out(vec![step]).await.map(drop)
    }
}

#[must_use]
pub fn is_wrapper(process: &ProcessStat) -> bool {
    sys::arguments(process.pid).iter().any(|argument| argument.starts_with(TRAP.as_bytes()))
}

/// Ends the wrapped command that the server runs, as if its file were not in the archive. Returns whether one ran.
pub fn end_commands(instance: &Instance) -> bool {
    let Some(postmaster) = postmaster::find(instance) else { return false };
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
    use std::process::Command;

    /// A standby's data directory with this limit. Its name needs quoting.
    fn standby(access: ArchiveAccess) -> tempfile::TempDir {
        let dir = tempfile::Builder::new().prefix("it's $a ").tempdir().unwrap();
        std::fs::create_dir(dir.path().join("pg_wal")).unwrap();
        std::fs::write(dir.path().join("standby.signal"), "").unwrap();
        let text = script(access, rustix::system::uname().nodename().to_bytes(), dir.path(), &dir.path().join("dump"));
        std::fs::write(dir.path().join("pg_wal").join(SCRIPT), text).unwrap();
        dir
    }

    fn shell(data_dir: &Path, command: &str, file: &str) -> Command {
        let mut shell = Command::new("/bin/sh");
        shell.arg("-c").arg(wrap(command, PgVersion(150_000)).replace("%f", file)).current_dir(data_dir);
        shell
    }

    #[test]
    fn only_files_within_the_limit_reach_the_command() {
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
            let dir = standby(access);
            let wal_dir = dir.path().join("pg_wal");
            std::fs::write(wal_dir.join("00000002.history"), "1\t0/1\tx\n").unwrap();
            std::fs::write(wal_dir.join("00000003.history"), crate::postgres::data_dir::history::PLACEHOLDER).unwrap();
            let codes = files.map(|file| shell(dir.path(), "exit 7 # a comment", file).status().unwrap().code());
            assert_eq!(codes, expected.map(Some), "{access:?}");
        }
    }

    #[test]
    fn a_copy_of_the_data_directory_is_not_limited() {
        let (dir, other) = (standby(ArchiveAccess::Closed), standby(ArchiveAccess::Open));
        let fetches = |dir: &Path| shell(dir, "exit 7", "00000002.history").status().unwrap().code() == Some(7);
        let script_in = |dir: &Path| dir.join("pg_wal").join(SCRIPT);
        assert!(!fetches(dir.path()));
        std::fs::copy(script_in(dir.path()), script_in(other.path())).unwrap();
        assert!(fetches(other.path()), "another path");
        let of_other_host = script(ArchiveAccess::Closed, b"other host", other.path(), Path::new("dump"));
        std::fs::write(script_in(other.path()), of_other_host).unwrap();
        assert!(fetches(other.path()), "another host");
        std::fs::rename(dir.path().join("standby.signal"), dir.path().join("recovery.signal")).unwrap();
        assert!(fetches(dir.path()), "no standby");
        std::fs::remove_file(dir.path().join("recovery.signal")).unwrap();
        assert!(!fetches(dir.path()), "the end of a promotion");
        std::fs::write(dir.path().join("recovery.conf"), "standby_mode = 'on'\n").unwrap();
        assert!(!fetches(dir.path()), "a standby before PostgreSQL 12");
    }

    #[test]
    fn a_damaged_segment_counts_as_missing() {
        const NAME: &str = "000000010000000000000003";
        const SIZE: usize = 64 * 1024;
        let segment =
            |written: usize, rest: u8| (0..SIZE).map(|at| if at < written { 1 } else { rest }).collect::<Vec<u8>>();
        for (case, fetched, local, is_used) in [
            ("complete", segment(SIZE, 0), None, true),
            ("the same", segment(20_000, 0), Some(segment(20_000, 0)), true),
            ("more than the local one", segment(30_000, 0), Some(segment(20_000, 9)), true),
            ("truncated", segment(SIZE, 0)[..20_000].to_vec(), Some(segment(20_000, 0)), false),
            ("empty", Vec::new(), Some(segment(20_000, 0)), false),
            ("a recycled local one", segment(SIZE, 0), Some(segment(0, 9)), true),
            ("less than the local one", segment(20_000, 0), Some(segment(30_000, 0)), false),
        ] {
            let dir = standby(ArchiveAccess::Open);
            std::fs::write(dir.path().join("archived"), fetched).unwrap();
            local.inspect(|bytes| std::fs::write(dir.path().join("pg_wal").join(NAME), bytes).unwrap());
            let output =
                shell(dir.path(), "cp archived pg_wal/RECOVERYXLOG; cd /; exit # done", NAME).output().unwrap();
            let warns = String::from_utf8_lossy(&output.stderr).contains(NAME);
            assert_eq!((output.status.code(), warns), (Some(i32::from(!is_used)), !is_used), "{case}: {output:?}");
        }
    }

    #[test]
    fn valid_local_records_are_not_replaced() {
        const NAME: &str = "000000010000000000000003";
        let record = "rmgr: Heap        len (rec/tot):     54/   150, tx:        735, lsn: 0/03001000, prev 0/03000FC8, \
                      desc: INSERT off 1 flags 0x00, blkref #0: rel 1663/5/16384 blk 0 FPW";
        let end = 0x1000 + 150;
        for (dump, difference, is_used) in
            [(record, 0, false), (record, end - 1, false), (record, end, true), ("", 0, true)]
        {
            let (dir, mut segment) = (standby(ArchiveAccess::Open), vec![1; 64 * 1024]);
            std::fs::write(dir.path().join("pg_wal").join(NAME), &segment).unwrap();
            segment[difference] = 2;
            std::fs::write(dir.path().join("archived"), segment).unwrap();
            // A child writes the program: a file that this process has open for writing cannot be run.
            let fetch = format!("echo \"echo '{dump}'\" >dump; chmod +x dump; cp archived pg_wal/RECOVERYXLOG");
            let output = shell(dir.path(), &fetch, NAME).output().unwrap();
            assert_eq!(
                (output.status.success(), output.stderr.is_empty()),
                (is_used, is_used),
                "{difference}: {output:?}"
            );
        }
    }

    #[test]
    fn the_wrapper_needs_no_path() {
        let dir = standby(ArchiveAccess::Open);
        std::fs::write(dir.path().join("pg_wal/segment"), "whole\n").unwrap();
        for (content, code) in [("whole", 0), ("part", 1)] {
            let mut fetch = shell(dir.path(), &format!("echo {content} >pg_wal/RECOVERYXLOG"), "segment");
            assert_eq!(fetch.env("PATH", "/nowhere").output().unwrap().status.code(), Some(code), "{content}");
        }
    }

    #[test]
    fn a_shutdown_during_a_fetch_reports_no_damage() {
        use std::os::unix::process::{CommandExt, ExitStatusExt};
        let dir = standby(ArchiveAccess::Open);
        std::fs::write(dir.path().join("pg_wal/segment"), "whole").unwrap();
        for program in ["sh", "bash"] {
            // As the postmaster does, it signals the process group.
            let fetch = shell(dir.path(), ": >pg_wal/RECOVERYXLOG; sh -c 'kill 0'; echo continued", "segment");
            let mut command = Command::new(program);
            command.arg0("sh").args(fetch.get_args()).current_dir(dir.path()).process_group(0);
            let output = command.output().unwrap();
            assert_eq!(output.status.signal(), Some(Signal::TERM.as_raw()), "{program}: {output:?}");
            let warns = String::from_utf8_lossy(&output.stderr).contains("WARNING");
            assert!(!warns && output.stdout.is_empty(), "{program}: {output:?}");
        }
    }

    #[test]
    fn a_command_may_change_its_shell() {
        let dir = standby(ArchiveAccess::Open);
        for command in ["cd /", "PATH=/nowhere", "set -eu", "exec true", "trap true EXIT", "IFS=/", "exec >&- 2>&-"] {
            assert!(shell(dir.path(), command, "000000010000000000000003").status().unwrap().success(), "{command}");
        }
    }

    #[test]
    fn an_ended_command_reports_a_missing_file() {
        let dir = standby(ArchiveAccess::Open);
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
    fn without_pgbackrest_every_file_is_missing() {
        let dir = standby(ArchiveAccess::Open);
        let mut settings = crate::postgres::test_settings::settings(dir.path());
        for (program, code) in [("/bin/true", 0), ("not installed", 1), ("/etc/passwd", 1)] {
            settings.backup.program = program.into();
            let command = crate::config::backup::command(Path::new(program), &settings.backup.config_file(), "s");
            settings.postgresql.recovery_conf.insert("restore_command".to_owned(), command.clone());
            std::fs::write(dir.path().join("pg_wal").join(SCRIPT), require_program(&settings)).unwrap();
            assert_eq!(shell(dir.path(), &command, "x").status().unwrap().code(), Some(code), "{program}");
        }
    }

    #[test]
    fn a_command_is_wrapped_once() {
        for version in [PgVersion(90_600), PgVersion(150_000)] {
            let wrapped = wrap("cp /a/%f %p", version);
            assert_eq!((wrap(&wrapped, version).as_str(), unwrap(&wrapped)), (wrapped.as_str(), "cp /a/%f %p"));
        }
        let of_0_2 =
            r#"trap "exit 1" WINCH; test ! -f pg_wal/patroni.restore || sh pg_wal/patroni.restore %f || exit 1; x"#;
        assert_eq!(unwrap(of_0_2), "x");
        let trap = "test ! -f pg_wal/patroni.restore || trap 'test $? != 0 || sh pg_wal/patroni.restore %f fetched || exit 1' EXIT";
        assert_eq!(unwrap(&of_0_2.replace("; x", &format!("; {trap}; x"))), "x", "0.3.0");
        let trap = r#"test ! -f pg_wal/patroni.restore || trap 'test $? != 0 || (cd "$patroni_dir" && exec /bin/sh pg_wal/patroni.restore %f fetched) || exit 1' EXIT"#;
        assert_eq!(unwrap(&of_0_2.replace("; x", &format!("; {trap}; patroni_dir=$PWD; x"))), "x", "0.4");
    }
}
