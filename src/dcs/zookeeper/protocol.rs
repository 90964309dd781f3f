//! The requests and responses of ZooKeeper 3.4 and later.

use super::encoding::{Malformed, Reader, Writer};

mod kind {
    pub const CREATE: i32 = 1;
    pub const DELETE: i32 = 2;
    pub const EXISTS: i32 = 3;
    pub const GET_DATA: i32 = 4;
    pub const SET_DATA: i32 = 5;
    pub const GET_CHILDREN: i32 = 8;
    pub const SYNC: i32 = 9;
    pub const CHECK: i32 = 13;
    pub const MULTI: i32 = 14;
    pub const CLOSE: i32 = -11;
    pub const PING: i32 = 11;
    pub const AUTH: i32 = 100;
    pub const SASL: i32 = 102;
    pub const ERROR: i32 = -1;
}

/// Reserved message numbers (xids).
pub(super) const EVENT: i32 = -1;
pub(super) const PING: i32 = -2;
const AUTH: i32 = -4;

/// Any version.
const ANY: i32 = -1;

/// A request without its number.
#[derive(Clone, Debug)]
pub(super) struct Request {
    kind: i32,
    body: Vec<u8>,
}

/// An ACL entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Permission {
    pub bits: i32,
    pub scheme: String,
    pub id: String,
}

impl Permission {
    pub const READ: i32 = 1;
    pub const WRITE: i32 = 2;
    pub const CREATE: i32 = 4;
    pub const DELETE: i32 = 8;
    pub const ADMIN: i32 = 16;
    pub const ALL: i32 = 31;
}

impl Request {
    fn new(kind: i32, body: Writer) -> Self {
        Self { kind, body: body.bytes() }
    }

    /// A watch fires when the node is created, deleted or changed.
    pub fn exists(path: &str, watch: bool) -> Self {
        Self::new(kind::EXISTS, Writer::default().text(path).flag(watch))
    }

    pub fn get(path: &str) -> Self {
        Self::new(kind::GET_DATA, Writer::default().text(path).flag(false))
    }

    /// A watch fires when a child is created or deleted.
    pub fn children(path: &str, watch: bool) -> Self {
        Self::new(kind::GET_CHILDREN, Writer::default().text(path).flag(watch))
    }

    /// Makes later reads on the same connection as recent as the ZooKeeper leader's view.
    pub fn sync(path: &str) -> Self {
        Self::new(kind::SYNC, Writer::default().text(path))
    }

    /// An ephemeral node is deleted when its session ends.
    pub fn create(path: &str, data: &str, permissions: &[Permission], ephemeral: bool) -> Self {
        let count = i32::try_from(permissions.len()).unwrap_or(0);
        let head = Writer::default().text(path).text(data).int(count);
        let body = permissions.iter().fold(head, |body, p| body.int(p.bits).text(&p.scheme).text(&p.id));
        Self::new(kind::CREATE, body.int(i32::from(ephemeral)))
    }

    pub fn set(path: &str, data: &str, version: Option<i32>) -> Self {
        Self::new(kind::SET_DATA, Writer::default().text(path).text(data).int(version.unwrap_or(ANY)))
    }

    pub fn delete(path: &str, version: Option<i32>) -> Self {
        Self::new(kind::DELETE, Writer::default().text(path).int(version.unwrap_or(ANY)))
    }

    /// Valid only within [`Request::all`].
    pub fn check(path: &str, version: Option<i32>) -> Self {
        Self::new(kind::CHECK, Writer::default().text(path).int(version.unwrap_or(ANY)))
    }

    /// An atomic transaction. It always needs a majority, even if it changes nothing.
    pub fn all(requests: &[Self]) -> Self {
        let add = |body: Writer, request: &Self| body.int(request.kind).flag(false).int(-1).raw(&request.body);
        let body = requests.iter().fold(Writer::default(), add);
        Self::new(kind::MULTI, body.int(-1).flag(true).int(-1))
    }

