//! One process of PgBouncer. With `so_reuseport` there are several, and each has its own pools and its own console.

use super::console::{self, Address, Console, Databases};
use super::pause::Pause;
use crate::clients::routes::Server;
use crate::config::settings::{PgBouncer, Secret};
use tracing::{info, warn};

pub struct Process {
    pub address: Address,
    /// The configuration that the process has loaded.
    applied: Option<(PgBouncer, Server)>,
    /// The process's databases before the RELOAD of an update that has not finished.
    before_reload: Option<Databases>,
    /// The settings under which pools may have been paused. Otherwise an operator's own PAUSE is left alone.
    pub to_resume: Option<PgBouncer>,
}

impl Process {
    pub fn new(address: Address) -> Self {
        Self { address, applied: None, before_reload: None, to_resume: None }
    }

    /// Whether it has loaded these databases with this server.
    pub fn points_to(&self, config: &PgBouncer, primary: &Server) -> bool {
        self.applied.as_ref().is_some_and(|(settings, server)| settings == config && server == primary)
    }

    /// A reload may have changed the databases since an earlier pause, so the lists are merged.
    pub fn note_paused(&mut self, config: &PgBouncer) -> &PgBouncer {
        let mut all = config.clone();
        all.databases.extend(self.to_resume.take().into_iter().flat_map(|earlier| earlier.databases));
        self.to_resume.insert(all)
    }

    /// Reloads the file that points to `primary`, and resumes the pools even if that fails.
    pub async fn update(&mut self, config: &PgBouncer, primary: Option<&Server>, pause: &Pause) -> Result<(), String> {
        let address = self.address.clone();
        let mut console = Console::new(config, &address);
        let has_new_settings = self.applied.as_ref().is_none_or(|(settings, _)| settings != config);
        let pointed = match primary.filter(|primary| !self.points_to(config, primary)) {
            Some(primary) => self.point(&mut console, config, primary, pause).await,
            None => Ok(()),
        };
        let result = pointed.and(self.resume(&mut console).await);
        if has_new_settings && self.applied.is_some() && config.consoles.len() == 1 && console.shares_port().await {
            warn!(
                "PgBouncer has so_reuseport, but pgbouncer.host names one address: other processes would miss commands. \
                 List the unix_socket_dir of each process in pgbouncer.host"
            );
        }
        result.map_err(|error| console::at(&address, &error))
    }

    async fn point(
        &mut self,
        console: &mut Console<'_>,
        config: &PgBouncer,
        primary: &Server,
        pause: &Pause,
    ) -> Result<(), String> {
        let Some(address) = &primary.address else { return Ok(()) };
        let before = self.applied.take();
        let stuck = console::reload(console, address, &mut self.before_reload).await?;
        info!("PgBouncer points to {}", primary.name);
        // Queries to a lost host would occupy their pool slots until TCP times out.
        if !stuck.is_empty() && before.is_none_or(|(_, before)| before.name != primary.name) {
            warn!("PgBouncer still waits for the former primary: closing the connections of {}", stuck.join(", "));
            // The fallback's databases are resumed by name too.
            let mut killed = config.clone();
            killed.databases.extend(stuck.iter().map(|name| (name.clone(), Secret::new(""))));
            pause.begin(self.note_paused(&killed)).await;
            console::kill(console, &stuck).await?;
        }
        self.before_reload = None;
        self.applied = Some((config.clone(), primary.clone()));
        Ok(())
    }

    async fn resume(&mut self, console: &mut Console<'_>) -> Result<(), String> {
        let Some(paused) = &self.to_resume else { return Ok(()) };
        if console::resume(console, paused).await? {
            info!("Resumed PgBouncer");
        }
        self.to_resume = None;
        Ok(())
    }

    /// Sends a final RESUME to a process that is no longer configured.
    pub async fn release(mut self) {
        let Some(former) = self.to_resume.clone() else { return };
        let address = self.address.clone();
        if let Err(error) = self.resume(&mut Console::new(&former, &address)).await {
            warn!("PgBouncer is no longer configured and could not be resumed: {}", console::at(&address, &error));
        }
    }
}
