//! The agent's side of the connection to the guard. Changes are sent immediately, without blocking.

use super::message::{Order, RESPONSE_SIZE};
use super::spec::GuardSpec;
use crate::clock::Clock;
use crate::cluster::{GuardState, Postmaster, Revision};
use crate::fencing::Fencing;
use crate::sys::{self, detach::spawn_detached};
use crate::types::Mono;
use parking_lot::{Mutex, MutexGuard};
use rustix::fd::OwnedFd;
use rustix::io::Errno;
use rustix::net::{
    AddressFamily, RecvFlags, SendFlags, Shutdown, SocketFlags, SocketType, recv, send, shutdown, socketpair,
};
use std::io;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::unix::AsyncFd;

/// A guard that has not acknowledged an order within this time is considered hung.
const HUNG_AFTER: Duration = Duration::from_secs(3);

/// The agent's end of the connection to its guard. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct GuardLine(Option<Arc<Inner>>);

#[derive(Debug)]
struct Inner {
    spec: GuardSpec,
    clock: Clock,
    facts: Mutex<Facts>,
}

#[derive(Debug, Default)]
struct Facts {
    wanted: bool,
    /// The server's state has been reported at least once.
    seen: bool,
    /// The desired order, without its sequence number.
    order: Order,
    connection: Option<Connection>,
}

#[derive(Debug)]
struct Connection {
    socket: Arc<OwnedFd>,
    pid: i32,
    sent: Order,
    answered: u64,
    /// When the oldest unacknowledged order was sent.
    waits_since: Option<Mono>,
}

impl GuardLine {
    /// Does not start a guard; see [`GuardLine::start`].
    #[must_use]
    pub fn new(spec: GuardSpec, clock: Clock) -> Self {
        Self(Some(Arc::new(Inner { spec, clock, facts: Mutex::default() })))
    }

    /// A line that never has a guard, for an agent with a simulated PostgreSQL.
    #[must_use]
    pub fn absent() -> Self {
        Self(None)
    }

    /// `false` for [`GuardLine::absent`].
    #[must_use]
    pub fn is_there(&self) -> bool {
        self.0.is_some()
    }

    /// Sets whether a guard is used. A guard that is no longer wanted is disarmed and disconnected.
    pub fn want(&self, wanted: bool) {
        self.with(|inner, facts| {
            facts.wanted = wanted;
            inner.tell(facts);
            if !wanted {
                facts.hang_up();
            }
        });
    }

    #[must_use]
    pub fn state(&self) -> GuardState {
        self.with(|_, facts| facts.state()).unwrap_or_default()
    }

    /// Whether a guard is wanted but none is connected.
    #[must_use]
    pub fn needs_start(&self) -> bool {
        self.with(|_, facts| facts.wanted && facts.connection.is_none()).unwrap_or(false)
    }

    /// Starts a guard, replacing the previous one. Blocks for a few milliseconds.
    ///
    /// # Errors
    /// The guard could not be started, or this line is [`GuardLine::absent`].
    pub fn start(&self) -> io::Result<Listener> {
        let Some(inner) = &self.0 else { return Err(io::Error::other("this agent cannot run a guard")) };
        let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
        let (socket, other) = socketpair(AddressFamily::UNIX, SocketType::SEQPACKET, flags, None)?;
        let own = i32::try_from(std::process::id()).ok().and_then(sys::stat);
        let own = own.ok_or_else(|| io::Error::other("/proc does not show this process"))?;
        let started = spawn_detached(inner.spec.command(own).stdin(Stdio::from(other)))?;
        let socket = Arc::new(socket);
        let (pid, sent) = (started.pid, Order { sequence: 0, ..Order::default() });
        let connection = Connection { socket: Arc::clone(&socket), pid, sent, answered: 0, waits_since: None };
        let mut facts = inner.facts();
        facts.hang_up();
        facts.connection = Some(connection);
        // The acknowledgement shows that the guard is running, even if it has nothing to guard.
        inner.send(&mut facts);
        drop(facts);
        Ok(Listener { line: self.clone(), socket, pid, ready: None, took_over: false })
    }

