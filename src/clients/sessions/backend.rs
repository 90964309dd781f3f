//! The server's side of a session: the login with the client's key, and the proxy's own statements.

use super::peer::{Peer, buffered};
use super::protocol::frames::{self, Fields, Malformed, error_field, message};
use super::protocol::scram::{Keys, Response, ScramError};
use super::protocol::startup::{self, CancelKey, Startup};
use super::protocol::tracker::{Parameters, note_parameter};
use crate::postgres::connection::wire::certificate_hash;
use crate::types::digest::random_hex;
use bytes::Bytes;
use openssl::ssl::Ssl;
use std::io;
use std::pin::Pin;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

/// The proxy's statements have a name, so that the client's unnamed statement survives them.
pub const OWN_STATEMENT: &str = "patroni session port";
/// For the responses to one batch.
const MOST_BYTES: usize = 64 << 20;
/// For the notifications that arrive while a session is held.
const MOST_UNDELIVERED: usize = 8 << 20;

/// Unlike `pg_settings`, this has custom settings and `role`.
const DEFAULTS: &str = "SELECT r.rolname, d.datname, unnest(setconfig) FROM pg_db_role_setting
    LEFT JOIN pg_roles r ON r.oid = setrole LEFT JOIN pg_database d ON d.oid = setdatabase
    WHERE (r.rolname = SESSION_USER) IS NOT FALSE AND (d.datname = current_database()) IS NOT FALSE ORDER BY 1, 2, 3";

