//! One client: find it a server, then relay bytes until either side ends or the server loses its role.

use super::admission::Attempt;
use super::balance::{Port, gains_loopback};
use super::protocol::{self, CANNOT_CONNECT_NOW, DECLINED, Kind, Packet};
use super::server_rules::{self, Need};
use super::shared::{Choice, OnDrop, Shared, set_options, vanished};
use crate::clients::metrics::{BYTES, ENDED, WAITING};
use crate::clients::routes::Server;
use crate::config::hba::{Hop, Refusal, Transport};
use crate::types::Mono;
use futures_util::future::join_all;
use openssl::ssl::Ssl;
use std::cell::Cell;
use std::io;
use std::net::SocketAddr;
use std::os::fd::AsRawFd;
use std::pin::Pin;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::time::{sleep, timeout};

/// A client has this long for each packet before its session.
const PACKET_TIMEOUT: Duration = Duration::from_secs(10);
/// A client may ask for GSSAPI and for TLS before its startup packet.
const MOST_PACKETS: usize = 3;
/// Pauses between attempts while the routes stay the same.
const FIRST_RETRY: Duration = Duration::from_millis(20);
const LONGEST_RETRY: Duration = Duration::from_millis(500);
/// A draining proxy passes requests on for this long, and then only responses. It cannot see transactions inside TLS,
/// but this way a client gets the result of every request that the server has received.
const DRAIN_REQUESTS: Duration = Duration::from_secs(3);
/// Per direction. Pages that no message has reached take no memory.
const BUFFER: usize = 32 * 1024;

/// How a connection ended.
enum End {
    Closed,
    /// The connection's server lost the role.
    Cut,
    Cancel,
    /// The client left before its session, or does not speak the protocol.
    Abandoned,
    /// The client sent no packet, and another one needed its slot.
    Evicted,
    Limit,
    Loopback,
    Allowlist,
    Rules(Refusal),
    /// The login cannot be compared with the rules.
    Unreadable,
    /// With the last error.
    NoServer(String),
}

impl End {
    fn label(&self) -> &'static str {
        match self {
            Self::Closed => "closed",
            Self::Cut => "cut",
            Self::Cancel => "cancel",
            Self::Abandoned => "abandoned",
            Self::Evicted => "evicted",
            Self::Limit => "limit",
            Self::Loopback => "loopback",
            Self::Allowlist => "allowlist",
            Self::Rules(_) | Self::Unreadable => "pg_hba",
            Self::NoServer(_) => "no_server",
        }
    }

    /// SQLSTATE and text for a client that is refused.
    fn refusal(&self, port: Port, shared: &Shared) -> Option<(&'static str, String)> {
        let remedy = if shared.is_standalone { "" } else { ", or set proxy.allow_loopback" };
        let loopback = "pg_hba.conf would see this client as loopback: change postgresql.connect_address";
        match self {
            Self::Limit => Some(("53300", format!("too many clients for {}", shared.option("max_connections")))),
            Self::Loopback => Some(("28000", format!("{loopback}{remedy}"))),
            Self::Allowlist => Some(("28000", format!("this address is not in {}", shared.option("allowlist")))),
            Self::Rules(Refusal::InDoubt(_)) => {
                Some(("28000", "pg_hba.conf may reject this client: connect to PostgreSQL directly".to_owned()))
            }
            Self::Rules(_) => Some(("28000", "pg_hba.conf rejects this client".to_owned())),
            Self::Unreadable => Some(("28000", "expected protocol 3, with user and database in UTF-8".to_owned())),
            Self::NoServer(_) => {
                Some((CANNOT_CONNECT_NOW, format!("no {} within {}", port.name(), shared.option("wait_timeout"))))
            }
            Self::Closed | Self::Cut | Self::Cancel | Self::Abandoned | Self::Evicted => None,
        }
    }
}

/// A server and the connection to it.
type Backend<'a> = (Choice<'a>, TcpStream);

struct Session<'a> {
    shared: &'a Shared,
    port: Port,
    client: TcpStream,
    address: SocketAddr,
    /// When the last connection to a server was begun.
    dialled_at: Cell<Mono>,
}

/// Serves a client to its end.
pub async fn serve(shared: &Shared, port: Port, client: TcpStream, address: SocketAddr) {
    let mut session = Session { shared, port, client, address, dialled_at: Cell::default() };
    let end = session.run().await.unwrap_or(End::Abandoned);
    metrics::counter!(ENDED, "port" => port.name(), "result" => end.label()).increment(1);
}

