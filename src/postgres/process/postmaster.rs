//! Finds, watches, signals and kills the postmaster process.

use super::titles;
use crate::cluster::{Postmaster, StopMode};
use crate::postgres::PgError;
use crate::postgres::instance::Instance;
use crate::sys::shortage::complete;
use crate::sys::{self, Process, ProcessStat};
use rustix::process::Signal;
use std::path::Path;
use std::time::Duration;
use tracing::{info, warn};

/// How many seconds the start time in the PID file may differ from that of the process.
const START_TOLERANCE: u64 = 3;
const RETRY: Duration = Duration::from_millis(100);

/// The relevant fields of `postmaster.pid`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PidFile {
    pub pid: i32,
    /// Written by `postgres --single`, which stores a negative PID.
    pub single_user: bool,
    /// The wall-clock start time in seconds since the epoch; `None` if the line is missing or invalid.
    pub start: Option<u64>,
}

impl PidFile {
    /// `None` if the file is missing or has no PID.
    #[must_use]
    pub fn read(data_dir: &Path) -> Option<Self> {
        let text = std::fs::read(data_dir.join("postmaster.pid")).ok()?;
        Self::parse(&String::from_utf8_lossy(&text))
    }

    /// `None` if the content has no PID.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let mut lines = text.lines();
        let pid: i32 = lines.next()?.trim().parse().ok().filter(|pid| *pid != 0)?;
        let start = lines.nth(1).and_then(|line| match line.trim().parse::<u64>() {
            Ok(start) => Some(start).filter(|s| *s > 0),
            Err(_) => {
                warn!("Garbage start time value in pid file: '{line}'");
                None
            }
        });
        Some(Self { pid: pid.checked_abs()?, single_user: pid < 0, start })
    }
}

/// The running postmaster of the data directory: the one launched or seen last, or else the one in the PID file if it
/// is verified. A single-user server counts too, because nothing else may be started while it runs.
#[must_use]
pub fn find(instance: &Instance) -> Option<Postmaster> {
    let known = instance.postmaster.get();
    if known.zip(instance.process.borrow().as_ref()).is_some_and(|(p, held)| held.is_running_as(p.pid, p.start_ticks)) {
        return known;
    }
    let found = known.filter(|p| is_alive(*p)).or_else(|| {
        let data_dir = instance.data_dir();
        let file = PidFile::read(&data_dir)?;
        let process = sys::stat(file.pid).filter(|s| !s.ended)?;
        let proven = is_postmaster(&data_dir, file, process);
        proven.then_some(Postmaster { pid: process.pid, start_ticks: process.start_ticks })
    });
    instance.postmaster.set(found);
    instance.process.replace(found.and_then(|postmaster| hold(postmaster).ok()?));
    found
}

/// The PID in a stale PID file, if it now belongs to an unrelated process or a zombie.
fn impostor(data_dir: &Path) -> Option<i32> {
    let file = PidFile::read(data_dir)?;
    let process = sys::stat(file.pid)?;
    if !process.ended && is_postmaster(data_dir, file, process) { None } else { Some(process.pid) }
}

/// The environment variable that makes `postgres` ignore a stale PID file, if it needs one. Removing the file instead
/// would race with a server that is just starting.
#[must_use]
pub fn stale_pid_variable(data_dir: &Path) -> Option<(&'static str, String)> {
    let pid = impostor(data_dir)?;
    info!("Telling pg_ctl that it is safe to ignore postmaster.pid for process {pid}");
    Some(("PG_GRANDPARENT_PID", pid.to_string()))
}

