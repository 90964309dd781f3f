//! etcd through its API v2.

use crate::dcs_conformance::bench::{Bench, TIME_LIMIT, soon};
use crate::dcs_conformance::etcd::{self, Server};
use crate::dcs_conformance::etcd_faults::{certificate, with_login};
use patroni::clock::Clock;
use patroni::config::Settings;
use patroni::dcs::etcd3::EtcdSettings;
use patroni::dcs::{Dcs, DcsError};
use patroni::net::{HttpClient, HttpOptions, HttpRequest, HttpResponse};
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

pub struct Etcd2Bench {
    server: Server,
    http: HttpClient,
}

impl Etcd2Bench {
    pub async fn start() -> Self {
        let server = Server::start(&["--enable-v2"]).await;
        Self { server, http: HttpClient::new(HttpOptions::default()) }
    }

    async fn ask(&self, method: &str, key: &str, query: &str) -> HttpResponse {
        let url = format!("http://{}/v2/keys{key}?{query}", self.server.host());
        let request = HttpRequest { method: method.parse().unwrap(), url: &url, body: None, timeout: TIME_LIMIT };
        self.http.send(request).await.unwrap()
    }
}

impl Bench for Etcd2Bench {
    fn clock(&self) -> Clock {
        Clock::system()
    }

    fn session(&self, scope: &str, name: &str, ttl: Duration) -> Arc<dyn Dcs> {
        let mut settings = self.settings(scope, name);
        settings.global.ttl = ttl;
        patroni::dcs::connect(&settings, Clock::system()).unwrap()
    }

    fn without_session(&self, scope: &str) -> Arc<dyn Dcs> {
        patroni::dcs::connect_without_session(&self.settings(scope, ""), Clock::system()).unwrap()
    }

    fn settings(&self, scope: &str, name: &str) -> Settings {
        let mut settings = etcd::settings(scope, name, etcd::store(&[self.server.host()]));
        settings.store = etcd::section("etcd", &etcd::store(&[self.server.host()]));
        settings
    }

    fn put<'a>(&'a self, key: &'a str, value: &'a str) -> Pin<Box<dyn Future<Output = ()> + 'a>> {
        let query = form_urlencoded::Serializer::new(String::new()).append_pair("value", value).finish();
        Box::pin(async move { assert!(self.ask("PUT", key, &query).await.status < 300) })
    }

    fn delete<'a>(&'a self, key: &'a str) -> Pin<Box<dyn Future<Output = ()> + 'a>> {
        Box::pin(async move { assert_eq!(self.ask("DELETE", key, "").await.status, 200) })
    }

    fn get<'a>(&'a self, key: &'a str) -> Pin<Box<dyn Future<Output = Option<String>> + 'a>> {
        Box::pin(async move {
            let found = self.ask("GET", key, "quorum=true").await.json().unwrap();
            Some(found.get("node")?.get("value")?.as_str()?.to_owned())
        })
    }

    fn has_sessions(&self) -> bool {
        false
    }
}

/// The key's version does not distinguish a lost agent's lock from its successor's. Releasing it could lead to two
/// primaries.
#[apply(system_test)]
async fn the_lock_of_a_lost_agent_is_not_released() {
    let bench = Etcd2Bench::start().await;
    let settings = bench.settings("lost", "a");
    let agent = patroni::dcs::connect(&settings, Clock::system()).unwrap();
    agent.acquire_leader(TIME_LIMIT).await.unwrap();
    let version = agent.load(TIME_LIMIT).await.unwrap().leader.clone().unwrap().revision;
    // The next agent takes the key over.
    let next = patroni::dcs::connect(&settings, Clock::system()).unwrap();
    next.renew_leader(TIME_LIMIT).await.unwrap();
    let guard = patroni::dcs::connect_as_deputy(&settings, Clock::system()).unwrap();
    let released = guard.release_leader_at(version, TIME_LIMIT).await;
    assert!(matches!(released, Err(DcsError::Refused(_))), "{released:?}");
    assert!(next.load(TIME_LIMIT).await.unwrap().leader.is_some());
}

