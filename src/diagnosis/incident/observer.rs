//! Derives this member's notes from its cycles. No I/O.

use super::continuity::{Continuity, is_first_agent, running_leader};
use super::note::{ANY_TIMELINE, open_stop};
use super::{Cause, Fact, Note, Resumed, Vacancy, outage, restore};
use crate::cluster::operation::abridged;
use crate::cluster::{Cluster, ControlState, Operation, PgState, Postmaster, Role};
use crate::diagnosis::succession::verdict;
use crate::ha::election::Verdict;
use crate::ha::{CycleResult, Decision, Event, JobKind, JobResult, Victory, View};
use crate::types::{Lsn, Mono, Timeline, Wall};

/// In a large cluster only this many standbys note a vacancy, besides the winner.
const MAX_OBSERVERS: usize = 3;
/// The members whose verdicts a note can hold.
const MAX_OTHERS: usize = 12;

/// The time in which this member's server leads.
#[derive(Clone, Copy, Debug, PartialEq)]
struct Term {
    postmaster: Postmaster,
    is_standby: bool,
    timeline: Timeline,
}

#[derive(Debug, Default)]
pub struct Observer {
    term: Option<Term>,
    /// A primary that cannot commit yet, or has no lease.
    pending: Option<Term>,
    /// A note reports that this member leads, and it has kept the lock since.
    is_announced: bool,
    continuity: Continuity,
    /// When the term's checkpointer started.
    checkpointer: Option<Wall>,
    /// The start time of the postmaster in the last status.
    postmaster_start: Option<String>,
    /// Why the term is ending, and the operation's requester.
    intent: Option<(Cause, Option<String>)>,
    /// The last flush position of the latest term, which is 0 on a standby leader. `None` before this agent's first term.
    flushed: Option<Lsn>,
    /// Whether the next term ends an incident. It does not after a bootstrap, or if the leader has never stopped.
    was_idle: bool,
    was_standby_leader: bool,
    victory: Option<Victory>,
    /// When the last job ended that made the server a primary.
    started_at: Option<Wall>,
    awaits_standby: bool,
    /// The other member that was last seen as the leader.
    leader: Option<(String, Timeline)>,
    /// Whether the next leader is noted. `None` before the first read of the DCS.
    awaits_leader: Option<bool>,
    last_streamed: Option<Wall>,
    /// The timeline that the server last replayed.
    replayed: Timeline,
    last_end: Option<(Timeline, Lsn)>,
}

fn wall(view: &View, moment: Mono) -> Wall {
    view.wall.checked_sub(view.now.since(moment)).unwrap_or(view.wall)
}

fn has_lock(view: &View) -> bool {
    view.cluster.as_ref().is_ok_and(|cluster| cluster.leader_name().is_some_and(|name| *name == view.me.name.as_str()))
}

fn has_lease(view: &View, finish: &CycleResult) -> bool {
    finish.memory.leads_until() > Some(view.now)
}

