//! A standby's copies of logical slots: advances them, and proves that they are safe to use.

use super::list::{ADVANCE, is_there};
use super::step::{Slot, logical_target};
use super::wal::{self, Lack};
use crate::cluster::{SlotKind, SlotPlan, SlotProof, WantedSlot};
use crate::postgres::connection::local::{self, LocalConnection};
use crate::postgres::connection::options::SessionOptions;
use crate::postgres::connection::replication::{aim_at_primary, member_connection};
use crate::postgres::connection::session::{Row, Session, literal};
use crate::postgres::connection::sql_error::SqlError;
use crate::postgres::instance::Instance;
use crate::types::Lsn;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tracing::{error, info, warn};

/// All versions. A restart invalidates earlier proofs.
const STARTED: &str = "SELECT pg_catalog.pg_postmaster_start_time()::text";
/// 10 and later.
const ON_LEADER: &str = "SELECT slot_name, ({value})::text FROM pg_catalog.pg_get_replication_slots() \
    WHERE NOT pg_catalog.pg_is_in_recovery() AND slot_name IN ({names})";
const CATALOG_XMIN: &str = "catalog_xmin";
const RESTART: &str = "pg_catalog.pg_wal_lsn_diff(restart_lsn, '0/0')";
/// All versions.
const FEEDBACK: &str = "SELECT pg_catalog.current_setting('hot_standby_feedback')::boolean";
/// Decoding the WAL between two positions can be slow. Nothing waits for it.
const ADVANCE_TIMEOUT: Duration = Duration::from_secs(3600);

/// State kept between passes.
#[derive(Debug, Default)]
pub(crate) struct LogicalMemory {
    started: Option<String>,
    /// Logical slots as last loaded.
    slots: Vec<Slot>,
    /// Unproven slots, each with the catalog_xmin of the leader's slot when this standby's feedback took effect.
    unproven: BTreeMap<String, Option<u64>>,
    /// Slots whose WAL is complete on this server.
    complete: BTreeSet<String>,
    /// Slots with missing WAL, and the reason.
    incomplete: BTreeMap<String, String>,
    /// Unusable slots, each with the position from which it needs WAL. Copying needs a restart, so it is done only
    /// after the leader's slot has moved past that position.
    spent: BTreeMap<String, Lsn>,
    /// Unusable slots for which the leader's slot has moved past that position.
    to_copy: BTreeSet<String>,
}

pub(super) async fn open(instance: &Instance, database: &str, options: &SessionOptions) -> Result<Session, SqlError> {
    let mut conn = local::conninfo(instance);
    conn.insert("dbname".to_owned(), database.to_owned());
    let session = Session::open(&conn, &options.clone().untracked()).await?;
    session.use_own_role().await.map(|_| session)
}

/// On a standby, returns the slots that must be copied and those that are not proven yet.
pub(crate) async fn look(
    memory: &RefCell<LogicalMemory>,
    session: &Session,
    plan: &SlotPlan,
    slots: &[Slot],
) -> Result<(Vec<String>, Vec<String>), SqlError> {
    if plan.primary || plan.logical().next().is_none() {
        memory.replace(LogicalMemory::default());
        return Ok((Vec::new(), Vec::new()));
    }
    let started = session.query(STARTED).await?.first().and_then(|row| row.text(0)).map(str::to_owned);
    Ok(memory.borrow_mut().take_in(started, plan, slots))
}

impl LogicalMemory {
    fn take_in(&mut self, started: Option<String>, plan: &SlotPlan, slots: &[Slot]) -> (Vec<String>, Vec<String>) {
        let there = |wanted: &&WantedSlot| is_there(slots, wanted).is_some();
        if self.started != started {
            self.started = started;
            self.to_copy.clear();
            self.complete.clear();
            self.incomplete.clear();
            self.unproven = plan.logical().filter(there).map(|wanted| (wanted.name.clone(), None)).collect();
        }
        let present: BTreeSet<&String> = plan.logical().filter(there).map(|wanted| &wanted.name).collect();
        self.unproven.retain(|name, _| present.contains(name));
        self.complete.retain(|name| present.contains(name));
        self.spent.retain(|name, _| plan.wanted(name).is_some());
        self.slots = plan.logical().filter_map(|wanted| is_there(slots, wanted)).cloned().collect();
        let failed = std::mem::take(&mut self.to_copy);
        // A different slot of the same name, which could not be dropped, blocks the copy.
        let missing = |wanted: &&WantedSlot| slots.iter().all(|slot| slot.name != wanted.name);
        let spent = |wanted: &&WantedSlot| self.spent.contains_key(&wanted.name);
        let copied = |wanted: &&WantedSlot| {
            wanted.lsn.is_some() && (missing(wanted) && !spent(wanted) || failed.contains(&wanted.name))
        };
        let copy = plan.logical().filter(copied).map(|wanted| wanted.name.clone()).collect();
        (copy, self.unproven.keys().cloned().collect())
    }

