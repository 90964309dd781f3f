//! The cycle while a job is running. It never waits for the job.

use super::pause;
use crate::ha::cycle::{Cycle, EarlyExit, StageResult, Step};
use crate::ha::memory::DemoteMode;
use crate::ha::rules::elect::candidates;
use crate::ha::rules::fail::postmaster;
use crate::ha::rules::lead::leader;
use crate::ha::rules::promote::promotion;
use crate::ha::rules::repair::diverged;
use crate::ha::rules::step_down::demote;
use crate::ha::rules::step_down::senders::{self, UnsentWal};
use crate::ha::{Cause, Command, Decision, Job, JobKind, JobPhase, JobReport};

/// Renews the lock during the job. Without the lock, ensures that the server does not become or stay a primary.
pub fn rule(cycle: &mut Cycle<'_>) -> StageResult {
    let Some(job) = cycle.view.server.job.clone() else { return Ok(None) };
    let action = cycle.action();
    let owner = cycle.facts.leader.clone().unwrap_or_else(|| "None".to_owned());
    cycle.info(format!("Lock owner: {owner}; I am {}", cycle.me()));
    if cycle.facts.has_lock && cycle.renew()?.is_some() {
        leader::upkeep(cycle);
        return beside(cycle, &job, action).map(Some);
    }
    if !cycle.memory.bootstrap.is_running() && !pause::leaves_server_alone(cycle) && cycle.view.writes().need_lock() {
        cycle.info(format!("Demoting primary during {action}"));
        demote::begin(cycle, DemoteMode::ImmediateNolock, Cause::LockLost)?;
        return Ok(Some(Decision::LostLeaderDuringJob(action)));
    }
    if job.job.kind().is_part_of_promotion() && !cycle.facts.paused {
        cycle.defer(Command::CancelJob);
        return Ok(Some(Decision::LostLeaderBeforePromote));
    }
    if cycle.facts.unlocked {
        cycle.info("not healthy enough for leader race");
    }
    leave_lost_source(cycle, &job);
    end_diverged_start(cycle, &job)?;
    Ok(Some(Decision::JobInProgress(action)))
}

/// A standby that was started while there was no primary can wait for WAL of a history that it has left. It would be
/// repaired only after the timeout of its start.
fn end_diverged_start(cycle: &mut Cycle<'_>, job: &JobReport) -> Result<(), EarlyExit> {
    let is_waiting = job.job.kind() == JobKind::Follow && job.phase == JobPhase::WaitReady && !job.cancelled;
    let is_slow = cycle.view.now.since(job.since) >= cycle.view.global.loop_wait;
    if is_waiting && is_slow && !cycle.facts.paused && diverged::is_found_now(cycle)? {
        cycle.defer(Command::CancelJob);
    }
    Ok(())
}

/// Cancels a rewind whose source has left the cluster. It is repeated from the new leader.
fn leave_lost_source(cycle: &mut Cycle<'_>, job: &JobReport) {
    let (Job::Rewind { upstream }, Some(leader)) = (&job.job, cycle.facts.leader.clone()) else { return };
    let has_left = upstream.is_member && upstream.name != leader && cycle.cluster.member(&upstream.name).is_none();
    if has_left && !job.cancelled {
        cycle.warn(format!("Cancelling pg_rewind: {} has left the cluster, and {leader} is the leader", upstream.name));
        cycle.defer(Command::CancelJob);
    }
}

/// Supervises the job after the lock was renewed.
fn beside(cycle: &mut Cycle<'_>, job: &JobReport, action: String) -> Step {
    if cycle.in_standby_cluster() && !job.cancelled {
        let restarts = job.job.kind() == JobKind::Restart && !cycle.view.server.facts.recovery_files;
        let starts_primary = restarts || job.job.kind() == JobKind::StartPrimary;
        if starts_primary && !cycle.facts.paused {
            demote::begin(cycle, DemoteMode::Cluster, Cause::Demotion)?;
            return Ok(Decision::DemotingCluster);
        }
        if job.job.kind().is_part_of_promotion() && job.phase != JobPhase::Promoting {
            cycle.defer(Command::CancelJob);
        }
    }
    if job.job.kind() == JobKind::Restart {
        if postmaster::hangs_in_stop(cycle)? {
            demote::begin(cycle, DemoteMode::Immediate, Cause::Unresponsive)?;
            return Ok(Decision::DemotedMute);
        }
        senders::end_stalled(cycle, UnsentWal::Lost)?;
    }
    if let Some(rule) = promotion::supervise(cycle)? {
        return Ok(rule);
    }
    let since = cycle.memory.start.crash_recovery().unwrap_or(job.since);
    let time_limit = cycle.view.global.primary_start_timeout;
    let too_long = job.job.kind() == JobKind::CrashRecovery && cycle.view.now.since(since) >= time_limit;
    if too_long && !job.cancelled && !cycle.facts.paused && candidates::exists(cycle, None)? {
        cycle.info("Demoting self because crash recovery is taking too long");
        demote::begin(cycle, DemoteMode::Immediate, Cause::Crash)?;
        return Ok(Decision::CrashRecoveryTimedOut);
    }
    Ok(Decision::LeaderDuringJob(action))
}