impl Observer {
    /// The new notes of this cycle. `notes` are the known ones.
    pub fn cycle(&mut self, view: &View, finish: &CycleResult, notes: &[Note]) -> Vec<Note> {
        let Decisions { has_won, victory, stop_cause } = Decisions::of(&finish.events);
        if has_won {
            (self.victory, self.is_announced) = (victory.cloned(), false);
        }
        // The server can have been started manually while the agent was down.
        self.was_idle |= self.flushed.is_none() && open_stop(&view.me.name, notes.iter()).is_some();
        // A server that was promoted manually did not lead, so its next term does not continue the last leader's WAL.
        let is_stray = self.pending.is_some() && view.cluster.is_ok() && !has_lock(view);
        let stop = self.stop(view, finish, stop_cause);
        // The status and the postmaster are read at different moments, and the server can be replaced in between.
        let is_foreign_status = self.has_new_start_time(view) && self.term.is_some();
        self.checkpointer.take_if(|_| is_foreign_status);
        let stray_has_stopped = is_stray && stop.is_some();
        let restoring = restore::awaiting_primary(view, notes);
        // A restored directory looks like that of a primary that was shut down.
        let end = self.end_of_wal(view).filter(|_| restoring.is_none());
        let mut facts = vec![stop, end];
        let is_unmanaged = stray_has_stopped || self.term.is_none() && restore::is_possible(view, self.flushed);
        if self.term.is_some_and(|term| !term.is_standby) {
            facts.extend(outage::observe(view, notes, &mut self.checkpointer).into_iter().map(Some));
        }
        if let Ok(cluster) = &view.cluster {
            facts.extend(self.other_leader(view, cluster, has_won).map(|fact| fact.map(|fact| (view.wall, fact))));
        }
        let mut start = self.start(view, finish).or_else(|| self.announce(view, finish));
        if let (Some((_, Fact::Resumed(resumed))), Some(operation)) = (&mut start, restoring) {
            (resumed.cause, resumed.requested_by) = (Some(Cause::Restore), Some(requester(operation)));
            resumed.others.clear();
        }
        if self.intent.is_none() && self.term.or(self.pending).is_some() {
            self.intent = stop_cause.map(|cause| with_requester(view, cause));
        }
        // They describe the time before the start.
        let latest = start.as_ref().map_or(view.wall, |(at, _)| *at);
        facts.extend(
            self.continuity.cycle(view, notes, has_won).into_iter().map(|(at, fact)| Some((at.min(latest), fact))),
        );
        facts.extend([start, self.redundancy(view)]);
        if let Some(status) = view.status.as_ref().filter(|_| self.term.is_some() && !is_foreign_status) {
            self.flushed = Some(status.write_lsn);
        }
        if let Some(status) = view.status.as_ref().filter(|status| status.in_recovery) {
            let received = status.receiver.as_ref().map(|receiver| receiver.timeline);
            let checkpoint = view.server.facts.control.as_ref().map(|control| control.timeline);
            self.replayed = received.max(checkpoint).max(finish.memory.last_timeline.get()).unwrap_or_default().max(
                // The receiver is gone when the leader is.
                if received.is_none() { self.replayed } else { Timeline::default() },
            );
            self.last_streamed = status.is_streaming().then_some(view.wall).or(self.last_streamed);
        }
        let mut new: Vec<Note> =
            facts.into_iter().flatten().map(|(at, fact)| Note { at, member: view.me.name.clone(), fact }).collect();
        if is_unmanaged {
            new.extend(restore::note(view, notes, &new));
        }
        new
    }

    fn has_new_start_time(&mut self, view: &View) -> bool {
        let start = view.status.as_ref().and_then(|status| status.postmaster_start_time.as_ref());
        start.is_some_and(|start| self.postmaster_start.replace(start.clone()).as_ref() != Some(start))
    }

    fn stop(&mut self, view: &View, finish: &CycleResult, stop_cause: Option<Cause>) -> Option<(Wall, Fact)> {
        let term = self.term.or(self.pending)?;
        let stopped = view.server.last_stop.filter(|(postmaster, _)| *postmaster == term.postmaster);
        if stopped.is_none() && view.server.facts.postmaster == Some(term.postmaster) {
            let is_settled =
                view.server.job.is_none() && matches!(finish.rule, Decision::Leader | Decision::StandbyLeader);
            self.intent.take_if(|_| is_settled);
            let will_stop = self.intent.is_some() || stop_cause.is_some();
            if term.is_standby && !has_lock(view) && view.cluster.is_ok() && !will_stop {
                self.term = None;
            }
            return None;
        }
        let at = stopped.map_or(view.now, |(_, at)| at);
        let unasked = match view.memory.leads_until() {
            _ if view.global.pause || view.stopping => Cause::Shutdown,
            _ if view.cluster.is_ok() && !has_lock(view) && self.continuity.was_stalled(view) => Cause::LockLost,
            // The fence stops the server shortly before the lease ends.
            Some(until) if until <= at + crate::types::lease::margin(view.global.ttl) * 2 => Cause::DcsUnreachable,
            _ => Cause::Crash,
        };
        let (cause, requested_by) = self.intent.take().unwrap_or((unasked, None));
        (self.term, self.started_at, self.awaits_standby, self.was_standby_leader) = (None, None, false, false);
        (self.pending, self.awaits_leader, self.was_idle) = (None, Some(true), true);
        Some((wall(view, at), Fact::Stopped { cause, timeline: term.timeline, requested_by }))
    }

    /// A primary that keeps its role and its lock will write to the same timeline again.
    fn end_of_wal(&mut self, view: &View) -> Option<(Wall, Fact)> {
        let server = &view.server;
        let control = server.facts.control.as_ref().filter(|control| control.state == ControlState::ShutDown)?;
        let goes_on = server.role == Role::Primary && has_lock(view) && !view.stopping;
        let end = (control.timeline, control.checkpoint_lsn);
        let is_idle = server.facts.postmaster.is_none() && server.job.is_none() && !view.memory.bootstrap.is_running();
        // The timelines of a directory that an upgrade has created are not those of the earlier leaders.
        let system_id = view.cluster.as_ref().ok().and_then(|cluster| cluster.system_id());
        let is_upgraded =
            view.memory.operation.claimed().is_some() || system_id.is_some_and(|id| Some(id) != control.system_id);
        if !is_idle || goes_on || is_upgraded || self.last_end.replace(end) == Some(end) {
            return None;
        }
        let after_crash =
            server.ended.iter().any(|end| end.job.kind() == JobKind::CrashRecovery && end.result == JobResult::Done);
        let lsn = server.recovered_until.filter(|_| after_crash).unwrap_or(end.1);
        Some((view.wall, Fact::Ended { timeline: end.0, lsn, after_crash, last_write: None }))
    }

