//! Acts as init when the agent is PID 1 of a container. A single-threaded process runs the program again as its child,
//! reaps orphans, forwards signals, and exits with the child's status. The kernel then kills everything left in the
//! container, so orphans first get time to exit: PostgreSQL's logger writes its last lines after the postmaster has
//! exited.

use crate::clock::Clock;
use std::ffi::OsString;
use std::io;
use std::mem::MaybeUninit;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::time::Duration;

/// Signals that are passed to the child.
const FORWARDED: [i32; 7] =
    [libc::SIGHUP, libc::SIGINT, libc::SIGTERM, libc::SIGQUIT, libc::SIGUSR1, libc::SIGUSR2, libc::SIGABRT];

/// How long orphans get to exit. It counts toward the timeout of `docker stop`, ten seconds by default.
const LAST_WORDS: Duration = Duration::from_secs(2);

/// As PID 1, runs this program again with the same arguments, waits for it and returns its exit code. Returns `None` in
/// any other process. Must be called before any thread is started.
///
/// # Errors
/// The program cannot be started.
pub fn run_as_pid_1() -> io::Result<Option<u8>> {
    if std::process::id() != 1 {
        return Ok(None);
    }
    let mut arguments = std::env::args_os();
    let name = arguments.next().unwrap_or_else(|| OsString::from("patroni"));
    let mut command = Command::new("/proc/self/exe");
    command.arg0(name).args(arguments);
    supervise(command).map(Some)
}

/// Whether this process is the child of [`run_as_pid_1`], whose exit makes the kernel kill all others.
#[must_use]
pub fn ends_container() -> bool {
    static IS_MAIN: std::sync::LazyLock<bool> = std::sync::LazyLock::new(|| {
        let [init, own] = ["/proc/1/exe", "/proc/self/exe"].map(|path| std::fs::read_link(path).ok());
        std::os::unix::process::parent_id() == 1 && own.is_some() && init == own
    });
    *IS_MAIN
}

/// Starts `command` and acts as init until it and its orphans have exited. Returns its exit code, or 128 plus the
/// signal that killed it.
///
/// # Errors
/// The command cannot be started.
fn supervise(mut command: Command) -> io::Result<u8> {
    let signals = signal_set();
    // Blocked before the child exists: the kernel drops unblocked signals to PID 1 that have no handler.
    set_mask(libc::SIG_BLOCK, &signals)?;
    unblock_in_child(&mut command, signals);
    let child = command.spawn()?;
    let pid = libc::pid_t::try_from(child.id()).map_err(io::Error::other)?;
    loop {
        match next_signal(&signals)? {
            libc::SIGCHLD => {
                if let Some(status) = reap(pid) {
                    wait_for_orphans(&signals);
                    return Ok(exit_code(status));
                }
            }
            signal => forward(pid, signal),
        }
    }
}

/// Returns when no child is left, on timeout, or on any signal other than SIGCHLD.
fn wait_for_orphans(signals: &libc::sigset_t) {
    let clock = Clock::system();
    let begun = clock.mono();
    while has_children() {
        let left = LAST_WORDS.saturating_sub(clock.mono().since(begun));
        if left.is_zero() || signal_within(signals, left).is_some_and(|signal| signal != libc::SIGCHLD) {
            return;
        }
        reap(0);
    }
}

#[expect(unsafe_code)]
fn has_children() -> bool {
    // SAFETY: with WNOWAIT nothing is reaped. Only `found` is written.
    unsafe {
        let mut found = MaybeUninit::<libc::siginfo_t>::zeroed();
        libc::waitid(libc::P_ALL, 0, found.as_mut_ptr(), libc::WEXITED | libc::WNOHANG | libc::WNOWAIT) == 0
    }
}

#[expect(unsafe_code)]
fn signal_within(signals: &libc::sigset_t, time_limit: Duration) -> Option<i32> {
    let timeout = libc::timespec {
        tv_sec: libc::time_t::try_from(time_limit.as_secs()).unwrap_or(0),
        tv_nsec: libc::c_long::from(time_limit.subsec_nanos()),
    };
    // SAFETY: the set and the timeout are initialized. No signal details are requested.
    let signal = unsafe { libc::sigtimedwait(signals, std::ptr::null_mut(), &raw const timeout) };
    (signal > 0).then_some(signal)
}

fn exit_code(status: i32) -> u8 {
    let code = if libc::WIFSIGNALED(status) { 128 + libc::WTERMSIG(status) } else { libc::WEXITSTATUS(status) };
    u8::try_from(code).unwrap_or(u8::MAX)
}

