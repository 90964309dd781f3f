//! Whether a diverged member can have the last copy of acknowledged commits. Its data directory is then neither rewound
//! nor replaced until the operator decides.
//!
//! A divergence is repaired automatically because an election has accepted the loss. That is not so if the election
//! used a DCS that was empty or out of date, or if the member was promoted outside an election.

use crate::cluster::ControlState;
use crate::ha::cycle::{Cycle, Stop};
use crate::ha::rewind::{Divergence, HistoryPoint, LeaderHistory, LocalPoint, last_common_point};
use crate::ha::{Command, Outcome};
use crate::types::{Lsn, Timeline};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reason {
    /// The leader was chosen in a DCS that had lost its keys.
    LostKeys,
    PromotedByHand,
}

impl Reason {
    pub fn text(self) -> &'static str {
        match self {
            Self::LostKeys => "The DCS was empty when that history was chosen, or out of date",
            Self::PromotedByHand => "It was promoted outside an election while the cluster may have had no primary",
        }
    }
}

/// Why this diverged member must keep its data, if it must.
pub(super) fn reason_to_keep(
    cycle: &mut Cycle<'_>,
    local: LocalPoint,
    leader: LeaderHistory<'_>,
    divergence: Divergence,
) -> Result<Option<Reason>, Stop> {
    let unverified_until = cycle.cluster.timeline_key().and_then(|key| key.unverified_until).map(HistoryPoint::from);
    let restored = cycle.view.restored(&cycle.cluster).map(|it| it.timeline).filter(|it| local.timeline >= *it);
    let has_led = cycle.memory.repair.primary_timeline == Some(local.timeline);
    // The identity of a twin is lost with the first segment of its timeline.
    let divergence = if has_led && is_begun_by_other(cycle, local.timeline) { Divergence::Twin } else { divergence };
    // Promotions that reserve their numbers create no twins.
    let has_led_twin = has_led && divergence != Divergence::Fork;
    let is_by_hand = has_led_twin || by_hand_timeline(cycle) == Some(local.timeline);
    if cycle.in_standby_cluster() || unverified_until.is_none() && restored.is_none() && !is_by_hand {
        return Ok(None);
    }
    let Outcome::History(file) = cycle.ask(Command::ReadHistory(local.timeline))? else {
        // Without the local history, nothing shows that the data may be discarded.
        return Ok(Some(if is_by_hand { Reason::PromotedByHand } else { Reason::LostKeys }));
    };
    let own: Vec<(Timeline, Lsn)> = file.lines.iter().map(|line| (line.timeline, line.lsn)).collect();
    let fork = last_common_point(local, &own, leader, divergence);
    let has_own_timeline = fork.timeline != local.timeline;
    if !has_own_timeline && local.lsn <= fork.lsn || is_chosen_by_operator(cycle, fork) {
        return Ok(None);
    }
    // A leader without the restored timeline was elected while the DCS was older than the restore.
    let lacks_restore = restored.is_some_and(|restored| fork.timeline < restored);
    if lacks_restore || unverified_until.is_some_and(|limit| fork.is_at_or_before(limit)) {
        return Ok(Some(Reason::LostKeys));
    }
    // A primary that is still on the timeline which this member left has served the clients all along.
    let was_beside_primary = leader.timeline == fork.timeline;
    Ok((is_by_hand && has_own_timeline && !was_beside_primary).then_some(Reason::PromotedByHand))
}

pub(super) fn is_begun_by_other(cycle: &Cycle<'_>, timeline: Timeline) -> bool {
    first_leader(cycle, timeline).is_some_and(|name| name != cycle.me())
}

/// The member that began this timeline of the cluster's history. The line of its parent names it.
fn first_leader<'c>(cycle: &'c Cycle<'_>, timeline: Timeline) -> Option<&'c str> {
    let lines = &cycle.cluster.history.as_ref()?.lines;
    let children = lines.iter().skip(1).map(|line| line.timeline).chain([cycle.cluster.timeline()]);
    lines.iter().zip(children).find(|(_, child)| *child == timeline)?.0.new_leader.as_deref()
}