    fn other_leader(&mut self, view: &View, cluster: &Cluster, has_won: bool) -> [Option<Fact>; 2] {
        let (me, holder) = (view.me.name.as_str(), cluster.leader_name().map(|name| name.as_str()));
        let is_first = is_first_agent(me, cluster);
        let lost = self.leader.take_if(|(name, _)| holder != Some(name));
        let vacancy = lost.and_then(|(leader, timeline)| {
            let others = cluster.members.iter().filter(|member| member.name != leader.as_str());
            let is_observer = has_won || is_first || others.take(MAX_OBSERVERS).any(|member| member.name == me);
            // Under a new leader, the positions and times may already be that one's.
            let last_known = if holder.is_none() { self.vacancy(view, cluster) } else { Vacancy::default() };
            is_observer.then_some(Fact::Vacancy(Vacancy { leader, timeline, ..last_known }))
        });
        *self.awaits_leader.get_or_insert(is_first) |= vacancy.is_some();
        let Some((member, timeline)) = running_leader(cluster).filter(|(leader, _)| leader.name != me) else {
            return [vacancy, None];
        };
        let leader = member.name.to_string();
        (self.leader, self.victory) = (Some((leader.clone(), member.data.timeline.unwrap_or_default())), None);
        [vacancy, (self.awaits_leader.replace(false) == Some(true)).then_some(Fact::Observed { leader, timeline })]
    }

    fn vacancy(&self, view: &View, cluster: &Cluster) -> Vacancy {
        let (status, global) = (view.status.as_ref(), &view.global);
        let before = |length| view.wall.checked_sub(length).ok();
        let commit = status.and_then(|status| status.replayed_timestamp.as_ref()?.parse::<Wall>().ok());
        Vacancy {
            published: cluster.status.optime,
            last_commit: commit.filter(|at| Some(*at) > before(global.ttl * 2 + global.loop_wait)),
            last_streamed: self.last_streamed.filter(|_| status.is_some_and(|status| !status.is_streaming())),
            earliest: before(global.ttl),
            ..Vacancy::default()
        }
    }

    fn start(&mut self, view: &View, finish: &CycleResult) -> Option<(Wall, Fact)> {
        let server = &view.server;
        let starts = [JobKind::Promote, JobKind::StartPrimary, JobKind::Restart];
        let started =
            server.ended.iter().rfind(|end| starts.contains(&end.job.kind()) && end.result == JobResult::Done);
        // The restart of a standby, or a start before the current job, is not when writes resumed. Nor is the end of
        // a job that has stopped waiting for the promotion, which leaves the role `promoted`.
        let is_current = server.job.is_none() && server.role == Role::Primary;
        self.started_at = started.map(|end| wall(view, end.at)).or(self.started_at).filter(|_| is_current);
        if view.memory.bootstrap.is_running() || finish.memory.bootstrap.is_running() {
            self.was_idle = false;
            return None;
        }
        let running = server.facts.postmaster.zip(view.status.as_ref()).filter(|_| !server.is_stopping());
        let is_standby_leader =
            server.role == Role::StandbyLeader && server.state == PgState::Running && has_lock(view);
        let Some((postmaster, status)) = running.filter(|(_, status)| !status.in_recovery || is_standby_leader) else {
            self.was_idle |= server.facts.postmaster.is_none() || view.status.is_some();
            return None;
        };
        let is_standby = status.in_recovery;
        if self.term.is_some_and(|term| (term.postmaster, term.is_standby) == (postmaster, is_standby)) {
            return None;
        }
        let on_disk = server.facts.newest_timeline.unwrap_or_default();
        let timeline = if is_standby { self.replayed.max(on_disk) } else { status.timeline };
        let term = Term { postmaster, is_standby, timeline };
        // An agent that was stalled can see its promotion after that of another member.
        if !is_standby && self.was_idle && (status.lacks_standbys() || !has_lease(view, finish)) {
            (self.pending, self.started_at) = (Some(term), None);
            return None;
        }
        (self.term, self.pending) = (Some(term), None);
        self.checkpointer = status.process_starts.map(|starts| starts.checkpointer);
        let is_promotion = std::mem::replace(&mut self.was_standby_leader, is_standby) && !is_standby;
        let (victory, started_at) = (self.victory.take(), self.started_at.take().filter(|_| !is_standby));
        self.awaits_leader = Some(false);
        if !std::mem::take(&mut self.was_idle) && !is_promotion {
            return None;
        }
        (self.awaits_standby, self.is_announced) = (true, true);
        let operation = view.cluster.as_ref().ok().and_then(|cluster| cluster.operation.as_ref());
        let switch = operation.filter(|it| is_promotion && it.is_running() && it.switch().is_some());
        let promoted_from = status.promoted_at.map(|lsn| (self.replayed, lsn));
        let of_election = match victory {
            Some(victory) => of_victory(victory, &view.me.name, promoted_from),
            None => Resumed { promoted_from, ..Resumed::default() },
        };
        let resumed = Resumed {
            timeline,
            is_estimate: started_at.is_none(),
            is_standby,
            cause: is_promotion.then_some(Cause::Promotion).or(of_election.cause),
            requested_by: switch.map(|operation| operation.requested_by.clone()),
            ..of_election
        };
        Some((started_at.unwrap_or(view.wall), Fact::Resumed(Box::new(resumed))))
    }

