//! Sessions and processes that block a start, replication, a promotion or a shutdown.

use super::PgError;
use super::configuration::restore_gate;
use super::connection::local::LocalConnection;
use super::process::{activity, titles};
use crate::cluster::{Postmaster, WAL_PAGE};
use crate::reports::{SenderProcess, SenderProgress, WalSender};
use crate::sys::{self, Process};
use rustix::process::Signal;
use std::time::Duration;
use tracing::warn;

/// The blocker can be identified only when the startup process waits for a lock. For snapshots, buffer pins and
/// tablespaces, every transaction older than a second is treated as a blocker. Before PostgreSQL 13, a wait for a
/// snapshot has no wait event.
const END_CONFLICTS: &str = "WITH startup AS (SELECT pid, wait_event_type, wait_event FROM pg_catalog.pg_stat_activity \
        WHERE backend_type = 'startup'), \
    blockers AS (SELECT a.pid, a.usename, a.datname FROM pg_catalog.pg_stat_activity a, startup s \
        WHERE a.backend_type = 'client backend' AND a.pid <> pg_catalog.pg_backend_pid() AND CASE \
        WHEN s.wait_event_type = 'Lock' THEN a.pid IN (SELECT h.pid FROM pg_catalog.pg_locks w \
            JOIN pg_catalog.pg_locks h USING (locktype, database, relation) \
            WHERE w.pid = s.pid AND NOT w.granted AND h.granted) \
        WHEN s.wait_event_type IN ('BufferPin', 'Buffer') OR s.wait_event LIKE 'RecoveryConflict%' \
            OR s.wait_event IS NULL AND pg_catalog.current_setting('server_version_num')::int < 130000 \
            THEN coalesce(a.xact_start < pg_catalog.now() - interval '1 s', a.backend_xmin IS NOT NULL) \
        ELSE false END OFFSET 0) \
    SELECT pid, usename, datname, pg_catalog.pg_terminate_backend(pid) FROM blockers \
    WHERE pg_catalog.pg_is_in_recovery()";

/// A replication connection that has not begun to stream can run SQL, and a fast shutdown ends it.
const WAL_SENDERS: &str = "SELECT r.pid, r.application_name, s.slot_name, CASE WHEN s.slot_type = 'logical' THEN \
        greatest(pg_catalog.pg_wal_lsn_diff(e.lsn, coalesce(nullif(r.sent_lsn, '0/0'), s.restart_lsn)), 0) END, \
        greatest(pg_catalog.pg_wal_lsn_diff(e.lsn, s.restart_lsn), 0), \
        (SELECT nullif(setting, '0') FROM pg_catalog.pg_settings WHERE name = 'wal_sender_timeout') \
    FROM pg_catalog.pg_stat_replication r LEFT JOIN pg_catalog.pg_replication_slots s ON s.active_pid = r.pid, \
        (SELECT CASE WHEN pg_catalog.pg_is_in_recovery() THEN pg_catalog.pg_last_wal_replay_lsn() \
            ELSE pg_catalog.pg_current_wal_lsn() END AS lsn) e \
    WHERE r.state <> 'startup'";

/// Both queries need PostgreSQL 10.
fn is_supported(connection: &LocalConnection) -> bool {
    connection.connected_version().is_some_and(|version| version.at_least(100_000))
}

/// Terminates the sessions that the startup process is waiting for.
pub(super) async fn end_recovery_conflicts(connection: &LocalConnection) -> Result<(), PgError> {
    if !is_supported(connection) {
        return Ok(());
    }
    for row in connection.query(END_CONFLICTS).await? {
        let [pid, user, database] = [0, 1, 2].map(|column| row.text(column).unwrap_or_default());
        warn!(
            "Terminated session {pid} (user {user}, database {database}): it blocked WAL replay, for which a promotion \
             or the primary's commits were waiting"
        );
    }
    Ok(())
}

pub(super) async fn wal_senders(connection: &LocalConnection) -> Result<Vec<WalSender>, PgError> {
    if !is_supported(connection) {
        return Ok(Vec::new());
    }
    let rows = connection.query(WAL_SENDERS).await?;
    let senders = rows.iter().filter_map(|row| {
        let process = sys::stat(row.parse(0)?)?;
        let [application_name, slot] = [1, 2].map(|column| row.text(column).unwrap_or_default().to_owned());
        Some(WalSender {
            process: SenderProcess { pid: process.pid, start_ticks: process.start_ticks },
            application_name,
            slot,
            logical_backlog: row.parse(3),
            retained: row.parse(4)?,
            timeout: row.parse(5).map(Duration::from_millis),
        })
    });
    Ok(senders.collect())
}

/// Sends SIGTERM, because a server that is shutting down accepts no connections. Returns whether the process still
/// existed.
pub(super) fn end_sender(sender: SenderProcess) -> bool {
    let Ok(Some(process)) = Process::open(sender.pid, sender.start_ticks) else { return false };
    process.signal(Signal::TERM).unwrap_or(false)
}