    /// Kills the guards of this member that other agents left behind. Blocks for a few milliseconds.
    pub fn stop_others(&self) {
        if let Some(inner) = &self.0 {
            let keep = inner.facts().connection.as_ref().map_or(0, |c| c.pid);
            super::stop_others(&inner.spec.data_dir, &inner.spec.member, keep);
        }
    }

    fn with<T>(&self, f: impl FnOnce(&Inner, &mut Facts) -> T) -> Option<T> {
        let inner = self.0.as_ref()?;
        Some(f(inner, &mut inner.facts()))
    }

    fn lease(&self, until: Mono, ttl: Duration) {
        self.with(|inner, facts| {
            let margin = super::margin(ttl);
            facts.order.deadline = nanos(until - margin).max(1);
            facts.order.lease_end = nanos(until);
            // SIGKILL follows after two thirds of the time that remains until expiry.
            facts.order.grace = nanos(Mono(margin * 2 / 3));
            inner.tell(facts);
        });
    }

    fn leader_key(&self, version: Revision) {
        self.with(|inner, facts| {
            facts.order.key = version.0;
            inner.tell(facts);
        });
    }

    fn server(&self, may_write: bool, postmaster: Option<Postmaster>) {
        self.with(|inner, facts| {
            if may_write && !facts.order.armed && facts.order.deadline <= nanos(inner.clock.mono()) {
                // An expired lease from earlier does not apply to this server.
                facts.order.deadline = 0;
            }
            facts.order.armed = may_write;
            facts.order.pid = postmaster.map_or(0, |p| p.pid);
            facts.order.start_ticks = postmaster.map_or(0, |p| p.start_ticks);
            if std::mem::replace(&mut facts.seen, true) {
                inner.tell(facts);
            } else {
                inner.send(facts);
            }
        });
    }
}

impl Inner {
    fn facts(&self) -> MutexGuard<'_, Facts> {
        // A panicking thread can only have changed individual fields, each of which is valid.
        self.facts.lock()
    }

    /// Sends the order if it has changed.
    fn tell(&self, facts: &mut Facts) {
        let order = facts.due();
        let known = facts.connection.as_ref().map(|c| Order { sequence: 0, ..c.sent });
        if known.is_some_and(|known| known != order) {
            self.send(facts);
        }
    }

    fn send(&self, facts: &mut Facts) {
        let now = self.clock.mono();
        let order = facts.due();
        let Some(connection) = &mut facts.connection else { return };
        if connection.waits_since.is_some_and(|since| now.since(since) > HUNG_AFTER) {
            tracing::error!("The guard does not respond");
            return facts.hang_up();
        }
        connection.sent = Order { sequence: connection.sent.sequence + 1, ..order };
        connection.waits_since.get_or_insert(now);
        let bytes = connection.sent.to_bytes();
        if let Err(error) = send(&connection.socket, &bytes, SendFlags::DONTWAIT | SendFlags::NOSIGNAL) {
            tracing::error!("Could not send an update to the guard: {error}");
            facts.hang_up();
        }
    }
}

impl Facts {
    /// The order that the guard should have, without a sequence number.
    fn due(&self) -> Order {
        Order { armed: self.wanted && self.order.armed, ..self.order }
    }

    fn state(&self) -> GuardState {
        match &self.connection {
            _ if !self.wanted => GuardState::Off,
            Some(c) if c.answered == 0 => GuardState::Broken,
            None => GuardState::Broken,
            Some(c) if c.sent.armed && c.sent.deadline != 0 => GuardState::Armed,
            Some(_) => GuardState::Idle,
        }
    }

