//! When a standby may connect to the leader in a synchronous mode.
//!
//! A standby reports the end of its own WAL when it connects, and PostgreSQL takes that as a confirmation. One that has
//! more WAL than the leader had at its promotion would confirm commits that it does not have.

use super::{diverged, sync};
use crate::cluster::{ControlState, Member, Upstream, WalEnd};
use crate::config::settings::SynchronousMode;
use crate::ha::cycle::Cycle;
use crate::ha::upstream;
use crate::types::{Lsn, Timeline};
use std::time::Duration;

/// The bounds of the pause between two checks. Member keys start no cycle.
const MIN_PAUSE: Duration = Duration::from_millis(100);
const MAX_PAUSE: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Verdict {
    /// The leader has all WAL of this server.
    Contained,
    Diverged,
    Unknown,
}

/// The upstream for a server that is started as a standby. If it is left out, `must_wait` decides after the start.
pub(super) fn upstream_at_start(cycle: &mut Cycle<'_>) -> Option<Box<Upstream>> {
    cycle.memory.sync.unconnected = None;
    let whom = upstream::to_follow(cycle.view, &cycle.cluster);
    whom.filter(|whom| verdict(cycle, whom) == Verdict::Contained).map(Box::new)
}

/// Whether the running server must not be pointed at this upstream yet.
pub(super) fn must_wait(cycle: &mut Cycle<'_>, whom: &Upstream) -> bool {
    match verdict(cycle, whom) {
        Verdict::Contained => false,
        Verdict::Diverged => {
            cycle.info(format!("Not connecting to {}: this standby has diverged from it", whom.name));
            true
        }
        Verdict::Unknown => awaits_evidence(cycle, whom),
    }
}

/// The wait has a timeout, because a server can need WAL from the leader to start, and a leader can fail to publish.
fn awaits_evidence(cycle: &mut Cycle<'_>, whom: &Upstream) -> bool {
    let (now, control) = (cycle.view.now, cycle.view.server.facts.control.as_ref());
    let replayed = cycle.view.status.as_ref().and_then(|status| status.replay_lsn);
    let recovers = control.is_some_and(|control| control.state == ControlState::InCrashRecovery);
    let before = cycle.memory.sync.unconnected;
    let since = before.filter(|(_, at)| *at == replayed && !recovers).map_or(now, |(since, _)| since);
    cycle.memory.sync.unconnected = Some((since, replayed));
    if before.is_none() {
        cycle.info(format!("Connecting to {} when it is known to have all WAL of this standby", whom.name));
    }
    let (waited, advances) = (now.since(since), before.is_some() && since == now);
    cycle.wake_within(if advances { MAX_PAUSE / 2 } else { (waited / 4).clamp(MIN_PAUSE, MAX_PAUSE) });
    waited < cycle.view.global.usual_ttl()
}

fn verdict(cycle: &Cycle<'_>, whom: &Upstream) -> Verdict {
    // A server with a backup label was copied or rewound from the leader, and needs its WAL.
    let is_exempt =
        sync::mode(cycle) == SynchronousMode::Off || cycle.facts.paused || cycle.view.server.facts.backup_label;
    let Some(leader) = cycle.cluster.leader_member().filter(|leader| leader.name == whom.name.as_str() && !is_exempt)
    else {
        return Verdict::Contained;
    };
    let (timeline, end) = own_wal(cycle);
    let is_writing = leader.is_primary() && leader.data.replay_lsn.is_none();
    match end {
        Some(end) if cycle.cluster.lineage().locate(end).is_none() => Verdict::Diverged,
        _ if is_writing && timeline == leader.data.timeline => Verdict::Contained,
        Some(end) if is_contained(cycle, leader, end) => Verdict::Contained,
        _ => Verdict::Unknown,
    }
}

/// This server's timeline, and the end of its WAL. That is known after a primary's clean stop, or once a standby has
/// replayed its local WAL.
fn own_wal(cycle: &Cycle<'_>) -> (Option<Timeline>, Option<WalEnd>) {
    if let Some(status) = &cycle.view.status {
        let end = diverged::own_end(cycle, status);
        return (end.timeline(), Some(end).filter(|_| !status.replays_own_wal));
    }
    let Some(control) = &cycle.view.server.facts.control else { return (None, None) };
    let (timeline, lsn) =
        (Some(control.timeline.max(control.min_recovery_timeline)), Lsn(control.checkpoint_lsn.0 + 1));
    let end = WalEnd { timeline, start: None, received: lsn, replayed: lsn };
    (timeline, Some(end).filter(|_| control.state == ControlState::ShutDown))
}

fn is_contained(cycle: &Cycle<'_>, leader: &Member, end: WalEnd) -> bool {
    let lineage = cycle.cluster.lineage();
    match (end.timeline(), lineage.locate(end)) {
        // If replay stops at the switch point, the rest is an incomplete record.
        (Some(own), Some(shared)) if own < lineage.timeline() => {
            shared.lsn == end.received || shared.lsn <= end.replayed
        }
        // The leader has not published its switch point yet.
        (Some(own), _) if Some(own) < leader.data.timeline => false,
        _ => Some(end.received) <= leader.data.xlog_location,
    }
}
