//! All access to the PostgreSQL server, its files and its binaries, behind [`PostgresControl`] and the other
//! traits in `control.rs`.
//!
//! Each operation is a single step with a timeout. The supervisor (`actors/supervisor/`) combines them into jobs.

pub mod archiving;
pub mod backup;
mod blockers;
pub mod claim;
pub mod configuration;
pub mod connection;
mod control;
pub mod data_dir;
pub mod debian;
mod detach;
pub mod files;
mod inspector;
pub mod instance;
pub mod monitoring;
pub mod mpp;
pub mod process;
mod programs;
mod promotion;
pub mod provision;
mod replica;
mod server;
mod server_jobs;
pub mod slots;
#[cfg(test)]
mod test_settings;
mod timelines;
pub mod upgrade;

pub use connection::session::SessionEnd;
pub use control::{
    CallbackControl, CitusControl, DataControl, MonitorControl, OperationControl, PostgresControl, ServerAccess,
    SlotControl, StopControl, SyncControl,
};
pub use server::Server;
pub use timelines::head::TimelineHead;

use crate::cluster::Upstream;
use crate::types::{Lsn, Timeline};

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PgError {
    /// The server does not respond, or rejects connections.
    #[error("{0}")]
    NoConnection(String),
    /// The server is not running, or is starting or stopping.
    #[error("{0}")]
    ServerDown(String),
    #[error("{0}")]
    Sql(String),
    /// A binary or script failed or could not be executed.
    #[error("{0}")]
    Program(String),
    /// A file or directory could not be read or written.
    #[error("{0}")]
    File(String),
    /// The step timed out.
    #[error("{0}")]
    TimedOut(String),
    /// A restore has failed, and must not go on with another repository: its target is ambiguous, or its server fails.
    #[error("{0}")]
    Conclusive(String),
    #[error("cancelled")]
    Cancelled,
}

/// A flag that a job's owner sets to cancel long steps. Running commands get SIGTERM, then SIGKILL after 10 s.
pub type Cancel = tokio::sync::watch::Receiver<bool>;

/// How a server is to be started.
#[derive(Clone, Debug, PartialEq)]
pub enum StartAs {
    /// Without writing recovery files, so the server keeps its previous role.
    Primary,
    /// As a standby.
    Standby {
        /// The server to stream from, if any.
        upstream: Option<Box<Upstream>>,
    },
    /// After a custom bootstrap, with the method's recovery settings until recovery ends.
    CustomRecovery { recovery: indexmap::IndexMap<String, String> },
}

/// The result of pg_rewind.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RewindEnd {
    /// The data directory can now follow the leader.
    Done,
    /// The leader is unreachable or not ready, or the run was cancelled. It can be retried.
    TryAgain(String),
    Failed(String),
}

/// What a leader reported about itself (see `ha::Outcome::LeaderPoint`).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaderPoint {
    /// The leader accepts writes.
    pub read_write: bool,
    /// The timeline from IDENTIFY_SYSTEM.
    pub timeline: Timeline,
    /// The position from IDENTIFY_SYSTEM.
    pub lsn: Lsn,
    /// Lines of TIMELINE_HISTORY: timeline and switch point.
    pub history: Vec<(Timeline, Lsn)>,
}

/// Where a stopped server's WAL ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShutdownPoint {
    /// Location of the shutdown checkpoint.
    pub checkpoint: Lsn,
    /// The position to publish: the preceding WAL switch record if there is one, otherwise the checkpoint.
    pub release: Lsn,
}

/// Runs a step with a cancel flag that is never set.
async fn uncancelled<T, F: Future<Output = T>>(step: impl FnOnce(Cancel) -> F) -> T {
    let (sender, cancel) = tokio::sync::watch::channel(false);
    let result = step(cancel).await;
    drop(sender);
    result
}
