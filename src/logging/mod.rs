//! Logging as configured by `log.*`: Python's formats, file rotation and a bounded queue.
//!
//! ```no_run
//! # use patroni_host::{clock::Clock, logging};
//! # fn main() -> Result<(), logging::LogError> {
//! let log = logging::init(Clock::system())?; // writes synchronously to standard error
//! // read the configuration, then:
//! // log.configure(&settings.log)?;
//! log.start()?; // starts the writer thread
//! tracing::info!("no action. I am (a), the leader with the lock");
//! patroni_host::critical!("Can't start; there is already a node named '{}' running", "a");
//! log.shutdown(std::time::Duration::from_secs(5))?;
//! # Ok(())
//! # }
//! ```

mod date;
mod file;
mod filter;
mod format;
mod json;
mod layer;
mod level;
mod output;
mod panics;
mod queue;
mod record;

pub use layer::LogLayer;
pub use level::Level;

use crate::clock::Clock;
use crate::config::settings::Log;
use crate::types::Wall;
use output::Output;
use queue::Queue;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tracing_subscriber::layer::SubscriberExt;

/// The exit code when the log writer is stuck at shutdown.
pub const BROKEN_EXIT_CODE: u8 = 5;

/// The counter of lines that were lost because the queue was full.
pub const RECORDS_LOST: &str = "patroni_log_records_lost_total";

/// Logs an event of level CRITICAL; arguments as for `tracing::error!`.
#[macro_export]
macro_rules! critical {
    ($($argument:tt)+) => {
        ::tracing::error!(critical = true, $($argument)+)
    };
}

/// Formats a timestamp in local time like Python's logging default: `2026-01-02 03:04:05,678`.
#[must_use]
pub fn asctime(time: Wall) -> String {
    date::DateFormat::default().write(time)
}

#[derive(Debug, thiserror::Error)]
pub enum LogError {
    #[error("logging is already initialized")]
    Twice,
    /// The file cannot be opened.
    #[error("log file {path}: {reason}")]
    File { path: PathBuf, reason: String },
    #[error("the log writer cannot be started: {0}")]
    Thread(String),
    /// Lines cannot be written. The process should exit with [`BROKEN_EXIT_CODE`].
    #[error("the log writer is stuck")]
    Stuck,
}

/// The handle to this process's log.
#[derive(Clone)]
pub struct Logging {
    shared: Arc<queue::Shared>,
}

/// Initializes logging: level INFO, Patroni's format, written synchronously to standard error.
///
/// # Errors
/// Logging is already initialized.
pub fn init(clock: Clock) -> Result<Logging, LogError> {
    let (layer, logging) = new(clock);
    let subscriber = tracing_subscriber::registry().with(layer);
    tracing::subscriber::set_global_default(subscriber).map_err(|_| LogError::Twice)?;
    Ok(logging)
}

/// Creates a layer for a custom subscriber, and its handle.
#[must_use]
pub fn new(clock: Clock) -> (LogLayer, Logging) {
    let output = Output::standard_error(clock.wall());
    let shared = Arc::new(queue::Shared::new(output));
    (LogLayer::new(clock, shared.clone()), Logging { shared })
}

impl Logging {
    /// Applies the settings, at startup and on each reload. An invalid format is replaced by the default, with a
    /// warning.
    ///
    /// # Errors
    /// The log file cannot be opened. The previous settings stay in effect.
    pub fn configure(&self, log: &Log) -> Result<(), LogError> {
        let warnings = self.shared.configure(log)?;
        tracing::callsite::rebuild_interest_cache();
        for warning in warnings {
            tracing::warn!("{warning}");
        }
        Ok(())
    }

    /// Sends panics to this log, with a backtrace according to `log.traceback_level`.
    pub fn catch_panics(&self) {
        panics::catch(self.shared.clone());
    }

    /// Starts the writer thread. Until then, lines are written synchronously.
    ///
    /// # Errors
    /// The thread cannot be started.
    pub fn start(&self) -> Result<(), LogError> {
        Queue::start(&self.shared)
    }

    /// The number of queued lines.
    #[must_use]
    pub fn queue_size(&self) -> usize {
        self.shared.queue.size()
    }

    /// Lines that were lost since the loss was last reported in the log.
    #[must_use]
    pub fn records_lost(&self) -> u64 {
        self.shared.queue.lost()
    }

    /// Flushes the queue and stops the thread. Later lines are written synchronously.
    ///
    /// # Errors
    /// The queue is full, or writing takes longer than `time_limit`.
    pub fn shutdown(&self, time_limit: Duration) -> Result<(), LogError> {
        self.shared.queue.shutdown(time_limit)
    }
}

#[cfg(test)]
mod logging_tests;
