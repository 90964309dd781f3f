//! Crash recovery in single-user mode, before a rewind.

use super::JobContext;
use crate::ha::JobResult;
use crate::postgres::PgError;

/// Brings a crashed data directory to a clean shutdown state. Refuses if a server is running.
pub(super) async fn run(context: &JobContext) -> Result<JobResult, PgError> {
    context.server.look().await;
    if context.server.postmaster().is_some() {
        return Err(PgError::Program(
            "cannot run crash recovery in single-user mode: the server is running".to_owned(),
        ));
    }
    let step = context.control().crash_recovery(context.cancel.clone());
    let end = context.program("crash recovery in single-user mode", step).await?;
    context.server.note_recovered(context.control().shutdown_point().await.map(|point| point.release));
    context.server.look().await;
    end.map(|()| JobResult::Done)
}
