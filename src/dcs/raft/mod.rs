//! The embedded store: a DCS that the members run themselves, using Raft.

mod client;
mod core;
mod election;
mod expiry;
mod host;
mod join_or_create;
mod listener;
pub mod machine;
mod members;
mod membership;
mod network;
mod node;
mod options;
pub mod protocol;
pub mod quorum;
pub mod recovery;
mod renewals;
mod security;
mod serving;
mod settings;
mod spares;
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
pub use security::{REMOVED, Security};
pub use settings::{KIND, RaftPace, RaftSettings};
pub use wire::Wire;

use super::key_value::{KeyValueDcs, KeyValueStore};
use super::{ClientRole, ConnectError, Dcs, Scope};
use crate::clock::Clock;
use crate::cluster::Keys;
use crate::config::Store;
use async_trait::async_trait;
use protocol::{Envelope, Response};
use std::sync::Arc;
use store::RaftStore;

/// A node in this process that serves requests.
#[async_trait]
pub trait Service: Send + Sync {
    /// Responds within the request's timeout. May be called from any runtime.
    async fn serve(&self, envelope: Envelope) -> Response;

    /// Takes over the settings that a reload can change.
    fn adopt(&self, _raft: &RaftSettings) {}
}

/// Why a request got no response.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TransportError {
    /// It was certainly not received.
    #[error("{0}")]
    NotSent(String),
    /// It may have been received.
    #[error("{0}")]
    Lost(String),
}

/// Sends requests to remote nodes.
#[async_trait]
pub trait Transport: Send + Sync {
    /// Sends a request to `address` (`host:port`), and waits for the response within the request's timeout.
    async fn ask(&self, address: &str, envelope: &Envelope) -> Result<Response, TransportError>;
}

/// Creates the client. A member with `self_addr` also runs a node.
pub(super) fn connect(
    place: &Scope<'_>,
    store: &Store,
    role: ClientRole<'_>,
    clock: &Clock,
) -> Result<Box<dyn KeyValueStore>, ConnectError> {
    let raft = &RaftSettings::of(store);
    let mut partners = raft.partner_addrs.clone();
    let (own, security) = match (role, &raft.self_addr) {
        (ClientRole::Member(_), Some(address)) => {
            // PostgreSQL writes this file when it starts, and backups omit it.
            let vote_after = place.joined_data_dir.map(|dir| dir.join("postmaster.opts")).filter(|file| !file.exists());
            let host = host::host(raft, address, vote_after, clock)?;
            let security = host.security();
            (Some(host as Arc<dyn Service>), security)
        }
        _ => {
            // The member's node may be running in another process.
            partners.extend(raft.self_addr.clone());
            let security = Security::new(raft).map_err(|error| ConnectError::Invalid(format!("raft: {error}")))?;
            (None, Arc::new(security))
        }
    };
    // Members start at different partners.
    let start = role.name().unwrap_or_default().bytes().map(usize::from).sum();
    let wire = Arc::new(Wire::new(Arc::clone(&security), clock.clone()));
    let mut client = Client::new(own, wire, partners, start, clock.clone());
    if let (ClientRole::Guest, Some(address)) = (role, &raft.self_addr) {
        client.start_nearby(address);
    }
    Ok(Box::new(RaftStore::new(place.keys(), place.ttl, client, security, clock.clone())))
}

/// A session that reaches the nodes through `client`, whose transport need not be the network.
#[must_use]
pub fn session(keys: &Keys, name: Option<&str>, client: Client, security: Security, clock: Clock) -> Arc<dyn Dcs> {
    let ttl = crate::config::DynamicConfig::default().ttl;
    let store = RaftStore::new(keys.clone(), ttl, client, Arc::new(security), clock.clone());
    Arc::new(KeyValueDcs::new(Box::new(store), keys.clone(), name, clock))
}

#[cfg(test)]
mod wire_tests;
