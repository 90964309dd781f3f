//! Sends signals to test processes.

use std::process::{Command, Stdio};
use std::time::Duration;

/// `kill -NAME PID`. For STOP, waits until every thread has stopped.
pub fn kill(name: &str, pid: u32) {
    // Fails if the process has exited, which the caller either wants or checks separately.
    Command::new("kill").arg(format!("-{name}")).arg(pid.to_string()).stderr(Stdio::null()).status().unwrap();
    // The thread that receives the signal stops the others, which can take a while on a busy machine.
    while name == "STOP" && runs(pid) {
        std::thread::sleep(Duration::from_millis(1));
    }
}

/// Whether any thread of the process is still running.
fn runs(pid: u32) -> bool {
    let tasks = std::fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    let mut states = tasks.filter_map(|task| std::fs::read_to_string(task.path().join("stat")).ok());
    // Z and X mean that it has exited.
    states.any(|stat| stat.rsplit_once(") ").is_some_and(|(_, rest)| !rest.starts_with(['T', 'Z', 'X'])))
}
