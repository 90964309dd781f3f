//! The transport to remote nodes: length-prefixed JSON over TCP.
//!
//! A connection carries one request at a time and is then reused. A waiting watch has its own connection, so it delays
//! no other request.

use super::protocol::{Envelope, Request, Response};
use super::security::{Frames, REMOVED, Security, say};
use super::{Transport, TransportError};
use crate::clock::Clock;
use crate::net::Names;
use crate::types::Mono;
use crate::types::address::split_host_port;
use async_trait::async_trait;
use futures_util::{FutureExt, StreamExt};
use parking_lot::{Mutex, MutexGuard};
use serde::Serialize;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::sync::oneshot;
use tokio::time::timeout;

/// An idle connection is dropped after this time, well before the server would close it.
const IDLE: Duration = Duration::from_secs(30);
/// The least time for TCP, TLS and authentication. They take three round trips, more than a heartbeat may wait.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a connection stays open for the response to a request that has timed out.
const LATE_RESPONSE: Duration = Duration::from_secs(5);
/// The maximum number of idle connections per node.
const KEPT: usize = 4;

/// A [`Envelope`] that borrows its request.
#[derive(Serialize)]
struct Sent<'a> {
    budget_ms: u64,
    forwarded: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    has_revision: Option<u64>,
    request: &'a Request,
}

struct Connection {
    frames: Frames,
    /// [`Security::generation`] before it was opened. The key that it was opened with may be revoked soon.
    generation: u64,
    /// Set when its replacement is being opened. It is not used after this time.
    expires: Option<Mono>,
}

struct Kept {
    connection: Connection,
    since: Mono,
}

/// Connections to other nodes. They are tied to a runtime, so each runtime needs its own [`Wire`].
#[derive(Clone)]
pub struct Wire {
    security: Arc<Security>,
    names: Names,
    clock: Clock,
    kept: Arc<Mutex<BTreeMap<String, Vec<Kept>>>>,
}

impl Wire {
    #[must_use]
    pub fn new(security: Arc<Security>, clock: Clock) -> Self {
        Self { security, names: Names::system(clock.clone()), clock, kept: Arc::default() }
    }

    fn kept(&self) -> MutexGuard<'_, BTreeMap<String, Vec<Kept>>> {
        self.kept.lock()
    }

    /// Takes an idle connection that is still open.
    ///
    /// One from before a reload serves until its replacement is open. All members reload at the same time, and under
    /// load their handshakes can take long enough for the primary to lose its lease.
    fn take(&self, address: &str) -> Option<Connection> {
        let now = self.clock.mono();
        loop {
            let Kept { mut connection, since } = self.kept().get_mut(address)?.pop()?;
            let is_expired = now.since(since) >= IDLE || connection.expires.is_some_and(|expires| now >= expires);
            // No request is pending, so any event means that the connection has closed.
            if is_expired || connection.frames.next().now_or_never().is_some() {
                continue;
            }
            if connection.generation == self.security.generation() {
                return Some(connection);
            }
            if self.security.uses_revoked_key(&connection.frames) {
                continue;
            }
            if connection.expires.is_none() {
                connection.expires = Some(now + CONNECT_TIMEOUT);
                drop(self.open(address, CONNECT_TIMEOUT));
            }
            return Some(connection);
        }
    }

    fn keep(&self, address: &str, connection: Connection) {
        let since = self.clock.mono();
        let mut kept = self.kept();
        for connections in kept.values_mut() {
            connections.retain(|one| since.since(one.since) < IDLE);
        }
        let connections = kept.entry(address.to_owned()).or_default();
        connections.push(Kept { connection, since });
        // The last one is taken first.
        connections.sort_by_key(|one| one.connection.generation);
        connections.drain(..connections.len().saturating_sub(KEPT));
    }

    /// Connects in a task of its own. If the receiver is dropped, the next request gets the connection.
    fn open(&self, address: &str, time_limit: Duration) -> oneshot::Receiver<Result<Connection, String>> {
        let (wire, address, (done, result)) = (self.clone(), address.to_owned(), oneshot::channel());
        let generation = self.security.generation();
        tokio::spawn(async move {
            let Ok(connected) = timeout(time_limit.max(CONNECT_TIMEOUT), wire.connect(&address)).await else { return };
            let connected = connected.map(|frames| Connection { frames, generation, expires: None });
            if let Err(Ok(connection)) = done.send(connected) {
                wire.keep(&address, connection);
            }
        });
        result
    }

    async fn connect(&self, address: &str) -> Result<Frames, String> {
        let (host, port) = split_host_port(address, 0).ok_or_else(|| "expected host:port".to_owned())?;
        let found = match host.parse() {
            Ok(ip) => vec![SocketAddr::new(ip, port)],
            Err(_) => self.names.clone().resolve(host).await.map_err(|error| error.to_string())?,
        };
        let mut failures = crate::net::Failures::default();
        for mut ip in found {
            ip.set_port(port);
            match TcpStream::connect(ip).await {
                Ok(tcp) => {
                    tcp.set_nodelay(true).map_err(|error| error.to_string())?;
                    return self.security.connect(tcp).await;
                }
                Err(error) => failures.add(error),
            }
        }
        self.names.doubt();
        Err(failures.or(std::io::Error::other("the host name has no address")).to_string())
    }
}

#[async_trait]
impl Transport for Wire {
    async fn ask(&self, address: &str, envelope: &Envelope) -> Result<Response, TransportError> {
        let until = self.clock.mono() + envelope.time_limit();
        let left = || until.since(self.clock.mono());
        let not_sent = |reason: String| TransportError::NotSent(format!("{address}: {reason}"));
        let lost = |reason: String| TransportError::Lost(format!("{address}: {reason}"));
        if self.security.is_removed() {
            return Err(not_sent(REMOVED.to_owned()));
        }
        let mut connection = match self.take(address) {
            Some(connection) => connection,
            // The connect timeout is shorter than the timeout, so that a node that is down is known not to have received
            // the request.
            None => match timeout(left().mul_f32(0.9), self.open(address, left())).await {
                Ok(Ok(connected)) => connected.map_err(not_sent)?,
                Ok(Err(_)) | Err(_) => {
                    self.names.doubt();
                    return Err(not_sent("connection timed out".to_owned()));
                }
            },
        };
        let budget_ms = u64::try_from(left().as_millis()).unwrap_or(u64::MAX);
        let Envelope { forwarded, has_revision, request, .. } = envelope;
        let sent = serde_json::to_vec(&Sent { budget_ms, forwarded: *forwarded, has_revision: *has_revision, request });
        let sent = sent.map_err(|error| not_sent(error.to_string()))?;
        let (wire, peer) = (self.clone(), address.to_owned());
        let mut talk = Box::pin(async move {
            let frames = &mut connection.frames;
            say(frames, sent).await.map_err(|error| error.to_string())?;
            let response = frames.next().await.ok_or_else(|| "the peer closed the connection".to_owned())?;
            let response = response.map_err(|error| error.to_string())?;
            let response: Response = serde_json::from_slice(&response).map_err(|error| error.to_string())?;
            wire.keep(&peer, connection);
            Ok(response)
        });
        if let Ok(response) = timeout(left(), &mut talk).await {
            return response.map_err(lost);
        }
        // A new TLS handshake for each heartbeat would add to the load of a slow node. Other requests are cancelled by
        // closing their connection.
        if matches!(request, Request::Raft { .. } | Request::Read { .. }) {
            tokio::spawn(timeout(LATE_RESPONSE, talk));
        }
        Err(lost("request timed out".to_owned()))
    }
}