/// A postgres process whose working directory is the data directory is the postmaster, even if the wall clock has
/// changed since. Otherwise the start time decides.
fn is_postmaster(data_dir: &Path, file: PidFile, process: ProcessStat) -> bool {
    let me = i32::try_from(std::process::id()).unwrap_or_default();
    let parent = sys::stat(me).map_or(0, |s| s.ppid);
    if process.pid == me || process.pid == parent || process.ppid == me || sys::is_thread(process.pid) {
        let (pid, ppid) = (process.pid, process.ppid);
        info!("Patroni (pid={me}, ppid={parent}), \"fake postmaster\" (pid={pid}, ppid={ppid})");
        return false;
    }
    if sys::cwd_is(process.pid, data_dir) && sys::executable_name(process.pid).is_some_and(|n| n.contains("postgres")) {
        return true;
    }
    match (file.start, sys::start_epoch(process)) {
        (Some(written), Some(began)) if written.abs_diff(began) > START_TOLERANCE => {
            info!(
                "Process {} is not postmaster, too much difference between PID file start time {written} and \
                 process start time {began}",
                process.pid
            );
            false
        }
        _ => true,
    }
}

#[must_use]
pub fn is_alive(postmaster: Postmaster) -> bool {
    sys::is_running(postmaster.pid, postmaster.start_ticks)
}

fn hold(postmaster: Postmaster) -> Result<Option<Process>, PgError> {
    Process::open(postmaster.pid, postmaster.start_ticks)
        .map_err(|e| PgError::Program(format!("cannot watch process {}: {e}", postmaster.pid)))
}

/// Resolves when the postmaster has exited.
pub async fn exited(postmaster: Postmaster) {
    match hold(postmaster) {
        Ok(Some(process)) => process.exited().await,
        Ok(None) => {}
        Err(error) => {
            warn!("{error}");
            while is_alive(postmaster) {
                tokio::time::sleep(RETRY).await;
            }
        }
    }
}

fn signal(postmaster: Postmaster, signal: Signal, what: &str) -> Result<(), PgError> {
    if let Some(process) = hold(postmaster)? {
        let sent = process.signal(signal);
        sent.map_err(|e| PgError::Program(format!("Could not send {what} signal to PostgreSQL: {e}")))?;
    }
    Ok(())
}

/// Signals the server to stop. It is not an error if it has already exited.
///
/// # Errors
/// [`PgError::Program`] for a single-user server, or if the signal cannot be sent.
pub fn signal_stop(instance: &Instance, postmaster: Postmaster, mode: StopMode) -> Result<(), PgError> {
    let file = PidFile::read(&instance.data_dir());
    if file.is_some_and(|f| f.single_user && f.pid == postmaster.pid) {
        let pid = postmaster.pid;
        return Err(PgError::Program(format!("Cannot stop server; single-user server is running (PID: {pid})")));
    }
    signal(postmaster, if mode == StopMode::Fast { Signal::INT } else { Signal::QUIT }, "stop")
}

/// Signals the server to reload its configuration.
///
/// # Errors
/// [`PgError::Program`] if it is not running or the signal cannot be sent.
pub fn reload(instance: &Instance) -> Result<(), PgError> {
    match find(instance) {
        Some(postmaster) if is_launching(&instance.data_dir(), postmaster.pid) => Ok(()),
        Some(postmaster) => signal(postmaster, Signal::HUP, "reload"),
        None => Err(PgError::Program("PostgreSQL is not running".to_owned())),
    }
}

/// Whether the postmaster has no handler for SIGHUP yet, so that the signal would kill it. It reads its configuration
/// after that. The PID file counts too, because a sandbox may not report handlers.
fn is_launching(data_dir: &Path, pid: i32) -> bool {
    sys::status(pid).is_some_and(|status| status.sigcgt & 1 == 0)
        && PidFile::read(data_dir).is_none_or(|file| file.pid != pid)
}

/// The name of the server's executable, taken from the postmaster while it is running.
fn executable(instance: &Instance, postmaster: Postmaster) -> String {
    let own = if is_alive(postmaster) { sys::executable_name(postmaster.pid) } else { None };
    let installed = || {
        let path = instance.bin("postgres");
        let real = std::fs::canonicalize(&path).unwrap_or(path);
        Some(real.file_name()?.to_str()?.to_owned())
    };
    own.or_else(installed).unwrap_or_else(|| "postgres".to_owned())
}

