//! A standby's copies of logical slots: advances them, and proves that they are safe to use.

use super::decoding_files::has_snapshot;
use super::list::{is_there, open, open_on_leader};
use super::verify::{self, ADVANCE_COPY, Verdict};
use super::wal::{self, Lack};
use crate::cluster::local_slots::step::{Slot, logical_target};
use crate::cluster::{SlotKind, SlotPlan, SlotProof, WantedSlot};
use crate::postgres::connection::local::LocalConnection;
use crate::postgres::connection::options::SessionOptions;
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
    /// No pass has seen the slots since then.
    is_new_server: bool,
    /// Logical slots as last loaded.
    slots: Vec<Slot>,
    /// Unproven slots, each with the catalog_xmin of the leader's slot when this standby's feedback took effect.
    unproven: BTreeMap<String, Option<u64>>,
    /// Slots whose WAL is complete on this server.
    complete: BTreeSet<String>,
    /// Slots that have their files in `pg_logical`, and deliver every commit.
    verified: BTreeSet<String>,
    /// Why a slot is not complete or not verified.
    faults: BTreeMap<String, String>,
    /// The last test of each slot. It holds until the slot moves.
    verdicts: BTreeMap<String, (Positions, Verdict)>,
    /// Where each slot was when it was last advanced to its own position.
    settled: BTreeMap<String, Positions>,
    /// Unusable slots. Each is copied again once the leader's slot is known to be valid.
    spent: BTreeSet<String>,
    /// Those for which that is known.
    to_copy: BTreeSet<String>,
    /// The `restart_lsn` of the leader's slot when it was last copied again. Each copy needs a restart, so one that
    /// turns out to be unusable too is not repeated from the same position.
    recopied: BTreeMap<String, u64>,
}

/// `restart_lsn` and `confirmed_flush_lsn`.
type Positions = (Option<Lsn>, Option<Lsn>);

fn positions(slot: &Slot) -> Positions {
    (slot.restart_lsn, slot.confirmed_flush)
}

/// Forgets what was found out before the server's last start.
pub(super) async fn note_start(memory: &RefCell<LogicalMemory>, session: &Session) -> Result<(), SqlError> {
    let started = session.query(STARTED).await?.first().and_then(|row| row.text(0)).map(str::to_owned);
    memory.borrow_mut().note_start(started);
    Ok(())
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
    note_start(memory, session).await?;
    Ok(memory.borrow_mut().take_in(plan, slots))
}

impl LogicalMemory {
    fn note_start(&mut self, started: Option<String>) {
        if self.started != started {
            let Self { spent, recopied, .. } = std::mem::take(self);
            *self = Self { started, is_new_server: true, spent, recopied, ..Self::default() };
        }
    }

    fn take_in(&mut self, plan: &SlotPlan, slots: &[Slot]) -> (Vec<String>, Vec<String>) {
        self.slots = plan.logical().filter_map(|wanted| is_there(slots, wanted)).cloned().collect();
        let present: BTreeSet<&String> = self.slots.iter().map(|slot| &slot.name).collect();
        if std::mem::take(&mut self.is_new_server) {
            self.unproven = present.iter().map(|name| ((*name).clone(), None)).collect();
        }
        self.unproven.retain(|name, _| present.contains(name));
        self.complete.retain(|name| present.contains(name));
        self.verified.retain(|name| present.contains(name));
        self.faults.retain(|name, _| present.contains(name));
        self.verdicts.retain(|name, _| present.contains(name));
        self.settled.retain(|name, _| present.contains(name));
        self.spent.retain(|name| plan.wanted(name).is_some());
        self.to_copy.retain(|name| plan.wanted(name).is_some());
        self.recopied.retain(|name, _| plan.wanted(name).is_some());
        // A different slot of the same name, which could not be dropped, blocks the copy.
        let missing = |wanted: &&WantedSlot| slots.iter().all(|slot| slot.name != wanted.name);
        let spent = |wanted: &&WantedSlot| self.spent.contains(&wanted.name);
        let copied = |wanted: &&WantedSlot| {
            wanted.lsn.is_some() && (missing(wanted) && !spent(wanted) || self.to_copy.contains(&wanted.name))
        };
        let copy = plan.logical().filter(copied).map(|wanted| wanted.name.clone()).collect();
        (copy, self.unproven.keys().cloned().collect())
    }

    /// Whether this server has the slot, and all WAL and files that it needs.
    pub(super) fn is_ready(&self, name: &str) -> bool {
        self.complete.contains(name) && self.verified.contains(name)
    }

