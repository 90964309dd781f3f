//! What the repairs share: the host's files, the prompt, and the exclusion of the agent.

use crate::cluster::Cluster;
use crate::config::CtlConfig;
use crate::config::membership::{CONFIG_FILE, directory};
use crate::dcs;
use crate::dcs::raft::storage::node_file;
use crate::dcs::raft::{RaftSettings, recovery};
use crate::membership::{Stage, State};
use crate::setup::host::args::{self, HostArguments};
use crate::setup::host::machine::Machine;
use crate::setup::host::service::Service;
use crate::setup::host::wait::Observer;
use crate::setup::host::{block_on, output, say};
use anyhow::{Context as _, Error, Result, anyhow, bail};
use std::fs::{File, TryLockError};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

#[derive(clap::Args)]
pub struct Options {
    /// The configuration file. The service is stopped and started only for the default
    #[arg(long, value_name = "FILE", default_value = CONFIG_FILE, value_parser = args::path)]
    pub config: PathBuf,
    /// Skip the confirmation prompt, but no check
    #[arg(long)]
    force: bool,
    /// Run the checks and print the plan, without changing anything
    #[arg(long)]
    dry_run: bool,
}

impl Options {
    /// Shows the plan. `false` for a dry run.
    pub(super) fn confirm(&self, steps: &[String]) -> Result<bool> {
        say(format!("This will:\n  {}", steps.join("\n  ")));
        if self.dry_run {
            say("Nothing was changed.");
            return Ok(false);
        }
        if self.force {
            return Ok(true);
        }
        output::confirm().map(|()| true)
    }
}

pub(super) struct Host<'a> {
    pub options: &'a Options,
    pub machine: Machine<'a>,
    pub service: Service,
    pub state: State,
    pub config: CtlConfig,
}

pub(super) fn load_config(file: &Path) -> Result<CtlConfig> {
    CtlConfig::load(Some(file), [], None, dcs::STORES).map_err(Error::from)
}

/// `None` with an external DCS.
pub(super) fn raft_settings(config: &CtlConfig) -> Option<RaftSettings> {
    config.store.as_ref().ok().filter(|store| store.name() == "raft").map(RaftSettings::of)
}

impl Host<'_> {
    pub fn open(options: &Options, work: impl FnOnce(&Host<'_>) -> Result<()>) -> Result<()> {
        let file = options.config.display();
        File::open(&options.config).map_err(|error| anyhow!("cannot read {file}: {error:#}; use sudo, or --config"))?;
        let config = load_config(&options.config)?;
        let dir = directory(&options.config).context("this needs a cluster that `patroni init` created")?;
        let state = State::require(&dir)?;
        let args =
            HostArguments { member: Some(state.name.clone()), config: options.config.clone(), ..Default::default() };
        let machine = Machine::new(&args)?;
        machine.require_user()?;
        work(&Host { options, service: Service::plan(&machine)?, machine, state, config })
    }

    pub fn require_member(&self) -> Result<()> {
        match self.state.stage {
            Stage::Removed => Err(anyhow!("this host was removed from {}; see `patroni leave`", self.state.scope)),
            Stage::Prepared | Stage::Started => Ok(()),
        }
    }

    /// `None` on a witness.
    pub fn data_dir(&self) -> Option<&Path> {
        self.config.tree.get("postgresql")?.get("data_dir")?.as_str().map(Path::new)
    }

    /// The file of this host's node of the embedded store, for its address in this state.
    pub fn node_file(&self, state: &State) -> Option<PathBuf> {
        Some(node_file(&raft_settings(&self.config)?.data_dir, &state.entry().ok()?.raft_address()?))
    }

    /// Stops the agent, and returns the state that it has left. No agent starts until the lock is dropped.
    pub fn stop(&self) -> Result<(File, State)> {
        self.service.control("stop")?;
        let (dir, node) = (&self.machine.dir, self.node_file(&self.state));
        let lock = File::open(dir).with_context(|| format!("{}", dir.display()))?;
        // A program other than the agent, such as `patroni_raft_controller`, locks only the store's file.
        if lock.try_lock().is_err() || self.machine.as_user(|| Ok(node.as_deref().is_some_and(recovery::is_in_use)))? {
            bail!("the agent or another command is running; stop it, and run this command again");
        }
        Ok((lock, State::require(dir)?))
    }

    pub fn until_ready(&self) -> Result<Arc<Cluster>> {
        block_on(async { Observer::new(&self.options.config)?.until_ready(&self.state.name, self.service.log()).await })
    }
}

/// Runs before an agent starts. The result keeps repairs out while it is open.
///
/// # Errors
/// A repair is running, or the configuration would give this host a second vote.
pub fn admit_agent(config: &Path) -> Result<Option<File>> {
    let Some(dir) = directory(config) else { return Ok(None) };
    let Ok(lock) = File::open(&dir) else { return Ok(None) };
    let is_busy = || matches!(lock.try_lock_shared(), Err(TryLockError::WouldBlock));
    if is_busy() {
        // `init` and `join` still hold it when they have just written the configuration.
        std::thread::sleep(Duration::from_secs(2));
    }
    if is_busy() {
        bail!("another patroni command is changing {}; start the agent after it", dir.display());
    }
    // The agent reports files that cannot be read.
    if let (Ok(state), Ok(config)) = (State::require(&dir), load_config(config)) {
        check_address(&state, &config)?;
    }
    Ok(Some(lock))
}

/// A node without a file joins the embedded store as a further voter.
pub(super) fn check_address(state: &State, config: &CtlConfig) -> Result<()> {
    let Some(RaftSettings { self_addr: Some(configured), data_dir, .. }) = raft_settings(config) else { return Ok(()) };
    let Some(known) = state.entry().ok().and_then(|entry| entry.raft_address()) else { return Ok(()) };
    if known == configured || state.stage == Stage::Removed || node_file(&data_dir, &configured).exists() {
        return Ok(());
    }
    Err(anyhow!(
        "raft.self_addr is {configured}, but the cluster knows this host as {known}. Undo the change, or run \
         `patroni set-address ADDRESS`"
    ))
}