    /// Notes a leader that was bootstrapped, ran before its agent started, or has taken the lock again.
    fn announce(&mut self, view: &View, finish: &CycleResult) -> Option<(Wall, Fact)> {
        let term = self.term.filter(|_| !self.is_announced && has_lease(view, finish))?;
        self.is_announced = true;
        let timeline = if term.is_standby { ANY_TIMELINE } else { term.timeline };
        Some((view.wall, Fact::Observed { leader: view.me.name.clone(), timeline }))
    }

    fn redundancy(&mut self, view: &View) -> Option<(Wall, Fact)> {
        let mut rows = view.status.iter().flat_map(|status| &status.replication);
        let is_member = |name: &str| view.cluster.as_ref().is_ok_and(|cluster| cluster.member(name).is_some());
        let is_back =
            self.awaits_standby && rows.any(|row| row.state == "streaming" && is_member(&row.application_name));
        self.awaits_standby &= !is_back;
        is_back.then_some((view.wall, Fact::Redundant))
    }
}

/// What the events of a cycle mean for an incident.
#[derive(Default)]
struct Decisions<'e> {
    has_won: bool,
    victory: Option<&'e Victory>,
    stop_cause: Option<Cause>,
}

impl<'e> Decisions<'e> {
    fn of(events: &'e [Event]) -> Self {
        let mut all = Self::default();
        for event in events {
            match event {
                Event::LockAcquired => all.has_won = true,
                Event::Elected(victory) => all.victory = Some(victory),
                Event::Demoting(cause) | Event::Stopping(cause) => all.stop_cause = all.stop_cause.or(Some(*cause)),
                // The server's state shows whether these have had an effect on writes.
                Event::Promoting | Event::PromotionFailed | Event::Leading | Event::Resigned => {}
                Event::RestartingPrimary | Event::Starting | Event::StartFailed | Event::Repairing => {}
                Event::LockEndedInPause | Event::DcsUnreachable | Event::Failsafe | Event::Blocked => {}
            }
        }
        all
    }
}

fn with_requester(view: &View, cause: Cause) -> (Cause, Option<String>) {
    let operation = view.cluster.as_ref().ok().and_then(|cluster| cluster.running_operation());
    let by = operation.filter(|_| matches!(cause, Cause::Operation | Cause::Restart | Cause::Switchover));
    (cause, by.map(requester))
}

fn requester(operation: &Operation) -> String {
    format!("{} ({})", operation.requested_by, operation.title())
}

pub(super) fn of_victory(victory: Victory, me: &str, promoted_from: Option<(Timeline, Lsn)>) -> Resumed {
    // An LSN on another history proves nothing about the old leader's WAL, even if the timeline numbers are equal.
    let promoted_from = promoted_from.filter(|_| victory.result.candidate(me).is_some_and(|own| own.shared.is_some()));
    let cause = victory.cause;
    let reason = |name: &String, found: &Verdict| match found {
        Verdict::Eligible if victory.result.winners().contains(name) => format!("{me} took the leader lock first"),
        Verdict::Eligible if cause.is_some() => "it was not the requested candidate".to_owned(),
        other => abridged(&verdict(other)),
    };
    let others = victory.result.candidates.iter().filter(|candidate| candidate.name != me).take(MAX_OTHERS);
    let others = others.map(|other| (other.name.clone(), reason(&other.name, &other.verdict))).collect();
    Resumed {
        promoted_from,
        cause,
        others,
        is_synchronous: victory.is_synchronous,
        furthest: victory.furthest,
        ..Resumed::default()
    }
}