#[apply(system_test)]
async fn logins_and_certificates_are_used_and_reloaded() {
    let dir = tempfile::tempdir().unwrap();
    certificate(dir.path());
    let (cert, key) = (dir.path().join("cert.pem"), dir.path().join("key.pem"));
    let server = Server::with_certificates(dir.path(), &["--enable-v2"]).await;
    let etcdctl = |arguments: &[&str]| {
        let mut command = std::process::Command::new("etcdctl");
        command.env("ETCDCTL_API", "2").arg(format!("--endpoints=https://{}", server.host()));
        command.args(
            [("--ca-file", &cert), ("--cert-file", &cert), ("--key-file", &key)]
                .map(|(o, f)| format!("{o}={}", f.display())),
        );
        command.args(arguments).stdin(std::process::Stdio::null()).output()
    };
    let done = |arguments: &[&str]| {
        let output = etcdctl(arguments).unwrap();
        assert!(output.status.success(), "{arguments:?}: {output:?}");
    };
    // The first one is dead.
    let hosts = ["127.0.0.1:9".to_owned(), server.host()];
    let access = |user: &str, password: &str| EtcdSettings {
        https: true,
        cacert: Some(cert.clone()),
        cert: Some(cert.clone()),
        key: Some(key.clone()),
        ..with_login(&hosts, user, password)
    };
    let member = |name: &str, etcd: &EtcdSettings| {
        let mut settings = etcd::settings("secure", name, etcd.clone());
        settings.store = etcd::section("etcd", etcd);
        settings.global.ttl = Duration::from_secs(60);
        patroni::dcs::connect(&settings, Clock::system()).unwrap()
    };
    // Credentials are harmless if authentication is disabled.
    let a = member("a", &access("one", "first"));
    a.acquire_leader(TIME_LIMIT).await.unwrap();
    for (user, password) in [("root", "secret"), ("one", "first"), ("two", "second")] {
        done(&["user", "add", &format!("{user}:{password}")]);
    }
    for user in ["one", "two"] {
        done(&["user", "grant", user, "--roles", "root"]);
    }
    done(&["auth", "enable"]);
    done(&["--username", "root:secret", "role", "revoke", "guest", "--path", "/*", "--readwrite"]);
    a.renew_leader(TIME_LIMIT).await.unwrap();
    for (user, password) in [("one", "wrong"), ("nobody", "first")] {
        let refused = member("b", &access(user, password)).load(TIME_LIMIT).await;
        assert!(matches!(refused, Err(DcsError::Refused(_))), "{refused:?}");
    }
    // New credentials are adopted once etcd accepts them. The old ones can then be deleted.
    a.adopt(&etcd::section("etcd", &access("two", "wrong")));
    a.renew_leader(TIME_LIMIT).await.unwrap();
    a.adopt(&etcd::section("etcd", &access("two", "second")));
    tokio::time::sleep(Duration::from_secs(2)).await;
    done(&["--username", "root:secret", "user", "remove", "one"]);
    soon(async { while a.renew_leader(TIME_LIMIT).await.is_err() {} }).await;
    assert!(a.load(TIME_LIMIT).await.unwrap().leader.as_ref().is_some_and(|leader| leader.own_session));
}

#[apply(system_test)]
async fn a_response_that_was_lost_is_found_out() {
    let bench = Etcd2Bench::start().await;
    let proxy = crate::dcs_conformance::proxy::Proxy::start(bench.server.host()).await;
    let mut settings = bench.settings("lost", "a");
    settings.store = etcd::section("etcd", &EtcdSettings { use_proxies: true, ..etcd::store(&[proxy.host()]) });
    settings.global.ttl = Duration::from_secs(60);
    let a = patroni::dcs::connect(&settings, Clock::system()).unwrap();
    proxy.lose_response_to("PUT /v2/keys/service/lost/leader");
    a.acquire_leader(TIME_LIMIT).await.unwrap();
    assert!(proxy.has_lost_it());
    proxy.lose_response_to("7123456789");
    a.initialize(Some(patroni::types::SystemId(7_123_456_789_012_345_678)), true, TIME_LIMIT).await.unwrap();
    assert!(proxy.has_lost_it());
}
