//! The stop job.

use super::JobContext;
use super::shutdown::{Shutdown, shut_down};
use crate::cluster::Role;
use crate::ha::JobResult;
use crate::postgres::PgError;

/// The role changes first, so that a stopping server is not mistaken for a working primary.
pub(super) async fn run(context: &JobContext, plan: Shutdown, role: Option<Role>) -> Result<JobResult, PgError> {
    if let Some(role) = role {
        context.server.set_role(role);
    }
    let point = shut_down(context, plan).await?;
    Ok(point.map_or(JobResult::Done, |p| JobResult::Stopped { checkpoint: p.checkpoint, release: p.release }))
}
