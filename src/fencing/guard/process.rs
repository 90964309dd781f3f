//! The guard process: a single thread without a runtime. It sleeps until the deadline passes, an order arrives, or the
//! agent or the postmaster exits.

use super::message::{ORDER_SIZE, Order};
use super::plan::{ProcessState, Step, View, next};
use super::{AGENT_CONFIG, AGENT_PROGRAM, GUARD_COMMAND, HAS_EVENTS, RELEASE_COMMAND, REPORT_COMMAND, TITLE};
use crate::clock::Clock;
use crate::fencing::kill::Target;
use crate::fencing::say;
use crate::sys::{self, guarding};
use crate::types::Mono;
use rustix::event::{PollFd, PollFlags, poll};
use rustix::fd::{AsFd, OwnedFd};
use rustix::io::Errno;
use rustix::net::{RecvFlags, SendFlags, recv, send};
use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create, timerfd_settime,
};
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

/// Maximum number of passes that kill leftover server processes.
const SWEEPS: usize = 20;
/// This many consecutive passes must find nothing, because the process list is not an atomic snapshot.
const EMPTY_SWEEPS: usize = 3;
const BETWEEN_SWEEPS: Duration = Duration::from_millis(20);
/// Interval between attempts to stop the server.
const RETRY: Duration = Duration::from_millis(100);

const NOT_LOCKED: &[u8] =
    b"WARNING: guard: memory is not locked, so the guard may act late if the host is low on memory; raise the limit (ulimit -l)\n";
const FIRING: &[u8] = b"CRITICAL: guard: the leader lease is about to end and was not renewed, stopping PostgreSQL\n";
const FIRED: &[u8] = b"CRITICAL: guard: PostgreSQL is stopped\n";
const FAILED: &[u8] = b"CRITICAL: guard: PostgreSQL could not be stopped\n";
const BOTH_GONE: &[u8] = b"WARNING: guard: agent and PostgreSQL are gone, giving up the leader key\n";
const NOT_RELEASED: &[u8] = b"ERROR: guard: the leader key could not be given up, it is left to expire\n";

/// The arguments after the subcommand.
struct Arguments {
    data_dir: PathBuf,
    member: OsString,
    executable: String,
    agent: i32,
    agent_start: u64,
}

impl Arguments {
    fn read(words: impl Iterator<Item = OsString>) -> Option<Self> {
        let mut words = words.map(|word| guarding::unescape_argument(word.as_bytes()));
        Some(Self {
            data_dir: words.next()?.into(),
            member: words.next()?,
            executable: words.next()?.into_string().ok()?,
            agent: words.next()?.to_str()?.parse().ok()?,
            agent_start: words.next()?.to_str()?.parse().ok()?,
        })
    }
}

/// Runs the guard until there is nothing left to guard. Standard input is the socket to the agent, and `words` are the
/// arguments after [`GUARD_COMMAND`].
///
/// # Errors
/// The process was not started by an agent, or the timer cannot be created.
pub fn run(words: impl Iterator<Item = OsString>) -> std::io::Result<()> {
    let unfit = || std::io::Error::other("this command is internal and can only be started by the agent");
    let arguments = Arguments::read(words).ok_or_else(unfit)?;
    let line = std::io::stdin().as_fd().try_clone_to_owned()?;
    if rustix::net::sockopt::socket_type(&line) != Ok(rustix::net::SocketType::SEQPACKET) {
        return Err(unfit());
    }
    guarding::ignore_polite_signals();
    sys::raise_priority();
    // The binary was executed through /proc/self/fd, so the process name would be a descriptor number.
    rustix::thread::set_name(TITLE)?;
    if guarding::lock_memory().is_err() {
        say(NOT_LOCKED);
    }
    let flags = TimerfdFlags::CLOEXEC | TimerfdFlags::NONBLOCK;
    let timer = timerfd_create(TimerfdClockId::Boottime, flags)?;
    let agent = Target::open(arguments.agent, arguments.agent_start & 0xFFFF_FFFF);
    let look = (sys::arguments(arguments.agent), sys::kernel_name(arguments.agent));
    Guard {
        clock: Clock::system(),
        executable: arguments.executable.clone(),
        arguments,
        line: Some(line),
        timer,
        agent,
        look,
        order: Order::default(),
        server: None,
        server_gone: false,
        reporter: None,
    }
    .run();
    Ok(())
}

struct Guard {
    clock: Clock,
    arguments: Arguments,
    /// The file name of the postgres binary.
    executable: String,
    /// `None` once the other end is closed.
    line: Option<OwnedFd>,
    timer: OwnedFd,
    /// `None` if the agent exited before it could be opened.
    agent: Option<Target>,
    /// Command line and name of the agent's process.
    look: (Vec<Vec<u8>>, Option<Vec<u8>>),
    order: Order,
    server: Option<Target>,
    /// The order's postmaster exited before it could be opened.
    server_gone: bool,
    /// The process that reports the last stop, until it has exited.
    reporter: Option<Child>,
}

