//! The frontend/backend protocol on a raw stream, for what the driver lacks: replication connections and readiness
//! probes.

use super::sql_error::{SqlError, Stage};
use super::tls::{Attempt, Tls, handshake_failure};
pub use super::tls_stream::certificate_hash;
use bytes::{Buf, BytesMut};
use fallible_iterator::FallibleIterator;
use indexmap::IndexMap;
use openssl::x509::X509VerifyResult;
use postgres_protocol::message::backend::{ErrorResponseBody, Message};
use postgres_protocol::message::frontend;
use rustix::net::sockopt;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpStream, UnixStream};

/// The default socket directories of Debian's and upstream's libpq.
pub const SOCKET_DIRS: [&str; 2] = ["/var/run/postgresql", "/tmp"];
/// A longer message from the server is rejected.
const LONGEST_MESSAGE: usize = 64 * 1024 * 1024;

/// An address at which a server may listen.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Endpoint {
    /// The socket directory and the port.
    Socket(PathBuf, u16),
    Tcp {
        /// `host`, used for TLS verification.
        name: String,
        /// `hostaddr`, else `host`.
        address: String,
        port: u16,
    },
}

/// All endpoints in a connection's options. `host`, `hostaddr` and `port` may be comma-separated lists.
pub fn endpoints(conn: &IndexMap<String, String>) -> Result<Vec<Endpoint>, SqlError> {
    let list = |name: &str| -> Vec<&str> {
        let text = conn.get(name).map_or("", String::as_str);
        if text.is_empty() { Vec::new() } else { text.split(',').map(str::trim).collect() }
    };
    let (hosts, addresses, ports) = (list("host"), list("hostaddr"), list("port"));
    let count = hosts.len().max(addresses.len()).max(1);
    if !addresses.is_empty() && !hosts.is_empty() && addresses.len() != hosts.len() {
        return Err(SqlError::new(Stage::Options, "could not match host names to hostaddr values"));
    }
    if ports.len() > 1 && ports.len() != count {
        return Err(SqlError::new(Stage::Options, "could not match port numbers to hosts"));
    }
    (0..count)
        .map(|i| {
            let port = ports.get(i).or(ports.first()).copied().filter(|p| !p.is_empty()).unwrap_or("5432");
            let port: u16 =
                port.parse().map_err(|_| SqlError::new(Stage::Options, format!("invalid port number: \"{port}\"")))?;
            let host = hosts.get(i).copied().unwrap_or_default();
            let address = addresses.get(i).copied().unwrap_or_default();
            Ok(match (host, address) {
                ("", "") => Endpoint::Socket(default_socket_dir(port), port),
                (dir, "") if dir.starts_with('/') => Endpoint::Socket(PathBuf::from(dir), port),
                (host, "") => Endpoint::Tcp { name: bare(host), address: bare(host), port },
                (host, address) => Endpoint::Tcp {
                    name: bare(if host.is_empty() { address } else { host }),
                    address: bare(address),
                    port,
                },
            })
        })
        .collect()
}

/// An IPv6 address without the brackets that URLs put around it.
fn bare(host: &str) -> String {
    host.strip_prefix('[').and_then(|h| h.strip_suffix(']')).unwrap_or(host).to_owned()
}

fn default_socket_dir(port: u16) -> PathBuf {
    let dirs = || SOCKET_DIRS.iter().map(Path::new);
    let with_socket = dirs().find(|dir| dir.join(format!(".s.PGSQL.{port}")).exists());
    with_socket.or_else(|| dirs().find(|dir| dir.is_dir())).unwrap_or(Path::new("/tmp")).to_path_buf()
}

trait Stream: AsyncRead + AsyncWrite + Unpin {}
impl<T: AsyncRead + AsyncWrite + Unpin> Stream for T {}

/// A stream of protocol messages.
pub struct Wire {
    stream: Box<dyn Stream>,
    inbox: BytesMut,
    /// `tls-server-end-point` of the server's certificate, for channel binding.
    pub binding: Option<Vec<u8>>,
    pub encrypted: bool,
}

fn io_error(stage: Stage, error: &std::io::Error) -> SqlError {
    SqlError::new(stage, error.to_string())
}

