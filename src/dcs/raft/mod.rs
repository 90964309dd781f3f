//! The embedded store: the members themselves keep it, by Raft, and nothing else has to be installed.

mod client;
mod core;
mod election;
mod expiry;
mod host;
mod join_or_create;
mod listener;
mod local_read;
pub mod machine;
mod members;
mod membership;
mod network;
mod node;
mod options;
pub mod protocol;
mod security;
mod serving;
mod settings;
pub mod state;
pub mod storage;
mod store;
mod touch;
pub mod types;
mod watch_leader;
mod watcher;
mod wire;
mod work;

pub use client::Client;
pub use host::Host;
pub(super) use host::end_all;
pub use listener::Listener;
pub use members::{Found, Nodes};
pub use node::{Node, NodeError};
pub use options::NodeOptions;
pub use security::Security;
pub use settings::{KIND, RaftPace, RaftSettings};
pub use wire::Wire;

use super::key_value::KeyValueStore;
use super::{ClientRole, ConnectError, Place};
use crate::clock::Clock;
use crate::config::Store;
use async_trait::async_trait;
use protocol::{Answer, Item, Question};
use std::sync::Arc;
use store::RaftStore;

/// Whoever answers questions: a node in this process.
#[async_trait]
pub trait Service: Send + Sync {
    /// Answers within the question's budget. May be called from any runtime.
    async fn serve(&self, question: Question) -> Answer;

    /// Its revision and the keys that begin so, which no majority has confirmed. `None` while it hears of no majority.
    fn local_items(&self, _prefix: &str) -> Option<(u64, Vec<Item>)> {
        None
    }
}

/// How a question did not get its answer.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TransportError {
    /// It was surely not heard.
    #[error("{0}")]
    NotSent(String),
    /// It was perhaps heard.
    #[error("{0}")]
    Lost(String),
}

/// The way to nodes elsewhere.
#[async_trait]
pub trait Transport: Send + Sync {
    /// Asks the node at this address (`host:port`), and waits as long as the question's budget.
    async fn ask(&self, address: &str, question: &Question) -> Result<Answer, TransportError>;
}

/// The keys of one cluster. A member with an address keeps a node of its own.
pub(super) fn connect(
    place: &Place<'_>,
    store: &Store,
    role: ClientRole<'_>,
    clock: &Clock,
) -> Result<Box<dyn KeyValueStore>, ConnectError> {
    let raft = &RaftSettings::of(store);
    let mut partners = raft.partner_addrs.clone();
    let (own, security) = match (role, &raft.self_addr) {
        (ClientRole::Member(_), Some(address)) => {
            let host = host::host(raft, address, clock)?;
            let security = host.security();
            (Some(host as Arc<dyn Service>), security)
        }
        _ => {
            // The member's node may run in another process, or may not.
            partners.extend(raft.self_addr.clone());
            let security = Security::new(raft).map_err(|error| ConnectError::Invalid(format!("raft: {error}")))?;
            (None, Arc::new(security))
        }
    };
    // Members begin at different partners.
    let start = role.name().unwrap_or_default().bytes().map(usize::from).sum();
    let wire = Arc::new(Wire::new(Arc::clone(&security), clock.clone()));
    let client = Client::new(own, wire, partners, start, clock.clone());
    Ok(Box::new(RaftStore::new(place.keys(), place.ttl, client, security, clock.clone())))
}

#[cfg(test)]
mod wire_tests;