/// Omits the senders for which there is no I/O accounting.
pub(super) fn sender_progress(postmaster: Postmaster) -> Vec<SenderProgress> {
    let mut senders = sys::children_of(postmaster.pid);
    senders.retain(|child| sys::command_line(child.pid).is_some_and(|title| titles::is_sender(&title)));
    let progress = |sender: &sys::ProcessStat| {
        let process = SenderProcess { pid: sender.pid, start_ticks: sender.start_ticks };
        // Each wakeup reads a few bytes too.
        let pages = activity::io_of(sender.pid)? / WAL_PAGE;
        let (unsent, is_blocked) = (activity::unsent_bytes(sender.pid), activity::waits_to_send(sender.pid));
        Some(SenderProgress { process, pages, unsent, is_blocked })
    };
    senders.iter().filter_map(progress).collect()
}

pub(super) fn checkpointer(postmaster: Postmaster) -> Option<sys::ProcessStat> {
    child(postmaster, titles::is_checkpointer)
}

/// The bytes that the checkpointer has written. `None` if there is no checkpointer or no I/O accounting.
pub(super) fn checkpointer_writes(postmaster: Postmaster) -> Option<u64> {
    Some(procfs::process::Process::new(checkpointer(postmaster)?.pid).ok()?.io().ok()?.wchar)
}

/// The I/O of the archiver, its command and the WAL senders. That of the postmaster is no progress: it rereads its lock
/// file, and logs each connection that it refuses.
pub(super) fn shipping_io(postmaster: Postmaster) -> Option<u64> {
    let archived = match archiver(postmaster) {
        Some(archiver) => activity::io_of_tree(archiver.pid)?,
        // Without I/O accounting, the senders' progress is unknown too.
        None => activity::io_of_tree(postmaster.pid).map(|_| 0)?,
    };
    Some(sender_progress(postmaster).iter().map(|sender| sender.pages).fold(archived, u64::wrapping_add))
}

/// Whether the server runs `archive_command` now.
pub(super) fn is_archiving(postmaster: Postmaster) -> bool {
    archiver(postmaster).is_some_and(|archiver| !sys::children_of(archiver.pid).is_empty())
}

fn archiver(postmaster: Postmaster) -> Option<sys::ProcessStat> {
    child(postmaster, titles::is_archiver)
}

pub(super) fn startup(postmaster: Postmaster) -> Option<sys::ProcessStat> {
    child(postmaster, titles::is_startup)
}

/// The I/O of the startup process and its children. `None` if there is no startup process or no I/O accounting.
pub(super) fn startup_io(postmaster: Postmaster) -> Option<u64> {
    activity::io_of_tree(startup(postmaster)?.pid)
}

/// The running `restore_command`. The startup process also runs `recovery_end_command`, and `exec` replaces the wrapper.
pub(super) fn fetch_pid(postmaster: Postmaster) -> Option<i32> {
    let startup = startup(postmaster)?;
    let command = sys::children_of(startup.pid).into_iter().next()?;
    let is_fetch =
        restore_gate::is_wrapper(&command) || titles::awaited_segment(&sys::command_line(startup.pid)?).is_some();
    is_fetch.then_some(command.pid)
}

/// The segment that the startup process has failed to find. `None` while it replays WAL or runs `restore_command`.
pub(super) async fn awaited_segment(postmaster: Postmaster) -> Option<String> {
    let look = || {
        let startup = startup(postmaster).filter(|startup| sys::children_of(startup.pid).is_empty())?;
        titles::awaited_segment(&sys::command_line(startup.pid)?).map(str::to_owned)
    };
    // The title is the same just before and after a `restore_command` that succeeds.
    let first = look()?;
    tokio::time::sleep(Duration::from_millis(300)).await;
    look().filter(|second| *second == first)
}

/// Waits until the WAL receiver has exited. Returns `false` at once if there is none.
pub(super) async fn receiver_exited(postmaster: Postmaster) -> bool {
    let Some(receiver) = child(postmaster, titles::is_receiver) else { return false };
    if let Ok(Some(process)) = Process::open(receiver.pid, receiver.start_ticks) {
        process.exited().await;
    }
    true
}

/// SIGHUP ends the sleep of the startup process. Unlike a reload, this concerns no other process.
pub(super) fn wake_recovery(postmaster: Postmaster) {
    let Some(startup) = startup(postmaster) else { return };
    let Ok(Some(process)) = Process::open(startup.pid, startup.start_ticks) else { return };
    if let Err(error) = process.signal(Signal::HUP) {
        warn!("Could not signal the startup process: {error}");
    }
}

fn child(postmaster: Postmaster, has_title: fn(&str) -> bool) -> Option<sys::ProcessStat> {
    let children = sys::children_of(postmaster.pid);
    children.into_iter().find(|child| sys::command_line(child.pid).is_some_and(|title| has_title(&title)))
}
