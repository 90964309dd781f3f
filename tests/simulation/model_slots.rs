//! One logical slot, its copies and its consumer. The consumer gets every acknowledged commit or an error, unless it
//! was ahead of the standbys. All of this is inactive, and draws no random number, until a story starts the consumer.

use super::model_postgres::ModelPostgres;
use super::wal::Position;
use super::world::Inner;
use patroni::cluster::local_slots::drops;
use patroni::cluster::local_slots::step::{self, Slot};
use patroni::cluster::local_slots::unplanned::UnplannedSlots;
use patroni::cluster::{CopyState, LogicalSlot, SlotCopy, SlotPlan, SlotReport, Upstream, WantedSlot};
use patroni::types::{Lsn, Mono};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::Duration;

pub const SLOT: &str = "cdc";
const DATABASE_OID: u32 = 5;
/// After an error, the operator creates the slot again, and the consumer takes a new snapshot.
const REPAIR_TIME: Duration = Duration::from_secs(60);

/// The slot or its copy in a data directory.
#[derive(Clone, Copy, Debug)]
pub struct ModelSlot {
    pub confirmed: Lsn,
    /// Decoding delivers no commit before this position. Only a copy without its snapshot has it after `confirmed`.
    pub consistent: Lsn,
    pub is_invalidated: bool,
}

impl ModelSlot {
    fn at(lsn: Lsn) -> Self {
        Self { confirmed: lsn, consistent: lsn, is_invalidated: false }
    }

    pub fn is_ready(self) -> bool {
        self.consistent <= self.confirmed && !self.is_invalidated
    }
}

pub struct Consumer {
    /// The end of what it has read. Like a subscriber, it asks each server to continue there.
    pub position: Position,
    pub is_declared: bool,
    /// `Some`: it comes and goes at random.
    pub rng: Option<fastrand::Rng>,
    pub is_away: bool,
    /// A deliberate defect: a promotion keeps a copy that skips commits.
    pub keeps_skipping_copies: bool,
    /// How often it has lost its slot.
    pub errors: u32,
    /// How often it had read WAL that the next primary lacked.
    pub times_ahead: u32,
    failing_since: Option<Mono>,
    server: Option<usize>,
    /// The memory of each node's agent, and when that has started.
    unplanned: BTreeMap<usize, (Mono, UnplannedSlots)>,
}

impl Inner {
    /// Creates the slot on this primary.
    pub fn start_consumer(&mut self, node: usize, is_declared: bool) -> Option<()> {
        let data = self.nodes[node].server.data.as_mut()?;
        data.logical = Some(ModelSlot::at(data.end.lsn));
        self.consumer = Some(Consumer {
            position: data.end,
            is_declared,
            rng: None,
            is_away: false,
            keeps_skipping_copies: false,
            errors: 0,
            times_ahead: 0,
            failing_since: None,
            server: None,
            unplanned: BTreeMap::new(),
        });
        Some(())
    }

    pub fn configure_slots(&self, data: &mut Value) {
        let Some(consumer) = &self.consumer else { return };
        data["keep_logical_slots"] = true.into();
        if consumer.is_declared {
            data["slots"] = json!({SLOT: {"database": "d", "plugin": "p"}});
        }
    }

    pub fn slot(&mut self, node: usize) -> Option<&mut ModelSlot> {
        self.nodes[node].server.data.as_mut()?.logical.as_mut()
    }

    fn set_slot(&mut self, node: usize, slot: Option<ModelSlot>, now: Mono, why: &str) {
        self.nodes[node].server.data.iter_mut().for_each(|data| data.logical = slot);
        self.log(now, format!("{} {why}: {slot:?}", self.name(node)));
    }

    /// One step of the consumer, which reads without waiting for standbys.
    pub(super) fn consume(&mut self, now: Mono) {
        let Some(mut consumer) = self.consumer.take() else { return };
        if consumer.rng.as_mut().is_some_and(|rng| rng.u32(0..500) == 0) {
            consumer.is_away = !consumer.is_away;
        }
        consumer.server = (0..self.members()).find(|node| !consumer.is_away && self.leads(*node, now));
        if let Some(node) = consumer.server {
            self.read_slot(&mut consumer, node, now);
        }
        self.consumer = Some(consumer);
    }

    fn read_slot(&mut self, consumer: &mut Consumer, node: usize, now: Mono) {
        let Some(end) = self.nodes[node].server.end() else { return };
        let from = consumer.position.lsn;
        if end.lsn < from {
            return;
        }
        let Some(slot) = self.slot(node).filter(|slot| !slot.is_invalidated) else {
            consumer.errors += u32::from(consumer.failing_since.is_none());
            if now.since(*consumer.failing_since.get_or_insert(now)) >= REPAIR_TIME {
                self.set_slot(node, Some(ModelSlot::at(end.lsn)), now, "gets a new slot from the operator");
                consumer.position = end;
            }
            return;
        };
        let start = slot.confirmed.max(slot.consistent);
        slot.confirmed = slot.confirmed.max(end.lsn);
        if start > from {
            let text = format!("the consumer skips commits: it has read up to {from}, and its slot begins at {start}");
            self.violate(now, text);
        }
        consumer.times_ahead += u32::from(!self.wal.contains(end, consumer.position));
        (consumer.position, consumer.failing_since) = (end, None);
    }

