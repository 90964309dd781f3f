//! Checks the declared logical slots and, with `keep_logical_slots`, the leader's record of all of them.

use super::{Check, ClusterReport, Findings, MemberReport};
use crate::cluster::{CopyState, Member, SlotEntry, SlotKind, SlotState};
use crate::ha::permanent_slots::{is_valid_name, kind};

pub(super) fn examine(report: &ClusterReport<'_>, leader: &MemberReport<'_>, out: &mut Findings) {
    let version = leader.status.as_ref().ok().and_then(|status| status.server_version.flatten());
    let is_at_least = |wanted: u32| version.is_some_and(|version| version.0 >= wanted);
    let record = report.cluster.status.logical.as_deref();
    let applies = report.global.use_slots && report.global.standby_cluster.is_none();
    for (name, value) in report.global.slots.iter().filter(|(name, _)| applies && is_valid_name(name)) {
        let Some(declared @ SlotKind::Logical { .. }) = kind(value) else { continue };
        let entry = record.and_then(|record| record.slots.get(name)).filter(|entry| entry.is_usable());
        if let Some(level) = leader.setting("wal_level").filter(|level| *level != "logical" && !is_at_least(190_000)) {
            let text = format!("logical slot {name} is declared, but cannot be created with wal_level {level}");
            let advice = "Run `patronictl edit-config -p wal_level=logical`, and restart PostgreSQL on all members.";
            out.warning(Check::Slot, Some(leader.name()), text, advice);
        } else if let Some(actual) = entry.map(|entry| &entry.definition).filter(|actual| actual.kind() != declared) {
            let text = format!(
                "logical slot {name} has database {} and plugin {}, unlike its declaration, which is not applied",
                actual.database, actual.plugin
            );
            out.warning(
                Check::Slot,
                Some(leader.name()),
                text,
                "Correct the declaration in `slots`, or drop the slot.",
            );
        }
    }
    for (name, entry) in record.iter().flat_map(|record| &record.slots) {
        out.about(name, |out| match entry.state {
            SlotState::Dropped => {}
            SlotState::Lost => lost(leader, name, entry, out),
            SlotState::New | SlotState::Kept => {
                copies(report, leader, name, entry, out);
                if !entry.definition.failover && is_at_least(170_000) {
                    let text = format!(
                        "logical slot {name} is not a failover slot, so its consumer can get ahead of the standbys and \
                         miss changes after a failover. For a subscription, run ALTER SUBSCRIPTION with DISABLE, \
                         SET (failover = true) and ENABLE; for a connector, turn on its failover option"
                    );
                    out.ok(Check::Slot, Some(leader.name()), text);
                }
            }
        });
    }
}

fn lost(leader: &MemberReport<'_>, name: &str, entry: &SlotEntry, out: &mut Findings) {
    let text = format!("logical slot {name} is lost or invalidated, so its consumer cannot get all changes");
    let start = if entry.declared {
        format!(
            "run `patronictl edit-config -s slots.{name}=null`, and declare the slot again with database {} and plugin {}",
            entry.definition.database, entry.definition.plugin
        )
    } else {
        format!("run `SELECT pg_drop_replication_slot('{name}')` on the primary")
    };
    let advice = format!("To start again, stop the consumer, {start}. Then let the consumer take a new snapshot.");
    out.critical(Check::Slot, Some(leader.name()), text, &advice);
}

fn copies(report: &ClusterReport<'_>, leader: &MemberReport<'_>, name: &str, entry: &SlotEntry, out: &mut Findings) {
    let others = report.cluster.members.iter().filter(|member| member.name != leader.name());
    let lacking: Vec<&Member> = others.filter(|it| !it.data.tags.nofailover() && !it.has_copy_of(name)).collect();
    for member in lacking {
        let (text, at) =
            (format!("logical slot {name} would not survive a failover to this member"), member.name.as_str());
        let advice = match member.data.logical_slots.get(name) {
            Some(_) if entry.state == SlotState::New => {
                out.ok(Check::Slot, Some(at), format!("{text} yet: the slot is new, and is copied within minutes"));
                continue;
            }
            Some(CopyState::Missing) => {
                "Wait for the copy. It restarts the standby, so it waits for the end of a pause or an operation, and in \
                 strict mode for another standby. Without a spare standby, declare the slot in `slots`."
            }
            Some(_) => "See the member's log. If sync_replication_slots is on, the slot's consumer must be reading.",
            None => "Check that the member streams, that use_slots is on, and that its agent is version 0.7 or later.",
        };
        out.warning(Check::Slot, Some(at), text, advice);
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{server, sick};
    use crate::cluster::{CopyState, Status};
    use serde_json::json;

    #[test]
    fn a_lost_slot_is_critical_and_a_missing_copy_a_warning() {
        for (state, copy, expected) in [
            ("kept", CopyState::Ready, None),
            ("new", CopyState::Missing, None),
            ("dropped", CopyState::Missing, None),
            ("kept", CopyState::Missing, Some("WARNING slot b: logical slot s would not survive a failover")),
            ("kept", CopyState::Pending, Some("WARNING slot b: logical slot s would not survive a failover")),
            ("lost", CopyState::Missing, Some("CRITICAL slot a: logical slot s is lost or invalidated")),
        ] {
            let found = sick(|report| {
                let entry = json!({"database": "d", "database_oid": 5, "plugin": "p", "state": state});
                let status = json!({"logical": {"leader": "a", "slots": {"s": entry}}});
                let cluster = Box::leak(Box::new(report.cluster.clone()));
                cluster.status.logical = Status::parse(status.to_string().as_bytes()).logical;
                cluster.members[1].data.logical_slots.insert("s".to_owned(), copy);
                report.cluster = cluster;
            });
            assert_eq!(found.len(), usize::from(expected.is_some()), "{state}: {found:?}");
            assert!(expected.is_none_or(|text| found[0].starts_with(text)), "{found:?}");
        }
    }

    #[test]
    fn a_declared_slot_needs_wal_level_logical() {
        let found = sick(|report| {
            report.global.slots.insert("s".to_owned(), json!({"database": "d", "plugin": "p"}));
            server(report, 0).settings.insert("wal_level".to_owned(), "replica".to_owned());
        });
        assert_eq!(found, ["WARNING slot a: logical slot s is declared, but cannot be created with wal_level replica"]);
    }
}