    /// Whether this server has the slot and all WAL that it needs.
    pub(super) fn is_complete(&self, name: &str) -> bool {
        self.complete.contains(name)
    }

    /// The copies on this standby whose position the leader does not publish.
    pub(super) fn unpublished(&self, plan: &SlotPlan) -> Vec<String> {
        let copies =
            plan.logical().filter(|wanted| wanted.lsn.is_none()).filter_map(|wanted| is_there(&self.slots, wanted));
        copies.map(|slot| slot.name.clone()).collect()
    }

    /// The slots that can be advanced, by database.
    fn advances(&self, plan: &SlotPlan) -> BTreeMap<String, Vec<(String, Lsn)>> {
        let mut databases: BTreeMap<String, Vec<(String, Lsn)>> = BTreeMap::new();
        for wanted in plan.logical() {
            if let SlotKind::Logical { database, .. } = &wanted.kind
                && self.complete.contains(&wanted.name)
                && let Some(slot) = is_there(&self.slots, wanted)
                && let Some(target) = logical_target(slot, wanted, plan.replay)
            {
                databases.entry(database.clone()).or_default().push((wanted.name.clone(), target));
            }
        }
        databases
    }

    /// Marks slots as safe and returns their names. `feedback` is the catalog_xmin of this standby's physical slot on
    /// the leader, and `theirs` those of the leader's logical slots. A slot is safe if its WAL is complete, and it needs
    /// no catalog rows older than `feedback` and the leader's value as first noted.
    fn prove(&mut self, feedback: u64, theirs: &BTreeMap<String, Option<u64>>) -> Vec<String> {
        for (name, noted) in &mut self.unproven {
            *noted = noted.or_else(|| theirs.get(name).copied().flatten());
        }
        let own = |name: &str| self.slots.iter().find(|slot| slot.name == name).and_then(|slot| slot.catalog_xmin);
        let safe = |name: &str, noted: Option<u64>| {
            noted.zip(own(name)).is_some_and(|(noted, own)| noted.max(feedback) <= own)
        };
        let safe = |(name, noted): &(&String, &Option<u64>)| self.complete.contains(*name) && safe(name, **noted);
        let proven: Vec<String> = self.unproven.iter().filter(safe).map(|(name, _)| name.clone()).collect();
        self.unproven.retain(|name, _| !proven.contains(name));
        proven
    }

    /// Slots whose WAL is incomplete or has not been checked since the server started, with their `restart_lsn`.
    fn unsure(&self) -> Vec<(String, Lsn)> {
        let unsure = self.slots.iter().filter(|slot| !self.complete.contains(&slot.name));
        unsure.filter_map(|slot| Some((slot.name.clone(), slot.restart_lsn?))).collect()
    }

    fn looked_for_wal(&mut self, name: &str, from: Lsn, found: Result<(), Lack>) {
        let (reason, gone) = match found {
            Ok(()) => {
                self.incomplete.remove(name);
                self.spent.remove(name);
                self.complete.insert(name.to_owned());
                return;
            }
            Err(Lack::Waits(reason)) => (reason, false),
            Err(Lack::Gone(reason)) => (reason, true),
        };
        if self.incomplete.get(name) != Some(&reason) {
            error!("Logical slot {name} is not safe to be used after a failover: {reason}");
        }
        self.incomplete.insert(name.to_owned(), reason);
        if gone {
            self.spent.insert(name.to_owned(), from);
        }
    }

    /// Records that a slot was invalidated or lost its WAL.
    pub(crate) fn spend(&mut self, slot: &Slot) {
        self.complete.remove(&slot.name);
        self.unproven.insert(slot.name.clone(), None);
        if let Some(position) = slot.restart_lsn.or(slot.confirmed_flush) {
            self.spent.insert(slot.name.clone(), position);
        }
    }

    /// Why a slot may be unsafe to use after a failover to this server. `None` if it is safe or not managed.
    pub(crate) fn doubt(&self, name: &str) -> Option<String> {
        self.unproven.get(name)?;
        let unproven = || "it is not proven yet that this standby has all the catalog rows that the slot needs";
        Some(self.incomplete.get(name).cloned().unwrap_or_else(|| unproven().to_owned()))
    }
}

/// The slow part of a pass: advances a standby's logical slots and tries to prove them.
pub(crate) async fn advance(connection: &LocalConnection, memory: &RefCell<LogicalMemory>, plan: &SlotPlan) {
    let instance = connection.instance();
    if plan.primary {
        return;
    }
    let leader = plan.proof.as_ref().map(|proof| &*proof.leader);
    let unsure = memory.borrow().unsure();
    for (name, from) in unsure {
        let Some(to) = plan.replay else { break };
        let found = wal::complete(instance, leader, from, to).await;
        memory.borrow_mut().looked_for_wal(&name, from, found);
    }
    let advances = memory.borrow().advances(plan);
    for (database, slots) in advances {
        if let Err(reason) = advance_in(instance, memory, &database, &slots).await {
            error!("Failed to advance replication slots in database {database}: {reason}");
        }
    }
    let waiting = !memory.borrow().unproven.is_empty();
    if let Some(proof) = plan.proof.as_ref().filter(|_| waiting) {
        prove(connection, memory, proof).await;
    }
    if let Some(proof) = &plan.proof {
        look_for_better(instance, memory, proof).await;
    }
}

