//! A client before its session: TLS, the startup packet, pg_hba and SCRAM.

use super::backend::{Backend, Failure, offers_tls, secure};
use super::functions::Functions;
use super::host::{Denial, Host, Target};
use super::peer::{Peer, buffered};
use super::port::SessionPort;
use super::protocol::frames::{Fields, Malformed, message};
use super::protocol::scram::{self, Challenge, Keys, ScramError, Verifier};
use super::protocol::startup::{self, LONGEST_PACKET, Opening, Startup};
use super::registry::Token;
use crate::config::hba::{Login, Transport};
use crate::postgres::connection::wire::certificate_hash;
use crate::types::digest::random_hex;
use bytes::Bytes;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;

/// For everything up to the startup packet, and again for SCRAM.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(10);
const LONGEST_SCRAM_MESSAGE: usize = 1024;
const TLS_HANDSHAKE: u8 = 0x16;

pub enum Refusal {
    /// The client has left, is too slow, or does not speak the protocol.
    Abandoned,
    Denied(Denial),
    /// The body of the server's ErrorResponse.
    ByServer(Bytes),
}

impl From<io::Error> for Refusal {
    fn from(_: io::Error) -> Self {
        Self::Abandoned
    }
}

impl From<Malformed> for Refusal {
    fn from(_: Malformed) -> Self {
        Self::Abandoned
    }
}

impl From<Denial> for Refusal {
    fn from(denial: Denial) -> Self {
        Self::Denied(denial)
    }
}

pub struct Channel {
    pub transport: Transport,
    binding: Option<Vec<u8>>,
    has_asked_for_tls: bool,
}

type Packet = Result<Opening, &'static str>;

async fn read_packet(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Packet> {
    let size = usize::try_from(stream.read_u32().await?).ok().and_then(|length| length.checked_sub(4));
    let mut packet = vec![0; size.filter(|size| *size <= LONGEST_PACKET).ok_or(Malformed)?];
    stream.read_exact(&mut packet).await?;
    Ok(startup::parse(&packet))
}

/// Negotiates encryption, and reads the packet that follows.
pub async fn open(port: &SessionPort, host: &impl Host, stream: TcpStream) -> Option<(Peer, Channel, Packet)> {
    host.idle().unless_evicted(timeout(CLIENT_TIMEOUT, negotiate(port, host, stream))).await?.ok()?.ok()
}

async fn negotiate(port: &SessionPort, host: &impl Host, stream: TcpStream) -> io::Result<(Peer, Channel, Packet)> {
    let mut stream = buffered(stream);
    let is_direct = stream.fill_buf().await?.first() == Some(&TLS_HANDSHAKE);
    let tls = port.accept_tls(host.now()).await;
    let (mut wants_tls, mut has_asked_for_tls, mut declined) = (is_direct, is_direct, 0);
    while !wants_tls {
        let packet = read_packet(&mut stream).await?;
        has_asked_for_tls |= matches!(packet, Ok(Opening::Tls));
        match packet {
            Ok(Opening::Tls) if tls.is_some() => wants_tls = true,
            Ok(Opening::Tls | Opening::Gss) if declined < 2 => declined += 1,
            packet => {
                return Ok((
                    Peer::new(Box::new(stream)),
                    Channel { transport: Transport::Plain, binding: None, has_asked_for_tls },
                    packet,
                ));
            }
        }
        stream.write_all(if wants_tls { b"S" } else { b"N" }).await?;
    }
    // Bytes that are already buffered go into the handshake, so none can pass for encrypted.
    let mut stream = tokio_openssl::SslStream::new(tls.ok_or(Malformed)?, stream)?;
    Pin::new(&mut stream).accept().await.map_err(io::Error::other)?;
    if is_direct && stream.ssl().selected_alpn_protocol().is_none() {
        return Err(Malformed.into());
    }
    let channel = Channel {
        transport: Transport::Tls,
        binding: stream.ssl().certificate().and_then(certificate_hash),
        has_asked_for_tls,
    };
    let packet = read_packet(&mut stream).await?;
    Ok((Peer::new(Box::new(stream)), channel, packet))
}

/// Who a client claims to be.
pub struct Applicant<'a, H> {
    pub port: &'a SessionPort,
    pub host: &'a H,
    pub address: SocketAddr,
    pub channel: Channel,
    pub startup: Startup,
}

/// A session on a server.
pub struct Link {
    pub server: Target,
    pub backend: Backend,
    /// As they were at the login.
    pub functions: Option<Functions>,
    /// Makes a planned stop wait.
    pub active: Option<Token>,
}

