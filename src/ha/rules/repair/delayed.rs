//! Keeps the delay of a standby that has received WAL which the new primary lacks.
//!
//! PostgreSQL looks for another timeline only when it has replayed all local WAL. By then it has diverged, and the
//! repair would bring it to the present. So while replay is before the fork, the server is restarted with the history
//! file and the first segment of the next timeline. Without that segment it would read that of the old timeline.

use super::ancestry::{self, LeaderWal, Relation};
use super::discard::{self, Reason};
use super::last_copy::{self, Accepted};
use crate::cluster::{Fork, PgState, Upstream};
use crate::ha::cycle::{Cycle, EarlyExit};
use crate::ha::memory::StartEvent;
use crate::ha::rewind::{LeaderHistory, LocalPoint};
use crate::ha::{Cause, Event, call, upstream};
use crate::types::{Lsn, Timeline};

/// The header of a WAL record. Its link tells a record from the contents of a recycled segment.
const RECORD_HEADER: u64 = 24;

/// A fork that the standby has to take, and the leader that has the next timeline.
pub struct Redirection(Accepted, Fork, Upstream);

impl Redirection {
    /// For a start as a standby of this upstream.
    pub fn reason(self, upstream: Option<Box<Upstream>>) -> Reason {
        Reason::Unreplayed(self.0, self.1, Box::new(self.2), upstream)
    }
}

/// Restarts the running server if [`redirection`] has found that necessary.
pub fn restart(
    cycle: &mut Cycle<'_>,
    redirection: Redirection,
    upstream: Option<Box<Upstream>>,
) -> Result<(), EarlyExit> {
    let timelines = (redirection.1.parent, cycle.facts.cluster_timeline);
    if discard::start(cycle, "restarting to keep the delay", redirection.reason(upstream))?.is_ok() {
        cycle.emit(Event::Stopping(Cause::Restart));
        cycle.memory.delay.redirect(timelines);
        cycle.memory.callbacks.expect(StartEvent::Restart);
    }
    Ok(())
}

/// `None` unless this delayed standby would replay WAL after a fork, and may discard that WAL.
pub fn redirection(cycle: &mut Cycle<'_>) -> Result<Option<Redirection>, EarlyExit> {
    let Some((own, lsn)) = fork_ahead(cycle) else { return Ok(None) };
    let timelines = (own, cycle.facts.cluster_timeline);
    let cluster = cycle.cluster.clone();
    let leader = upstream::to_leader(cycle.view, &cluster);
    let Some((leader, source)) = leader.filter(|(it, _)| it.is_primary() && it.data.replay_lsn.is_none()) else {
        return Ok(None);
    };
    if cycle.memory.delay.is_redirected(timelines) || !has_wal_after(cycle, own, lsn)? {
        return Ok(None);
    }
    let Ok(sender) = cycle.ask(call::query_sender(source.clone()))? else { return Ok(None) };
    let is_published = |fork: &Fork| fork.lsn == lsn && leader.data.timeline == Some(sender.timeline);
    let Some(fork) = sender.fork_of(own).filter(is_published) else { return Ok(None) };
    if cycle.view.server.facts.newest_timeline >= Some(fork.child) && has_record_at(cycle, fork.child, lsn)? {
        cycle.memory.delay.redirect(timelines);
        return Ok(None);
    }
    if awaits_operator(cycle) {
        return Ok(None);
    }
    let local = LocalPoint { in_recovery: true, timeline: own, lsn: after_header(lsn) };
    let leader_wal = LeaderWal::Histories(local, LeaderHistory { timeline: sender.timeline, lines: &sender.history });
    let is_forked = ancestry::compare(cycle, leader_wal)? == Some(Relation::Forked);
    let accepted =
        if is_forked { last_copy::may_discard(cycle, &source.name, Relation::Forked, leader_wal)? } else { None };
    let Some(accepted) = accepted else {
        // The rules for a diverged member apply to it later.
        cycle.memory.delay.redirect(timelines);
        return Ok(None);
    };
    cycle.info(format!(
        "This delayed standby has WAL after {lsn} that {} lacks. Taking timeline {} before that WAL is replayed, so \
         that the delay is kept",
        source.name, fork.child
    ));
    Ok(Some(Redirection(accepted, fork, source)))
}

/// The timeline of a delayed standby's replay, and the point ahead of it at which the cluster has left that timeline.
fn fork_ahead(cycle: &Cycle<'_>) -> Option<(Timeline, Lsn)> {
    let (view, facts) = (cycle.view, &cycle.facts);
    // Without a setting for repairs, the operator decides about WAL that the leader lacks.
    let may_act = facts.wants_repair && !facts.paused && !facts.has_lock && !cycle.in_standby_cluster();
    if !view.me.is_delayed || !may_act || view.server.facts.backup_label {
        return None;
    }
    let (own, replayed) = if facts.running {
        let status = view.status.as_ref().filter(|status| status.in_recovery)?;
        (ancestry::own_end(cycle, status).timeline()?, status.replay_lsn?)
    } else {
        let point = LocalPoint::of_stopped(view.server.facts.control.as_ref()?).filter(|it| it.in_recovery)?;
        (point.timeline, point.lsn)
    };
    // A restore replaces the data of all members.
    let is_replaced = view.restored(&cycle.cluster).is_some_and(|restored| restored.timeline > own);
    let line = cycle.cluster.history.as_ref()?.lines.iter().find(|line| line.timeline == own)?;
    (replayed <= line.lsn && !is_replaced).then_some((own, line.lsn))
}

/// The server reports only what it has streamed since its start. Only its files show earlier and restored WAL.
fn has_wal_after(cycle: &mut Cycle<'_>, own: Timeline, fork: Lsn) -> Result<bool, EarlyExit> {
    match &cycle.view.status {
        Some(status) if status.is_streaming() || status.receive_lsn >= Some(fork) => {
            Ok(status.wal_end().received > fork)
        }
        _ => has_record_at(cycle, own, fork),
    }
}

fn has_record_at(cycle: &mut Cycle<'_>, timeline: Timeline, lsn: Lsn) -> Result<bool, EarlyExit> {
    Ok(cycle.ask(call::own_wal_reaches(timeline, after_header(lsn)))? == Ok(true))
}

fn after_header(lsn: Lsn) -> Lsn {
    Lsn(lsn.0.saturating_add(RECORD_HEADER))
}

/// Whether the replay of a delayed standby is paused. The operator is probably reading its old data, and a restart or a
/// repair would take that away.
pub fn awaits_operator(cycle: &mut Cycle<'_>) -> bool {
    let is_paused = cycle.view.me.is_delayed && cycle.view.status.as_ref().is_some_and(|it| it.replay_paused);
    if cycle.memory.delay.observe_pause(is_paused) {
        cycle.warn(
            "This delayed standby has WAL that the leader lacks, and is left alone while its replay is paused. Read \
             what you need, and then run `SELECT pg_wal_replay_resume()`. It loses its delay if it replays that WAL",
        );
    }
    is_paused
}

/// Whether the data is newer than the delay because of a repair. The delay counts from the end of that.
pub fn has_lost_delay(cycle: &mut Cycle<'_>) -> bool {
    let view = cycle.view;
    let is_being_repaired = view.server.job.is_some() || view.server.state != PgState::Running;
    cycle.memory.delay.rebuild(is_being_repaired, view.me.delay, view.now)
}