/// Schedules a new copy of each unusable slot once the leader's slot has advanced. An identical copy would be unusable
/// too, and each copy needs a restart.
async fn look_for_better(instance: &Instance, memory: &RefCell<LogicalMemory>, proof: &SlotProof) {
    let spent = memory.borrow().spent.clone();
    if spent.is_empty() {
        return;
    }
    let names: Vec<String> = spent.keys().cloned().collect();
    match slots_on_leader(instance, proof, RESTART, &names).await {
        Ok(theirs) => {
            let moved = |name: &str, from: Lsn| theirs.get(name).copied().flatten().is_some_and(|lsn| lsn > from.0);
            let mut memory = memory.borrow_mut();
            for (name, _) in spent.into_iter().filter(|(name, from)| moved(name, *from)) {
                memory.spent.remove(&name);
                memory.to_copy.insert(name);
            }
        }
        Err(reason) => error!("Failed to check logical slots on the primary: {reason}"),
    }
}

async fn advance_in(
    instance: &Instance,
    memory: &RefCell<LogicalMemory>,
    database: &str,
    slots: &[(String, Lsn)],
) -> Result<(), SqlError> {
    let session = open(instance, database, &SessionOptions::unlimited()).await?;
    for (name, lsn) in slots {
        let sql = ADVANCE.replace("{lsn}", &lsn.to_string()).replace("{name}", &literal(name));
        let Err(reason) = session.query_within(&sql, ADVANCE_TIMEOUT).await else { continue };
        error!("Failed to advance logical replication slot '{name}': {reason}");
        // The WAL was removed, or the slot was invalidated.
        if reason.is("58P01") || reason.is("55000") {
            let mut memory = memory.borrow_mut();
            let slot = memory.slots.iter().find(|slot| slot.name == *name).cloned();
            slot.iter().for_each(|slot| memory.spend(slot));
        }
        if session.is_closed() {
            return Err(reason);
        }
    }
    Ok(())
}

async fn prove(connection: &LocalConnection, memory: &RefCell<LogicalMemory>, proof: &SlotProof) {
    let Some(mine) = &proof.slot else { return };
    let mut names: Vec<String> = memory.borrow().unproven.keys().cloned().collect();
    names.push(mine.clone());
    let mut theirs = match slots_on_leader(connection.instance(), proof, CATALOG_XMIN, &names).await {
        Ok(slots) => slots,
        Err(reason) => return error!("Failed to check {mine} physical slot on the primary: {reason}"),
    };
    match theirs.remove(mine) {
        None => warn!("Physical slot {mine} does not exist on the primary"),
        Some(None) => check_feedback(connection).await,
        Some(Some(feedback)) => {
            for name in memory.borrow_mut().prove(feedback, &theirs) {
                info!("Logical slot {name} is safe to be used after a failover");
            }
        }
    }
}

/// Evaluates the numeric expression `value` for each of these slots on the leader.
pub(super) async fn slots_on_leader(
    instance: &Instance,
    proof: &SlotProof,
    value: &str,
    names: &[String],
) -> Result<BTreeMap<String, Option<u64>>, SqlError> {
    let mut conn = member_connection(instance, &proof.leader, &instance.rewind_user());
    aim_at_primary(&mut conn);
    let session = Session::open(&conn, &SessionOptions::short("")).await?;
    let names: Vec<String> = names.iter().map(|name| literal(name)).collect();
    let sql = ON_LEADER.replace("{value}", value).replace("{names}", &names.join(", "));
    let rows = session.query(&sql).await?;
    let slot = |row: &Row| Some((row.text(0)?.to_owned(), row.parse(1)));
    Ok(rows.iter().filter_map(slot).collect())
}

/// No feedback reaches the leader: this standby is not streaming, or `hot_standby_feedback` was turned off.
async fn check_feedback(connection: &LocalConnection) {
    let setting = async { connection.heartbeat().await?.query(FEEDBACK).await };
    match setting.await {
        Ok(rows) if rows.first().is_some_and(|row| row.flag(0)) => {}
        Ok(_) => error!("Logical slot failover requires \"hot_standby_feedback\". Please check postgresql.auto.conf"),
        Err(reason) => error!("Failed to check the hot_standby_feedback setting: {reason}"),
    }
}

#[cfg(test)]
#[path = "logical_tests.rs"]
mod tests;