impl Guard {
    fn run(mut self) {
        loop {
            self.take_orders();
            self.reporter.take_if(|child| !matches!(child.try_wait(), Ok(None)));
            let view = self.view();
            match next(&view) {
                Step::Wait(until) => self.sleep(until),
                Step::Stop => {
                    let stopped = self.stop_server();
                    // Log only after the stop: the write could block.
                    say(FIRING);
                    if !stopped {
                        say(FAILED);
                        std::thread::sleep(RETRY);
                        continue;
                    }
                    say(FIRED);
                    self.order.deadline = 0;
                    if self.agent_gone() && !self.replaced() {
                        self.release();
                    }
                    // The agent reports a stop by its own fence.
                    if view.postmaster == ProcessState::Runs && std::env::var_os(HAS_EVENTS).is_some() {
                        self.reporter = run_agent(&[REPORT_COMMAND]);
                    }
                }
                Step::CleanUp => {
                    if self.end_leftovers() {
                        say(BOTH_GONE);
                        self.release();
                        return;
                    }
                    std::thread::sleep(RETRY);
                }
                Step::End => return,
            }
        }
    }

    fn view(&self) -> View {
        let postmaster = match &self.server {
            Some(server) if server.is_gone() => ProcessState::Gone,
            Some(_) => ProcessState::Runs,
            None if self.server_gone => ProcessState::Gone,
            None => ProcessState::Unknown,
        };
        let agent_gone = self.agent_gone();
        // This scans all processes, so do it only when the result matters.
        let replaced = agent_gone && postmaster != ProcessState::Runs && self.order.armed && self.replaced();
        View {
            now: nanos(self.clock.mono()),
            order: self.order,
            agent_gone,
            line_closed: self.line.is_none() || agent_gone,
            postmaster,
            replaced,
        }
    }

    fn agent_gone(&self) -> bool {
        self.agent.as_ref().is_none_or(Target::is_gone)
    }

    fn replaced(&self) -> bool {
        let own = i32::try_from(std::process::id()).unwrap_or(0);
        !guards_of(&self.arguments.data_dir, &self.arguments.member, own).is_empty()
    }

    /// Reads all pending orders, acknowledges the last one, and detects a closed connection.
    fn take_orders(&mut self) {
        let mut response = None;
        while let Some(line) = &self.line {
            let mut bytes = [0_u8; ORDER_SIZE];
            match recv(line, bytes.as_mut_slice(), RecvFlags::DONTWAIT) {
                Ok((_, 0)) => self.line = None,
                Ok((_, size)) => {
                    if let Some(order) = bytes.get(..size).and_then(Order::from_bytes) {
                        self.obey(order);
                        response = Some(order.sequence);
                    }
                }
                Err(Errno::AGAIN) => break,
                Err(Errno::INTR) => {}
                Err(_) => self.line = None,
            }
        }
        if let (Some(line), Some(sequence)) = (&self.line, response)
            && send(line, &sequence.to_ne_bytes(), SendFlags::DONTWAIT | SendFlags::NOSIGNAL).is_err()
        {
            // Nothing to do: the next wait detects an agent that exited, and one that does not read is frozen.
        }
    }

    fn obey(&mut self, order: Order) {
        let other = (order.pid, order.start_ticks) != (self.order.pid, self.order.start_ticks);
        if other || self.server.is_none() {
            self.server = Target::open(order.pid, order.start_ticks & 0xFFFF_FFFF);
            self.server_gone = order.pid != 0 && self.server.is_none();
            if self.server.is_some()
                && let Some(name) = sys::executable_name(order.pid)
            {
                self.executable = name;
            }
        }
        self.order = order;
    }

    /// Stops the postmaster and any remaining server processes. Returns whether all have exited.
    fn stop_server(&self) -> bool {
        let stopped =
            self.server.as_ref().is_none_or(|s| s.is_gone() || s.stop(Duration::from_nanos(self.order.grace)));
        // If another agent is running, the remaining processes may belong to its server.
        let alone = !(self.agent_gone() && self.replaced());
        stopped && (!alone || self.end_leftovers())
    }

    /// Sends SIGKILL to all server processes and returns whether none is left. Backends outlive a killed postmaster,
    /// and the agent may have been starting another postmaster when it died.
    fn end_leftovers(&self) -> bool {
        let mut empty = 0;
        for _ in 0..SWEEPS {
            let mut left = Vec::new();
            let scanned = sys::shortage::complete(|| {
                left = sys::server_processes(&self.arguments.data_dir, &self.executable, None);
                left.extend(sys::process_stats().into_iter().filter(|p| !p.ended && self.is_unborn(p)));
            });
            empty = if scanned.is_some() && left.is_empty() { empty + 1 } else { 0 };
            if empty == EMPTY_SWEEPS {
                return true;
            }
            for process in left {
                if let Some(held) = Target::open(process.pid, process.start_ticks & 0xFFFF_FFFF) {
                    held.kill();
                }
            }
            std::thread::sleep(BETWEEN_SWEEPS);
        }
        false
    }