/// A connection on which nothing has been sent yet.
pub enum Socket<'a> {
    Unix(UnixStream),
    Tcp { stream: TcpStream, name: &'a str },
}

impl<'a> Socket<'a> {
    /// The error names the endpoint. The caller must apply a timeout.
    pub async fn connect(endpoint: &'a Endpoint) -> Result<Self, SqlError> {
        match endpoint {
            Endpoint::Socket(dir, port) => {
                let path = dir.join(format!(".s.PGSQL.{port}"));
                let stream = UnixStream::connect(&path).await.map_err(|e| {
                    let message = format!("connection to server on socket \"{}\" failed: {e}", path.display());
                    SqlError::unconnected(message, &e)
                })?;
                Ok(Self::Unix(stream))
            }
            Endpoint::Tcp { name, address, port } => {
                let stream = crate::net::connect((address.as_str(), *port)).await.map_err(|e| {
                    let message = format!("connection to server at \"{address}\", port {port} failed: {e}");
                    SqlError::unconnected(message, &e)
                })?;
                Ok(Self::Tcp { stream, name })
            }
        }
    }
}

impl Wire {
    /// Connects and negotiates TLS according to `attempt`. The caller must apply a timeout.
    pub async fn open(endpoint: &Endpoint, attempt: Attempt, tls: &Tls) -> Result<Self, SqlError> {
        Self::over(Socket::connect(endpoint).await?, attempt, tls).await
    }

    /// Negotiates TLS according to `attempt`.
    pub async fn over(socket: Socket<'_>, attempt: Attempt, tls: &Tls) -> Result<Self, SqlError> {
        let (stream, name) = match socket {
            Socket::Unix(stream) => return Ok(Self::plain(stream)),
            Socket::Tcp { stream, name } => (stream, name),
        };
        stream.set_nodelay(true).map_err(|e| io_error(Stage::Connect, &e))?;
        keep_alive(&stream).map_err(|e| io_error(Stage::Connect, &e.into()))?;
        Self::negotiate(stream, name, attempt, tls).await
    }

    fn plain(stream: impl Stream + 'static) -> Self {
        Self { stream: Box::new(stream), inbox: BytesMut::new(), binding: None, encrypted: false }
    }

    async fn negotiate(mut stream: TcpStream, name: &str, attempt: Attempt, tls: &Tls) -> Result<Self, SqlError> {
        if attempt == Attempt::Plain {
            return Ok(Self::plain(stream));
        }
        if !tls.direct() {
            let mut request = BytesMut::new();
            frontend::ssl_request(&mut request);
            stream.write_all(&request).await.map_err(|e| io_error(Stage::Connect, &e))?;
            // Read exactly one byte. The rest belongs to the handshake.
            let response = stream.read_u8().await.map_err(|e| io_error(Stage::Connect, &e))?;
            if response != b'S' {
                let refused = || SqlError::new(Stage::Tls, "server does not support SSL, but SSL was required");
                return if attempt == Attempt::Required { Err(refused()) } else { Ok(Self::plain(stream)) };
            }
        }
        let broken = |e: &dyn std::fmt::Display| SqlError::new(Stage::Tls, format!("SSL error: {e}"));
        let mut stream = tokio_openssl::SslStream::new(tls.session(name)?, stream).map_err(|e| broken(&e))?;
        if let Err(error) = Pin::new(&mut stream).connect().await {
            return Err(match stream.ssl().verify_result() {
                X509VerifyResult::OK => broken(&error),
                result => broken(&handshake_failure(&format!("{error}: {result}"), name)),
            });
        }
        let binding = stream.ssl().peer_certificate().and_then(|certificate| certificate_hash(&certificate));
        Ok(Self { binding, encrypted: true, ..Self::plain(stream) })
    }

    /// Sends what `write` puts into the buffer.
    pub async fn send(&mut self, write: impl FnOnce(&mut BytesMut) -> std::io::Result<()>) -> Result<(), SqlError> {
        let mut out = BytesMut::new();
        write(&mut out).map_err(|e| io_error(Stage::Options, &e))?;
        self.stream.write_all(&out).await.map_err(|e| io_error(Stage::Lost, &e))?;
        self.stream.flush().await.map_err(|e| io_error(Stage::Lost, &e))
    }

