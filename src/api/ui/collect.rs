//! Queries the members for the data of the page. Only a viewer's request, a scrape or the webhook starts any work here.

use super::cache::{Cache, Timing};
use super::{origin, overview};
use crate::api::{Facts, Freshness, Gateway, MemberRequest, facts, status};
use crate::cluster::{Cluster, Groups, Member};
use crate::dcs::raft::quorum::Quorum;
use crate::diagnosis::doctor::DcsReport;
use crate::diagnosis::incident::{FindingReports, incidents};
use crate::diagnosis::response::Response;
use crate::net::HttpResponse;
use crate::reports::{MemberStatus, PageStatus};
use crate::types::Mono;
use futures_util::future::join_all;
use parking_lot::Mutex;
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Semaphore, SemaphorePermit};

/// Requests for data that may be open at once. The other connections stay free for health checks.
const MAX_REQUESTS: usize = 64;
/// Timeout of a request to a member, as in the leader race.
const MEMBER_TIMEOUT: Duration = Duration::from_secs(2);
const DOCTOR_TIMEOUT: Duration = Duration::from_secs(10);
const SERVER_AGE: Duration = Duration::from_millis(100);
const SERVER_TIMEOUT: Duration = Duration::from_millis(500);
/// Keeps the status requests of a large cluster to 40 a second.
const AGE_PER_MEMBER: Duration = Duration::from_millis(25);

const MAX_INCIDENTS: usize = 5;
/// A scrape starts the checks again after the first time, and omits their findings after the second.
const RECHECK_AFTER: Duration = Duration::from_secs(10);
const FINDINGS_EXPIRE: Duration = Duration::from_secs(330);

const OVERVIEW: Timing = timing(200, 4000, 4000);
const STATUS: Timing = timing(200, 2200, 150);
const GROUPS: Timing = timing(1000, 1000, 100);
const DOCTOR: Timing = timing(15_000, 300, 0);
const HISTORY: Timing = timing(300, 2200, 2200);

const fn timing(max_age: u64, first_wait: u64, wait: u64) -> Timing {
    Timing {
        max_age: Duration::from_millis(max_age),
        first_wait: Duration::from_millis(first_wait),
        wait: Duration::from_millis(wait),
    }
}

#[derive(Clone, Copy, Debug)]
enum Query {
    Status,
    Doctor,
    History,
}

/// Where a request about a member goes.
#[derive(Clone, Debug)]
pub enum Destination {
    Local,
    /// The origin of another agent; `None` if the DCS has no usable address.
    Remote(Option<String>),
}

/// The data of the page.
pub struct Collector {
    gateway: Arc<dyn Gateway>,
    requests: Semaphore,
    overview: Cache<String>,
    groups: Cache<Option<Arc<Groups>>>,
    dcs: Cache<Option<DcsReport>>,
    responses: Cache<Response>,
    /// When a scrape last started the checks, and the newest findings.
    scraped: Mutex<Option<(Mono, Vec<Value>)>>,
}

impl Collector {
    pub fn new(gateway: Arc<dyn Gateway>) -> Arc<Self> {
        let clock = gateway.clock().clone();
        Arc::new(Self {
            gateway,
            requests: Semaphore::new(MAX_REQUESTS),
            overview: Cache::new(clock.clone()),
            groups: Cache::new(clock.clone()),
            dcs: Cache::new(clock.clone()),
            responses: Cache::new(clock),
            scraped: Mutex::default(),
        })
    }

