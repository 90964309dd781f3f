//! The operations on a server and its files, as one trait for each user. Real servers and the simulation implement
//! them. No method has a default, so that the simulation cannot omit one.

use super::connection::session::SessionEnd;
use super::process::task_activity::Activity;
use super::{Cancel, LeaderPoint, PgError, RewindEnd, ShutdownPoint, StartAs, TimelineHead, mpp};
use crate::cluster::operation::{Operation, RestoreReport, RestoreTask, TaskReport, UpgradeTask};
use crate::cluster::{
    ArchiveAccess, CallbackEvent, Fork, History, NodeStatus, PendingRestart, Postmaster, Readiness, Role, SenderWal,
    ServerFacts, SlotCopy, SlotPlan, SlotReport, StopMode, SyncNames, TimelineStart, Upstream, WalFlush, WantedSlot,
};
use crate::config::Settings;
use crate::net::HttpOptions;
use crate::reports::{SenderProcess, SenderProgress, ServerCheckup, ServerProbe, WalSender};
use crate::types::{Lsn, PgVersion, Timeline};
use async_trait::async_trait;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// What the supervisor, the monitor and the sync manager share.
#[async_trait(?Send)]
pub trait ServerAccess {
    /// Runs the status query: 3 s to connect, 2 s for the statement, one retry.
    async fn status(&self) -> Result<NodeStatus, PgError>;

    async fn reload(&self) -> Result<(), PgError>;
}

/// For the monitor.
#[async_trait(?Send)]
pub trait MonitorControl: ServerAccess {
    /// Reports when the session that ran the last status query closes.
    fn status_session(&self) -> SessionEnd;

    /// Checks disks, certificates, slots and settings for `patronictl doctor`. Takes at most 7 s.
    async fn checkup(&self) -> ServerCheckup;
}

/// For the manager of synchronous replication.
#[async_trait(?Send)]
pub trait SyncControl: ServerAccess {
    /// Sets `synchronous_standby_names` in postgresql.conf, for this and all later rewrites. Returns whether the server
    /// must reload.
    async fn set_sync_names(&self, names: &SyncNames) -> Result<bool, PgError>;

    /// Writes a small amount of WAL on a primary, without waiting for standbys.
    async fn produce_wal(&self) -> Result<(), PgError>;

    /// A position that all commits precede, if no transaction has written anything since the primary started.
    async fn commits_end(&self) -> Option<Lsn>;
}

/// For the slot manager.
#[async_trait(?Send)]
pub trait SlotControl {
    /// Creates and drops slots, and advances physical ones.
    async fn sync_slots(&self, plan: &SlotPlan) -> Result<SlotReport, PgError>;

    /// Runs after [`Self::sync_slots`]: advances a standby's logical slots and checks whether they are safe
    /// to use, or makes a primary's subscriptions durable.
    /// May take as long as decoding does. The result appears in the next report.
    async fn advance_slots(&self, plan: &SlotPlan);
}

/// For the callback runner and the supervisor.
pub trait CallbackControl {
    /// Starts a callback and returns immediately. Callbacks run one at a time, and a new one kills the running one.
    fn callback(&self, event: CallbackEvent, role: Role);
}

/// For the Citus manager.
#[async_trait(?Send)]
pub trait CitusControl {
    /// The node table in this database.
    async fn node_table(&self, database: &str) -> Result<Box<dyn mpp::NodeTable>, PgError>;

    /// Creates this database and its extension, as far as they are missing.
    async fn prepare_database(&self, database: &str) -> Result<(), PgError>;
}

/// For the supervisor: the configuration, the start, the promotion, and the commands of the rules.
#[async_trait(?Send)]
pub trait PostgresControl: ServerAccess + CallbackControl + StopControl + DataControl + OperationControl {
    /// Adopts new settings, at startup and after each reload. Changes no file.
    fn configure(&self, settings: Arc<Settings>);