impl<H: Host> Applicant<'_, H> {
    /// Authenticates the client here and then on the primary. Returns the greeting up to AuthenticationOk and the
    /// server's notices too, so the client learns of its success only after the server has agreed.
    pub async fn admit(&self, client: &mut Peer) -> Result<(Keys, Link, Vec<u8>), Refusal> {
        let (port, host) = (self.port, self.host);
        let no_server = |error| Denial::new("no_server", "57P03", "no primary within proxy.wait_timeout", error);
        let verifier = port.on_primary(host, async |server| match self.judge(server).await? {
            Ok(()) => port.verifiers.get(&self.startup.user, server, &port.options(), host.now()).await.map(Ok),
            Err(denial) => Ok(Err(denial)),
        });
        let verifier = unless_gone(client, verifier).await?.map_err(no_server)??;
        let (keys, last) =
            timeout(CLIENT_TIMEOUT, self.challenge(client, verifier)).await.map_err(io::Error::from)??;
        let link = port.on_primary(host, async |server| self.log_in(server, &keys).await);
        let (link, notices) = unless_gone(client, link).await?.map_err(no_server)??;
        Ok((keys, link, [authentication(12, &last), authentication(0, ""), notices].concat()))
    }

    async fn judge(&self, server: &Target) -> io::Result<Result<(), Denial>> {
        let login = Login { user: &self.startup.user, database: Some(&self.startup.database) };
        self.host.judge(self.address.ip().to_canonical(), self.channel.transport, login, server).await
    }

    async fn challenge(&self, client: &mut Peer, verifier: Verifier) -> Result<(Keys, String), Refusal> {
        client.queue(&self.startup.negotiation);
        let mut ask = async |kind, data: &str| {
            client.queue(&authentication(kind, data));
            let (tag, body) = client.receive(LONGEST_SCRAM_MESSAGE).await?;
            if tag == b'p' { Ok(body) } else { Err(Refusal::Abandoned) }
        };
        let (binding, nonce) = (self.channel.binding.as_deref(), random_hex::<18>().map_err(io::Error::from)?);
        let initial = ask(10, &scram::mechanisms(binding)).await?;
        let mut fields = Fields(&initial);
        let (mechanism, first) = (fields.string()?, fields.value()?.ok_or(Malformed)?);
        let challenge = Challenge::new(verifier, mechanism, first, binding, &nonce).map_err(|it| self.denial(it))?;
        let last = ask(11, &challenge.server_first).await?;
        Ok(challenge.verify(&last).map_err(|error| self.denial(error))?)
    }

    fn denial(&self, error: ScramError) -> Denial {
        let text = format!("password authentication failed for user \"{}\"", self.startup.user);
        Denial::new("password", "28P01", text, error)
    }

    /// One attempt. The outer error is temporary. Returns the server's notices too.
    pub async fn log_in(&self, server: &Target, keys: &Keys) -> io::Result<Result<(Link, Vec<u8>), Refusal>> {
        if let Err(denial) = self.judge(server).await? {
            return Ok(Err(denial.into()));
        }
        let active = Some(self.port.active.join());
        let has_tls = self.channel.transport == Transport::Tls;
        let connection = if self.channel.has_asked_for_tls && !has_tls {
            let mut stream = self.host.dial(server).await?;
            if offers_tls(&mut stream).await? {
                let text = "the server has TLS, but the session port cannot use its certificate";
                let advice = "this member's server needs ssl = on and a key without a passphrase";
                return Ok(Err(Denial::new("unsupported", "08004", text, advice).into()));
            }
            secure(stream, None).await?
        } else {
            self.port.connect(self.host, server, has_tls).await?
        };
        let login = async {
            let (mut backend, notices) = Backend::log_in(connection, &self.startup, keys).await?;
            let functions = self.port.functions.at_login(&mut backend, &self.startup).await?;
            Ok::<_, Failure>((Link { server: server.clone(), backend, functions, active }, notices))
        };
        Ok(match login.await {
            Ok(opened) => Ok(opened),
            Err(failure) if failure.is_temporary() => return Err(io::Error::other(failure)),
            Err(Failure::Fatal(body)) => Err(Refusal::ByServer(body)),
            Err(Failure::Scram(error)) => Err(self.denial(error).into()),
            Err(other) => Err(Denial::new("pg_hba", "28000", other, "the server chose another method").into()),
        })
    }
}

fn authentication(kind: u8, data: &str) -> Vec<u8> {
    message(b'R', &[&[0, 0, 0, kind], data.as_bytes()])
}

/// A client that waits for a response has nothing to say but goodbye.
async fn unless_gone<T>(client: &mut Peer, work: impl Future<Output = T>) -> Result<T, Refusal> {
    tokio::select! {
        done = work => Ok(done),
        _ = client.receive(0) => Err(Refusal::Abandoned),
    }
}
