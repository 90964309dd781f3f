//! One reconciliation pass over the local server's replication slots. A failed step is logged and the pass continues.

use super::list::{ADVANCE, RecentSlots, load};
use super::logical::{self, LogicalMemory};
use super::online::OnlineCopies;
use super::primary::PrimarySlots;
use super::subscriptions::DurableSubscriptions;
use super::{failover, promotion, table_sync};
use crate::cluster::local_slots::drops::{self, DropReason};
use crate::cluster::local_slots::step::{self, Reason, Slot, Step};
use crate::cluster::local_slots::unplanned::UnplannedSlots;
use crate::cluster::{CopyState, SlotKind, SlotPlan, SlotReport, WantedSlot};
use crate::postgres::PgError;
use crate::postgres::connection::local::{self, LocalConnection};
use crate::postgres::connection::replication::ReplicationSession;
use crate::postgres::connection::session::{Session, literal};
use crate::postgres::connection::sql_error::{SqlError, Stage};
use crate::postgres::instance::Instance;
use crate::postgres::process::postmaster;
use crate::types::Lsn;
use std::cell::RefCell;
use std::rc::Rc;
use tokio::sync::{Mutex, Notify};
use tracing::{error, info, warn};

/// 9.4 and later: drops the slot in one statement unless it is active. Returns whether it was active and whether it was
/// dropped.
const DROP: &str = "WITH slots AS (SELECT slot_name, active FROM pg_catalog.pg_replication_slots \
    WHERE slot_name = {name}), \
    dropped AS (SELECT pg_catalog.pg_drop_replication_slot(slot_name), true AS dropped FROM slots WHERE not active) \
    SELECT active, COALESCE(dropped, false) FROM slots FULL OUTER JOIN dropped ON true";
/// 9.4 and later. `{reserve}` is `, true` since 9.6, which reserves WAL immediately instead of at the first connection.
const CREATE: &str = "SELECT pg_catalog.pg_create_physical_replication_slot({name}{reserve}) WHERE NOT EXISTS \
    (SELECT 1 FROM pg_catalog.pg_replication_slots WHERE slot_type = 'physical' AND slot_name = {name})";
/// All versions, also on a standby: the next transaction ID, with its epoch.
const NEXT_XID: &str = "SELECT pg_catalog.txid_snapshot_xmax(pg_catalog.txid_current_snapshot())";
/// A list of synchronous standbys must not take this session for a member.
const FEEDBACK_NAME: &str = "Patroni slot feedback";

/// The state of the local server's slots, kept between passes.
pub struct Slots {
    connection: Rc<LocalConnection>,
    recent: Rc<RecentSlots>,
    logical: RefCell<LogicalMemory>,
    primary: PrimarySlots,
    online: RefCell<OnlineCopies>,
    /// Slots that are not, or no longer, in the plan.
    unplanned: RefCell<UnplannedSlots>,
    subscriptions: DurableSubscriptions,
    /// Held while copies are advanced or tested, because a slot can have only one session.
    turn: Mutex<()>,
    /// Ends the advance.
    promotion: Notify,
}

impl Slots {
    /// `recent` provides the slots read by the status query.
    #[must_use]
    pub fn new(connection: Rc<LocalConnection>, recent: Rc<RecentSlots>) -> Self {
        let (logical, primary, online, unplanned, subscriptions, turn, promotion) = Default::default();
        Self { connection, recent, logical, primary, online, unplanned, subscriptions, turn, promotion }
    }

    /// Why a slot may be unsafe to use after a failover to this server. `None` if it is safe or not managed.
    #[must_use]
    pub fn doubt(&self, name: &str) -> Option<String> {
        self.logical.borrow().doubt(name)
    }

    /// The slow part of a pass: advances a standby's logical slots, or alters a primary's subscriptions.
    pub async fn advance(&self, plan: &SlotPlan) {
        if plan.durable_subscriptions {
            return self.subscriptions.enforce(&self.connection).await;
        }
        tokio::select! {
            biased;
            () = self.promotion.notified() => return,
            () = async {
                let _turn = self.turn.lock().await;
                logical::advance(&self.connection, &self.logical, plan).await;
            } => {}
        }
        if let Err(error) = self.drop_superseded_copies(plan).await {
            error!("Failed to check failover slots on the primary: {error}");
        }
    }

    /// Runs before a promotion.
    pub async fn drop_skipping_copies(&self) {
        self.promotion.notify_waiters();
        let _turn = self.turn.lock().await;
        let give_up = |name: &str| {
            self.primary.give_up(name);
            self.recent.forget();
        };
        if let Err(error) = promotion::drop_skipping_copies(&self.connection, &self.logical, give_up).await {
            error!("Failed to test the copies of logical slots before the promotion: {error}");
        }
    }

