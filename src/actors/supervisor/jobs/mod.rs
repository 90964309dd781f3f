//! Long-running operations on the server, one kind per file. A job runs in a separate task. It publishes its phase,
//! honours its cancel flag in phases that can be cancelled, and cleans up after a failure.

mod archive_checkpoint;
mod bootstrap;
mod clone;
mod copy_slots;
mod crash_recovery;
mod data_dir;
mod follow;
mod launch;
mod post_bootstrap;
mod promote;
mod redirect;
mod reinitialize;
mod restart;
mod rewind;
mod shutdown;
mod start_primary;
mod stop;
mod stop_monitor;

use super::server::{Server, bounded};
use crate::cluster::Role;
use crate::ha::{Job, JobId, JobPhase, JobResult};
use crate::postgres::{Cancel, PgError, PostgresControl};
use shutdown::Shutdown;
use std::future::Future;
use std::rc::Rc;
use std::time::Duration;
use tracing::{debug, warn};

/// Timeout of a file operation or a signal.
const STEP_TIMEOUT: Duration = Duration::from_secs(30);
/// Default timeout of a CHECKPOINT.
const CHECKPOINT_TIMEOUT: Duration = Duration::from_secs(300);
/// Time for a child process to exit after cancellation: SIGTERM, SIGKILL after 10 s, and cleanup.
const CANCEL_TIMEOUT: Duration = Duration::from_secs(30);

struct JobContext {
    server: Rc<Server>,
    cancel: Cancel,
    needs_archiver: bool,
}

/// Starts a job in a separate task. `None` if another job is running.
pub(super) fn start(server: &Rc<Server>, job: Job) -> Option<JobId> {
    let (id, cancel) = server.begin_job(&job)?;
    debug!("job {} begins: {:?}", id.0, job.kind());
    let server = Rc::clone(server);
    actix::spawn(async move {
        let context = JobContext { server: Rc::clone(&server), cancel, needs_archiver: job.needs_archiver() };
        let end = tokio::select! {
            biased;
            () = server.job_abandoned.notified() => Err(PgError::Cancelled),
            end = run(&context, job) => end,
        };
        let result = match end {
            Ok(result) => result,
            Err(PgError::Cancelled) => JobResult::Cancelled,
            Err(error) => JobResult::Failed(error.to_string()),
        };
        debug!("job {} ended: {result:?}", id.0);
        server.end_job(result);
    });
    Some(id)
}

async fn run(context: &JobContext, job: Job) -> Result<JobResult, PgError> {
    let in_order = job.is_stop_in_order();
    match job {
        Job::StartPrimary { timeout } => start_primary::run(context, timeout).await,
        Job::Follow { upstream, role, timeout } => follow::run(context, upstream, role, timeout).await,
        Job::Stop { mode, checkpoint, timeout, role } => {
            let is_planned = in_order && context.server.role() == Role::Primary;
            let pauses_pools = in_order && matches!(context.server.role(), Role::Primary | Role::StandbyLeader);
            let plan = Shutdown {
                mode,
                checkpoint,
                timeout,
                is_planned,
                is_announced: is_planned,
                pauses_pools,
                within_restart: false,
            };
            stop::run(context, plan, role).await
        }
        Job::Restart { timeout } => restart::run(context, timeout).await,
        Job::PreparePromotion { timeline, timeout } => promote::prepare(context, timeline.zip(timeout)).await,
        Job::Promote { wait, timeline } => promote::run(context, wait, timeline).await,
        Job::Rewind { upstream } => rewind::run(context, &upstream).await,
        Job::Redirect { source, fork, upstream } => redirect::run(context, &source, fork, upstream).await,
        Job::CrashRecovery => crash_recovery::run(context).await,
        Job::Bootstrap => bootstrap::run(context).await,
        Job::PostBootstrap => post_bootstrap::run(context).await,
        Job::Clone { source, upstream, basebackup_only } => {
            clone::run(context, source.as_deref(), upstream, basebackup_only).await
        }
        Job::Reinitialize { source, upstream, basebackup_only } => {
            reinitialize::run(context, source.as_deref(), upstream, basebackup_only).await
        }
        Job::CopyBeside { source, upstream } => reinitialize::beside(context, &source, upstream).await,
        Job::CopySlots { upstream, slots } => copy_slots::run(context, &upstream, &slots).await,
        Job::ArchiveCheckpoint => archive_checkpoint::run(context).await,
        Job::MoveDataAside => data_dir::move_aside(context).await,
        Job::RemoveData => data_dir::remove(context).await,
    }
}

impl JobContext {
    fn control(&self) -> &dyn PostgresControl {
        &*self.server.control
    }

    /// `timeout`, or `pg_ctl_timeout` by default.
    fn start_timeout(&self, timeout: Option<Duration>) -> Duration {
        timeout.unwrap_or_else(|| self.server.settings().postgresql.pg_ctl_timeout)
    }

    fn phase(&self, phase: JobPhase) {
        self.server.set_phase(phase);
    }

    fn check_cancelled(&self) -> Result<(), PgError> {
        if *self.cancel.borrow() { Err(PgError::Cancelled) } else { Ok(()) }
    }

    /// Completes when the job is cancelled.
    async fn cancelled(&self) {
        let mut cancel = self.cancel.clone();
        if cancel.wait_for(|raised| *raised).await.is_err() {
            // The sender was dropped, so the job can no longer be cancelled.
            std::future::pending::<()>().await;
        }
    }

    /// Runs a short step that must not be interrupted. Cancellation is checked only before it.
    async fn step<T>(&self, what: &str, step: impl Future<Output = Result<T, PgError>>) -> Result<T, PgError> {
        self.check_cancelled()?;
        bounded(STEP_TIMEOUT, what, step).await
    }

    /// Runs a step that handles cancellation itself. It is dropped if it does not end in time after cancellation.
    async fn program<T>(&self, what: &str, step: impl Future<Output = T>) -> Result<T, PgError> {
        self.check_cancelled()?;
        let overdue = async {
            self.cancelled().await;
            tokio::time::sleep(CANCEL_TIMEOUT).await;
        };
        tokio::select! {
            biased;
            end = step => Ok(end),
            () = overdue => {
                warn!("{what} was cancelled but did not exit within {} s", CANCEL_TIMEOUT.as_secs());
                Err(PgError::Cancelled)
            }
        }
    }

    /// Removes a failed or cancelled copy. An error is only logged, because the job has already failed.
    async fn clean_up_data(&self) {
        let removed =
            bounded(data_dir::REMOVE_TIMEOUT, "removal of the data directory", self.control().remove_data()).await;
        if let Err(error) = removed {
            warn!("could not remove the data directory: {error}");
        }
        self.server.look().await;
    }
}
