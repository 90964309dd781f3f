//! Blocks SIGHUP until its handler is installed. It requests a reload, and must not terminate a process that is
//! starting.

use std::io;
use std::mem::MaybeUninit;

/// Blocks SIGHUP on this thread and the threads that it starts. Child processes are not affected.
///
/// # Errors
/// `pthread_sigmask` fails.
pub fn hold() -> io::Result<()> {
    set_mask(libc::SIG_BLOCK)
}

/// Unblocks SIGHUP, which delivers a pending one to the handler. Call it on the thread that called [`hold`].
///
/// # Errors
/// `pthread_sigmask` fails.
pub fn release() -> io::Result<()> {
    set_mask(libc::SIG_UNBLOCK)
}

#[expect(unsafe_code)]
fn set_mask(how: i32) -> io::Result<()> {
    let mut set = MaybeUninit::uninit();
    // SAFETY: sigemptyset initializes the entire set before it is used. The old mask is not requested.
    let result = unsafe {
        libc::sigemptyset(set.as_mut_ptr());
        libc::sigaddset(set.as_mut_ptr(), libc::SIGHUP);
        libc::pthread_sigmask(how, set.as_ptr(), std::ptr::null_mut())
    };
    if result == 0 { Ok(()) } else { Err(io::Error::from_raw_os_error(result)) }
}