    /// Drops this standby's copies of permanent slots that have become failover slots on the primary. The leader publishes no
    /// position for those.
    async fn drop_superseded_copies(&self, plan: &SlotPlan) -> Result<(), SqlError> {
        let unpublished = self.logical.borrow().unpublished(plan);
        let Some(proof) = plan.proof.as_ref().filter(|_| plan.follows_primary && !unpublished.is_empty()) else {
            return Ok(());
        };
        let session = self.connection.heartbeat().await?;
        if !failover::synchronizes(&session).await? {
            return Ok(());
        }
        let theirs = logical::slots_on_leader(self.connection.instance(), proof, "failover::int", &unpublished).await?;
        for (name, _) in theirs.iter().filter(|(_, failover)| **failover == Some(1)) {
            info!("Trying to drop logical replication slot '{name}', which is a failover slot on the primary");
            drop_slot(&session, name).await?;
            self.recent.forget();
        }
        Ok(())
    }
}

/// Makes the slots match the plan. Servers before 9.4 have no slots.
pub async fn sync_slots(known: &Slots, plan: &SlotPlan) -> Result<SlotReport, PgError> {
    let session = known.connection.heartbeat().await?;
    let result = sync_on(known, &session, plan).await;
    known.connection.forget_broken(&session, result.as_ref().err()).await;
    Ok(result?)
}

async fn sync_on(known: &Slots, session: &Rc<Session>, plan: &SlotPlan) -> Result<SlotReport, SqlError> {
    let version = session.version();
    if !version.at_least(90_400) {
        return Ok(SlotReport::default());
    }
    let instance = known.connection.instance();
    let slots = match known.recent.take(session, instance.clock().mono()) {
        Some(slots) => slots,
        None => load(session).await?,
    };
    let (left_alone, is_synchronized) = failover::left_alone(session, plan, &slots).await?;
    let (failover_slots, mut slots): (Vec<Slot>, Vec<Slot>) =
        slots.into_iter().partition(|slot| left_alone.contains(&slot.name));
    let (whole_plan, plan) = (plan, &*failover::leave_out(plan, &left_alone));
    table_sync::note_origin(&instance.data_dir(), version, plan, &mut slots).await;
    let mut changed = drop_incorrect(known, session, plan, &mut slots).await?;
    for Slot { name, .. } in failover::outdated(session, plan, &failover_slots).await? {
        info!("Trying to drop logical replication slot '{name}' with failover=true and synced=false");
        changed |= drop_slot(session, name).await?;
    }
    for wanted in plan.slots.iter().filter(|wanted| !wanted.is_logical()) {
        let present = slots.iter().find(|slot| slot.name == wanted.name);
        match step::physical(present, wanted, plan, version) {
            Step::Keep => {}
            Step::Create => changed |= create(session, &wanted.name).await?,
            Step::Replace(reason) => {
                announce(reason, present, &wanted.name);
                changed = true;
                if drop_slot(session, &wanted.name).await? {
                    create(session, &wanted.name).await?;
                }
            }
            Step::Advance(lsn) => changed |= advance(session, &wanted.name, lsn).await?,
            Step::ReleaseXmin => release_xmin(instance, session, &wanted.name, present).await?,
        }
    }
    if plan.primary {
        changed |= known.primary.maintain(instance, session, plan, &slots).await?;
    }
    if changed {
        // Also discard any list that a status query read during this pass.
        known.recent.forget();
        slots = load(session).await?;
    }
    let (mut copy, unproven) = logical::look(&known.logical, session, plan, &slots).await?;
    let unfit = unfit_copies(whole_plan, slots.iter().chain(&failover_slots), is_synchronized);
    copy.extend(unfit.iter().cloned());
    let is_missing = |name: &&str| version.at_least(160_000) && slots.iter().all(|slot| slot.name != *name);
    let missing: Vec<&str> = plan.logical().map(|wanted| wanted.name.as_str()).filter(is_missing).collect();
    known.online.borrow_mut().follow(instance, plan, &missing);
    let state = |WantedSlot { name, .. }: &WantedSlot| {
        let is_synced = |slot: &Slot| slot.name == *name && slot.synced && !slot.lost && is_synchronized;
        let is_ready = known.logical.borrow().is_ready(name) || failover_slots.iter().any(is_synced);
        let lacking = if copy.contains(name) { CopyState::Missing } else { CopyState::Pending };
        (name.clone(), if is_ready && !unfit.contains(name) { CopyState::Ready } else { lacking })
    };
    let copies = whole_plan.logical().filter(|_| plan.kept.is_some() && !plan.primary).map(state).collect();
    let changed = (changed && plan.kept.is_some() && plan.primary).then(|| step::lasting(&slots));
    let there = |slot: &Slot| plan.wanted(&slot.name).is_some_and(|wanted| wanted.kind == slot.kind());
    let report = |slot: Slot| (slot.name.clone(), slot.position(), slot.active);
    Ok(SlotReport { slots: slots.into_iter().filter(there).map(report).collect(), copy, unproven, copies, changed })
}

