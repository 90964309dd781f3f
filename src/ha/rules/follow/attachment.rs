//! When a standby leaves its upstream and connects to the next in a synchronous mode.
//!
//! It detaches when the holder of the lock changes, so that a former primary that keeps running gets no further
//! confirmation. That is also its vote. It attaches when the holder's server has all of its WAL: PostgreSQL takes the
//! position of a standby that connects as a confirmation, even if that WAL is of another history.

use crate::cluster::{ControlState, Member, NodeStatus, SenderWal, Upstream, WalEnd};
use crate::config::settings::SynchronousMode;
use crate::ha::call;
use crate::ha::cycle::{Cycle, EarlyExit};
use crate::ha::memory::{Attachment, Link, RewindState};
use crate::ha::rules::repair::ancestry;
use crate::ha::rules::repair::last_copy::{self, Protection};
use crate::ha::rules::replicate::sync;
use crate::ha::upstream;
use crate::types::{Lsn, Mono, Timeline};
use std::time::Duration;

/// The bounds of the pause between two checks. Member keys start no cycle.
const MIN_PAUSE: Duration = Duration::from_millis(20);
const MAX_PAUSE: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Verdict {
    Attach,
    Diverged,
    Wait,
}

fn applies(cycle: &Cycle<'_>) -> bool {
    let is_needed = sync::mode(cycle) != SynchronousMode::Off || last_copy::unverified_timeline(cycle).is_some();
    is_needed && !is_suspended(cycle) && !cycle.facts.has_lock
}

/// Without `strict_failover`, a standby in maintenance mode follows any leader at once, as in Patroni.
fn is_suspended(cycle: &Cycle<'_>) -> bool {
    cycle.facts.paused && !cycle.view.global.has_strict_failover()
}

/// The holder of the lock streams only to catch up, from a source that its election has checked.
fn protection(cycle: &mut Cycle<'_>) -> Result<Protection, EarlyExit> {
    if cycle.facts.has_lock { Ok(Protection::None) } else { last_copy::protection(cycle) }
}

/// Whether the local timeline is a twin, or suspect. PostgreSQL would stream in any mode, overwrite its own WAL with the
/// leader's, and confirm it.
fn is_foreign(cycle: &mut Cycle<'_>) -> Result<bool, EarlyExit> {
    Ok(!is_suspended(cycle) && !cycle.facts.has_lock && ancestry::origin(cycle)?.is_foreign())
}

/// A twin can have connected before the leader published its timeline. In maintenance mode a stream can be the
/// operator's, after a restore by hand.
pub fn must_disconnect(cycle: &mut Cycle<'_>) -> Result<bool, EarlyExit> {
    if cycle.facts.paused || cycle.view.status.as_ref().is_none_or(|status| status.receiver.is_none()) {
        return Ok(false);
    }
    Ok(protection(cycle)? == Protection::Kept || is_foreign(cycle)?)
}

/// Before PostgreSQL 13, `primary_conninfo` changes only with a restart.
fn can_detach(cycle: &Cycle<'_>) -> bool {
    cycle.facts.version_at_least(130_000) && cycle.memory.attachment.link != Link::Unfenced
}

/// In each cycle: a vote lasts only while the DCS shows its ballot.
pub fn bookkeeping(cycle: &mut Cycle<'_>) {
    let is_standby = cycle.facts.running && !cycle.facts.is_primary;
    if !is_standby || cycle.facts.has_lock || cycle.view.cluster.is_err() {
        cycle.memory.attachment = Attachment::default();
        return;
    }
    if !applies(cycle) {
        // It remains a voter in maintenance mode: another member can see the end of that first.
        let waiting_since = if cycle.facts.paused { cycle.memory.attachment.waiting_since } else { None };
        cycle.memory.attachment = Attachment { waiting_since, ..Attachment::default() };
    } else if cycle.memory.attachment.holder.as_ref().map(|(name, _)| name) != cycle.facts.leader.as_ref() {
        let holder = cycle.facts.leader.clone().map(|name| (name, cycle.view.now));
        cycle.memory.attachment = Attachment { holder, ..Attachment::default() };
    }
    let cast = cycle.memory.attachment.ballot.filter(|cast| Some(*cast) == requested_ballot(cycle));
    let is_voter = sync::quorum_is_active(cycle) && can_detach(cycle);
    cycle.memory.attachment.ballot = is_voter.then(|| cast.unwrap_or(0));
}

fn requested_ballot(cycle: &Cycle<'_>) -> Option<u64> {
    cycle.cluster.leader_member()?.data.ballot
}

