//! The messages between nodes and clients of the embedded store, and the entries of the replicated log.
//!
//! Everything is JSON, on the wire and on disk. A field may be added if it has a default. Nothing may change its
//! meaning, because members of two versions work together during an upgrade.

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use std::time::Duration;

/// Chosen at random when the node's file is created, so a node that lost its disk is a new node.
pub type NodeId = u64;

/// A session keeps the keys bound to it as long as it is renewed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionLease {
    /// Chosen at random by its owner.
    pub id: u64,
    pub ttl_ms: u64,
}

/// The precondition of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Expect {
    Anything,
    Absent,
    Version(u64),
}

/// A log entry that changes the store.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Command {
    /// Chosen at random. A command that arrives twice is applied once and gets the same response. The sender must
    /// therefore count its session's TTL from before the first attempt.
    pub id: u64,
    /// Identifies the client, so that its watch ignores its own writes. 0 for none.
    pub writer: u64,
    /// Renewed or created before the action is applied.
    pub session: Option<SessionLease>,
    pub action: Action,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Action {
    /// Only renews the session.
    KeepAlive,
    /// Writes a key. A key with the same value that is bound to the same session keeps its version.
    Put {
        key: String,
        value: String,
        expect: Expect,
        /// Whether the key is bound to the command's session.
        bound: bool,
    },
    /// Ensures that a key has this value and is bound to the command's session. Refused if it has another value.
    Hold {
        key: String,
        value: String,
    },
    /// Deletes a key. Succeeds if it is missing. A deletion with an unknown outcome may still be in flight, and could
    /// delete a key that has been acquired again. So it names the version, and the client afterwards holds the key
    /// under a new session, which gives it a new version.
    Delete {
        key: String,
        /// Only if it has this value.
        value: Option<String>,
        /// Only if it has this version.
        version: Option<u64>,
    },
    DeletePrefix {
        prefix: String,
    },
    /// Ends a session and deletes the keys bound to it.
    EndSession {
        id: u64,
    },
    /// Ends expired sessions, unless renewed since the given index ([`super::state::SessionRecord::renewal_index`]).
    /// Only the Raft leader proposes it.
    Expire {
        /// Session ID and log index of its last renewal.
        sessions: Vec<(u64, u64)>,
    },
}

/// Why a command was refused.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Refusal {
    /// The precondition does not hold.
    Changed,
    /// The key has this other value.
    Held(String),
}

/// The result of a command: the key's version (or the store's revision if there is no single key), or the refusal.
pub type Applied = Result<u64, Refusal>;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Item {
    pub key: String,
    pub value: String,
    /// The store's revision at the key's last write.
    pub version: u64,
    /// The session that it is bound to, or 0.
    pub session: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    Created,
    Modified,
    /// Deleted explicitly or with its session.
    Deleted,
}

/// A watch event.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Change {
    /// The revision that the change produced.
    pub revision: u64,
    pub key: String,
    pub kind: Kind,
    /// [`Command::writer`].
    pub writer: u64,
}

/// A request to a node, with its timeout.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Envelope {
    /// How long the sender waits. Work that has not started by then is dropped.
    pub budget_ms: u64,
    /// A forwarded request is not forwarded again.
    #[serde(default)]
    pub forwarded: bool,
    /// With a forwarded read, the revision of the forwarding node's own copy. If the store is still at that revision,
    /// the response is [`Response::Done`] instead of the keys.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub has_revision: Option<u64>,
    pub request: Request,
}

impl Envelope {
    #[must_use]
    pub fn new(time_limit: Duration, request: Request) -> Self {
        let budget_ms = u64::try_from(time_limit.as_millis()).unwrap_or(u64::MAX);
        Self { budget_ms, forwarded: false, has_revision: None, request }
    }

    #[must_use]
    pub const fn time_limit(&self) -> Duration {
        Duration::from_millis(self.budget_ms)
    }
}

/// Reads, writes and membership changes are forwarded to the Raft leader.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Request {
    /// A quorum read of all keys with this prefix. The response is [`Response::Items`].
    Read { prefix: String },
    /// The response is [`Response::Applied`].
    Write(Command),
    /// Waits until this node applies changes after a revision to keys with this prefix. The response is
    /// [`Response::Changes`], sent shortly before the timeout ends at the latest.
    Watch {
        prefix: String,
        /// The last revision that the client knows.
        after: u64,
    },
    /// The response is [`Response::Status`].
    Status,
    /// Adds a node, replacing any with the same address. The response is [`Response::Done`].
    Join {
        node: NodeId,
        /// The node's `self_addr`.
        address: String,
        /// The node knows that it is a spare voter, so it gets no vote by joining.
        #[serde(default)]
        is_spare: bool,
    },
    /// Removes the node with this address. If it is restarted, it joins again like any configured node. The response is
    /// [`Response::Done`].
    Remove {
        /// The node's `self_addr`.
        address: String,
    },
    /// An openraft RPC as JSON. Only `target` accepts it, not another node that has taken its address. The response is
    /// [`Response::Raft`].
    Raft {
        target: NodeId,
        /// `append`, `vote`, `snapshot` or `transfer`.
        call: String,
        content: Box<RawValue>,
    },
}

/// A node's response.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Response {
    Items {
        /// The store's revision.
        revision: u64,
        /// Sorted by key.
        items: Vec<Item>,
    },
    Applied(Applied),
    Changes {
        /// The changes are complete up to this revision.
        revision: u64,
        /// `None` if the node no longer has all the changes.
        changes: Option<Vec<Change>>,
        /// The node has gained or regained contact with the majority, so the client should read the store even if
        /// nothing changed.
        #[serde(default)]
        regained: bool,
    },
    Status(NodeStatus),
    Done,
    Raft(Box<RawValue>),
    Failed(Failure),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "snake_case")]
pub enum Failure {
    /// Certainly not applied. A later attempt or another node may succeed.
    #[error("{0}")]
    NotDone(String),
    /// Possibly applied. A command may be resent unchanged, because its ID prevents it from being applied twice.
    #[error("{0}")]
    Unknown(String),
    /// Certainly not applied. Retrying does not help.
    #[error("{0}")]
    Refused(String),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeStatus {
    pub node: NodeId,
    /// The node's `self_addr`.
    pub address: String,
    /// Whether it already belongs to a store.
    pub initialized: bool,
    /// The sorted addresses from its configuration, including its own.
    pub configured: Vec<String>,
    /// The Raft leader, if this node is in contact with it.
    pub leader: Option<NodeId>,
    pub term: u64,
    /// The index of the last applied entry.
    pub applied: u64,
    /// The node does not vote for a candidate whose log ends earlier.
    #[serde(default)]
    pub log: LogEnd,
    pub members: Vec<StoreMember>,
}

/// The ID of a log's last entry. Of two nodes, the one with the greater ID has every committed entry of the other.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LogEnd {
    pub term: u64,
    /// The leader in that term.
    pub leader: NodeId,
    pub index: u64,
}

/// An entry of the membership.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreMember {
    pub node: NodeId,
    /// The node's `self_addr`.
    pub address: String,
    /// A joining node does not vote yet, and a spare voter may not.
    pub voter: bool,
}