#[expect(unsafe_code)]
fn signal_set() -> libc::sigset_t {
    let mut set = MaybeUninit::uninit();
    // SAFETY: sigemptyset initializes the entire set. sigaddset gets that set and valid signal numbers.
    unsafe {
        libc::sigemptyset(set.as_mut_ptr());
        for signal in FORWARDED.into_iter().chain([libc::SIGCHLD]) {
            libc::sigaddset(set.as_mut_ptr(), signal);
        }
        set.assume_init()
    }
}

#[expect(unsafe_code)]
fn set_mask(how: i32, signals: &libc::sigset_t) -> io::Result<()> {
    // SAFETY: the set is initialized. The old mask is not requested.
    let result = unsafe { libc::sigprocmask(how, signals, std::ptr::null_mut()) };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

#[expect(unsafe_code)]
fn unblock_in_child(command: &mut Command, signals: libc::sigset_t) {
    // SAFETY: between fork and exec only sigprocmask is called, which is async-signal-safe.
    unsafe {
        command.pre_exec(move || set_mask(libc::SIG_UNBLOCK, &signals));
    }
}

#[expect(unsafe_code)]
fn next_signal(signals: &libc::sigset_t) -> io::Result<i32> {
    loop {
        // SAFETY: the set is initialized. No signal details are requested.
        let signal = unsafe { libc::sigwaitinfo(signals, std::ptr::null_mut()) };
        if signal > 0 {
            return Ok(signal);
        }
        let error = io::Error::last_os_error();
        if error.kind() != io::ErrorKind::Interrupted {
            return Err(error);
        }
    }
}

/// Reaps all children that have exited. Returns the status of `child` if it was among them.
#[expect(unsafe_code)]
fn reap(child: libc::pid_t) -> Option<i32> {
    let mut found = None;
    loop {
        let mut status = 0;
        // SAFETY: `status` is valid for writing. Nothing else in this process waits for children.
        let pid = unsafe { libc::waitpid(-1, &raw mut status, libc::WNOHANG) };
        if pid == child && (libc::WIFEXITED(status) || libc::WIFSIGNALED(status)) {
            found = Some(status);
        }
        if pid <= 0 {
            return found;
        }
    }
}

#[expect(unsafe_code)]
fn forward(pid: libc::pid_t, signal: i32) {
    // SAFETY: a plain system call. The child has not been reaped, so its pid cannot have been reused. If it has exited
    // in the meantime, SIGCHLD follows.
    unsafe {
        libc::kill(pid, signal);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::{BufRead, BufReader};

    /// Runs `supervise(sh -c script)` in a forked, single-threaded subreaper. Returns its pid and the script's output.
    #[expect(unsafe_code)]
    fn init_with(script: &str) -> (libc::pid_t, BufReader<io::PipeReader>) {
        let (reader, writer) = io::pipe().unwrap();
        let mut command = Command::new("sh");
        command.args(["-c", script]).stdout(writer);
        // SAFETY: the child runs only the code below and calls _exit. glibc keeps its allocator usable after fork.
        let pid = unsafe { libc::fork() };
        if pid == 0 {
            // SAFETY: plain system calls.
            unsafe {
                libc::prctl(libc::PR_SET_CHILD_SUBREAPER, 1);
                libc::alarm(60);
            }
            let code = supervise(command).map_or(99, i32::from);
            // An orphan that was not reaped would still be there to be waited for.
            // SAFETY: plain system calls; a null status is allowed.
            unsafe {
                let left = libc::waitpid(-1, std::ptr::null_mut(), libc::WNOHANG);
                libc::_exit(if left > 0 { 98 } else { code });
            }
        }
        assert!(pid > 0);
        (pid, BufReader::new(reader))
    }

    #[expect(unsafe_code)]
    fn end_of(pid: libc::pid_t) -> i32 {
        let mut status = 0;
        // SAFETY: `status` is valid for writing.
        assert_eq!(unsafe { libc::waitpid(pid, &raw mut status, 0) }, pid);
        assert!(libc::WIFEXITED(status), "{status}");
        libc::WEXITSTATUS(status)
    }

    #[test]
    fn init_exits_with_the_status_of_its_child() {
        assert_eq!(end_of(init_with("exit 3").0), 3);
        assert_eq!(end_of(init_with("kill -9 $$").0), 137);
        assert_eq!(end_of(init_with("true").0), 0);
    }

    #[test]
    fn init_waits_a_limited_time_for_orphans() {
        // The inner shell exits before its child, which is reparented to init. The outer shell exits immediately.
        let orphan = |script: &str| format!("sh -c '({script}) &'; exit 4");
        let (pid, mut output) = init_with(&orphan("sleep 0.3; echo last words"));
        assert_eq!(end_of(pid), 4);
        let mut line = String::new();
        output.read_line(&mut line).unwrap();
        assert_eq!(line, "last words\n");
        let (clock, begun) = (Clock::system(), Clock::system().mono());
        // This orphan blocks on the full pipe, and exits when the pipe is closed.
        let (pid, output) = init_with(&orphan("exec yes"));
        assert_eq!(end_of(pid), 4);
        assert!((LAST_WORDS..LAST_WORDS * 4).contains(&clock.mono().since(begun)), "{:?}", clock.mono().since(begun));
        drop(output);
    }

    #[test]
    fn signals_reach_the_child() {
        for (signal, name) in [(libc::SIGHUP, "HUP"), (libc::SIGUSR1, "USR1"), (libc::SIGTERM, "TERM")] {
            let script = format!("trap 'exit 7' {name}; echo ready; while :; do sleep 0.05; done");
            let (pid, mut output) = init_with(&script);
            let mut line = String::new();
            output.read_line(&mut line).unwrap();
            assert_eq!(line, "ready\n");
            forward(pid, signal);
            assert_eq!(end_of(pid), 7, "{name}");
        }
    }

    /// Like `init_with`, but as PID 1 of a new namespace. Returns `None` if that is not permitted.
    #[expect(unsafe_code)]
    fn pid_1_with(script: &str) -> Option<(libc::pid_t, BufReader<io::PipeReader>)> {
        let (reader, writer) = io::pipe().unwrap();
        let (mut pids, pid_writer) = io::pipe().unwrap();
        let mut command = Command::new("sh");
        command.args(["-c", script]).stdout(writer);
        // SAFETY: as in `init_with`; the middle process only waits.
        let middle = unsafe { libc::fork() };
        if middle == 0 {
            // SAFETY: plain system calls. The child of the second fork has one thread and calls _exit.
            unsafe {
                libc::alarm(60);
                let child = if libc::unshare(libc::CLONE_NEWPID) == 0 { libc::fork() } else { -1 };
                if child == 0 {
                    libc::alarm(60);
                    let code = if std::process::id() == 1 { supervise(command).map_or(99, i32::from) } else { 97 };
                    libc::_exit(code);
                }
                let bytes = child.to_ne_bytes();
                libc::write(std::os::fd::AsRawFd::as_raw_fd(&pid_writer), bytes.as_ptr().cast(), bytes.len());
                let mut status = 0;
                libc::waitpid(child, &raw mut status, 0);
                libc::_exit(if libc::WIFEXITED(status) { libc::WEXITSTATUS(status) } else { 96 });
            }
        }
        drop((command, pid_writer));
        let mut pid = [0; 4];
        io::Read::read_exact(&mut pids, &mut pid).unwrap();
        let child = i32::from_ne_bytes(pid);
        if child < 0 {
            end_of(middle);
            return None;
        }
        PID_1.set(child);
        Some((middle, BufReader::new(reader)))
    }

    thread_local! {
        /// The namespace's PID 1, as seen from the test's namespace.
        static PID_1: std::cell::Cell<libc::pid_t> = const { std::cell::Cell::new(0) };
    }

    #[test]
    #[ignore = "needs a PID namespace; `make check` runs it if possible"]
    fn pid_1_gets_its_signals_and_reaps_orphans() {
        // Two orphans of an inner shell are reparented to PID 1. The outer shell then waits for the signal.
        let script = "sh -c 'true & true &'; trap 'exit 7' TERM; echo ready; while :; do sleep 0.05; done";
        let (middle, mut output) = pid_1_with(script).expect("permission to create a PID namespace");
        let mut line = String::new();
        output.read_line(&mut line).unwrap();
        assert_eq!(line, "ready\n");
        forward(PID_1.get(), libc::SIGTERM);
        assert_eq!(end_of(middle), 7);
    }

    #[test]
    fn orphans_are_reaped() {
        // The inner shell leaves two orphans that exit immediately. The outer shell runs until a third orphan has been
        // reaped.
        let script = "sh -c 'sh -c \"exit 1\" & echo $!; sh -c \"exit 2\" & echo $!' > /dev/null; \
                      pids=$(sh -c 'true & echo $!'); while kill -0 $pids 2>/dev/null; do sleep 0.02; done; exit 5";
        assert_eq!(end_of(init_with(script).0), 5);
    }
}