impl<'a> Session<'a> {
    async fn run(&mut self) -> io::Result<End> {
        set_options(&self.client)?;
        let (shared, mut place, mut backend) = (self.shared, None, None);
        let Some(first) = shared.idle.unless_evicted(self.packet()).await else { return Ok(End::Evicted) };
        let first = first?;
        if !self.shared.is_in_allowlist(self.address.ip()) {
            return Ok(self.refuse(first, End::Allowlist).await);
        }
        let mut first = Some(first);
        for _ in 0..MOST_PACKETS {
            let packet = match first.take() {
                Some(packet) => packet,
                None => self.packet().await?,
            };
            if packet.kind == Kind::Cancel {
                return Ok(self.cancel(&packet).await);
            }
            place = place.or_else(|| shared.admit());
            let found = if place.is_some() { self.find_server(&packet, backend.take()).await } else { Err(End::Limit) };
            let (found, response) = match found {
                Ok(found) => found,
                // After a rejection by the server, libpq would try the next transport, which can have other rules.
                Err(end @ End::Rules(Refusal::Rule(_) | Refusal::Unlisted | Refusal::InDoubt(_)))
                    if packet.kind == Kind::EncryptionRequest && self.tls_for(&packet).await.is_none() =>
                {
                    self.log_refusal(&end);
                    self.client.write_all(DECLINED).await?;
                    let Ok(next) = self.packet().await else { return Ok(end) };
                    first = Some(next);
                    continue;
                }
                Err(end) => return Ok(self.refuse(packet, end).await),
            };
            self.client.write_all(&response).await?;
            if packet.kind != Kind::EncryptionRequest || response != DECLINED {
                return Ok(self.relay(found).await);
            }
            backend = Some(found);
        }
        Ok(End::Abandoned)
    }

    async fn packet(&mut self) -> io::Result<Packet> {
        timeout(PACKET_TIMEOUT, Packet::read(&mut self.client)).await?
    }

    /// Offers the packet until a server accepts it, and returns that server's first response. The client has received
    /// nothing from earlier servers, so it notices only the delay.
    async fn find_server(&self, packet: &Packet, mut open: Option<Backend<'a>>) -> Result<(Backend<'a>, Vec<u8>), End> {
        let shared = self.shared;
        let deadline = || shared.clock.mono() + shared.settings().proxy.wait_timeout;
        let mut until = deadline();
        let (mut routes, mut pause) = (shared.routes.clone(), FIRST_RETRY);
        let mut reason = "no member qualifies".to_owned();
        loop {
            let servers = self.port.servers(&routes.borrow_and_update()).count();
            for _ in 0..servers {
                let (choice, stream) = open.take().unzip();
                let Some(choice) = choice.or_else(|| shared.choose(self.port, self.address.ip())) else { break };
                let offered = tokio::select! {
                    biased;
                    () = shared.withdrawn(self.port, &choice.server.name) => continue,
                    offered = self.offer(packet, &choice.server, stream) => offered,
                };
                match offered {
                    Ok(Ok((stream, response))) => return Ok(((choice, stream), response)),
                    Ok(Err(end)) => return Err(end),
                    Err(error) => reason = format!("{}: {error}", choice.server.name),
                }
                choice.failed();
                shared.recheck.notify_one();
            }
            // A connection without a startup packet would hold up the shutdown of its server.
            open = None;
            shared.recheck.notify_one();
            if routes.borrow().is_held {
                until = deadline();
            }
            let left = until.since(shared.clock.mono());
            if left.is_zero() {
                return Err(End::NoServer(reason));
            }
            let waiting = metrics::gauge!(WAITING, "port" => self.port.name());
            waiting.increment(1);
            let _counted = OnDrop(|| waiting.decrement(1));
            tokio::select! {
                Ok(()) = routes.changed() => {}
                () = sleep(pause.min(left)) => pause = (pause * 2).min(LONGEST_RETRY),
                () = self.client_left() => return Err(End::Abandoned),
            }
        }
    }

    async fn client_left(&self) {
        if self.client.peek(&mut [0]).await.is_ok_and(|count| count > 0) {
            std::future::pending::<()>().await;
        }
    }

