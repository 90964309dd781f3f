//! Keeps this member's PgBouncer in step with the routes: paused during a handover, else running and pointed to the
//! primary.

mod console;
mod pause;
mod process;
mod resumer;
#[cfg(test)]
mod tests;

pub use pause::Pools;
pub use resumer::{RESUMER_COMMAND, run_resumer};

use super::metrics::{IN_SYNC, PAUSES};
use super::routes::{Routes, Server};
use super::view::Handover;
use crate::config::settings::PgBouncer;
use futures_util::future::join_all;
use pause::Pause;
use process::Process;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

pub const PAUSE_TIMED_OUT: &str = "PAUSE has not finished within pgbouncer.pause_timeout";
/// Between two attempts to update a PgBouncer that is down.
const RETRY: Duration = Duration::from_secs(1);

/// The PgBouncer of this member, if it has one.
pub fn local(section: &Option<PgBouncer>) -> Option<&PgBouncer> {
    section.as_ref().filter(|config| !config.databases.is_empty())
}

struct Manager {
    routes: watch::Receiver<Routes>,
    pause: Pause,
    /// The last primary that was known.
    primary: Option<Server>,
    processes: Vec<Process>,
    last_error: Option<String>,
}

/// Runs as long as there are routes.
pub async fn manage(routes: watch::Receiver<Routes>, pools: watch::Sender<Pools>) {
    let inherited = local(&routes.borrow().settings.pgbouncer).cloned();
    let pause = Pause::new(pools, inherited.as_ref());
    let mut manager = Manager { routes, pause, primary: None, processes: Vec::new(), last_error: None };
    // The previous agent may have died during a handover, which may still be in progress.
    if let Some(config) = &inherited {
        manager.note_paused(config);
        drop(timeout(config.resume_timeout, manager.routes.wait_for(|now| now.ready || now.handover.is_some())).await);
    }
    loop {
        let now = manager.routes.borrow_and_update().clone();
        if let Some((handover, config)) = now.handover.as_ref().zip(local(&now.settings.pgbouncer)) {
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
    /// Pauses the pools, and returns when the handover has ended. A PAUSE that times out still blocks new transactions.
    async fn pause(&mut self, handover: &Handover, config: &PgBouncer) {
        info!("Pausing PgBouncer: {} is about to stop", handover.leader);
        let paused = self.note_paused(config);
        self.pause.begin(&paused).await;
        let mut ended = std::pin::pin!(async {
            if self.routes.wait_for(|now| now.handover.as_ref() != Some(handover)).await.is_err() {
                // The router has stopped, and the thread is about to restart.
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
        self.pause.pools.send_modify(|pools| pools.last_pause = Some((handover.since, result)));
        ended.await;
    }

    /// Points the pools to the primary and resumes them. They are resumed even where the file cannot be written or loaded.
    async fn update(&mut self, routes: &Routes) {
        self.primary = routes.primary().cloned().or(self.primary.take());
        let config = local(&routes.settings.pgbouncer);
        let is_gone = |process: &mut Process| config.is_none_or(|config| !config.consoles.contains(&process.address));
        let gone: Vec<Process> = self.processes.extract_if(.., is_gone).collect();
        let error = match config {
            Some(config) => self.update_processes(config).await.err(),
            None => None,
        };
        // Done last: an old and a new address may lead to the same process, which must point to the primary first.
        join_all(gone.into_iter().map(Process::release)).await;
        if self.processes.iter().all(|process| process.to_resume.is_none()) {
            self.pause.end().await;
        }
        if let Some(error) = error.as_ref().filter(|_| error != self.last_error) {
            warn!("PgBouncer could not be updated, trying again each second: {error}");
        }
        self.last_error = error;
    }

    /// Updates all processes concurrently, so that a hung one does not delay the others.
    async fn update_processes(&mut self, config: &PgBouncer) -> Result<(), String> {
        self.add_processes(config);
        let written = self.write_file(config).await;
        let primary = self.primary.as_ref().filter(|_| written.is_ok());
        let updates = self.processes.iter_mut().map(|process| process.update(config, primary, &self.pause));
        let result = join_all(updates).await.into_iter().fold(written, Result::and);
        metrics::gauge!(IN_SYNC).set(u8::from(result.is_ok()));
        result
    }

    /// The file comes first: a PgBouncer that is down reads it when it starts.
    async fn write_file(&self, config: &PgBouncer) -> Result<(), String> {
        let is_new = |primary: &&Server| self.processes.iter().any(|process| !process.points_to(config, primary));
        let Some(primary) = self.primary.as_ref().filter(is_new) else { return Ok(()) };
        let address = primary.address.as_ref().ok_or_else(|| format!("{} has no usable conn_url", primary.name))?;
        console::write_file(config, address).await
    }

    fn add_processes(&mut self, config: &PgBouncer) {
        for address in &config.consoles {
            if self.processes.iter().all(|process| process.address != *address) {
                self.processes.push(Process::new(address.clone()));
            }
        }
    }

    /// Returns the settings with all databases that may be paused.
    fn note_paused(&mut self, config: &PgBouncer) -> PgBouncer {
        self.add_processes(config);
        let mut all = config.clone();
        for process in &mut self.processes {
            all.databases.extend(process.note_paused(config).databases.clone());
        }
        all
    }
}
