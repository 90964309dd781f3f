//! The notes of one incident, and the conclusions from them.

use super::note::{Cause, Fact, Note, Resumed, Vacancy};
use super::{Incident, Loss, Other, seconds_between};
use crate::types::{Lsn, Timeline, Wall};
use jiff::SignedDuration;

/// A checkpoint record with a page header. No commit fits into it besides that record.
const CHECKPOINT_SIZE: u64 = 144;
/// Two times that are closer than this count as the same event.
const SAME_TIME: SignedDuration = SignedDuration::from_millis(500);

#[derive(Default)]
pub(super) struct Draft<'n> {
    pub notes: Vec<&'n Note>,
    /// The leaders that were lost, with their timelines. There are several if a successor failed at once.
    pub lost: Vec<(&'n str, Timeline)>,
    /// The note that ended it, the new leader and its timeline.
    pub end: Option<(&'n Note, &'n str, Timeline)>,
}

impl<'n> Draft<'n> {
    pub fn push_about(&mut self, leader: &'n str, timeline: Timeline, note: &'n Note) {
        if self.lost.iter().all(|(known, _)| *known != leader) {
            self.lost.push((leader, timeline));
        }
        self.notes.push(note);
    }

    pub fn has_begun(&self) -> bool {
        !self.lost.is_empty()
    }