    /// Inspects the data directory, the control file and the process, without a connection. Runs pg_controldata only if
    /// the control file has changed.
    async fn look(&self) -> ServerFacts;

    /// The flush position of a primary, by a query that reads no table. `None` before PostgreSQL 10.
    async fn wal_flush(&self) -> Result<Option<(Lsn, WalFlush)>, PgError>;

    /// The `server_version` from the last connection; `None` before the first one.
    fn connected_version(&self) -> Option<PgVersion>;

    /// When the running server last loaded its configuration, for any reason. The string is only compared for changes.
    fn configuration_loaded(&self) -> Option<String>;

    /// Whether `postmaster.pid` exists. A crash leaves it behind; a clean shutdown does not.
    fn has_pid_file(&self) -> bool;

    /// Equivalent to pg_isready.
    async fn readiness(&self) -> Readiness;

    /// Writes postgresql.conf, pg_hba.conf, pg_ident.conf and the recovery settings for the next start.
    async fn write_config(&self, start: &StartAs) -> Result<(), PgError>;

    /// Rewrites the files after a settings change. Returns whether the server must reload.
    async fn rewrite_config(&self) -> Result<bool, PgError>;

    /// Reloads, and returns when the server has read its files.
    async fn confirm_reload(&self) -> Result<(), PgError>;

    /// Parameters that need a restart (pending_restart of pg_settings, and the command line).
    async fn pending_restart(&self) -> Result<PendingRestart, PgError>;

    /// Starts the postmaster, detached, with the controlled parameters on its command line. Does not wait for
    /// readiness.
    async fn launch(&self, start: &StartAs) -> Result<Postmaster, PgError>;

    /// Returns when the postmaster has responded to a new connection in any way, or the attempt has failed locally.
    async fn await_new_connection(&self);

    /// Returns when another member's server has responded to a new connection. It also returns if the port cannot be
    /// reached.
    async fn await_response_of(&self, server: &Upstream);

    /// The I/O of the startup process and of its `restore_command`, as a measure of the progress of a start.
    async fn startup_io(&self, postmaster: Postmaster) -> Option<u64>;

    /// Waits until the WAL receiver has exited. Returns `false` at once if there is none.
    async fn receiver_exited(&self, postmaster: Postmaster) -> bool;

    /// Ends a standby's sleep between two attempts to get WAL.
    fn wake_recovery(&self, postmaster: Postmaster);

    /// Terminates the sessions that block WAL replay.
    async fn end_recovery_conflicts(&self) -> Result<(), PgError>;

    /// CHECKPOINT, without a statement timeout but within `time_limit`.
    async fn checkpoint(&self, time_limit: Duration) -> Result<(), PgError>;

    /// Drops each copy of a logical slot that would skip commits. Failures are logged.
    async fn drop_skipping_copies(&self);

    /// Requests promotion. The new timeline gets the number `timeline` or a higher one.
    async fn promote(&self, timeline: Option<Timeline>) -> Result<(), PgError>;

    /// Whether the promotion of this postmaster has been requested, by this agent or an earlier one.
    async fn promote_signal(&self, postmaster: Postmaster) -> Option<crate::reports::PromoteSignal>;

    /// Whether [`Self::archive_placeholders`] should run, according to the last status. Does no I/O.
    fn placeholders_due(&self) -> bool;

    /// One attempt to archive the placeholder history files of skipped timeline numbers. Failures are logged.
    async fn archive_placeholders(&self);

    /// Runs `pre_promote`. An error vetoes the promotion.
    async fn pre_promote(&self, cancel: Cancel) -> Result<(), PgError>;

    /// Whether the configured `restore_command` delivers the history file of this timeline.
    async fn is_archived(&self, timeline: Timeline, cancel: Cancel) -> bool;

    /// Sets which files `restore_command` may fetch, for the running server and for later starts.
    async fn limit_archive(&self, access: ArchiveAccess) -> Result<(), PgError>;