/// A standby's copies that cannot stand in for their originals. Each stays until a new copy replaces it.
fn unfit_copies<'a>(plan: &SlotPlan, slots: impl Iterator<Item = &'a Slot>, is_synchronized: bool) -> Vec<String> {
    let Some(kept) = plan.kept.as_ref().filter(|kept| kept.has_copies) else { return Vec::new() };
    let is_unfit = |slot: &&Slot| {
        let original = kept.originals.get(&slot.name).filter(|_| plan.wanted(&slot.name).is_some());
        // Only PostgreSQL can advance a slot that it has synchronized. A subscription turns two-phase decoding on once,
        // after its first copy of the tables.
        original.is_some_and(|it| if slot.synced { !is_synchronized } else { slot.two_phase != it.two_phase })
    };
    slots.filter(is_unfit).map(|slot| slot.name.clone()).collect()
}

/// Drops slots that are unwanted, have lost their WAL, or have the wrong definition, and removes them from `slots`.
async fn drop_incorrect(
    known: &Slots,
    session: &Session,
    plan: &SlotPlan,
    slots: &mut Vec<Slot>,
) -> Result<bool, SqlError> {
    let postmaster = postmaster::find(known.connection.instance());
    let unplanned = known.unplanned.borrow_mut().disposable(postmaster, plan, slots);
    for name in &unplanned.unmanaged {
        warn!(
            "Replication slot '{name}' is not managed by Patroni. It is kept while this server runs, and dropped after \
             the next start if it is inactive then, unless 'slots' or 'ignore_slots' names it"
        );
    }
    let mut gone = Vec::new();
    let mut changed = false;
    for slot in slots.iter() {
        let Some(reason) = drops::reason(slot, plan, unplanned.reasons.get(&slot.name).copied()) else { continue };
        announce_drop(slot, &reason);
        changed = true;
        if slot.lost && slot.logical.is_some() && !plan.primary {
            known.logical.borrow_mut().spend(&slot.name);
        }
        if drop_slot(session, &slot.name).await? {
            gone.push(slot.name.clone());
        }
    }
    slots.retain(|slot| !gone.contains(&slot.name));
    Ok(changed)
}

fn announce_drop(slot: &Slot, reason: &DropReason) {
    let name = &slot.name;
    let logical = |reason: &str| info!("Trying to drop logical replication slot '{name}': {reason}");
    match reason {
        DropReason::Undeclared => logical("its declaration was removed or changed"),
        DropReason::NoOriginal => logical("the primary has none"),
        DropReason::LeftByTableSync => {
            logical("a subscriber was synchronizing a table when this server was the primary")
        }
        DropReason::Unplanned(reason) => info!("Trying to drop unknown replication slot '{name}': {reason}"),
        DropReason::Invalidated => info!("Trying to drop replication slot '{name}' with wal_status=lost"),
        DropReason::Changed(kind) => info!(
            "Trying to drop replication slot '{name}' because value is changing from {} to {}",
            describe(&slot.kind()),
            describe(kind)
        ),
    }
}

fn describe(kind: &SlotKind) -> String {
    match kind {
        SlotKind::Physical => "{'type': 'physical'}".to_owned(),
        SlotKind::Logical { database, plugin } => {
            format!("{{'type': 'logical', 'plugin': '{plugin}', 'database': '{database}'}}")
        }
    }
}

fn announce(reason: Reason, present: Option<&Slot>, name: &str) {
    match reason {
        Reason::Xmin => {
            let xmin = present.and_then(|slot| slot.xmin.clone().or(slot.catalog_xmin.map(|xmin| xmin.to_string())));
            let xmin = xmin.unwrap_or_default();
            warn!("Dropping physical replication slot {name} because of its xmin value {xmin}");
        }
        Reason::NoRestartLsn => warn!(
            "Dropping physical replication slot {name} because it has no restart_lsn. \
             This slot was probably not created by Patroni, but by an external agent."
        ),
    }
}

