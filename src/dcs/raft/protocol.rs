//! What the nodes of the embedded store and their clients say to each other, and what stands in the replicated log.
//!
//! All of it is JSON, on the wire and on disk. A field may be added if it has a default; nothing may change its meaning:
//! members of two versions work together during an upgrade.

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use std::time::Duration;

/// A node of the store. Drawn at random when its data directory is made, so a node that lost its disk is another node.
pub type NodeId = u64;

/// A session keeps the keys that are bound to it for as long as it is heard of.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionLife {
    /// Drawn at random by its owner.
    pub id: u64,
    /// It ends when it was not heard of for so many milliseconds.
    pub ttl_ms: u64,
}

/// Over what a key may be written.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Expect {
    /// Whatever is there.
    Anything,
    /// Nothing is there.
    Absent,
    /// This version is there.
    Version(u64),
}

/// One change of the store, as it stands in the log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Command {
    /// Drawn at random for each change. One that arrives twice is carried out once, and answered the same again. So what
    /// its sender reckons from it (the end of his session) counts from before he sent it for the first time.
    pub id: u64,
    /// Who writes, for the sake of watches: nobody is woken by his own hand. 0: nobody.
    pub writer: u64,
    /// Kept alive, or begun, before anything else is done.
    pub session: Option<SessionLife>,
    /// What is to be done.
    pub action: Action,
}

/// What a change does.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Action {
    /// Nothing beyond keeping the session alive.
    KeepAlive,
    /// Writes a key. One that is bound to the same session and has the same value is left as it is, with its version.
    Put {
        /// The key.
        key: String,
        /// The value.
        value: String,
        /// Only over this.
        expect: Expect,
        /// Whether the key ends with the command's session.
        bound: bool,
    },
    /// Makes sure that a key has this value and is bound to the command's session. Refused when it has another value.
    Hold {
        /// The key.
        key: String,
        /// The value.
        value: String,
    },
    /// Deletes a key. Done already when it is not there. One of which it is not known what became of it may still be under
    /// way, and would delete a key that is held again: so it names the version, and after it the key is held under another
    /// session, which gives it a new one.
    Delete {
        /// The key.
        key: String,
        /// Only if it has this value.
        value: Option<String>,
        /// Only if it has this version.
        version: Option<u64>,
    },
    /// Deletes all keys that begin so.
    DeletePrefix {
        /// The beginning.
        prefix: String,
    },
    /// Ends a session with the keys that are bound to it.
    EndSession {
        /// Which.
        id: u64,
    },
    /// Ends sessions whose time has come, unless they were heard of since: each with its last sign of life
    /// ([`super::state::SessionRecord::heard`]). Proposed by the leading node alone.
    Expire {
        /// Session and last sign of life.
        sessions: Vec<(u64, u64)>,
    },
}

/// Why a change was not made.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Refusal {
    /// The key is not as expected.
    Changed,
    /// The key has this value.
    Held(String),
}

/// What became of a change: the version of the key (or of the store, where there is no one key), or why it was not made.
pub type Applied = Result<u64, Refusal>;

/// A key as it is read.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Item {
    /// The key.
    pub key: String,
    /// Its value.
    pub value: String,
    /// Its version: the store's revision when it was written last.
    pub version: u64,
    /// The session that it is bound to; 0: none.
    pub session: u64,
}

/// What happened to a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    /// It is new.
    Created,
    /// It was written over.
    Modified,
    /// It was deleted, or ended with its session.
    Deleted,
}

/// A change as watches hear of it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Change {
    /// The store's revision that it made.
    pub revision: u64,
    /// Which key.
    pub key: String,
    /// What happened.
    pub kind: Kind,
    /// [`Command::writer`].
    pub writer: u64,
}

/// A question to a node.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Question {
    /// How long the asker waits, in milliseconds. What was not begun by then is not done any more.
    pub budget_ms: u64,
    /// Whether another node passed this on: it is not passed on again.
    #[serde(default)]
    pub forwarded: bool,
    /// What is asked.
    pub request: Request,
}

impl Question {
    /// A question by a client.
    #[must_use]
    pub fn new(budget: Duration, request: Request) -> Self {
        Self { budget_ms: u64::try_from(budget.as_millis()).unwrap_or(u64::MAX), forwarded: false, request }
    }

