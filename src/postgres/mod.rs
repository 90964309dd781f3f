//! All access to the PostgreSQL server, its files and its binaries, behind [`PostgresControl`].
//!
//! Each operation is a single step with a timeout. The supervisor (`actors/supervisor/`) combines them into jobs.

pub mod archiving;
pub mod backup;
mod blockers;
pub mod claim;
pub mod configuration;
pub mod connection;
pub mod data_dir;
pub mod debian;
mod detach;
pub mod files;
mod inspector;
pub mod instance;
pub mod monitoring;
pub mod mpp;
pub mod process;
mod programs;
mod promotion;
pub mod provision;
mod replica;
mod server;
pub mod slots;
#[cfg(test)]
mod test_settings;
mod timelines;
pub mod upgrade;

pub use connection::session::SessionEnd;
pub use server::Server;

use crate::cluster::operation::{Operation, RestoreReport, RestoreTask, TaskReport, UpgradeTask};
use crate::cluster::{
    ArchiveAccess, CallbackEvent, History, NodeStatus, PendingRestart, Postmaster, Progress, Readiness, Role,
    SenderProcess, SenderProgress, SenderWal, ServerCheckup, ServerFacts, ServerProbe, SlotCopy, SlotPlan, SlotReport,
    StopMode, SyncNames, Upstream, WalSender, WantedSlot,
};
use crate::config::Settings;
use crate::net::HttpOptions;
use crate::types::{Lsn, PgVersion, Timeline};
use async_trait::async_trait;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PgError {
    /// The server does not respond, or rejects connections.
    #[error("{0}")]
    NoConnection(String),
    #[error("{0}")]
    Sql(String),
    /// A binary or script failed or could not be executed.
    #[error("{0}")]
    Program(String),
    /// A file or directory could not be read or written.
    #[error("{0}")]
    File(String),
    /// The step timed out.
    #[error("{0}")]
    TimedOut(String),
    #[error("cancelled")]
    Cancelled,
}

/// A flag that a job's owner sets to cancel long steps. Running commands get SIGTERM, then SIGKILL after 10 s.
pub type Cancel = tokio::sync::watch::Receiver<bool>;

/// How a server is to be started.
#[derive(Clone, Debug, PartialEq)]
pub enum StartAs {
    /// Without writing recovery files, so the server keeps its previous role.
    Primary,
    /// As a standby.
    Standby {
        /// The server to stream from, if any.
        upstream: Option<Box<Upstream>>,
    },
    /// After a custom bootstrap, with the method's recovery settings until recovery ends.
    CustomRecovery { recovery: indexmap::IndexMap<String, String> },
}

/// The result of pg_rewind.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RewindEnd {
    /// The data directory can now follow the leader.
    Done,
    /// The leader is unreachable or not ready, or the run was cancelled. It can be retried.
    TryAgain(String),
    Failed(String),
}

/// What a leader reported about itself (see [`crate::ha::Outcome::LeaderPoint`]).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaderPoint {
    /// The leader accepts writes.
    pub read_write: bool,
    /// The timeline from IDENTIFY_SYSTEM.
    pub timeline: Timeline,
    /// The position from IDENTIFY_SYSTEM.
    pub lsn: Lsn,
    /// Lines of TIMELINE_HISTORY: timeline and switch point.
    pub history: Vec<(Timeline, Lsn)>,
}

/// Where a stopped server's WAL ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShutdownPoint {
    /// Location of the shutdown checkpoint.
    pub checkpoint: Lsn,
    /// The position to publish: the preceding WAL switch record if there is one, otherwise the checkpoint.
    pub release: Lsn,
}

/// Operations on a server and its files. Implemented for real servers and for the simulation.
#[async_trait(?Send)]
pub trait PostgresControl {
    /// Adopts new settings, at startup and after each reload. Changes no file.
    fn configure(&self, settings: Arc<Settings>);

    /// Claims the data directory for this agent, or fails with the current holder. Must succeed before anything in the
    /// directory is modified.
    async fn claim_data_dir(&self) -> Result<(), PgError> {
        Ok(())
    }

    /// Inspects the data directory, the control file and the process, without a connection. Runs pg_controldata only if
    /// the control file has changed.
    async fn look(&self) -> ServerFacts;

    /// Resolves when this postmaster has exited (pidfd, no polling).
    async fn exited(&self, postmaster: Postmaster);

    /// Runs the status query: 3 s to connect, 2 s for the statement, one retry.
    async fn status(&self) -> Result<NodeStatus, PgError>;

    /// The flush position of a primary, by a query that reads no table. `None` before PostgreSQL 10.
    async fn wal_flush(&self) -> Result<Option<(Lsn, crate::cluster::WalFlush)>, PgError> {
        Ok(None)
    }

