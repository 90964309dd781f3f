//! The state that the proxy's connections share: routes, counts, and the means to connect to servers.

use super::admission::Admission;
use super::balance::{self, Port, Usage};
use super::rule_cache::RuleCache;
use crate::clients::metrics::{CONNECT_FAILURES, CONNECTIONS};
use crate::clients::routes::{Routes, Server};
use crate::clients::sessions::SessionPort;
use crate::clients::sessions::protocol::startup::CancelKey;
use crate::clients::view::ClientSettings;
use crate::clock::Clock;
use crate::net::{Failures, IdleConnections, Names};
use crate::types::Mono;
use futures_util::future::LocalBoxFuture;
use rustix::net::sockopt;
use std::cell::{Cell, OnceCell, RefCell};
use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::RawFd;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::sync::{Notify, Semaphore, watch};
use tokio::time::{sleep, timeout};

/// Clients must not be able to fill the log.
const WARN_EVERY: Duration = Duration::from_secs(10);
/// The time that the keepalives of [`set_options`] take, and the interval at which [`vanished`] checks it.
const SILENCE: Duration = Duration::from_mins(1);
const SILENCE_CHECK: Duration = Duration::from_secs(5);

/// Runs a function when it is dropped, so that counts stay right however a connection ends.
pub struct OnDrop<F: FnMut()>(pub F);

impl<F: FnMut()> Drop for OnDrop<F> {
    fn drop(&mut self) {
        (self.0)();
    }
}

type ForwardCancel = Box<dyn Fn(CancelKey) -> LocalBoxFuture<'static, ()>>;

pub struct Shared {
    pub clock: Clock,
    pub routes: watch::Receiver<Routes>,
    /// This is `patroni connect`. The servers apply pg_hba to its host, so it applies no rules itself.
    pub is_standalone: bool,
    /// Makes the router poll the members.
    pub recheck: Arc<Notify>,
    /// The effective session limit.
    pub limit: Cell<usize>,
    /// Accepted sockets.
    pub clients: Cell<usize>,
    /// Notified when there may be capacity for another socket.
    pub capacity: Notify,
    /// Clients whose first packet has not come yet.
    pub idle: IdleConnections,
    /// The member stops, so the listeners are closed and the sessions are to end.
    pub is_draining: watch::Sender<bool>,
    pub cancels: Semaphore,
    pub admission: Admission,
    pub server_rules: RuleCache,
    pub session_port: SessionPort,
    /// Reaches the member's other proxies.
    pub forward_cancel: OnceCell<ForwardCancel>,
    sessions: Cell<usize>,
    /// When the last session ended.
    used_at: Cell<Mono>,
    usage: RefCell<HashMap<String, Usage>>,
    names: Names,
    warned_at: Cell<Option<Mono>>,
}

impl Shared {
    /// For `patroni connect`.
    pub fn standalone(clock: Clock, routes: watch::Receiver<Routes>) -> Self {
        Self { is_standalone: true, ..Self::new(clock, routes, Arc::default()) }
    }

    pub fn new(clock: Clock, routes: watch::Receiver<Routes>, recheck: Arc<Notify>) -> Self {
        Self {
            names: Names::system(clock.clone()),
            clock,
            routes,
            is_standalone: false,
            recheck,
            limit: Cell::new(0),
            clients: Cell::new(0),
            capacity: Notify::new(),
            idle: IdleConnections::default(),
            is_draining: watch::Sender::default(),
            cancels: Semaphore::new(balance::CANCEL_CONNECTIONS),
            admission: Admission::default(),
            server_rules: RuleCache::default(),
            session_port: SessionPort::default(),
            forward_cancel: OnceCell::new(),
            sessions: Cell::new(0),
            used_at: Cell::default(),
            usage: RefCell::default(),
            warned_at: Cell::new(None),
        }
    }

    pub fn settings(&self) -> Arc<ClientSettings> {
        Arc::clone(&self.routes.borrow().settings)
    }

    /// The name under which the operator knows this key of `proxy`.
    pub fn option(&self, key: &str) -> String {
        if self.is_standalone { format!("--{}", key.replace('_', "-")) } else { format!("proxy.{key}") }
    }

    pub fn has_sessions_on(&self, member: &str) -> bool {
        self.usage.borrow().get(member).is_some_and(|usage| usage.connections > 0)
    }

    pub fn is_in_allowlist(&self, client: IpAddr) -> bool {
        let allowlist = &self.settings().proxy.allowlist;
        allowlist.is_empty() || allowlist.iter().any(|network| network.contains(client))
    }

    /// Reserves a session slot, unless the limit is reached.
    pub fn admit(&self) -> Option<impl Sized> {
        (self.sessions.get() < self.limit.get()).then(|| {
            self.sessions.update(|count| count + 1);
            OnDrop(|| {
                self.sessions.update(|count| count - 1);
                self.used_at.set(self.clock.mono());
            })
        })
    }

    pub async fn draining(&self) {
        drop(self.is_draining.subscribe().wait_for(|is_draining| *is_draining).await);
    }

    /// Resolves when the last client has left.
    pub async fn emptied(&self) {
        while self.clients.get() > 0 {
            self.capacity.notified().await;
        }
    }

