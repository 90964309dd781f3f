//! The context of every command: the DCS, the members' REST APIs and the console.

use super::CtlError;
use super::console::Console;
use super::groups::{Clusters, Extent};
use crate::clock::Clock;
use crate::cluster::{Cluster, Groups, Member, MemberId, NamedCluster, ScheduleTime};
use crate::config::settings::Ctl;
use crate::dcs::raft::Nodes;
use crate::dcs::{Dcs, DcsError};
use crate::net::http::{HttpClient, HttpError, HttpOptions, HttpRequest, HttpResponse};
use crate::net::tls::{ClientTls, KeyPair, Verify};
use crate::types::address::api_endpoint;
use futures_util::future::LocalBoxFuture;
use hyper::Method;
use jiff::tz::TimeZone;
use serde_json::Value;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

/// The timeout for requests that return immediately.
pub const QUICK: Duration = Duration::from_secs(60);
/// The timeout for requests that return when the operation has finished.
pub const LONG: Duration = Duration::from_secs(3600);

/// Connects to the DCS for a cluster or for one of its groups.
pub type OpenStore = Box<dyn Fn(&str, Option<u32>) -> Result<Arc<dyn Dcs>, CtlError>>;

/// Reads all groups of a cluster.
pub type ReadGroups = Box<dyn Fn(&str) -> LocalBoxFuture<'static, Result<Groups, CtlError>>>;

/// Reads the clusters of this name, or all of the namespace for an empty one.
pub type ReadClusters = Box<dyn Fn(&str) -> LocalBoxFuture<'static, Result<Vec<NamedCluster>, CtlError>>>;

/// Connects to the nodes of the embedded store.
pub type OpenNodes = Box<dyn Fn() -> Result<Nodes, CtlError>>;

/// The parts of the context that come from the configuration.
pub struct Setup {
    /// The configuration file that was read.
    pub file: Option<std::path::PathBuf>,
    /// The default cluster name.
    pub scope: Option<String>,
    /// The member whose configuration this is.
    pub name: Option<String>,
    /// `patroni init` or `patroni join` wrote it, for the embedded store, so `patroni recover` applies.
    pub is_recoverable: bool,
    /// The configuration has the section `proxy`.
    pub has_proxy: bool,
    pub extent: Extent,
    pub ctl: Ctl,
    /// The time timeout of a DCS operation (`retry_timeout`).
    pub time_limit: Duration,
    /// `loop_wait` of the local configuration.
    pub loop_wait: Duration,
    pub open: OpenStore,
    pub groups: ReadGroups,
    pub clusters: ReadClusters,
    pub nodes: OpenNodes,
}

pub struct Context<'a> {
    setup: Setup,
    pub console: &'a mut Console,
    pub clock: Clock,
    http: HttpClient,
    stores: HashMap<(String, Option<u32>), Arc<dyn Dcs>>,
}

impl<'a> Context<'a> {
    /// Does not connect yet.
    #[must_use]
    pub fn new(setup: Setup, console: &'a mut Console) -> Self {
        let http = HttpClient::new(http_options(&setup.ctl)).keeping_connections();
        Self { setup, console, clock: Clock::system(), http, stores: HashMap::new() }
    }

    /// The given cluster name, or else the configured scope.
    ///
    /// # Errors
    /// Neither is set.
    pub fn cluster_name(&self, given: Option<&String>) -> Result<String, CtlError> {
        let name = given.or(self.setup.scope.as_ref()).cloned();
        name.ok_or_else(|| {
            CtlError::message(format!(
                "Missing argument 'CLUSTER_NAME': the configuration has no scope to use instead{}",
                sudo_hint()
            ))
        })
    }

    #[must_use]
    pub fn scope(&self) -> Option<&String> {
        self.setup.scope.as_ref()
    }

    #[must_use]
    pub fn own_name(&self) -> Option<&str> {
        self.setup.name.as_deref()
    }

    #[must_use]
    pub fn config_file(&self) -> Option<&std::path::Path> {
        self.setup.file.as_deref()
    }

    /// Drops the DCS connections. The next ones read the certificate files again.
    pub fn disconnect(&mut self) {
        self.stores.clear();
    }