    /// Sends the packet to a server and reads its first response. The inner error refuses the client.
    async fn offer(
        &self,
        packet: &Packet,
        server: &Server,
        open: Option<TcpStream>,
    ) -> io::Result<Result<(TcpStream, Vec<u8>), End>> {
        let settings = self.shared.settings();
        let proxy = &settings.proxy;
        let mut stream = match open {
            Some(stream) => stream,
            None => self.connect(server).await?,
        };
        if !proxy.allow_loopback && gains_loopback(self.address.ip(), stream.local_addr()?.ip()) {
            return Ok(Err(End::Loopback));
        }
        // The rules for encrypted connections do not matter if the server declines encryption.
        if packet.kind != Kind::EncryptionRequest
            && let Some(end) = self.check_rules(packet, server, &stream, false).await?
        {
            return Ok(Err(end));
        }
        let mut response = Vec::with_capacity(1024);
        let exchange = async {
            stream.write_all(&packet.bytes).await?;
            while !protocol::is_decisive(packet.kind, &response) {
                if stream.read_buf(&mut response).await? > 0 {
                    continue;
                }
                // A postmaster that cannot fork sends its error in an old format, without a length.
                if protocol::after_negotiation(&response).is_empty() {
                    return Err(io::Error::other("the server closed the connection"));
                }
                break;
            }
            Ok(())
        };
        timeout(proxy.wait_timeout.max(proxy.connect_timeout), exchange).await??;
        if protocol::cannot_connect_now(&response) {
            return Err(io::Error::other("the server is starting or stopping"));
        }
        let is_trusted = protocol::is_trusted(&response);
        let is_encrypted = packet.kind == Kind::EncryptionRequest && response != DECLINED;
        if (is_trusted || is_encrypted)
            && let Some(end) = self.check_rules(packet, server, &stream, is_trusted).await?
        {
            return Ok(Err(end));
        }
        Ok(Ok((stream, response)))
    }

    /// The refusal by pg_hba, if any. While the rules are unknown, the error makes the client wait.
    async fn check_rules(
        &self,
        packet: &Packet,
        to: &Server,
        stream: &TcpStream,
        is_trusted: bool,
    ) -> io::Result<Option<End>> {
        let addresses = [self.address, self.client.local_addr()?, stream.local_addr()?, stream.peer_addr()?];
        let [client, listener, source, server] = addresses.map(|address| address.ip().to_canonical());
        // A client on this host could connect from the proxy's address by itself.
        let is_local = client == source || (client == listener || client.is_loopback()) && !source.is_loopback();
        if is_local || self.shared.is_standalone || self.shared.settings().proxy.use_proxy_address {
            return Ok(None);
        }
        let (hop, login) = (Hop { client, source, server, transport: packet.transport() }, packet.login());
        if packet.kind == Kind::Startup && login.is_none() {
            return Ok(Some(End::Unreadable));
        }
        let need = if login.is_some() { Need::Recent } else { Need::Since(self.dialled_at.get()) };
        let policies = Box::pin(server_rules::policies(self.shared, to, need)).await?;
        let attempt = Attempt { hop, login, is_trusted };
        Ok(policies.into_iter().find_map(|policy| self.shared.admission.check(policy, &attempt).err()).map(End::Rules))
    }

    async fn connect(&self, server: &Server) -> io::Result<TcpStream> {
        self.dialled_at.set(self.shared.clock.mono());
        let mut stream = self.shared.connect(server).await?;
        if let Some(version) = self.shared.settings().proxy.proxy_protocol {
            stream.write_all(&protocol::proxy_header(version, self.address, self.client.local_addr()?)).await?;
        }
        Ok(stream)
    }

    /// Passes a cancel request to every server that may have its session: TLS hides which key belongs to which server.
    /// The client takes the end of its connection as the sign that the request was handled, so the servers' ends are awaited.
    async fn cancel(&self, packet: &Packet) -> End {
        let routes = self.shared.routes.borrow().clone();
        let remote = routes.leader.iter().filter(|leader| !routes.members.contains(leader));
        let servers = routes.members.iter().chain(remote).filter(|server| self.port.keeps(&routes, &server.name));
        let sent = servers.map(|server| {
            timeout(routes.settings.proxy.connect_timeout, async {
                let _permit = self.shared.cancels.acquire().await;
                let mut stream = self.connect(server).await?;
                stream.write_all(&packet.bytes).await?;
                stream.read(&mut [0]).await
            })
        });
        join_all(sent).await;
        End::Cancel
    }

