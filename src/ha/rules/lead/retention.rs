//! The `status` key: the leader's position, the positions of slots, and the slots retained for absent members.

use crate::cluster::archive_gaps;
use crate::cluster::operation::RemovalStep;
use crate::cluster::slot_name;
use crate::cluster::{Confirmed, MemberTags, Operation, Role, Status};
use crate::ha::Command;
use crate::ha::cycle::Cycle;
use crate::ha::rules::replicate::{logical, sync};
use crate::ha::slot_plan::{Node, is_permanent_physical, is_published_permanent, retention};
use crate::ha::sync::appearance::Changed;
use crate::types::Lsn;
use indexmap::IndexMap;
use std::sync::Arc;

/// Schedules the write of `status` for the end of the cycle, after the slots have been synchronized.
pub fn write_status_later(cycle: &mut Cycle<'_>) {
    cycle.publish_status = true;
}

pub fn publish(cycle: &mut Cycle<'_>) {
    if !cycle.publish_status || !cycle.facts.is_leader {
        return;
    }
    cycle.publish_status = false;
    let Some(position) = cycle.facts.position.filter(|p| p.0 > 0) else { return };
    let mut slots = positions(cycle, position);
    let logical = logical::publish(cycle, &mut slots);
    let retain_slots = retained(cycle, &slots);
    // Empty fields are written too. An omitted field would keep its old value, and the slots would never be dropped.
    let status = Status {
        optime: Some(position),
        slots: Some(slots),
        retain_slots: Some(retain_slots),
        confirmed: confirmed(cycle),
        logical,
        archive: archive_gaps::to_publish(&cycle.cluster, cycle.view.status.as_ref()),
        current_site: cycle.view.me.site.clone().or(cycle.cluster.status.current_site.as_ref().map(|_| String::new())),
    };
    cycle.defer(Command::WriteStatus(status));
}

/// The position that enough standbys of the `sync` key have for every election to find it. `None` leaves the published
/// one. Replay positions are used because they end at a record: a restarted standby does not report a partial one.
fn confirmed(cycle: &Cycle<'_>) -> Option<Confirmed> {
    let key = &cycle.cluster.sync;
    let published = cycle.cluster.status.confirmed;
    let withdrawn = published.map(|published| Confirmed { lsn: Lsn(0), ..published });
    if !sync::is_active(cycle) {
        return withdrawn;
    }
    let status = cycle.latest_status.as_deref().or(cycle.view.status.as_ref());
    let status = status.filter(|status| !status.in_recovery && key.leader_matches(cycle.me()))?;
    let renamed = Changed::of(&cycle.cluster, cycle.facts.version);
    let replayed = |name: &String| {
        let rows =
            status.replication.iter().filter(|row| renamed.member(&row.application_name).eq_ignore_ascii_case(name));
        // A standby that has diverged can report a position that this primary has not reached.
        rows.filter_map(|row| row.replay_lsn).min().filter(|lsn| *lsn <= status.write_lsn)
    };
    let mut positions: Vec<Lsn> = key.sync_standby.iter().filter_map(replayed).collect();
    positions.sort_unstable_by_key(|lsn| std::cmp::Reverse(*lsn));
    let needed = key.sync_standby.len().checked_sub(key.quorum as usize + 1);
    // A standby restored from a snapshot must not lower the position. A position that this primary never reached
    // belongs to other data.
    let is_foreign = |at: &Confirmed| (at.timeline, at.lsn) > (status.timeline, status.write_lsn);
    let before = published.filter(|at| at.timeline == status.timeline && !is_foreign(at)).map(|at| at.lsn);
    match needed.and_then(|at| positions.get(at).copied()) {
        Some(lsn) => Some(Confirmed { timeline: status.timeline, lsn: lsn.max(before.unwrap_or_default()) }),
        None => {
            if published.as_ref().is_some_and(is_foreign) {
                withdrawn
            } else {
                None
            }
        }
    }
}

/// With slot retention, all slots including this member's own. Without it, only the permanent slots.
fn positions(cycle: &Cycle<'_>, position: Lsn) -> IndexMap<String, Lsn> {
    if !cycle.facts.version_at_least(110_000) {
        return IndexMap::new();
    }
    let all = all_positions(cycle, position).into_iter();
    if retention(cycle.view, &cycle.facts) {
        return all.collect();
    }
    let node = Node {
        view: cycle.view,
        cluster: &cycle.cluster,
        facts: &cycle.facts,
        name: cycle.me(),
        tags: &MemberTags::default(),
        role: Role::Replica,
    };
    all.filter(|(name, _)| is_published_permanent(node, name)).collect()
}

/// The last known positions of all slots, plus this member's position under the name of its slot on other members.
pub fn all_positions(cycle: &Cycle<'_>, position: Lsn) -> IndexMap<String, Lsn> {
    let there = cycle.memory.slots.local().filter_map(|(name, lsn)| lsn.map(|lsn| (name.clone(), lsn)));
    there.chain([(slot_name(cycle.me()), position)]).collect()
}

/// The names of member slots to retain, each until `member_slots_ttl` after its member was last present.
fn retained(cycle: &mut Cycle<'_>, slots: &IndexMap<String, Lsn>) -> Vec<String> {
    let ttl = cycle.view.global.member_slots_ttl;
    let cluster = Arc::clone(&cycle.cluster);
    let mut members: Vec<String> = Vec::new();
    let streaming = cluster.members.iter().filter(|m| !m.data.tags.nostream());
    members.extend(streaming.map(|m| slot_name(m.name.as_str())));
    if cluster.member(cycle.me()).is_none() {
        members.push(slot_name(cycle.me()));
    }
    let view = cycle.view;
    cycle.memory.slots.renew_retention(slots.keys().filter(|name| members.contains(name)), view.now);
    let removal = cluster.running_operation().and_then(Operation::removal).filter(|it| it.step >= RemovalStep::Revoke);
    let removed = removal.map(|removal| slot_name(&removal.member)).filter(|slot| !members.contains(slot));
    let needs_none = |name: &str| is_permanent_physical(view, name) || removed.as_deref() == Some(name);
    let expired = cycle.memory.slots.expire(needs_none, ttl, view.now);
    // Without retention, the slots of present members expire at once but are still kept, so they are not logged.
    for name in expired.iter().filter(|name| !members.contains(name)) {
        let text =
            format!("Replication slot '{name}' for absent cluster member is expired after {} sec.", ttl.as_secs());
        cycle.info(text);
    }
    cycle.memory.slots.retained()
}
