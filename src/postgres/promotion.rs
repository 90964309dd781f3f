//! The programs of a promotion: the `pre_promote` script and `pg_ctl promote`.

use super::instance::Instance;
use super::process::program::Program;
use super::timelines::files::TimelineFiles;
use super::{Cancel, PgError};
use crate::types::Timeline;
use std::time::Duration;
use tracing::info;

/// pg_ctl only signals the server.
const PROMOTE_TIMEOUT: Duration = Duration::from_secs(10);
/// The cluster has no primary while `pre_promote` runs. After this time the script counts as failed.
const PRE_PROMOTE_TIMEOUT: Duration = Duration::from_secs(300);

pub(super) async fn pre_promote(instance: &Instance, cancel: &Cancel) -> Result<(), PgError> {
    let Some(command) = instance.settings().postgresql.pre_promote.clone() else { return Ok(()) };
    let finished = Program::command(instance, &command)?.within(PRE_PROMOTE_TIMEOUT).run(cancel).await?;
    info!("pre_promote script `{command}` exited with {}", finished.code);
    if finished.success() {
        return Ok(());
    }
    Err(PgError::Program(format!("pre_promote script `{command}` exited with {}", finished.code)))
}

/// Requests a promotion to `timeline` or a higher number.
pub(super) async fn signal(
    instance: &Instance,
    files: &TimelineFiles,
    timeline: Option<Timeline>,
) -> Result<(), PgError> {
    let placeholders = match timeline {
        Some(timeline) => files.skip_to(timeline).await,
        None => Vec::new(),
    };
    let program = Program::of_server(instance, "pg_ctl").args(["promote", "-W", "-D"]).arg(instance.data_dir());
    let program = program.keep_output().within(PROMOTE_TIMEOUT);
    let error = match super::uncancelled(async |cancel| program.run(&cancel).await).await {
        Ok(finished) if finished.success() => {
            // Only after the signal: the next agent would wait for a promotion that was recorded but never requested.
            files.record_promotion().await;
            return Ok(());
        }
        Ok(finished) => PgError::Program(format!("pg_ctl promote failed: {}{}", finished.stdout, finished.stderr)),
        // The server may have received the signal, so the placeholders must stay.
        Err(error @ PgError::TimedOut(_)) => return Err(error),
        Err(error) => error,
    };
    files.undo_skip(placeholders).await;
    Err(error)
}
