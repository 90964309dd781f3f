//! Accepts connections from partners and clients, and passes their requests to the node.

use super::Service;
use super::protocol::{Envelope, Failure, Response};
use super::security::{Frames, REMOVED, REVOKED, Security, Stranger, say};
use crate::clock::Clock;
use crate::types::Mono;
use crate::types::address::split_host_port;
use futures_util::StreamExt;
use parking_lot::Mutex;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

/// The timeout for authentication.
const GREETING: Duration = Duration::from_secs(5);
/// An idle connection is closed after this time.
const IDLE: Duration = Duration::from_secs(60);
/// The timeout for sending a response.
const TAKING: Duration = Duration::from_secs(10);
/// The connection limit. A small cluster uses about a tenth of it.
const CONNECTIONS: usize = 256;
/// The pause after a failed `accept`, for example with too many open files.
const PAUSE: Duration = Duration::from_millis(200);
/// Limits the warnings about members with a different configuration. The rest are debug messages.
const WARN_EVERY: Duration = Duration::from_secs(60);

pub struct Listener {
    tcp: TcpListener,
    door: Arc<Door>,
}

struct Door {
    security: Arc<Security>,
    clock: Clock,
    warned: Mutex<Option<Mono>>,
}

impl Listener {
    /// Listens on `host:port`. The host `*` means all addresses.
    ///
    /// # Errors
    /// The address is invalid, not local, or in use.
    pub async fn bind(address: &str, security: Arc<Security>, clock: Clock) -> io::Result<Self> {
        let (host, port) = split_host_port(address, 0)
            .ok_or_else(|| io::Error::new(io::ErrorKind::InvalidInput, "expected host:port"))?;
        let tcp = if host == "*" {
            // Fall back to IPv4 on a machine without IPv6.
            match TcpListener::bind(SocketAddr::new(IpAddr::V6(Ipv6Addr::UNSPECIFIED), port)).await {
                Ok(tcp) => tcp,
                Err(_) => TcpListener::bind(SocketAddr::new(IpAddr::V4(Ipv4Addr::UNSPECIFIED), port)).await?,
            }
        } else {
            TcpListener::bind((host.as_str(), port)).await?
        };
        Ok(Self { tcp, door: Arc::new(Door { security, clock, warned: Mutex::default() }) })
    }

    /// # Errors
    /// `getsockname` failed.
    pub fn address(&self) -> io::Result<SocketAddr> {
        self.tcp.local_addr()
    }

    /// Serves requests forever. Dropping the future closes all connections.
    pub async fn serve(self, service: Arc<dyn Service>) {
        let mut guests = JoinSet::new();
        loop {
            let accepted = tokio::select! {
                accepted = self.tcp.accept(), if guests.len() < CONNECTIONS => accepted,
                Some(_) = guests.join_next() => continue,
            };
            match accepted {
                Ok((tcp, from)) => {
                    let (door, service) = (Arc::clone(&self.door), Arc::clone(&service));
                    guests.spawn(async move { door.attend(tcp, from, service.as_ref()).await });
                }
                Err(error) => {
                    tracing::debug!("the Raft node failed to accept a connection: {error}");
                    sleep(PAUSE).await;
                }
            }
        }
    }
}

impl Door {
    async fn attend(&self, tcp: TcpStream, from: SocketAddr, service: &dyn Service) {
        if let Err(error) = tcp.set_nodelay(true) {
            tracing::debug!("{from}: {error}");
        }
        let timed_out = Stranger::Noise("authentication timed out".to_owned());
        let end = match timeout(GREETING, self.security.accept(tcp)).await.unwrap_or(Err(timed_out)) {
            Ok(frames) => converse(frames, service, &self.security).await,
            Err(Stranger::Noise(reason)) => reason,
            Err(Stranger::Unlike(reason)) if self.may_warn() => {
                return tracing::warn!("The Raft node rejected {from}: {reason}");
            }
            Err(Stranger::Unlike(reason)) => reason,
        };
        tracing::debug!("the Raft node closes the connection from {from}: {end}");
    }

    fn may_warn(&self) -> bool {
        let now = self.clock.mono();
        let mut warned = self.warned.lock();
        let may = warned.is_none_or(|at| now.since(at) >= WARN_EVERY);
        if may {
            *warned = Some(now);
        }
        may
    }
}

/// Serves requests one at a time, and returns why the connection ended.
async fn converse(mut frames: Frames, service: &dyn Service, security: &Security) -> String {
    let key = frames.get_ref().peer_key();
    loop {
        let envelope: Envelope = match timeout(IDLE, frames.next()).await {
            Err(_) => return "the connection is idle".to_owned(),
            Ok(None) => return "the client disconnected".to_owned(),
            Ok(Some(Err(error))) => return error.to_string(),
            Ok(Some(Ok(frame))) => match serde_json::from_slice(&frame) {
                Ok(envelope) => envelope,
                Err(error) => return format!("invalid request: {error}"),
            },
        };
        if security.is_revoked(key.as_deref()) {
            return REVOKED.to_owned();
        }
        if security.is_removed() {
            return REMOVED.to_owned();
        }
        let time_limit = envelope.time_limit();
        let response = tokio::select! {
            response = timeout(time_limit, service.serve(envelope)) => response,
            // A client sends one request at a time, so any event now means that it has stopped waiting.
            _ = frames.next() => return "the client stopped waiting for the response".to_owned(),
        };
        let response = response.unwrap_or_else(|_| Response::Failed(Failure::Unknown("the node timed out".to_owned())));
        let text = match serde_json::to_vec(&response) {
            Ok(text) => text,
            Err(error) => return error.to_string(),
        };
        match timeout(TAKING, say(&mut frames, text)).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => return error.to_string(),
            Err(_) => return "sending the response timed out".to_owned(),
        }
    }
}
