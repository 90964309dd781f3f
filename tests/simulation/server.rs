//! The state of one model server: its data directory and its process.

use super::wal::Position;
use patroni::cluster::ArchiveAccess;
use patroni::cluster::{ControlState, Postmaster, StopMode};
use patroni::types::{Lsn, Mono, SystemId, Timeline};
use std::collections::BTreeMap;

/// The upstream of a standby, in its files or in its running process.
#[derive(Clone, Debug, PartialEq)]
pub struct Source {
    pub name: String,
    pub slot: Option<String>,
}

#[derive(Clone, Debug)]
pub struct Data {
    pub system_id: SystemId,
    /// The end of the log that is on disk.
    pub end: Position,
    /// The end of what has been replayed.
    pub replayed: Lsn,
    pub control: ControlState,
    pub checkpoint: Lsn,
    pub checkpoint_timeline: Timeline,
    /// The newest timeline with a history file: a promotion begins the one after it.
    pub newest_timeline: Timeline,
    pub standby_signal: bool,
    pub upstream: Option<Source>,
    pub slots: BTreeMap<String, Option<Lsn>>,
    /// `synchronous_standby_names` in its files. All processes except the checkpointer read it immediately.
    pub sync_names: String,
    /// No primary has run on it since initdb.
    pub fresh: bool,
}

/// A stop in progress.
#[derive(Clone, Copy, Debug)]
pub struct Stopping {
    pub mode: StopMode,
    /// When control data says "shut down".
    pub shut_at: Mono,
    /// When the postmaster exits.
    pub exit_at: Mono,
    pub shut: bool,
}

#[derive(Clone, Debug)]
pub struct Process {
    pub postmaster: Postmaster,
    pub started: Mono,
    pub ready_at: Mono,
    pub in_recovery: bool,
    pub upstream: Option<Source>,
    pub streaming: bool,
    /// The next attempt to connect to the upstream, while it does not stream.
    pub connect_at: Mono,
    /// The end of WAL that was received from a twin timeline. It is confirmed but cannot be replayed.
    pub unusable: Option<Lsn>,
    pub promote_at: Option<Mono>,
    /// When its promotion ended.
    pub promoted: Option<Mono>,
    /// The lowest number that the promotion may give its timeline.
    pub promote_to: Option<Timeline>,
    pub stopping: Option<Stopping>,
    /// When a standby has replayed the WAL that was on its disk at startup. Until then it reports less than it has.
    pub replayed_at: Mono,
    /// When commits begin to wait for the list of synchronous standbys. The list is displayed immediately.
    pub waits_at: Mono,
    /// When that becomes observable.
    pub seen_waiting_at: Mono,
    /// Bytes of commits whose clients still wait.
    pub in_flight: u64,
}

#[derive(Default)]
pub struct Server {
    pub data: Option<Data>,
    pub extras: super::operations::disk::Extras,
    pub process: Option<Process>,
    /// SIGSTOP: the server makes no progress and reacts only to SIGKILL.
    pub frozen: bool,
    /// Reads and writes of files hang.
    pub dead_disk: bool,
    /// This server cannot open a replication connection.
    pub lagging: bool,
    /// Its replication connection stays open, but no WAL arrives.
    pub stream_stalled: bool,
    /// What its agent lets `restore_command` fetch.
    pub archive_access: ArchiveAccess,
}

impl Server {
    /// Connections are accepted.
    pub fn ready(&self, now: Mono) -> bool {
        !self.frozen && self.process.as_ref().is_some_and(|p| p.stopping.is_none() && now >= p.ready_at)
    }

    /// Commits are accepted.
    pub fn writable(&self, now: Mono) -> bool {
        self.ready(now) && self.process.as_ref().is_some_and(|p| !p.in_recovery)
    }

    /// It accepts connections as a standby.
    pub fn is_standby(&self, now: Mono) -> bool {
        self.ready(now) && !self.writable(now)
    }

    /// The position that it reports as received.
    pub fn received(&self) -> Option<Lsn> {
        let unusable = self.process.as_ref().and_then(|p| p.unusable);
        self.end().map(|end| end.lsn.max(unusable.unwrap_or_default()))
    }

    /// The end of the WAL that it can replay.
    pub fn end(&self) -> Option<Position> {
        self.data.as_ref().map(|d| d.end)
    }
}
