//! Outages during which the primary keeps its postmaster and the leader lock.

use super::{Cause, Fact, Incident, Loss, Note, seconds_between};
use crate::cluster::{ControlState, NodeStatus};
use crate::ha::View;
use crate::types::Wall;

/// The notes that begin or end outages of this member's primary. `checkpointer` is the start of that process before
/// an outage. The other state is taken from the notes, so that a restarted agent ends an outage too.
pub(super) fn observe(view: &View, notes: &[Note], checkpointer: &mut Option<Wall>) -> Vec<(Wall, Fact)> {
    let is_turn = |fact: &Fact| {
        matches!(fact, Fact::Stopped { .. } | Fact::Resumed(_) | Fact::Blocked { .. } | Fact::Unblocked { .. })
    };
    let last = notes.iter().rfind(|note| note.member == view.me.name && is_turn(&note.fact));
    let first = next_turn(view, last.map(|note| (note.at, &note.fact)), checkpointer);
    std::iter::successors(first, |(at, fact)| next_turn(view, Some((*at, fact)), checkpointer)).collect()
}

fn next_turn(view: &View, last: Option<(Wall, &Fact)>, checkpointer: &mut Option<Wall>) -> Option<(Wall, Fact)> {
    let open = last.and_then(|(at, fact)| if let Fact::Blocked { cause } = fact { Some((at, *cause)) } else { None });
    let status = view.status.as_ref();
    let (starts, waits) = (status.and_then(|it| it.process_starts), status.map_or(&[][..], |it| &it.commit_waits));
    let restart = starts.map(|it| it.checkpointer).filter(|at| *checkpointer.get_or_insert(*at) != *at);
    let recovers = view.server.facts.control.as_ref().is_some_and(|it| it.state == ControlState::InCrashRecovery);
    let crash = restart.or((recovers && status.is_none()).then_some(view.wall)).map(|at| (at, Cause::BackendCrash));
    let blocked = waits.iter().find(|wait| last.is_none_or(|(at, _)| at <= wait.since));
    let (began, cause) = open.or(crash).or(blocked.map(|wait| (wait.since, Cause::CommitsBlocked)))?;
    let wait = waits.iter().find(|wait| wait.until.is_none_or(|until| began < until));
    let commits = |status: &&NodeStatus| !status.lacks_standbys() && wait.is_none_or(|wait| wait.until.is_some());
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
        is_standby: false,
        report: None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::CommitWait;
    use crate::ha::testing::view;

    #[test]
    fn each_wait_between_two_cycles_is_noted_once() {
        let time = |seconds| Wall::from_second(seconds).unwrap();
        let mut notes = Vec::new();
        let mut cycle = |waits: &[(i64, Option<i64>)]| {
            let waits = waits.iter().map(|(since, until)| CommitWait { since: time(*since), until: until.map(time) });
            let mut view = view();
            view.status = Some(NodeStatus { commit_waits: waits.collect(), ..NodeStatus::default() });
            let note = |(at, fact)| Note { at, member: view.me.name.clone(), fact };
            let new: Vec<Note> = observe(&view, &notes, &mut None).into_iter().map(note).collect();
            notes.extend(new.clone());
            let times = |it: Incident| (it.began_at.as_second(), it.ended_at.map(Wall::as_second));
            new.iter().filter_map(incident).map(times).collect::<Vec<_>>()
        };
        let first = [(10, Some(12)), (12, Some(14)), (16, None)];
        assert_eq!(cycle(&first), first);
        assert_eq!(cycle(&first), []);
        let second = [first[0], first[1], (16, Some(21)), (23, Some(25))];
        assert_eq!(cycle(&second), second[2..]);
        assert_eq!(cycle(&second), []);
    }
}
