//! Bootstraps a new cluster: initdb or the custom method, then the first start.

use super::JobContext;
use super::launch::{Launch, launch};
use crate::actors::config_store::Inherit;
use crate::cluster::{PgState, Role};
use crate::config::backup::Origin;
use crate::ha::JobResult;
use crate::postgres::data_dir::config_cache;
use crate::postgres::{PgError, StartAs};
use tracing::error;

/// Creates the data directory and starts the server. After a failure, a separate job moves the directory aside.
pub(super) async fn run(context: &JobContext) -> Result<JobResult, PgError> {
    let server = &context.server;
    server.set_bootstrapping(true);
    let custom = server.settings().bootstrap.as_ref().is_some_and(|b| b.method.is_some());
    let (doing, failed) = if custom {
        (PgState::CustomBootstrap, PgState::CustomBootstrapFailed)
    } else {
        (PgState::Initdb, PgState::InitdbFailed)
    };
    server.set_state(doing);
    let start = match make(context, custom).await {
        Ok(start) => start,
        Err(error) => {
            error!("bootstrap failed: {error}");
            server.set_state(failed);
            return Err(error);
        }
    };
    let recovery = matches!(start, StartAs::CustomRecovery { .. } | StartAs::Standby { .. });
    let plan = Launch {
        start,
        write_recovery: true,
        role: Some(if recovery { Role::Replica } else { Role::Primary }),
        state: if custom { PgState::BootstrapStarting } else { PgState::Starting },
        time_limit: context.start_timeout(None),
    };
    launch(context, plan).await
}

async fn make(context: &JobContext, custom: bool) -> Result<StartAs, PgError> {
    let cancel = context.cancel.clone();
    let start = if custom {
        context.program("custom bootstrap", context.control().custom_bootstrap(cancel)).await??
    } else {
        context.program("initdb", context.control().initdb(cancel)).await??;
        StartAs::Primary
    };
    if Origin::of(context.server.settings().bootstrap.as_ref()).is_some() {
        context.step("applying the restored configuration", inherit(context)).await?;
    }
    context.server.look().await;
    Ok(start)
}

/// The restored data can need the settings of its cluster to start, such as its preloaded libraries.
async fn inherit(context: &JobContext) -> Result<(), PgError> {
    let failed = |reason: String| PgError::File(format!("the restored configuration cannot be applied: {reason}"));
    let data_dir = context.server.settings().postgresql.data_dir.clone();
    let loaded = tokio::task::spawn_blocking(move || config_cache::load(&data_dir))
        .await
        .map_err(|it| failed(it.to_string()))?;
    let data = loaded
        .map_err(|it| failed(it.to_string()))?
        .ok_or_else(|| failed(format!("{} is missing", config_cache::FILE)))?;
    let (done, applied) = tokio::sync::oneshot::channel();
    let store = context.server.inherit.borrow().clone().ok_or_else(|| failed("there is no config store".to_owned()))?;
    store.do_send(Inherit { data, done });
    context.server.set_settings(applied.await.map_err(|it| failed(it.to_string()))?);
    Ok(())
}
