//! The fence: a thread that stops PostgreSQL when the leader lease is about to expire and has not been renewed.
//!
//! It shares only a few atomics, a timer and an eventfd (`bell`) with the rest of the agent, and it does not allocate
//! once it runs. It therefore works when the runtime hangs, memory is low or a lock is never released.

use super::kill::Target;
use super::{Fencing, margin, say};
use crate::clock::Clock;
use crate::cluster::Postmaster;
use crate::types::Mono;
use rustix::event::{EventfdFlags, PollFd, PollFlags, eventfd, poll};
use rustix::fd::{AsFd, OwnedFd};
use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create, timerfd_settime,
};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

/// Minimum time between SIGQUIT and SIGKILL. The grace period is half of the lease's safety margin, so that the last
/// process has exited before the lease expires.
const LEAST_GRACE: Duration = Duration::from_millis(300);

/// Interval between attempts to open or stop the postmaster.
const RETRY: Duration = Duration::from_millis(100);

const FIRING: &[u8] =
    b"CRITICAL: fence: the leader lease is about to end and was not renewed, stopping PostgreSQL immediately\n";
const FIRED: &[u8] = b"CRITICAL: fence: PostgreSQL is stopped\n";
const RENEWED: &[u8] = b"WARNING: fence: the leader lease was renewed while PostgreSQL was being stopped\n";
const FAILED: &[u8] = b"CRITICAL: fence: PostgreSQL could not be stopped\n";

#[derive(Debug, thiserror::Error)]
#[error("the fence could not be set up: {0}")]
pub struct FenceError(#[from] std::io::Error);

/// The coordinator's handle to the fence thread.
#[derive(Clone, Debug)]
pub struct Fence {
    state: Arc<State>,
}

#[derive(Debug)]
struct State {
    clock: Clock,
    /// PostgreSQL may be accepting writes, so it must be stopped when the lease expires.
    armed: AtomicBool,
    /// When to fire, in nanoseconds since boot. 0 if none was set since the fence was last armed.
    deadline: AtomicU64,
    /// `deadline` was set by `unleased`.
    provisional: AtomicBool,
    /// Time between SIGQUIT and SIGKILL, in nanoseconds.
    grace: AtomicU64,
    /// The PID in the upper half, the low 32 bits of the start time in the lower half; 0 if unknown.
    postmaster: AtomicU64,
    fired: AtomicU64,
    bell: OwnedFd,
    /// Set by the thread and by callers that report a new deadline, so a renewal does not wake the thread.
    timer: OwnedFd,
}

impl Fence {
    /// Starts the thread, which runs until the process exits.
    ///
    /// # Errors
    /// The timer, the eventfd or the thread cannot be created.
    pub fn start() -> Result<Self, FenceError> {
        let bell = eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK).map_err(std::io::Error::from)?;
        let flags = TimerfdFlags::CLOEXEC | TimerfdFlags::NONBLOCK;
        let timer = timerfd_create(TimerfdClockId::Boottime, flags).map_err(std::io::Error::from)?;
        let state = Arc::new(State {
            clock: Clock::system(),
            armed: AtomicBool::new(false),
            deadline: AtomicU64::new(0),
            provisional: AtomicBool::new(false),
            grace: AtomicU64::new(0),
            postmaster: AtomicU64::new(0),
            fired: AtomicU64::new(0),
            bell,
            timer,
        });
        let watched = state.clone();
        std::thread::Builder::new().name("fence".to_owned()).stack_size(256 * 1024).spawn(move || {
            crate::sys::raise_priority();
            Watch { state: watched, target: None }.run();
        })?;
        Ok(Self { state })
    }
}

impl Fencing for Fence {
    fn lease(&self, until: Mono, ttl: Duration) {
        self.state.provisional.store(false, Ordering::SeqCst);
        self.state.set_deadline(until, ttl);
    }

    fn unleased(&self, until: Mono, ttl: Duration) {
        let state = &self.state;
        if state.provisional.load(Ordering::SeqCst) || state.deadline.load(Ordering::SeqCst) == 0 {
            state.provisional.store(true, Ordering::SeqCst);
            state.set_deadline(until, ttl);
        }
    }

    fn server(&self, may_write: bool, postmaster: Option<Postmaster>) {
        let state = &self.state;
        let changed = state.postmaster.swap(postmaster.map_or(0, pack), Ordering::SeqCst) != postmaster.map_or(0, pack);
        if may_write && !state.armed.load(Ordering::SeqCst) {
            // An expired lease from earlier does not apply to this server.
            let now = nanos(state.clock.mono());
            let deadline = state.deadline.load(Ordering::SeqCst);
            if deadline <= now {
                state.deadline.store(0, Ordering::SeqCst);
            }
        }
        let armed_before = state.armed.swap(may_write, Ordering::SeqCst);
        if changed || armed_before != may_write {
            state.ring();
        }
    }

    fn fired(&self) -> u64 {
        self.state.fired.load(Ordering::SeqCst)
    }
}

