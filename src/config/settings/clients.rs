//! How clients reach the cluster: `proxy` and `pgbouncer`.

use super::Secret;
use indexmap::IndexMap;
use serde_json::{Map, Value};
use std::path::PathBuf;
use std::time::Duration;

/// `proxy`.
#[derive(Clone, Debug, PartialEq)]
pub struct Proxy {
    /// `primary_listen`: host and port.
    pub primary_listen: Option<(String, u16)>,
    /// `replica_listen`: host and port.
    pub replica_listen: Option<(String, u16)>,
    /// `max_connections`.
    pub max_connections: usize,
    /// `wait_timeout`.
    pub wait_timeout: Duration,
    /// `connect_timeout`.
    pub connect_timeout: Duration,
    /// `max_lag` in bytes.
    pub max_lag: Option<u64>,
    /// `replica_tags`.
    pub replica_tags: Map<String, Value>,
    /// `balance`.
    pub balance: Balance,
    /// `fallback_to_primary`.
    pub fallback_to_primary: bool,
    /// `allow_loopback`.
    pub allow_loopback: bool,
    /// `use_proxy_address`.
    pub use_proxy_address: bool,
    /// `proxy_protocol`.
    pub proxy_protocol: Option<ProxyProtocol>,
}

impl Proxy {
    /// Whether it has a port.
    #[must_use]
    pub fn is_on(&self) -> bool {
        self.primary_listen.is_some() || self.replica_listen.is_some()
    }
}

/// `proxy.balance`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Balance {
    /// The replica with the fewest connections.
    LeastConnections,
    /// The same replica for the same client address.
    Source,
}

/// `proxy.proxy_protocol`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProxyProtocol {
    /// The text header.
    V1,
    /// The binary header.
    V2,
}

/// `pgbouncer`.
#[derive(Clone, Debug, PartialEq)]
pub struct PgBouncer {
    /// `databases`: names and options, which may hold a password. Empty: only other members have a PgBouncer.
    pub databases: IndexMap<String, Secret>,
    /// `databases_file`.
    pub databases_file: PathBuf,
    /// `host`.
    pub host: String,
    /// `port`.
    pub port: u16,
    /// `username`.
    pub username: String,
    /// `password`.
    pub password: Option<Secret>,
    /// `pause_timeout`.
    pub pause_timeout: Duration,
    /// `resume_timeout`.
    pub resume_timeout: Duration,
}