    /// Ends the session.
    pub fn close() -> Self {
        Self::new(kind::CLOSE, Writer::default())
    }

    pub fn frame(&self, number: i32) -> Vec<u8> {
        Writer::default().int(number).int(self.kind).raw(&self.body).frame()
    }
}

pub(super) fn ping() -> Vec<u8> {
    Writer::default().int(PING).int(kind::PING).frame()
}

pub(super) fn auth(scheme: &str, credential: &str) -> Vec<u8> {
    Writer::default().int(AUTH).int(kind::AUTH).int(0).text(scheme).text(credential).frame()
}

/// One step of a SASL login. No other request is in flight, so any number will do.
pub(super) fn sasl(token: &str) -> Vec<u8> {
    Writer::default().int(0).int(kind::SASL).text(token).frame()
}

/// The first message of a connection. ID 0 creates a session.
pub(super) fn connect(id: i64, password: &[u8], timeout_ms: i32) -> Vec<u8> {
    let head = Writer::default().int(0).long(0).int(timeout_ms).long(id);
    // Do not accept read-only servers.
    head.buffer(if password.is_empty() { &[0; 16] } else { password }).flag(false).frame()
}

/// Parses the response to [`connect`]: session ID, password and timeout in milliseconds. A timeout of 0 or less means
/// that the session has expired.
pub(super) fn connected(frame: &[u8]) -> Result<(i64, Vec<u8>, i32), Malformed> {
    let mut reader = Reader(frame);
    reader.int()?;
    let timeout = reader.int()?;
    Ok((reader.long()?, reader.buffer()?.to_vec(), timeout))
}

/// Why a request was not applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Refusal {
    #[error("there is no such node")]
    NoNode,
    #[error("the node exists")]
    NodeExists,
    #[error("the node has another version")]
    BadVersion,
    #[error("the node has children")]
    NotEmpty,
    /// The session has expired or has moved to another server.
    #[error("the session has expired")]
    SessionExpired,
    #[error("no permission")]
    NoAuth,
    #[error("the permissions are invalid")]
    InvalidAcl,
    #[error("ZooKeeper error {0}")]
    Other(i32),
}

impl Refusal {
    fn of(code: i32) -> Option<Self> {
        Some(match code {
            0 => return None,
            -101 => Self::NoNode,
            -102 | -115 => Self::NoAuth,
            -103 => Self::BadVersion,
            -110 => Self::NodeExists,
            -111 => Self::NotEmpty,
            -112 | -118 => Self::SessionExpired,
            -114 => Self::InvalidAcl,
            code => Self::Other(code),
        })
    }
}

/// The relevant metadata of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Stat {
    /// The zxid of the last change.
    pub changed: i64,
    pub version: i32,
    /// The session that owns an ephemeral node, or 0.
    pub owner: i64,
    pub children: i32,
}

