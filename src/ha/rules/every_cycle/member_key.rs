//! The member key. It is the last write of every cycle that could read the DCS.

use crate::PATRONI_VERSION;
use crate::cluster::{GuardState, MemberData, NodeStatus, PgState, Role};
use crate::ha::cycle::{Cycle, EarlyExit};
use crate::ha::memory::{RewindState, ServerClaim};
use crate::ha::rules::repair::delayed;
use crate::ha::{Command, Decision, call, short_leases};
use crate::types::Timeline;

/// The command that writes it; `None` if the DCS is unreachable.
pub fn command(cycle: &mut Cycle<'_>, rule: &Decision) -> Option<Command> {
    let without_store = matches!(
        rule,
        Decision::StoreSilent | Decision::FailsafeLeader | Decision::LeaseOutlastsStore(_) | Decision::DemotedOffline
    );
    if cycle.view.cluster.is_err() || without_store { None } else { Some(Command::TouchMember(Box::new(data(cycle)))) }
}

/// Also writes it now, if other members wait for it. After a failure, the write at the end of the cycle remains.
pub fn publish_early(cycle: &mut Cycle<'_>) -> Result<(), EarlyExit> {
    let data = Box::new(data(cycle));
    cycle.ask(call::touch_member(data)).map(drop)
}

fn data(cycle: &mut Cycle<'_>) -> MemberData {
    let view = cycle.view;
    let pending = &view.server.pending_restart;
    let awaits_checkpoint = cycle.facts.is_leader && cycle.memory.rewind.state() != RewindState::Checkpoint;
    let supports = || short_leases::own_obstacle(&view.me.store, &view.watchdog).is_none();
    let mut data = MemberData {
        conn_url: Some(view.me.conn_url.clone()),
        api_url: Some(view.me.api_url.clone()),
        state: Some(view.server.state),
        role: Some(cycle.role),
        version: Some(PATRONI_VERSION.to_owned()),
        proxy_url: view.me.proxy_url.clone().filter(|url| !url.is_empty()),
        checkpoint_after_promote: awaits_checkpoint.then_some(false),
        tags: view.me.tags.published(),
        pending_restart: (!pending.is_empty()).then_some(true),
        pending_restart_reason: (!pending.is_empty()).then(|| pending.clone()),
        scheduled_restart: cycle.memory.scheduled_restart.as_ref().map(|s| s.data.clone()),
        pause: cycle.facts.paused.then_some(true),
        guard: Some(view.watchdog.guard).filter(|guard| *guard != GuardState::Off),
        short_leases: (view.global.short_leases.is_some() && supports()).then_some(true),
        replication_fault: cycle.memory.fault.get(),
        copy_obstacle: cycle.memory.fault.copy_obstacle(),
        site: view.me.site.clone(),
        raft_address: view.me.raft_address.clone(),
        reserves_timelines: view.me.reserves_timelines,
        records_unfenced: view.me.records_unfenced,
        ballot: cycle.memory.takeover.get().and_then(|takeover| takeover.ballot()),
        logical_slots: cycle.memory.logical.copies().clone(),
        delayed: (view.me.is_delayed && cycle.role == Role::Replica).then_some(true),
        awaits_delay: awaits_delay(cycle).then_some(true),
        delay_ended: delayed::has_lost_delay(cycle).then_some(true),
        ..MemberData::default()
    };
    if cycle.memory.sync.is_leaving() {
        data.tags.0.insert("nosync".to_owned(), true.into());
        data.tags.0.insert("sync_priority".to_owned(), 0.into());
    }
    if cycle.memory.operation.claimed() == Some(ServerClaim::Parked) {
        data.tags.0.insert("nostream".to_owned(), true.into());
    }
    let quiet = view.server.job.as_ref().is_none_or(|j| j.job.kind().is_part_of_promotion());
    let up = matches!(view.server.state, PgState::Running | PgState::Restarting | PgState::Starting);
    if quiet
        && up
        && let Some(status) = &view.status
    {
        positions(cycle, status, &mut data);
    }
    data
}

/// Replay is seen at work between two waits, so a wait counts for a while.
fn awaits_delay(cycle: &mut Cycle<'_>) -> bool {
    let (view, delay) = (cycle.view, &mut cycle.memory.delay);
    match &view.status {
        Some(status) if status.awaits_delay => delay.observe_wait(view.now),
        Some(status) if status.in_recovery && view.me.is_delayed => {}
        _ => delay.forget_wait(),
    }
    delay.has_waited_within(view.global.regular_ttl(), view.now)
}

fn positions(cycle: &mut Cycle<'_>, status: &NodeStatus, data: &mut MemberData) {
    data.xlog_location = Some(status.position());
    data.archive = status.archive.as_ref().and_then(|report| report.offer.clone()).map(Box::new);
    if !status.in_recovery {
        data.timeline = Some(status.timeline).filter(|t| t.0 > 0);
        return;
    }
    data.replay_lsn = status.replay_lsn.filter(|lsn| lsn.0 > 0);
    data.receive_lsn = status.receive_lsn.filter(|lsn| lsn.0 > 0);
    data.replication_state = replication_state(cycle, status).map(str::to_owned);
    let received = status.receiver.as_ref().map(|r| r.timeline).filter(|t| t.0 > 0);
    // The control file lags by a restartpoint.
    let control = if cycle.role == Role::StandbyLeader { status.control_timeline } else { None };
    let known = cycle.memory.last_timeline.get().filter(|t| t.0 > 0);
    let timeline: Option<Timeline> = received.or(control.max(known));
    if let Some(timeline) = timeline {
        cycle.memory.last_timeline.observe(timeline);
    }
    data.timeline = cycle.memory.last_timeline.get().filter(|t| t.0 > 0);
}

/// `streaming`, `in archive recovery`, or `None` if unknown.
fn replication_state(cycle: &Cycle<'_>, status: &NodeStatus) -> Option<&'static str> {
    if !cycle.facts.version_at_least(90_600) {
        return None;
    }
    if status.is_streaming() {
        return Some("streaming");
    }
    // Before PostgreSQL 12, `restore_command` is not a parameter that the server can show.
    let restores = status.restore_command.as_ref().map_or(cycle.view.me.has_restore_command, |it| !it.is_empty());
    restores.then_some("in archive recovery")
}
