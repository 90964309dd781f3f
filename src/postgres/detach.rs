//! Ends the WAL receiver of a standby whose `primary_conninfo` was cleared.
//!
//! A reload is not enough: while replay is paused, delayed or in a lock conflict, the receiver goes on confirming
//! commits. `pg_terminate_backend` refuses this process.

use super::PgError;
use super::configuration::restore_gate;
use super::connection::local::LocalConnection;
use crate::sys::{self, Process};
use rustix::process::Signal;
use std::time::Duration;
use tokio::time::{sleep, timeout};

const TIMEOUT: Duration = Duration::from_secs(3);
const POLL: Duration = Duration::from_millis(5);
/// When `restore_command` returns, the startup process can start one more receiver before it reads the new setting.
const AFTER_RESTORE_COMMAND: Duration = Duration::from_millis(100);

const IS_CLEARED: &str = "SELECT pg_catalog.current_setting('primary_conninfo') = ''";
/// A receiver that is still connecting is not in `pg_stat_wal_receiver`.
const RECEIVER: &str = "SELECT pid FROM pg_catalog.pg_stat_activity WHERE backend_type = 'walreceiver'";

pub(super) async fn end_receiver(connection: &LocalConnection) -> Result<(), PgError> {
    let late = |text: &str| PgError::TimedOut(text.to_owned());
    let cleared = timeout(TIMEOUT, await_reload(connection)).await;
    cleared.map_err(|_| late("primary_conninfo is still set; remove it from the included configuration files"))??;
    if restore_gate::end_commands(connection.instance()) {
        sleep(AFTER_RESTORE_COMMAND).await;
    }
    timeout(TIMEOUT, terminate(connection)).await.map_err(|_| late("the WAL receiver does not exit"))?
}

async fn await_reload(connection: &LocalConnection) -> Result<(), PgError> {
    while !connection.query(IS_CLEARED).await?.iter().any(|row| row.flag(0)) {
        sleep(POLL).await;
    }
    Ok(())
}

async fn terminate(connection: &LocalConnection) -> Result<(), PgError> {
    while let Some(pid) = connection.query(RECEIVER).await?.first().and_then(|row| row.parse(0)) {
        let postmaster = connection.instance().postmaster.get().map(|postmaster| postmaster.pid);
        if let Some(receiver) = sys::stat(pid).filter(|process| Some(process.ppid) == postmaster)
            && let Ok(Some(receiver)) = Process::open(pid, receiver.start_ticks)
        {
            receiver.signal(Signal::TERM).ok();
        }
        sleep(POLL).await;
    }
    Ok(())
}