impl State {
    fn set_deadline(&self, until: Mono, ttl: Duration) {
        let deadline = nanos(until - margin(ttl)).max(1);
        self.grace.store(nanos(Mono(margin(ttl) / 2)), Ordering::SeqCst);
        self.deadline.store(deadline, Ordering::SeqCst);
        if !self.set_timer(deadline) {
            self.ring();
        }
    }

    /// The current deadline; 0 if there is none.
    fn due(&self) -> u64 {
        if self.armed.load(Ordering::SeqCst) { self.deadline.load(Ordering::SeqCst) } else { 0 }
    }

    /// Sets the timer, or disables it for 0. Returns whether that succeeded.
    fn set_timer(&self, deadline: u64) -> bool {
        let due = Duration::from_nanos(deadline);
        let it_value =
            Timespec { tv_sec: i64::try_from(due.as_secs()).unwrap_or(i64::MAX), tv_nsec: due.subsec_nanos().into() };
        let once = Itimerspec { it_interval: Timespec { tv_sec: 0, tv_nsec: 0 }, it_value };
        timerfd_settime(&self.timer, TimerfdTimerFlags::ABSTIME, &once).is_ok()
    }

    fn ring(&self) {
        // This write fails only if the counter is full, and then the thread is already awake.
        if rustix::io::write(&self.bell, &1_u64.to_ne_bytes()).is_err() {
            tracing::trace!("the fence is already awake");
        }
    }
}

fn pack(postmaster: Postmaster) -> u64 {
    let pid = u64::from(postmaster.pid.unsigned_abs());
    pid << 32 | (postmaster.start_ticks & 0xFFFF_FFFF)
}

fn nanos(moment: Mono) -> u64 {
    u64::try_from(moment.0.as_nanos()).unwrap_or(u64::MAX)
}

/// The thread's own state.
struct Watch {
    state: Arc<State>,
    target: Option<(u64, Target)>,
}

impl Watch {
    fn run(mut self) {
        loop {
            self.follow_postmaster();
            let deadline = self.state.due();
            if deadline != 0 && deadline <= nanos(self.state.clock.mono()) {
                if let Some((_, target)) = &self.target {
                    if target.is_gone() {
                        // Nothing to stop. The thread is woken when another server is reported.
                        self.sleep(0, deadline);
                    } else {
                        self.fire(target, deadline);
                    }
                    continue;
                }
                if self.state.postmaster.load(Ordering::SeqCst) == 0 {
                    // The deadline has passed, but no postmaster is known. The thread is woken when one is.
                    self.sleep(0, deadline);
                } else {
                    // The postmaster exited before it could be opened. Retry until another one is reported.
                    std::thread::sleep(RETRY);
                }
            } else {
                self.sleep(deadline, deadline);
            }
        }
    }

    /// Keeps a handle to the postmaster, so that a reused PID is never signalled.
    fn follow_postmaster(&mut self) {
        let packed = self.state.postmaster.load(Ordering::SeqCst);
        if self.target.as_ref().map_or(0, |(known, _)| *known) == packed {
            return;
        }
        self.target = None;
        let pid = i32::try_from(packed >> 32).unwrap_or(0);
        self.target = Target::open(pid, packed & 0xFFFF_FFFF).map(|target| (packed, target));
    }

    /// Stops the server because `deadline` has passed. A failed attempt is retried.
    fn fire(&self, target: &Target, deadline: u64) {
        let grace = Duration::from_nanos(self.state.grace.load(Ordering::SeqCst)).max(LEAST_GRACE);
        // Do not log before this: the write could block.
        if !target.stop(grace) {
            say(FIRING);
            say(FAILED);
            std::thread::sleep(RETRY);
            return;
        }
        self.state.fired.fetch_add(1, Ordering::SeqCst);
        // Fire once per lease. A deadline that arrived in the meantime is kept.
        let renewed = self.state.deadline.compare_exchange(deadline, 0, Ordering::SeqCst, Ordering::SeqCst).is_err();
        say(FIRING);
        say(FIRED);
        if renewed {
            say(RENEWED);
        }
    }

    /// Waits for a wake-up or until `until` (0: no timeout). Returns immediately if the deadline is no longer `seen`.
    fn sleep(&self, until: u64, seen: u64) {
        let timer_works = self.state.set_timer(until);
        // Callers store a deadline and then set the timer. The call above may have overwritten their timer, so check
        // the deadline again. Later changes are not lost.
        if self.state.due() != seen {
            return;
        }
        let mut events = [
            PollFd::from_borrowed_fd(self.state.bell.as_fd(), PollFlags::IN),
            PollFd::from_borrowed_fd(self.state.timer.as_fd(), PollFlags::IN),
        ];
        // Without a working timer, poll ten times a second.
        let fallback = Timespec { tv_sec: 0, tv_nsec: 100_000_000 };
        let woken = poll(&mut events, if timer_works { None } else { Some(&fallback) });
        if woken.is_err() {
            std::thread::sleep(Duration::from_millis(10));
        }
        let mut buffer = [0_u8; 8];
        for fd in [&self.state.bell, &self.state.timer] {
            // Usually only one of the two is readable.
            if rustix::io::read(fd, &mut buffer).is_err() {}
        }
    }
}

#[cfg(test)]
#[path = "fence_tests.rs"]
mod tests;