    /// Reports when the session that ran the last status query closes.
    fn status_session(&self) -> SessionEnd {
        SessionEnd::default()
    }

    /// The `server_version` from the last connection; `None` before the first one.
    fn told_version(&self) -> Option<PgVersion> {
        None
    }

    /// When the running server last loaded its configuration, for any reason. The string is only compared for changes.
    fn configuration_loaded(&self) -> Option<String> {
        None
    }

    /// Whether `postmaster.pid` exists. A crash leaves it behind; a clean shutdown does not.
    fn has_pid_file(&self) -> bool {
        true
    }

    /// The progress of a running base backup or rewind.
    fn progress(&self) -> tokio::sync::watch::Receiver<Option<Progress>> {
        tokio::sync::watch::channel(None).1
    }

    /// Checks disks, certificates, slots and settings for `patronictl doctor`. Takes at most 7 s.
    async fn checkup(&self) -> ServerCheckup {
        ServerCheckup { missing: vec!["this kind of server cannot be checked".to_owned()], ..ServerCheckup::default() }
    }

    /// Equivalent to pg_isready.
    async fn readiness(&self) -> Readiness;

    /// Writes postgresql.conf, pg_hba.conf, pg_ident.conf and the recovery settings for the next start.
    async fn write_config(&self, start: &StartAs) -> Result<(), PgError>;

    /// Rewrites the files after a settings change. Returns whether the server must reload.
    async fn rewrite_config(&self) -> Result<bool, PgError>;

    async fn reload(&self) -> Result<(), PgError>;

    /// Reloads, and returns when the server has read its files.
    async fn confirm_reload(&self) -> Result<(), PgError> {
        self.reload().await
    }

    /// Writes the record of an upgrade, a switch or a restore durably to the data directory.
    async fn save_upgrade(&self, _record: &Operation) -> Result<(), PgError> {
        Err(PgError::File("this kind of server is not upgraded".to_owned()))
    }

    async fn saved_upgrade(&self) -> Result<Operation, PgError> {
        Err(PgError::File("this kind of server is not upgraded".to_owned()))
    }

    async fn saved_restore(&self) -> Result<Operation, PgError> {
        Err(PgError::File("this kind of server is not restored".to_owned()))
    }

    /// Does this member's work in a point-in-time restore.
    async fn restore(&self, _: &RestoreTask, _: &backup::Activity, _: Cancel) -> Result<RestoreReport, PgError> {
        Err(PgError::Program("this kind of server is not restored".to_owned()))
    }

    /// Parameters that need a restart (pending_restart of pg_settings, and the command line).
    async fn pending_restart(&self) -> Result<PendingRestart, PgError>;

    /// Starts the postmaster, detached, with the controlled parameters on its command line. Does not wait for
    /// readiness.
    async fn launch(&self, start: &StartAs) -> Result<Postmaster, PgError>;

    /// Signals the postmaster to stop.
    async fn signal_stop(&self, postmaster: Postmaster, mode: StopMode) -> Result<(), PgError>;

    /// Sends SIGKILL to the postmaster and all other server processes, and returns when none is left.
    async fn kill_all(&self, postmaster: Postmaster, time_limit: Duration) -> Result<(), PgError>;

    /// Whether all client backends have exited. WAL senders do not count.
    async fn no_clients(&self, postmaster: Postmaster) -> bool;

    /// Whether a server that was told to stop fast has no process left that can commit, and will start none.
    async fn writes_have_ended(&self, _postmaster: Postmaster, _senders: &[WalSender]) -> bool {
        false
    }

    /// Returns when the postmaster has responded to a new connection in any way, or the attempt has failed locally.
    async fn await_new_connection(&self) {}

    /// Returns when another member's server has responded to a new connection. It also returns if the port cannot be
    /// reached.
    async fn await_response_of(&self, _server: &Upstream) {}

    /// The WAL senders. A fast shutdown waits until each client has confirmed everything.
    async fn wal_senders(&self) -> Result<Vec<WalSender>, PgError> {
        Ok(Vec::new())
    }

    /// Terminates a WAL sender. Returns whether it was still running.
    fn end_sender(&self, _sender: SenderProcess) -> bool {
        false
    }

    /// All WAL senders. This needs no connection, so it works during a shutdown.
    async fn sender_progress(&self, _postmaster: Postmaster) -> Vec<SenderProgress> {
        Vec::new()
    }

    /// The bytes that the checkpointer has written so far, as a measure of the progress of a shutdown.
    async fn checkpointer_writes(&self, _postmaster: Postmaster) -> Option<u64> {
        None
    }

    /// The I/O of the archiver and the WAL senders, as a measure of progress after the shutdown checkpoint.
    async fn shipping_io(&self, _postmaster: Postmaster) -> Option<u64> {
        None
    }