    pub(super) fn last_verdict(&self, name: &str) -> Option<Verdict> {
        self.verdicts.get(name).map(|(_, verdict)| *verdict)
    }

    /// The copies on this standby whose position the leader does not publish.
    pub(super) fn unpublished(&self, plan: &SlotPlan) -> Vec<String> {
        let copies =
            plan.logical().filter(|wanted| wanted.lsn.is_none()).filter_map(|wanted| is_there(&self.slots, wanted));
        copies.map(|slot| slot.name.clone()).collect()
    }

    /// The slots that can be advanced, by database. PostgreSQL moves `restart_lsn` only one step towards a new position,
    /// and the rest at the next call. So a slot is advanced to its own position until it stands still.
    fn advances(&self, plan: &SlotPlan) -> BTreeMap<String, Vec<(String, Lsn)>> {
        let mut databases: BTreeMap<String, Vec<(String, Lsn)>> = BTreeMap::new();
        for wanted in plan.logical() {
            if let SlotKind::Logical { database, .. } = &wanted.kind
                && self.complete.contains(&wanted.name)
                && let Some(slot) = is_there(&self.slots, wanted)
                && slot.confirmed_flush <= plan.replay
                && let own = slot.confirmed_flush.filter(|_| self.settled.get(&slot.name) != Some(&positions(slot)))
                && let Some(target) = logical_target(slot, wanted, plan.replay).or(own)
            {
                databases.entry(database.clone()).or_default().push((wanted.name.clone(), target));
            }
        }
        databases
    }

    /// Marks slots as safe and returns their names. `feedback` is the catalog_xmin of this standby's physical slot on
    /// the leader, and `theirs` those of the leader's logical slots. A slot is safe if it is ready, and it needs
    /// no catalog rows older than `feedback` and the leader's value as first noted.
    fn prove(&mut self, feedback: u64, theirs: &BTreeMap<String, Option<u64>>) -> Vec<String> {
        for (name, noted) in &mut self.unproven {
            *noted = noted.or_else(|| theirs.get(name).copied().flatten());
        }
        let own = |name: &str| self.slots.iter().find(|slot| slot.name == name).and_then(|slot| slot.catalog_xmin);
        let safe = |name: &str, noted: Option<u64>| {
            noted.zip(own(name)).is_some_and(|(noted, own)| noted.max(feedback) <= own)
        };
        let safe = |(name, noted): &(&String, &Option<u64>)| self.is_ready(name) && safe(name, **noted);
        let proven: Vec<String> = self.unproven.iter().filter(safe).map(|(name, _)| name.clone()).collect();
        self.unproven.retain(|name, _| !proven.contains(name));
        proven
    }

    /// Slots whose WAL is incomplete or has not been checked since the server started, with their `restart_lsn`.
    fn unsure(&self) -> Vec<(String, Lsn)> {
        let unsure = self.slots.iter().filter(|slot| !self.complete.contains(&slot.name));
        unsure.filter_map(|slot| Some((slot.name.clone(), slot.restart_lsn?))).collect()
    }

    fn looked_for_wal(&mut self, name: &str, found: Result<(), Lack>) {
        match found {
            Ok(()) => drop(self.complete.insert(name.to_owned())),
            Err(Lack::Waits(reason)) => self.note_fault(name, reason),
            Err(Lack::Gone(reason)) => {
                self.note_fault(name, reason);
                self.spent.insert(name.to_owned());
            }
        }
    }

    fn note_fault(&mut self, name: &str, reason: String) {
        if self.faults.get(name) != Some(&reason) {
            error!("Logical slot {name} is not safe to be used after a failover: {reason}");
        }
        self.faults.insert(name.to_owned(), reason);
    }

    /// `is_moving`: the slot has not reached the published position, and may be decided there.
    fn tested(&mut self, name: &str, verdict: Verdict, is_moving: bool) {
        match verdict {
            Verdict::Delivers => {
                self.faults.remove(name);
                self.spent.remove(name);
                self.to_copy.remove(name);
                self.verified.insert(name.to_owned());
            }
            Verdict::Unknown if is_moving => {}
            Verdict::Skips | Verdict::Unknown => {
                self.note_fault(name, "it lacks its decoding snapshot, so it can skip changes".to_owned());
                self.spent.insert(name.to_owned());
            }
        }
    }

    /// Records that a slot was invalidated or lost its WAL.
    pub(crate) fn spend(&mut self, name: &str) {
        self.complete.remove(name);
        self.verified.remove(name);
        self.unproven.insert(name.to_owned(), None);
        self.spent.insert(name.to_owned());
    }