    /// How long the asker waits.
    #[must_use]
    pub const fn budget(&self) -> Duration {
        Duration::from_millis(self.budget_ms)
    }
}

/// What can be asked of a node. Reads, writes and changes of the membership are passed on to the leading node.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Request {
    /// All keys that begin so, as a majority of the nodes agrees on now. Answered by [`Answer::Items`].
    Read {
        /// The beginning.
        prefix: String,
    },
    /// A change. Answered by [`Answer::Applied`].
    Write(Command),
    /// Waits for changes of keys that begin so after a revision, as this node hears of them. Answered by
    /// [`Answer::Changes`], at the latest shortly before the budget is over.
    Watch {
        /// The beginning.
        prefix: String,
        /// What is known already.
        after: u64,
    },
    /// How this node is. Answered by [`Answer::Status`].
    Status,
    /// Takes up a node, in the place of one with the same address if there is one. Answered by [`Answer::Done`].
    Join {
        /// The node.
        node: NodeId,
        /// Its `self_addr`.
        address: String,
    },
    /// Removes the node with this address. It stays outside until it is started again: then it joins as any node does that
    /// is configured for the store. Answered by [`Answer::Done`].
    Remove {
        /// Its `self_addr`.
        address: String,
    },
    /// Raft itself, for this very node: another one that has taken its address refuses it. The content is openraft's,
    /// as JSON. Answered by [`Answer::Raft`].
    Raft {
        /// For whom.
        target: NodeId,
        /// Which call: `append`, `vote` or `snapshot`.
        call: String,
        /// The call's content.
        content: Box<RawValue>,
    },
}

/// A node's answer.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Answer {
    /// To [`Request::Read`].
    Items {
        /// The store's revision.
        revision: u64,
        /// The keys, in their order.
        items: Vec<Item>,
    },
    /// To [`Request::Write`].
    Applied(Applied),
    /// To [`Request::Watch`].
    Changes {
        /// Up to this revision all is told.
        revision: u64,
        /// `None`: so much has happened that it is not known any more.
        changes: Option<Vec<Change>>,
        /// The node is in touch with the majority again (or for the first time): it is worth a look at the store, whether
        /// or not anything changed.
        #[serde(default)]
        regained: bool,
    },
    /// To [`Request::Status`].
    Status(NodeStatus),
    /// To [`Request::Join`] and [`Request::Remove`].
    Done,
    /// To [`Request::Raft`].
    Raft(Box<RawValue>),
    /// It was not done, or perhaps.
    Failed(Failure),
}

/// Why there is no proper answer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "snake_case")]
pub enum Failure {
    /// Surely not done; another time or another node may do it.
    #[error("{0}")]
    NotDone(String),
    /// Perhaps done. A change may be sent again as it is: its id keeps it from being carried out twice.
    #[error("{0}")]
    Unknown(String),
    /// Surely not done, and trying again does not help.
    #[error("{0}")]
    Refused(String),
}

/// How a node is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeStatus {
    /// The node.
    pub node: NodeId,
    /// Its `self_addr`.
    pub address: String,
    /// Whether it belongs to a store already.
    pub initialized: bool,
    /// The addresses that its configuration names, with its own, sorted.
    pub configured: Vec<String>,
    /// Who leads, as far as it knows.
    pub leader: Option<NodeId>,
    /// Raft's term.
    pub term: u64,
    /// Last entry of the log that it has carried out.
    pub applied: u64,
    /// Where its log ends. Nobody with less is elected by it.
    #[serde(default)]
    pub log: LogEnd,
    /// The store's members.
    pub members: Vec<StoreMember>,
}

/// The last entry of a log. Of two nodes, the one with the greater end has all that was ever committed by the other's.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LogEnd {
    /// The term in which it was written.
    pub term: u64,
    /// Who led then.
    pub leader: NodeId,
    /// Its place.
    pub index: u64,
}

/// A member of the store as all of them know it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreMember {
    /// The node.
    pub node: NodeId,
    /// Its `self_addr`.
    pub address: String,
    /// Whether it votes; one that is being taken up does not yet.
    pub voter: bool,
}
