//! Kubernetes: the real API server in `KUBECONFIG`, or else our mock.
//!
//! A process has only one `KUBECONFIG`, so tests on the mock run in a second process.

mod history;
mod lost_nodes;
mod services;
mod side;

use crate::common::kube_api::{KubeApi, joined};
use crate::dcs_conformance::bench::{self, Bench, TIME_LIMIT, TTL, conflict, of_group, soon};
use crate::dcs_conformance::{cases, group_cases, watch_cases};
use crate::runner::{block_on, run_again};
use crate::test_settings;
use async_trait::async_trait;
use patroni::clock::Clock;
use patroni::cluster::backup::BackupState;
use patroni::cluster::membership::Membership;
use patroni::cluster::{Cluster, History, MemberData, Operation, Revision, Status, SyncState, TimelineState};
use patroni::config::{Settings, Store};
use patroni::dcs::{Dcs, DcsError, FailoverRequest, Lease, StoreServer};
use patroni::types::{SystemId, Wall};
use serde_json::{Map, Value, json};
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

/// Set for the second process.
const INNER: &str = "PATRONI_TEST_KUBERNETES";

/// Cases that do not apply: pods outlive sessions, the cluster cannot delete them, and positions are stored in one
/// location.
const EXCEPTIONS: &[&str] = &[
    "an_expired_session_takes_member_and_leader_keys_along",
    "old_members_get_their_own_position_key",
    "removing_a_cluster_removes_all_of_it_and_nothing_else",
    "closing_ends_the_session",
    "members_wake_by_coming_and_going_only",
];

pub struct KubernetesBench {
    use_endpoints: bool,
    client: kube::Client,
}

/// Whether the API server is the mock.
pub fn uses_mock() -> bool {
    std::env::var_os("KUBECONFIG").is_none() || std::env::var_os(INNER).is_some()
}

/// Runs a test against the API server in `KUBECONFIG`, or else in a second process against the mock.
fn on_api_server(test: impl Future<Output = ()>) {
    if std::env::var_os("KUBECONFIG").is_some() {
        return block_on(test);
    }
    let api = KubeApi::start(crate::common::ports::free_ports(1)[0]);
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("kubeconfig");
    api.write_kubeconfig(&file);
    run_again(|command| {
        command.env("KUBECONFIG", &file).env(INNER, format!("http://127.0.0.1:{}", api.port));
    });
}

/// Sends a control request to the API server if it is the mock.
async fn order(what: &str) -> Vec<u8> {
    let server = std::env::var(INNER).unwrap();
    let http = patroni::net::HttpClient::new(patroni::net::HttpOptions::default());
    let url = format!("{server}/test/{what}");
    let request =
        patroni::net::HttpRequest { method: "POST".parse().unwrap(), url: &url, body: None, timeout: TIME_LIMIT };
    let response = http.send(request).await.unwrap();
    assert_eq!(response.status, 200);
    response.body
}

#[apply(system_test)]
#[real_time]
fn config_maps_keep_the_contract() {
    on_api_server(async { bench::run_all(&KubernetesBench::new(false).await).await });
}

#[apply(system_test)]
#[real_time]
fn endpoints_keep_the_contract() {
    on_api_server(async { bench::run_all(&KubernetesBench::new(true).await).await });
}

/// Runs a test that needs the mock, with two members of one cluster whose lock has a TTL of [`TTL`].
fn with_members(name: &'static str, test: impl AsyncFnOnce(Arc<dyn Dcs>, Arc<dyn Dcs>)) {
    on_api_server(async {
        let bench = KubernetesBench::new(true).await;
        let connect = |member| {
            let mut settings = bench.settings(name, member);
            settings.global.ttl = TTL;
            patroni::dcs::connect(&settings, Clock::system()).unwrap()
        };
        let (a, b) = (connect("a"), connect("b"));
        soon(test(a, b)).await;
    });
}

