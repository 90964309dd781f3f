//! Restarts a primary in place after a crash.

use super::JobContext;
use super::launch::{Launch, launch};
use crate::cluster::{PgState, Role};
use crate::ha::JobResult;
use crate::postgres::{PgError, StartAs};
use std::time::Duration;

pub(super) async fn run(context: &JobContext, timeout: Duration) -> Result<JobResult, PgError> {
    let plan = Launch {
        start: StartAs::Primary,
        write_recovery: true,
        role: Some(Role::Primary),
        state: PgState::Starting,
        time_limit: timeout,
    };
    launch(context, plan).await
}
