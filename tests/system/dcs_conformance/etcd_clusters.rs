//! Configured etcd servers that belong to separate clusters.

use crate::dcs_conformance::bench::{TIME_LIMIT, data, soon};
use crate::dcs_conformance::etcd::{Server, free_port, section, settings, store};
use crate::dcs_conformance::proxy::Proxy;
use patroni::clock::Clock;
use patroni::dcs::{Dcs, DcsError, connect};
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;

/// Of two hosts, member "a" begins with the second and "b" with the first.
fn member(api: &'static str, name: &str, hosts: &[String]) -> Arc<dyn Dcs> {
    let mut settings = settings("demo", name, store(hosts));
    settings.store = section(api, &store(hosts));
    settings.global.ttl = Duration::from_secs(300);
    connect(&settings, Clock::system()).unwrap()
}

async fn assert_refused(dcs: &dyn Dcs) {
    let read = dcs.load(TIME_LIMIT).await;
    assert!(matches!(&read, Err(DcsError::Refused(text)) if text.contains("separate clusters")), "{read:?}");
}

fn doctor(api: &str, hosts: &[String]) -> String {
    let home = tempfile::tempdir().unwrap();
    let mut doctor = std::process::Command::new(env!("CARGO_BIN_EXE_patronictl"));
    doctor.args(["doctor", "demo"]).env_clear().env("HOME", home.path());
    let output = doctor.env("PATRONI_CONFIGURATION", json!({api: {"hosts": hosts}}).to_string()).output();
    String::from_utf8(output.unwrap().stdout).unwrap()
}

#[apply(system_test)]
async fn members_use_only_the_etcd_cluster_that_has_their_keys() {
    for api in ["etcd3", "etcd"] {
        let (mut old, new) = tokio::join!(Server::start(&["--enable-v2"]), Server::start(&["--enable-v2"]));
        let hosts = [old.host(), new.host()];
        for name in ["a", "b"] {
            assert_refused(&*member(api, name, &hosts)).await;
        }
        assert!(doctor(api, &hosts).contains("separate clusters"));

        let first = member(api, "b", &hosts[..1]);
        first.initialize(None, true, TIME_LIMIT).await.unwrap();
        // etcd stands in for the member's REST API, and responds with 404.
        first.touch_member(&data(&format!("http://{}/patroni", old.host())), TIME_LIMIT).await.unwrap();
        let second = member(api, "a", &hosts);
        assert_refused(&*second).await;
        assert!(second.load(TIME_LIMIT).await.unwrap().member("b").is_some());
        second.acquire_leader(TIME_LIMIT).await.unwrap();
        let report = doctor(api, &hosts);
        assert!(report.lines().any(|line| line.contains("CRITICAL") && line.contains("store servers")), "{report}");

        // An outage of the server with the keys is not a move. After a reload it is.
        old.kill();
        assert!(second.load_now(TIME_LIMIT).await.is_err());
        second.adopt(&section(api, &store(&hosts)));
        assert!(second.load_now(TIME_LIMIT).await.unwrap().initialize.is_none());
        second.acquire_leader(TIME_LIMIT).await.unwrap();
    }
}

#[apply(system_test)]
async fn etcd_servers_with_equal_ids_are_compared_by_their_data() {
    let peer = format!("http://127.0.0.1:{}", free_port());
    let args = ["--initial-advertise-peer-urls", &peer, "--initial-cluster", &format!("n0={peer}")];
    let (one, other) = tokio::join!(Server::start(&args), Server::start(&args));
    let proxy = Proxy::start(one.host()).await;
    let dcs = member("etcd3", "a", &[one.host(), proxy.host(), other.host()]);
    let servers = soon(dcs.server_clusters(TIME_LIMIT)).await.0;
    assert!(servers.iter().all(|server| server.id == servers[0].id), "{servers:?}");
    assert_eq!(servers.iter().map(|server| server.is_duplicate).collect::<Vec<_>>(), [false, false, true]);
    assert_refused(&*dcs).await;
    member("etcd3", "a", &[one.host(), proxy.host()]).load(TIME_LIMIT).await.unwrap();
}
