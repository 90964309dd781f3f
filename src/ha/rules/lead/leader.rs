//! The cycle of the member that holds the leader lock.

use super::{release, retention};
use crate::cluster::{Member, PgState, Role};
use crate::ha::cycle::{Cycle, Lease, StageResult, Step};
use crate::ha::memory::{DemoteMode, RewindState};
use crate::ha::rules::elect::{candidates, failover};
use crate::ha::rules::every_cycle::{pause, unfenced};
use crate::ha::rules::fail::{failsafe, full_disk, unresponsive, wal_stall};
use crate::ha::rules::follow::replica;
use crate::ha::rules::promote::{history, promotion, takeover};
use crate::ha::rules::replicate::sync_primary;
use crate::ha::rules::step_down::demote::{self, Resigned};
use crate::ha::{Cause, Command, Decision, Level, Why, Writes};
use crate::reports::PromoteSignal;
use std::time::Duration;

pub fn rule(cycle: &mut Cycle<'_>) -> StageResult {
    if !cycle.facts.has_lock {
        return Ok(None);
    }
    cycle.info(format!("Lock owner: {0}; I am {0}", cycle.me()));
    let standby_cluster = cycle.in_standby_cluster();
    let waiting = pause::leaves_server_alone(cycle) && !cycle.facts.is_primary && !standby_cluster;
    if waiting && !is_chosen(cycle) {
        release::now(cycle, None)?;
        return Ok(Some(Decision::ReleasedNotPrimary));
    }
    let Some(lease) = cycle.renew()? else { return lost(cycle).map(Some) };
    upkeep(cycle);
    retention::write_status_later(cycle);
    let is_ready_standby = cycle.view.status.is_some() && !cycle.view.writes().are_possible();
    if waiting && !is_ready_standby {
        return Ok(Some(Decision::WaitingForPromotion));
    }
    if let Some(rule) = failover::from_leader(cycle)? {
        // The coming election must know which timelines this primary has abandoned.
        if let Some(status) = cycle.view.status.as_ref().filter(|status| !status.in_recovery && !standby_cluster) {
            history::maintain(cycle, status)?;
        }
        return Ok(Some(rule));
    }
    if standby_cluster {
        return lead_standby_cluster(cycle).map(Some);
    }
    enforce(cycle, lease, Decision::Leader).map(Some)
}

/// Whether the operator has asked for this member's promotion. A manual failover to another member ends that.
fn is_chosen(cycle: &Cycle<'_>) -> bool {
    match candidates::request(cycle) {
        Some(request) if request.candidate == Some(cycle.me()) => true,
        Some(request) if request.leader.is_none() => false,
        _ => cycle.memory.takeover.get().is_some_and(|takeover| takeover.request().is_some()),
    }
}

/// The holder of a standby cluster's lock follows the remote server.
fn lead_standby_cluster(cycle: &mut Cycle<'_>) -> Step {
    cycle.memory.promotion.forget_pre_promote();
    let leads = cycle.role == Role::StandbyLeader;
    // The key is from a time with a primary. After a promotion it would vouch for standbys that lack later commits.
    if let Some(revision) = cycle.cluster.sync.revision
        && leads
        && cycle.cluster.sync.leader.is_some()
    {
        cycle.defer(Command::DeleteSync(revision));
    }
    if leads {
        history::follow_remote(cycle)?;
    }
    let followed = if leads { Decision::StandbyLeader } else { Decision::BecameStandbyLeader };
    replica::follow(cycle, Decision::DemotingCluster, followed)
}

fn lost(cycle: &mut Cycle<'_>) -> Step {
    cycle.log(Level::Error, "failed to update leader lock");
    if !cycle.facts.is_primary && !cycle.view.writes().need_lock() {
        return Ok(Decision::LostLockNotPromoting);
    }
    if pause::leaves_server_alone(cycle) {
        return Ok(Decision::LostLockPaused);
    }
    demote::begin(cycle, DemoteMode::ImmediateNolock, Cause::LockLost)?;
    Ok(Decision::LostLockDemoted)
}

/// After renewing the lock, writes `initialize`, `failsafe` and `config` if they are missing or out of date.
pub fn upkeep(cycle: &mut Cycle<'_>) {
    if cycle.cluster.system_id().is_none()
        && let Some(system_id) = cycle.facts.system_id
    {
        let create_only = cycle.cluster.initialize.is_none();
        cycle.defer(Command::Initialize { system_id: Some(system_id), create_only });
    }
    failsafe::publish(cycle);
    let config = &*cycle.view.me.dynamic_config;
    if cycle.cluster.config.as_ref().is_none_or(|c| c.data.is_empty()) && !config.is_empty() {
        cycle.defer(Command::WriteConfig { data: config.clone(), expect: None });
    }
}

