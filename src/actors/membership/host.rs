//! What the membership actor needs from its host, and the parts that an agent and a witness share.

use crate::clock::Clock;
use crate::config::Store;
use crate::dcs::raft::{Nodes, RaftSettings};
use crate::membership::{MembershipError, State};
use crate::postgres::connection::sql_error::SqlError;
use crate::postgres::provision::password::Commit;
use async_trait::async_trait;
use std::path::{Path, PathBuf};
use std::time::Duration;

const DISK_TIMEOUT: Duration = Duration::from_secs(30);
const VOTE_TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Debug, thiserror::Error)]
pub enum HostError {
    #[error(transparent)]
    Files(#[from] MembershipError),
    #[error("access to {} timed out; check its disk", .0.display())]
    DiskHangs(PathBuf),
    #[error("the new files are not in effect: {0}")]
    NotReloaded(String),
    #[error("a statement has failed: {0}")]
    Sql(#[from] SqlError),
    #[error("cannot remove the vote of {address}: {reason}")]
    Vote { address: String, reason: String },
    #[error(transparent)]
    Backups(#[from] crate::postgres::PgError),
    #[error("a witness cannot do the work of a leader")]
    NoServer,
}

/// Work on the state. It may block.
pub trait StateWork<T>: FnOnce(State) -> Result<T, MembershipError> + Send + 'static {}

impl<T, F: FnOnce(State) -> Result<T, MembershipError> + Send + 'static> StateWork<T> for F {}

#[async_trait(?Send)]
pub trait Host: 'static {
    async fn read<T: Send + 'static>(&self, work: impl StateWork<T>) -> Result<T, HostError>;
    /// Saves the result durably, with the files that are derived from it.
    async fn update(&self, work: impl StateWork<State>) -> Result<(), HostError>;
    /// Returns when every service of this host has confirmed that it uses the files of this version.
    async fn reload(&self, version: u64) -> Result<(), HostError>;
    /// Gives the superuser the password that is in effect on this host.
    async fn set_password(&self, commit: Commit) -> Result<(), HostError>;
    async fn end_replication(&self, member: &str) -> Result<(), HostError>;
    async fn remove_vote(&self, address: &str) -> Result<(), HostError>;
    /// Only a server has any.
    async fn erase_backup_secrets(&self) -> Result<(), HostError> {
        Ok(())
    }
    /// Shuts the process down cleanly.
    fn stop(&self);
}

/// Runs `work` with the state in this directory, on a thread that may block.
pub(super) async fn read<T: Send + 'static>(dir: &Path, work: impl StateWork<T>) -> Result<T, HostError> {
    // After a timeout the earlier call may still be writing.
    static TURN: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());
    let owned = dir.to_owned();
    let working = async {
        let turn = TURN.lock().await;
        let blocking = move || {
            let _turn = turn;
            work(State::require(&owned)?)
        };
        tokio::task::spawn_blocking(blocking).await
    };
    match tokio::time::timeout(DISK_TIMEOUT, working).await {
        Ok(Ok(result)) => Ok(result?),
        _ => Err(HostError::DiskHangs(dir.to_owned())),
    }
}

pub(super) async fn update(dir: &Path, work: impl StateWork<State>) -> Result<(), HostError> {
    let owned = dir.to_owned();
    read(dir, move |state| work(state)?.save(&owned).map(drop)).await
}

/// A refusal is retried until the step's timeout, because an election in the store looks the same.
pub(super) async fn remove_vote(store: &Store, clock: &Clock, address: &str) -> Result<(), HostError> {
    let failed = |reason: String| HostError::Vote { address: address.to_owned(), reason };
    let nodes = Nodes::new(&RaftSettings::of(store), clock).map_err(|error| failed(error.to_string()))?;
    nodes.remove(address, VOTE_TIMEOUT).await.map(drop).map_err(|error| failed(error.to_string()))
}
