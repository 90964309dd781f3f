//! Creates a replica from another member.

use super::JobContext;
use super::launch::{Launch, launch};
use crate::cluster::{DataDir, PgState, Role, Upstream};
use crate::ha::{JobPhase, JobResult};
use crate::postgres::{PgError, StartAs};
use tracing::error;

const NO_ROOM: &str = "a new copy does not fit beside the old data, or one directory of the server is inside another. \
    The next attempt deletes the old data first, as soon as another standby streams or a backup exists. Without \
    either, free some space or run patronictl reinit";

/// Copies into an empty data directory and starts a standby. A failed or cancelled copy is removed. Data that has
/// appeared since the rules found the directory empty (a volume mounted late) is not touched.
pub(super) async fn run(
    context: &JobContext,
    source: Option<&Upstream>,
    upstream: Option<Box<Upstream>>,
    basebackup_only: bool,
) -> Result<JobResult, PgError> {
    if let DataDir::Present(_) = context.server.look().await.data_dir {
        return Err(PgError::Program("cannot create a replica: the data directory is not empty".to_owned()));
    }
    replace(context, source, upstream, basebackup_only).await
}

/// Copies and starts a standby. Existing data is left to the replica methods: some update it, the others remove it.
pub(super) async fn replace(
    context: &JobContext,
    source: Option<&Upstream>,
    upstream: Option<Box<Upstream>>,
    basebackup_only: bool,
) -> Result<JobResult, PgError> {
    let copy = context.control().create_replica(source, basebackup_only, context.cancel.clone());
    fill(context, async { copy.await.map(|()| true) }, false, upstream).await
}

/// Runs a copy and starts a standby. The copy returns `false` if it has no room.
pub(super) async fn fill(
    context: &JobContext,
    copy: impl Future<Output = Result<bool, PgError>>,
    is_beside: bool,
    upstream: Option<Box<Upstream>>,
) -> Result<JobResult, PgError> {
    let server = &context.server;
    let facts = server.look().await;
    if server.postmaster().is_some() {
        return Err(PgError::Program("cannot replace the data directory: a server is running in it".to_owned()));
    }
    if let DataDir::Inaccessible(reason) = facts.data_dir {
        return Err(PgError::File(reason));
    }
    server.set_state(PgState::CreatingReplica);
    server.set_role(Role::Uninitialized);
    context.phase(JobPhase::Copying);
    let end = match context.program("copy of another member", copy).await {
        Ok(end) => end,
        Err(error) => Err(error),
    };
    server.set_state(PgState::Stopped);
    if end == Ok(false) {
        return Ok(JobResult::TryAgain(NO_ROOM.to_owned()));
    }
    if end.is_ok() && is_beside {
        // The old data has been given up for this complete copy.
        context.check_cancelled()?;
    }
    if let Err(error) = end.and_then(|_| context.check_cancelled()) {
        if error != PgError::Cancelled {
            error!("failed to create a replica: {error}");
        }
        // Otherwise the previous data is still intact.
        if context.control().copy_has_begun() {
            context.clean_up_data().await;
        }
        return Err(error);
    }
    server.look().await;
    let plan = Launch {
        start: StartAs::Standby { upstream },
        write_recovery: true,
        role: Some(Role::Replica),
        state: PgState::Starting,
        time_limit: context.start_timeout(None),
    };
    launch(context, plan).await
}