    /// Whether `archive_command` is the built-in one, which leaves no partial file if it is interrupted.
    fn has_built_in_archiver(&self) -> bool {
        false
    }

    /// The number of files that wait to be archived. `None` if that cannot be read.
    async fn archive_backlog(&self) -> Option<usize> {
        None
    }

    /// Records what an immediate stop is about to interrupt.
    async fn before_abort(&self, _postmaster: Postmaster) {}

    /// The I/O of the startup process and of its `restore_command`, as a measure of the progress of a start.
    async fn startup_io(&self, _postmaster: Postmaster) -> Option<u64> {
        None
    }

    /// Waits until the WAL receiver has exited. Returns `false` at once if there is none.
    async fn receiver_exited(&self, _postmaster: Postmaster) -> bool {
        false
    }

    /// Ends a standby's sleep between two attempts to get WAL.
    fn wake_recovery(&self, _postmaster: Postmaster) {}

    /// Terminates the sessions that block WAL replay.
    async fn end_recovery_conflicts(&self) -> Result<(), PgError> {
        Ok(())
    }

    /// Where the WAL ends, if the cluster state is "shut down".
    async fn shutdown_point(&self) -> Option<ShutdownPoint>;

    /// CHECKPOINT, without a statement timeout but within `time_limit`.
    async fn checkpoint(&self, time_limit: Duration) -> Result<(), PgError>;

    /// Requests promotion. The new timeline gets the number `timeline` or a higher one.
    async fn promote(&self, timeline: Option<Timeline>) -> Result<(), PgError>;

    /// Whether [`PostgresControl::archive_placeholders`] should run, according to the last status. Does no I/O.
    fn placeholders_due(&self) -> bool {
        false
    }

    /// One attempt to archive the placeholder history files of skipped timeline numbers. Failures are logged.
    async fn archive_placeholders(&self) {}

    /// The local work on gaps in the WAL archive.
    fn archive_keeper(&self) -> Option<std::rc::Rc<archiving::ArchiveKeeper>> {
        None
    }

    /// Runs `pre_promote`. An error vetoes the promotion.
    async fn pre_promote(&self, cancel: Cancel) -> Result<(), PgError>;

    /// Whether the configured `restore_command` delivers the history file of this timeline.
    async fn is_archived(&self, _timeline: Timeline, _cancel: Cancel) -> bool {
        false
    }

    /// Sets which files `restore_command` may fetch, for the running server and for later starts.
    async fn limit_archive(&self, _access: ArchiveAccess) -> Result<(), PgError> {
        Ok(())
    }

    /// After a reload without `primary_conninfo`: returns when no WAL receiver runs and none can start.
    async fn end_receiver(&self) -> Result<(), PgError> {
        Err(PgError::Program("this kind of server cannot detach".to_owned()))
    }

    /// The identity of the local timeline according to the data directory, if that is known.
    async fn identity(&self) -> Option<crate::cluster::TimelineStart> {
        None
    }

    /// Which WAL another member's server can send.
    async fn sender_wal(&self, sender: &Upstream) -> Result<SenderWal, PgError> {
        Err(PgError::NoConnection(format!("{} cannot be queried for its WAL", sender.name)))
    }

    /// Runs `before_stop`; its failure is only logged.
    async fn before_stop(&self);

    /// Compares the wanted and the actual recovery settings. Returns (they differ, a restart is needed).
    async fn check_recovery(&self, upstream: Option<&Upstream>) -> Result<(bool, bool), PgError>;

    /// Resumes replay if the server paused it because its limits are too low. It then shuts down and is restarted with
    /// higher ones.
    async fn resume_replay(&self) -> Result<(), PgError>;

    /// Runs initdb, then writes the files of a new cluster.
    async fn initdb(&self, cancel: Cancel) -> Result<(), PgError>;

    /// Runs the custom bootstrap method and returns how to start the server.
    async fn custom_bootstrap(&self, cancel: Cancel) -> Result<StartAs, PgError>;

    /// Creates users, grants privileges and runs the `post_bootstrap` script. Returns whether the final configuration
    /// needs a restart.
    async fn post_bootstrap(&self, cancel: Cancel) -> Result<bool, PgError>;

    /// Fills the data directory from `source` with the configured methods, or with pg_basebackup only. Existing
    /// contents are removed first, except for methods with `keep_data`. The server must be stopped.
    async fn create_replica(
        &self,
        source: Option<&Upstream>,
        basebackup_only: bool,
        cancel: Cancel,
    ) -> Result<(), PgError>;

    /// Whether [`PostgresControl::create_replica`] got as far as changing the data directory.
    fn copy_has_begun(&self) -> bool {
        true
    }

    /// Archives ready WAL segments, then runs pg_rewind. The server must be stopped.
    async fn rewind(&self, leader: &Upstream, cancel: Cancel) -> RewindEnd;