    /// Closes the connection. The listener sees this too.
    fn hang_up(&mut self) {
        if let Some(connection) = self.connection.take()
            && let Err(error) = shutdown(&connection.socket, Shutdown::Both)
        {
            tracing::debug!("the connection to the guard was already closed: {error}");
        }
    }
}

/// Receives the acknowledgements of one guard.
#[derive(Debug)]
pub struct Listener {
    line: GuardLine,
    socket: Arc<OwnedFd>,
    pid: i32,
    ready: Option<AsyncFd<OwnedFd>>,
    took_over: bool,
}

/// An event on the connection to a guard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GuardEvent {
    /// The guard acknowledged an order.
    Response {
        /// The guard has the complete state for the first time, so guards of other agents can be stopped.
        takes_over: bool,
    },
    /// The guard exited or was disconnected.
    Gone,
}

impl Listener {
    #[must_use]
    pub fn pid(&self) -> i32 {
        self.pid
    }

    /// Waits for the next event. Must be called within the runtime.
    pub async fn next(&mut self) -> GuardEvent {
        let Some(sequence) = self.read().await else {
            self.line.with(|_, facts| {
                if facts.connection.as_ref().is_some_and(|c| Arc::ptr_eq(&c.socket, &self.socket)) {
                    facts.hang_up();
                }
            });
            return GuardEvent::Gone;
        };
        let settled = self.line.with(|_, facts| {
            let known = facts.seen && (!facts.order.armed || facts.order.deadline != 0);
            let Some(connection) = &mut facts.connection else { return false };
            connection.answered = sequence;
            if sequence >= connection.sent.sequence {
                connection.waits_since = None;
            }
            known && connection.waits_since.is_none()
        });
        let takes_over = settled == Some(true) && !std::mem::replace(&mut self.took_over, settled == Some(true));
        GuardEvent::Response { takes_over }
    }

    /// The sequence number of the next acknowledgement; `None` if the connection is closed.
    async fn read(&mut self) -> Option<u64> {
        let ready = match self.ready.take() {
            Some(ready) => ready,
            None => sys::readable(self.socket.try_clone().ok()?).ok()?,
        };
        loop {
            let mut may_read = ready.readable().await.ok()?;
            let mut bytes = [0_u8; RESPONSE_SIZE];
            match recv(&self.socket, bytes.as_mut_slice(), RecvFlags::DONTWAIT) {
                Ok((_, RESPONSE_SIZE)) => {
                    drop(may_read);
                    self.ready = Some(ready);
                    return Some(u64::from_ne_bytes(bytes));
                }
                Err(Errno::AGAIN) => may_read.clear_ready(),
                Err(Errno::INTR) => {}
                Ok(_) | Err(_) => return None,
            }
        }
    }
}

/// Passes every call to both a fence and a guard.
pub struct Guarded<F> {
    fence: F,
    line: GuardLine,
}

impl<F> Guarded<F> {
    #[must_use]
    pub fn new(fence: F, line: GuardLine) -> Self {
        Self { fence, line }
    }
}

impl<F: Fencing> Fencing for Guarded<F> {
    fn lease(&self, until: Mono, ttl: Duration) {
        self.fence.lease(until, ttl);
        self.line.lease(until, ttl);
    }

    fn server(&self, may_write: bool, postmaster: Option<Postmaster>) {
        self.fence.server(may_write, postmaster);
        self.line.server(may_write, postmaster);
    }

    /// The guard is not notified: it would replace an earlier guard, which knows the real lease.
    fn unleased(&self, until: Mono, ttl: Duration) {
        self.fence.unleased(until, ttl);
    }

    fn leader_key(&self, version: Revision) {
        self.fence.leader_key(version);
        self.line.leader_key(version);
    }

    fn fired(&self) -> u64 {
        self.fence.fired()
    }
}

fn nanos(moment: Mono) -> u64 {
    u64::try_from(moment.0.as_nanos()).unwrap_or(u64::MAX)
}
