//! Bootstraps a new cluster or a new member.

use super::primary::{self, Start};
use crate::cluster::{CallbackEvent, Role, Upstream};
use crate::ha::call::{self, Failure};
use crate::ha::cycle::{Cycle, EarlyExit, StageResult, Step};
use crate::ha::failsafe::caller;
use crate::ha::memory::StartEvent;
use crate::ha::rules::promote::timelines;
use crate::ha::rules::repair::discard::{self, Reason};
use crate::ha::rules::repair::diverged;
use crate::ha::{Command, Decision, Exit, Job, JobKind, Level, upstream};
use std::time::Duration;

/// How often to check whether a restored server has finished recovery.
const LOOK: Duration = Duration::from_secs(1);

/// The data directory is empty: initialize the cluster, clone a member, or wait.
pub fn empty_data_dir(cycle: &mut Cycle<'_>) -> Step {
    let untouched = cycle.facts.unlocked && cycle.cluster.initialize.is_none();
    if untouched && !cycle.facts.nofailover && cycle.view.me.may_bootstrap {
        if !would_repeat_initdb(cycle) {
            return initialize(cycle);
        }
        cycle.warn(
            "This cluster has had data, so initdb is not run again. Start a member that has the data, or restore a \
             backup. For an empty database, remove the file `initialized` in membership.dir",
        );
    }
    if let Some(moment) = diverged::too_early(cycle) {
        cycle.wake_at(moment);
        return Ok(waiting(cycle));
    }
    let source = if cycle.facts.unlocked { None } else { upstream::to_clone(cycle.view, &cycle.cluster, false) };
    if let Some((from, source)) = source {
        let whom = upstream::to_follow(cycle.view, &cycle.cluster).map(Box::new);
        let job = Job::Clone { source: Some(Box::new(source)), upstream: whom, basebackup_only: false };
        return clone(cycle, &format!("bootstrap {from}"), job, Decision::Cloning(from));
    }
    // Methods that need no leader must not run while another member bootstraps the cluster.
    if cycle.view.me.replica_method_without_leader && cycle.cluster.initialize.as_deref() != Some("") {
        let (source, upstream) = remote(cycle);
        let job = Job::Clone { source, upstream, basebackup_only: false };
        return clone(cycle, "bootstrap (without leader)", job, Decision::CloningWithoutLeader);
    }
    warn_if_nobody_has_data(cycle);
    Ok(waiting(cycle))
}

/// The members cannot tell lost volumes from a member that is only late, so the operator must decide.
fn warn_if_nobody_has_data(cycle: &mut Cycle<'_>) {
    let are_empty = cycle.cluster.members.iter().all(|member| member.data.role == Some(Role::Uninitialized));
    if cycle.facts.unlocked && cycle.cluster.system_id().is_some() && are_empty && !cycle.in_standby_cluster() {
        cycle.warn(format!(
            "The DCS says that this cluster has data, but no running member has any. Start a member that has it. If all \
             data is lost, run `{}` and restart the agents, which then bootstrap the cluster again",
            cycle.view.me.removal_command
        ));
    }
}

/// The record can be left over from an earlier cluster on this host. It counts until the host's report shows that.
fn would_repeat_initdb(cycle: &Cycle<'_>) -> bool {
    let Some(id) = &cycle.view.me.no_initdb_for else { return false };
    !cycle.in_standby_cluster() && cycle.view.host.as_ref().is_none_or(|host| host.cluster_id == *id)
}

fn waiting(cycle: &Cycle<'_>) -> Decision {
    if cycle.in_standby_cluster() { Decision::WaitingForStandbyLeader } else { Decision::WaitingForLeader }
}

fn initialize(cycle: &mut Cycle<'_>) -> Step {
    match cycle.ask(call::initialize(None, true))? {
        Ok(()) => {}
        Err(Failure::Conflict) => return Ok(Decision::InitializeLost),
        Err(failure) => {
            // The key may have been created. It then stays, because only an operator can tell which member owns it.
            cycle.log(Level::Error, format!("failed to create the initialize key: {failure}"));
            return Ok(Decision::StoreSilent);
        }
    }
    let (source, upstream) = remote(cycle);
    let (started, rule) = if cycle.in_standby_cluster() {
        let job = Job::Clone { source, upstream, basebackup_only: false };
        (cycle.start("bootstrap_standby_leader", job)?, Decision::BootstrappingStandbyLeader)
    } else {
        (primary::start(cycle, "bootstrap", Start::Bootstrap)?, Decision::Bootstrapping)
    };
    if let Err(refused) = started {
        cycle.defer(Command::CancelInitialize);
        return Ok(refused);
    }
    cycle.memory.bootstrap.begin();
    cycle.memory.rewind.reset();
    Ok(rule)
}

/// The remote server of a standby cluster as the clone source (if it has an address) and as the upstream.
fn remote(cycle: &Cycle<'_>) -> (Option<Box<Upstream>>, Option<Box<Upstream>>) {
    let remote = upstream::to_remote(cycle.view).map(Box::new);
    (remote.clone().filter(|remote| !remote.conn.is_empty()), remote)
}

fn clone(cycle: &mut Cycle<'_>, action: &str, job: Job, rule: Decision) -> Step {
    let refused = cycle.start(action, job)?.err();
    if refused.is_none() {
        cycle.memory.rewind.reset();
        cycle.memory.callbacks.expect(StartEvent::Start);
    }
    Ok(refused.unwrap_or(rule))
}