/// Whether the cluster's history has a point-in-time recovery here, which was meant to discard what followed.
fn is_chosen_by_operator(cycle: &Cycle<'_>, point: HistoryPoint) -> bool {
    let mut lines = cycle.cluster.history.iter().flat_map(|history| &history.lines);
    lines.any(|line| line.timeline == point.timeline && line.lsn == point.lsn && line.is_recovery_target())
}

/// The local timeline, if this member may turn out to have the last copy. It must then get no history file of the
/// leader before their histories are compared: it would drop WAL, or no longer start.
pub(super) fn unverified_timeline(cycle: &Cycle<'_>) -> Option<Timeline> {
    let facts = &cycle.view.server.facts;
    let control = facts.control.as_ref().filter(|_| !facts.backup_label && !cycle.in_standby_cluster())?;
    let on_disk = control.timeline.max(control.min_recovery_timeline);
    let running = cycle.view.status.as_ref().and_then(|status| status.wal_end().timeline());
    let own = running.map_or(on_disk, |running| running.max(on_disk));
    let unverified_until = cycle.cluster.timeline_key().and_then(|key| key.unverified_until);
    let is_unverified = unverified_until.is_some_and(|(limit, _)| own <= limit)
        || forgotten_restore(cycle).is_some_and(|restored| own >= restored)
        || by_hand_timeline(cycle) == Some(own);
    is_unverified.then_some(own)
}

/// The timeline of the last restore, if the cluster has gone on without it.
fn forgotten_restore(cycle: &Cycle<'_>) -> Option<Timeline> {
    let restored = cycle.view.restored(&cycle.cluster)?;
    let mut lines = cycle.cluster.history.iter().flat_map(|history| &history.lines);
    let is_in_history = lines.any(|line| restored.history.last() == Some(&(line.timeline, line.lsn)));
    (cycle.cluster.timeline() > restored.timeline && !is_in_history).then_some(restored.timeline)
}

/// In each cycle: remembers the timeline of the local primary. After its start as a standby, the data directory no
/// longer shows that it was one.
pub(super) fn bookkeeping(cycle: &mut Cycle<'_>) {
    use ControlState::{InCrashRecovery, InProduction, ShutDown, ShuttingDown};
    let (facts, known) = (&cycle.view.server.facts, &mut cycle.memory.repair.primary_timeline);
    let stopped =
        facts.control.as_ref().filter(|_| !cycle.facts.running && !facts.recovery_files && !facts.backup_label);
    match (&cycle.view.status, stopped) {
        (Some(status), _) if !status.in_recovery => *known = Some(status.timeline),
        (Some(status), _) if status.is_streaming() && status.wal_end().timeline() != *known => *known = None,
        (None, Some(control)) if control.state == ShutDown => *known = Some(control.timeline),
        // The control file shows a new timeline only after a checkpoint.
        (None, Some(control)) if matches!(control.state, InProduction | InCrashRecovery | ShuttingDown) => {
            *known = Some(facts.newest_timeline.map_or(control.timeline, |newest| newest.max(control.timeline)));
        }
        _ => {}
    }
}

/// The timeline on which this member ran as a primary after a promotion outside an election.
fn by_hand_timeline(cycle: &Cycle<'_>) -> Option<Timeline> {
    unrecorded_promotion(cycle).or_else(|| cycle.cluster.lineage().promoted_by_hand(cycle.me()))
}

/// The same, unless the `timeline` key shows it already. An empty DCS and an operation have their own records.
pub(super) fn unrecorded_promotion(cycle: &Cycle<'_>) -> Option<Timeline> {
    let (timeline, cluster) = (cycle.memory.repair.primary_timeline?, &cycle.cluster);
    let is_this_cluster = cluster.system_id().is_some() && cluster.system_id() == cycle.facts.system_id;
    let has_other_record = cluster.is_without_past() || cluster.running_operation().is_some();
    if !is_this_cluster || has_other_record || cycle.in_standby_cluster() {
        return None;
    }
    let lineage = cluster.lineage();
    let end = cycle.view.status.as_ref().map(|status| status.wal_end()).filter(|end| end.timeline() == Some(timeline));
    let is_outside = lineage.is_unreserved(timeline) || end.is_some_and(|end| lineage.is_twin(end));
    (is_outside && lineage.promoted_by_hand(cycle.me()) != Some(timeline)).then_some(timeline)
}
