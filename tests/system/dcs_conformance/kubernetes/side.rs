//! The objects that hold no cluster state: the leader's EndpointSlice, Events, and the node's zone.

use super::{KubernetesBench, ask, on_api_server, order};
use crate::dcs_conformance::bench::{Bench, TIME_LIMIT};
use patroni::clock::Clock;
use patroni::config::{Settings, Store};
use patroni::dcs::{Dcs, DcsError, StoreEvent};
use serde_json::{Value, json};
use std::io::Write as _;
use std::sync::Arc;
use std::time::Duration;
use tracing_subscriber::layer::SubscriberExt as _;

pub(super) const SCOPE: &str = "db";
const SKIP_MIRROR: &str = "endpointslice.kubernetes.io/skip-mirror";
/// Long enough for the background tasks to do what they must not.
const SETTLE: Duration = Duration::from_millis(500);

pub(super) fn on_mock(test: impl AsyncFnOnce(KubernetesBench)) {
    on_api_server(async { test(KubernetesBench::new(true).await).await });
}

pub(super) async fn until<T: PartialEq + std::fmt::Debug>(expected: T, read: impl AsyncFn() -> T) {
    for _ in 0..1000 {
        if read().await == expected {
            return;
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    assert_eq!(read().await, expected);
}

impl KubernetesBench {
    fn with_keys(&self, name: &str, keys: &Value) -> Settings {
        let mut settings = self.settings(SCOPE, name);
        let mut section = settings.store.as_written();
        section.extend(keys.as_object().cloned().unwrap());
        settings.store = Store::new("kubernetes", section);
        settings
    }

    /// The member `a` has the address 10.0.0.1, `b` 10.0.0.2, and so on.
    pub(super) async fn member(&self, name: &str, has_slice: bool) -> Arc<dyn Dcs> {
        self.put(&format!("/service/{SCOPE}/members/{name}"), "{}").await;
        let address = format!("10.0.0.{}", name.as_bytes()[0] - b'a' + 1);
        let settings = self.with_keys(name, &json!({"endpoint_slice": has_slice, "pod_ip": address}));
        patroni::dcs::connect(&settings, Clock::system()).unwrap()
    }

    pub(super) async fn change(&self, method: &str, path: &str, body: Value) {
        ask(&self.client, &self.namespace(SCOPE), method, path, body).await.unwrap();
    }

    /// The address that the service leads to, or an empty string.
    async fn routed(&self) -> String {
        let slice = self.object(SCOPE, "endpointslices/db-leader").await.unwrap_or_default();
        slice["endpoints"][0]["addresses"][0].as_str().unwrap_or_default().to_owned()
    }

    async fn is_mirrored(&self) -> bool {
        self.object(SCOPE, "endpoints/db").await.unwrap()["metadata"]["labels"][SKIP_MIRROR] != "true"
    }

    /// Frees the lock without its holder's knowledge.
    pub(super) async fn depose(&self) {
        self.delete(&format!("/service/{SCOPE}/leader")).await;
    }

    async fn events(&self) -> Vec<String> {
        let list = self.object(SCOPE, "events").await.unwrap();
        let text = |event: &Value| {
            let parts = [&event["involvedObject"]["kind"], &event["type"], &event["reason"], &event["message"]];
            parts.map(|part| part.as_str().unwrap()).join(" ")
        };
        list["items"].as_array().unwrap().iter().map(text).collect()
    }
}

pub(super) async fn lead(dcs: &dyn Dcs) {
    dcs.load(TIME_LIMIT).await.unwrap();
    dcs.load_now(TIME_LIMIT).await.unwrap();
    dcs.acquire_leader(TIME_LIMIT).await.unwrap();
}

async fn until_held() {
    until(b"1".to_vec(), async || order("held").await).await;
}

#[apply(system_test)]
#[needs(KubernetesMock)]
fn the_slice_follows_the_lock() {
    on_mock(async |bench| {
        for (name, address) in [("a", "10.0.0.1"), ("b", "10.0.0.2")] {
            let dcs = bench.member(name, true).await;
            lead(&*dcs).await;
            until(address.to_owned(), async || bench.routed().await).await;
            let slice = bench.object(SCOPE, "endpointslices/db-leader").await.unwrap();
            assert_eq!(slice["metadata"]["labels"]["kubernetes.io/service-name"], SCOPE);
            assert_eq!(slice["ports"], json!([{"name": "", "port": 5432, "protocol": "TCP"}]));
            assert_eq!(slice["endpoints"][0]["targetRef"]["name"], name);
            until(false, async || dcs.renew_leader(TIME_LIMIT).await.is_err() || bench.is_mirrored().await).await;
            dcs.release_leader(TIME_LIMIT).await.unwrap();
            assert_eq!(bench.routed().await, "");
        }
    });
}

#[apply(system_test)]
#[needs(KubernetesMock)]
fn the_leader_restores_a_deleted_slice_and_a_deposed_one_does_not() {
    on_mock(async |bench| {
        let (a, b) = (bench.member("a", true).await, bench.member("b", true).await);
        lead(&*a).await;
        until("10.0.0.1".to_owned(), async || bench.routed().await).await;
        bench.depose().await;
        // The next check of `a` comes before that of `b`.
        tokio::time::sleep(SETTLE).await;
        lead(&*b).await;
        until("10.0.0.2".to_owned(), async || bench.routed().await).await;
        bench.change("DELETE", "endpointslices/db-leader", Value::Null).await;
        until(false, async || bench.routed().await.is_empty()).await;
        assert_eq!(bench.routed().await, "10.0.0.2");
    });
}

#[apply(system_test)]
#[needs(KubernetesMock)]
#[real_time]
fn a_switchover_does_not_empty_the_slice() {
    on_mock(async |bench| {
        let (a, b) = (bench.member("a", true).await, bench.member("b", true).await);
        lead(&*a).await;
        until("10.0.0.1".to_owned(), async || bench.routed().await).await;
        // A first load parses the system's CA bundle, which can take longer than a release waits, and may return before
        // the watches are open.
        for dcs in [&b, &b, &a] {
            dcs.load(TIME_LIMIT).await.unwrap();
        }
        let take_over = async {
            until(true, async || b.load(TIME_LIMIT).await.unwrap().is_unlocked()).await;
            tokio::time::sleep(SETTLE / 4).await;
            assert_eq!(bench.routed().await, "10.0.0.1");
            lead(&*b).await;
        };
        tokio::join!(a.release_leader(TIME_LIMIT), take_over).0.unwrap();
        until("10.0.0.2".to_owned(), async || bench.routed().await).await;
    });
}

#[apply(system_test)]
#[needs(KubernetesMock)]
fn a_cycle_needs_no_watch() {
    on_mock(async |bench| {
        order("forbid/watches").await;
        let a = bench.member("a", false).await;
        lead(&*a).await;
        assert!(!a.load(TIME_LIMIT).await.unwrap().is_unlocked());
    });
}

/// The slice has the address of `b` from its first tenure when `b` returns, and must be rewritten nevertheless.
#[apply(system_test)]
#[needs(KubernetesMock)]
fn a_late_write_of_a_deposed_leader_is_refused() {
    on_mock(async |bench| {
        let (a, b) = (bench.member("a", true).await, bench.member("b", true).await);
        lead(&*b).await;
        until("10.0.0.2".to_owned(), async || bench.routed().await).await;
        bench.depose().await;
        order("hold/PATCH/endpointslices").await;
        lead(&*a).await;
        until_held().await;
        bench.depose().await;
        lead(&*b).await;
        let tenure =
            async |path| bench.object(SCOPE, path).await.unwrap()["metadata"]["annotations"]["acquireTime"].take();
        until(tenure("endpoints/db").await, async || tenure("endpointslices/db-leader").await).await;
        order("resume").await;
        tokio::time::sleep(SETTLE).await;
        assert_eq!(bench.routed().await, "10.0.0.2");
    });
}

#[apply(system_test)]
#[needs(KubernetesMock)]
fn a_leader_without_the_option_returns_to_the_endpoints() {
    on_mock(async |bench| {
        let (a, b) = (bench.member("a", true).await, bench.member("b", false).await);
        lead(&*a).await;
        until(false, async || a.renew_leader(TIME_LIMIT).await.is_err() || bench.is_mirrored().await).await;
        bench.depose().await;
        lead(&*b).await;
        assert!(bench.is_mirrored().await);
        until(String::new(), async || bench.routed().await).await;
    });
}

#[apply(system_test)]
#[needs(KubernetesMock)]
fn endpoints_stay_mirrored_while_the_slice_is_forbidden() {
    on_mock(async |bench| {
        order("forbid/endpointslices").await;
        let a = bench.member("a", true).await;
        lead(&*a).await;
        tokio::time::sleep(SETTLE).await;
        a.renew_leader(TIME_LIMIT).await.unwrap();
        assert!(bench.is_mirrored().await);
    });
}

#[apply(system_test)]
#[needs(KubernetesMock)]
fn hung_writes_of_the_slice_and_of_events_do_not_delay_the_lock() {
    on_mock(async |bench| {
        order("hold/POST/endpointslices").await;
        order("hold/POST/events").await;
        let a = bench.member("a", true).await;
        lead(&*a).await;
        until(b"2".to_vec(), async || order("held").await).await;
        // Both requests stay open for longer than this.
        a.renew_leader(Duration::from_secs(1)).await.unwrap();
        order("resume").await;
        until("10.0.0.1".to_owned(), async || bench.routed().await).await;
        until(1, async || bench.events().await.len()).await;
    });
}

#[apply(system_test)]
#[needs(KubernetesMock)]
fn events_tell_why_the_leader_has_changed() {
    on_mock(async |bench| {
        let (a, b) = (bench.member("a", false).await, bench.member("b", false).await);
        let owner =
            json!({"apiVersion": "apps/v1", "kind": "StatefulSet", "name": "db", "uid": "1", "controller": true});
        bench.change("PATCH", "pods/b", json!({"metadata": {"ownerReferences": [owner]}})).await;
        a.set_ttl(Duration::from_secs(1));
        lead(&*a).await;
        until(true, async || {
            b.load(TIME_LIMIT).await.unwrap().is_unlocked() && b.acquire_leader(TIME_LIMIT).await.is_ok()
        })
        .await;
        a.load_now(TIME_LIMIT).await.unwrap();
        b.release_leader(TIME_LIMIT).await.unwrap();
        lead(&*a).await;
        let expired = "Warning LeaderElected b has acquired the leader lock, which expired because a did not renew it";
        let expected = vec![
            "Pod Normal LeaderElected a has acquired the leader lock".to_owned(),
            "Pod Normal LeaderElected a has acquired the leader lock, which b had released".to_owned(),
            format!("Pod {expired}"),
            format!("StatefulSet {expired}"),
        ];
        until(expected, async || bench.events().await).await;
    });
}

#[apply(system_test)]
#[needs(KubernetesMock)]
fn a_missing_permission_for_events_is_logged_once() {
    on_mock(async |bench| {
        let log = tempfile::NamedTempFile::new().unwrap();
        let _logging =
            tracing::subscriber::set_default(tracing_subscriber::registry().with(Warnings(log.reopen().unwrap())));
        let a = bench.member("a", false).await;
        a.load(TIME_LIMIT).await.unwrap();
        let event = |message: &str| StoreEvent { reason: "Fenced", is_warning: true, message: message.to_owned() };
        order("forbid/events").await;
        ["1", "2", "3"].iter().for_each(|message| a.report(&event(message)));
        // The first one is sent twice.
        until(b"4".to_vec(), async || order("refused").await).await;
        order("forbid/nothing").await;
        a.report(&event("4"));
        until(vec!["Pod Warning Fenced 4".to_owned()], async || bench.events().await).await;
        let text = std::fs::read_to_string(log.path()).unwrap();
        assert_eq!(text.matches("Kubernetes Events are not written").count(), 1, "{text}");
    });
}

/// Writes warnings and errors to a file.
struct Warnings(std::fs::File);

impl<S: tracing::Subscriber> tracing_subscriber::Layer<S> for Warnings {
    fn on_event(&self, event: &tracing::Event<'_>, _: tracing_subscriber::layer::Context<'_, S>) {
        if *event.metadata().level() <= tracing::Level::WARN {
            writeln!(&self.0, "{event:?}").unwrap();
        }
    }
}

#[apply(system_test)]
#[needs(KubernetesMock)]
fn the_site_is_a_label_of_the_pod_or_its_node() {
    on_mock(async |bench| {
        bench.put(&format!("/service/{SCOPE}/members/a"), "{}").await;
        bench.change("PATCH", "pods/a", json!({"spec": {"nodeName": "n1"}})).await;
        let mut settings = bench.with_keys("a", &json!({"site_label": "zone"}));
        let site = async |settings: &Settings| patroni::dcs::kubernetes::site(settings, &Clock::system()).await;
        assert_eq!(site(&settings).await, Err(DcsError::Refused("the node n1 has no label zone".to_owned())));
        order("node/n1/east").await;
        assert_eq!(site(&settings).await, Ok(Some("east".to_owned())));
        order("forbid/nodes").await;
        assert!(matches!(site(&settings).await, Err(DcsError::Refused(text)) if text.contains("403")));
        bench.change("PATCH", "pods/a", json!({"metadata": {"labels": {"zone": "west"}}})).await;
        assert_eq!(site(&settings).await, Ok(Some("west".to_owned())));
        settings.site = Some("own".to_owned());
        assert_eq!(site(&settings).await, Ok(None));
    });
}
