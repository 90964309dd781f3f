//! Checks of a primary beside the status query, which keeps working while the postmaster hangs, and fails while a
//! catalog is locked.

use super::{QUERY_TIMEOUT, Server, bounded};
use crate::cluster::Role;
use crate::ha::{FlushState, StatusError};
use std::rc::Rc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// Each probe makes the postmaster start a process.
const INTERVAL: Duration = Duration::from_secs(10);
/// The wait is counted in steps, so that the time in which the agent itself was suspended does not count.
const STEP: Duration = Duration::from_secs(1);

impl Server {
    /// An error shows that the primary responds. Its postmaster and its WAL disk can hang nevertheless.
    pub fn note_status_error(self: &Rc<Self>) {
        if self.role() != Role::Primary {
            return;
        }
        let (server, at) = (Rc::clone(self), self.clock.mono());
        self.inner_mut().report.status_error.get_or_insert(StatusError { at, flush: None }).at = at;
        self.probe_connections();
        actix::spawn(async move {
            let flush = bounded(QUERY_TIMEOUT, "query of the flush position", server.control.wal_flush()).await;
            if let Some(error) = &mut server.inner_mut().report.status_error {
                error.flush = flush.ok().flatten().map(|(lsn, wal_flush)| FlushState { at, lsn, wal_flush });
            }
        });
    }

    /// Opens a connection in the background, unless that was done recently. The postmaster accepts connections in
    /// order, so no later one is served while this one waits.
    pub fn probe_connections(self: &Rc<Self>) {
        let Some(postmaster) = self.postmaster().filter(|_| matches!(self.role(), Role::Primary | Role::Demoted))
        else {
            return;
        };
        if self.probing_connections.replace(true) {
            return;
        }
        let server = Rc::clone(self);
        actix::spawn(async move {
            let mut probe = server.control.await_new_connection();
            while timeout(STEP, &mut probe).await.is_err() && server.postmaster() == Some(postmaster) {
                server.inner_mut().report.connection_wait += STEP;
            }
            drop(probe);
            server.inner_mut().report.connection_wait = Duration::ZERO;
            sleep(INTERVAL).await;
            server.probing_connections.set(false);
        });
    }
}
