//! Starts a detached process, which outlives the agent and is not its child.

use super::process::stat;
use super::{Process, ProcessStat};
use std::io::{self, Read};
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::process::CommandExt;
use std::process::Command;

/// Starts a program in its own session, with a double fork: the intermediate process forks the program, reports its pid
/// and exits. Standard streams are as set in `command` (inherited by default). Blocks for the few milliseconds until
/// the program has been executed.
///
/// # Errors
/// It cannot be executed, or it exited before its status could be read.
pub fn spawn_detached(command: &mut Command) -> io::Result<ProcessStat> {
    let (mut reader, writer) = io::pipe()?;
    leave_an_orphan(command, writer.as_raw_fd());
    let mut middle = command.spawn()?;
    drop(writer);
    middle.wait()?;
    let mut pid = [0; 4];
    reader.read_exact(&mut pid)?;
    let pid = i32::from_ne_bytes(pid);
    stat(pid).ok_or_else(|| io::Error::other(format!("process {pid} exited immediately")))
}

/// Opens a handle to a process from [`spawn_detached`]. `Ok(None)` if it has exited.
///
/// # Errors
/// See [`Process::open`].
pub fn hold(started: ProcessStat) -> io::Result<Option<Process>> {
    Process::open(started.pid, started.start_ticks)
}

#[expect(unsafe_code)]
fn leave_an_orphan(command: &mut Command, pipe: RawFd) {
    let step = move || -> io::Result<()> {
        // SAFETY: only setsid, fork, write and _exit run between fork and exec. None of them allocates or touches
        // memory other than the local `bytes`. The process has one thread here. The intermediate process calls _exit
        // and runs no destructors; the other one continues to exec.
        unsafe {
            if libc::setsid() < 0 {
                return Err(io::Error::last_os_error());
            }
            match libc::fork() {
                -1 => Err(io::Error::last_os_error()),
                0 => Ok(()),
                pid => {
                    let bytes = pid.to_ne_bytes();
                    let written = libc::write(pipe, bytes.as_ptr().cast(), bytes.len());
                    libc::_exit(i32::from(written != 4))
                }
            }
        }
    };
    // SAFETY: `step` does only what is allowed in a forked child.
    unsafe {
        command.pre_exec(step);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustix::process::Signal;

    #[test]
    fn a_detached_process_is_no_child_and_leads_no_terminal() {
        let started = spawn_detached(Command::new("sleep").arg("60")).unwrap();
        let process = hold(started).unwrap().unwrap();
        let now = stat(started.pid).unwrap();
        assert_ne!(now.ppid, i32::try_from(std::process::id()).unwrap());
        assert_eq!(now.start_ticks, started.start_ticks);
        let name = super::super::executable_name(started.pid).unwrap();
        assert!(name == "sleep" || name == "coreutils", "{name}");
        assert!(process.signal(Signal::KILL).unwrap());
    }

    #[test]
    fn a_program_that_is_missing_is_an_error() {
        let error = spawn_detached(&mut Command::new("/nowhere/postgres")).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::NotFound);
    }
}
