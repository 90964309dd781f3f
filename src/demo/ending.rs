//! The end of a demonstration: all that is needed for it is the folder.

use super::scene;
use crate::clock::Clock;
use crate::sys::guarding::unescape_argument;
use crate::sys::{self, ProcessStat};
use rustix::process::Signal;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// For the servers to shut down.
const TIMEOUT: Duration = Duration::from_secs(60);
/// For killed processes to be gone.
const KILL_TIMEOUT: Duration = Duration::from_secs(10);
const POLL: Duration = Duration::from_millis(20);
/// The guard's program, beside the agent's.
pub(super) const GUARD: &str = "patroni-guard";
/// The program of a store's node without PostgreSQL.
pub(super) const CONTROLLER: &str = "patroni_raft_controller";
const ETCD: &str = "etcd";
/// First argument of the program that makes it a keeper.
pub const KEEPER_COMMAND: &str = "demo-keeper";

/// Stops everything that runs in a folder, whoever has started it: the servers shut down in good order, standbys first, then the
/// store ends. What is left after a minute, or when `hurry` is over, is killed. Returns the pids of what cannot be killed either.
///
/// The agents are not asked. They would hand over to each other, and the last ones wait for a store that has no majority
/// any more.
pub async fn stop(dir: &Path, hurry: impl Future<Output = ()>) -> Vec<i32> {
    kill_agents(dir);
    tokio::select! {
        () = shut_down(dir) => {}
        () = hurry => {}
        () = tokio::time::sleep(TIMEOUT) => {}
    }
    kill_all(dir).await
}

/// Kills agents and guards with what they have started, but for the servers, which are no children of theirs.
fn kill_agents(dir: &Path) {
    let agents = agents(dir);
    // So that they start nothing more.
    signal(&agents, Signal::STOP);
    let roots = agents.iter().map(|process| process.pid).collect();
    signal(&sys::descendants_of(&roots, &sys::process_stats()), Signal::KILL);
    signal(&agents, Signal::KILL);
}

async fn shut_down(dir: &Path) {
    let (standbys, others): (Vec<_>, Vec<_>) =
        data_dirs(dir).into_iter().partition(|data_dir| data_dir.join("standby.signal").exists());
    for group in [standbys, others] {
        // Somebody may have suspended them.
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

/// Agents and guards.
fn agents(dir: &Path) -> Vec<ProcessStat> {
    let us = i32::try_from(std::process::id()).ok().and_then(sys::executable_name);
    programs(dir, &[us.as_deref().unwrap_or("patroni"), GUARD])
}

/// Living processes of these programs that name a file in the folder, but for the demonstration itself and its keeper.
fn programs(dir: &Path, names: &[&str]) -> Vec<ProcessStat> {
    let mut all = sys::process_stats();
    all.retain(|process| {
        !process.ended && sys::executable_name(process.pid).is_some_and(|name| names.contains(&name.as_str())) && {
            let words = sys::arguments(process.pid);
            let first = words.get(1).map(Vec::as_slice);
            let is_below = |word: &OsStr| Path::new(word).starts_with(dir);
            words.iter().any(|word| is_below(OsStr::from_bytes(word)) || is_below(&unescape_argument(word)))
                && first != Some(b"demo")
                && first != Some(KEEPER_COMMAND.as_bytes())
        }
    });
    all
}

fn signal(processes: &[ProcessStat], signal: Signal) {
    for process in processes {
        let found = sys::Process::open(process.pid, process.start_ticks);
        let sent = found.and_then(|found| found.map_or(Ok(false), |process| process.signal(signal)));
        // What cannot be ended is named in the end.
        if let Err(error) = sent {
            tracing::debug!("signal {signal:?} to process {}: {error}", process.pid);
        }
    }
}
