//! Outages during which the primary keeps its postmaster and the leader lock.

use super::{Cause, Fact, Incident, Loss, Note, seconds_between};
use crate::cluster::{ControlState, NodeStatus};
use crate::ha::View;
use crate::types::Wall;

/// Whether commits would wait for synchronous standbys that are not connected.
pub(super) fn lacks_standbys(status: &NodeStatus) -> bool {
    let waits = !status.waits_for_nobody_yet && !matches!(status.synchronous_commit.as_str(), "off" | "local");
    waits && status.confirmed().is_none()
}

/// The note that begins or ends an outage of this member's primary. `checkpointer` is the start of that process before
/// the outage. The other state is taken from the notes, so that a restarted agent ends an outage too.
pub(super) fn observe(view: &View, notes: &[Note], checkpointer: &mut Option<Wall>) -> Option<(Wall, Fact)> {
    let is_turn = |fact: &Fact| {
        matches!(fact, Fact::Stopped { .. } | Fact::Resumed(_) | Fact::Blocked { .. } | Fact::Unblocked { .. })
    };
    let last = notes.iter().rfind(|note| note.member == view.me.name && is_turn(&note.fact));
    let open =
        last.and_then(|note| if let Fact::Blocked { cause } = note.fact { Some((note.at, cause)) } else { None });
    let status = view.status.as_ref();
    let (starts, wait) = (status.and_then(|it| it.process_starts), status.and_then(|it| it.commit_wait));
    let restart = starts.map(|it| it.checkpointer).filter(|at| *checkpointer.get_or_insert(*at) != *at);
    let recovers = view.server.facts.control.as_ref().is_some_and(|it| it.state == ControlState::InCrashRecovery);
    let crash = restart.or((recovers && status.is_none()).then_some(view.wall)).map(|at| (at, Cause::BackendCrash));
    let blocked = wait.map(|wait| (wait.since, Cause::CommitsBlocked));
    let (began, cause) = open.or(crash).or(blocked.filter(|(since, _)| last.is_none_or(|note| note.at < *since)))?;
    let commits = |status: &&NodeStatus| !lacks_standbys(status) && wait.is_none_or(|wait| wait.until.is_some());
    let Some(status) = status.filter(commits) else {
        return open.is_none().then_some((began, Fact::Blocked { cause }));
    };
    *checkpointer = restart.or(*checkpointer);
    let since = restart.map_or(began, |at| at.min(began));
    let ends = [starts.and_then(|it| it.wal_writer), wait.and_then(|it| it.until)];
    let end = ends.into_iter().flatten().filter(|end| *end >= since).max().unwrap_or(view.wall);
    Some((end.max(began), Fact::Unblocked { cause, timeline: status.timeline, since }))
}

/// The outage that this note begins or ends.
pub(super) fn incident(note: &Note) -> Option<Incident> {
    let (cause, since, timeline) = match note.fact {
        Fact::Blocked { cause } => (cause, note.at, None),
        Fact::Unblocked { cause, timeline, since } => (cause, since, Some(timeline)),
        _ => return None,
    };
    let (ended_at, leader) = (timeline.map(|_| note.at), &note.member);
    let next = if ended_at.is_some() { "Writes have resumed" } else { "Writes have not resumed yet" };
    Some(Incident {
        began_at: since,
        ended_at,
        planned: false,
        cause,
        summary: format!("{} {next}.", cause.sentence(leader)),
        requested_by: None,
        old_leader: Some(leader.clone()),
        new_leader: ended_at.map(|_| leader.clone()),
        timeline,
        writes_stopped_at: Some(since),
        writes_resumed_at: ended_at,
        downtime_seconds: ended_at.and_then(|end| seconds_between(since, end)),
        downtime_is_estimate: true,
        wal_lost: Loss::new(0, ended_at.map(|_| 0), false),
        others: Vec::new(),
        redundant_at: None,
        reporter: ended_at.map(|_| leader.clone()),
    })
}