    /// Schedules a new copy of each unusable slot whose original has this `restart_lsn`.
    fn copy_again(&mut self, originals: BTreeMap<String, Option<u64>>) {
        for (name, restart) in originals {
            if let Some(restart) = restart
                && self.spent.contains(&name)
                && self.recopied.insert(name.clone(), restart) != Some(restart)
            {
                self.spent.remove(&name);
                self.to_copy.insert(name);
            }
        }
    }

    /// Why a slot may be unsafe to use after a failover to this server. `None` if it is safe or not managed.
    pub(crate) fn doubt(&self, name: &str) -> Option<String> {
        if let Some(reason) = self.faults.get(name) {
            return Some(reason.clone());
        }
        self.unproven.get(name)?;
        Some("it is not proven yet that this standby has all the catalog rows that the slot needs".to_owned())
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
        memory.borrow_mut().looked_for_wal(&name, found);
    }
    for wanted in plan.logical() {
        verify(instance, memory, plan, wanted).await;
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

/// Completes and tests a copy that has its WAL, once after each start of the server.
async fn verify(instance: &Instance, memory: &RefCell<LogicalMemory>, plan: &SlotPlan, wanted: &WantedSlot) {
    let name = &wanted.name;
    let (slot, started) = {
        let memory = memory.borrow();
        let is_due = memory.complete.contains(name) && !memory.verified.contains(name);
        (is_there(&memory.slots, wanted).filter(|_| is_due).cloned(), memory.started.clone())
    };
    let (Some(slot), Some(proof), Some(replay)) = (slot, &plan.proof, plan.replay) else { return };
    let Some(restart) = slot.restart_lsn.filter(|_| slot.confirmed_flush <= Some(replay)) else { return };
    let result = async {
        let fetched = verify::fetch_files(instance, &proof.leader, name, restart, replay).await;
        let is_as_created = fetched.map_err(|reason| format!("its files could not be fetched: {reason}"))?;
        let verdict = test(instance, memory, &slot, ADVANCE_TIMEOUT).await;
        let verdict = verdict.map_err(|reason| format!("it could not be tested: {reason}"))?;
        Ok(if verdict == Verdict::Unknown && is_as_created { Verdict::Delivers } else { verdict })
    };
    let result = result.await;
    let mut memory = memory.borrow_mut();
    match result {
        // The restart may have replaced the copy.
        _ if memory.started != started => {}
        Ok(verdict) => memory.tested(name, verdict, wanted.lsn > slot.confirmed_flush),
        Err(reason) => memory.note_fault(name, reason),
    }
}

/// Tests a slot, unless it has not moved since its last test, and notes the verdict.
pub(super) async fn test(
    instance: &Instance,
    memory: &RefCell<LogicalMemory>,
    slot: &Slot,
    time_limit: Duration,
) -> Result<Verdict, SqlError> {
    let started = memory.borrow().started.clone();
    let last = memory.borrow().verdicts.get(&slot.name).copied().filter(|(at, _)| *at == positions(slot));
    let verdict = match last {
        _ if has_snapshot(&instance.data_dir(), slot.restart_lsn.unwrap_or_default()).await => Verdict::Delivers,
        Some((_, verdict)) => verdict,
        None => verify::test(instance, slot, time_limit).await?,
    };
    if memory.borrow().started == started {
        memory.borrow_mut().verdicts.insert(slot.name.clone(), (positions(slot), verdict));
    }
    Ok(verdict)
}

async fn look_for_better(instance: &Instance, memory: &RefCell<LogicalMemory>, proof: &SlotProof) {
    let names: Vec<String> = memory.borrow().spent.iter().cloned().collect();
    if names.is_empty() {
        return;
    }
    match slots_on_leader(instance, proof, RESTART, &names).await {
        Ok(originals) => memory.borrow_mut().copy_again(originals),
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
        let before = memory.borrow().slots.iter().find(|slot| slot.name == *name).map(positions);
        let sql = ADVANCE_COPY.replace("{lsn}", &lsn.to_string()).replace("{name}", &literal(name));
        let reason = match session.query_within(&sql, ADVANCE_TIMEOUT).await {
            Ok(rows) => {
                let settled = before.filter(|(_, confirmed)| !rows.is_empty() && *confirmed == Some(*lsn));
                memory.borrow_mut().settled.extend(settled.map(|positions| (name.clone(), positions)));
                continue;
            }
            Err(reason) => reason,
        };
        error!("Failed to advance logical replication slot '{name}': {reason}");
        // The WAL was removed, or the slot was invalidated.
        if reason.is("58P01") || reason.is("55000") {
            memory.borrow_mut().spend(name);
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
    let session = open_on_leader(instance, &proof.leader).await?;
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
