//! The notes of one incident, and the conclusions from them.

use super::note::{ANY_TIMELINE, Fact, Note, Resumed, Vacancy};
use super::terms::{Term, takes_notes};
use super::{Cause, Incident, Other, Report, seconds_between};
use crate::types::Wall;
use jiff::SignedDuration;

/// Two times that are closer than this count as the same event.
const SAME_TIME: SignedDuration = SignedDuration::from_millis(500);

pub(super) struct Draft<'t, 'n> {
    /// `None`: no note names the old leader.
    pub old: Option<&'t Term<'n>>,
    /// `None`: there is no new leader yet.
    pub new: Option<&'t Term<'n>>,
    /// The notes about the start of the old leader can have been dropped.
    pub is_first: bool,
    /// The notes of all incidents.
    pub all: &'n [Note],
}

impl<'n> Draft<'_, 'n> {
    pub fn old_leader(&self) -> Option<&'n str> {
        self.old.map(|old| old.leader)
    }

    pub fn notes(&self) -> impl DoubleEndedIterator<Item = &'n Note> {
        self.old.into_iter().flat_map(|old| old.notes.iter().copied())
    }

    pub fn of_old_leader(&self) -> impl Iterator<Item = &'n Note> {
        self.old.into_iter().flat_map(Term::own_notes)
    }

    pub fn stop(&self) -> Option<(Wall, Cause, Option<&'n String>)> {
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

    pub fn vacancies(&self) -> impl Iterator<Item = &'n Vacancy> {
        self.notes().filter_map(|note| match &note.fact {
            Fact::Vacancy(vacancy) => Some(vacancy),
            _ => None,
        })
    }

    pub fn resumed(&self) -> Option<&'n Resumed> {
        self.new?.resumed()
    }

    pub fn ends_with_restore(&self) -> bool {
        self.resumed().is_some_and(|resumed| resumed.cause == Some(Cause::Restore))
    }

    fn cause(&self) -> Cause {
        // Blocked commits do not stop a leader, but a crash recovery that takes too long does.
        let crash = self.blocked().map(|(_, cause)| cause).filter(|cause| *cause == Cause::BackendCrash);
        let reported = crash.or(self.stop().map(|(_, cause, _)| cause));
        // At the stop, it is not known yet whether the restore takes place.
        let reported = reported.filter(|cause| *cause != Cause::Operation || !self.ends_with_restore());
        // This leader would have reported stepping down, so the request has only ended the outage.
        let would_report = self.old_leader().is_some_and(|leader| takes_notes(leader, self.all));
        let ended_by = self.resumed().and_then(|resumed| resumed.cause);
        let requested = ended_by.filter(|cause| *cause != Cause::ManualFailover || !would_report);
        reported.or(requested).unwrap_or(Cause::LeaderLost)
    }

    pub fn finish(&self) -> Option<Incident> {
        let (resumed, ended_at) = (self.resumed(), self.new.map(|new| new.since));
        let new_leader = self.new.map(|new| new.leader);
        let cause = self.cause();
        let has_writes = !self.new.is_some_and(Term::is_standby);
        let stopped = self.writes_stopped(ended_at);
        let writes_resumed_at = self.new.and_then(Term::began_at).filter(|_| has_writes);
        let first = self.old.and_then(Term::end);
        let redundant = self.new.and_then(|new| new.own_notes().find(|note| note.fact == Fact::Redundant));
        let interim =
            self.interim_holder().map(|name| format!("{name} held the leader lock and may have been promoted. "));
        let next = match new_leader {
            None => "There is no new leader yet.".to_owned(),
            Some(name) if self.ends_with_restore() => {
                format!("{name} is the primary, without the commits after the restore's target.")
            }
            Some(name) if !has_writes => format!("{name} leads the standby cluster."),
            Some(name) if self.old_leader().is_none_or(|old| old == name) => format!("{name} is the primary."),
            Some(name) => format!("{name} took over."),
        };
        let subject =
            self.old_leader().or(new_leader.filter(|_| cause == Cause::Promotion)).unwrap_or("The last leader");
        let what = match (cause, new_leader) {
            (Cause::Switchover, None) => format!("{subject} stopped PostgreSQL for a switchover."),
            (Cause::Switchover, Some(name)) if name == subject => {
                format!("{subject} stopped PostgreSQL for a switchover, which did not take place.")
            }
            _ => cause.sentence(subject),
        };
        let others =
            resumed.iter().flat_map(|it| &it.others).filter(|(member, _)| Some(member.as_str()) != self.old_leader());
        Some(Incident {
            began_at: [stopped.map(|(at, _)| at), first.map(|note| note.at), ended_at].into_iter().flatten().min()?,
            ended_at,
            planned: cause.is_planned(),
            cause,
            summary: format!("{what} {}{next}", interim.unwrap_or_default()),
            requested_by: self.requested_by(cause),
            old_leader: self.old_leader().map(str::to_owned),
            new_leader: new_leader.map(str::to_owned),
            timeline: self.new.map(|new| new.timeline).filter(|timeline| *timeline != ANY_TIMELINE),
            writes_stopped_at: stopped.map(|(at, _)| at),
            writes_resumed_at,
            downtime_seconds: stopped.zip(writes_resumed_at).and_then(|((from, _), to)| seconds_between(from, to)),
            downtime_is_estimate: stopped.is_none_or(|(_, it)| it) || resumed.is_none_or(|it| it.is_estimate),
            wal_lost: self.loss(),
            others: others.map(|(member, reason)| Other { member: member.clone(), reason: reason.clone() }).collect(),
            redundant_at: redundant.map(|note| note.at),
            is_standby: !has_writes,
            report: self.new.and_then(|new| Report::of_start(new, self.all)),
        })
    }

    /// A member that reserved a timeline between the two leaders, and is not known to have begun it.
    fn interim_holder(&self) -> Option<&'n str> {
        self.notes().rev().find_map(|note| match &note.fact {
            Fact::Reserved { leader, timeline, .. } if self.old?.last_timeline < *timeline => Some(leader.as_str()),
            _ => None,
        })
    }

    /// A manual failover can also end an outage that had another cause.
    fn requested_by(&self, cause: Cause) -> Option<String> {
        let ended_by = self.resumed().and_then(|resumed| resumed.cause);
        let request = self.notes().rev().find_map(|note| match &note.fact {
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
        let old = self.old?;
        // An agent that was stalled notices the stop after the takeover.
        match self.stop().filter(|(at, ..)| ended_at.is_none_or(|end| at.duration_since(end) < SAME_TIME)) {
            // It was promoted, but its commits were blocked until it stopped.
            Some(_) if !old.is_announced() && old.began_at().is_some() && !self.is_first => Some((old.since, true)),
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
                // A leader that has not published its timeline was lost right after its promotion.
                let reserved_at = old.began_at().filter(|_| matches!(old.start.fact, Fact::Reserved { .. }));
                let at = seen.or_else(|| latest(|vacancy| vacancy.earliest)).or(reserved_at)?;
                // An earlier time belongs to the incident before.
                Some((old.began_at().map_or(at, |began| began.max(at)), true))
            }
        }
    }
}