    /// `None`: too many requests are open.
    pub fn admit(&self) -> Option<SemaphorePermit<'_>> {
        self.requests.try_acquire().ok()
    }

    /// The body of GET /ui/state.
    pub async fn overview(self: &Arc<Self>) -> Option<String> {
        let this = Arc::clone(self);
        self.overview.get("", OVERVIEW, async move { this.collect().await.to_string() }).await
    }

    /// Whether this member reports the findings of its cluster or Citus group.
    fn runs_checks(&self) -> bool {
        let snapshot = self.gateway.snapshot();
        let Some((cluster, _)) = &snapshot.cluster else { return false };
        FindingReports::is_assigned(&snapshot.settings.name, cluster, &self.gateway.notes())
    }

    /// The findings for GET /metrics. A scrape does not wait for other members, so it starts the checks for the next one.
    pub fn last_findings(self: &Arc<Self>) -> Vec<Value> {
        let (mut scraped, now) = (self.scraped.lock(), self.gateway.clock().mono());
        let last = scraped.take().filter(|(started, _)| now.since(*started) < FINDINGS_EXPIRE);
        if !self.runs_checks() {
            return Vec::new();
        }
        let recent = last.as_ref().map(|(started, _)| *started).filter(|started| now.since(*started) < RECHECK_AFTER);
        if recent.is_none() {
            let this = Arc::clone(self);
            tokio::task::spawn_local(async move {
                let found = this.findings().await.unwrap_or_default();
                *this.scraped.lock() = Some((now, found));
            });
        }
        let found = last.map(|(_, found)| found).unwrap_or_default();
        *scraped = Some((recent.unwrap_or(now), found.clone()));
        found
    }

    /// The findings of this member's cluster or Citus group.
    pub async fn findings(&self) -> Option<Vec<Value>> {
        let latest = self.gateway.latest();
        if latest.is_removed {
            return None;
        }
        if latest.store_failed {
            let text = "the DCS does not respond";
            return Some(vec![
                json!({"check": "store", "member": null, "grade": "critical", "text": text, "advice": ""}),
            ]);
        }
        let cluster = Arc::clone(&self.gateway.snapshot().cluster.as_ref()?.0);
        // The checks are far apart, so a cached status would be out of date.
        let status = Timing { wait: STATUS.first_wait, ..STATUS };
        let doctor = Timing { first_wait: DOCTOR_TIMEOUT, wait: DOCTOR_TIMEOUT, ..DOCTOR };
        self.group(self.own_group(), &cluster, status, doctor).await.get("findings")?.as_array().cloned()
    }

    /// A member's response to GET /ui/history.
    pub async fn history(&self, destination: Destination) -> Option<Response> {
        self.ask(destination, Query::History, HISTORY).await
    }

    /// Looks a member up in the DCS view, so that a client cannot choose the address of a request.
    pub async fn find(&self, group: Option<u32>, name: &str) -> Option<Destination> {
        let group = group.or(self.own_group());
        if self.is_local(group, name) {
            return Some(Destination::Local);
        }
        let (_, cluster) = self.clusters().await.0.into_iter().find(|(number, _)| *number == group)?;
        Some(self.destination(group, cluster.member(name)?))
    }

    async fn collect(&self) -> Value {
        let (clusters, complete) = self.clusters().await;
        let count: usize = clusters.iter().map(|(_, cluster)| cluster.members.len()).sum();
        let max_age = STATUS.max_age.max(AGE_PER_MEMBER * u32::try_from(count).unwrap_or(u32::MAX));
        let groups =
            clusters.iter().map(|(group, cluster)| self.group(*group, cluster, Timing { max_age, ..STATUS }, DOCTOR));
        let groups = join_all(groups).await;
        let snapshot = self.gateway.snapshot();
        let settings = &snapshot.settings;
        let is_expired = Facts::new(Arc::clone(&snapshot), None, self.gateway.clock().mono()).cluster.is_none();
        json!({
            "scope": settings.scope,
            "name": settings.name,
            "group": self.own_group(),
            "time": self.gateway.clock().wall().as_millisecond(),
            "login": settings.restapi.authentication.is_some(),
            "store_failed": is_expired || !complete || self.gateway.latest().store_failed,
            "store_seen": snapshot.dcs_last_seen.map(|at| at.as_millisecond()),
            "groups": groups,
            "incidents": incidents(&self.gateway.notes()).iter().rev().take(MAX_INCIDENTS).collect::<Vec<_>>(),
        })
    }

    async fn group(&self, group: Option<u32>, cluster: &Cluster, status: Timing, doctor: Timing) -> Value {
        let all = |query, timing| {
            join_all(cluster.members.iter().map(move |m| self.ask(self.destination(group, m), query, timing)))
        };
        let gateway = Arc::clone(&self.gateway);
        let dcs = self.dcs.get("", doctor, async move { gateway.check_dcs().await });
        let (statuses, checkups, dcs) = tokio::join!(all(Query::Status, status), all(Query::Doctor, doctor), dcs);
        let dcs = DcsReport { quorum: Quorum::latest(), ..dcs.flatten().unwrap_or_default() };
        let now = self.gateway.clock().wall();
        let late = || Response { result: Err("timed out".to_owned()), asked: now, answered: now };
        let statuses: Vec<Response> = statuses.into_iter().map(|response| response.unwrap_or_else(late)).collect();
        overview::group(&self.gateway.snapshot().settings.scope, group, cluster, &statuses, &checkups, dcs, now)
    }

    /// The clusters by Citus group, and whether the list is complete. This member's group comes from the last cycle,
    /// because viewers must not delay the session that renews the leader key.
    async fn clusters(&self) -> (Vec<(Option<u32>, Arc<Cluster>)>, bool) {
        let (own, gateway) = (self.own_group(), Arc::clone(&self.gateway));
        let groups = match own {
            Some(_) => self.groups.get("", GROUPS, async move { gateway.load_groups().await.map(Arc::new) }).await,
            None => None,
        };
        let groups = groups.flatten();
        let others = groups.iter().flat_map(|groups| groups.iter()).filter(|(group, _)| Some(**group) != own);
        let mut clusters: Vec<_> = others.map(|(group, cluster)| (Some(*group), Arc::new(cluster.clone()))).collect();
        clusters.extend(self.gateway.snapshot().cluster.as_ref().map(|(cluster, _)| (own, Arc::clone(cluster))));
        clusters.sort_by_key(|(group, _)| *group);
        (clusters, own.is_none() || groups.is_some())
    }

    fn own_group(&self) -> Option<u32> {
        self.gateway.snapshot().settings.citus.as_ref().map(|citus| citus.group)
    }

    fn is_local(&self, group: Option<u32>, name: &str) -> bool {
        group == self.own_group() && self.gateway.snapshot().settings.name == name
    }

    fn destination(&self, group: Option<u32>, member: &Member) -> Destination {
        if self.is_local(group, member.name.as_str()) {
            return Destination::Local;
        }
        Destination::Remote(member.data.api_url.as_deref().and_then(origin::of_api_url))
    }

    async fn ask(&self, destination: Destination, query: Query, timing: Timing) -> Option<Response> {
        let key = format!("{destination:?} {query:?}");
        self.responses.get(&key, timing, fetch(Arc::clone(&self.gateway), destination, query)).await
    }
}