    /// The slot as `pg_replication_slots` shows it.
    fn listed_slot(&self, node: usize) -> Option<Slot> {
        let slot = self.nodes[node].server.data.as_ref()?.logical?;
        Some(Slot {
            name: SLOT.to_owned(),
            logical: Some(("d".to_owned(), "p".to_owned())),
            database_oid: DATABASE_OID,
            confirmed_flush: Some(slot.confirmed),
            active: self.consumer.as_ref()?.server == Some(node) && !slot.is_invalidated,
            lost: slot.is_invalidated,
            ..Slot::default()
        })
    }

    pub fn logical_slots(&self, node: usize) -> Vec<LogicalSlot> {
        step::lasting(self.listed_slot(node).as_slice())
    }

    /// The logical part of a pass. The agent's own functions decide what is dropped.
    pub(super) fn sync_logical_slot(&mut self, node: usize, plan: &SlotPlan, report: &mut SlotReport, now: Mono) {
        let (listed, agent_since) = (self.listed_slot(node), self.nodes[node].agent_since);
        let postmaster = self.process(node).map(|process| process.postmaster);
        let Some(consumer) = &mut self.consumer else { return };
        consumer.unplanned.retain(|of, (since, _)| *of != node || *since == agent_since);
        let (_, unplanned) = consumer.unplanned.entry(node).or_insert_with(|| (agent_since, UnplannedSlots::default()));
        let unplanned = unplanned.disposable(postmaster, plan, listed.as_slice()).reasons.get(SLOT).copied();
        let inactive = listed.as_ref().filter(|slot| !slot.active);
        if let Some(reason) = inactive.and_then(|slot| drops::reason(slot, plan, unplanned)) {
            self.set_slot(node, None, now, &format!("drops its slot ({reason:?})"));
        }
        let creation = plan.kept.as_ref().and_then(|kept| kept.create.get(SLOT));
        if plan.primary && self.slot(node).is_none() && creation.is_some_and(|(_, oid)| *oid != Some(DATABASE_OID)) {
            let slot = self.nodes[node].server.end().map(|end| ModelSlot::at(end.lsn));
            self.set_slot(node, slot, now, "creates the declared slot");
        }
        let after = self.listed_slot(node);
        report.changed = (plan.primary && after != listed).then(|| self.logical_slots(node));
        let Some(wanted) = plan.wanted(SLOT) else { return };
        report.slots.extend(after.map(|slot| (slot.name, slot.confirmed_flush, slot.active)));
        if plan.primary {
            return;
        }
        let state = match self.slot(node) {
            Some(slot) if slot.is_ready() => CopyState::Ready,
            _ if wanted.lsn.is_some() => CopyState::Missing,
            _ => CopyState::Pending,
        };
        report.copy.extend((state == CopyState::Missing).then(|| SLOT.to_owned()));
        report.copies.insert(SLOT.to_owned(), state);
    }
}

impl ModelPostgres {
    pub(super) fn advance_copy(&self, plan: &SlotPlan) {
        let mut inner = self.world.lock();
        let (Some(listed), Some(wanted)) = (inner.listed_slot(self.node), plan.wanted(SLOT)) else { return };
        if let Some(target) = step::logical_target(&listed, wanted, plan.replay).filter(|_| !listed.lost) {
            inner.slot(self.node).into_iter().for_each(|slot| slot.confirmed = target);
        }
    }

    pub(super) fn read_original(&self, leader: &Upstream, wanted: &[WantedSlot]) -> Option<SlotCopy> {
        let (name, other) = (wanted.first()?.name.clone(), self.reachable(leader)?);
        let mut inner = self.world.lock();
        let is_primary = inner.nodes[other].server.writable(self.world.now());
        let slot = inner.slot(other).filter(|slot| is_primary && !slot.is_invalidated)?;
        Some(SlotCopy { name, state: slot.confirmed.0.to_ne_bytes().into(), files: Vec::new() })
    }

    pub(super) fn write_copy(&self, copy: &SlotCopy) {
        let slot = ModelSlot::at(Lsn(u64::from_ne_bytes(copy.state[..].try_into().unwrap())));
        self.world.lock().set_slot(self.node, Some(slot), self.world.now(), "copies the slot");
    }

    pub(super) fn drop_skipping_copy(&self) {
        let mut inner = self.world.lock();
        let skips = inner.slot(self.node).is_some_and(|slot| slot.consistent > slot.confirmed);
        if skips && inner.consumer.as_ref().is_some_and(|consumer| !consumer.keeps_skipping_copies) {
            inner.set_slot(self.node, None, self.world.now(), "drops a copy that would skip commits");
        }
    }
}