/// A rejected statement is logged; a broken connection aborts the pass.
fn tolerate<T>(result: Result<T, SqlError>, what: &str) -> Result<Option<T>, SqlError> {
    match result {
        Ok(value) => Ok(Some(value)),
        Err(error) if error.stage == Stage::Statement => {
            error!("{what}: {error}");
            Ok(None)
        }
        Err(error) => Err(error),
    }
}

/// Returns whether the slot was dropped.
async fn drop_slot(session: &Session, name: &str) -> Result<bool, SqlError> {
    let failure = format!("Failed to drop replication slot '{name}'");
    let Some(rows) = tolerate(session.query(&DROP.replace("{name}", &literal(name))).await, &failure)? else {
        return Ok(false);
    };
    match rows.first().map(|row| (row.flag(0), row.flag(1))) {
        Some((_, true)) => {
            info!("Dropped replication slot '{name}'");
            Ok(true)
        }
        Some((true, false)) => {
            warn!("Unable to drop replication slot '{name}', slot is active");
            Ok(false)
        }
        _ => {
            error!("{failure}");
            Ok(false)
        }
    }
}

async fn create(session: &Session, name: &str) -> Result<bool, SqlError> {
    let reserve = if session.version().at_least(90_600) { ", true" } else { "" };
    let sql = CREATE.replace("{reserve}", reserve).replace("{name}", &literal(name));
    let failure = format!("Failed to create physical replication slot '{name}'");
    Ok(tolerate(session.query(&sql).await, &failure)?.is_some())
}

async fn advance(session: &Session, name: &str, lsn: Lsn) -> Result<bool, SqlError> {
    let sql = ADVANCE.replace("{lsn}", &lsn.to_string()).replace("{name}", &literal(name));
    let failure = format!("Error while advancing replication slot {name} to position '{lsn}'");
    Ok(tolerate(session.query(&sql).await, &failure)?.is_some())
}

/// SQL cannot clear only the `xmin` of a slot.
async fn release_xmin(instance: &Instance, session: &Session, name: &str, slot: Option<&Slot>) -> Result<(), SqlError> {
    let Some(next) = session.query(NEXT_XID).await?.first().and_then(|row| row.parse(0)) else { return Ok(()) };
    let catalog_xmin = slot.and_then(|slot| slot.catalog_xmin).map_or(0, |xid| with_epoch(xid, next));
    let release = async {
        let sender = ReplicationSession::open_as(&local::replication_conninfo(instance), FEEDBACK_NAME).await?;
        sender.hold_only_catalog(name, catalog_xmin).await
    };
    match release.await {
        Ok(()) => info!("Replication slot {name} of an absent member now holds back vacuum only in the catalogs"),
        Err(reason) => error!("Failed to release the xmin of replication slot {name}: {reason}"),
    }
    Ok(())
}

/// Extends a transaction ID of 32 bits that is near `next`, which has its epoch.
fn with_epoch(xid: u64, next: u64) -> u64 {
    next.wrapping_add_signed((xid as u32).wrapping_sub(next as u32).cast_signed().into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::{LogicalPlan, SlotDefinition};

    #[test]
    fn a_transaction_id_gets_its_own_epoch() {
        let epoch = 1 << 32;
        assert_eq!([with_epoch(7, 9), with_epoch(7, epoch + 9)], [7, epoch + 7]);
        assert_eq!(with_epoch(epoch - 7, 2 * epoch + 9), 2 * epoch - 7);
    }

    #[test]
    fn a_copy_is_replaced_if_nothing_advances_it_or_it_lacks_two_phase_decoding() {
        let originals = [("s".to_owned(), SlotDefinition { two_phase: true, ..SlotDefinition::default() })].into();
        let plan = SlotPlan {
            kept: Some(Box::new(LogicalPlan { has_copies: true, originals, ..LogicalPlan::default() })),
            slots: vec![WantedSlot {
                name: "s".to_owned(),
                kind: SlotKind::Physical,
                lsn: None,
                expected_active: None,
            }],
            ..SlotPlan::default()
        };
        for (two_phase, synced, is_synchronized, expected) in
            [(true, false, false, 0), (false, false, false, 1), (true, true, false, 1), (false, true, true, 0)]
        {
            let slot = Slot { name: "s".to_owned(), two_phase, synced, ..Slot::default() };
            assert_eq!(unfit_copies(&plan, [&slot].into_iter(), is_synchronized).len(), expected, "{slot:?}");
        }
    }
}