    /// After a reload without `primary_conninfo`: returns when no WAL receiver runs and none can start.
    async fn end_receiver(&self) -> Result<(), PgError>;

    /// The identity of the local timeline according to the data directory, if that is known.
    async fn identity(&self) -> Option<TimelineStart>;

    /// Which WAL another member's server can send.
    async fn sender_wal(&self, sender: &Upstream) -> Result<SenderWal, PgError>;

    /// Compares the wanted and the actual recovery settings. Returns (they differ, a restart is needed).
    async fn check_recovery(&self, upstream: Option<&Upstream>) -> Result<(bool, bool), PgError>;

    /// Resumes replay if the server paused it because its limits are too low. It then shuts down and is restarted with
    /// higher ones.
    async fn resume_replay(&self) -> Result<(), PgError>;

    /// Whether archiving is enabled in the server's configuration files.
    async fn archives(&self) -> bool;

    /// Whether pg_rewind can be executed; `None` if that could not be determined.
    async fn pg_rewind_works(&self) -> Option<bool>;

    /// The local timeline, from IDENTIFY_SYSTEM on a replication connection.
    async fn own_timeline(&self) -> Result<Timeline, PgError>;

    /// The leader's timeline, position and timeline history.
    async fn leader_point(&self, leader: &Upstream) -> Result<LeaderPoint, PgError>;

    /// Whether another member's server is not in recovery. `None`: it does not respond.
    async fn accepts_writes(&self, server: &Upstream) -> Option<bool>;

    /// Whether a server that is ahead on the same history has removed the WAL that this standby is waiting for.
    async fn wal_is_removed(&self, upstream: &Upstream, from: Lsn) -> Result<bool, PgError>;

    /// The end of the record that starts at `lsn`, according to pg_waldump.
    async fn record_end(&self, timeline: Timeline, lsn: Lsn) -> Result<Lsn, PgError>;

    /// Whether the stopped server's WAL reaches a position after its last checkpoint.
    async fn wal_reaches(&self, timeline: Timeline, lsn: Lsn) -> Result<bool, PgError>;

    /// The server's history file of this timeline.
    async fn history(&self, timeline: Timeline) -> Result<History, PgError>;

    /// Sets whether `hot_standby_feedback` is forced on in later rewrites. Changes no file.
    fn enforce_feedback(&self, on: bool);
}

/// For the jobs that stop the server.
#[async_trait(?Send)]
pub trait StopControl {
    /// Resolves when this postmaster has exited (pidfd, no polling).
    async fn exited(&self, postmaster: Postmaster);

    /// Signals the postmaster to stop.
    async fn signal_stop(&self, postmaster: Postmaster, mode: StopMode) -> Result<(), PgError>;

    /// Sends SIGKILL to the postmaster and all other server processes, and returns when none is left.
    async fn kill_all(&self, postmaster: Postmaster, time_limit: Duration) -> Result<(), PgError>;

    /// Whether all client backends have exited. WAL senders do not count.
    async fn no_clients(&self, postmaster: Postmaster) -> bool;

    /// Whether a commit in `pg_wal` may end after this position, which is not before the last checkpoint.
    async fn may_have_commits_after(&self, timeline: Timeline, lsn: Lsn) -> Result<bool, PgError>;

    /// Whether the checkpointer waits for the disk or is suspended.
    async fn is_checkpointer_blocked(&self, postmaster: Postmaster) -> bool;

    /// The WAL senders. A fast shutdown waits until each client has confirmed everything.
    async fn wal_senders(&self) -> Result<Vec<WalSender>, PgError>;

    /// Terminates a WAL sender. Returns whether it was still running.
    fn end_sender(&self, sender: SenderProcess) -> bool;

    /// All WAL senders. This needs no connection, so it works during a shutdown.
    async fn sender_progress(&self, postmaster: Postmaster) -> Vec<SenderProgress>;

    /// The bytes that the checkpointer has written so far, as a measure of the progress of a shutdown.
    async fn checkpointer_writes(&self, postmaster: Postmaster) -> Option<u64>;

