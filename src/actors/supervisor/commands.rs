//! The short server commands of a cycle. Each runs in a separate task, within its timeout.

use super::server::{Server, bounded};
use super::{jobs, tasks};
use crate::actors::client_manager::PauseAllPools;
use crate::actors::messages::Wake;
use crate::cluster::{CallbackEvent, PendingRestart, Role, StopMode, Upstream};
use crate::ha::{Command, Job, Outcome};
use crate::postgres::{PgError, StartAs};
use std::rc::Rc;
use std::time::Duration;
use tokio::time::timeout;
use tracing::{info, warn};

/// Delay between a reload and the query for settings that need a restart.
pub(super) const AFTER_RELOAD: Duration = Duration::from_secs(1);
/// On a busy server, the CHECKPOINT after a promotion can take as long as `checkpoint_timeout` allows.
const PROMOTION_CHECKPOINT_TIMEOUT: Duration = Duration::from_secs(3600);
/// Timeout for rewriting the files and for the reload.
pub(super) const RELOAD_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) async fn execute(server: &Rc<Server>, command: Command, time_limit: Duration) -> Outcome {
    match timeout(time_limit, dispatch(server, command)).await {
        Ok(outcome) => outcome,
        Err(_) => Outcome::Unknown(format!("PostgreSQL timed out after {} s", time_limit.as_secs_f32())),
    }
}

async fn dispatch(server: &Rc<Server>, command: Command) -> Outcome {
    let control = &server.control;
    match command {
        Command::StartJob(job) => start_job(server, job).await,
        Command::CancelJob => cancel_job(server).await,
        Command::RunTask(task) => Outcome::Task(tasks::request(server, *task)),
        Command::RunRestoreTask(task) => tasks::request_restore(server, *task),
        Command::SetRole(role) => {
            server.set_role(role);
            Outcome::Ok
        }
        Command::CheckRecovery { upstream } => {
            to_outcome(control.check_recovery(upstream.as_deref()).await, |(change, restart)| Outcome::RecoveryCheck {
                change,
                restart,
            })
        }
        Command::ReloadRecovery { upstream, role } => {
            to_outcome(reload_recovery(server, upstream, role).await, |()| Outcome::Ok)
        }
        Command::QueryPendingRestart => to_outcome(pending_restart(server).await, Outcome::PendingRestart),
        Command::SaveUpgrade(record) | Command::SaveRestore(record) => {
            let saved = control.save_upgrade(&record).await;
            server.look().await;
            to_outcome(saved, |()| Outcome::Ok)
        }
        Command::ReadSavedUpgrade => {
            to_outcome(control.saved_upgrade().await, |record| Outcome::Operation(Box::new(record)))
        }
        Command::ReadSavedRestore => to_outcome(control.saved_restore().await, |it| Outcome::Operation(Box::new(it))),
        Command::ReadIdentity => Outcome::Identity(control.identity().await),
        Command::Detach => to_outcome(detach(server).await, |()| Outcome::Ok),
        Command::LimitArchive(access) => to_outcome(control.limit_archive(access).await, |()| Outcome::Ok),
        Command::QuerySender(sender) => to_outcome(control.sender_wal(&sender).await, Outcome::SenderWal),
        Command::CheckpointAfterPromote => {
            checkpoint_after_promote(server);
            Outcome::Ok
        }
        Command::ResumeReplay => to_outcome(control.resume_replay().await, |()| Outcome::Ok),
        Command::EndRecoveryConflicts => to_outcome(control.end_recovery_conflicts().await, |()| Outcome::Ok),
        Command::EndStalledSenders(timeouts) => store(&server.sender_timeouts, timeouts),
        Command::EndOtherSenders(members) => store(&server.member_slots, Some(members)),
        Command::SetSlotSafety(safety) => {
            server.slot_safety.replace(safety);
            Outcome::Ok
        }
        Command::QueryOwnTimeline => to_outcome(control.own_timeline().await, Outcome::Timeline),
        Command::QueryLeader(leader) => to_outcome(control.leader_point(&leader).await, |p| Outcome::LeaderPoint {
            read_write: p.read_write,
            timeline: p.timeline,
            lsn: p.lsn,
            history: p.history,
        }),
        Command::ProbeServer(other) => probe(server, &other).await,
        Command::AwaitConnection(other) => {
            let (control, name) = (Rc::clone(control), other.name.clone());
            server.candidates.check(&server.clock, name, async move { control.await_response_of(&other).await }).await
        }
        Command::ProbeWal { upstream, from } => {
            to_outcome(control.wal_is_removed(&upstream, from).await, Outcome::WalRemoved)
        }
        Command::QueryCheckpointEnd { timeline, lsn } => {
            to_outcome(control.record_end(timeline, lsn).await, Outcome::Lsn)
        }
        Command::CheckOwnWal { timeline, lsn } => {
            to_outcome(control.wal_reaches(timeline, lsn).await, Outcome::WalReaches)
        }
        Command::CheckOwnCommits { timeline, lsn } => {
            to_outcome(control.may_have_commits_after(timeline, lsn).await, Outcome::WalReaches)
        }
        Command::ReadHistory(timeline) => to_outcome(control.history(timeline).await, Outcome::History),
        Command::QueryArchiving => Outcome::Archiving(control.archives().await),
        Command::PausePools => pause_pools(server).await,
        other => Outcome::Failed(format!("not a command for the postgres supervisor: {other:?}")),
    }
}

