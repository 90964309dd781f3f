//! The effective configuration as typed values: what everything above the configuration reads.
//!
//! Layers and their order, spellings and bounds are the business of this module's neighbours; a [`Settings`] value is
//! already merged (dynamic under local under environment, by Patroni's per-key rules) and within bounds.

mod clients;
mod global;
mod postgresql;

pub use clients::{Balance, PgBouncer, Proxy, ProxyProtocol};
pub use global::{Global, STRICT_PLACEHOLDER_NAME, SynchronousMode, Timing};
pub use postgresql::{Bootstrap, ByRole, CustomMethod, PgRole, PgUser, Postgresql, RoleSettings};

use super::store::Store;
use indexmap::IndexMap;
use serde_json::{Map, Value};
use std::path::PathBuf;

/// Everything an agent is told.
#[derive(Clone, Debug, PartialEq)]
pub struct Settings {
    /// `scope`: the cluster's name.
    pub scope: String,
    /// `namespace`.
    pub namespace: String,
    /// `name`: this member's name.
    pub name: String,
    /// Dynamic settings that the rules read.
    pub global: Global,
    /// `restapi`.
    pub restapi: RestApi,
    /// `ctl`: how members and `patronictl` call the REST API.
    pub ctl: Ctl,
    /// The store.
    pub store: Store,
    /// `bootstrap`, when there is such a section.
    pub bootstrap: Option<Bootstrap>,
    /// `postgresql`.
    pub postgresql: Postgresql,
    /// `tags` as written: types and order kept.
    pub tags: Map<String, Value>,
    /// `citus`; `None`: this member belongs to no Citus cluster.
    pub citus: Option<Citus>,
    /// `watchdog`.
    pub watchdog: Watchdog,
    /// `proxy`.
    pub proxy: Proxy,
    /// `pgbouncer`, when there is such a section.
    pub pgbouncer: Option<PgBouncer>,
    /// `log`.
    pub log: Log,
}

/// `citus` (CIT-01).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Citus {
    /// `group`: 0 is the coordinator.
    pub group: u32,
    /// `database`: where the extension is.
    pub database: String,
}

impl Citus {
    /// The group of the coordinator.
    pub const COORDINATOR: u32 = 0;

    /// Whether this is the coordinator's group.
    #[must_use]
    pub fn is_coordinator(&self) -> bool {
        self.group == Self::COORDINATOR
    }
}

/// `restapi` (CFG-20).
#[derive(Clone, Debug, PartialEq)]
pub struct RestApi {
    /// `listen`: host (possibly empty or `*`) and port as written.
    pub listen: String,
    /// `connect_address`: host:port that others use.
    pub connect_address: String,
    /// `authentication`: user and password for unsafe requests.
    pub authentication: Option<BasicAuth>,
    /// `certfile`: PEM; with it the API speaks TLS.
    pub certfile: Option<PathBuf>,
    /// `keyfile`.
    pub keyfile: Option<PathBuf>,
    /// `keyfile_password`.
    pub keyfile_password: Option<Secret>,
    /// `cafile`: CA of client certificates.
    pub cafile: Option<PathBuf>,
    /// `ciphers`, an OpenSSL cipher string.
    pub ciphers: Option<String>,
    /// `verify_client`.
    pub verify_client: VerifyClient,
    /// `allowlist`: addresses, networks and host names that may send unsafe requests; `None`: everybody.
    pub allowlist: Option<Vec<String>>,
    /// `allowlist_include_members`.
    pub allowlist_include_members: bool,
    /// `http_extra_headers`.
    pub http_extra_headers: IndexMap<String, String>,
    /// `https_extra_headers`, on top of the former when TLS is used.
    pub https_extra_headers: IndexMap<String, String>,
    /// `request_queue_size`: backlog of the listening socket, if it is more than the server's own.
    pub request_queue_size: u32,
    /// `server_tokens`: minimal, productonly or original, as written.
    pub server_tokens: String,
    /// `ui`: the page at `/ui` is served.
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
    /// Client certificates are not asked for.
    None,
    /// Checked when given; unsafe requests need one.
    Optional,
    /// Every connection needs one.
    Required,
}

/// User name and password.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BasicAuth {
    /// User name.
    pub username: String,
    /// Password.
    pub password: Secret,
}

/// A text that is never printed.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(String);

impl Secret {
    /// Hides a text.
    #[must_use]
    pub fn new(text: impl Into<String>) -> Self {
        Self(text.into())
    }

    /// The text: for the one place that needs it.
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

/// `ctl` (CFG-21); missing parts are filled from `restapi` as Patroni does.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Ctl {
    /// `authentication`.
    pub authentication: Option<BasicAuth>,
    /// `insecure`: server certificates are not verified.
    pub insecure: bool,
    /// `cacert`.
    pub cacert: Option<PathBuf>,
    /// `certfile`: client certificate.
    pub certfile: Option<PathBuf>,
    /// `keyfile`.
    pub keyfile: Option<PathBuf>,
    /// `keyfile_password`.
    pub keyfile_password: Option<Secret>,
}

/// `watchdog` (WD-*).
#[derive(Clone, Debug, PartialEq)]
pub struct Watchdog {
    /// `mode`: off, automatic or required.
    pub mode: WatchdogMode,
    /// `device`.
    pub device: PathBuf,
    /// `driver`.
    pub driver: String,
    /// `safety_margin` in seconds; -1: half the ttl.
    pub safety_margin: i64,
}

/// `watchdog.mode`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WatchdogMode {
    /// Not used.
    Off,
    /// Used when there is one.
    Automatic,
    /// No leadership without it.
    Required,
}

/// `log` (LOG-*).
#[derive(Clone, Debug, PartialEq)]
pub struct Log {
    /// `type` is json.
    pub json: bool,
    /// `level`.
    pub level: String,
    /// `traceback_level`.
    pub traceback_level: String,
    /// `format`: a %-style text, or for json a list of fields and renamed fields, as written.
    pub format: Value,
    /// `dateformat`; `None`: `YYYY-MM-DD HH:MM:SS,mmm`.
    pub dateformat: Option<String>,
    /// `static_fields` of json.
    pub static_fields: Map<String, Value>,
    /// `max_queue_size`.
    pub max_queue_size: usize,
    /// `dir`; `None`: standard error.
    pub dir: Option<PathBuf>,
    /// `file_num`.
    pub file_num: u32,
    /// `file_size`.
    pub file_size: u64,
    /// `mode` of the files, e.g. 0o644.
    pub mode: Option<u32>,
    /// `loggers`: module to level.
    pub loggers: IndexMap<String, String>,
    /// `deduplicate_heartbeat_logs`.
    pub deduplicate_heartbeat_logs: bool,
}
