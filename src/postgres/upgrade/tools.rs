//! Runs the binaries of one major version on the data directories inside the work directory.

use super::Work;
use crate::cluster::ControlData;
use crate::postgres::configuration::parameters;
use crate::postgres::configuration::places::postgresql_conf;
use crate::postgres::connection::conninfo::Conninfo;
use crate::postgres::connection::session_defaults;
use crate::postgres::data_dir::controldata;
use crate::postgres::process::postmaster;
use crate::postgres::process::program::{Finished, Program};
use crate::postgres::{PgError, programs};
use crate::sys::{self, Process, ProcessStat};
use std::fs::File;
use std::io::{self, Seek};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tracing::{debug, error};

/// Names only the socket: these servers do not listen on TCP.
const PORT: &str = "50432";
/// From 18 on. Before, `max_replication_slots` limits the subscriptions too.
pub(super) const MAX_ORIGINS: &str = "max_active_replication_origins";
const LEFTOVER_POLL: Duration = Duration::from_millis(50);
/// Rounds of polling after SIGQUIT, and in all.
const QUIT_ROUNDS: u32 = 40;
const ALL_ROUNDS: u32 = 100;

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Purpose {
    /// A scratch server beside the real one.
    Trial,
    Upgrade,
}

pub(super) struct Tools<'a> {
    work: &'a Work<'a>,
    major: u32,
    directory: PathBuf,
    /// Private, because the servers trust every local connection. Its path must be short.
    sockets: tempfile::TempDir,
}

impl<'a> Tools<'a> {
    pub async fn of(work: &'a Work<'a>, major: u32) -> Result<Self, PgError> {
        let directory = programs::directory(work.instance, major).await?;
        let sockets = sys::temporary::private_directory().map_err(|error| PgError::File(error.to_string()))?;
        Ok(Self { work, major, directory, sockets })
    }

    /// A binary that runs in the work directory. [`end_leftovers`] recognizes it and its children by their input.
    pub fn program(&self, name: &str) -> Program {
        let program = Program::of_version(self.work.instance, self.directory.join(name));
        let work = self.work.layout.work();
        program.input(empty_input(&work).ok()).in_directory(work).keep_output()
    }

    /// Runs a binary. Its failure is an error with the end of its output.
    pub async fn run(&self, what: &str, program: Program) -> Result<Finished, PgError> {
        let finished = program.run(self.work.cancel).await?;
        if finished.success() {
            return Ok(finished);
        }
        error!("{what} exited with code={}:\n{}{}", finished.code, finished.stdout, finished.stderr);
        let output = if finished.stderr.trim().is_empty() { &finished.stdout } else { &finished.stderr };
        Err(PgError::Program(format!("{what} failed: {}", last_lines(output))))
    }

    pub async fn control_data(&self, data_dir: &Path) -> Result<ControlData, PgError> {
        let program = self.program("pg_controldata").arg(data_dir).env("LC_ALL", "C");
        let parsed = controldata::parse(&self.run("pg_controldata", program).await?.stdout);
        parsed.ok_or_else(|| PgError::Program("pg_controldata printed no cluster state".to_owned()))
    }

    /// The server options for a data directory. The server reads the member's configuration, so that it loads the same
    /// libraries, but it has no clients and no background workers, and does not touch the archive.
    fn options(&self, data_dir: &Path, purpose: Purpose) -> Result<String, PgError> {
        let (instance, hba) = (self.work.instance, self.work.layout.work().join("hba"));
        let failed =
            |error: std::io::Error| PgError::File(format!("could not prepare {}: {error}", data_dir.display()));
        let automatic = std::fs::read(instance.data_dir().join("postgresql.auto.conf")).unwrap_or_default();
        std::fs::write(data_dir.join("postgresql.auto.conf"), automatic).map_err(failed)?;
        std::fs::write(&hba, "local all all trust\n").map_err(failed)?;
        let config_file = std::path::absolute(postgresql_conf(instance)).map_err(failed)?;
        let paths = [
            ("config_file", &*config_file),
            ("data_directory", data_dir),
            ("hba_file", &hba),
            ("external_pid_file", &self.sockets.path().join("pid")),
        ];
        let mut options: Vec<String> =
            paths.iter().map(|(name, path)| format!("-c {name}='{}'", path.display())).collect();
        // Without archiving, a checkpoint would remove WAL that is still to be archived.
        let common = "archive_mode=off wal_keep_size=1000GB max_slot_wal_keep_size=-1 synchronous_standby_names= ssl=off \
            logging_collector=off log_destination=stderr shared_buffers=64MB huge_pages=off statement_timeout=0 \
            lock_timeout=0 default_transaction_read_only=off";
        // pg_upgrade does not stop the workers of extensions. One that writes on the new server meets rows and
        // transaction IDs that are only partly transferred, and the standbys never get its changes to either version.
        let no_workers = "max_worker_processes=0";
        let by_version = if self.major < 15 { "stats_temp_directory=pg_stat_tmp" } else { "" };
        let by_purpose = if purpose == Purpose::Trial { "fsync=off autovacuum=off" } else { "" };
        options.extend(
            [common, no_workers, by_version, by_purpose]
                .iter()
                .flat_map(|text| text.split_whitespace())
                .map(|option| format!("-c {option}")),
        );
        // The member's file is that of the old version, which lacks this parameter.
        if self.major >= 18 && self.work.task.from < 18 {
            let settings = instance.settings();
            let limit =
                parameters::get(&settings.postgresql.parameters, MAX_ORIGINS).and_then(|it| it.parse::<u32>().ok());
            options.extend(limit.map(|limit| format!("-c {MAX_ORIGINS}={limit}")));
        }
        Ok(options.join(" "))
    }

