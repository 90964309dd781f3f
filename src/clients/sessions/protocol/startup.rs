//! The packets that a client sends before authentication.

use super::frames::{self, Fields};

/// The limit of PostgreSQL, without the length.
pub const LONGEST_PACKET: usize = 10_000;
/// The server truncates longer names.
pub const LONGEST_NAME: usize = 63;
const VERSION_3_0: [u8; 4] = [0, 3, 0, 0];
const CANCEL_REQUEST: [u8; 4] = 80_877_102_u32.to_be_bytes();
const SSL_REQUEST: [u8; 4] = 80_877_103_u32.to_be_bytes();
const GSSENC_REQUEST: [u8; 4] = 80_877_104_u32.to_be_bytes();
const INVALID: &str = "invalid startup packet";

/// A process ID and its secret.
pub type CancelKey = [u8; 8];

#[derive(Debug, PartialEq, Eq)]
pub enum Opening {
    Tls,
    Gss,
    Cancel(CancelKey),
    Startup(Startup),
}

#[derive(Debug, PartialEq, Eq)]
pub struct Startup {
    pub user: String,
    pub database: String,
    /// For the server. It names the user and the database once, so that both sides decide on the same login.
    pub packet: Vec<u8>,
    /// NegotiateProtocolVersion for a client that wants more than protocol 3.0, otherwise empty.
    pub negotiation: Vec<u8>,
}

/// Parses a packet without its length. The error is for the client.
pub fn parse(packet: &[u8]) -> Result<Opening, &'static str> {
    match packet.split_first_chunk().ok_or(INVALID)? {
        (&SSL_REQUEST, []) => Ok(Opening::Tls),
        (&GSSENC_REQUEST, []) => Ok(Opening::Gss),
        (&CANCEL_REQUEST, key) => key.try_into().map(Opening::Cancel).map_err(|_| INVALID),
        (version @ [0, 3, ..], parameters) => startup(*version, Fields(parameters)).map(Opening::Startup),
        _ => Err("the session port supports only protocol 3"),
    }
}

fn startup(version: [u8; 4], mut fields: Fields<'_>) -> Result<Startup, &'static str> {
    let (mut user, mut database, mut others, mut unknown) = ("", "", Vec::new(), Vec::new());
    while fields.0 != [0] {
        match (fields.string().map_err(|_| INVALID)?, fields.string().map_err(|_| INVALID)?) {
            (b"", _) => return Err(INVALID),
            (b"user", value) => user = name(value)?,
            (b"database", value) => database = name(value)?,
            (b"replication", b"0" | b"false" | b"off" | b"no") => {}
            (b"replication", _) => return Err("the session port does not carry replication; use the primary port"),
            (key, _) if key.starts_with(b"_pq_.") => unknown.push([key, b"\0"].concat()),
            (key, value) => others.extend([key, b"\0", value, b"\0"].concat()),
        }
    }
    if user.is_empty() {
        return Err("no user name in the startup packet");
    }
    let database = if database.is_empty() { user } else { database };
    let login = format!("user\0{user}\0database\0{database}\0");
    let packet = with_length(&[&VERSION_3_0, login.as_bytes(), &others, b"\0"]);
    let mut negotiation = Vec::new();
    if version != VERSION_3_0 || !unknown.is_empty() {
        negotiation = frames::message(b'v', &[&VERSION_3_0, &frames::length(unknown.len()), &unknown.concat()]);
    }
    Ok(Startup { user: user.to_owned(), database: database.to_owned(), packet, negotiation })
}

/// Invalid bytes in pg_hba.conf become U+FFFD, so a name with that character must not match them.
fn name(bytes: &[u8]) -> Result<&str, &'static str> {
    let is_plain =
        |name: &&str| name.len() <= LONGEST_NAME && !name.contains(|c: char| c.is_control() || c == '\u{fffd}');
    str::from_utf8(bytes).ok().filter(is_plain).ok_or("user and database must be at most 63 bytes of printable UTF-8")
}

fn with_length(parts: &[&[u8]]) -> Vec<u8> {
    frames::message(0, parts).split_off(1)
}

#[must_use]
pub fn tls_request() -> Vec<u8> {
    with_length(&[&SSL_REQUEST])
}

#[must_use]
pub fn cancel_request(key: CancelKey) -> Vec<u8> {
    with_length(&[&CANCEL_REQUEST, &key])
}