/// Advances this process's bootstrap between and after its jobs.
pub fn progress(cycle: &mut Cycle<'_>) -> StageResult {
    if !cycle.memory.bootstrap.is_running() {
        return Ok(None);
    }
    let moved = cycle.view.server.ended.iter().any(|end| end.job.kind() == JobKind::MoveDataAside);
    if moved {
        cycle.memory.bootstrap.end();
        let reason = "Failed to bootstrap cluster".to_owned();
        cycle.exit = Some(Exit { code: 1, reason, leave_postgres: false });
        return Ok(Some(Decision::BootstrapFailed));
    }
    if cycle.memory.bootstrap.is_complete() && !cycle.facts.running {
        // The bootstrap is complete but not yet published, so the stopped server is recovered normally.
        cycle.memory.bootstrap.end();
        return Ok(None);
    }
    if cycle.memory.bootstrap.has_failed() || !cycle.facts.running {
        return fail(cycle).map(Some);
    }
    if cycle.memory.bootstrap.is_complete() {
        return publish(cycle).map(Some);
    }
    if cycle.view.status.as_ref().is_none_or(|status| status.in_recovery) {
        cycle.wake_within(LOOK);
        return Ok(Some(Decision::WaitingForEndOfRecovery));
    }
    cycle.set_role(Role::Primary);
    let refused = cycle.start("post_bootstrap", Job::PostBootstrap)?.err();
    Ok(Some(refused.unwrap_or(Decision::PostBootstrap)))
}

/// Deletes `initialize` and moves the data directory aside. The agent then exits.
fn fail(cycle: &mut Cycle<'_>) -> Step {
    cycle.memory.bootstrap.fail();
    if !is_taken(cycle) {
        cycle.info("removing initialize key after failed attempt to bootstrap the cluster");
        if let Err(failure) = cycle.ask(call::cancel_initialize())?
            && failure.is_unconfirmed()
        {
            cycle.log(Level::Error, format!("failed to remove the initialize key: {failure}"));
        }
    }
    let refused = discard::start(cycle, "moving data directory aside", Reason::FailedBootstrap)?.err();
    Ok(refused.unwrap_or(Decision::BootstrapFailed))
}

/// Removes the empty `initialize` key that an interrupted bootstrap of this member left: it does not expire. Only once,
/// because a later one belongs to another attempt.
pub fn release_interrupted(cycle: &mut Cycle<'_>) -> Result<(), EarlyExit> {
    let is_left = cycle.cluster.initialize.as_deref() == Some("") && cycle.facts.unlocked;
    if is_left && !cycle.memory.bootstrap.has_failed() {
        cycle.info("removing initialize key after failed attempt to bootstrap the cluster");
        if cycle.ask(call::cancel_initialize())?.is_err_and(|failure| failure.is_unconfirmed()) {
            return Err(EarlyExit::DcsUnreachable);
        }
        cycle.wake_within(Duration::ZERO);
    }
    cycle.memory.bootstrap.fail();
    Ok(())
}

/// Whether a member with other data has initialized a cluster of this name meanwhile.
pub fn is_taken(cycle: &Cycle<'_>) -> bool {
    cycle.cluster.system_id().is_some_and(|theirs| cycle.facts.system_id != Some(theirs))
}

/// Writes the keys of the new cluster, the leader lock last. The next cycle retries if the DCS does not respond.
fn publish(cycle: &mut Cycle<'_>) -> Step {
    let Some(system_id) = cycle.facts.system_id else { return Ok(Decision::ServerSilent) };
    if let Some(caller) = caller(cycle.view) {
        // The DCS may have lost the keys of a cluster whose primary still runs in failsafe mode with this member's
        // consent.
        cycle.wake_at(caller.until);
        return Ok(Decision::PostBootstrap);
    }
    if is_taken(cycle) {
        cycle.log(Level::Error, "Cancelling bootstrap: another member has initialized the cluster with existing data");
        return fail(cycle);
    }
    let standby = cycle.in_standby_cluster() && !cycle.facts.is_primary;
    if !standby && !cycle.activate_watchdog()? {
        cycle.log(Level::Error, "Cancelling bootstrap because watchdog activation failed");
        return fail(cycle);
    }
    let create_only = cycle.cluster.initialize.is_none();
    let config = call::write_config((*cycle.view.me.dynamic_config).clone(), None);
    let results = cycle.ask(vec![call::initialize(Some(system_id), create_only), config])?;
    if results.into_iter().filter_map(Result::err).any(|failure| failure.is_unconfirmed()) {
        return Err(EarlyExit::DcsUnreachable);
    }
    if !standby {
        timelines::record_bootstrap(cycle)?;
    }
    if cycle.acquire()?.is_none() {
        cycle.log(Level::Error, "another member holds the leader key of the cluster that was just bootstrapped");
    }
    cycle.memory.bootstrap.publish();
    cycle.memory.callbacks.cancel_start();
    let role = if standby { Role::StandbyLeader } else { Role::Primary };
    cycle.set_role(role);
    cycle.callback(CallbackEvent::OnStart, role);
    // The waiting members need their slots, and this member's own writes to the DCS wake no cycle.
    cycle.wake_within(Duration::ZERO);
    Ok(Decision::Initialized)
}