    /// Starts a scratch server and returns how to connect to it.
    pub async fn start(&self, data_dir: &Path, superuser: &str) -> Result<Conninfo, PgError> {
        let (log, sockets) = (data_dir.with_extension("log"), self.sockets.path().display());
        let options = self.options(data_dir, Purpose::Trial)?;
        let options = format!("{options} -c listen_addresses= -c port={PORT} -c unix_socket_directories='{sockets}'");
        let program =
            self.program("pg_ctl").args(["start", "-w", "-o", &options, "-D"]).arg(data_dir).arg("-l").arg(&log);
        if !program.run(self.work.cancel).await?.success() {
            return Err(PgError::Program(last_lines(&std::fs::read_to_string(log).unwrap_or_default())));
        }
        let conn = [
            ("host", &*sockets.to_string()),
            ("port", PORT),
            ("user", superuser),
            ("dbname", "template1"),
            ("sslmode", "disable"),
        ];
        Ok(conn.into_iter().map(|(name, value)| (name.to_owned(), value.to_owned())).collect())
    }

    pub async fn stop(&self, data_dir: &Path) -> Result<(), PgError> {
        self.run("pg_ctl stop", self.program("pg_ctl").args(["stop", "-w", "-m", "fast", "-D"]).arg(data_dir))
            .await
            .map(drop)
    }

    /// Runs this version's `pg_upgrade --link`, and returns how many seconds it took.
    pub async fn pg_upgrade(
        &self,
        old: &Self,
        superuser: &str,
        (from, to): (&Path, &Path),
        purpose: Purpose,
    ) -> Result<f64, PgError> {
        let jobs = std::thread::available_parallelism().map_or(1, |cores| cores.get().min(8));
        let program = self
            .program("pg_upgrade")
            // A login trigger could write to a table, and the standbys keep their own files of that table.
            .env("PGOPTIONS", &session_defaults::for_private_server(old.major))
            .args([
                "--link",
                "--username",
                superuser,
                "--jobs",
                &jobs.to_string(),
                "--old-port",
                PORT,
                "--new-port",
                PORT,
            ])
            .args([Path::new("--old-bindir"), &old.directory, Path::new("--new-bindir"), &self.directory])
            .args([
                Path::new("--old-datadir"),
                from,
                Path::new("--new-datadir"),
                to,
                Path::new("--socketdir"),
                self.sockets.path(),
            ])
            .args(["--old-options", &old.options(from, purpose)?, "--new-options", &self.options(to, purpose)?])
            // The caller flushes whole file systems, which is faster than file by file.
            .arg("--no-sync");
        let began = self.work.instance.clock().mono();
        match self.run("pg_upgrade", program).await {
            Ok(_) => Ok(self.work.instance.clock().mono().since(began).as_secs_f64()),
            Err(PgError::Program(summary)) => {
                Err(PgError::Program(details(to).map_or(summary, |it| format!("pg_upgrade failed: {it}"))))
            }
            Err(other) => Err(other),
        }
    }
}

pub(super) fn control_line<'c>(control: &'c ControlData, label: &str) -> Result<&'c str, PgError> {
    let line = control.lines.iter().find(|(known, _)| known == label).map(|(_, value)| value.as_str());
    line.ok_or_else(|| PgError::Program(format!("pg_controldata printed no \"{label}\"")))
}