/// Sends SIGKILL to the postmaster and all other server processes until none is left. The postmaster is suspended
/// first, so that it starts no new ones.
///
/// # Errors
/// [`PgError::TimedOut`] if some remain after `time_limit`.
pub async fn kill_all(instance: &Instance, postmaster: Postmaster, time_limit: Duration) -> Result<(), PgError> {
    let executable = executable(instance, postmaster);
    if let Err(error) = signal(postmaster, Signal::STOP, "suspend") {
        warn!("Failed to suspend postmaster: {error}");
    }
    let data_dir = instance.data_dir();
    let killing = async {
        loop {
            let alive = is_alive(postmaster).then_some(postmaster.pid);
            match complete(|| sys::server_processes(&data_dir, &executable, alive)) {
                Some(left) if left.is_empty() => return,
                Some(left) => kill(&left).await,
                None => tokio::time::sleep(RETRY).await,
            }
        }
    };
    let pid = postmaster.pid;
    let late = |_| PgError::TimedOut(format!("server processes (pid={pid}) still run after {time_limit:?}"));
    tokio::time::timeout(time_limit, killing).await.map_err(late)
}

/// How long orphaned backends may take to exit after SIGKILL.
const ORPHANS_TIMEOUT: Duration = Duration::from_secs(10);

/// Call this before modifying the data directory of a stopped server. It claims the directory and kills leftover
/// backends.
///
/// # Errors
/// [`PgError::Program`] if another agent, or a server elsewhere, holds the directory. Otherwise see [`end_orphans`].
pub async fn ensure_unused(instance: &Instance) -> Result<(), PgError> {
    if find(instance).is_none() {
        instance.claim.hold_place(&instance.data_dir()).await?;
    }
    end_orphans(instance).await
}

/// Sends SIGKILL to backends that outlived their postmaster. A busy backend does not notice that the postmaster died.
/// It could commit during a failover, and it prevents a new server from starting.
///
/// # Errors
/// [`PgError::TimedOut`] if some remain.
pub async fn end_orphans(instance: &Instance) -> Result<(), PgError> {
    if find(instance).is_some() {
        return Ok(());
    }
    let program = instance.bin("postgres");
    let program = std::fs::canonicalize(&program).unwrap_or(program);
    let Some(name) = program.file_name().and_then(|n| n.to_str()) else { return Ok(()) };
    let data_dir = instance.data_dir();
    let left = || -> Vec<ProcessStat> {
        let mut left = sys::server_processes(&data_dir, name, None);
        // Only a child of a postmaster has such a title.
        left.retain(|p| sys::command_line(p.pid).is_some_and(|title| titles::is_server_process(&title)));
        left
    };
    let ending = async {
        loop {
            let Some(orphans) = complete(left) else {
                tokio::time::sleep(RETRY).await;
                continue;
            };
            // The children of a new postmaster are not orphans.
            if orphans.is_empty() || find(instance).is_some() {
                return;
            }
            let pids: Vec<_> = orphans.iter().map(|p| p.pid.to_string()).collect();
            warn!("Sending SIGKILL to processes that outlived their postmaster: {}", pids.join(", "));
            kill(&orphans).await;
        }
    };
    let late = |_| PgError::TimedOut(format!("orphaned backends are still running after {ORPHANS_TIMEOUT:?}"));
    tokio::time::timeout(ORPHANS_TIMEOUT, ending).await.map_err(late)
}

/// Kills processes and waits briefly for them to exit. The caller retries until its timeout for any that remain, such
/// as those in uninterruptible sleep.
pub(crate) async fn kill(processes: &[ProcessStat]) {
    let mut held = Vec::with_capacity(processes.len());
    for process in processes {
        let opened = Process::open(process.pid, process.start_ticks);
        let killed = opened.and_then(|found| match found {
            Some(found) => found.signal(Signal::KILL).map(|_| Some(found)),
            None => Ok(None),
        });
        match killed {
            Ok(found) => held.extend(found),
            Err(error) => warn!("Could not kill process {}: {error}", process.pid),
        }
    }
    let all_gone = futures_util::future::join_all(held.iter().map(Process::exited));
    tokio::select! {
        _ = all_gone => {}
        () = tokio::time::sleep(Duration::from_millis(200)) => {}
    }
    if held.len() < processes.len() {
        // A signal failed. Retrying immediately would be a busy loop.
        tokio::time::sleep(RETRY).await;
    }
}

