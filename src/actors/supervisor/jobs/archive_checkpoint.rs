//! Archives the last WAL segment of a stopped server.

use super::JobContext;
use crate::ha::JobResult;
use crate::postgres::PgError;

/// Archives the segment with the shutdown checkpoint. Refuses if a server runs, because it would still write to it.
pub(super) async fn run(context: &JobContext) -> Result<JobResult, PgError> {
    context.server.look().await;
    if context.server.postmaster().is_some() {
        return Err(PgError::Program("cannot archive the last segment: the server is running".to_owned()));
    }
    let step = context.control().archive_checkpoint(context.cancel.clone());
    context.program("archiving of the shutdown checkpoint", step).await??;
    Ok(JobResult::Done)
}
