//! `synchronized_standby_slots`: the consumer of a failover slot gets only WAL that the next primary will have.
//!
//! PostgreSQL waits for every slot in that list. So the list has only as many standbys as a commit needs, and a standby
//! that falls behind is replaced. An election finds all WAL that so many have, whichever they were.

use crate::cluster::{Member, ReplicationConnection, slot_name, sync_list};
use crate::config::settings::SynchronousMode;
use crate::ha::cycle::Cycle;
use crate::ha::rules::replicate::sync;
use crate::types::Lsn;
use std::cmp::Reverse;
use std::time::Duration;

/// An awaited standby is replaced if it lacks WAL that enough others had this long ago.
const MAX_LAG: Duration = Duration::from_secs(1);

/// The slots of members on this server. PostgreSQL 17.6 and older fail parallel queries if the list has a missing slot.
pub(super) fn member_slots(cycle: &Cycle<'_>) -> Vec<String> {
    let cluster = &cycle.cluster;
    let members = cluster.members.iter().map(|member| slot_name(member.name.as_str()));
    let members: Vec<String> = members.chain(cluster.status.retain_slots.iter().flatten().cloned()).collect();
    let local = cycle.memory.slots.local().map(|(name, ..)| name);
    let mut slots: Vec<String> = local.filter(|name| members.contains(name)).cloned().collect();
    slots.sort_unstable();
    slots
}

pub(super) fn on_primary(cycle: &mut Cycle<'_>) -> Vec<String> {
    let Some(status) = &cycle.view.status else { return member_slots(cycle) };
    // A list that the operator has written may name the consumer itself, which would then wait for itself.
    let listed =
        sync_list::parse(&status.synchronous_standby_names).ok().filter(|_| sync::mode(cycle) != SynchronousMode::Off);
    let needed = listed.unwrap_or_default().num;
    // Without synchronous replication, any standby that can be promoted is better than none.
    let counts = |row: &ReplicationConnection, member: &Member| match needed {
        0 => !member.data.tags.nofailover(),
        _ => matches!(row.sync_state.as_str(), "sync" | "quorum"),
    };
    let flushed = |row: &ReplicationConnection| {
        let slot = row.slot_name.clone().filter(|_| row.state == "streaming")?;
        let member = cycle.cluster.members.iter().find(|member| slot_name(member.name.as_str()) == slot)?;
        counts(row, member).then_some((slot, row.flush_lsn?))
    };
    let mut standbys: Vec<(String, Lsn)> = status.replication.iter().filter_map(flushed).collect();
    standbys.sort_by_key(|(_, lsn)| Reverse(*lsn));
    let Some(reached) = standbys.get(needed.saturating_sub(1)).map(|(_, lsn)| *lsn) else {
        // Consumers wait as long as commits do.
        return if needed == 0 { Vec::new() } else { member_slots(cycle) };
    };
    let (now, memory) = (cycle.view.now, &mut cycle.memory.logical);
    let due = memory.observe_flush(reached, MAX_LAG, now);
    standbys.sort_by_key(|(slot, lsn)| !memory.awaited().contains(slot) || Some(*lsn) < due);
    standbys.truncate(needed.max(1));
    memory.await_slots(standbys.iter().map(|(slot, _)| slot.clone()).collect());
    let awaited = memory.awaited().to_vec();
    if standbys.iter().any(|(_, lsn)| *lsn < reached) {
        cycle.wake_within(MAX_LAG * 2);
    }
    awaited
}
