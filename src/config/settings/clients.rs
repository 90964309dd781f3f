//! How clients reach the cluster: `proxy` and `pgbouncer`.

use super::Secret;
use crate::config::hba::{Network, Unlisted};
use indexmap::IndexMap;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

/// `proxy`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Proxy {
    /// Host and port.
    pub primary_listen: Option<(String, u16)>,
    /// Host and port.
    pub replica_listen: Option<(String, u16)>,
    /// Host and port.
    pub session_listen: Option<(String, u16)>,
    #[serde(default)]
    pub hold_timeout: Duration,
    /// Names in lower case, by database.
    #[serde(default)]
    pub session_settings: BTreeMap<String, Vec<String>>,
    #[serde(default)]
    pub move_listeners: bool,
    pub max_connections: usize,
    pub wait_timeout: Duration,
    pub connect_timeout: Duration,
    pub agent_timeout: Duration,
    /// In bytes.
    pub max_lag: Option<u64>,
    pub replica_tags: Map<String, Value>,
    pub balance: Balance,
    pub prefer_own_site: bool,
    pub fallback_to_primary: bool,
    /// Empty: every address.
    pub allowlist: Vec<Network>,
    pub unlisted_clients: Unlisted,
    pub allow_loopback: bool,
    pub use_proxy_address: bool,
    pub proxy_protocol: Option<ProxyProtocol>,
}

impl Proxy {
    /// The first argument that makes the binary run as a proxy.
    pub const COMMAND: &str = "run-proxy";

    /// Whether a port is configured.
    #[must_use]
    pub fn is_on(&self) -> bool {
        self.passes_through() || self.session_listen.is_some()
    }

    /// `unlisted_clients`, if a port applies pg_hba.
    #[must_use]
    pub fn client_check(&self) -> Option<Unlisted> {
        let applies = self.session_listen.is_some() || self.passes_through() && !self.use_proxy_address;
        applies.then_some(self.unlisted_clients)
    }

    /// Whether a port is configured that leaves the login to the server.
    #[must_use]
    pub fn passes_through(&self) -> bool {
        self.primary_listen.is_some() || self.replica_listen.is_some()
    }
}

/// `proxy.balance`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Balance {
    /// The replica with the fewest connections.
    LeastConnections,
    /// Always the same replica for the same client address.
    Source,
}

/// `proxy.proxy_protocol`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ProxyProtocol {
    /// The text header.
    V1,
    /// The binary header.
    V2,
}

/// `vip`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Vip {
    pub address: Option<IpAddr>,
    pub interface: Option<String>,
}

/// `pgbouncer`.
#[derive(Clone, Debug, PartialEq)]
pub struct PgBouncer {
    /// Names and options, which may contain a password. Empty: only other members have a PgBouncer.
    pub databases: IndexMap<String, Secret>,
    pub databases_file: PathBuf,
    /// The admin console of each process: host or socket directory, and port.
    pub consoles: Vec<(String, u16)>,
    pub username: String,
    pub password: Option<Secret>,
    pub pause_timeout: Duration,
    pub resume_timeout: Duration,
}
