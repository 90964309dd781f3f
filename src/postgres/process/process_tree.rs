//! Finds a child process's descendants through `/proc` and kills them together.

use crate::sys::{self, ProcessStat};
use rustix::process::{Pid, Signal, kill_process, kill_process_group, test_kill_process_group};
use std::collections::HashSet;
use tracing::debug;

/// All running descendants of a process.
pub(crate) fn descendants(root: i32) -> Vec<ProcessStat> {
    sys::descendants_of(&HashSet::from([root]), &sys::process_stats())
}

fn signal(pid: i32, signal: Signal) {
    if let Some(target) = Pid::from_raw(pid)
        && let Err(error) = kill_process(target, signal)
    {
        debug!("cannot signal process {pid}: {error}");
    }
}

/// Signals every process in a group.
pub(crate) fn signal_group(leader: i32, which: Signal) {
    if let Some(target) = Pid::from_raw(leader)
        && let Err(error) = kill_process_group(target, which)
    {
        debug!("cannot signal process group {leader}: {error}");
    }
}

/// Sends SIGKILL to a child that leads a process group, to that group, and to descendants that left it. The child must
/// not have been reaped yet, or its PID could have been reused.
pub(crate) fn kill_tree(leader: i32) {
    // Suspend it, so that it cannot fork while its descendants are listed.
    signal(leader, Signal::STOP);
    let family = descendants(leader);
    signal_group(leader, Signal::KILL);
    signal(leader, Signal::KILL);
    kill_listed(&family);
}

/// Sends SIGKILL to previously listed processes, unless their PIDs were reused.
pub(crate) fn kill_listed(family: &[ProcessStat]) {
    for member in family {
        if sys::stat(member.pid).is_some_and(|now| now.start_ticks == member.start_ticks) {
            signal(member.pid, Signal::KILL);
        }
    }
}

/// Whether any process of a child's group or of its listed descendants remains. The child must have been reaped.
pub(crate) fn any_left(leader: i32, family: &[ProcessStat]) -> bool {
    let group = Pid::from_raw(leader).is_some_and(|group| test_kill_process_group(group).is_ok());
    let lives = |m: &ProcessStat| sys::stat(m.pid).is_some_and(|now| now.start_ticks == m.start_ticks && !now.ended);
    group || family.iter().any(lives)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::process::CommandExt;
    use std::process::Command;

    #[test]
    fn descendants_outside_the_group_are_found_and_killed() {
        let mut child = Command::new("sh").args(["-c", "setsid sleep 1000 & wait"]).process_group(0).spawn().unwrap();
        let pid = i32::try_from(child.id()).unwrap();
        let has_left = |p: &ProcessStat| {
            rustix::process::getpgid(Pid::from_raw(p.pid)).is_ok_and(|g| g.as_raw_nonzero().get() != pid)
        };
        let mut family = Vec::new();
        for _ in 0..100_000 {
            family = descendants(pid);
            if family.iter().any(has_left) {
                break;
            }
            std::thread::yield_now();
        }
        assert!(family.iter().any(has_left), "{family:?}");
        kill_tree(pid);
        child.wait().unwrap();
        // They were killed, but their new parent may not have reaped them yet.
        let lives = |p: &ProcessStat| sys::stat(p.pid).is_some_and(|now| !now.ended);
        let mut time_limit = 100_000;
        while family.iter().any(lives) && time_limit > 0 {
            time_limit -= 1;
            std::thread::yield_now();
        }
        assert!(!family.iter().any(lives), "{family:?}");
    }
}
