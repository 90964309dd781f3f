//! The effective configuration as typed values, read by all higher layers.
//!
//! A [`Settings`] value is already merged (environment over local over dynamic, by Patroni's per-key rules) and within
//! bounds.

mod clients;
mod global;
mod postgresql;

pub use clients::{Balance, PgBouncer, Proxy, ProxyProtocol, Vip};
pub use global::{CrossSite, DynamicConfig, STRICT_PLACEHOLDER_NAME, STRICT_REMEDY, SynchronousMode, Timing};
pub use postgresql::{Bootstrap, ByRole, CustomMethod, PgRole, PgUser, Postgresql, RoleSettings};

use super::store::Store;
use indexmap::IndexMap;
use serde_json::{Map, Value};
use std::path::PathBuf;

#[derive(Clone, Debug, PartialEq)]
pub struct Settings {
    /// The cluster name.
    pub scope: String,
    pub namespace: String,
    /// This member's name.
    pub name: String,
    /// Dynamic settings that the rules read.
    pub global: DynamicConfig,
    /// The data centre or zone of this member.
    pub site: Option<String>,
    /// Reload when a certificate file changes.
    pub reload_certificates: bool,
    pub restapi: RestApi,
    /// How members and `patronictl` call the REST API.
    pub ctl: Ctl,
    pub store: Store,
    pub bootstrap: Option<Bootstrap>,
    pub postgresql: Postgresql,
    /// As written, with types and order preserved.
    pub tags: Map<String, Value>,
    /// `None`: this member is not in a Citus cluster.
    pub citus: Option<Citus>,
    pub watchdog: Watchdog,
    pub proxy: Proxy,
    pub vip: Vip,
    pub pgbouncer: Option<PgBouncer>,
    pub webhook: Webhook,
    pub backup: super::backup::Backup,
    pub log: Log,
    pub membership: MembershipSettings,
    pub local_names: LocalNames,
}

/// The keys of `postgresql` and the server parameters that the local configuration sets, in lower case. The dynamic
/// configuration cannot change them.
#[derive(Clone, Debug, Default)]
pub struct LocalNames(pub std::collections::BTreeSet<String>);

/// Settings with the same values are equal, wherever these come from.
impl PartialEq for LocalNames {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Webhook {
    pub url: Option<Secret>,
    pub format: WebhookFormat,
    /// The values are marked as sensitive.
    pub headers: hyper::HeaderMap,
    pub cacert: Option<PathBuf>,
    pub use_proxy: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum WebhookFormat {
    #[default]
    Json,
    Slack,
    Alertmanager,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MembershipSettings {
    /// `None` unless `patroni init` created the cluster.
    pub dir: Option<PathBuf>,
    /// The version of the `membership` key that these settings reflect.
    pub version: u64,
    /// This member has the role `reporting`.
    pub is_reporting: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Citus {
    /// 0 is the coordinator.
    pub group: u32,
    /// The databases that have the extension: at least one, without duplicates.
    pub databases: Vec<String>,
}

impl Citus {
    pub const COORDINATOR: u32 = 0;

    #[must_use]
    pub fn is_coordinator(&self) -> bool {
        self.group == Self::COORDINATOR
    }
}

#[derive(Clone, Debug, PartialEq)]
pub struct RestApi {
    /// Host (possibly empty or `*`) and port, as written.
    pub listen: String,
    /// The `host:port` that other members use.
    pub connect_address: String,
    /// Required for unsafe requests.
    pub authentication: Option<BasicAuth>,
    /// Also accepted for the user of `authentication`.
    pub alternate_password: Option<Secret>,
    /// A PEM file; enables TLS.
    pub certfile: Option<PathBuf>,
    pub keyfile: Option<PathBuf>,
    pub keyfile_password: Option<Secret>,
    /// The CA for client certificates.
    pub cafile: Option<PathBuf>,
    /// An OpenSSL cipher string.
    pub ciphers: Option<String>,
    pub verify_client: VerifyClient,
    /// Addresses, networks and host names that may send unsafe requests; `None`: any client.
    pub allowlist: Option<Vec<String>>,
    pub allowlist_include_members: bool,
    pub http_extra_headers: IndexMap<String, String>,
    /// Added to `http_extra_headers` when TLS is used.
    pub https_extra_headers: IndexMap<String, String>,
    /// The listen backlog, if larger than the server's default.
    pub request_queue_size: u32,
    pub handshake_timeout: std::time::Duration,
    pub request_timeout: std::time::Duration,
    /// In bytes.
    pub max_request_body_size: u32,
    /// `minimal`, `productonly` or `original`, as written.
    pub server_tokens: String,
    /// Whether `/ui` is served.
    pub ui: bool,
}

impl RestApi {
    /// `http://host:port/patroni` or `https://...`: the member's `api_url`.
    #[must_use]
    pub fn api_url(&self) -> String {
        let scheme = if self.certfile.is_some() { "https" } else { "http" };
        format!("{scheme}://{}/patroni", self.connect_address)
    }
}

/// `restapi.verify_client`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VerifyClient {
    /// Client certificates are not requested.
    None,
    /// Verified if presented; required for unsafe requests.
    Optional,
    /// Required for every connection.
    Required,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BasicAuth {
    pub username: String,
    pub password: Secret,
}

/// A string that is never printed.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(String);

impl Secret {
    #[must_use]
    pub fn new(text: impl Into<String>) -> Self {
        Self(text.into())
    }

    /// Call this only where the value itself is needed.
    #[must_use]
    pub fn reveal(&self) -> &str {
        &self.0
    }
}

impl std::fmt::Debug for Secret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("***")
    }
}

/// `ctl`, with defaults from `restapi` as in Patroni.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Ctl {
    pub authentication: Option<BasicAuth>,
    /// Skip verification of server certificates.
    pub insecure: bool,
    pub cacert: Option<PathBuf>,
    /// The client certificate.
    pub certfile: Option<PathBuf>,
    pub keyfile: Option<PathBuf>,
    pub keyfile_password: Option<Secret>,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Watchdog {
    pub mode: WatchdogMode,
    pub device: PathBuf,
    pub driver: String,
    /// In seconds; -1: half of `ttl`.
    pub safety_margin: i64,
}

/// `watchdog.mode`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WatchdogMode {
    Off,
    /// Used if available.
    Automatic,
    /// A member without a watchdog cannot be the leader.
    Required,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Log {
    pub json: bool,
    pub level: String,
    pub traceback_level: String,
    /// A %-style format string or, for JSON, a list of optionally renamed fields.
    pub format: Value,
    /// `None`: `YYYY-MM-DD HH:MM:SS,mmm`.
    pub dateformat: Option<String>,
    /// Added to every JSON line.
    pub static_fields: Map<String, Value>,
    pub max_queue_size: usize,
    /// `None`: standard error.
    pub dir: Option<PathBuf>,
    pub file_num: u32,
    pub file_size: u64,
    /// The mode of the log files, such as 0o644.
    pub mode: Option<u32>,
    /// The level per module.
    pub loggers: IndexMap<String, String>,
    pub deduplicate_heartbeat_logs: bool,
}