    async fn refuse(&mut self, packet: Packet, end: End) -> End {
        let Some((code, text)) = end.refusal(self.port, self.shared) else { return end };
        let (shared, error) = (self.shared, protocol::fatal(code, &text));
        let sent = Box::pin(shared.idle.unless_evicted(timeout(PACKET_TIMEOUT, self.send_error(packet, &error)))).await;
        if let Some(Ok(Ok(last))) = sent
            && last.kind == Kind::Cancel
            && shared.is_in_allowlist(self.address.ip())
        {
            return self.cancel(&last).await;
        }
        self.log_refusal(&end);
        end
    }

    /// libpq shows no error from before its startup packet, so encryption is negotiated first. Returns the last packet.
    async fn send_error(&mut self, mut packet: Packet, error: &[u8]) -> io::Result<Packet> {
        for _ in 1..MOST_PACKETS {
            if let Some(tls) = self.tls_for(&packet).await {
                return self.send_encrypted_error(&packet, tls, error).await;
            }
            if packet.kind != Kind::EncryptionRequest {
                break;
            }
            self.client.write_all(DECLINED).await?;
            packet = self.packet().await?;
        }
        if packet.kind == Kind::Startup {
            self.client.write_all(error).await?;
        }
        Ok(packet)
    }

    async fn send_encrypted_error(&mut self, request: &Packet, tls: Ssl, error: &[u8]) -> io::Result<Packet> {
        let (reader, mut writer) = self.client.split();
        let mut handshake = request.bytes.as_slice();
        if request.kind == Kind::EncryptionRequest {
            writer.write_all(b"S").await?;
            handshake = &[];
        }
        let mut stream = tokio_openssl::SslStream::new(tls, tokio::io::join(handshake.chain(reader), writer))?;
        Pin::new(&mut stream).accept().await.map_err(io::Error::other)?;
        let packet = Packet::read(&mut stream).await?;
        if packet.kind == Kind::Startup {
            stream.write_all(error).await?;
            stream.shutdown().await?;
        }
        Ok(packet)
    }

    /// `None` if the packet does not ask for TLS, or the certificate of this member's server cannot be used.
    async fn tls_for(&self, packet: &Packet) -> Option<Ssl> {
        if packet.transport() != Transport::Tls {
            return None;
        }
        self.shared.session_port.accept_tls(self.shared.clock.mono()).await
    }

    /// Only the log has the details, because the client is not authenticated.
    fn log_refusal(&self, end: &End) {
        let Some((_, text)) = end.refusal(self.port, self.shared) else { return };
        let detail = match end {
            End::NoServer(reason) => format!(" ({reason})"),
            End::Rules(reason) => format!(" ({reason})"),
            _ => String::new(),
        };
        self.shared.warn(&format!("refused {}: {text}{detail}", self.address));
    }

    async fn relay(&mut self, (choice, mut server): Backend<'a>) -> End {
        let bytes = |direction| metrics::counter!(BYTES, "port" => self.port.name(), "direction" => direction);
        let sockets = [self.client.as_raw_fd(), server.as_raw_fd()];
        let ((from_client, mut to_client), (from_server, mut to_server)) = (self.client.split(), server.split());
        let upstream = async {
            let drained = async {
                self.shared.draining().await;
                sleep(DRAIN_REQUESTS).await;
            };
            tokio::select! {
                () = copy(from_client, &mut to_server, bytes("to_server")) => {}
                () = drained => drop(to_server.shutdown().await),
            }
            // The server may still send data. It ends the session when it sees the end of its input.
            std::future::pending().await
        };
        tokio::select! {
            biased;
            () = self.shared.withdrawn(self.port, &choice.server.name) => End::Cut,
            () = copy(from_server, &mut to_client, bytes("to_client")) => End::Closed,
            end = upstream => end,
            () = vanished(sockets) => End::Closed,
        }
    }
}

/// Copies until the input ends or either side fails, and passes the end on.
async fn copy(mut from: ReadHalf<'_>, to: &mut WriteHalf<'_>, bytes: metrics::Counter) {
    let mut buffer = Vec::with_capacity(BUFFER);
    while from.read_buf(&mut buffer).await.is_ok_and(|count| count > 0) && to.write_all(&buffer).await.is_ok() {
        bytes.increment(buffer.len() as u64);
        buffer.clear();
    }
    drop(to.shutdown().await);
}
