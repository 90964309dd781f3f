//! Checks what replication slots retain, and whether they survive a failover.

use super::{Check, ClusterReport, Findings, MemberReport};
use crate::cluster::{is_table_sync_slot, slot_name};
use crate::config::settings::STRICT_PLACEHOLDER_NAME;
use crate::diagnosis::units::bytes;
use crate::ha::permanent_slots;
use crate::reports::SlotUse;

/// Bytes of WAL that a slot may retain.
const WAL_WARNING: u64 = 1 << 30;
/// Transactions for which a slot may retain catalog rows: a quarter of the default `autovacuum_freeze_max_age`.
const AGE_WARNING: u64 = 50_000_000;

pub(super) fn examine(report: &ClusterReport<'_>, out: &mut Findings) {
    let recorded = |name: &str| report.cluster.status.logical.as_ref().is_some_and(|it| it.slots.contains_key(name));
    for member in &report.members {
        let free = member.checkup.as_ref().and_then(|checkup| checkup.server.disks.last()).map(|disk| disk.free);
        // `logical_slots` reports the loss of a slot in the record.
        for slot in slots(member).filter(|slot| !is_lost(slot) || !recorded(&slot.name)) {
            out.about(&slot.name, |out| retention(Some(member.name()), slot, free, out));
        }
    }
    let is_leader = |it: &&MemberReport<'_>| report.cluster.leader_name() == Some(&it.member.name);
    let Some(leader) = report.members.iter().find(is_leader) else { return };
    super::logical_slots::examine(report, leader, out);
    awaited(leader, out);
    // The record lacks a new slot for a cycle.
    let keeps_all = report.global.keeps_logical_slots() && report.global.ignore_slots.is_empty();
    let is_kept = |slot: &SlotUse| recorded(&slot.name) || keeps_all && slot.kind == "logical";
    // That can be intended, so it is no warning.
    for slot in slots(leader).filter(|it| it.active && !is_kept(it) && !survives(report, leader, &it.name)) {
        let SlotUse { kind, name, .. } = slot;
        let text = format!(
            "{kind} slot {name} would not survive a failover, so its client can miss changes. To keep it, declare it \
             as a permanent slot in `slots`"
        );
        out.about(name, |out| out.ok(Check::Slot, Some(leader.name()), text));
    }
}

fn is_lost(slot: &SlotUse) -> bool {
    slot.wal_status.as_deref() == Some("lost")
}

/// `free` is the free space on the WAL disk, in bytes.
fn retention(member: Option<&str>, slot: &SlotUse, free: Option<u64>, out: &mut Findings) {
    let SlotUse { name, kind, active, held, wal_status, doubt, .. } = slot;
    let advice = "Check the slot's consumer, or drop the slot if it is no longer needed.";
    let held = held.unwrap_or(0);
    let text = format!("{kind} slot {name} retains {} of WAL", bytes(held));
    let inactive = if *active { "" } else { ", and is inactive" };
    match wal_status.as_deref() {
        Some("lost") => {
            let text = format!("{kind} slot {name} has lost WAL that its consumer needs");
            let advice = "Reinitialize its consumer (`patronictl reinit` for a member), or drop the slot.";
            out.critical(Check::Slot, member, text, advice);
        }
        Some("unreserved") => {
            let text = format!("{text}, more than max_slot_wal_keep_size: the slot may be invalidated soon");
            out.critical(Check::Slot, member, text, advice);
        }
        _ if free.is_some_and(|free| held > free) => {
            let text = format!("{text}, more than the free disk space{inactive}");
            out.critical(Check::Slot, member, text, advice);
        }
        _ if let Some(reason) = doubt => {
            let text = format!("{kind} slot {name} may be unsafe to use after a failover to this member: {reason}");
            let advice = "Wait, or reconnect its consumer. Until then, it could miss changes after such a failover.";
            out.warning(Check::Slot, member, text, advice);
        }
        _ if is_table_sync_slot(name) && !active => {
            let text =
                format!("{text} for the first synchronization of a subscriber's table, which delays a switchover");
            let advice = "Wait until the subscriber has finished. If its subscription no longer exists, drop the slot.";
            out.warning(Check::Slot, member, text, advice);
        }
        _ if held > WAL_WARNING => out.warning(Check::Slot, member, format!("{text}{inactive}"), advice),
        _ if let Some(age) = slot.catalog_age.filter(|age| *age > AGE_WARNING && kind == "logical") => {
            let text = format!("{text} and the dead catalog rows of {age} transactions{inactive}");
            out.warning(Check::Slot, member, text, advice);
        }
        _ => out.ok(Check::Slot, member, text),
    }
}