    /// The next message, skipping notices, parameter reports and CopyBothResponse.
    pub async fn receive(&mut self) -> Result<Message, SqlError> {
        loop {
            // The parser does not know CopyBothResponse, which only announces the stream.
            if let [b'W', a, b, c, d, ..] = *self.inbox
                && let Ok(length) = usize::try_from(u32::from_be_bytes([a, b, c, d]))
                && length < self.inbox.len()
            {
                self.inbox.advance(length + 1);
            }
            let parsed = Message::parse(&mut self.inbox).map_err(|e| io_error(Stage::Lost, &e))?;
            match parsed {
                Some(Message::NoticeResponse(_) | Message::ParameterStatus(_)) => {}
                Some(message) => return Ok(message),
                None if self.inbox.len() > LONGEST_MESSAGE => {
                    return Err(SqlError::new(Stage::Lost, "the server's message is too long"));
                }
                None => {
                    let read = self.stream.read_buf(&mut self.inbox).await.map_err(|e| io_error(Stage::Lost, &e))?;
                    if read == 0 {
                        return Err(SqlError::new(Stage::Lost, "server closed the connection unexpectedly"));
                    }
                }
            }
        }
    }
}

/// Detects a lost host within seconds, even during a long-running statement.
fn keep_alive(stream: &TcpStream) -> Result<(), rustix::io::Errno> {
    sockopt::set_socket_keepalive(stream, true)?;
    sockopt::set_tcp_keepidle(stream, Duration::from_secs(5))?;
    sockopt::set_tcp_keepintvl(stream, Duration::from_secs(1))?;
    sockopt::set_tcp_keepcnt(stream, 3)
}

/// Converts a server error, formatted as libpq would.
#[must_use]
pub fn server_error(stage: Stage, body: &ErrorResponseBody) -> SqlError {
    let (mut severity, mut code, mut text) = (String::from("ERROR"), None, String::new());
    let mut fields = body.fields();
    while let Ok(Some(field)) = fields.next() {
        let value = String::from_utf8_lossy(field.value_bytes()).into_owned();
        match field.type_() {
            b'S' => severity = value,
            b'C' => code = Some(value),
            b'M' => text = value,
            _ => {}
        }
    }
    SqlError { code, ..SqlError::new(stage, format!("{severity}:  {text}")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(pairs: &[(&str, &str)]) -> Result<Vec<Endpoint>, SqlError> {
        endpoints(&pairs.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect())
    }

    fn tcp(name: &str, address: &str, port: u16) -> Endpoint {
        Endpoint::Tcp { name: name.to_owned(), address: address.to_owned(), port }
    }

    #[test]
    fn hosts_addresses_and_ports_are_matched_as_in_libpq() {
        assert_eq!(of(&[("host", "a"), ("port", "5433")]).unwrap(), [tcp("a", "a", 5433)]);
        assert_eq!(of(&[("host", "a,b")]).unwrap(), [tcp("a", "a", 5432), tcp("b", "b", 5432)]);
        assert_eq!(of(&[("host", "a,b"), ("port", "1,2")]).unwrap(), [tcp("a", "a", 1), tcp("b", "b", 2)]);
        assert_eq!(of(&[("host", "a"), ("hostaddr", "10.0.0.1")]).unwrap(), [tcp("a", "10.0.0.1", 5432)]);
        assert_eq!(of(&[("host", "[::1]")]).unwrap(), [tcp("::1", "::1", 5432)]);
        assert_eq!(of(&[("host", "/run/pg")]).unwrap(), [Endpoint::Socket("/run/pg".into(), 5432)]);
        assert!(matches!(of(&[]).unwrap()[..], [Endpoint::Socket(_, 5432)]));
    }

    #[test]
    fn what_does_not_match_is_an_error() {
        for pairs in [&[("host", "a"), ("port", "x")][..], &[("host", "a,b"), ("port", "1,2,3")], &[("port", "70000")]]
        {
            assert_eq!(of(pairs).unwrap_err().stage, Stage::Options, "{pairs:?}");
        }
        assert!(of(&[("host", "a,b"), ("hostaddr", "10.0.0.1")]).is_err());
    }
}
