//! Whether a diverged member can have the last copy of acknowledged commits. Its data directory is then neither rewound
//! nor replaced, and gets no WAL of the cluster, until the operator decides. Maintenance mode does not change that.
//!
//! A divergence is repaired automatically because an election has accepted the loss. That is not so if the election
//! used a DCS that was empty or out of date, if the member was promoted outside an election, or if the candidate of a
//! manual failover could not catch up from it.

use super::ancestry::{self, Doubt, LeaderWal, Relation};
use crate::ha::Level;
use crate::ha::cycle::{Cycle, EarlyExit};
use crate::ha::memory::RewindState;
use crate::ha::rewind::{HistoryPoint, LeaderHistory, LocalPoint, last_common_point};
use crate::ha::rules::elect::former_primary;
use crate::ha::rules::promote::by_hand;
use crate::types::{Lsn, Timeline};

/// Why the data must be kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Reason {
    /// The leader was chosen in a DCS that had lost its keys.
    LostKeys,
    PromotedByHand,
    UnknownOrigin,
    AheadOfCandidate,
}

impl Reason {
    fn text(self) -> &'static str {
        match self {
            Self::LostKeys => "The DCS was empty when that history was chosen, or out of date",
            Self::PromotedByHand => "It was promoted outside an election while the cluster may have had no primary",
            Self::UnknownOrigin => "It was a primary on a timeline that the DCS attributes to another member",
            Self::AheadOfCandidate => "The candidate of a manual failover could not catch up from it",
        }
    }
}

type Check = Result<(), Reason>;

/// Proof that the data does not have the last copy of a commit.
pub struct Accepted(());

/// Decides each repair of a member that has diverged or lacks WAL. The operator is notified if its data must be kept.
pub fn may_discard(
    cycle: &mut Cycle<'_>,
    leader: &str,
    relation: Relation,
    leader_wal: LeaderWal<'_>,
) -> Result<Option<Accepted>, EarlyExit> {
    let check = match (relation, leader_wal) {
        _ if cycle.in_standby_cluster() => Ok(()),
        (Relation::Contained, _) => Ok(()),
        (Relation::Unknown(Doubt::Suspect), _) | (_, LeaderWal::Continues) => Err(Reason::UnknownOrigin),
        (_, LeaderWal::Histories(local, history)) => is_loss_accepted(cycle, relation, local, history)?,
    };
    let Err(reason) = check else { return Ok(Some(Accepted(()))) };
    let finding = match reason {
        Reason::UnknownOrigin => format!("This member may have WAL that {leader} lacks."),
        _ => format!("This member has WAL that {leader} lacks."),
    };
    let me = cycle.me();
    let reason = reason.text();
    let text = format!(
        "{finding} {reason}, so the WAL can hold acknowledged commits, and the data \
         directory is kept. Decide before you reinitialize it: `patronictl failover --candidate {me}` continues from its \
         data, and `patronictl reinit` discards that"
    );
    cycle.log(Level::Error, text);
    Ok(None)
}

/// Whether an election or the operator has accepted the loss of the local WAL after the fork.
fn is_loss_accepted(
    cycle: &mut Cycle<'_>,
    relation: Relation,
    local: LocalPoint,
    leader: LeaderHistory<'_>,
) -> Result<Check, EarlyExit> {
    let check = |cycle: &Cycle<'_>, fork| {
        keep(is_ahead_of_candidate(cycle, local.timeline), Reason::AheadOfCandidate)?;
        was_dcs_complete(cycle, local, fork)?;
        was_elected(cycle, relation, local, leader, fork)
    };
    // Until the local history is read, the fork can be at its very start.
    let worst_case = check(cycle, HistoryPoint::default());
    if worst_case.is_ok() {
        return Ok(worst_case);
    }
    let Some(own) = ancestry::ancestors(cycle, local.timeline)? else { return Ok(worst_case) };
    let fork = last_common_point(local, &own, leader, relation != Relation::Forked);
    let ends_at_fork = fork.timeline == local.timeline && local.lsn <= fork.lsn;
    Ok(if ends_at_fork || is_chosen_by_operator(cycle, fork) { Ok(()) } else { check(cycle, fork) })
}

/// The election at the fork must have known the earlier leaders, and the last restore.
fn was_dcs_complete(cycle: &Cycle<'_>, local: LocalPoint, fork: HistoryPoint) -> Check {
    keep(unverified_until(cycle).is_some_and(|limit| fork.is_at_or_before(limit.into())), Reason::LostKeys)?;
    let restored = cycle.view.restored(&cycle.cluster).map(|it| it.timeline);
    keep(restored.is_some_and(|restored| fork.timeline < restored && restored <= local.timeline), Reason::LostKeys)
}