async fn fetch(gateway: Arc<dyn Gateway>, destination: Destination, query: Query) -> Response {
    let asked = gateway.clock().wall();
    let result = match destination {
        Destination::Local => {
            let body = match query {
                Query::Status => serde_json::to_vec(&own_status(gateway.as_ref()).await),
                Query::Doctor => serde_json::to_vec(&gateway.checkup().await),
                Query::History => serde_json::to_vec(&gateway.history()),
            };
            body.map(|body| HttpResponse { status: 200, headers: Vec::new(), body }).map_err(|error| error.to_string())
        }
        Destination::Remote(Some(origin)) => {
            let (path, timeout) = match query {
                // An agent without the page treats this path as a health check and returns its plain status.
                Query::Status => ("ui/member", MEMBER_TIMEOUT),
                Query::Doctor => ("doctor", DOCTOR_TIMEOUT),
                Query::History => ("ui/history", MEMBER_TIMEOUT),
            };
            let url = format!("{origin}/{path}");
            gateway.ask_member(MemberRequest { method: "GET", url, timeout, ..MemberRequest::default() }).await
        }
        Destination::Remote(None) => Err("the DCS has no usable api_url for it".to_owned()),
    };
    Response { result, asked, answered: gateway.clock().wall() }
}

/// The body of GET /ui/member: the status of GET /patroni, and under `ui` what only the page needs.
pub async fn own_status(gateway: &dyn Gateway) -> MemberStatus {
    let mut server = None;
    if facts::may_respond(gateway.snapshot().server.state) {
        let response = gateway.live_status(Freshness::Recent(SERVER_AGE), SERVER_TIMEOUT);
        server = tokio::time::timeout(SERVER_TIMEOUT * 2, response).await.unwrap_or_default();
    }
    let facts =
        Facts { progress: gateway.progress(), ..Facts::new(gateway.snapshot(), server, gateway.clock().mono()) };
    let ui = PageStatus {
        latest: Some(json!(gateway.latest())),
        lease: Some(facts.snapshot.lease_until.map(|until| until.since(facts.now).as_secs())),
        synchronous_standby_names: Some(facts.status.as_ref().map(|s| s.synchronous_standby_names.clone())),
        synchronous_commit: Some(facts.status.as_ref().map(|s| s.synchronous_commit.clone())),
    };
    MemberStatus { ui: Some(ui), ..status::status(&facts) }
}