    pub fn is_unused_for(&self, time: Duration) -> bool {
        self.sessions.get() == 0 && self.clock.mono().since(self.used_at.get()) >= time
    }

    /// Chooses a server. It counts as used from now on, so that clients that arrive together are spread.
    pub fn choose(&self, port: Port, client: IpAddr) -> Option<Choice<'_>> {
        let (mut usage, now) = (self.usage.borrow_mut(), self.clock.mono());
        let routes = self.routes.borrow();
        for replica in routes.replicas.iter().filter(|_| port == Port::Replica) {
            let refuses_logins = routes.refusing.contains(&replica.name)
                || self.server_rules.source(replica).known.borrow().rules.refuses_logins;
            usage.entry(replica.name.clone()).or_default().refuses_logins = refuses_logins;
        }
        let server = balance::choose(port, &routes, &usage, client, now)?.clone();
        let used = usage.entry(server.name.clone()).or_default();
        (used.connections, used.chosen_at) = (used.connections + 1, now);
        let gauge = metrics::gauge!(CONNECTIONS, "port" => port.name(), "member" => server.name.clone());
        gauge.increment(1);
        Some(Choice { server, shared: self, gauge })
    }

    /// Resolves when sessions of this port may no longer stay on the member.
    pub async fn withdrawn(&self, port: Port, member: &str) {
        drop(self.routes.clone().wait_for(|routes| !port.keeps(routes, member)).await);
    }

    /// Opens a connection to a member. Each of its addresses gets `connect_timeout`.
    pub async fn connect(&self, server: &Server) -> io::Result<TcpStream> {
        let settings = self.settings();
        let proxy = &settings.proxy;
        let (key, address) = if proxy.use_proxy_address {
            ("proxy_address", &server.proxy_address)
        } else {
            ("connect_address", &server.address)
        };
        let (host, port) =
            address.as_ref().ok_or_else(|| io::Error::other(format!("it has no usable postgresql.{key}")))?;
        self.connect_to(host, *port).await
    }

    pub async fn addresses(&self, host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
        let mut addresses = match host.parse() {
            Ok(address) => vec![SocketAddr::new(address, 0)],
            Err(_) => {
                timeout(self.settings().proxy.connect_timeout, self.names.clone().resolve(host.to_owned())).await??
            }
        };
        addresses.iter_mut().for_each(|address| address.set_port(port));
        Ok(addresses)
    }

    pub async fn connect_to(&self, host: &str, port: u16) -> io::Result<TcpStream> {
        let mut failures = Failures::default();
        for address in self.addresses(host, port).await? {
            match timeout(self.settings().proxy.connect_timeout, TcpStream::connect(address)).await {
                Ok(Ok(stream)) => return set_options(&stream).map(|()| stream),
                Ok(Err(failure)) => failures.add(failure),
                Err(_) => failures.add(io::ErrorKind::TimedOut.into()),
            }
        }
        Err(failures.or(io::ErrorKind::NotFound.into()))
    }

    /// Host names may have moved.
    pub fn resolve_anew(&self) {
        self.names.doubt();
    }

    pub fn warn(&self, text: &str) {
        let now = self.clock.mono();
        if self.warned_at.get().is_none_or(|at| now.since(at) >= WARN_EVERY) {
            self.warned_at.set(Some(now));
            tracing::warn!("proxy: {text}");
        }
    }
}

/// A server, counted as used until this is dropped.
pub struct Choice<'a> {
    pub server: Server,
    shared: &'a Shared,
    gauge: metrics::Gauge,
}

impl Choice<'_> {
    /// The server did not accept the connection.
    pub fn failed(self) {
        metrics::counter!(CONNECT_FAILURES, "member" => self.server.name.clone()).increment(1);
        self.shared.resolve_anew();
        if let Some(usage) = self.shared.usage.borrow_mut().get_mut(&self.server.name) {
            usage.failed_at = Some(self.shared.clock.mono());
        }
    }
}

impl Drop for Choice<'_> {
    fn drop(&mut self) {
        self.gauge.decrement(1);
        if let Some(usage) = self.shared.usage.borrow_mut().get_mut(&self.server.name) {
            usage.connections -= 1;
        }
    }
}

/// Sessions have no idle timeout, so keepalives end that of a vanished peer, and its locks, after a minute.
/// A shorter time would end idle sessions while a VPN reconnects.
/// `TCP_USER_TIMEOUT` is not set, because it also ends a session whose peer merely stops reading.
pub fn set_options(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    sockopt::set_socket_keepalive(stream, true)?;
    sockopt::set_tcp_keepidle(stream, Duration::from_secs(30))?;
    sockopt::set_tcp_keepintvl(stream, Duration::from_secs(10))?;
    Ok(sockopt::set_tcp_keepcnt(stream, 3)?)
}

/// Resolves when the peer of one of these sockets has acknowledged nothing for a minute. The kernel sends no keepalives
/// while data is under way, and would retransmit it for a quarter of an hour.
pub async fn vanished(sockets: [RawFd; 2]) {
    let is_silent = |socket: &RawFd| crate::sys::tcp::unacknowledged_for(*socket).is_ok_and(|time| time >= SILENCE);
    sleep(SILENCE).await;
    while !sockets.iter().any(is_silent) {
        sleep(SILENCE_CHECK).await;
    }
}
