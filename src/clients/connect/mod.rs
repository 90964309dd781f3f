//! `patroni connect`: the proxy on the application's host. It follows the cluster through the REST API alone.
//!
//! A small main process owns the listening sockets. A worker process serves them, and is replaced in a reload.

mod args;
mod ask;
mod follow;
mod identity;
mod knowledge;
mod main_process;
mod memory;
#[cfg(test)]
mod sequence_tests;
mod status;
mod worker;

pub use args::{ConnectArguments, DEFAULT_PORT};

use crate::clock::Clock;
use crate::reports::bulletin::Bulletin;
use memory::Memory;
use std::path::Path;

impl ConnectArguments {
    /// Runs until SIGTERM or SIGINT.
    ///
    /// # Errors
    /// An option is invalid, or a port cannot be opened.
    pub fn run(&self) -> anyhow::Result<()> {
        crate::sys::hangup::hold()?;
        if self.is_worker { worker::run(self) } else { main_process::run(self) }
    }

    /// Asks the members once.
    ///
    /// # Errors
    /// No member responds, or they belong to different clusters.
    pub async fn find_cluster(&self) -> Result<FoundCluster, String> {
        let mut bulletins = ask::Api::new(self, Clock::system()).discover(&self.seeds(), self.scope.as_deref()).await?;
        let memory = Memory::of(&bulletins)?;
        // One of the hosts may be out for a drill.
        bulletins.retain(|it| it.members == memory.roster);
        Ok(FoundCluster { memory, bulletins })
    }

    /// The lines that tell the operator how to connect.
    #[must_use]
    pub fn instructions(&self, cluster: &FoundCluster) -> Vec<String> {
        self.connection_strings(&cluster.memory.certificates)
    }
}

/// The cluster of the members of the command line.
pub struct FoundCluster {
    memory: Memory,
    bulletins: Vec<Bulletin>,
}

impl FoundCluster {
    /// Its name and members, for a message.
    #[must_use]
    pub fn title(&self) -> String {
        self.memory.title()
    }

    /// The content of a file for [`Self::differs_from`].
    ///
    /// # Errors
    /// It cannot be serialized.
    pub fn record(&self) -> serde_json::Result<Vec<u8>> {
        serde_json::to_vec_pretty(&self.memory)
    }

    /// The title of the cluster in such a file, or in the state of a proxy, if it is another one.
    ///
    /// # Errors
    /// The file cannot be read.
    pub fn differs_from(&self, file: &Path) -> std::io::Result<Option<String>> {
        let known = Memory::load(file)?;
        Ok((known.scope.is_some() && !known.is_cluster_of(&self.bulletins)).then(|| known.title()))
    }
}