#[derive(Debug, thiserror::Error)]
pub enum Failure {
    #[error("{0}")]
    Io(#[from] io::Error),
    /// The body of an ErrorResponse that ends the connection.
    #[error("{}", String::from_utf8_lossy(error_field(.0, b'M')))]
    Fatal(Bytes),
    /// The body of an ErrorResponse after which the session is as before. Its text can quote the client's data.
    #[error("SQLSTATE {}", String::from_utf8_lossy(error_field(.0, b'C')))]
    Statement(Bytes),
    #[error("{0}")]
    Scram(#[from] ScramError),
    #[error("the session port needs a scram-sha-256 rule for the members' addresses in pg_hba.conf")]
    Method,
}

impl From<Malformed> for Failure {
    fn from(error: Malformed) -> Self {
        Self::Io(error.into())
    }
}

impl Failure {
    /// The server is unreachable, starting or stopping.
    pub fn is_temporary(&self) -> bool {
        match self {
            Self::Io(_) => true,
            Self::Fatal(body) => matches!(error_field(body, b'C'), b"57P01" | b"57P02" | b"57P03"),
            Self::Statement(_) | Self::Scram(_) | Self::Method => false,
        }
    }

    /// An immediate stop sends at most a warning. After the death of the postmaster, another routine sends 57P01.
    pub fn is_clean_stop(&self) -> bool {
        matches!(self, Self::Fatal(body) if error_field(body, b'C') == b"57P01" && error_field(body, b'R') == b"ProcessInterrupts")
    }
}

/// Requests TLS.
pub async fn offers_tls(stream: &mut TcpStream) -> io::Result<bool> {
    stream.write_all(&startup::tls_request()).await?;
    match stream.read_u8().await? {
        b'S' => Ok(true),
        b'N' => Ok(false),
        _ => Err(Malformed.into()),
    }
}

/// Negotiates TLS if `tls` is given. Returns the data for channel binding too.
pub async fn secure(mut stream: TcpStream, tls: Option<Ssl>) -> io::Result<(Peer, Option<Vec<u8>>)> {
    let Some(tls) = tls else { return Ok((Peer::new(Box::new(stream)), None)) };
    if !offers_tls(&mut stream).await? {
        return Err(io::Error::other("the server does not accept TLS"));
    }
    let mut stream = tokio_openssl::SslStream::new(tls, buffered(stream))?;
    Pin::new(&mut stream).connect().await.map_err(io::Error::other)?;
    let binding = stream.ssl().peer_certificate().and_then(|certificate| certificate_hash(&certificate));
    Ok((Peer::new(Box::new(stream)), binding))
}

/// Requests that are sent together, and run in one transaction.
pub struct Batch(Vec<u8>);

impl Batch {
    pub fn begin() -> Self {
        let mut batch = Self(Vec::new());
        batch.run("BEGIN ISOLATION LEVEL READ COMMITTED", &[]);
        batch
    }

    pub fn push(&mut self, tag: u8, parts: &[&[u8]]) {
        self.0.extend(message(tag, parts));
    }

    /// Adds one SQL command. The server refuses a query string with several commands.
    pub fn run(&mut self, sql: impl AsRef<[u8]>, parameters: &[&[u8]]) {
        let name = OWN_STATEMENT.as_bytes();
        let [_, _, count @ ..] = frames::length(parameters.len());
        let values: Vec<_> = parameters.iter().map(|value| [&frames::length(value.len()), *value].concat()).collect();
        self.close();
        self.push(b'P', &[name, b"\0", sql.as_ref(), b"\0\0\0"]);
        self.push(b'B', &[b"\0", name, b"\0\0\0", &count, &values.concat(), b"\0\0"]);
        self.push(b'E', &[&[0; 5]]);
    }

    fn close(&mut self) {
        self.push(b'C', &[b"S", OWN_STATEMENT.as_bytes(), b"\0"]);
    }

    fn end(mut self, command: &str) -> Vec<u8> {
        self.run(command, &[]);
        self.close();
        self.push(b'S', &[]);
        self.0
    }
}

/// The responses to a batch.
#[derive(Default)]
pub struct Results {
    /// The rows of all commands together. NULL is empty.
    pub rows: Vec<Vec<Vec<u8>>>,
    /// For each Describe, the bodies of ParameterDescription and RowDescription.
    pub descriptions: Vec<(Bytes, Option<Bytes>)>,
}

pub type Defaults = Option<Vec<Vec<Vec<u8>>>>;

pub struct Backend {
    pub peer: Peer,
    pub key: CancelKey,
    /// The major version.
    pub version: u32,
    /// What the server has reported to the proxy instead of the client.
    pub parameters: Parameters,
    /// Messages for the client.
    pub undelivered: Vec<u8>,
    /// The settings of the role and the database at the login, to which RESET returns. `None` if unreadable.
    pub defaults: Defaults,
}

impl Backend {
    /// Any method but SCRAM is refused: it would admit the proxy, and not the client. Returns the server's notices too.
    pub async fn log_in(
        (peer, binding): (Peer, Option<Vec<u8>>),
        startup: &Startup,
        keys: &Keys,
    ) -> Result<(Self, Vec<u8>), Failure> {
        let mut own = Self {
            peer,
            key: [0; 8],
            version: 0,
            parameters: Parameters::new(),
            undelivered: Vec::new(),
            defaults: None,
        };
        let offered = own.authentication(&startup.packet, 10).await?;
        let response = Response::new(&offered, binding.as_deref(), &random_hex::<18>().map_err(io::Error::from)?);
        let (mechanism, first) = (response.mechanism.as_bytes(), response.client_first.as_bytes());
        let first = message(b'p', &[mechanism, b"\0", &frames::length(first.len()), first]);
        let (last, signature) = response.prove(keys, &own.authentication(&first, 11).await?)?;
        signature.verify(&own.authentication(&message(b'p', &[last.as_bytes()]), 12).await?)?;
        own.authentication(&[], 0).await?;
        let mut notices = Vec::new();
        loop {
            match own.receive().await? {
                (b'K', body) => own.key = Fields(&body).array()?,
                (b'N', body) if notices.len() < MOST_UNDELIVERED => notices.extend(message(b'N', &[&body])),
                (b'Z', _) => break,
                _ => return Err(Malformed.into()),
            }
        }
        let version = own.parameters.get(&b"server_version"[..]).and_then(|text| str::from_utf8(text).ok());
        let major = version.and_then(|text| text.split(|c: char| !c.is_ascii_digit()).next()?.parse().ok());
        own.version = major.ok_or(Malformed)?;
        let mut batch = Batch::begin();
        batch.run("SET LOCAL search_path = pg_catalog, pg_temp", &[]);
        batch.run(DEFAULTS, &[]);
        own.defaults = match own.run(batch).await {
            Err(Failure::Statement(_)) => None,
            results => Some(results?.rows),
        };
        Ok((own, notices))
    }

    /// Sends a request, and returns the data of the Authentication message of this kind.
    async fn authentication(&mut self, request: &[u8], kind: u8) -> Result<Bytes, Failure> {
        self.peer.queue(request);
        match self.peer.receive(startup::LONGEST_PACKET).await? {
            (b'R', body) if body.starts_with(&[0, 0, 0, kind]) => Ok(body.slice(4..)),
            (b'E', body) => Err(Failure::Fatal(body)),
            _ => Err(Failure::Method),
        }
    }

    pub fn pid(&self) -> i32 {
        let [pid @ .., _, _, _, _] = self.key;
        i32::from_be_bytes(pid)
    }

    async fn receive(&mut self) -> Result<(u8, Bytes), Failure> {
        loop {
            match self.peer.receive(MOST_BYTES).await? {
                (b'S', body) => note_parameter(&mut self.parameters, &body)?,
                (b'A', body) => self.keep(b'A', &body)?,
                (b'E', body) if error_field(&body, b'V') != b"ERROR" => return Err(Failure::Fatal(body)),
                other => return Ok(other),
            }
        }
    }

    fn keep(&mut self, tag: u8, body: &[u8]) -> io::Result<()> {
        self.undelivered.extend(message(tag, &[body]));
        if self.undelivered.len() > MOST_UNDELIVERED { Err(io::Error::other("too many notifications")) } else { Ok(()) }
    }

    /// Collects notifications until the connection ends.
    pub async fn ended(&mut self) -> Failure {
        loop {
            match self.receive().await {
                Ok((b'N', _)) => {}
                Ok(_) => return Malformed.into(),
                Err(failure) => return failure,
            }
        }
    }

    /// Runs and commits a batch, or rolls it back.
    pub async fn run(&mut self, batch: Batch) -> Result<Results, Failure> {
        let result = self.exchange(&batch.end("COMMIT")).await;
        if matches!(result, Err(Failure::Statement(_))) {
            self.exchange(&Batch(Vec::new()).end("ROLLBACK")).await.map_err(io::Error::other)?;
        }
        result
    }

    async fn exchange(&mut self, requests: &[u8]) -> Result<Results, Failure> {
        self.peer.queue(requests);
        // The requests begin with Close. Whatever precedes its response belongs to the client.
        loop {
            match self.receive().await? {
                (b'3', _) => break,
                (b'N', _) => {}
                (b'Z', status) if *status == *b"I" => self.keep(b'Z', &status)?,
                _ => return Err(Malformed.into()),
            }
        }
        let (mut results, mut error, mut size) = (Results::default(), None, 0);
        while size <= MOST_BYTES {
            let (tag, body) = self.receive().await?;
            size += body.len();
            match tag {
                b'D' => {
                    let mut fields = Fields(&body);
                    let row = (0..fields.count()?).map(|_| Ok(fields.value()?.unwrap_or_default().to_vec()));
                    results.rows.push(row.collect::<Result<_, Malformed>>()?);
                }
                b't' => results.descriptions.push((body, None)),
                b'T' => results.descriptions.last_mut().ok_or(Malformed)?.1 = Some(body),
                b'E' => error = Some(Failure::Statement(body)),
                b'Z' => return error.map_or(Ok(results), Err),
                _ => {}
            }
        }
        Err(io::Error::other("the response is too large").into())
    }
}
