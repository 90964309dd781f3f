//! Open file description (OFD) locks on single bytes. A lock is shared by all processes that have the open file, in any
//! container, and is released when its last descriptor is closed.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;

/// Locks this byte without waiting. Returns `false` if it is locked through another open file. The file must be open
/// for writing.
///
/// # Errors
/// The file system does not support locks.
#[expect(unsafe_code)]
pub fn try_lock(file: &File, byte: i64) -> io::Result<bool> {
    let kind = |value: i32| libc::c_short::try_from(value).map_err(io::Error::other);
    let range = libc::flock {
        l_type: kind(libc::F_WRLCK)?,
        l_whence: kind(libc::SEEK_SET)?,
        l_start: byte,
        l_len: 1,
        l_pid: 0,
    };
    // SAFETY: the descriptor is open as long as `file` lives, and `range` is an initialized `flock` that is only read.
    let result = unsafe { libc::fcntl(file.as_raw_fd(), libc::F_OFD_SETLK, &raw const range) };
    if result == 0 {
        return Ok(true);
    }
    let error = io::Error::last_os_error();
    match error.raw_os_error() {
        Some(libc::EAGAIN | libc::EACCES) => Ok(false),
        _ => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::try_lock;
    use std::fs::File;
    use std::process::{Command, Stdio};

    #[test]
    fn a_lock_lasts_as_long_as_any_process_has_the_open_file() {
        let dir = tempfile::tempdir().unwrap();
        let open = || File::options().create(true).append(true).open(dir.path().join("lock")).unwrap();
        let (first, second) = (open(), open());
        assert!(try_lock(&first, 0).unwrap() && try_lock(&first, 0).unwrap());
        assert!(!try_lock(&second, 0).unwrap() && try_lock(&second, 1).unwrap());
        let mut child_kind = Command::new("sleep").arg("60").stdin(Stdio::from(first)).spawn().unwrap();
        assert!(!try_lock(&second, 0).unwrap());
        child_kind.kill().unwrap();
        child_kind.wait().unwrap();
        assert!(try_lock(&second, 0).unwrap());
    }
}