fn last_lines(output: &str) -> String {
    let lines: Vec<&str> = output.lines().map(str::trim).filter(|line| !line.is_empty()).collect();
    lines.get(lines.len().saturating_sub(5)..).unwrap_or_default().join(" ")
}

/// What `pg_upgrade` has written to its report and log files, which are removed with the work directory.
fn details(new_data_dir: &Path) -> Option<String> {
    let list =
        |directory: PathBuf| std::fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path());
    let runs = list(new_data_dir.join("pg_upgrade_output.d"));
    let mut found = Vec::new();
    for file in runs.flat_map(|run| list(run.clone()).chain(list(run.join("log")))) {
        let (name, text) = (file.file_name()?.to_string_lossy(), std::fs::read_to_string(&file).unwrap_or_default());
        if let Some(topic) = name.strip_suffix(".txt") {
            found.push(format!(
                "{}: {}",
                topic.replace('_', " "),
                text.lines().take(20).map(str::trim).collect::<Vec<_>>().join(" ")
            ));
        } else if name.ends_with(".log") {
            let is_error =
                |line: &&str| line.contains("error:") || line.contains("FATAL:") && !line.contains("starting up");
            found.extend(text.lines().filter(is_error).take(3).map(str::to_owned));
        }
    }
    Some(found.join("; ")).filter(|text| !text.is_empty())
}

/// A file of this work directory, positioned at its end.
fn empty_input(work: &Path) -> io::Result<File> {
    let mut file = File::open(work.join("id"))?;
    file.seek(io::SeekFrom::End(0))?;
    Ok(file)
}

/// The programs that an agent has started for this work directory, and the servers of the data directories in it.
fn leftovers(work: &Path) -> Vec<ProcessStat> {
    let runs_here = |process: &ProcessStat| {
        // pg_ctl gives a server another input, and earlier agents gave pg_upgrade none.
        let uses_data = |name: String| name == "postgres" || name == "pg_upgrade";
        let is_below = std::fs::read_link(format!("/proc/{}/cwd", process.pid)).is_ok_and(|cwd| cwd.starts_with(work));
        // In another container, the same path is another directory.
        is_below
            && sys::sees_same_directory(process.pid, work)
            && sys::executable_name(process.pid).is_some_and(uses_data)
    };
    let mut found: Vec<ProcessStat> = sys::process_stats().into_iter().filter(runs_here).collect();
    if let Ok(input) = empty_input(work).and_then(|file| file.metadata()) {
        found.extend(sys::with_input(input.dev(), input.ino()));
    }
    found.retain(|process| !process.ended);
    found
}

/// Stops the processes of earlier tasks. They outlive an agent that is killed.
pub(super) async fn end_leftovers(work: &Path) -> Result<(), PgError> {
    let Ok(work) = work.canonicalize() else { return Ok(()) };
    for round in 0..ALL_ROUNDS {
        let left = leftovers(&work);
        if left.is_empty() {
            return Ok(());
        }
        if round >= QUIT_ROUNDS {
            postmaster::kill(&left).await;
        }
        // SIGQUIT lets a server release its shared memory. For other programs it would write a core file.
        for process in left.iter().filter(|_| round < QUIT_ROUNDS) {
            let is_server = sys::executable_name(process.pid).is_some_and(|name| name == "postgres");
            let signal = if is_server { rustix::process::Signal::QUIT } else { rustix::process::Signal::KILL };
            if let Ok(Some(found)) = Process::open(process.pid, process.start_ticks)
                && let Err(error) = found.signal(signal)
            {
                debug!("could not signal process {}: {error}", process.pid);
            }
        }
        tokio::time::sleep(LEFTOVER_POLL).await;
    }
    Err(PgError::Program(format!("processes are still running in {}", work.display())))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::Command;

    #[tokio::test]
    async fn the_operator_s_program_in_the_work_directory_is_not_ended() {
        let dir = tempfile::tempdir().unwrap();
        let (work, program) = (dir.path(), dir.path().join("pg_dump"));
        std::fs::write(work.join("id"), "1").unwrap();
        assert!(Command::new("cp").arg("/bin/sleep").arg(&program).status().unwrap().success());
        let mut theirs = Command::new(&program).arg("600").current_dir(work).spawn().unwrap();
        let mut ours = Command::new(&program).arg("600").stdin(empty_input(work).unwrap()).spawn().unwrap();
        end_leftovers(work).await.unwrap();
        assert!(theirs.try_wait().unwrap().is_none());
        theirs.kill().and_then(|()| theirs.wait()).unwrap();
        assert!(!ours.wait().unwrap().success());
    }
}