    pub fn old_leader(&self) -> Option<&'n str> {
        self.lost.first().map(|(name, _)| *name)
    }

    pub fn is_only_vacancy_of(&self, leader: &str, timeline: Timeline) -> bool {
        self.lost == [(leader, timeline)] && self.stop().is_none()
    }

    fn of_old_leader(&self) -> impl Iterator<Item = &'n Note> {
        self.notes.iter().copied().filter(|note| Some(note.member.as_str()) == self.old_leader())
    }

    fn stop(&self) -> Option<(Wall, Cause, Option<&'n String>)> {
        self.of_old_leader().find_map(|note| match &note.fact {
            Fact::Stopped { cause, requested_by, .. } => Some((note.at, *cause, requested_by.as_ref())),
            _ => None,
        })
    }

    /// The outage during which the old leader stopped.
    fn blocked(&self) -> Option<(Wall, Cause)> {
        self.of_old_leader().find_map(|note| match note.fact {
            Fact::Blocked { cause } => Some((note.at, cause)),
            _ => None,
        })
    }

    fn vacancies(&self) -> impl Iterator<Item = &'n Vacancy> {
        self.notes.iter().filter_map(|note| match &note.fact {
            Fact::Vacancy(vacancy) if Some(vacancy.leader.as_str()) == self.old_leader() => Some(vacancy),
            _ => None,
        })
    }

    fn resumed(&self) -> Option<&'n Resumed> {
        match &self.end?.0.fact {
            Fact::Resumed(resumed) => Some(resumed),
            _ => None,
        }
    }

    pub fn finish(&self) -> Option<Incident> {
        let (resumed, ended_at) = (self.resumed(), self.end.map(|(note, ..)| note.at));
        let new_leader = self.end.map(|(_, name, _)| name);
        // Blocked commits do not stop a leader, but a crash recovery that takes too long does.
        let crash = self.blocked().map(|(_, cause)| cause).filter(|cause| *cause == Cause::BackendCrash);
        let reported = crash.or(self.stop().map(|(_, cause, _)| cause));
        let cause = reported.or(resumed.and_then(|it| it.cause)).unwrap_or(Cause::LeaderLost);
        let has_writes = resumed.is_none_or(|resumed| !resumed.is_standby);
        let stopped = self.writes_stopped(ended_at);
        let writes_resumed_at = ended_at.filter(|_| has_writes);
        let first = self.notes.iter().find(|note| matches!(note.fact, Fact::Stopped { .. } | Fact::Vacancy(_)));
        let next = match new_leader {
            None => "There is no new leader yet.".to_owned(),
            Some(name) if !has_writes => format!("{name} leads the standby cluster."),
            Some(name) if self.old_leader().is_none_or(|old| old == name) => format!("{name} is the primary."),
            Some(name) => format!("{name} took over."),
        };
        let subject =
            self.old_leader().or(new_leader.filter(|_| cause == Cause::Promotion)).unwrap_or("The last leader");
        let others =
            resumed.iter().flat_map(|it| &it.others).filter(|(member, _)| Some(member.as_str()) != self.old_leader());
        Some(Incident {
            began_at: [stopped.map(|(at, _)| at), first.map(|note| note.at), ended_at].into_iter().flatten().min()?,
            ended_at,
            planned: cause.is_planned(),
            cause,
            summary: format!("{} {next}", cause.sentence(subject)),
            requested_by: self.requested_by(cause),
            old_leader: self.old_leader().map(str::to_owned),
            new_leader: new_leader.map(str::to_owned),
            timeline: self.end.map(|(.., timeline)| timeline),
            writes_stopped_at: stopped.map(|(at, _)| at),
            writes_resumed_at,
            downtime_seconds: stopped.zip(writes_resumed_at).and_then(|((from, _), to)| seconds_between(from, to)),
            downtime_is_estimate: stopped.is_none_or(|(_, it)| it) || resumed.is_none_or(|it| it.is_estimate),
            wal_lost: self.loss(),
            others: others.map(|(member, reason)| Other { member: member.clone(), reason: reason.clone() }).collect(),
            redundant_at: self.notes.iter().find(|note| note.fact == Fact::Redundant).map(|note| note.at),
            reporter: self.end.map(|(note, ..)| note.member.clone()),
        })
    }

    /// A manual failover can also end an outage that had another cause.
    fn requested_by(&self, cause: Cause) -> Option<String> {
        let ended_by = self.resumed().and_then(|resumed| resumed.cause);
        let request = self.notes.iter().rev().find_map(|note| match &note.fact {
            Fact::Requested { cause: asked, by } if *asked == cause || Some(*asked) == ended_by => Some(by),
            _ => None,
        });
        let of_operation =
            self.stop().and_then(|(.., by)| by).or(self.resumed().and_then(|it| it.requested_by.as_ref()));
        of_operation.or(request).cloned()
    }

    /// The time, and whether it is an estimate.
    fn writes_stopped(&self, ended_at: Option<Wall>) -> Option<(Wall, bool)> {
        let is_in_time = |at: &Wall| ended_at.is_none_or(|end| *at < end);
        if let Some((at, _)) = self.blocked().filter(|(at, _)| is_in_time(at)) {
            return Some((at, true));
        }
        let latest = |field: fn(&Vacancy) -> Option<Wall>| self.vacancies().filter_map(field).filter(is_in_time).max();
        let last_commit = latest(|vacancy| vacancy.last_commit);
        match self.stop() {
            Some((at, cause, _)) => {
                let earlier =
                    last_commit.filter(|commit| cause.is_noticed_late() && at.duration_since(*commit) > SAME_TIME);
                Some(earlier.map_or((at, false), |commit| (commit, true)))
            }
            None => {
                // An asynchronous primary can commit long after its standbys have stopped receiving.
                let is_asynchronous = self.resumed().is_some_and(|resumed| !resumed.is_synchronous);
                let writes = self.of_old_leader().filter_map(|note| match note.fact {
                    Fact::Ended { last_write, .. } => last_write.filter(|_| is_asynchronous),
                    _ => None,
                });
                let seen =
                    last_commit.max(latest(|vacancy| vacancy.last_streamed)).max(writes.filter(is_in_time).max());
                Some((seen.or_else(|| latest(|vacancy| vacancy.earliest))?, true))
            }
        }
    }

    fn loss(&self) -> Loss {
        let Some(resumed) = self.resumed() else { return Loss::new(0, None, false) };
        let known = self.vacancies().filter_map(|vacancy| vacancy.published).chain(resumed.furthest).max();
        let min = known.zip(resumed.promoted_from).map_or(0, |(known, (_, switch))| known.ahead_of(switch));
        let leads_again = self.end.map(|(_, name, _)| name) == self.old_leader();
        let own_stop = self.stop().filter(|_| leads_again);
        let unmanaged_since = own_stop.and_then(|(stopped_at, ..)| {
            let unmanaged = self.of_old_leader().filter(|note| matches!(note.fact, Fact::Unmanaged { .. }));
            unmanaged.map(|note| note.at).find(|at| *at >= stopped_at)
        });
        let max = match resumed.promoted_from {
            _ if self.may_have_other_leader() => None,
            // Both positions would come from the disk with which the host has returned.
            _ if leads_again && own_stop.is_none() => None,
            // The same data directory was started again.
            _ if own_stop.is_some() && unmanaged_since.is_none() => Some(0),
            // A later report can describe a restored backup.
            Some((timeline, switch)) => self.beyond(timeline, switch, unmanaged_since.unwrap_or(Wall::MAX)),
            None => None,
        };
        Loss::new(min, max, resumed.is_synchronous)
    }

    /// Whether another member can have accepted writes between the old and the new leader. One that is lost right after
    /// its promotion leaves no note, only a skipped timeline number.
    fn may_have_other_leader(&self) -> bool {
        let [(_, old)] = self.lost[..] else { return true };
        self.end.is_some_and(|(.., new)| new.0 > old.0.saturating_add(1))
    }

    /// How much WAL the old leader has after this position, if it has reported its end before this time.
    fn beyond(&self, from: Timeline, switch: Lsn, before: Wall) -> Option<u64> {
        let ends = self.of_old_leader().filter(|note| note.at < before).filter_map(|note| match note.fact {
            Fact::Ended { timeline, lsn, after_crash, .. } if timeline == from => Some((lsn, after_crash)),
            _ => None,
        });
        let (lsn, after_crash) = ends.max()?;
        // It has written more since that checkpoint.
        if switch.ahead_of(lsn) > CHECKPOINT_SIZE {
            return None;
        }
        // Crash recovery writes a checkpoint before it shuts down.
        let length = lsn.ahead_of(switch);
        Some(if after_crash && length <= CHECKPOINT_SIZE { 0 } else { length })
    }
}