impl Stat {
    fn read(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        // Skips the creation zxid, the timestamps, the child and ACL versions, the data length and the child zxid.
        reader.skip::<8>()?;
        let changed = reader.long()?;
        reader.skip::<16>()?;
        let version = reader.int()?;
        reader.skip::<8>()?;
        let owner = reader.long()?;
        reader.skip::<4>()?;
        let children = reader.int()?;
        reader.skip::<8>()?;
        Ok(Self { changed, version, owner, children })
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Reply {
    pub number: i32,
    /// The server's latest zxid. For a write, it is the zxid of that write.
    pub transaction: i64,
    error: i32,
    body: Vec<u8>,
}

impl Reply {
    pub fn parse(frame: &[u8]) -> Result<Self, Malformed> {
        let mut reader = Reader(frame);
        let (number, transaction, error) = (reader.int()?, reader.long()?, reader.int()?);
        Ok(Self { number, transaction, error, body: reader.0.to_vec() })
    }

    pub fn refusal(&self) -> Option<Refusal> {
        Refusal::of(self.error)
    }

    /// Whether a request, or a part of a transaction, was refused for lack of permission.
    pub fn is_denied(&self) -> bool {
        self.transaction_refusal() == Some(Refusal::NoAuth)
    }

    /// Parses the response to `exists` or `set`.
    pub fn stat(&self) -> Result<Stat, Refusal> {
        self.refusal().map_or_else(|| Stat::read(&mut Reader(&self.body)).map_err(|_| Refusal::Other(0)), Err)
    }

    /// Parses the response to `get`.
    pub fn data(&self) -> Result<(Vec<u8>, Stat), Refusal> {
        if let Some(refusal) = self.refusal() {
            return Err(refusal);
        }
        let mut reader = Reader(&self.body);
        let data = reader.buffer().map(<[u8]>::to_vec);
        data.and_then(|data| Ok((data, Stat::read(&mut reader)?))).map_err(|_| Refusal::Other(0))
    }

    /// Parses the response to [`sasl`].
    pub fn token(&self) -> Result<String, Malformed> {
        Reader(&self.body).text()
    }

    /// Parses the response to `children`.
    pub fn names(&self) -> Result<Vec<String>, Refusal> {
        self.refusal().map_or_else(|| Reader(&self.body).texts().map_err(|_| Refusal::Other(0)), Err)
    }

    /// Why a transaction was rolled back, if it was.
    pub fn transaction_refusal(&self) -> Option<Refusal> {
        if self.error != 0 {
            return self.refusal();
        }
        let mut reader = Reader(&self.body);
        // Operations before the failed one report 0, and those after it report -2.
        while let (Ok(kind::ERROR), Ok(false), Ok(_), Ok(code)) =
            (reader.int(), reader.flag(), reader.int(), reader.int())
        {
            if code != 0 {
                return Refusal::of(code);
            }
        }
        None
    }
}

/// The path of a watch event, or `None` for a session event.
pub(super) fn event(reply: &Reply) -> Result<Option<String>, Malformed> {
    let mut reader = Reader(&reply.body);
    let (kind, _state) = (reader.int()?, reader.int()?);
    Ok((kind > 0).then_some(reader.text()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reply(error: i32, body: Writer) -> Reply {
        Reply::parse(&Writer::default().int(7).long(9).int(error).raw(&body.bytes()).bytes()).unwrap()
    }

    fn stat() -> Writer {
        Writer::default().long(1).long(2).long(3).long(4).int(5).int(6).int(7).long(8).int(9).int(10).long(11)
    }

    #[test]
    fn responses_are_read() {
        let expected = Stat { changed: 2, version: 5, owner: 8, children: 10 };
        assert_eq!(reply(0, stat()).stat(), Ok(expected));
        let data = reply(0, Writer::default().text("x").raw(&stat().bytes()));
        assert_eq!((data.data(), data.transaction), (Ok((b"x".to_vec(), expected)), 9));
        assert_eq!(reply(-101, Writer::default()).data(), Err(Refusal::NoNode));
        assert_eq!(reply(0, Writer::default()).stat(), Err(Refusal::Other(0)));
        assert_eq!(reply(0, Writer::default().int(1).text("a")).names(), Ok(vec!["a".to_owned()]));
    }

    #[test]
    fn a_transaction_reports_which_part_was_refused() {
        let error = |body: Writer, code| body.int(-1).flag(false).int(code).int(code);
        let refused = [0, -110, -2].into_iter().fold(Writer::default(), error).int(-1).flag(true).int(-1);
        assert_eq!(reply(0, refused).transaction_refusal(), Some(Refusal::NodeExists));
        let done = Writer::default().int(13).flag(false).int(0).int(-1).flag(true).int(-1);
        assert_eq!(reply(0, done).transaction_refusal(), None);
        assert_eq!(reply(-112, Writer::default()).transaction_refusal(), Some(Refusal::SessionExpired));
    }
}