/// Whether no client backend is left. The agent's own connections count too, since a stopping server terminates them.
pub async fn no_clients(instance: &Instance, postmaster: Postmaster) -> bool {
    let data_dir = instance.data_dir();
    let executable = executable(instance, postmaster);
    let processes = move || match is_alive(postmaster) {
        true => sys::children_of(postmaster.pid),
        false => sys::server_processes(&data_dir, &executable, None),
    };
    let serves = |process: &ProcessStat| sys::command_line(process.pid).is_some_and(|it| titles::is_client(&it));
    super::activity::scan(move || complete(|| processes().iter().any(serves)) == Some(false)).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::Clock;
    use crate::postgres::test_settings::settings;
    use std::process::Command;
    use std::sync::Arc;

    #[test]
    fn a_reload_does_not_kill_a_postmaster_that_has_no_handler_yet() {
        let dir = tempfile::tempdir().unwrap();
        let settings = crate::postgres::test_settings::settings(dir.path());
        let instance = Instance::new(settings.into(), crate::clock::Clock::system());
        let mut child = std::process::Command::new("cat").stdin(std::process::Stdio::piped()).spawn().unwrap();
        let process = sys::stat(child.id().cast_signed()).unwrap();
        instance.postmaster.set(Some(Postmaster { pid: process.pid, start_ticks: process.start_ticks }));
        reload(&instance).unwrap();
        assert!(child.wait().unwrap().success());
    }

    #[test]
    fn pid_files_are_read() {
        let file = |text| PidFile::parse(text);
        let full = "4711\n/data\n1700000000\n5432\n/tmp\nlocalhost\n  123 4\nready   \n";
        assert_eq!(file(full), Some(PidFile { pid: 4711, single_user: false, start: Some(1_700_000_000) }));
        assert_eq!(file("-4711\n"), Some(PidFile { pid: 4711, single_user: true, start: None }));
        assert_eq!(file("4711\n/data\nx\n").unwrap().start, None);
        for bad in ["", "\n", "x\n", "0\n", "99999999999\n"] {
            assert_eq!(file(bad), None, "{bad:?}");
        }
    }

    fn instance(dir: &Path) -> Instance {
        Instance::new(Arc::new(settings(dir)), Clock::system())
    }

    fn write_pid_file(dir: &Path, pid: u32, start: u64) {
        std::fs::write(dir.join("postmaster.pid"), format!("{pid}\n{}\n{start}\n", dir.display())).unwrap();
    }

    /// A process that is not our child, because a child is never accepted as a postmaster.
    fn stranger(dir: &Path) -> ProcessStat {
        sys::detach::spawn_detached(Command::new("sleep").arg("60").current_dir(dir)).unwrap()
    }

    #[tokio::test]
    async fn a_pid_file_is_believed_only_when_the_start_fits() {
        let dir = tempfile::tempdir().unwrap();
        let process = stranger(dir.path());
        let pid = u32::try_from(process.pid).unwrap();
        let began = sys::start_epoch(process).unwrap();
        write_pid_file(dir.path(), pid, began - 100);
        assert_eq!(find(&instance(dir.path())), None);
        assert_eq!(impostor(dir.path()), Some(process.pid));
        write_pid_file(dir.path(), pid, began + 2);
        let instance = instance(dir.path());
        let found = find(&instance).unwrap();
        assert_eq!((found.pid, found.start_ticks), (process.pid, process.start_ticks));
        assert_eq!(impostor(dir.path()), None);
        let mut zombie = Command::new("true").spawn().unwrap();
        write_pid_file(dir.path(), zombie.id(), began);
        while !sys::stat(i32::try_from(zombie.id()).unwrap()).unwrap().ended {
            std::thread::yield_now();
        }
        assert_eq!(impostor(dir.path()), Some(i32::try_from(zombie.id()).unwrap()));
        zombie.wait().unwrap();
        // The postmaster is cached, so the file is no longer needed.
        std::fs::remove_file(dir.path().join("postmaster.pid")).unwrap();
        assert_eq!(find(&instance), Some(found));
        signal_stop(&instance, found, StopMode::Fast).unwrap();
        tokio::time::timeout(Duration::from_secs(10), exited(found)).await.unwrap();
        assert_eq!(find(&instance), None);
        signal_stop(&instance, found, StopMode::Fast).unwrap();
        assert!(reload(&instance).is_err());
    }

    #[test]
    fn neither_we_nor_our_children_are_a_postmaster() {
        let dir = tempfile::tempdir().unwrap();
        let mut child = Command::new("sleep").arg("60").spawn().unwrap();
        for pid in [std::process::id(), child.id()] {
            let process = sys::stat(i32::try_from(pid).unwrap()).unwrap();
            write_pid_file(dir.path(), pid, sys::start_epoch(process).unwrap());
            assert_eq!(find(&instance(dir.path())), None);
        }
        child.kill().unwrap();
        child.wait().unwrap();
    }

    #[test]
    fn a_thread_that_has_the_stale_pid_is_no_postmaster() {
        let check = || {
            let dir = tempfile::tempdir().unwrap();
            let thread = sys::stat(rustix::thread::gettid().as_raw_nonzero().get()).unwrap();
            write_pid_file(dir.path(), thread.pid.cast_unsigned(), sys::start_epoch(thread).unwrap());
            assert_eq!((find(&instance(dir.path())), impostor(dir.path())), (None, Some(thread.pid)));
        };
        std::thread::spawn(check).join().unwrap();
    }

    #[test]
    fn a_single_user_server_is_not_signalled() {
        let dir = tempfile::tempdir().unwrap();
        let process = stranger(dir.path());
        std::fs::write(dir.path().join("postmaster.pid"), format!("-{}\n", process.pid)).unwrap();
        let instance = instance(dir.path());
        let found = find(&instance).unwrap();
        let error = signal_stop(&instance, found, StopMode::Fast).unwrap_err().to_string();
        assert_eq!(error, format!("Cannot stop server; single-user server is running (PID: {})", process.pid));
        assert!(signal(found, Signal::KILL, "kill").is_ok());
    }

    #[tokio::test]
    async fn all_processes_of_the_server_are_killed() {
        let dir = tempfile::tempdir().unwrap();
        // A shell named postgres simulates an orphaned backend, and its child simulates an archive_command.
        let program = dir.path().join("postgres");
        std::fs::copy("/bin/sh", &program).unwrap();
        std::os::unix::fs::chown(&program, None, None).unwrap();
        let mut orphan = Command::new(&program);
        orphan.args(["-c", "sleep 60 & sleep 60"]).current_dir(dir.path());
        let orphan = sys::detach::spawn_detached(&mut orphan).unwrap();
        let postmaster = stranger(dir.path());
        let postmaster = Postmaster { pid: postmaster.pid, start_ticks: postmaster.start_ticks };
        let mut settings = settings(dir.path());
        settings.postgresql.bin_dir = Some(dir.path().to_owned());
        let instance = Instance::new(Arc::new(settings), Clock::system());
        signal(postmaster, Signal::KILL, "kill").unwrap();
        exited(postmaster).await;
        assert!(!no_clients(&instance, postmaster).await);
        kill_all(&instance, postmaster, Duration::from_secs(20)).await.unwrap();
        assert!(sys::stat(orphan.pid).is_none_or(|s| s.ended || s.start_ticks != orphan.start_ticks));
        assert!(sys::server_processes(dir.path(), "postgres", None).is_empty());
        assert!(no_clients(&instance, postmaster).await);
    }

    proptest::proptest! {
        #![proptest_config(proptest::prelude::ProptestConfig::with_cases(128))]

        // Signals are sent to this PID. Zero and negative numbers would address process groups.
        #[test]
        fn whatever_the_file_reports_its_pid_is_one_process(text in ".{0,20}|-?[0-9]{1,12}(\n.{0,8}){0,3}\n-?[0-9]{0,22}") {
            if let Some(file) = PidFile::parse(&text) {
                proptest::prop_assert!(file.pid > 0 && file.start != Some(0), "{:?}", file);
            }
        }
    }
}