    /// Runs crash recovery in single-user mode, which leaves the server cleanly shut down.
    async fn crash_recovery(&self, cancel: Cancel) -> Result<(), PgError>;

    /// Whether archiving is enabled in the server's configuration files.
    async fn archives(&self) -> bool;

    /// Archives the segment with the shutdown checkpoint of the stopped server.
    async fn archive_checkpoint(&self, cancel: Cancel) -> Result<(), PgError>;

    /// Whether pg_rewind can be executed; `None` if that could not be determined.
    async fn pg_rewind_works(&self) -> Option<bool>;

    /// Removes the data directory, the WAL directory and the contents of tablespaces.
    async fn remove_data(&self) -> Result<(), PgError>;

    /// Renames the same directories to `*.failed`. Returns the new path of the data directory.
    async fn move_data_aside(&self) -> Result<PathBuf, PgError>;

    /// The local timeline, from IDENTIFY_SYSTEM on a replication connection.
    async fn own_timeline(&self) -> Result<Timeline, PgError>;

    /// The leader's timeline, position and timeline history.
    async fn leader_point(&self, leader: &Upstream) -> Result<LeaderPoint, PgError>;

    /// Whether another member's server can be reached and is not in recovery.
    async fn accepts_writes(&self, server: &Upstream) -> bool;

    /// Logs in to a server of another cluster.
    async fn probe_remote(&self, host: &str, port: u16) -> ServerProbe {
        ServerProbe::failed(host, port, "this kind of server cannot be probed".to_owned())
    }

    /// Whether a server that is ahead on the same history has removed the WAL that this standby is waiting for.
    async fn wal_is_removed(&self, upstream: &Upstream, from: Lsn) -> Result<bool, PgError> {
        Err(PgError::NoConnection(format!("{} cannot be queried for the WAL at {from}", upstream.name)))
    }

    /// The end of the record that starts at `lsn`, according to pg_waldump.
    async fn record_end(&self, timeline: Timeline, lsn: Lsn) -> Result<Lsn, PgError>;

    /// Whether the stopped server's WAL reaches a position after its last checkpoint.
    async fn wal_reaches(&self, timeline: Timeline, lsn: Lsn) -> Result<bool, PgError>;

    /// The server's history file of this timeline.
    async fn history(&self, timeline: Timeline) -> Result<History, PgError>;

    /// Creates and drops slots, and advances physical ones.
    async fn sync_slots(&self, plan: &SlotPlan) -> Result<SlotReport, PgError>;

    /// Runs after [`PostgresControl::sync_slots`]: advances a standby's logical slots and checks whether they are safe
    /// to use. May take as long as decoding does. The result appears in the next report.
    async fn advance_slots(&self, plan: &SlotPlan);

    /// Reads these logical slots from the leader. Slots that are missing or defined differently there are skipped.
    async fn read_slots(&self, leader: &Upstream, wanted: &[WantedSlot]) -> Vec<SlotCopy>;

    /// Writes logical slots into the data directory of the stopped server.
    async fn write_slots(&self, copies: &[SlotCopy]) -> Result<(), PgError>;

    /// Sets whether `hot_standby_feedback` is forced on in later rewrites. Changes no file.
    fn enforce_feedback(&self, on: bool);

    /// Sets `synchronous_standby_names` in postgresql.conf, for this and all later rewrites. Returns whether the server
    /// must reload.
    async fn set_sync_names(&self, names: &SyncNames) -> Result<bool, PgError>;

    /// Writes a small amount of WAL on a primary, without waiting for standbys.
    async fn produce_wal(&self) -> Result<(), PgError>;

    /// A position that all commits precede, if no transaction has written anything since the primary started.
    async fn commits_end(&self) -> Option<Lsn> {
        None
    }

    /// Does this member's work in a major upgrade. `http` is for requests to the leader's agent.
    async fn upgrade(&self, _task: &UpgradeTask, _http: HttpOptions, _cancel: Cancel) -> Result<TaskReport, PgError> {
        Err(PgError::Program("this kind of server cannot be upgraded".to_owned()))
    }

    /// An extension's node table (Citus).
    async fn node_table(&self) -> Result<Box<dyn mpp::NodeTable>, PgError> {
        Err(PgError::Program("this kind of server has no node table".to_owned()))
    }

    /// Starts a callback and returns immediately. Callbacks run one at a time, and a new one kills the running one.
    fn callback(&self, event: CallbackEvent, role: Role);
}

/// Runs a step with a cancel flag that is never set.
async fn uncancelled<T, F: Future<Output = T>>(step: impl FnOnce(Cancel) -> F) -> T {
    let (sender, cancel) = tokio::sync::watch::channel(false);
    let result = step(cancel).await;
    drop(sender);
    result
}
