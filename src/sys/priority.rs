//! Keeps the threads on which the leader lease depends from waiting behind busy backends.

use rustix::process::{Resource, getpriority_process, getrlimit, setpriority_process};
use rustix::thread::{CapabilitySet, capabilities};

/// The systemd units allow this with `LimitNICE`.
const NICE: i32 = -15;

/// Raises the priority of the calling thread, if that is allowed. Its new threads and processes do not inherit it.
pub fn raise_priority() {
    // The kernel resets them to 0, so a priority that the operator has chosen would be lost.
    if may_be_allowed() && getpriority_process(None) == Ok(0) && reset_on_fork() {
        setpriority_process(None, NICE).unwrap_or_default();
    }
}

/// A unit that grants neither may have a `SystemCallFilter`, which kills the process instead of refusing the call.
fn may_be_allowed() -> bool {
    getrlimit(Resource::Nice).current != Some(0)
        || capabilities(None).is_ok_and(|sets| sets.effective.contains(CapabilitySet::SYS_NICE))
}

/// Returns whether the flag was set. It is not under another scheduling policy than the default.
#[expect(unsafe_code)]
fn reset_on_fork() -> bool {
    let (this_thread, parameter): (libc::c_long, libc::c_int) = (0, 0);
    let policy = libc::c_long::from(libc::SCHED_OTHER | libc::SCHED_RESET_ON_FORK);
    // SAFETY: the kernel's `sched_param` is one int, which it only reads. musl does not implement the wrappers.
    unsafe {
        libc::syscall(libc::SYS_sched_getscheduler, this_thread) == libc::c_long::from(libc::SCHED_OTHER)
            && libc::syscall(libc::SYS_sched_setscheduler, this_thread, policy, &raw const parameter) == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn programs_and_threads_keep_the_original_priority() {
        let nice = || getpriority_process(None).unwrap();
        let is_allowed = std::thread::spawn(|| setpriority_process(None, NICE).is_ok()).join().unwrap();
        for original in [nice(), 19] {
            let trial = move || {
                setpriority_process(None, original).unwrap();
                raise_priority();
                assert_eq!(nice(), if is_allowed && original == 0 { NICE } else { original });
                assert_eq!(std::thread::spawn(nice).join().unwrap(), original);
                let child = std::process::Command::new("nice").output().unwrap();
                assert_eq!(String::from_utf8_lossy(&child.stdout).trim(), original.to_string());
            };
            std::thread::spawn(trial).join().unwrap();
        }
    }
}
