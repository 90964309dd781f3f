//! Fencing: PostgreSQL must not accept writes once the leader lease may have expired, whatever the rest of the agent
//! does.

mod fence;
pub mod guard;
mod kill;
#[cfg(test)]
mod testing;
pub mod watchdog;

pub use crate::types::lease::margin;
pub use fence::{Fence, FenceError};

use crate::cluster::{Postmaster, Revision};
use crate::types::Mono;
use std::time::Duration;

/// The coordinator's interface to the fence. Calls never block.
pub trait Fencing {
    /// This member holds the leader key until `until`. The safety margin is derived from `ttl`.
    fn lease(&self, until: Mono, ttl: Duration);

    /// Sets whether PostgreSQL may be accepting writes and so needs a lease (always `false` in maintenance mode), and
    /// which postmaster to stop, if known.
    fn server(&self, may_write: bool, postmaster: Option<Postmaster>);

    /// Sets a deadline for a server that may accept writes while no lease is known, as after a restart of the agent.
    /// Each cycle moves it, so it passes only if the agent hangs. It never replaces the deadline of a lease.
    fn unleased(&self, _until: Mono, _ttl: Duration) {}

    /// Sets the version of the leader key that this member holds. A release on the agent's behalf applies only to this
    /// version.
    fn leader_key(&self, _version: Revision) {}

    /// How many times the fence has fired.
    fn fired(&self) -> u64;
}

/// For a coordinator with a simulated PostgreSQL.
#[derive(Clone, Copy, Debug, Default)]
pub struct NoFence;

impl Fencing for NoFence {
    fn lease(&self, _until: Mono, _ttl: Duration) {}

    fn server(&self, _may_write: bool, _postmaster: Option<Postmaster>) {}

    fn fired(&self) -> u64 {
        0
    }
}

/// Writes one line to standard error, bypassing the logger. The line is dropped if standard error is not writable, so
/// that it does not delay fencing. A file on a hung disk still blocks, so callers do the urgent work first.
fn say(line: &[u8]) {
    use rustix::event::{PollFd, PollFlags, poll};
    use rustix::fd::AsFd;
    let stderr = std::io::stderr();
    let at_once = rustix::time::Timespec { tv_sec: 0, tv_nsec: 0 };
    let mut events = [PollFd::from_borrowed_fd(stderr.as_fd(), PollFlags::OUT)];
    let writable = matches!(poll(&mut events, Some(&at_once)), Ok(1..));
    // There is nowhere to report a failure.
    if writable && rustix::io::write(&stderr, line).is_err() {}
}
