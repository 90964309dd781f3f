//! The state "pools may be paused": shown to the agent and in the metrics, and backed by a resumer.

use super::resumer;
use crate::clients::metrics::PAUSED;
use crate::config::settings::PgBouncer;
use crate::types::Mono;
use std::path::PathBuf;
use tokio::sync::{Mutex, watch};

/// The state of the pools as reported to the agent.
#[derive(Default)]
pub struct Pools {
    /// PAUSE may have been sent, and RESUME has not succeeded since.
    pub paused: bool,
    /// The start of the last handover, and the result of its PAUSE.
    pub last_pause: Option<(Mono, Result<(), String>)>,
}

pub struct Pause {
    pub pools: watch::Sender<Pools>,
    /// The `databases_file` for which a resumer may be waiting.
    resumer: Mutex<Option<PathBuf>>,
}

impl Pause {
    /// `inherited`: the settings at startup. The previous agent may have left a resumer.
    pub fn new(pools: watch::Sender<Pools>, inherited: Option<&PgBouncer>) -> Self {
        Self { pools, resumer: Mutex::new(inherited.map(|config| config.databases_file.clone())) }
    }

    /// Called before a command that pauses pools.
    pub async fn begin(&self, config: &PgBouncer) {
        self.show(true);
        let mut file = self.resumer.lock().await;
        let former = file.replace(config.databases_file.clone());
        if let Err(error) = resumer::replace(former, Some(config.clone())).await {
            tracing::warn!("PgBouncer would stay paused if the agent were killed now: {error}");
        }
    }

    /// Called when no pool is paused.
    pub async fn end(&self) {
        let Some(file) = self.resumer.lock().await.take() else { return };
        if let Err(error) = resumer::replace(Some(file), None).await {
            tracing::warn!("PgBouncer may get a needless RESUME: {error}");
        }
        self.show(false);
    }

    fn show(&self, paused: bool) {
        metrics::gauge!(PAUSED).set(u8::from(paused));
        self.pools.send_modify(|pools| pools.paused = paused);
    }
}
