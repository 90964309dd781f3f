//! The messages that the proxy parses or builds: a client's first packets, an error, and the PROXY header.

use crate::config::hba::{Login, Transport};
use crate::config::settings::ProxyProtocol;
use std::io;
use std::net::{IpAddr, SocketAddr};
use tokio::io::{AsyncRead, AsyncReadExt};

/// SQLSTATE of a server that starts or stops.
pub const CANNOT_CONNECT_NOW: &str = "57P03";
/// The response that declines a request for encryption.
pub const DECLINED: &[u8] = b"N";

/// The maximum size of a startup packet in PostgreSQL.
const LONGEST_PACKET: usize = 10_004;
/// The server truncates longer names.
const LONGEST_NAME: usize = 63;
const TLS_HANDSHAKE: u8 = 0x16;
const CANCEL_REQUEST: u32 = 80_877_102;
const SSL_REQUEST: u32 = 80_877_103;
const GSSENC_REQUEST: u32 = 80_877_104;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Startup,
    Cancel,
    /// SSLRequest or GSSENCRequest.
    EncryptionRequest,
    /// The first bytes of a TLS handshake (`sslnegotiation=direct`).
    DirectTls,
}

/// What a client sends before its session begins.
pub struct Packet {
    pub kind: Kind,
    pub bytes: Vec<u8>,
}

impl Packet {
    /// Reads one packet and nothing after it.
    pub async fn read(client: &mut (impl AsyncRead + Unpin)) -> io::Result<Self> {
        let mut head = [0; 8];
        client.read_exact(&mut head).await?;
        let [a, b, c, d, code @ ..] = head;
        if a == TLS_HANDSHAKE {
            return Ok(Self { kind: Kind::DirectTls, bytes: head.to_vec() });
        }
        let length = usize::try_from(u32::from_be_bytes([a, b, c, d])).unwrap_or(usize::MAX);
        if !(head.len()..=LONGEST_PACKET).contains(&length) {
            return Err(io::ErrorKind::InvalidData.into());
        }
        let mut rest = vec![0; length - head.len()];
        client.read_exact(&mut rest).await?;
        let kind = match u32::from_be_bytes(code) {
            CANCEL_REQUEST => Kind::Cancel,
            SSL_REQUEST | GSSENC_REQUEST => Kind::EncryptionRequest,
            _ => Kind::Startup,
        };
        Ok(Self { kind, bytes: [&head, rest.as_slice()].concat() })
    }

    /// The transport of the session, if the server accepts this packet.
    pub fn transport(&self) -> Transport {
        match self.kind {
            Kind::Startup | Kind::Cancel => Transport::Plain,
            Kind::EncryptionRequest if self.bytes.get(4..8) == Some(&GSSENC_REQUEST.to_be_bytes()) => Transport::Gss,
            Kind::EncryptionRequest | Kind::DirectTls => Transport::Tls,
        }
    }

    /// The login of a startup packet of protocol 3, as the server reads it. `None` if that is not certain.
    pub fn login(&self) -> Option<Login<'_>> {
        let (Kind::Startup, [_, _, _, _, 0, 3, _, _, parameters @ ..]) = (self.kind, self.bytes.as_slice()) else {
            return None;
        };
        let (mut user, mut database, mut replication): (&[u8], &[u8], Option<&[u8]>) = (b"", b"", None);
        let mut words = parameters.split(|byte| *byte == 0);
        while let Some(name) = words.next().filter(|name| !name.is_empty()) {
            match (name, words.next()?) {
                (b"user", value) => user = value,
                (b"database", value) => database = value,
                (b"replication", _) if replication.is_some() => return None,
                (b"replication", value) => replication = Some(value),
                _ => {}
            }
        }
        let is_physical = match replication.unwrap_or(b"0").to_ascii_lowercase().as_slice() {
            [b't' | b'y' | b'1', ..] | b"on" => true,
            [b'f' | b'n' | b'0', ..] | b"of" | b"off" | b"database" => false,
            _ => return None,
        };
        let database = if database.is_empty() { user } else { database };
        // Invalid bytes in the rules become U+FFFD, so a name with that character must not match them.
        let [user, database] = [user, database].map(|name| {
            str::from_utf8(name.get(..LONGEST_NAME).unwrap_or(name)).ok().filter(|it| !it.contains('\u{fffd}'))
        });
        Some(Login { user: user?, database: if is_physical { None } else { Some(database?) } })
    }
}

/// An ErrorResponse of severity FATAL.
pub fn fatal(code: &str, message: &str) -> Vec<u8> {
    let fields = format!("SFATAL\0VFATAL\0C{code}\0MPatroni proxy: {message}\0\0");
    let length = u32::try_from(fields.len() + 4).unwrap_or(u32::MAX);
    [b"E", &length.to_be_bytes()[..], fields.as_bytes()].concat()
}

/// The size of the first message, if its header is there.
fn message_size(bytes: &[u8]) -> Option<usize> {
    let [_, a, b, c, d, ..] = *bytes else { return None };
    usize::try_from(u32::from_be_bytes([a, b, c, d])).ok()?.checked_add(1)
}

/// Skips NegotiateProtocolVersion, which a server sends to a newer client before it decides whether to accept it.
pub fn after_negotiation(response: &[u8]) -> &[u8] {
    match response {
        [b'v', ..] => message_size(response).and_then(|size| response.get(size..)).unwrap_or_default(),
        _ => response,
    }
}

/// Whether enough of a server's response has arrived to tell if it accepts the client.
pub fn is_decisive(kind: Kind, response: &[u8]) -> bool {
    match (kind, after_negotiation(response)) {
        // Of a direct handshake only the first bytes have been sent.
        (Kind::DirectTls, _) => true,
        _ if response.len() > LONGEST_PACKET => true,
        (Kind::Startup, first @ [b'E' | b'R', ..]) => message_size(first).is_some_and(|size| size <= first.len()),
        (_, rest) => !rest.is_empty(),
    }
}

/// Whether a server's first response is AuthenticationOk.
pub fn is_trusted(response: &[u8]) -> bool {
    after_negotiation(response).starts_with(b"R\0\0\0\x08\0\0\0\0")
}

/// Whether a server's first response reports that it is starting or stopping.
pub fn cannot_connect_now(response: &[u8]) -> bool {
    let [b'E', _, _, _, _, fields @ ..] = after_negotiation(response) else { return false };
    fields.split(|byte| *byte == 0).any(|field| field.strip_prefix(b"C") == Some(CANNOT_CONNECT_NOW.as_bytes()))
}

/// The PROXY header of a connection. Both ends of one socket are of the same family.
pub fn proxy_header(version: ProxyProtocol, from: SocketAddr, to: SocketAddr) -> Vec<u8> {
    let (source, destination) = (from.ip().to_canonical(), to.ip().to_canonical());
    let (name, family, length) = if source.is_ipv4() { ("TCP4", 0x11, 12) } else { ("TCP6", 0x21, 36) };
    if version == ProxyProtocol::V1 {
        return format!("PROXY {name} {source} {destination} {} {}\r\n", from.port(), to.port()).into_bytes();
    }
    let mut header = b"\r\n\r\n\0\r\nQUIT\n\x21".to_vec();
    header.extend([family, 0, length]);
    for address in [source, destination] {
        match address {
            IpAddr::V4(address) => header.extend(address.octets()),
            IpAddr::V6(address) => header.extend(address.octets()),
        }
    }
    header.extend([from.port(), to.port()].into_iter().flat_map(u16::to_be_bytes));
    header
}
