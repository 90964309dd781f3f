//! `patroni connect`: the proxy on the application's host. It follows the cluster through the REST API alone.
//!
//! A small main process owns the listening sockets. A worker process serves them, and is replaced in a reload.

mod args;
mod ask;
mod choice;
mod follow;
mod main_process;
mod memory;
mod status;
mod worker;

pub use args::{ConnectArguments, DEFAULT_PORT};

use crate::clock::Clock;

impl ConnectArguments {
    /// Runs until SIGTERM or SIGINT.
    ///
    /// # Errors
    /// An option is invalid, or a port cannot be opened.
    pub fn run(&self) -> anyhow::Result<()> {
        crate::sys::hangup::hold()?;
        if self.is_worker { worker::run(self) } else { main_process::run(self) }
    }

    /// Asks the members once, and returns the lines that tell the operator how to connect.
    ///
    /// # Errors
    /// No member responds.
    pub async fn instructions(&self) -> Result<Vec<String>, String> {
        let found = ask::Api::new(self, Clock::system()).discover(&self.seeds(), self.scope.as_deref()).await?;
        Ok(self.connection_strings(&found.certificates))
    }
}
