//! The logical slots of a primary: creates the declared ones, and makes an inherited copy a failover slot again.

use super::list::open;
use crate::cluster::local_slots::step::Slot;
use crate::cluster::{SlotKind, SlotPlan};
use crate::postgres::connection::local;
use crate::postgres::connection::options::SessionOptions;
use crate::postgres::connection::replication::ReplicationSession;
use crate::postgres::connection::session::{Session, literal};
use crate::postgres::connection::sql_error::SqlError;
use crate::postgres::instance::Instance;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use tracing::{error, info};

/// 9.4 and later; runs in the slot's database.
const CREATE: &str = "SELECT pg_catalog.pg_create_logical_replication_slot({name}, {plugin}) WHERE NOT EXISTS \
    (SELECT 1 FROM pg_catalog.pg_replication_slots WHERE slot_type = 'logical' AND slot_name = {name})";
/// All versions.
const PREREQUISITES: &str = "SELECT pg_catalog.current_setting('wal_level'), \
    (SELECT oid FROM pg_catalog.pg_database WHERE datname = {database})";
/// 17 and later.
const DISCONNECT: &str = "SELECT pg_catalog.pg_terminate_backend(active_pid) FROM pg_catalog.pg_replication_slots \
    WHERE slot_name = {name} AND active";
/// 16 and later.
const LOG_SNAPSHOT: &str = "SELECT pg_catalog.pg_log_standby_snapshot() WHERE NOT pg_catalog.pg_is_in_recovery()";

/// State kept between passes.
#[derive(Default)]
pub(super) struct PrimarySlots {
    /// The last error for each slot. It is logged only when it changes.
    errors: RefCell<BTreeMap<String, String>>,
    /// The slots whose consumers were disconnected to enable `failover`. That is done only once.
    disconnected: RefCell<BTreeSet<String>>,
    /// The copies that were dropped before the promotion. A new slot in their place would hide the loss.
    given_up: RefCell<BTreeSet<String>>,
}

impl PrimarySlots {
    pub fn give_up(&self, name: &str) {
        self.given_up.borrow_mut().insert(name.to_owned());
    }

    /// Returns whether a slot has changed.
    pub async fn maintain(
        &self,
        instance: &Instance,
        session: &Session,
        plan: &SlotPlan,
        slots: &[Slot],
    ) -> Result<bool, SqlError> {
        let declared = match &plan.kept {
            Some(kept) => kept.create.clone(),
            None => plan.logical().map(|wanted| (wanted.name.clone(), (wanted.kind.clone(), None))).collect(),
        };
        let is_missing = |name: &String| slots.iter().all(|slot| slot.name != *name);
        self.given_up.borrow_mut().retain(|name| declared.contains_key(name) && is_missing(name));
        let mut outcomes = Vec::new();
        for (name, (kind, created_in)) in declared.iter().filter(|(name, _)| is_missing(name)) {
            if self.given_up.borrow().contains(name) {
                let text = format!(
                    "Logical slot {name} is lost, and is not created again. Stop its consumer, remove the slot from \
                     `slots`, and declare it again. The consumer must then take a new snapshot"
                );
                outcomes.push((name, Err(text)));
                continue;
            }
            outcomes.push((name, create(instance, session, name, kind, *created_in).await?));
        }
        let lack_failover = plan.kept.as_ref().map(|kept| kept.enable_failover.as_slice()).unwrap_or_default();
        self.disconnected.borrow_mut().retain(|name| lack_failover.contains(name));
        for slot in slots.iter().filter(|slot| lack_failover.contains(&slot.name)) {
            let failed = |reason| format!("Failed to enable failover for logical slot '{}': {reason}", slot.name);
            outcomes.push((&slot.name, self.enable_failover(instance, session, slot).await.map_err(failed)));
        }
        if plan.kept.as_ref().is_some_and(|kept| kept.log_snapshot) {
            session.query(LOG_SNAPSHOT).await?;
        }
        let logged = self.errors.take();
        for (name, text) in outcomes.iter().filter_map(|(name, outcome)| Some((*name, outcome.as_ref().err()?))) {
            if logged.get(name) != Some(text) {
                error!("{text}");
            }
            self.errors.borrow_mut().insert(name.clone(), text.clone());
        }
        Ok(outcomes.iter().any(|(_, outcome)| *outcome == Ok(true)))
    }

    /// PostgreSQL refuses `failover` for a slot that is created on a standby. Only a slot that is not in use can be
    /// altered, and its consumer has just reconnected anyway.
    async fn enable_failover(&self, instance: &Instance, session: &Session, slot: &Slot) -> Result<bool, SqlError> {
        let is_first = !self.disconnected.borrow().contains(&slot.name);
        if slot.active && !is_first {
            return Ok(false);
        }
        let mut replication = ReplicationSession::open(&local::replication_conninfo(instance)).await?;
        if self.disconnected.borrow_mut().insert(slot.name.clone()) {
            session.query(&DISCONNECT.replace("{name}", &literal(&slot.name))).await?;
        }
        replication.enable_failover(&slot.name).await?;
        info!("Logical slot {} is a failover slot again", slot.name);
        Ok(true)
    }
}

/// The inner result says whether the slot was created. It is not if its database still has the OID `created_in`.
async fn create(
    instance: &Instance,
    session: &Session,
    name: &str,
    kind: &SlotKind,
    created_in: Option<u32>,
) -> Result<Result<bool, String>, SqlError> {
    let SlotKind::Logical { database, plugin } = kind else { return Ok(Ok(false)) };
    let failed =
        |reason: String| format!("Failed to create logical replication slot '{name}' plugin='{plugin}': {reason}");
    let rows = session.query(&PREREQUISITES.replace("{database}", &literal(database))).await?;
    let (wal_level, oid) = (rows.first().and_then(|row| row.text(0)), rows.first().and_then(|row| row.parse(1)));
    if oid.is_none() {
        return Ok(Err(failed(format!("database {database} does not exist"))));
    }
    if oid == created_in {
        return Ok(Ok(false));
    }
    // From 19 on, the first logical slot raises the level.
    if wal_level != Some("logical") && !session.version().at_least(190_000) {
        let advice = "it needs wal_level=logical. Set that with `patronictl edit-config`, and restart PostgreSQL";
        return Ok(Err(failed(advice.to_owned())));
    }
    let sql = CREATE.replace("{name}", &literal(name)).replace("{plugin}", &literal(plugin));
    let creation = async { open(instance, database, &SessionOptions::short("")).await?.query(&sql).await };
    Ok(creation.await.map(|_| true).map_err(|reason| failed(reason.to_string())))
}
