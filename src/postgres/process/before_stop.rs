//! The `before_stop` script.

use super::program::Program;
use crate::postgres::Cancel;
use crate::postgres::instance::Instance;
use tracing::{error, info};

/// A failure is only logged.
pub async fn run(instance: &Instance, cancel: &Cancel) {
    let Some(command) = instance.settings().postgresql.before_stop.clone() else { return };
    let script = async { Program::command(instance, &command)?.run(cancel).await };
    match script.await {
        Ok(finished) => info!("before_stop script `{command}` exited with {}", finished.code),
        Err(reason) => error!("Exception when calling before_stop script: {reason}"),
    }
}
