//! Copies of logical slots that need no restart (version 16 and later).
//!
//! A slot that is created on a standby begins at the present position, and would skip what the consumer has not read. So
//! it is a temporary slot with another name until the consumer has confirmed that position. Whatever ends the wait
//! leaves nothing that a consumer could use.

use super::list::open;
use crate::cluster::{SlotDefinition, SlotPlan};
use crate::postgres::connection::options::SessionOptions;
use crate::postgres::connection::session::literal;
use crate::postgres::connection::sql_error::SqlError;
use crate::postgres::instance::Instance;
use crate::types::Lsn;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;
use tokio::sync::watch;
use tracing::{info, warn};

/// The creation waits for the primary's transactions, and would otherwise outlast the connection.
const END_WITH_CLIENT: &str = "SET client_connection_check_interval = 1000; SET idle_session_timeout = 0";
const CREATE: &str = "SELECT slot_name, lsn FROM pg_catalog.pg_create_logical_replication_slot(\
    'patroni_copy_' || pg_catalog.pg_backend_pid(), {plugin}, true)";
const CREATE_TIMEOUT: Duration = Duration::from_hours(1);
const RETRY: Duration = Duration::from_secs(10);

/// The attempts in progress. Each gets the position that the consumer has confirmed, and ends when it is removed.
#[derive(Default)]
pub(super) struct OnlineCopies(BTreeMap<String, (SlotDefinition, watch::Sender<Option<Lsn>>)>);

impl OnlineCopies {
    /// Starts, informs and ends attempts, so that there is one for each of the `missing` slots.
    pub fn follow(&mut self, instance: &Rc<Instance>, plan: &SlotPlan, missing: &[&str]) {
        let originals = plan.kept.iter().filter(|kept| kept.has_copies).flat_map(|kept| &kept.originals);
        // A new slot would send the prepared transactions again.
        let wanted: BTreeMap<_, _> =
            originals.filter(|(name, original)| missing.contains(&name.as_str()) && !original.two_phase).collect();
        self.0.retain(|name, (original, attempt)| wanted.get(name) == Some(&&*original) && !attempt.is_closed());
        for (name, original) in wanted {
            let (_, attempt) = self.0.entry(name.clone()).or_insert_with(|| {
                let (attempt, confirmed) = watch::channel(None);
                tokio::task::spawn_local(run(Rc::clone(instance), name.clone(), original.clone(), confirmed));
                (original.clone(), attempt)
            });
            attempt.send_replace(plan.wanted(name).and_then(|wanted| wanted.lsn));
        }
    }
}

async fn run(
    instance: Rc<Instance>,
    name: String,
    original: SlotDefinition,
    mut confirmed: watch::Receiver<Option<Lsn>>,
) {
    let mut removal = confirmed.clone();
    let attempts = async {
        let mut is_first = true;
        while let Err(reason) = copy(&instance, &name, &original, &mut confirmed).await {
            if std::mem::take(&mut is_first) {
                warn!("Could not copy logical slot {name} without a restart: {reason}");
            }
            tokio::time::sleep(RETRY).await;
        }
    };
    tokio::select! {
        biased;
        _ = removal.wait_for(|_| false) => {}
        () = attempts => {}
    }
}

async fn copy(
    instance: &Instance,
    name: &str,
    original: &SlotDefinition,
    confirmed: &mut watch::Receiver<Option<Lsn>>,
) -> Result<(), SqlError> {
    let session = open(instance, &original.database, &SessionOptions::unlimited()).await?;
    session.query(END_WITH_CLIENT).await?;
    let rows = session.query_within(&CREATE.replace("{plugin}", &literal(&original.plugin)), CREATE_TIMEOUT).await?;
    let Some((temporary, start)) = rows.first().and_then(|row| row.text(0).zip(row.parse::<Lsn>(1))) else {
        return Ok(());
    };
    if confirmed.wait_for(|confirmed| *confirmed >= Some(start)).await.is_ok() {
        let (from, to) = (literal(temporary), literal(name));
        session.query(&format!("SELECT pg_catalog.pg_copy_logical_replication_slot({from}, {to}, false)")).await?;
        info!("Copied logical slot {name} without a restart: its consumer has confirmed {start}");
    }
    Ok(())
}
