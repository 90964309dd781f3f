//! The state of a change of leader: on the standby that holds the lock, and on the standbys that follow it.

use crate::cluster::{ArchiveAccess, Failover, Member, NameSet, Revision};
use crate::types::{Lsn, Mono, Timeline, UnchangedLsn};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// From the moment at which a standby has the lock until it is a primary.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Takeover {
    pub since: Mono,
    pub origin: Origin,
    /// The switchover that was due, or the manual failover to this member. Its key is cleared when the lock is taken.
    pub request: Option<Failover>,
    /// The members to ask. Their keys may have expired.
    pub members: Vec<Member>,
    /// The number under which it has asked for votes.
    pub ballot: Option<u64>,
    pub catch_up: Option<CatchUp>,
    pub stage: Stage,
    /// `pre_promote` has succeeded, and this was the newest timeline in the archive.
    pub prepared: Option<Timeline>,
    /// The election under the lock has shown that it has every acknowledged commit.
    #[serde(default, skip_serializing_if = "is_default")]
    pub has_all_commits: bool,
    /// It has the last record of a switchover, so the archive has nothing more.
    #[serde(default, skip_serializing_if = "is_default")]
    pub has_shutdown_checkpoint: bool,
    #[serde(default, skip_serializing_if = "is_default")]
    pub required_wal: Option<RequiredWal>,
    /// In a manual failover that keeps newer commits, how far the other standbys have the cluster's WAL.
    #[serde(default, skip_serializing_if = "is_default")]
    pub standby_wal: BTreeMap<String, Lsn>,
    /// Those of them that have WAL which this member could not get. They keep their data.
    #[serde(default, skip_serializing_if = "is_default")]
    pub left_ahead: NameSet,
    /// The Python members that come before it have left the lock to it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub replaces_python: bool,
}

/// The WAL that a promotion must not fork before.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequiredWal {
    /// The timeline of the holder's segments.
    pub timeline: Timeline,
    /// The confirmed position, or the end of the WAL that a switchover or a manual failover is to keep.
    pub until: Lsn,
    /// How far `pg_wal` was found intact.
    pub read_until: Lsn,
    /// The replay position while the next segment cannot be read.
    pub replay: Option<UnchangedLsn>,
}

/// How the standby came to hold the lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Origin {
    Elected,
    /// It won only because it can catch up from another standby.
    ElectedToCatchUp,
    /// The key had its name: its server or its agent was restarted within `ttl`, or the DCS was restored.
    Found,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Stage {
    Checking,
    /// It may be promoted while the `sync` key has this revision.
    Passed(Option<Revision>),
    /// It is not checked again.
    Final,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CatchUp {
    /// The position of the source at the start. A source that cannot detach may keep moving.
    pub goal: Lsn,
    #[serde(flatten, with = "PositionKeys")]
    pub position: UnchangedLsn,
    /// PostgreSQL streams only when it has replayed the WAL that it has, so replay is progress too.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replay: Option<UnchangedLsn>,
}

/// The keys of [`CatchUp::position`] in the journal.
#[derive(Serialize, Deserialize)]
#[serde(remote = "UnchangedLsn")]
struct PositionKeys {
    #[serde(rename = "position")]
    lsn: Lsn,
    #[serde(rename = "moved_at")]
    since: Mono,
}

impl Takeover {
    #[must_use]
    pub fn new(since: Mono, origin: Origin, request: Option<Failover>, members: Vec<Member>) -> Self {
        let stage = Stage::Checking;
        Self {
            since,
            origin,
            request,
            members,
            ballot: None,
            catch_up: None,
            stage,
            prepared: None,
            has_all_commits: false,
            has_shutdown_checkpoint: false,
            required_wal: None,
            standby_wal: BTreeMap::new(),
            left_ahead: NameSet::default(),
            replaces_python: false,
        }
    }

    #[must_use]
    pub fn is_manual_failover(&self) -> bool {
        self.request.as_ref().is_some_and(|request| request.leader.is_none())
    }
}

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

/// For fields that the journal omits.
pub(super) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}
