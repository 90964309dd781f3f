//! Stops a demo. Only its directory is needed for that.

use super::scene;
use crate::clock::Clock;
use crate::sys::guarding::unescape_argument;
use crate::sys::{self, ProcessStat};
use rustix::process::Signal;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Maximum wait for the servers to shut down.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum wait for killed processes to exit.
const KILL_TIMEOUT: Duration = Duration::from_secs(10);
const POLL: Duration = Duration::from_millis(20);
/// The guard's binary, in the same directory as the agent's.
pub(super) const GUARD: &str = "patroni-guard";
/// The binary of an embedded store node without PostgreSQL.
pub(super) const CONTROLLER: &str = "patroni_raft_controller";
const ETCD: &str = "etcd";
/// The first argument that makes the binary run as the cleaner.
pub const CLEANER_COMMAND: &str = "demo-cleaner";

/// Stops all processes of a directory, regardless of how they were started. The servers shut down cleanly, standbys
/// first, and then the DCS. Whatever remains after a minute, or when `hurry` completes, is killed. Returns the pids of
/// the processes that survive even that.
///
/// The agents are killed, not stopped. They would otherwise fail over to each other, and the last ones would wait for a
/// DCS that has lost its majority.
pub async fn stop(dir: &Path, hurry: impl Future<Output = ()>) -> Vec<i32> {
    kill_agents(dir);
    tokio::select! {
        () = shut_down(dir) => {}
        () = hurry => {}
        () = tokio::time::sleep(TIMEOUT) => {}
    }
    kill_all(dir).await
}

/// Kills agents and guards with their descendants. The servers are not their children and keep running.
fn kill_agents(dir: &Path) {
    let agents = agents(dir);
    // Prevents them from starting new processes.
    signal(&agents, Signal::STOP);
    let roots = agents.iter().map(|process| process.pid).collect();
    signal(&sys::descendants_of(&roots, &sys::process_stats()), Signal::KILL);
    signal(&agents, Signal::KILL);
}

async fn shut_down(dir: &Path) {
    let (standbys, others): (Vec<_>, Vec<_>) =
        data_dirs(dir).into_iter().partition(|data_dir| data_dir.join("standby.signal").exists());
    for group in [standbys, others] {
        // The user may have suspended them.
        signal(&servers(&group), Signal::CONT);
        let postmasters = group.iter().filter_map(|data_dir| sys::stat(scene::postmaster(data_dir)?));
        signal(&postmasters.collect::<Vec<_>>(), Signal::INT);
        while !servers(&group).is_empty() {
            tokio::time::sleep(POLL).await;
        }
    }
    let store = || programs(dir, &[CONTROLLER, ETCD]);
    signal(&store(), Signal::CONT);
    signal(&store(), Signal::TERM);
    while !store().is_empty() {
        tokio::time::sleep(POLL).await;
    }
}

async fn kill_all(dir: &Path) -> Vec<i32> {
    let clock = Clock::system();
    let end = clock.mono() + KILL_TIMEOUT;
    loop {
        let mut left = agents(dir);
        left.extend(programs(dir, &[CONTROLLER, ETCD]));
        left.extend(servers(&data_dirs(dir)));
        if left.is_empty() || clock.mono() > end {
            return left.iter().map(|process| process.pid).collect();
        }
        signal(&left, Signal::KILL);
        tokio::time::sleep(POLL).await;
    }
}

fn data_dirs(dir: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(dir.join("data")).into_iter().flatten().flatten();
    entries.map(|entry| entry.path()).filter(|path| path.is_dir()).collect()
}

fn servers(data_dirs: &[PathBuf]) -> Vec<ProcessStat> {
    data_dirs.iter().flat_map(|data_dir| sys::server_processes(data_dir, "postgres", None)).collect()
}

/// Agents, guards and proxies.
fn agents(dir: &Path) -> Vec<ProcessStat> {
    let us = i32::try_from(std::process::id()).ok().and_then(sys::executable_name);
    programs(dir, &[us.as_deref().unwrap_or("patroni"), GUARD])
}

/// The live processes of these binaries that have a path in the directory as an argument, except the demo itself and
/// its cleaner.
fn programs(dir: &Path, names: &[&str]) -> Vec<ProcessStat> {
    let mut all = sys::process_stats();
    all.retain(|process| {
        !process.ended && sys::executable_name(process.pid).is_some_and(|name| names.contains(&name.as_str())) && {
            let words = sys::arguments(process.pid);
            let first = words.get(1).map(Vec::as_slice);
            let is_below = |word: &OsStr| Path::new(word).starts_with(dir);
            // A proxy has no path among its arguments.
            let is_proxy = first == Some(crate::config::settings::Proxy::COMMAND.as_bytes())
                && sys::cwd_is(process.pid, &dir.join("data"));
            (is_proxy
                || words.iter().any(|word| is_below(OsStr::from_bytes(word)) || is_below(&unescape_argument(word))))
                && first != Some(b"demo")
                && first != Some(CLEANER_COMMAND.as_bytes())
        }
    });
    all
}

fn signal(processes: &[ProcessStat], signal: Signal) {
    for process in processes {
        let found = sys::Process::open(process.pid, process.start_ticks);
        let sent = found.and_then(|found| found.map_or(Ok(false), |process| process.signal(signal)));
        // Processes that cannot be killed are reported at the end.
        if let Err(error) = sent {
            tracing::debug!("signal {signal:?} to process {}: {error}", process.pid);
        }
    }
}