async fn probe(server: &Server, other: &Upstream) -> Outcome {
    let deadline = server.clock.mono() + Command::PROBE_TIMEOUT;
    match server.control.accepts_writes(other).await {
        Some(is_writable) => Outcome::Writable(is_writable),
        None if server.clock.mono() >= deadline => Outcome::Unknown(format!("{} timed out", other.name)),
        None => Outcome::Unreachable(format!("{} does not respond", other.name)),
    }
}

fn to_outcome<T>(result: Result<T, PgError>, good: impl FnOnce(T) -> Outcome) -> Outcome {
    match result {
        Ok(value) => good(value),
        Err(PgError::NoConnection(reason) | PgError::ServerDown(reason)) => Outcome::Unreachable(reason),
        Err(PgError::TimedOut(reason)) => Outcome::Unknown(reason),
        Err(error) => Outcome::Failed(error.to_string()),
    }
}

async fn pause_pools(server: &Server) -> Outcome {
    let manager = server.pools.borrow().clone();
    if let Some(manager) = manager {
        manager.send(PauseAllPools { is_own_stop: false }).await.ok();
    }
    Outcome::Ok
}

/// Starts a job, first waiting for a cancelled one to end. Any other running job is a conflict, except for an immediate
/// stop: that is used when the lock is lost, and it aborts the running job.
async fn start_job(server: &Rc<Server>, job: Job) -> Outcome {
    if matches!(job, Job::Stop { mode: StopMode::Immediate, .. }) && server.cancel_job() == Some(false) {
        server.abandon_job();
    }
    if server.job_is_cancelled() {
        server.no_job().await;
    }
    jobs::start(server, job).map_or(Outcome::Conflict, Outcome::JobStarted)
}

/// Cancels the running job and waits until it has ended.
async fn cancel_job(server: &Rc<Server>) -> Outcome {
    match server.cancel_job() {
        None => Outcome::Ok,
        Some(false) => Outcome::Failed("the job can no longer be cancelled".to_owned()),
        Some(true) => {
            server.no_job().await;
            Outcome::Ok
        }
    }
}

async fn reload_recovery(server: &Rc<Server>, upstream: Option<Box<Upstream>>, role: Role) -> Result<(), PgError> {
    let start = StartAs::Standby { upstream };
    server.configure_for(role);
    server.control.write_config(&start).await?;
    server.set_started_as(Some(start));
    server.control.reload().await?;
    server.set_role(role);
    server.refresh_pending_restart(AFTER_RELOAD);
    Ok(())
}

async fn pending_restart(server: &Rc<Server>) -> Result<PendingRestart, PgError> {
    apply_settings(server, false).await?;
    server.control.confirm_reload().await?;
    server.control.pending_restart().await
}

async fn detach(server: &Rc<Server>) -> Result<(), PgError> {
    let start = StartAs::Standby { upstream: None };
    server.control.write_config(&start).await?;
    server.set_started_as(Some(start));
    server.control.reload().await?;
    server.control.end_receiver().await
}

/// Runs in the background, one at a time, and wakes a cycle when it completes.
fn checkpoint_after_promote(server: &Rc<Server>) {
    if !server.begin_checkpoint() {
        return;
    }
    let server = Rc::clone(server);
    actix::spawn(async move {
        let checkpoint = server.control.checkpoint(PROMOTION_CHECKPOINT_TIMEOUT);
        if let Err(error) = bounded(PROMOTION_CHECKPOINT_TIMEOUT, "CHECKPOINT", checkpoint).await {
            warn!("Exception during CHECKPOINT: {error}");
        }
        server.end_checkpoint();
        server.wake(Wake::Job);
    });
}

/// Leaves a value for a job.
fn store<T>(place: &std::cell::Cell<T>, value: T) -> Outcome {
    place.set(value);
    Outcome::Ok
}

/// Rewrites the files of a running server, and reloads it if they have changed or `anyway` is set.
pub(super) async fn apply_settings(server: &Rc<Server>, anyway: bool) -> Result<(), PgError> {
    if server.postmaster().is_none() {
        return Ok(());
    }
    let control = &server.control;
    if bounded(RELOAD_TIMEOUT, "writing the configuration", control.rewrite_config()).await? || anyway {
        bounded(RELOAD_TIMEOUT, "reload", control.reload()).await?;
        if server.may_call_back() {
            control.callback(CallbackEvent::OnReload, server.role());
        }
        server.refresh_pending_restart(AFTER_RELOAD);
    } else {
        info!("No PostgreSQL configuration items changed, nothing to reload.");
        server.refresh_pending_restart(Duration::ZERO);
    }
    Ok(())
}
