//! Stops a postmaster and all its children without allocating.

use crate::clock::Clock;
use rustix::event::{PollFd, PollFlags, poll};
use rustix::fd::{AsFd, BorrowedFd, OwnedFd};
use rustix::fs::{CWD, Mode, OFlags, RawDir};
use rustix::io::Errno;
use rustix::process::{Pid, PidfdFlags, Signal, kill_process, pidfd_open, pidfd_send_signal};
use rustix::time::Timespec;
use std::ffi::CStr;
use std::mem::MaybeUninit;
use std::time::Duration;

/// Maximum number of scans for children while their parent is suspended.
const SWEEPS: usize = 5;
/// How long to wait for the exit after SIGKILL.
const AFTER_KILL: Duration = Duration::from_millis(500);
/// Polling interval for a process without a pidfd.
const LOOK_EVERY: Duration = Duration::from_millis(10);

/// A handle to a process that is safe against PID reuse.
#[derive(Debug)]
pub(super) struct Target {
    pid: Pid,
    /// The low 32 bits of the start time.
    start_ticks: u64,
    /// `None` if pidfds are unavailable (before Linux 5.3, in some containers). PID and start time are then compared
    /// before each use.
    pidfd: Option<OwnedFd>,
}

impl Target {
    /// Opens the process; `start_ticks` is the low 32 bits of its start time. `None` if it has exited or its PID was
    /// reused.
    pub(super) fn open(pid: i32, start_ticks: u64) -> Option<Self> {
        let pid = Pid::from_raw(pid).filter(|p| p.as_raw_nonzero().get() > 1)?;
        let pidfd = match pidfd_open(pid, PidfdFlags::empty()) {
            Ok(pidfd) => Some(pidfd),
            Err(Errno::SRCH) => return None,
            Err(_) => None,
        };
        // Checked after opening: if the start time matches now, the pidfd refers to the right process.
        match Stat::read(pid) {
            Ok(stat) => stat.filter(|s| s.began_at(start_ticks)).map(|_| Self { pid, start_ticks, pidfd }),
            // For example, too many open files. The pidfd cannot be verified, so it is dropped.
            Err(_) => Some(Self { pid, start_ticks, pidfd: None }),
        }
    }

    /// The pidfd, which becomes readable when the process exits. If `None`, the caller must poll.
    pub(super) fn fd(&self) -> Option<BorrowedFd<'_>> {
        self.pidfd.as_ref().map(AsFd::as_fd)
    }

    /// Sends SIGKILL, unless the process has exited.
    pub(super) fn kill(&self) {
        self.signal(Signal::KILL);
    }

    pub(super) fn is_gone(&self) -> bool {
        self.ended(Duration::ZERO)
    }

    /// Sends SIGQUIT, then after `grace` SIGKILL to the process and its children. Returns whether it has exited.
    pub(super) fn stop(&self, grace: Duration) -> bool {
        // A suspended process handles only SIGKILL and SIGCONT.
        if !self.signal(Signal::QUIT) || !self.signal(Signal::CONT) {
            return self.ended(Duration::ZERO);
        }
        // On SIGQUIT, a postmaster exits after its children.
        if self.ended(grace) {
            return true;
        }
        // Backends outlive a killed postmaster and may still commit, so they are killed first. A suspended postmaster
        // starts no new backends and reaps none, so their PIDs are not reused.
        self.signal(Signal::STOP);
        for _ in 0..SWEEPS {
            if self.kill_children() == 0 {
                break;
            }
            self.ended(Duration::from_millis(20));
        }
        self.signal(Signal::KILL);
        self.ended(AFTER_KILL)
    }

    /// Returns whether the signal was sent.
    fn signal(&self, signal: Signal) -> bool {
        match &self.pidfd {
            Some(pidfd) => pidfd_send_signal(pidfd, signal).is_ok(),
            None => self.runs() == Some(true) && kill_process(self.pid, signal).is_ok(),
        }
    }

    /// Waits for the process to exit and returns whether it did.
    fn ended(&self, time_limit: Duration) -> bool {
        let Some(pidfd) = self.fd() else { return self.seen_to_end(time_limit) };
        let mut events = [PollFd::from_borrowed_fd(pidfd, PollFlags::IN)];
        let timeout = Timespec {
            tv_sec: i64::try_from(time_limit.as_secs()).unwrap_or(i64::MAX),
            tv_nsec: time_limit.subsec_nanos().into(),
        };
        matches!(poll(&mut events, Some(&timeout)), Ok(1..))
    }

    /// Like `ended`, but by polling.
    fn seen_to_end(&self, time_limit: Duration) -> bool {
        let clock = Clock::system();
        let end = clock.mono() + time_limit;
        loop {
            if self.runs() == Some(false) {
                return true;
            }
            let left = end.since(clock.mono());
            if left.is_zero() {
                return false;
            }
            std::thread::sleep(left.min(LOOK_EVERY));
        }
    }

    /// Whether a process with this PID and start time is running. `None` if that cannot be determined now.
    fn runs(&self) -> Option<bool> {
        let stat = Stat::read(self.pid).ok()?;
        Some(stat.is_some_and(|s| s.began_at(self.start_ticks) && !s.dead))
    }

    /// Sends SIGKILL to all running children and returns their number.
    fn kill_children(&self) -> usize {
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let Ok(proc_dir) = rustix::fs::openat(CWD, c"/proc", flags, Mode::empty()) else { return 0 };
        let mut buffer = [MaybeUninit::<u8>::uninit(); 8192];
        let mut entries = RawDir::new(&proc_dir, &mut buffer);
        let mut found = 0;
        while let Some(Ok(entry)) = entries.next() {
            let Some(pid) = entry.file_name().to_str().ok().and_then(|n| n.parse().ok()).and_then(Pid::from_raw) else {
                continue;
            };
            let stat = Stat::read(pid).ok().flatten();
            let is_child = stat.is_some_and(|s| s.parent == self.pid.as_raw_nonzero().get() && !s.dead);
            if is_child && kill_process(pid, Signal::KILL).is_ok() {
                found += 1;
            }
        }
        found
    }
}

