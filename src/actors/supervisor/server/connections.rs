//! Checks that a primary accepts new connections. The agent's own connection keeps working while the postmaster hangs.

use super::Server;
use crate::cluster::Role;
use std::rc::Rc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// Each probe makes the postmaster start a process.
const INTERVAL: Duration = Duration::from_secs(10);
/// The wait is counted in steps, so that the time in which the agent itself was suspended does not count.
const STEP: Duration = Duration::from_secs(1);

impl Server {
    /// Opens a connection in the background, unless that was done recently. The postmaster accepts connections in
    /// order, so no later one is served while this one waits.
    pub(super) fn probe_connections(self: &Rc<Self>) {
        let Some(postmaster) = self.postmaster().filter(|_| self.role() == Role::Primary) else { return };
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