    /// For requests to several clusters. The login belongs to one, and idle connections would use up the descriptors.
    pub fn drop_login(&mut self) {
        self.http = HttpClient::new(HttpOptions { basic_auth: None, ..http_options(&self.setup.ctl) });
    }

    /// See [`ReadClusters`].
    ///
    /// # Errors
    /// The DCS request failed.
    pub async fn read_clusters(&self, name: &str) -> Result<Vec<NamedCluster>, CtlError> {
        (self.setup.clusters)(name).await
    }

    #[must_use]
    pub fn extent(&self) -> Extent {
        self.setup.extent
    }

    #[must_use]
    pub fn has_proxy(&self) -> bool {
        self.setup.has_proxy
    }

    /// Restricts all later operations to this group.
    pub fn choose_group(&mut self, group: u32) {
        self.setup.extent = Extent::One(group);
    }

    #[must_use]
    pub fn ctl(&self) -> &Ctl {
        &self.setup.ctl
    }

    #[must_use]
    pub fn time_limit(&self) -> Duration {
        self.setup.time_limit
    }

    /// The cluster's `loop_wait`, else the configured one.
    #[must_use]
    pub fn loop_wait(&self, cluster: &Cluster) -> Duration {
        let seconds = cluster.config.as_ref().and_then(|c| c.data.get("loop_wait")).and_then(Value::as_u64);
        seconds.filter(|s| *s > 0).map_or(self.setup.loop_wait, Duration::from_secs)
    }

    /// The cached DCS connection for a cluster. If all groups are selected, that of the coordinator.
    ///
    /// # Errors
    /// The DCS configuration is missing or invalid.
    pub fn store(&mut self, cluster: &str) -> Result<Arc<dyn Dcs>, CtlError> {
        let group = self.setup.extent.main_group();
        let place = (cluster.to_owned(), group);
        if let Some(store) = self.stores.get(&place) {
            return Ok(Arc::clone(store));
        }
        let store = (self.setup.open)(cluster, group)?;
        self.stores.insert(place, Arc::clone(&store));
        Ok(store)
    }

    /// The nodes of the embedded store.
    ///
    /// # Errors
    /// Another DCS is configured.
    pub fn nodes(&self) -> Result<Nodes, CtlError> {
        (self.setup.nodes)()
    }

    /// Reads all selected groups of a cluster.
    ///
    /// # Errors
    /// The DCS request failed.
    pub async fn load_all(&mut self, cluster: &str) -> Result<Clusters, CtlError> {
        match self.setup.extent {
            Extent::All => Ok(Clusters::all((self.setup.groups)(cluster).await?)),
            extent => Ok(Clusters::only(extent, self.load(cluster).await?)),
        }
    }

    /// Reads a cluster. If all groups are selected, reads the coordinator's.
    ///
    /// # Errors
    /// The DCS request failed.
    pub async fn load(&mut self, cluster: &str) -> Result<Cluster, CtlError> {
        let store = self.store(cluster)?;
        store.load(self.setup.time_limit).await.map(Arc::unwrap_or_clone).map_err(store_error)
    }

    /// Sends a request to a member.
    ///
    /// # Errors
    /// The member is unreachable. An HTTP error status is not an error here.
    pub async fn request(
        &self,
        member: &Member,
        method: Method,
        endpoint: &str,
        body: Option<&Value>,
        timeout: Duration,
    ) -> Result<HttpResponse, HttpError> {
        let url = api_endpoint(member.data.api_url.as_deref().unwrap_or_default(), endpoint);
        tracing::debug!("{method} {url}");
        self.http.send(HttpRequest { method, url: &url, body, timeout }).await
    }

    /// Like [`Context::request`], for commands that fail if a member is unreachable.
    ///
    /// # Errors
    /// The message names the member.
    pub async fn call(
        &self,
        member: &Member,
        method: Method,
        endpoint: &str,
        body: Option<&Value>,
        timeout: Duration,
    ) -> Result<HttpResponse, CtlError> {
        let response = self.request(member, method, endpoint, body, timeout).await;
        response.map_err(|e| CtlError::message(format!("member {}: {e}", member.name)))
    }