/// The required fields of `/proc/PID/stat`.
struct Stat {
    parent: i32,
    start_ticks: u64,
    dead: bool,
}

impl Stat {
    /// `Ok(None)` if there is no process with this PID.
    fn read(pid: Pid) -> Result<Option<Self>, Errno> {
        let mut text = [0_u8; 1024];
        match read_text(pid, &mut text) {
            Ok(length) => text.get(..length).and_then(Self::parse).map(Some).ok_or(Errno::BADMSG),
            Err(Errno::NOENT | Errno::SRCH) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Compares the low 32 bits of the start time.
    fn began_at(&self, start_ticks: u64) -> bool {
        self.start_ticks & 0xFFFF_FFFF == start_ticks
    }

    /// `pid (name) state ppid ... starttime`. The name may contain anything, so fields are counted from the last `)`.
    fn parse(text: &[u8]) -> Option<Self> {
        let bracket = text.iter().rposition(|b| *b == b')')?;
        let rest = std::str::from_utf8(text.get(bracket + 1..)?).ok()?;
        let mut fields = rest.split_ascii_whitespace();
        let state = fields.next()?;
        let parent = fields.next()?.parse().ok()?;
        let start_ticks = fields.nth(17)?.parse().ok()?;
        Some(Self { parent, start_ticks, dead: matches!(state, "Z" | "X") })
    }
}

/// Reads `/proc/PID/stat` and returns its length.
fn read_text(pid: Pid, text: &mut [u8; 1024]) -> Result<usize, Errno> {
    let mut path = [0_u8; 32];
    let name = write_path(&mut path, pid.as_raw_nonzero().get()).ok_or(Errno::NAMETOOLONG)?;
    let file = rustix::fs::openat(CWD, name, OFlags::RDONLY | OFlags::CLOEXEC, Mode::empty())?;
    rustix::io::read(&file, text)
}

/// Formats the path `/proc/PID/stat` into the buffer.
fn write_path(buffer: &mut [u8; 32], pid: i32) -> Option<&CStr> {
    use std::io::Write;
    let mut left: &mut [u8] = buffer.as_mut_slice();
    write!(left, "/proc/{pid}/stat\0").ok()?;
    CStr::from_bytes_until_nul(buffer).ok()
}

#[cfg(test)]
impl Target {
    /// Simulates a system without pidfds.
    pub(super) fn without_pidfd(self) -> Self {
        Self { pidfd: None, ..self }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fencing::testing::{postmaster, stubborn_server};
    use std::os::unix::process::ExitStatusExt;
    use std::process::Child;

    fn held_without_pidfd(child: &Child) -> Target {
        let server = postmaster(child);
        Target::open(server.pid, server.start_ticks & 0xFFFF_FFFF).unwrap().without_pidfd()
    }

    #[test]
    fn fields_are_counted_from_the_end_of_the_name() {
        let line = b"42 (odd) name) S 7 42 42 0 -1 4194560 1 2 3 4 5 6 7 8 20 0 1 0 123456 1000 1\n";
        let stat = Stat::parse(line).unwrap();
        assert_eq!((stat.parent, stat.start_ticks, stat.dead), (7, 123_456, false));
        assert!(Stat::parse(b"42 (gone) Z 7 42 42 0 -1 4194560 1 2 3 4 5 6 7 8 20 0 1 0 9 1 1").unwrap().dead);
        assert!(Stat::parse(b"").is_none());
    }

    #[test]
    fn a_process_with_another_start_is_not_taken() {
        let pid = i32::try_from(std::process::id()).unwrap();
        let start = Stat::read(Pid::from_raw(pid).unwrap()).unwrap().unwrap().start_ticks;
        assert!(Target::open(pid, start & 0xFFFF_FFFF).is_some());
        assert!(Target::open(pid, (start + 1) & 0xFFFF_FFFF).is_none());
        assert!(Target::open(1, 0).is_none());
    }

    #[test]
    fn without_pidfd_a_server_is_stopped_all_the_same() {
        let mut server = stubborn_server();
        let target = held_without_pidfd(&server);
        assert!(target.fd().is_none() && !target.is_gone());
        assert!(target.stop(Duration::from_millis(50)));
        // A zombie counts as exited.
        assert!(target.is_gone());
        assert_eq!(server.wait().unwrap().signal(), Some(libc::SIGKILL));
        assert!(target.is_gone() && target.stop(Duration::ZERO));
    }

    #[test]
    fn without_pidfd_the_start_is_compared() {
        let mut server = stubborn_server();
        let target = held_without_pidfd(&server);
        let former = Target { start_ticks: target.start_ticks ^ 1, pidfd: None, ..target };
        former.kill();
        assert!(former.is_gone() && former.stop(Duration::ZERO));
        assert!(!target.ended(Duration::from_millis(100)), "another process was signalled");
        target.kill();
        assert!(target.ended(Duration::from_secs(10)));
        server.wait().unwrap();
    }
}