/// Detaches if the holder of the lock asks for votes.
pub fn vote(cycle: &mut Cycle<'_>) -> Result<(), EarlyExit> {
    let Attachment { holder: Some((holder, since)), ballot: Some(cast), .. } = cycle.memory.attachment.clone() else {
        return Ok(());
    };
    // The lock can have changed hands since the start of this cycle.
    if cycle.facts.leader.as_ref() != Some(&holder) || !cycle.cluster.sync.matches(cycle.me(), true) {
        return Ok(());
    }
    let Some(ballot) = requested_ballot(cycle) else {
        if !cycle.cluster.sync.leader_matches(&holder) {
            check_again(cycle, since);
        }
        return Ok(());
    };
    if ballot == cast {
        return Ok(());
    }
    if detach(cycle)? {
        cycle.info(format!("Voting for {holder}: this standby no longer confirms commits of the former primary"));
        cycle.memory.attachment.ballot = Some(ballot);
    } else {
        check_again(cycle, since);
    }
    Ok(())
}

/// Returns whether the standby is known to stream from no server but the holder's.
fn detach(cycle: &mut Cycle<'_>) -> Result<bool, EarlyExit> {
    let is_possible = can_detach(cycle) && cycle.view.status.is_some() && !cycle.facts.unlocked;
    if cycle.memory.attachment.link == Link::Unchecked && is_possible {
        match cycle.ask(call::detach())? {
            Ok(()) => cycle.memory.attachment.link = Link::Fenced,
            Err(failure) => {
                cycle.warn(format!("Could not detach from the former primary: {failure}"));
                (cycle.memory.attachment.link, cycle.memory.attachment.ballot) = (Link::Unfenced, None);
            }
        }
    }
    Ok(cycle.memory.attachment.link == Link::Fenced)
}

/// The pauses grow with the wait. After two `ttl` the regular cycles suffice.
fn check_again(cycle: &mut Cycle<'_>, since: Mono) {
    let waited = cycle.view.now.since(since);
    if waited < cycle.view.global.regular_ttl() * 2 {
        cycle.wake_within((waited / 4).clamp(MIN_PAUSE, MAX_PAUSE));
    }
}

/// The upstream for a server that is started as a standby. If it is left out, `must_wait` decides after the start.
pub fn upstream_at_start(cycle: &mut Cycle<'_>) -> Result<Option<Box<Upstream>>, EarlyExit> {
    let Some(whom) = upstream::to_follow(cycle.view, &cycle.cluster) else { return Ok(None) };
    Ok((verdict(cycle, &whom)? == Verdict::Attach).then(|| Box::new(whom)))
}

/// Whether the running server must not be pointed at this upstream yet.
pub fn must_wait(cycle: &mut Cycle<'_>, whom: &Upstream) -> Result<bool, EarlyExit> {
    match verdict(cycle, whom)? {
        Verdict::Attach => {
            if cycle.facts.leader.as_ref() != Some(&whom.name) {
                cycle.memory.attachment.link = Link::Unchecked;
            }
            cycle.memory.rewind.recheck();
            return Ok(false);
        }
        Verdict::Diverged => {
            cycle.info(format!("Not connecting to {}: this standby has diverged from it", whom.name));
            // A failed pg_rewind is repeated, as on a standby that is connected.
            let is_due = cycle.memory.rewind.is_idle() || cycle.memory.rewind.state() == RewindState::Failed;
            if is_due && !cycle.facts.paused {
                cycle.memory.rewind.arm(cycle.facts.wants_repair);
            }
        }
        Verdict::Wait => {
            if cycle.memory.attachment.waiting_since.is_none() {
                cycle.info(format!("Connecting to {} when it is known to have all WAL of this standby", whom.name));
            }
            let since = *cycle.memory.attachment.waiting_since.get_or_insert(cycle.view.now);
            check_again(cycle, since);
        }
    }
    Ok(true)
}

fn verdict(cycle: &mut Cycle<'_>, whom: &Upstream) -> Result<Verdict, EarlyExit> {
    // A server with a backup label was copied or rewound from the leader, and needs its WAL.
    if cycle.view.server.facts.backup_label {
        return Ok(Verdict::Attach);
    }
    let protection = protection(cycle)?;
    if protection == Protection::Kept || is_foreign(cycle)? {
        return Ok(Verdict::Diverged);
    }
    if protection == Protection::None && !applies(cycle) {
        return Ok(Verdict::Attach);
    }
    let Some(member) = cycle.cluster.member(&whom.name).cloned() else { return Ok(Verdict::Wait) };
    if cycle.facts.leader.as_ref() != Some(&whom.name) {
        // A cascading standby confirms nothing, unless `replicatefrom` names the former primary.
        if member.is_primary() {
            return Ok(Verdict::Wait);
        }
        // Its upstream has the leader's history files too.
        if protection == Protection::None {
            return Ok(Verdict::Attach);
        }
    }
    let (timeline, end) = own_wal(cycle, cycle.view.status.as_ref());
    let has_diverged = end.is_some_and(|end| cycle.cluster.lineage().locate(end).is_none());
    if !has_diverged && writes_to(&member, timeline) {
        return Ok(Verdict::Attach);
    }
    if !is_suspended(cycle) {
        detach(cycle)?;
    }
    if has_diverged { Ok(Verdict::Diverged) } else { ask_holder(cycle, whom) }
}

