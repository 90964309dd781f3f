//! Reads the times that date an outage of a primary. No rule depends on them, so errors are ignored.

use crate::cluster::{NodeStatus, ProcessStarts};
use crate::postgres::connection::session::Session;
use crate::types::Wall;
use std::cell::RefCell;
use std::rc::{Rc, Weak};

const STARTS: &str = "SELECT pg_catalog.max(backend_start) FILTER (WHERE backend_type = 'checkpointer')::text, \
    pg_catalog.max(backend_start) FILTER (WHERE backend_type = 'walwriter')::text \
    FROM pg_catalog.pg_stat_get_activity(NULL)";
const OLDEST_WAIT: &str =
    "SELECT pg_catalog.min(query_start)::text FROM pg_catalog.pg_stat_get_activity(NULL) WHERE wait_event = 'SyncRep'";

#[derive(Default)]
pub(super) struct OutageProbe {
    /// A crash ends the session too, so the times are read once for each session.
    starts: RefCell<Option<(Weak<Session>, ProcessStarts)>>,
}

impl OutageProbe {
    pub(super) async fn complete(&self, session: &Rc<Session>, status: &mut NodeStatus) {
        if status.in_recovery {
            return;
        }
        self.starts.borrow_mut().take_if(|(of, _)| !of.ptr_eq(&Rc::downgrade(session)));
        // The WAL writer starts a moment after the end of recovery.
        if self.starts.borrow().as_ref().is_none_or(|(_, starts)| starts.wal_writer.is_none())
            && let [Some(checkpointer), wal_writer] = times(session, STARTS).await
        {
            self.starts.replace(Some((Rc::downgrade(session), ProcessStarts { checkpointer, wal_writer })));
        }
        status.process_starts = self.starts.borrow().as_ref().map(|(_, starts)| *starts);
        if status.awaits_confirmation() {
            [status.oldest_sync_wait] = times(session, OLDEST_WAIT).await;
        }
    }
}

async fn times<const N: usize>(session: &Session, query: &str) -> [Option<Wall>; N] {
    let rows = session.query(query).await.unwrap_or_default();
    std::array::from_fn(|column| rows.first()?.parse(column))
}
