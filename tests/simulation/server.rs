//! The state of one model server: its data directory and its process.

use super::parts::{DiskProbe, Part};
use super::wal::Position;
use patroni::cluster::ArchiveAccess;
use patroni::cluster::{ControlState, Postmaster, StopMode};
use patroni::types::{Lsn, Mono, SystemId, Timeline};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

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
    pub logical: Option<super::model_slots::ModelSlot>,
    /// `synchronous_standby_names` in its files. All processes except the checkpointer read it immediately.
    pub sync_names: String,
    /// No primary has run on it since initdb.
    pub fresh: bool,
}

/// A stop in progress.
#[derive(Clone, Copy, Debug)]
pub struct Stopping {
    pub mode: StopMode,
    /// The time that the shutdown checkpoint still needs.
    pub checkpoint_left: Duration,
    /// The time that the archiver needs after that, or the rest of an immediate stop.
    pub exit_left: Duration,
    /// The control file says "shut down".
    pub shut: bool,
    /// The steps in which the checkpointer has written, and in which the archiver has.
    pub written: u64,
    pub archived: u64,
}

/// The parts of a server that are slow or hang.
#[derive(Clone, Copy, Debug, Default)]
pub struct Delays {
    /// The extra time of each checkpoint.
    pub checkpoint: Duration,
    pub checkpointer_hangs: bool,
    /// The time for the archiver's backlog.
    pub archiver: Duration,
    pub archiver_hangs: bool,
    pub has_built_in_archiver: bool,
    /// Existing sessions keep working.
    pub postmaster_hangs: bool,
    /// No commit completes.
    pub wal_disk_stalls: bool,
    pub is_catalog_locked: bool,
}

/// A replication client that is no member and lacks WAL, so that it prevents the shutdown checkpoint.
#[derive(Clone, Copy, Debug, Default)]
pub struct OutsideClient {
    pub is_logical: bool,
    /// How long it needs for the rest. `None`: it does not read.
    pub reads_for: Option<Duration>,
    /// How long a stop has waited for it.
    pub waited: Duration,
    pub pages: u64,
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
    /// `patroni.promotion` names this postmaster.
    pub has_promotion_record: bool,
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
    /// The checkpoint from which it started as a primary, until its first commit.
    pub commits_end: Option<Lsn>,
    /// When it last read its configuration.
    pub loaded_at: Mono,
    /// Its sessions end when this is dropped.
    pub sessions: Arc<()>,
    pub outside_client: Option<OutsideClient>,
}

#[derive(Default)]
pub struct Server {
    /// Its agent starts it with the placeholder if it has no other list.
    pub keeps_sync_names: bool,
    pub data: Option<Data>,
    pub extras: super::operations::disk::Extras,
    pub process: Option<Process>,
    pub has_pid_file: bool,
    pub delays: Delays,
    pub broken: BTreeSet<Part>,
    pub probe: DiskProbe,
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
    /// The postmaster reacts neither to new connections nor to signals other than SIGKILL.
    pub fn hangs(&self) -> bool {
        self.process.is_some() && (self.frozen || self.delays.postmaster_hangs)
    }

    pub fn checkpointer_hangs(&self) -> bool {
        self.delays.checkpointer_hangs || self.delays.wal_disk_stalls
    }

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
