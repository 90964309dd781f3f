//! `patroni test-webhook`.

use super::webhook::send;
use crate::clock::Clock;
use crate::config::Config;
use crate::config::environment::{CONFIGURATION, text_variables};
use crate::config::membership::CONFIG_FILE;
use crate::dcs;
use crate::diagnosis::incident::post::Content;
use clap::Parser;
use std::io::Write;
use std::path::{Path, PathBuf};

/// Send a test message to webhook.url, as the agent would. Exits with 0 if the receiver accepts it.
#[derive(Parser)]
#[command(name = "patroni test-webhook", bin_name = "patroni test-webhook", max_term_width = 80)]
pub struct WebhookTest {
    /// The agent's configuration. Default: PATRONI_CONFIGURATION, then /etc/patroni/patroni.yml
    configfile: Option<PathBuf>,
}

impl WebhookTest {
    /// Returns the exit code.
    #[must_use]
    pub fn run(&self) -> u8 {
        let result = self.post();
        let shown = match &result {
            Ok(id) => writeln!(std::io::stdout(), "The webhook has accepted {id}"),
            Err(reason) => writeln!(std::io::stderr(), "{reason}"),
        };
        u8::from(result.is_err() || shown.is_err())
    }

    fn post(&self) -> Result<String, String> {
        let default =
            Some(Path::new(CONFIG_FILE)).filter(|it| it.exists() && std::env::var_os(CONFIGURATION).is_none());
        let loaded = Config::load(self.configfile.as_deref().or(default), text_variables(), dcs::STORES);
        let settings = loaded.map_err(|error| error.to_string())?.0.settings();
        let id = format!("test-{}", Clock::system().wall().as_microsecond());
        let runtime =
            tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(|it| it.to_string())?;
        let result = runtime.block_on(send(&settings, &id, Content::Test));
        // Do not wait for a hung name lookup.
        runtime.shutdown_background();
        result.map_err(|reason| format!("The test has failed: {reason}; check webhook.url and webhook.format"))?;
        Ok(id)
    }
}
