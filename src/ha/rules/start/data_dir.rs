//! Checks that the data directory exists and belongs to this cluster.

use super::{bootstrap, recover};
use crate::cluster::{DataDir, History, Role, StopMode, Unfinished};
use crate::ha::call::{self, Failure};
use crate::ha::cycle::{Cycle, EarlyExit, StageResult, Step};
use crate::ha::rules::every_cycle::requests;
use crate::ha::rules::lead::release;
use crate::ha::rules::repair::discard::{self, Reason};
use crate::ha::rules::step_down::stop;
use crate::ha::{Cause, Decision, Exit, Job, JobKind, Level};
use crate::types::SystemId;
use std::sync::Arc;

/// Ends the cycle unless there is a data directory that may join.
pub fn rule(cycle: &mut Cycle<'_>) -> StageResult {
    if requests::reinitialization_is_next(cycle) {
        return Ok(Some(Decision::JobInProgress("reinitialize".to_owned())));
    }
    if abandoned(cycle).is_some() {
        bootstrap::release_interrupted(cycle)?;
    }
    match &cycle.view.server.facts.data_dir {
        DataDir::Empty => without_data(cycle, None).map(Some),
        DataDir::Inaccessible(error) => {
            let error = error.clone();
            without_data(cycle, Some(error)).map(Some)
        }
        DataDir::Present(_) => match abandoned(cycle) {
            Some(unfinished) => discard_unfinished(cycle, unfinished).map(Some),
            None => may_join(cycle),
        },
    }
}

/// Detects a data directory whose creation was interrupted when an earlier agent process was killed, unless the cluster
/// uses this data.
fn abandoned(cycle: &Cycle<'_>) -> Option<Unfinished> {
    let is_cluster = cycle.cluster.system_id().is_some_and(|theirs| cycle.facts.system_id == Some(theirs));
    let in_use = is_cluster || cycle.facts.has_lock || cycle.facts.paused;
    if in_use { None } else { cycle.view.server.facts.unfinished }
}

/// A directory that clients may have written to is moved aside instead of removed, as after a failed bootstrap.
fn discard_unfinished(cycle: &mut Cycle<'_>, unfinished: Unfinished) -> Step {
    let (action, kind) = match unfinished {
        Unfinished::NeverStarted => ("removing data directory", JobKind::RemoveData),
        Unfinished::Started => ("moving data directory aside", JobKind::MoveDataAside),
    };
    // The end of a job triggers a cycle, so a failed attempt is retried only in the next regular one.
    let tried = |kind: JobKind| cycle.view.server.ended.iter().any(|end| end.job.kind() == kind);
    if !tried(kind) {
        cycle.warn("The creation of the data directory was interrupted: discarding it");
        if let Err(refused) = discard::start(cycle, action, Reason::Unfinished(unfinished))? {
            return Ok(refused);
        }
    }
    Ok(Decision::JobInProgress(action.to_owned()))
}

fn without_data(cycle: &mut Cycle<'_>, error: Option<String>) -> Step {
    if !cycle.facts.running && !cycle.facts.paused {
        recover::announce_demotion(cycle);
    }
    cycle.set_role(Role::Uninitialized);
    if cycle.facts.running && !cycle.facts.paused {
        let timeout = Some(cycle.view.global.retry_timeout);
        let job = Job::Stop { mode: StopMode::Immediate, checkpoint: false, timeout, role: None };
        return Ok(match cycle.stop_for(Cause::Crash, "stop", job)? {
            Ok(id) => {
                cycle.tell_of_stop(id);
                Decision::JobInProgress("stop".to_owned())
            }
            Err(refused) => refused,
        });
    }
    cycle.disable_watchdog();
    if cycle.facts.has_lock {
        release::now(cycle, None)?;
        return Ok(Decision::ReleasedWithoutData(error.is_none()));
    }
    match error {
        Some(error) => Ok(Decision::DataDirInaccessible(error)),
        None if cycle.facts.paused => Ok(Decision::PausedWithoutData),
        None => bootstrap::empty_data_dir(cycle),
    }
}

fn may_join(cycle: &mut Cycle<'_>) -> StageResult {
    let Some(mine) = cycle.facts.system_id.filter(|id| SystemId::parse(&id.to_string()).is_some()) else {
        if !cycle.facts.running && !cycle.facts.paused && !cycle.facts.has_lock {
            recover::announce_demotion(cycle);
        }
        return Ok(Some(Decision::InvalidSystemId));
    };
    if let Some(theirs) = cycle.cluster.system_id() {
        return if theirs == mine { Ok(None) } else { foreign(cycle, theirs, mine) };
    }
    let fresh = cycle.facts.unlocked && !cycle.facts.paused && !cycle.memory.callbacks.has_joined();
    if !fresh {
        return Ok(None);
    }
    if cycle.facts.running && !cycle.facts.is_primary {
        cycle.log(Level::Error, "No initialize key in DCS and PostgreSQL is running as replica, aborting start");
        let reason = "Please first start Patroni on the node running as primary".to_owned();
        cycle.exit = Some(Exit { code: 1, reason, leave_postgres: true });
        return Ok(Some(Decision::JoinAborted));
    }
    // After pg_upgrade `initialize` is removed, but `history` may remain. Timelines restart with the new data.
    if cycle.cluster.history.as_ref().is_some_and(|history| history.ended_before(mine)) {
        if cycle.ask(call::write_history(History::default()))?.is_err() {
            return Err(EarlyExit::DcsUnreachable);
        }
        cycle.info("Cleared the history key in the DCS, because it predates this data directory");
        Arc::make_mut(&mut cycle.cluster).history = Some(Arc::default());
        cycle.facts.cluster_timeline = cycle.cluster.timeline();
    }
    let create_only = cycle.cluster.initialize.is_none();
    match cycle.ask(call::initialize(Some(mine), create_only))? {
        Ok(()) => Ok(None),
        Err(Failure::Conflict) => Ok(Some(Decision::InitializeLost)),
        _ => Err(EarlyExit::DcsUnreachable),
    }
}

fn foreign(cycle: &mut Cycle<'_>, theirs: SystemId, mine: SystemId) -> StageResult {
    if cycle.facts.paused {
        cycle.warn(format!(
            "system ID has changed while in paused mode. Patroni will exit when resuming unless system ID is reset: \
             {theirs} != {mine}"
        ));
        if cycle.facts.has_lock {
            release::now(cycle, None)?;
            return Ok(Some(Decision::ReleasedSystemIdMismatch));
        }
        return Ok(None);
    }
    let me = cycle.me();
    let reason = format!("system ID mismatch, node {me} belongs to a different cluster: {theirs} != {mine}");
    stop::begin(cycle, Exit { code: 1, reason, leave_postgres: false })?;
    Ok(Some(Decision::SystemIdMismatch(theirs, mine)))
}
