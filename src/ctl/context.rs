//! The context of every command: the DCS, the members' REST APIs and the console.

use super::CtlError;
use super::console::Console;
use super::groups::{Clusters, Extent};
use crate::api::{audit, rights};
use crate::clock::Clock;
use crate::cluster::{Cluster, Groups, Member, MemberId, NamedCluster, ScheduleTime};
use crate::config::settings::Ctl;
use crate::dcs::raft::Nodes;
use crate::dcs::{Dcs, DcsError};
use crate::net::http::{HttpClient, HttpError, HttpOptions, HttpRequest, HttpResponse};
use crate::net::member_http::command_options;
use crate::reports::audit::{ConfigChange, Entry, Report, USER_HEADER, encode_user};
use crate::types::Mono;
use crate::types::address::api_endpoint;
use futures_util::future::LocalBoxFuture;
use hyper::Method;
use jiff::tz::TimeZone;
use serde_json::{Map, Value};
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
    /// The members stand in for the DCS (`--url`).
    pub is_remote: bool,
    /// When the command began.
    pub started: Mono,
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
    /// The cluster that was read last.
    loaded: Arc<Cluster>,
}

impl<'a> Context<'a> {
    /// Does not connect yet.
    #[must_use]
    pub fn new(setup: Setup, console: &'a mut Console) -> Self {
        let http = HttpClient::new(command_options(&setup.ctl)).keeping_connections();
        Self { setup, console, clock: Clock::system(), http, stores: HashMap::new(), loaded: Arc::default() }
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

    /// Who runs the command, and where.
    #[must_use]
    pub fn user(&self) -> String {
        audit::user(self.own_name())
    }

    #[must_use]
    pub fn is_remote(&self) -> bool {
        self.setup.is_remote
    }

    #[must_use]
    pub fn started(&self) -> Mono {
        self.setup.started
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
        self.http = HttpClient::new(HttpOptions { basic_auth: None, ..command_options(&self.setup.ctl) });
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
            Extent::All => {
                let clusters = Clusters::all((self.setup.groups)(cluster).await?);
                self.loaded = Arc::new(clusters.main.clone());
                Ok(clusters)
            }
            extent => Ok(Clusters::only(extent, self.load(cluster).await?)),
        }
    }

    /// Reads a cluster. If all groups are selected, reads the coordinator's.
    ///
    /// # Errors
    /// The DCS request failed.
    pub async fn load(&mut self, cluster: &str) -> Result<Cluster, CtlError> {
        let store = self.store(cluster)?;
        self.loaded = store.load(self.setup.time_limit).await.map_err(store_error)?;
        Ok(Cluster::clone(&self.loaded))
    }

    /// Enters a change that this command has made in the DCS into the audit record. It takes 2 s at most.
    pub async fn record(&self, cluster: &Cluster, report: Report) {
        audit::report(&self.http, cluster, self.own_name(), report).await;
    }

    /// Like [`Self::record`], for the cluster that was read last.
    pub async fn record_done(&self, action: &str, detail: &str) {
        self.record(&self.loaded, Report::done(action, detail)).await;
    }

    /// Replaces the configuration that `cluster` has, and records that under this action.
    ///
    /// # Errors
    /// `Conflict` if it has changed since.
    pub async fn write_config(
        &self,
        action: &str,
        (store, cluster): (&dyn Dcs, &Cluster),
        data: &Map<String, Value>,
    ) -> Result<(), DcsError> {
        let config =
            cluster.config.as_ref().ok_or_else(|| DcsError::Refused("the config key is missing".to_owned()))?;
        store.write_config(data, Some(config.revision), self.time_limit()).await?;
        if *data != *config.data {
            self.record(cluster, Report::of_config(action, ConfigChange::between(&config.data, data))).await;
        }
        Ok(())
    }

    /// Whether the member's agent accepts named logins. `None` if it does not respond.
    pub async fn knows_logins(&self, member: &Member) -> Option<bool> {
        if member.runs_python() {
            return Some(false);
        }
        let url = api_endpoint(member.data.api_url.as_deref()?, "state");
        let request = HttpRequest { method: Method::GET, url: &url, body: None, timeout: Duration::from_secs(5) };
        // An older agent responds as to a health check.
        Some(self.http.send(request).await.ok()?.json().is_none_or(|body| body.get("patroni").is_none()))
    }

    async fn send(
        &self,
        member: &Member,
        (method, endpoint): (Method, &str),
        body: Option<&Value>,
        timeout: Duration,
        mut headers: Vec<(&'static str, String)>,
    ) -> Result<HttpResponse, HttpError> {
        let url = api_endpoint(member.data.api_url.as_deref().unwrap_or_default(), endpoint);
        tracing::debug!("{method} {url}");
        let has_login = self.ctl().authentication.is_some();
        // This address comes from the cluster, not from the user.
        if self.is_remote() && has_login && !self.ctl().insecure && !url.starts_with("https:") {
            return Err(HttpError::Tls(super::error::unencrypted(&url)));
        }
        headers
            .extend((method != Method::GET && !member.runs_python()).then(|| (USER_HEADER, encode_user(&self.user()))));
        let request = HttpRequest { method: method.clone(), url: &url, body, timeout };
        let mut response = self.http.send_adding(request, headers).await?;
        if response.status == 401 && self.is_remote() {
            if !has_login {
                response.body.extend(b"; give --login");
            } else if self.knows_logins(member).await == Some(false) {
                response.body.extend(format!("; {}", refuses_logins(member)).bytes());
            }
        }
        if member.runs_python() && response.status != 401 {
            self.record_for_python(member, (method.as_str(), endpoint), body, &response).await;
        }
        Ok(response)
    }

    /// Python Patroni keeps no audit record, so another member gets the entry.
    async fn record_for_python(
        &self,
        member: &Member,
        (method, endpoint): (&str, &str),
        body: Option<&Value>,
        response: &HttpResponse,
    ) {
        let body = body.and_then(Value::as_object).cloned().unwrap_or_default();
        let Some((action, detail)) = rights::describe(method, endpoint, &body, member.name.as_str()) else { return };
        let Entry { kind, result, .. } = Entry::default().answered(response.status, &response.text());
        let after = response.json().filter(|_| endpoint == "config");
        let versions = self.loaded.config.as_ref().zip(after.as_ref().and_then(Value::as_object));
        let config = versions.map(|(before, after)| ConfigChange::between(&before.data, after).transition);
        self.record(&self.loaded, Report { kind, result, config, ..Report::done(action.name(), detail) }).await;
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
        self.send(member, (method, endpoint), body, timeout, Vec::new()).await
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
        let headers = MemberId::new(member.name.as_str(), Some(cluster)).headers();
        let response = self.send(member, (method, endpoint), body, timeout, headers).await;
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

/// Says why this member refuses named logins.
#[must_use]
pub fn refuses_logins(member: &Member) -> String {
    let agent = if member.runs_python() { "Python Patroni" } else { "an agent before 0.8" };
    format!("{} runs {agent}, which accepts only the cluster's own login", member.name)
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