/// A primary has all WAL of its own timeline.
fn writes_to(leader: &Member, timeline: Option<Timeline>) -> bool {
    leader.is_primary() && leader.data.replay_lsn.is_none() && timeline.is_some() && leader.data.timeline == timeline
}

fn ask_holder(cycle: &mut Cycle<'_>, holder: &Upstream) -> Result<Verdict, EarlyExit> {
    // The status of this cycle is from before the standby detached.
    let own_status = cycle.view.status.is_some().then(call::query_own_status);
    let (sender, status) = cycle.ask((call::query_sender(holder.clone()), own_status))?;
    let Some(sender) = sender.ok().or_else(|| published_wal(cycle)) else { return Ok(Verdict::Wait) };
    let Ok(status) = status.transpose() else { return Ok(Verdict::Wait) };
    let (Some(timeline), end) = own_wal(cycle, status.as_deref()) else { return Ok(Verdict::Wait) };
    let Some(limit) = sender.end_of(timeline) else {
        // A holder that is still a standby can reach a later timeline.
        return Ok(if timeline < sender.timeline { Verdict::Diverged } else { Verdict::Wait });
    };
    let Some(end) = end else { return check_files(cycle, &sender, timeline, limit) };
    let has_switched = timeline < sender.timeline;
    Ok(match end.replayed.cmp(&limit) {
        _ if end.received <= limit => Verdict::Attach,
        // Replay has stopped at the switch point, so the rest is an incomplete record.
        std::cmp::Ordering::Equal if has_switched => Verdict::Attach,
        std::cmp::Ordering::Greater if has_switched => Verdict::Diverged,
        _ => Verdict::Wait,
    })
}

/// The leader's WAL according to the DCS, for a login that libpq supports and the agent does not. A primary has all WAL
/// up to each switch point that it has published.
fn published_wal(cycle: &Cycle<'_>) -> Option<SenderWal> {
    let leader = cycle.cluster.leader_member()?;
    let lineage = cycle.cluster.lineage();
    let timeline = lineage.timeline();
    let is_publisher = lineage.published().is_none_or(|current| leader.name == current.leader.as_str());
    let is_current = is_publisher && !lineage.is_history_pending() && writes_to(leader, Some(timeline));
    let lines = cycle.cluster.history.iter().flat_map(|history| &history.lines);
    let history = lines.map(|line| (line.timeline, line.lsn)).collect();
    is_current.then_some(SenderWal { timeline, lsn: leader.data.xlog_location?, history })
}

/// For a server that cannot report the end of its WAL. It may need WAL from the leader to accept connections.
fn check_files(
    cycle: &mut Cycle<'_>,
    sender: &SenderWal,
    timeline: Timeline,
    limit: Lsn,
) -> Result<Verdict, EarlyExit> {
    let facts = &cycle.view.server.facts;
    let Some(control) = &facts.control else { return Ok(Verdict::Wait) };
    if control.checkpoint_lsn >= limit || control.min_recovery_lsn > limit {
        return Ok(Verdict::Wait);
    }
    // It can have received a later timeline without having replayed it.
    let later = facts.newest_timeline.filter(|newest| *newest > timeline);
    let later = later.and_then(|newest| Some((newest, sender.end_of(newest)?)));
    let beyond = |(timeline, end): (Timeline, Lsn)| call::own_wal_reaches(timeline, Lsn(end.0 + 1));
    let outcomes = cycle.ask([(timeline, limit)].into_iter().chain(later).map(beyond).collect::<Vec<_>>())?;
    Ok(if outcomes.iter().all(|it| *it == Ok(false)) { Verdict::Attach } else { Verdict::Wait })
}

/// This server's timeline, and the end of its WAL. That is known after a primary's clean stop, or once a standby has
/// replayed its local WAL.
fn own_wal(cycle: &Cycle<'_>, status: Option<&NodeStatus>) -> (Option<Timeline>, Option<WalEnd>) {
    if let Some(status) = status {
        let end = ancestry::own_end(cycle, status);
        return (end.timeline(), (!status.replays_own_wal).then_some(end));
    }
    let Some(control) = &cycle.view.server.facts.control else { return (None, None) };
    let timeline = Some(control.timeline.max(control.min_recovery_timeline));
    let lsn = Lsn(control.checkpoint_lsn.0 + 1);
    let end = WalEnd { timeline, start: None, received: lsn, replayed: lsn };
    (timeline, (control.state == ControlState::ShutDown).then_some(end))
}