/// Names each slot in the leader's `synchronized_standby_slots` that cannot confirm WAL.
fn awaited(leader: &MemberReport<'_>, out: &mut Findings) {
    let knows_slots = leader.checkup.as_ref().is_some_and(|checkup| checkup.server.max_wal_size.is_some());
    let list = leader.setting("synchronized_standby_slots").filter(|_| knows_slots).unwrap_or_default();
    let names = list.split(',').map(|name| name.trim().trim_matches('"').to_lowercase());
    for name in names.filter(|name| !name.is_empty() && name != STRICT_PLACEHOLDER_NAME) {
        let rename = "Name the members' slots with `patronictl edit-config`, and undo any ALTER SYSTEM of it.";
        let (what, advice) = match slots(leader).find(|slot| slot.name == name) {
            None => ("missing", rename),
            Some(slot) if slot.kind == "logical" => ("logical", rename),
            Some(slot) if is_lost(slot) => ("invalidated", "Reinitialize its standby, or remove it from the list."),
            Some(slot) if !slot.active => ("inactive", "Start its standby, or remove it from the list."),
            Some(_) => continue,
        };
        let text =
            format!("synchronized_standby_slots names the {what} slot {name}, so failover slots deliver nothing");
        out.warning(Check::Slot, Some(leader.name()), text, advice);
    }
}

fn slots<'r>(member: &'r MemberReport<'_>) -> impl Iterator<Item = &'r SlotUse> {
    member.checkup.iter().flat_map(|checkup| &checkup.server.slots)
}

fn survives(report: &ClusterReport<'_>, leader: &MemberReport<'_>, name: &str) -> bool {
    let is_own = name.starts_with("pg_basebackup_") || report.members.iter().any(|it| slot_name(it.name()) == name);
    let is_permanent =
        report.global.use_slots && report.global.slots.get(name).and_then(permanent_slots::kind).is_some();
    // A former primary can have an old slot of the same name, which PostgreSQL does not synchronize.
    let has_copy = |it: &MemberReport<'_>| slots(it).any(|slot| slot.name == name && slot.synced != Some(false));
    let may_lead = |it: &&MemberReport<'_>| it.name() != leader.name() && !it.member.data.tags.nofailover();
    let successors = || report.members.iter().filter(may_lead);
    let is_copied = successors().any(has_copy) && successors().all(|it| it.checkup.is_none() || has_copy(it));
    is_own || is_permanent || is_copied || successors().next().is_none()
}

#[cfg(test)]
mod tests {
    use super::super::tests::{server, sick};
    use super::*;

    #[test]
    fn an_unused_slot_of_a_table_synchronization_is_named() {
        let slot = SlotUse { name: "pg_1_sync_2_3".into(), kind: "logical".into(), ..SlotUse::default() };
        let found = sick(|report| server(report, 0).slots = vec![slot.clone()]);
        assert!(found.len() == 1 && found[0].contains("delays a switchover"), "{found:?}");
    }

    #[test]
    fn every_awaited_slot_that_cannot_confirm_is_named() {
        let slot = |name: &str, kind: &str, active| SlotUse {
            name: name.into(),
            kind: kind.into(),
            active,
            ..SlotUse::default()
        };
        let found = sick(|report| {
            server(report, 0).slots =
                vec![slot("b", "physical", true), slot("c", "physical", false), slot("cdc", "logical", true)];
            for member in 0..2 {
                server(report, member).settings.insert("synchronized_standby_slots".into(), "B, c, cdc, old".into());
            }
        });
        let expected = ["inactive slot c", "logical slot cdc", "missing slot old"].map(|what| {
            format!("WARNING slot a: synchronized_standby_slots names the {what}, so failover slots deliver nothing")
        });
        assert_eq!(found, expected);
    }
}