/// Ensures that the lock holder is a primary and that its watchdog is active.
pub fn enforce(cycle: &mut Cycle<'_>, _lease: Lease, message: Decision) -> Step {
    if cycle.memory.promotion.pre_promote_failed() && (!cycle.facts.paused || takeover::can_be_taken_back(cycle)) {
        cycle.warn("Releasing the leader key voluntarily because the pre-promote script failed");
        cycle.memory.promotion.forget_pre_promote();
        cycle.memory.candidacy.abstain(cycle.view.now + cycle.view.global.regular_ttl());
        takeover::withdraw_candidacy(cycle);
        demote::resign(cycle, None, Cause::LockLost)?;
        return Ok(Decision::PromotionCancelled);
    }
    if !cycle.facts.paused && !cycle.activate_watchdog()? {
        return without_watchdog(cycle);
    }
    if cycle.facts.is_primary {
        if let Some(rule) = unresponsive::hung_postmaster(cycle)? {
            return Ok(rule);
        }
        let Some(status) = &cycle.view.status else {
            return match wal_stall::rule(cycle)? {
                Some(Decision::DemotedWalStalled) => Ok(Decision::DemotedWalStalled),
                _ => unresponsive::rule(cycle),
            };
        };
        if let Some(rule) = full_disk::rule(cycle)? {
            return Ok(rule);
        }
        if let Some(rule) = wal_stall::rule(cycle)? {
            return Ok(rule);
        }
        cycle.set_role(Role::Primary);
        cycle.memory.last_timeline.forget();
        sync_primary::maintain(cycle)?;
        history::maintain(cycle, status)?;
        unfenced::publish_servers(cycle);
        checkpoint(cycle);
        help_starting_members(cycle);
        return Ok(message);
    }
    // The status was queried before the promotion ended. A second promotion would reserve another timeline.
    if cycle.view.writes() == Writes::Possible(Why::Primary) {
        cycle.wake_within(Duration::ZERO);
        return Ok(Decision::PromotionUnfinished);
    }
    if let Some(rule) = promotion::supervise(cycle)? {
        return Ok(rule);
    }
    match cycle.view.server.promote_signal {
        Some(PromoteSignal::Pending) if cycle.facts.paused => Ok(Decision::WaitingForPromotion),
        Some(PromoteSignal::Pending) => Ok(Decision::PromotionUnfinished),
        Some(PromoteSignal::Unconfirmed) | None => promotion::next_step(cycle),
    }
}

/// A required watchdog could not be activated, so this member must not be or become a primary.
fn without_watchdog(cycle: &mut Cycle<'_>) -> Step {
    if demote::resign(cycle, None, Cause::Watchdog)? == Resigned::AfterStop {
        return Ok(Decision::DemotedWithoutWatchdog);
    }
    // An activation that timed out may still have armed it.
    cycle.defer(Command::WatchdogDisable);
    Ok(Decision::NotPromotedWithoutWatchdog)
}

/// A rewound or cloned member becomes consistent only with the primary's next WAL record. On an idle primary that can
/// take up to 25 s (bgwriter's standby snapshot), especially after a segment switch.
fn help_starting_members(cycle: &mut Cycle<'_>) {
    let waits = |m: &Member| m.data.state == Some(PgState::Starting) && m.name != cycle.view.me.name.as_str();
    if cycle.cluster.members.iter().any(waits) {
        cycle.defer(Command::ProduceWal);
    }
}

/// After a promotion, a checkpoint writes the new timeline to the control file, where pg_rewind reads it. It is
/// requested until the control file shows the timeline; the supervisor runs only one at a time.
fn checkpoint(cycle: &mut Cycle<'_>) {
    if cycle.memory.rewind.state() == RewindState::Checkpoint {
        return;
    }
    let Some(status) = &cycle.view.status else { return };
    let control = cycle.view.server.facts.control.as_ref().map(|c| c.timeline);
    if status.control_timeline.or(control) == Some(status.timeline) {
        cycle.memory.rewind.checkpointed();
    } else {
        cycle.defer(Command::CheckpointAfterPromote);
    }
}