    /// The I/O of the archiver and the WAL senders, as a measure of progress after the shutdown checkpoint.
    async fn shipping_io(&self, postmaster: Postmaster) -> Option<u64>;

    /// Whether `archive_command` is the built-in one, which leaves no partial file if it is interrupted.
    fn has_built_in_archiver(&self) -> bool;

    /// The number of files that wait to be archived. `None` if that cannot be read.
    async fn archive_backlog(&self) -> Option<usize>;

    /// Records what an immediate stop is about to interrupt.
    async fn before_abort(&self, postmaster: Postmaster);

    /// Where the WAL ends, if the cluster state is "shut down".
    async fn shutdown_point(&self) -> Option<ShutdownPoint>;

    /// Runs `before_stop`; its failure is only logged.
    async fn before_stop(&self);
}

/// For the jobs that create, repair or remove the data directory.
#[async_trait(?Send)]
pub trait DataControl {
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

    /// Runs pg_basebackup beside the existing data, and replaces that once the copy is complete. `false`: there is no
    /// room for both, and nothing has changed. The server must be stopped.
    async fn copy_beside(&self, source: &Upstream, cancel: Cancel) -> Result<bool, PgError>;

    /// Whether [`Self::create_replica`] got as far as changing the data directory.
    fn copy_has_begun(&self) -> bool;

    /// Archives ready WAL segments, then runs pg_rewind. The server must be stopped.
    async fn rewind(&self, leader: &Upstream, cancel: Cancel) -> RewindEnd;

    /// Reads the history file and the first segment of the timeline after this fork from another member's server.
    async fn fetch_timeline(&self, source: &Upstream, fork: Fork) -> Result<TimelineHead, PgError>;

    /// Writes them to the WAL directory of the stopped server.
    async fn install_timeline(&self, fork: Fork, head: TimelineHead) -> Result<(), PgError>;

    /// Runs crash recovery in single-user mode, which leaves the server cleanly shut down.
    async fn crash_recovery(&self, cancel: Cancel) -> Result<(), PgError>;

    /// Archives the segment with the shutdown checkpoint of the stopped server.
    async fn archive_checkpoint(&self, cancel: Cancel) -> Result<(), PgError>;

    /// Removes the data directory, the WAL directory and the contents of tablespaces.
    async fn remove_data(&self) -> Result<(), PgError>;

    /// Renames the same directories to `*.failed`. Returns the new path of the data directory.
    async fn move_data_aside(&self) -> Result<PathBuf, PgError>;

    /// Reads these logical slots from the leader. Slots that are missing or defined differently there are skipped.
    async fn read_slots(&self, leader: &Upstream, wanted: &[WantedSlot]) -> Vec<SlotCopy>;

    /// Writes logical slots into the data directory of the stopped server.
    async fn write_slots(&self, copies: &[SlotCopy]) -> Result<(), PgError>;
}

/// For upgrades, restores and switches between clusters.
#[async_trait(?Send)]
pub trait OperationControl {
    /// Writes the record of an upgrade, a switch or a restore durably to the data directory.
    async fn save_upgrade(&self, record: &Operation) -> Result<(), PgError>;

    async fn saved_upgrade(&self) -> Result<Operation, PgError>;

    async fn saved_restore(&self) -> Result<Operation, PgError>;

    /// Does this member's work in a point-in-time restore.
    async fn restore(&self, task: &RestoreTask, activity: &Activity, cancel: Cancel) -> Result<RestoreReport, PgError>;

    /// Logs in to a server of another cluster.
    async fn probe_remote(&self, host: &str, port: u16) -> ServerProbe;

    /// Does this member's work in a major upgrade. `http` is for requests to the leader's agent.
    async fn upgrade(
        &self,
        task: &UpgradeTask,
        http: HttpOptions,
        activity: &Activity,
        cancel: Cancel,
    ) -> Result<TaskReport, PgError>;
}