/// A timeline that only this member has must come from an election, unless the primary has stayed on the timeline that
/// this member left, and so has served the clients all along.
fn was_elected(
    cycle: &Cycle<'_>,
    relation: Relation,
    local: LocalPoint,
    leader: LeaderHistory<'_>,
    fork: HistoryPoint,
) -> Check {
    let is_by_hand = match relation {
        Relation::Forked => former_primary::by_hand(cycle) == Some(local.timeline),
        // Promotions that reserve their numbers create no twins.
        _ => former_primary::was_on(cycle, local.timeline),
    };
    keep(is_by_hand && fork.timeline != local.timeline && fork.timeline != leader.timeline, Reason::PromotedByHand)
}

/// Whether a manual failover has left this member ahead, and it has not reached the new timeline since.
fn is_ahead_of_candidate(cycle: &Cycle<'_>, own: Timeline) -> bool {
    let first = cycle.cluster.timeline_key().and_then(|key| key.ahead_of_candidate.get(cycle.me()));
    first.is_some_and(|first| own < *first)
}

fn keep(condition: bool, reason: Reason) -> Check {
    if condition { Err(reason) } else { Ok(()) }
}

/// Whether the cluster's history has a point-in-time recovery here, which was meant to discard what followed.
fn is_chosen_by_operator(cycle: &Cycle<'_>, point: HistoryPoint) -> bool {
    let mut lines = cycle.cluster.history.iter().flat_map(|history| &history.lines);
    lines.any(|line| line.timeline == point.timeline && line.lsn == point.lsn && line.is_recovery_target())
}

/// Which WAL of the cluster this member may get, by streaming or from the archive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protection {
    /// It cannot have the last copy.
    None,
    /// It may turn out to have the last copy. It must get no history file above this timeline, its own, before the
    /// histories are compared: it would drop WAL, or no longer start.
    Unverified(Timeline),
    /// It may have the last copy, and has diverged. The cluster's WAL would replace its own.
    Kept,
}

/// This depends on the DCS and the data directory, so it outlasts the agent, and ends when the data is replaced.
pub fn protection(cycle: &mut Cycle<'_>) -> Result<Protection, EarlyExit> {
    if by_hand::is_replacing(cycle) {
        return Ok(Protection::None);
    }
    let Some(own) = own_timeline(cycle) else { return Ok(Protection::None) };
    let unverified = unverified_timeline(cycle);
    let has_reason =
        unverified.is_some() || unverified_until(cycle).is_some() || former_primary::by_hand(cycle).is_some();
    if !has_reason {
        return Ok(Protection::None);
    }
    if ancestry::is_off_lineage(cycle) || ancestry::is_twin(cycle, own)? {
        return Ok(Protection::Kept);
    }
    Ok(unverified.map_or(Protection::None, Protection::Unverified))
}

/// The local timeline, if this member may turn out to have the last copy.
pub fn unverified_timeline(cycle: &Cycle<'_>) -> Option<Timeline> {
    let own = own_timeline(cycle)?;
    // A timeline that the cluster's history lacks can have a higher number and still fork before the limit.
    let is_unverified = unverified_until(cycle)
        .is_some_and(|(limit, _)| own <= limit || !ancestry::is_in_history(cycle, own))
        || forgotten_restore(cycle).is_some_and(|restored| own >= restored)
        || former_primary::by_hand(cycle) == Some(own)
        || is_ahead_of_candidate(cycle, own)
        || cycle.memory.rewind.state() == RewindState::Kept;
    is_unverified.then_some(own)
}

/// `None` for a copy of another server, which needs that server's WAL, and in a standby cluster.
fn own_timeline(cycle: &Cycle<'_>) -> Option<Timeline> {
    let facts = &cycle.view.server.facts;
    if facts.backup_label || cycle.in_standby_cluster() {
        return None;
    }
    let control = facts.control.as_ref()?;
    let on_disk = control.timeline.max(control.min_recovery_timeline);
    let running = cycle.view.status.as_ref().and_then(|status| status.wal_end().timeline());
    Some(running.map_or(on_disk, |running| running.max(on_disk)))
}

fn unverified_until(cycle: &Cycle<'_>) -> Option<(Timeline, Lsn)> {
    cycle.cluster.timeline_key()?.unverified_until
}

/// The timeline of the last restore, if the cluster has gone on without it.
fn forgotten_restore(cycle: &Cycle<'_>) -> Option<Timeline> {
    let restored = cycle.view.restored(&cycle.cluster)?;
    let mut lines = cycle.cluster.history.iter().flat_map(|history| &history.lines);
    let is_in_history = lines.any(|line| restored.history.last() == Some(&(line.timeline, line.lsn)));
    (cycle.cluster.timeline() > restored.timeline && !is_in_history).then_some(restored.timeline)
}
