//! How this member's history relates to the cluster's. Numbers and LSNs do not tell twin timelines apart. Their history
//! files or their identities do.

use crate::cluster::{NodeStatus, TimelineOrigin, WalEnd};
use crate::ha::call;
use crate::ha::cycle::{Cycle, EarlyExit};
use crate::ha::rewind::{self, LeaderHistory, LocalPoint, Verdict};
use crate::ha::rules::elect::former_primary;
use crate::types::{Lsn, Timeline};

const OTHER_START: &str = "of the leader started at another point in WAL than the local one.";
const OTHER_IDENTITY: &str = "of the leader comes from a different promotion than the local one.";

/// The local history, compared with the leader's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Relation {
    /// The leader has all local WAL.
    Contained,
    /// There is local WAL after a switch point of the leader, or on a timeline that the leader lacks.
    Forked,
    /// An ancestor of the leader's timeline has the local number and began at another point. pg_rewind finds that.
    AncestorTwin,
    /// The leader has another timeline with the local number, and pg_rewind cannot tell them apart.
    Twin { difference: &'static str },
    /// This member was a primary on a timeline that the DCS attributes to another member, and no identity decides.
    Unknown(Doubt),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Doubt {
    /// That member has published an identity, which it would also have stored if it had only been renamed.
    Suspect,
    /// The cluster has no identity. By LSN, the leader has all local WAL.
    SeemsContained,
    /// The cluster has no identity. By LSN, the leader lacks some local WAL.
    SeemsForked,
}

/// What the leader's server has shown in this cycle.
#[derive(Clone, Copy)]
pub enum LeaderWal<'a> {
    Histories(LocalPoint, LeaderHistory<'a>),
    /// `ProbeWal` has found that its history file and its position continue the local ones.
    Continues,
}

/// `None`: the leader's history is not available yet.
pub fn compare(cycle: &mut Cycle<'_>, leader_wal: LeaderWal<'_>) -> Result<Option<Relation>, EarlyExit> {
    let (by_files, timeline) = match leader_wal {
        LeaderWal::Histories(local, leader) => (by_files(cycle, local, leader)?, Some(local.timeline)),
        LeaderWal::Continues => (Some(Relation::Contained), own_timeline(cycle)),
    };
    let led = timeline.filter(|own| former_primary::was_on(cycle, *own));
    let has_other_name = led.is_some_and(|own| cycle.cluster.lineage().is_begun_by_other(own, cycle.me()));
    Ok(match (by_files, origin(cycle)?) {
        (Some(Relation::AncestorTwin | Relation::Twin { .. }), _) => by_files,
        (_, TimelineOrigin::Twin) => Some(Relation::Twin { difference: OTHER_IDENTITY }),
        (_, TimelineOrigin::Suspect) => Some(Relation::Unknown(Doubt::Suspect)),
        (Some(Relation::Forked), TimelineOrigin::Unknown) if has_other_name => {
            Some(Relation::Unknown(Doubt::SeemsForked))
        }
        (Some(_), TimelineOrigin::Unknown) if has_other_name => Some(Relation::Unknown(Doubt::SeemsContained)),
        (_, TimelineOrigin::Same | TimelineOrigin::Unknown) => by_files,
    })
}

/// The relation according to history files and LSNs.
fn by_files(
    cycle: &mut Cycle<'_>,
    local: LocalPoint,
    leader: LeaderHistory<'_>,
) -> Result<Option<Relation>, EarlyExit> {
    let own = local.timeline;
    if own < leader.timeline && !leader.lines.is_empty() {
        cycle.info(format!("primary: history={}", rewind::history_excerpt(own, leader.lines)));
    }
    if has_other_start(cycle, own, leader)? {
        if own == leader.timeline {
            return Ok(Some(Relation::Twin { difference: OTHER_START }));
        }
        cycle
            .info(format!("Timeline {own} in the leader's history started at another point in WAL than the local one"));
        return Ok(Some(Relation::AncestorTwin));
    }
    let is_contained = match rewind::compare(local, leader) {
        None => return Ok(None),
        Some(Verdict::Need) => false,
        Some(Verdict::NotNeed) => true,
        Some(Verdict::IfCheckpointEndsAt(end)) => cycle.ask(call::query_checkpoint_end(own, local.lsn))? == Ok(end),
    };
    Ok(Some(if is_contained { Relation::Contained } else { Relation::Forked }))
}

/// Whether the leader has a timeline with this number and other ancestors.
fn has_other_start(cycle: &mut Cycle<'_>, own: Timeline, leader: LeaderHistory<'_>) -> Result<bool, EarlyExit> {
    let has_number = own == leader.timeline || leader.lines.iter().any(|(timeline, _)| *timeline == own);
    let theirs: Vec<(Timeline, Lsn)> = leader.lines.iter().copied().filter(|(earlier, _)| *earlier < own).collect();
    if !has_number || theirs.is_empty() {
        return Ok(false);
    }
    Ok(ancestors(cycle, own)?.is_some_and(|mine| !mine.is_empty() && mine != theirs))
}

/// The lines of a local history file, if it can be read.
pub fn ancestors(cycle: &mut Cycle<'_>, timeline: Timeline) -> Result<Option<Vec<(Timeline, Lsn)>>, EarlyExit> {
    let Ok(file) = cycle.ask(call::read_history(timeline))? else { return Ok(None) };
    Ok(Some(file.lines.iter().map(|line| (line.timeline, line.lsn)).collect()))
}

/// The part of [`compare`] that needs only the DCS.
pub fn origin(cycle: &mut Cycle<'_>) -> Result<TimelineOrigin, EarlyExit> {
    let lineage = cycle.cluster.lineage();
    let has_identities = lineage.published().is_some_and(|current| !current.starts.is_empty());
    let is_unproven = !has_identities && lineage.promoted_by_hand(cycle.me()).is_none();
    if is_unproven || cycle.in_standby_cluster() {
        return Ok(TimelineOrigin::Unknown);
    }
    let own = identity(cycle)?;
    Ok(cycle.cluster.lineage().origin_of(cycle.me(), own))
}

/// Whether the cluster's history has a timeline with this number.
pub fn is_in_history(cycle: &Cycle<'_>, timeline: Timeline) -> bool {
    let mut lines = cycle.cluster.history.iter().flat_map(|history| &history.lines);
    timeline == cycle.cluster.lineage().timeline() || lines.any(|line| line.timeline == timeline)
}

/// Whether the local timeline is a twin or suspect. Without an identity, a twin can still have another switch point.
pub fn is_twin(cycle: &mut Cycle<'_>, own: Timeline) -> Result<bool, EarlyExit> {
    let origin = origin(cycle)?;
    if origin != TimelineOrigin::Unknown || !is_in_history(cycle, own) || cycle.cluster.lineage().is_history_pending() {
        return Ok(origin.is_foreign());
    }
    let lines = cycle.cluster.history.iter().flat_map(|history| &history.lines);
    let Some(theirs) = lines.map(|line| (line.timeline, line.lsn)).rfind(|(earlier, _)| *earlier < own) else {
        return Ok(false);
    };
    Ok(ancestors(cycle, own)?.is_some_and(|mine| mine.last().is_some_and(|parent| *parent != theirs)))
}

/// The local timeline and its identity, without positions.
pub fn identity(cycle: &mut Cycle<'_>) -> Result<WalEnd, EarlyExit> {
    let start = match &cycle.view.status {
        Some(status) => status.timeline_start,
        None => cycle.ask(call::read_identity())?.unwrap_or(None),
    };
    Ok(WalEnd { timeline: own_timeline(cycle), start, ..WalEnd::default() })
}

fn own_timeline(cycle: &Cycle<'_>) -> Option<Timeline> {
    let on_disk = cycle.view.server.facts.control.as_ref().map(|it| it.timeline.max(it.min_recovery_timeline));
    cycle.view.status.as_ref().and_then(|status| own_end(cycle, status).timeline()).or(on_disk)
}

/// The end of this standby's WAL, with its last known timeline if it does not stream.
pub fn own_end(cycle: &Cycle<'_>, status: &NodeStatus) -> WalEnd {
    let end = status.wal_end();
    WalEnd {
        timeline: end.timeline().or(cycle
            .memory
            .last_timeline
            .get()
            .max(crate::ha::rules::elect::poll::checkpoint_timeline(cycle))),
        ..end
    }
}

/// Whether the DCS shows that this running standby has left the cluster's history.
pub fn is_off_lineage(cycle: &Cycle<'_>) -> bool {
    let is_off = |status: &NodeStatus| {
        status.in_recovery && cycle.cluster.lineage().locate_server(cycle.me(), own_end(cycle, status)).is_none()
    };
    !cycle.in_standby_cluster() && !cycle.facts.has_lock && cycle.view.status.as_ref().is_some_and(is_off)
}
