//! Extensions that distribute tables over groups of servers ("massively parallel processing" in Patroni). Citus is the
//! only one.

mod citus;

use super::PgError;
use super::instance::Instance;
use crate::reports::{NodeRow, NodeStep};
use async_trait::async_trait;
use std::time::Duration;

/// The extension's node table. It has its own session, because a transaction may stay open while clients are blocked.
/// Dropping it rolls the transaction back.
#[async_trait(?Send)]
pub trait NodeTable {
    /// All rows, including the changes of an open transaction.
    async fn rows(&self) -> Result<Vec<NodeRow>, PgError>;

    /// Begins a transaction. The server aborts it after `limit` of inactivity, so that a hung agent does not block
    /// clients.
    async fn begin(&self, limit: Duration) -> Result<(), PgError>;

    /// Executes a step. Statements that block it are cancelled after `cooldown`.
    async fn apply(&self, step: &NodeStep, cooldown: Duration) -> Result<(), PgError>;

    async fn commit(&self) -> Result<(), PgError>;

    async fn rollback(&self) -> Result<(), PgError>;
}

/// The node table in a database of the local server.
///
/// # Errors
/// The server does not respond, or lacks the database.
pub async fn node_table(instance: &Instance, database: &str) -> Result<Box<dyn NodeTable>, PgError> {
    Ok(Box::new(citus::Nodes::open(instance, database).await?))
}

/// Creates this database and its extension, as far as they are missing.
///
/// # Errors
/// The extension is not installed, or a statement fails.
pub async fn prepare(instance: &Instance, database: &str) -> Result<(), PgError> {
    match &instance.settings().citus {
        Some(settings) => citus::prepare(instance, settings, database).await,
        None => Ok(()),
    }
}

/// Sets up a new cluster as a group of a distributed cluster, if that is configured.
///
/// # Errors
/// As for [`prepare`].
pub async fn bootstrap(instance: &Instance) -> Result<(), PgError> {
    for database in instance.settings().citus.iter().flat_map(|citus| &citus.databases) {
        prepare(instance, database).await?;
    }
    Ok(())
}
