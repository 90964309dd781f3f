//! Makes a standby connect again as soon as its upstream server is back.
//!
//! After a failed attempt PostgreSQL sleeps for `wal_retrieve_retry_interval`, and synchronous commits wait meanwhile.
//! A lower setting would also run `restore_command` more often, so the agent ends that sleep instead.

use super::Server;
use crate::cluster::{Postmaster, Role, Upstream};
use crate::postgres::StartAs;
use std::rc::Rc;
use std::time::Duration;
use tokio::time::sleep;

/// The pause between two probes of the upstream server grows with the outage, within these bounds.
const MIN_PAUSE: Duration = Duration::from_millis(200);
const MAX_PAUSE: Duration = Duration::from_secs(1);
/// After this long, PostgreSQL's own attempts suffice.
const TIMEOUT: Duration = Duration::from_mins(10);
/// A standby that still does not stream after so many signals has another problem.
const MAX_SIGNALS: u32 = 3;

impl Server {
    /// Watches the WAL receiver in the background, unless that is being done already.
    pub(super) fn watch_receiver(self: &Rc<Self>) {
        let Some(postmaster) = self.postmaster() else { return };
        if self.upstream(postmaster).is_none() || self.watching_receiver.replace(true) {
            return;
        }
        let server = Rc::clone(self);
        actix::spawn(async move {
            // The server may be about to connect. This also limits the searches for a receiver.
            sleep(MAX_PAUSE).await;
            if server.control.receiver_exited(postmaster).await {
                server.reconnect(postmaster).await;
            }
            server.watching_receiver.set(false);
        });
    }

    /// The server that this standby is configured to stream from. In maintenance mode the operator decides that.
    fn upstream(&self, postmaster: Postmaster) -> Option<Box<Upstream>> {
        let is_standby = matches!(self.role(), Role::Replica | Role::StandbyLeader);
        if !is_standby || self.postmaster() != Some(postmaster) || self.settings().global.pause {
            return None;
        }
        let StartAs::Standby { upstream } = self.started_as()? else { return None };
        upstream.filter(|upstream| !upstream.conn.is_empty())
    }

    async fn reconnect(&self, postmaster: Postmaster) {
        let (mut lost_at, mut signals) = (self.clock.mono(), 0);
        while signals < MAX_SIGNALS && self.clock.mono().since(lost_at) < TIMEOUT {
            sleep((self.clock.mono().since(lost_at) / 50).clamp(MIN_PAUSE, MAX_PAUSE)).await;
            let before = self.clock.mono();
            // A receiver that exits at once is only a failed attempt.
            if self.control.receiver_exited(postmaster).await && self.clock.mono().since(before) >= MAX_PAUSE {
                (lost_at, signals) = (self.clock.mono(), 0);
            }
            let Some(upstream) = self.upstream(postmaster) else { return };
            if self.control.sender_wal(&upstream).await.is_ok() && self.job().is_none() {
                self.control.wake_recovery(postmaster);
                signals += 1;
            }
        }
    }
}
