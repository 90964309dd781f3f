//! Keeps this member's PgBouncer in step with the routes: paused during a hand-over, else running and pointed to the primary.

mod console;

use super::metrics::{IN_SYNC, PAUSED, PAUSES};
use super::routes::{Handover, Routes, Server};
use crate::config::Settings;
use crate::config::settings::PgBouncer;
use crate::types::Mono;
use console::Console;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

pub const PAUSE_TIMED_OUT: &str = "PAUSE has not finished within pgbouncer.pause_timeout";
/// Between two attempts to update a PgBouncer that is down.
const RETRY: Duration = Duration::from_secs(1);

/// What the agent is told of the pools.
#[derive(Default)]
pub struct Pools {
    /// PAUSE may have been sent, and RESUME has not succeeded since.
    pub paused: bool,
    /// The start of the last hand-over, and what came of its PAUSE.
    pub last_pause: Option<(Mono, Result<(), String>)>,
}

/// The PgBouncer of this member, if it has one.
pub fn local(settings: &Settings) -> Option<&PgBouncer> {
    settings.pgbouncer.as_ref().filter(|config| !config.databases.is_empty())
}

struct Manager {
    routes: watch::Receiver<Routes>,
    pools: watch::Sender<Pools>,
    /// The last primary that was known.
    primary: Option<Server>,
    /// What PgBouncer has loaded.
    applied: Option<(PgBouncer, Server)>,
    /// The settings under which pools may have been paused. Otherwise an operator's own PAUSE is left alone.
    to_resume: Option<PgBouncer>,
    last_error: Option<String>,
}

/// Runs as long as there are routes.
pub async fn manage(mut routes: watch::Receiver<Routes>, pools: watch::Sender<Pools>) {
    // The agent before this one may have died during a hand-over, which may still be under way.
    let to_resume = local(&routes.borrow().settings).cloned();
    if let Some(config) = &to_resume {
        drop(timeout(config.resume_timeout, routes.wait_for(|now| now.ready || now.handover.is_some())).await);
    }
    let mut manager = Manager { routes, pools, primary: None, applied: None, to_resume, last_error: None };
    loop {
        let now = manager.routes.borrow_and_update().clone();
        if let Some((handover, config)) = now.handover.as_ref().zip(local(&now.settings)) {
            manager.pause(handover, config).await;
            continue;
        }
        manager.update(&now).await;
        tokio::select! {
            changed = manager.routes.changed() => if changed.is_err() { return },
            () = sleep(RETRY), if manager.last_error.is_some() => {}
        }
    }
}

impl Manager {
    /// Pauses the pools, and returns when the hand-over has ended. A PAUSE that times out still holds new transactions back.
    async fn pause(&mut self, handover: &Handover, config: &PgBouncer) {
        info!("Pausing PgBouncer: {} is about to stop", handover.leader);
        self.note_paused(config);
        let mut ended = std::pin::pin!(async {
            if self.routes.wait_for(|now| now.handover.as_ref() != Some(handover)).await.is_err() {
                // The router is gone, and the thread is about to start anew.
                std::future::pending::<()>().await;
            }
        });
        let result = tokio::select! {
            result = timeout(config.pause_timeout, console::pause(config)) => result,
            () = &mut ended => return,
        };
        let (label, result) = match result {
            Ok(Ok(())) => ("ok", Ok(())),
            Ok(Err(error)) => ("failed", Err(error)),
            Err(_) => ("timeout", Err(PAUSE_TIMED_OUT.to_owned())),
        };
        metrics::counter!(PAUSES, "result" => label).increment(1);
        self.pools.send_modify(|pools| pools.last_pause = Some((handover.since, result)));
        ended.await;
    }

    /// Points the pools to the primary and resumes them. They are resumed even where the file cannot be written or loaded.
    async fn update(&mut self, routes: &Routes) {
        self.primary = routes.primary().cloned().or(self.primary.take());
        let Some(config) = local(&routes.settings) else { return self.release().await };
        let mut console = Console::new(config);
        let pointed = self.point(&mut console, config).await;
        let resumed = self.resume(&mut console).await;
        let error = pointed.and(resumed).err();
        metrics::gauge!(IN_SYNC).set(u8::from(error.is_none()));
        if let Some(error) = error.as_ref().filter(|_| error != self.last_error) {
            warn!("PgBouncer could not be updated, trying again each second: {error}");
        }
        self.last_error = error;
    }

    async fn point(&mut self, console: &mut Console<'_>, config: &PgBouncer) -> Result<(), String> {
        let Some(primary) = &self.primary else { return Ok(()) };
        let wanted = Some((config.clone(), primary.clone()));
        if wanted == self.applied {
            return Ok(());
        }
        let before = self.applied.take();
        let address = primary.address.as_ref().ok_or_else(|| format!("{} has no usable conn_url", primary.name))?;
        let stuck = console::point(console, address).await?;
        info!("PgBouncer points to {}", primary.name);
        // Queries to a lost host would keep their places in the pool until TCP gives up.
        if !stuck.is_empty() && before.is_none_or(|(_, before)| before.name != primary.name) {
            warn!("PgBouncer still waits for the former primary: closing the connections of {}", stuck.join(", "));
            self.note_paused(config);
            console::kill(console, &stuck).await?;
        }
        self.applied = wanted;
        Ok(())
    }

    async fn resume(&mut self, console: &mut Console<'_>) -> Result<(), String> {
        let Some(paused) = &self.to_resume else { return Ok(()) };
        if console::resume(console, paused).await? {
            info!("Resumed PgBouncer");
        }
        self.to_resume = None;
        self.show_paused(false);
        Ok(())
    }

    /// No PgBouncer is configured. One that was gets a last RESUME.
    async fn release(&mut self) {
        if let Some(former) = self.to_resume.clone()
            && let Err(error) = self.resume(&mut Console::new(&former)).await
        {
            warn!("PgBouncer is no longer configured and could not be resumed: {error}");
            self.show_paused(false);
        }
        (self.to_resume, self.applied, self.last_error) = (None, None, None);
    }

    /// A reload may have changed the databases since an earlier pause, so they add up.
    fn note_paused(&mut self, config: &PgBouncer) {
        self.to_resume.get_or_insert_with(|| config.clone()).databases.extend(config.databases.clone());
        self.show_paused(true);
    }

    fn show_paused(&self, paused: bool) {
        metrics::gauge!(PAUSED).set(u8::from(paused));
        self.pools.send_modify(|pools| pools.paused = paused);
    }
}
