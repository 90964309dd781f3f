//! Sends signals to test processes.

use rustix::process::{Pid, Signal, kill_process};
use std::time::{Duration, Instant};

/// `kill -NAME PID`. For STOP and KILL, waits until no thread of the process runs.
pub fn kill(name: &str, pid: u32) {
    kill_all(name, &[pid]);
}

/// Like [`kill`]. All signals are sent before the wait.
pub fn kill_all(name: &str, pids: &[u32]) {
    let signal = match name {
        "ABRT" => Signal::ABORT,
        "ALRM" => Signal::ALARM,
        "CONT" => Signal::CONT,
        "HUP" => Signal::HUP,
        "INT" => Signal::INT,
        "KILL" => Signal::KILL,
        "QUIT" => Signal::QUIT,
        "STOP" => Signal::STOP,
        "TERM" => Signal::TERM,
        _ => panic!("unknown signal {name}"),
    };
    for pid in pids {
        // Fails if the process has exited, which the caller either wants or checks separately.
        kill_process(Pid::from_raw(i32::try_from(*pid).unwrap()).unwrap(), signal).ok();
    }
    // A process cannot stop while it waits for a child in vfork, or for a frozen FUSE server.
    let end = Instant::now() + Duration::from_secs(10);
    while ["STOP", "KILL"].contains(&name) && pids.iter().any(|pid| runs(*pid)) && Instant::now() < end {
        std::thread::sleep(Duration::from_millis(1));
    }
}

/// Whether any thread of the process is neither stopped nor gone.
pub fn runs(pid: u32) -> bool {
    let tasks = std::fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    let mut states = tasks.filter_map(|task| std::fs::read_to_string(task.path().join("stat")).ok());
    // Z and X mean that it has exited.
    states.any(|stat| stat.rsplit_once(") ").is_some_and(|(_, rest)| !rest.starts_with(['T', 'Z', 'X'])))
}
