//! The state of a standby that follows a new leader, or reads the archive.

use crate::cluster::ArchiveAccess;
use crate::types::{Lsn, Mono};
use serde::{Deserialize, Serialize};

/// A standby's relation to the holder of the lock in a synchronous mode.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Attachment {
    /// The holder, and since when this standby has known it.
    pub holder: Option<(String, Mono)>,
    pub link: Link,
    /// What GET /patroni reports: the ballot for which it has detached, or 0. `None`: it cannot detach.
    pub ballot: Option<u64>,
    /// Since when it has waited to connect.
    pub waiting_since: Option<Mono>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Link {
    /// It may stream from a former primary.
    #[default]
    Unchecked,
    /// It has detached under this holder, and has connected to no other server since.
    Fenced,
    /// The attempt to detach failed.
    Unfenced,
}

/// What `restore_command` may fetch, and whether it holds up recovery.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ArchiveMemory {
    /// `None`: this process has not set it yet.
    pub access: Option<ArchiveAccess>,
    pub stall: Option<ArchiveStall>,
    pub closed_until: Option<Mono>,
    /// When the running server was last seen streaming.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub streamed_at: Option<Mono>,
}

/// The progress of a standby that does not stream.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ArchiveStall {
    pub leader: String,
    pub replayed: Lsn,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fetched: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fetch_pid: Option<i32>,
    pub since: Mono,
    /// How often the archive was closed without streaming starting.
    pub closings: u32,
}