    /// Like [`Context::call`], for a request that another member at the same address must refuse.
    ///
    /// # Errors
    /// The message names the member.
    pub async fn call_only(
        &self,
        cluster: &str,
        member: &Member,
        method: Method,
        endpoint: &str,
        body: Option<&Value>,
        timeout: Duration,
    ) -> Result<HttpResponse, CtlError> {
        let url = api_endpoint(member.data.api_url.as_deref().unwrap_or_default(), endpoint);
        tracing::debug!("{method} {url}");
        let headers = MemberId::new(member.name.as_str(), Some(cluster)).headers();
        let response = self.http.send_adding(HttpRequest { method, url: &url, body, timeout }, headers).await;
        response.map_err(|e| CtlError::message(format!("member {}: {e}", member.name)))
    }

    /// The wall clock in the local time zone.
    #[must_use]
    pub fn local_now(&self) -> jiff::ZonedDateTime {
        self.clock.wall().to_zoned_datetime(TimeZone::system())
    }

    /// The timestamp that precedes results: with five decimals if `fine`, otherwise in whole seconds.
    #[must_use]
    pub fn timestamp(&self, fine: bool) -> String {
        let now = self.local_now();
        let seconds = now.strftime("%Y-%m-%d %H:%M:%S").to_string();
        if fine { format!("{seconds}.{:05}", now.subsec_nanosecond() / 10_000) } else { seconds }
    }

    /// The time one hour from now, as an example in prompts.
    #[must_use]
    pub fn next_hour(&self) -> String {
        let later = self.local_now().checked_add(jiff::SignedDuration::from_hours(1));
        later.unwrap_or_else(|_| self.local_now()).strftime("%Y-%m-%dT%H:%M").to_string()
    }

    /// Parses `--scheduled`; `None` means now. A time without a zone is local.
    ///
    /// # Errors
    /// The timestamp is invalid.
    pub fn schedule(&self, text: Option<&str>) -> Result<Option<ScheduleTime>, CtlError> {
        let Some(text) = text.filter(|t| !t.is_empty() && *t != "now") else { return Ok(None) };
        let time = ScheduleTime::parse(text).and_then(|t| t.in_zone(&TimeZone::system()));
        time.map(Some).ok_or_else(|| {
            CtlError::message(format!(
                "Unable to parse scheduled timestamp ({text}). It should be in an unambiguous format (e.g. ISO 8601)"
            ))
        })
    }
}

#[must_use]
pub fn store_error(error: DcsError) -> CtlError {
    match error {
        DcsError::Unreachable(reason) | DcsError::Unknown(reason) => CtlError::StoreSilent(reason),
        other => CtlError::message(other.to_string()),
    }
}

/// A further line for a message about a missing setting, if this user cannot read the member's configuration.
#[must_use]
pub fn sudo_hint() -> String {
    let file = crate::config::membership::CONFIG_FILE;
    let is_closed = std::fs::File::open(file).is_err_and(|error| error.kind() == std::io::ErrorKind::PermissionDenied);
    if is_closed { format!("\n{file} is not readable; try sudo") } else { String::new() }
}

fn http_options(ctl: &Ctl) -> HttpOptions {
    let key_pair = ctl.certfile.as_ref().map(|certificate| KeyPair {
        cert: certificate.clone(),
        key: ctl.keyfile.clone(),
        password: ctl.keyfile_password.as_ref().map(|p| p.reveal().to_owned()),
    });
    // With a client certificate, `insecure` skips only the host name check.
    let verify = match (ctl.insecure, &key_pair) {
        (false, _) => Verify::Full,
        (true, Some(_)) => Verify::Chain,
        (true, None) => Verify::None,
    };
    let tls = ClientTls { ca_file: ctl.cacert.clone(), key_pair, ciphers: None, verify };
    let basic_auth = ctl.authentication.as_ref().map(|a| (a.username.clone(), a.password.reveal().to_owned()));
    HttpOptions { tls, basic_auth }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoints_replace_the_path_of_api_url() {
        for (api_url, url) in [
            ("http://127.0.0.1:8008/patroni", "http://127.0.0.1:8008/restart"),
            ("https://[::1]:8008/patroni", "https://[::1]:8008/restart"),
            ("http://h", "http://h/restart"),
        ] {
            assert_eq!(api_endpoint(api_url, "restart"), url);
        }
    }
}