    /// Whether a process was forked by the agent and has not called exec yet. It has the agent's command line, but the
    /// name of the thread that forked it. Another agent would have the agent's name too, and a container's init has the
    /// same command line but is older.
    fn is_unborn(&self, process: &sys::ProcessStat) -> bool {
        let (words, name) = &self.look;
        process.start_ticks > self.arguments.agent_start
            && !words.is_empty()
            && sys::arguments(process.pid) == *words
            && sys::kernel_name(process.pid).is_some_and(|found| Some(found) != *name)
    }

    /// Starts the agent's binary to release the leader key, without waiting for it.
    fn release(&self) {
        if self.order.key == 0 || run_agent(&[RELEASE_COMMAND, &self.order.key.to_string()]).is_none() {
            say(NOT_RELEASED);
        }
    }

    fn sleep(&mut self, until: Option<u64>) {
        let due = Duration::from_nanos(until.unwrap_or(0));
        let it_value =
            Timespec { tv_sec: i64::try_from(due.as_secs()).unwrap_or(i64::MAX), tv_nsec: due.subsec_nanos().into() };
        let once = Itimerspec { it_interval: Timespec { tv_sec: 0, tv_nsec: 0 }, it_value };
        let timed = timerfd_settime(&self.timer, TimerfdTimerFlags::ABSTIME, &once).is_ok();
        let server = self.server.as_ref().filter(|s| !s.is_gone());
        let agent = self.agent.as_ref().filter(|a| !a.is_gone());
        // Without a timer, or without a pidfd for a watched process, poll ten times a second.
        let is_woken = timed && [agent, server].into_iter().flatten().all(|target| target.fd().is_some());
        let fallback = Timespec { tv_sec: 0, tv_nsec: 100_000_000 };
        // The timer fills the entries that have no descriptor.
        let timer = self.timer.as_fd();
        let line = self.line.as_ref().map_or(timer, AsFd::as_fd);
        let agent = agent.and_then(Target::fd).unwrap_or(timer);
        let server = server.and_then(Target::fd).unwrap_or(timer);
        let mut events = [timer, line, agent, server].map(|fd| PollFd::from_borrowed_fd(fd, PollFlags::IN));
        if poll(&mut events, if is_woken { None } else { Some(&fallback) }).is_err() {
            std::thread::sleep(Duration::from_millis(10));
        }
    }
}

/// Kills all guards of this member except the one with PID `keep`, which has replaced them.
pub fn stop_others(data_dir: &Path, member: &str, keep: i32) {
    for pid in guards_of(data_dir, OsStr::new(member), keep) {
        let held = sys::stat(pid).and_then(|stat| Target::open(pid, stat.start_ticks & 0xFFFF_FFFF));
        if let Some(held) = held {
            held.kill();
        }
    }
}

/// The guards of this member, except the one with PID `but`.
fn guards_of(data_dir: &Path, member: &OsStr, but: i32) -> Vec<i32> {
    let all = sys::process_stats().into_iter().filter(|p| !p.ended && p.pid != but);
    let named = all.map(|p| p.pid).filter(|pid| is_guard_of(&sys::arguments(*pid), data_dir, member));
    named.filter(|pid| !sys::sees_other_directory(*pid, data_dir)).collect()
}

/// Whether this is the command line of a guard of this member.
fn is_guard_of(words: &[Vec<u8>], data_dir: &Path, member: &OsStr) -> bool {
    let [title, command, its_dir, its_member, _, ..] = words else { return false };
    let is = |word: &[u8], expected: &OsStr| guarding::unescape_argument(word) == expected;
    let is_guard = title == TITLE.to_bytes() && command == GUARD_COMMAND.as_bytes();
    is_guard && is(its_dir, data_dir.as_os_str()) && is(its_member, member)
}

/// Starts the agent's binary with these arguments and its configuration file, and does not wait for it.
fn run_agent(arguments: &[&str]) -> Option<Child> {
    let mut command = Command::new(std::env::var_os(AGENT_PROGRAM)?);
    command.args(arguments).args(std::env::var_os(AGENT_CONFIG)).stdin(Stdio::null()).spawn().ok()
}

fn nanos(moment: Mono) -> u64 {
    u64::try_from(moment.0.as_nanos()).unwrap_or(u64::MAX)
}

#[cfg(test)]
#[path = "process_tests.rs"]
mod tests;