/// An abandoned write is applied when the server returns. The other members count the full TTL from then.
#[apply(system_test)]
#[needs(KubernetesMock)]
fn a_late_renewal_counts_from_when_it_came() {
    with_members("a_late_renewal_counts_from_when_it_came", async |a, b| {
        a.acquire_leader(TIME_LIMIT).await.unwrap();
        assert!(!b.load(TIME_LIMIT).await.unwrap().is_unlocked());
        order("freeze").await;
        let lost = a.renew_leader(Duration::from_secs(1)).await;
        assert!(matches!(lost, Err(DcsError::Unknown(_))), "{lost:?}");
        tokio::time::sleep(TTL).await;
        let thawed = Clock::system().mono();
        order("thaw").await;
        conflict(until_acquired_or_locked(&*b).await);
        while b.acquire_leader(TIME_LIMIT).await.is_err() {
            drop(b.load(TIME_LIMIT).await);
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        let passed = Clock::system().mono().since(thawed);
        assert!(passed >= TTL, "{passed:?}");
        conflict(a.renew_leader(TIME_LIMIT).await);
    });
}

/// When the server returns, the member learns that the late write holds the lock.
async fn until_acquired_or_locked(dcs: &dyn Dcs) -> Result<Lease, DcsError> {
    while dcs.load(TIME_LIMIT).await.is_ok_and(|cluster| cluster.is_unlocked()) {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    dcs.acquire_leader(TIME_LIMIT).await
}

/// A stalled watch hides a change of `sync`, which a member must see before it takes over.
#[apply(system_test)]
#[needs(KubernetesMock)]
fn a_candidate_has_read_the_current_objects() {
    with_members("a_candidate_has_read_the_current_objects", async |a, b| {
        a.acquire_leader(TIME_LIMIT).await.unwrap();
        let state = |names: &[&str], revision| SyncState {
            revision,
            leader: Some("a".into()),
            sync_standby: names.iter().map(|name| (*name).to_owned()).collect(),
            quorum: 0,
        };
        let first = a.write_sync(&state(&["b"], None), TIME_LIMIT).await.unwrap();
        while !b.load(TIME_LIMIT).await.unwrap().sync.matches("b", false) {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        order("deafen").await;
        a.write_sync(&state(&["c"], Some(first)), TIME_LIMIT).await.unwrap();
        let cluster = loop {
            let cluster = b.load(TIME_LIMIT).await.unwrap();
            if cluster.is_unlocked() {
                break cluster;
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        };
        assert!(cluster.sync.matches("c", false) && !cluster.sync.matches("b", false), "{:?}", cluster.sync);
    });
}

/// The leader detects a stalled watch through its own renewals and reopens it.
#[apply(system_test)]
#[needs(KubernetesMock)]
fn a_stalled_watch_is_replaced() {
    with_members("a_stalled_watch_is_replaced", async |a, b| {
        a.acquire_leader(TIME_LIMIT).await.unwrap();
        a.load(TIME_LIMIT).await.unwrap();
        order("deafen").await;
        let config = json!({"ttl": 5}).as_object().cloned().unwrap();
        b.write_config(&config, None, TIME_LIMIT).await.unwrap();
        while a.load(TIME_LIMIT).await.unwrap().config.is_none() {
            a.renew_leader(TIME_LIMIT).await.unwrap();
            tokio::time::sleep(TTL / 5).await;
        }
    });
}

/// Changed credentials take effect after a reload. The old ones are used until the API accepts the new ones.
#[apply(system_test)]
#[needs(KubernetesMock)]
fn a_reload_takes_up_another_login() {
    with_members("a_reload_takes_up_another_login", async |a, _| {
        a.acquire_leader(TIME_LIMIT).await.unwrap();
        let file = std::env::var("KUBECONFIG").unwrap();
        let change = |from: &str, to: &str| {
            let text = std::fs::read_to_string(&file).unwrap();
            std::fs::write(&file, text.replace(&format!("token: {from}"), &format!("token: {to}"))).unwrap();
        };
        order("token/secret").await;
        change("secret", "next");
        let bench = KubernetesBench { use_endpoints: true, client: client().await };
        a.adopt(&bench.settings("a_reload_takes_up_another_login", "a").store);
        tokio::time::sleep(Duration::from_millis(300)).await;
        a.renew_leader(TIME_LIMIT).await.unwrap();
        order("token/next").await;
        while a.renew_leader(TIME_LIMIT).await.is_err() {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    });
}

/// After a restart, the server no longer has the versions that the watches had reached.
#[apply(system_test)]
#[needs(KubernetesMock)]
fn watches_restart_when_their_version_has_expired() {
    with_members("watches_restart_when_their_version_has_expired", async |a, b| {
        a.load(TIME_LIMIT).await.unwrap();
        order("forget").await;
        let config = json!({"ttl": 5}).as_object().cloned().unwrap();
        tokio::join!(a.changed(), async { b.write_config(&config, None, TIME_LIMIT).await.unwrap() });
        while a.load(TIME_LIMIT).await.unwrap().config.is_none() {
            a.changed().await;
        }
    });
}

/// A proxy may close every watch immediately, so reopening needs a delay.
#[apply(system_test)]
#[needs(KubernetesMock)]
fn watches_that_end_at_once_are_opened_with_pauses() {
    with_members("watches_that_end_at_once_are_opened_with_pauses", async |a, _| {
        a.load(TIME_LIMIT).await.unwrap();
        order("brief").await;
        order("forget").await;
        tokio::time::sleep(Duration::from_secs(2)).await;
        let opened: u32 = serde_json::from_slice(&order("watches").await).unwrap();
        assert!((3..30).contains(&opened), "{opened}");
    });
}

/// Slow responses only shorten the remaining lease.
#[apply(system_test)]
#[needs(KubernetesMock)]
fn a_slow_server_costs_no_lock() {
    with_members("a_slow_server_costs_no_lock", async |a, b| {
        a.acquire_leader(TIME_LIMIT).await.unwrap();
        order("delay/1500").await;
        for _ in 0..3 {
            let asked = Clock::system().mono();
            let lease = a.renew_leader(TIME_LIMIT).await.unwrap();
            assert!(
                lease.until <= asked + TTL + Duration::from_millis(100),
                "the lease counts from before the request"
            );
            assert!(!b.load(TIME_LIMIT).await.unwrap().is_unlocked());
        }
    });
}

/// The timeout allows three attempts, and the response takes longer than each of them.
#[apply(system_test)]
#[needs(KubernetesMock)]
fn a_response_counts_after_the_next_try_has_begun() {
    with_members("a_response_counts_after_the_next_try_has_begun", async |a, _| {
        a.acquire_leader(TIME_LIMIT).await.unwrap();
        order("delay/4000").await;
        let (lease, _) = tokio::try_join!(a.renew_leader(TIME_LIMIT), a.load_now(TIME_LIMIT)).unwrap();
        let left = lease.until.since(Clock::system().mono());
        assert!(left + Duration::from_secs(4) <= TTL, "the lease counts from the try that got a response: {left:?}");
    });
}

async fn client() -> kube::Client {
    let options = kube::config::KubeConfigOptions::default();
    kube::Client::try_from(kube::Config::from_kubeconfig(&options).await.unwrap()).unwrap()
}

impl KubernetesBench {
    async fn new(use_endpoints: bool) -> Self {
        let bench = Self { use_endpoints, client: client().await };
        for (name, _) in cases::ALL.iter().chain(watch_cases::ALL).chain(group_cases::ALL) {
            bench.make_namespace(name).await;
        }
        bench
    }

    async fn make_namespace(&self, scope: &str) {
        let body = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": self.namespace(scope)}});
        let request = hyper::Request::post("/api/v1/namespaces").header("content-type", "application/json");
        // The namespace may be left from an earlier run. The mock accepts all namespaces.
        drop(self.client.request_text(request.body(body.to_string().into_bytes()).unwrap()).await);
    }

    async fn object(&self, scope: &str, path: &str) -> Option<Value> {
        ask(&self.client, &self.namespace(scope), "GET", path, Value::Null).await
    }

    /// Each case has its own pods. The neighbouring cluster `SCOPEx` is in the same namespace.
    fn namespace(&self, scope: &str) -> String {
        format!("{}-{}", dns(scope).trim_end_matches('x'), if self.use_endpoints { "e" } else { "c" })
    }

    /// The object and annotations that hold a key. `None` if Kubernetes has no such key.
    fn place(&self, key: &str) -> Option<Fixture> {
        let (scope, name) = key.trim_start_matches("/service/").split_once('/')?;
        let (cluster, kind) = (dns(scope), if self.use_endpoints { "endpoints" } else { "configmaps" });
        let leader = if self.use_endpoints { cluster.clone() } else { format!("{cluster}-leader") };
        let (kind, object, fields): (_, _, &[&str]) = match name {
            "leader" => (kind, leader, &["leader"]),
            "status" => (kind, leader, &["optime", "slots", "retain_slots"]),
            "failsafe" => (kind, leader, &["failsafe"]),
            "config" => (kind, format!("{cluster}-config"), &["config"]),
            "initialize" => (kind, format!("{cluster}-config"), &["initialize"]),
            "history" => (kind, format!("{cluster}-config"), &["history"]),
            "failover" => (kind, format!("{cluster}-failover"), &["leader", "member", "site", "scheduled_at"]),
            "sync" => (kind, format!("{cluster}-sync"), &["leader", "sync_standby", "quorum"]),
            other => {
                let member = other.strip_prefix("members/").filter(|name| !name.contains('/'))?;
                ("pods", member.to_owned(), &["status"])
            }
        };
        Some(Fixture { namespace: self.namespace(scope), cluster, kind, object, fields })
    }

    async fn annotate(&self, place: &Fixture, annotations: Value) {
        let path = format!("{}/{}", place.kind, place.object);
        let metadata = json!({"name": place.object, "labels": labels(&place.cluster), "annotations": annotations});
        let patch = json!({"metadata": metadata});
        if ask(&self.client, &place.namespace, "PATCH", &path, patch.clone()).await.is_some() {
            return;
        }
        let mut body = patch;
        body["metadata"]["annotations"].as_object_mut().unwrap().retain(|_, value| !value.is_null());
        if place.kind == "pods" {
            body["spec"] = pod_spec();
        }
        assert!(ask(&self.client, &place.namespace, "POST", place.kind, body).await.is_some(), "{path} cannot be made");
    }
}

struct Fixture {
    namespace: String,
    cluster: String,
    kind: &'static str,
    object: String,
    fields: &'static [&'static str],
}

/// The labels of a cluster, or of a group such as "demo/1".
fn labels(cluster: &str) -> Value {
    match cluster.split_once('/') {
        Some((cluster, group)) => json!({"application": "patroni", "cluster-name": cluster, "citus-group": group}),
        None => json!({"application": "patroni", "cluster-name": cluster}),
    }
}

fn pod_spec() -> Value {
    json!({"containers": [{"name": "c", "image": "i"}]})
}

/// Names of objects have no underscores.
fn dns(scope: &str) -> String {
    scope.replace('_', "-")
}

/// The object in the response. `None` if it is missing or already exists.
async fn ask(client: &kube::Client, namespace: &str, method: &str, path: &str, body: Value) -> Option<Value> {
    let content = if method == "PATCH" { "application/merge-patch+json" } else { "application/json" };
    let group = if path.starts_with("endpointslices") { "apis/discovery.k8s.io" } else { "api" };
    let request = hyper::Request::builder()
        .method(method)
        .uri(format!("/{group}/v1/namespaces/{namespace}/{path}"))
        .header("content-type", content)
        .body(if body.is_null() { Vec::new() } else { body.to_string().into_bytes() })
        .unwrap();
    match client.request(request).await {
        Ok(object) => Some(object),
        Err(kube::Error::Api(status)) if matches!(status.code, 404 | 409) => None,
        Err(error) => panic!("{method} {path}: {error}"),
    }
}

impl Bench for KubernetesBench {
    fn clock(&self) -> Clock {
        Clock::system()
    }

    fn session(&self, scope: &str, name: &str, ttl: Duration) -> Arc<dyn Dcs> {
        let mut settings = self.settings(scope, name);
        settings.global.ttl = ttl;
        let dcs = patroni::dcs::connect(&settings, Clock::system()).unwrap();
        let pod = (self.namespace(scope), dns(scope), name.to_owned());
        Arc::new(InPod { dcs, client: self.client.clone(), pod })
    }

    fn without_session(&self, scope: &str) -> Arc<dyn Dcs> {
        patroni::dcs::connect_without_session(&self.settings(scope, ""), Clock::system()).unwrap()
    }

    fn settings(&self, scope: &str, name: &str) -> Settings {
        let section = json!({
            "labels": {"application": "patroni"}, "use_endpoints": self.use_endpoints, "pod_ip": "10.0.0.1",
            "namespace": self.namespace(scope),
        });
        test_settings::settings(|settings| {
            settings.scope = dns(scope);
            name.clone_into(&mut settings.name);
            settings.store = Store::new("kubernetes", section.as_object().cloned().unwrap());
        })
    }

    fn in_group(&self, scope: &str, name: &str, group: u32, ttl: Duration) -> Arc<dyn Dcs> {
        let dcs = patroni::dcs::connect(&of_group(self.settings(scope, name), group, ttl), Clock::system()).unwrap();
        let pod = (self.namespace(scope), format!("{}/{group}", dns(scope)), name.to_owned());
        Arc::new(InPod { dcs, client: self.client.clone(), pod })
    }

    fn put<'a>(&'a self, key: &'a str, value: &'a str) -> Pin<Box<dyn Future<Output = ()> + 'a>> {
        Box::pin(async move {
            let Some(place) = self.place(key) else { return };
            let (last, others) = place.fields.split_last().unwrap();
            let mut annotations: Map<String, Value> =
                others.iter().map(|field| ((*field).to_owned(), Value::Null)).collect();
            annotations.insert((*last).to_owned(), Value::from(value));
            if !others.is_empty() && value == "{}" {
                let nothing = if key.ends_with("/sync") { Value::from("0") } else { Value::Null };
                annotations.insert((*last).to_owned(), nothing);
            }
            self.annotate(&place, Value::Object(annotations)).await;
        })
    }

    fn delete<'a>(&'a self, key: &'a str) -> Pin<Box<dyn Future<Output = ()> + 'a>> {
        Box::pin(async move {
            let place = self.place(key).unwrap();
            let nothing = place.fields.iter().map(|field| ((*field).to_owned(), Value::Null)).collect();
            self.annotate(&place, Value::Object(nothing)).await;
        })
    }

    fn get<'a>(&'a self, key: &'a str) -> Pin<Box<dyn Future<Output = Option<String>> + 'a>> {
        Box::pin(async move {
            let place = self.place(key)?;
            let path = format!("{}/{}", place.kind, place.object);
            let object = ask(&self.client, &place.namespace, "GET", &path, Value::Null).await?;
            let mut fields = place.fields.to_vec();
            if key.ends_with("/sync") {
                fields.sort_unstable();
            }
            joined(&object, &fields)
        })
    }

    fn exceptions(&self) -> &'static [&'static str] {
        EXCEPTIONS
    }
}

/// A member that creates its pod on demand and always reads the current state, not the watch's cache.
struct InPod {
    dcs: Arc<dyn Dcs>,
    client: kube::Client,
    /// Namespace, cluster, name.
    pod: (String, String, String),
}

#[async_trait]
impl Dcs for InPod {
    async fn load(&self, time_limit: Duration) -> Result<Arc<Cluster>, DcsError> {
        self.dcs.load_now(time_limit).await
    }

    async fn load_now(&self, time_limit: Duration) -> Result<Arc<Cluster>, DcsError> {
        self.dcs.load_now(time_limit).await
    }

    async fn touch_member(&self, data: &MemberData, time_limit: Duration) -> Result<(), DcsError> {
        let (namespace, cluster, name) = &self.pod;
        if ask(&self.client, namespace, "GET", &format!("pods/{name}"), Value::Null).await.is_none() {
            let body = json!({"metadata": {"name": name, "labels": labels(cluster)}, "spec": pod_spec()});
            ask(&self.client, namespace, "POST", "pods", body).await;
        }
        self.dcs.touch_member(data, time_limit).await
    }

    async fn acquire_leader(&self, time_limit: Duration) -> Result<Lease, DcsError> {
        self.dcs.acquire_leader(time_limit).await
    }

    async fn renew_leader(&self, time_limit: Duration) -> Result<Lease, DcsError> {
        self.dcs.renew_leader(time_limit).await
    }

    async fn release_leader(&self, time_limit: Duration) -> Result<(), DcsError> {
        self.dcs.release_leader(time_limit).await
    }

    async fn release_leader_at(&self, version: Revision, time_limit: Duration) -> Result<(), DcsError> {
        self.dcs.release_leader_at(version, time_limit).await
    }

    async fn initialize(&self, id: Option<SystemId>, create_only: bool, time_limit: Duration) -> Result<(), DcsError> {
        self.dcs.initialize(id, create_only, time_limit).await
    }

    async fn cancel_initialize(&self, time_limit: Duration) -> Result<(), DcsError> {
        self.dcs.cancel_initialize(time_limit).await
    }

    async fn write_config(
        &self,
        data: &Map<String, Value>,
        expect: Option<Revision>,
        time_limit: Duration,
    ) -> Result<(), DcsError> {
        self.dcs.write_config(data, expect, time_limit).await
    }

    async fn write_failover(
        &self,
        request: &FailoverRequest,
        expect: Option<Revision>,
        time_limit: Duration,
    ) -> Result<(), DcsError> {
        self.dcs.write_failover(request, expect, time_limit).await
    }

    async fn write_status(&self, status: &Status, time_limit: Duration) -> Result<(), DcsError> {
        self.dcs.write_status(status, time_limit).await
    }

    async fn write_history(&self, history: &History, time_limit: Duration) -> Result<(), DcsError> {
        self.dcs.write_history(history, time_limit).await
    }

    async fn write_sync(&self, state: &SyncState, time_limit: Duration) -> Result<Revision, DcsError> {
        self.dcs.write_sync(state, time_limit).await
    }

    async fn write_membership(&self, membership: &Membership, time_limit: Duration) -> Result<Revision, DcsError> {
        self.dcs.write_membership(membership, time_limit).await
    }

    async fn write_logins(
        &self,
        logins: &patroni::cluster::logins::Logins,
        time_limit: Duration,
    ) -> Result<Revision, DcsError> {
        self.dcs.write_logins(logins, time_limit).await
    }

    async fn write_backup(&self, backup: &BackupState, time_limit: Duration) -> Result<Revision, DcsError> {
        self.dcs.write_backup(backup, time_limit).await
    }

    async fn write_operation(&self, operation: &Operation, time_limit: Duration) -> Result<Revision, DcsError> {
        self.dcs.write_operation(operation, time_limit).await
    }

    async fn write_timeline(&self, state: &TimelineState, time_limit: Duration) -> Result<Revision, DcsError> {
        self.dcs.write_timeline(state, time_limit).await
    }

    async fn delete_sync(&self, expect: Revision, time_limit: Duration) -> Result<(), DcsError> {
        self.dcs.delete_sync(expect, time_limit).await
    }

    async fn write_failsafe(&self, map: &Map<String, Value>, time_limit: Duration) -> Result<(), DcsError> {
        self.dcs.write_failsafe(map, time_limit).await
    }

    async fn delete_cluster(&self, time_limit: Duration) -> Result<(), DcsError> {
        self.dcs.delete_cluster(time_limit).await
    }

    fn set_ttl(&self, ttl: Duration) {
        self.dcs.set_ttl(ttl);
    }

    fn adopt(&self, store: &Store) {
        self.dcs.adopt(store);
    }

    async fn changed(&self) {
        self.dcs.changed().await;
    }

    async fn lost(&self) {
        self.dcs.lost().await;
    }

    async fn close(&self, time_limit: Duration) {
        self.dcs.close(time_limit).await;
    }

    fn last_seen(&self) -> Option<Wall> {
        self.dcs.last_seen()
    }

    async fn check_write(&self, time_limit: Duration) -> Option<Result<(), DcsError>> {
        self.dcs.check_write(time_limit).await
    }

    async fn server(&self, time_limit: Duration) -> Option<StoreServer> {
        self.dcs.server(time_limit).await
    }
}
