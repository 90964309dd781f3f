//! Whether this member was a primary. There are two sources: what this agent process has seen, and the member's
//! `promoted_by_hand` entry in the `timeline` key, which outlives the process.

use crate::cluster::{NodeStatus, TimelineOrigin, WalEnd};
use crate::ha::cycle::Cycle;
use crate::types::Timeline;

/// The timeline on which this agent last saw the local server as a primary, and what the DCS knows of it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum LastPrimary {
    NotSeen,
    /// The entry exists, or none applies: an empty DCS and an operation have their own records, and the key describes
    /// neither a standby cluster nor another system identifier.
    Accounted(Timeline),
    /// An election used this number. Only the timeline's identity can show that it was another member's election.
    ReservedNumber(Timeline),
    /// No election began this timeline, and the entry is not written yet.
    ByHand(Timeline),
}

pub fn last(cycle: &Cycle<'_>) -> LastPrimary {
    let Some(timeline) = cycle.memory.repair.primary_timeline() else { return LastPrimary::NotSeen };
    let cluster = &cycle.cluster;
    let is_this_cluster = cluster.system_id().is_some() && cluster.system_id() == cycle.facts.system_id;
    let key_applies = is_this_cluster && !cycle.in_standby_cluster() && !cluster.is_without_past();
    let is_from_operation = cluster.running_operation().is_some() && !needs_identity(cycle, timeline);
    if !key_applies || is_from_operation || recorded(cycle) == Some(timeline) {
        return LastPrimary::Accounted(timeline);
    }
    let is_twin = |end: WalEnd| end.timeline() == Some(timeline) && cluster.lineage().origin(end, None).is_foreign();
    let end = cycle.view.status.as_ref().map(NodeStatus::wal_end);
    if cluster.lineage().is_unreserved(timeline) || end.is_some_and(is_twin) {
        return LastPrimary::ByHand(timeline);
    }
    LastPrimary::ReservedNumber(timeline)
}

/// This member's entry in the `timeline` key.
pub fn recorded(cycle: &Cycle<'_>) -> Option<Timeline> {
    cycle.cluster.lineage().promoted_by_hand(cycle.me())
}

/// Whether this member was a primary on this timeline, elected or not.
pub fn was_on(cycle: &Cycle<'_>, timeline: Timeline) -> bool {
    cycle.memory.repair.primary_timeline() == Some(timeline) || recorded(cycle) == Some(timeline)
}

/// The timeline on which this member was a primary without an election.
pub fn by_hand(cycle: &Cycle<'_>) -> Option<Timeline> {
    match last(cycle) {
        LastPrimary::ByHand(timeline) => Some(timeline),
        _ => recorded(cycle),
    }
}

/// Whether only an identity can show that this member, as a primary on this timeline, was the cluster's.
pub fn needs_identity(cycle: &Cycle<'_>, timeline: Timeline) -> bool {
    cycle.cluster.lineage().origin(WalEnd::default(), Some((cycle.me(), timeline))) == TimelineOrigin::Suspect
}
