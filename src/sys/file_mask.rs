//! The umask of child processes.

use std::io;
use std::os::unix::process::CommandExt;
use std::process::Command;

/// Starts the program with this umask instead of ours.
#[expect(unsafe_code)]
pub fn start_with_umask(command: &mut Command, mask: u32) {
    let step = move || -> io::Result<()> {
        // SAFETY: umask only sets a process attribute and cannot fail.
        unsafe { libc::umask(mask) };
        Ok(())
    };
    // SAFETY: between fork and exec only umask is called, which is async-signal-safe.
    unsafe {
        command.pre_exec(step);
    }
}
