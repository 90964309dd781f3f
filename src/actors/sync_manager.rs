//! The sync-standby manager: owns `synchronous_standby_names`. It writes the list that the rules have chosen, reloads
//! the server, and reports the resulting status. It makes no decisions.

use super::messages::{Execute, Executed};
use crate::cluster::{NodeStatus, SyncNames};
use crate::config::settings::STRICT_PLACEHOLDER_NAME;
use crate::ha::{Command, Outcome};
use crate::postgres::{PgError, SyncControl};
use actix::{Actor, Context, Handler};
use std::rc::Rc;
use std::time::Duration;
use tokio::sync::{Mutex, oneshot};
use tokio::time::{sleep, timeout};
use tracing::{debug, warn};

/// A change is abandoned after this time, because the disk or the connection may have failed.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(60);
/// Interval and maximum number of the polls for whether the server has applied the list.
const LOOK: Duration = Duration::from_millis(100);
const LOOKS: usize = 25;
/// A reload usually takes milliseconds, so the intervals begin with this one and double.
const FIRST_LOOK: Duration = Duration::from_millis(2);

pub struct SyncManager {
    change: Rc<Change>,
}

struct Change {
    control: Rc<dyn SyncControl>,
    /// Serializes changes, so that an earlier command never undoes a later one.
    turn: Mutex<()>,
}

impl SyncManager {
    #[must_use]
    pub fn new(control: Rc<dyn SyncControl>) -> Self {
        Self { change: Rc::new(Change { control, turn: Mutex::new(()) }) }
    }
}

impl Actor for SyncManager {
    type Context = Context<Self>;
}

impl Handler<Execute> for SyncManager {
    type Result = ();

    /// A change that exceeds its timeout continues with an unknown outcome, and the next command waits for it.
    fn handle(&mut self, message: Execute, _: &mut Self::Context) {
        let Execute { ticket, command, time_limit, reply } = message;
        let (response, outcome) = oneshot::channel();
        let change = Rc::clone(&self.change);
        actix::spawn(async move {
            let _turn = change.turn.lock().await;
            // The request timed out before it began, and a newer decision has superseded it.
            if response.is_closed() {
                return;
            }
            let carried_out = timeout(CHANGE_TIMEOUT, change.carry_out(command)).await;
            let late = |_| Outcome::Unknown(format!("PostgreSQL timed out after {} s", CHANGE_TIMEOUT.as_secs()));
            if response.send(carried_out.unwrap_or_else(late)).is_err() {
                debug!("a change of synchronous_standby_names took longer than its cycle");
            }
        });
        actix::spawn(async move {
            let timed_out = || Outcome::Unknown(format!("PostgreSQL timed out after {} s", time_limit.as_secs_f32()));
            let outcome = timeout(time_limit, outcome).await.ok().and_then(Result::ok).unwrap_or_else(timed_out);
            reply.do_send(Executed { ticket, outcome });
        });
    }
}

impl Change {
    async fn carry_out(&self, command: Command) -> Outcome {
        let result = match &command {
            Command::SetSyncNames(names) => self.set(names).await,
            Command::QueryOwnStatus => self.control.status().await.map(|status| Outcome::Status(Box::new(status))),
            Command::ProduceWal => self.control.produce_wal().await.map(|()| Outcome::Ok),
            other => return Outcome::Failed(format!("not a command for the sync-standby manager: {other:?}")),
        };
        result.unwrap_or_else(|error| match error {
            // The server may still read the file at a later reload.
            PgError::NoConnection(reason) | PgError::ServerDown(reason) | PgError::TimedOut(reason) => {
                Outcome::Unknown(reason)
            }
            other => Outcome::Failed(other.to_string()),
        })
    }

    async fn set(&self, names: &SyncNames) -> Result<Outcome, PgError> {
        let changed = self.control.set_sync_names(names).await?;
        let before = self.control.status().await?;
        let SyncNames::Own(text) = names else {
            if changed {
                self.control.reload().await?;
            }
            return Ok(Outcome::Status(Box::new(before)));
        };
        if !changed && before.synchronous_standby_names == *text {
            return Ok(Outcome::Status(Box::new(before)));
        }
        // An earlier change may have been written but never loaded.
        self.control.reload().await?;
        let was_blocked = before.in_recovery && before.synchronous_standby_names == STRICT_PLACEHOLDER_NAME;
        let status = self.taken_in(text, was_blocked).await?;
        Ok(Outcome::Status(Box::new(status)))
    }

    /// Waits until the server shows and enforces this list, and returns the final status. `was_blocked`: it is a standby
    /// that had the placeholder. A process that still has that confirms no commit, so it need not be waited for.
    async fn taken_in(&self, text: &str, was_blocked: bool) -> Result<NodeStatus, PgError> {
        let mut shown = false;
        for look in 0..LOOKS {
            sleep(if shown { LOOK } else { LOOK.min(FIRST_LOOK * (1 << look)) }).await;
            let status = self.control.status().await?;
            // After one server process has applied the list, the others get one more polling interval.
            let before = std::mem::replace(&mut shown, status.synchronous_standby_names == text);
            if (before || was_blocked) && shown && !status.waits_for_nobody_yet {
                if status.in_recovery {
                    return self.control.status().await;
                }
                // First, because the WAL record below is a commit too.
                let commits_end = self.control.commits_end().await;
                if let Err(error) = self.control.produce_wal().await {
                    debug!("no WAL could be written after a change of synchronous_standby_names: {error}");
                }
                return Ok(NodeStatus { commits_end, ..self.control.status().await? });
            }
        }
        let status = self.control.status().await?;
        if status.synchronous_standby_names != text {
            let shown = &status.synchronous_standby_names;
            warn!("synchronous_standby_names should be '{text}', but the server has '{shown}'");
        }
        Ok(status)
    }
}

#[cfg(test)]
#[path = "sync_manager_tests.rs"]
mod tests;
