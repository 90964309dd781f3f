//! Tests on a private Consul: restarts, tokens, TLS and service registration.

use crate::common::ports::free_ports;
use crate::dcs_conformance::bench::{Bench, TIME_LIMIT, TTL, data, soon};
use crate::dcs_conformance::etcd_faults::certificate;
use crate::dcs_conformance::proxy::Proxy;
use crate::test_settings;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use patroni::clock::Clock;
use patroni::cluster::{MemberData, PgState, Role};
use patroni::config::{Settings, Store};
use patroni::dcs::{Dcs, DcsError};
use patroni::net::{HttpClient, HttpOptions, HttpRequest, HttpResponse};
use serde_json::{Value, json};
use std::future::Future;
use std::io::{Read, Write};
use std::net::TcpListener;
use std::pin::Pin;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

pub struct Server {
    child: Child,
    dir: tempfile::TempDir,
    /// Without TLS.
    port: u16,
    tls_port: u16,
    token: &'static str,
}

impl Server {
    pub async fn start(options: Value) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let ports = free_ports(4);
        let common = json!({
            "server": true,
            "bootstrap": true,
            "node_name": "n",
            "bind_addr": "127.0.0.1",
            "data_dir": dir.path().join("data"),
            "ports": {"http": ports[0], "https": ports[1], "server": ports[2], "serf_lan": ports[3], "serf_wan": -1,
                "dns": -1, "grpc": -1},
            "performance": {"raft_multiplier": 1},
            "session_ttl_min": "500ms",
            "limits": {"http_max_conns_per_client": 10_000},
            "disable_update_check": true,
        });
        std::fs::write(dir.path().join("0.json"), common.to_string()).unwrap();
        std::fs::write(dir.path().join("1.json"), options.to_string()).unwrap();
        let token = if options.get("acl").is_some() { "root-token" } else { "" };
        let server = Self { child: spawn(dir.path()), dir, port: ports[0], tls_port: ports[1], token };
        server.ready().await;
        server
    }

    /// Waits until Consul has registered its own node, which sessions belong to.
    async fn ready(&self) {
        let known = async {
            while self
                .ask("GET", "/v1/catalog/node/n", &Value::Null)
                .await
                .is_none_or(|node| node.json().is_none_or(|n| n.is_null()))
            {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(60), known).await.expect("Consul does not start");
    }

    async fn ask(&self, method: &str, path: &str, body: &Value) -> Option<HttpResponse> {
        let http = HttpClient::new(HttpOptions::default());
        let mark = if path.contains('?') { '&' } else { '?' };
        let url = format!("http://127.0.0.1:{}{path}{mark}token={}", self.port, self.token);
        let body = Some(body).filter(|body| !body.is_null());
        let request = HttpRequest { method: method.parse().unwrap(), url: &url, body, timeout: TIME_LIMIT };
        http.send(request).await.ok()
    }

    async fn json(&self, method: &str, path: &str, body: &Value) -> Value {
        self.ask(method, path, body).await.and_then(|response| response.json()).unwrap_or_default()
    }

    pub fn host(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    fn signal(&self, name: &str) {
        crate::common::signal::kill(name, self.child.id());
    }

    fn kill(&mut self) {
        self.child.kill().unwrap();
        self.child.wait().unwrap();
    }

    /// Starts it again after [`Self::kill`], with its data.
    async fn restart(&mut self) {
        self.child = spawn(self.dir.path());
        self.ready().await;
    }

    fn member(&self, scope: &str, name: &str, ttl: Duration) -> Arc<dyn Dcs> {
        connect(&json!({"host": self.host()}), scope, Some((name, ttl)))
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // It may be dead already.
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

fn spawn(dir: &std::path::Path) -> Child {
    let mut command = Command::new("consul");
    command.arg("agent").arg("-config-dir").arg(dir);
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap()
}

fn store(section: &Value) -> Store {
    Store::new("consul", section.as_object().cloned().unwrap())
}

fn settings(section: &Value, scope: &str, member: Option<(&str, Duration)>) -> Settings {
    test_settings::settings(|s| {
        scope.clone_into(&mut s.scope);
        s.store = store(section);
        if let Some((member, ttl)) = member {
            member.clone_into(&mut s.name);
            s.global.ttl = ttl;
        }
    })
}

/// Connects with this section, as a member or without a session.
fn connect(section: &Value, scope: &str, member: Option<(&str, Duration)>) -> Arc<dyn Dcs> {
    let settings = settings(section, scope, member);
    let connect = if member.is_some() { patroni::dcs::connect } else { patroni::dcs::connect_without_session };
    connect(&settings, Clock::system()).unwrap()
}

pub struct ConsulBench(pub Server);

impl Bench for ConsulBench {
    fn clock(&self) -> Clock {
        Clock::system()
    }

    fn session(&self, scope: &str, name: &str, ttl: Duration) -> Arc<dyn Dcs> {
        self.0.member(scope, name, ttl)
    }

    fn without_session(&self, scope: &str) -> Arc<dyn Dcs> {
        connect(&json!({"url": format!("http://{}", self.0.host())}), scope, None)
    }

    fn settings(&self, scope: &str, name: &str) -> Settings {
        settings(&json!({"host": self.0.host()}), scope, Some((name, TTL)))
    }

    fn put<'a>(&'a self, key: &'a str, value: &'a str) -> Pin<Box<dyn Future<Output = ()> + 'a>> {
        Box::pin(async move {
            let change = json!({"Verb": "set", "Key": key.trim_start_matches('/'), "Value": BASE64.encode(value)});
            assert_eq!(self.0.ask("PUT", "/v1/txn", &json!([{"KV": change}])).await.unwrap().status, 200);
        })
    }

    fn delete<'a>(&'a self, key: &'a str) -> Pin<Box<dyn Future<Output = ()> + 'a>> {
        Box::pin(async move {
            assert_eq!(self.0.ask("DELETE", &format!("/v1/kv{key}"), &Value::Null).await.unwrap().status, 200);
        })
    }

    fn get<'a>(&'a self, key: &'a str) -> Pin<Box<dyn Future<Output = Option<String>> + 'a>> {
        Box::pin(async move {
            let found = self.0.ask("GET", &format!("/v1/kv{key}?raw"), &Value::Null).await.unwrap();
            (found.status == 200).then(|| String::from_utf8(found.body.to_vec()).unwrap())
        })
    }
}

/// The lock must not pass to another member while a lease lasts.
#[apply(system_test)]
#[needs(Consul)]
async fn consul_keeps_the_lock_as_long_as_the_lease_lasts() {
    let server = Server::start(json!({})).await;
    let (a, b) = (server.member("lease", "a", TTL), server.member("lease", "b", TTL));
    a.acquire_leader(TIME_LIMIT).await.unwrap();
    tokio::time::sleep(TTL / 2).await;
    let lease = a.renew_leader(TIME_LIMIT).await.unwrap();
    while !b.load(TIME_LIMIT).await.unwrap().is_unlocked() {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    let late = Clock::system().mono().since(lease.until);
    assert!(Clock::system().mono() >= lease.until && late < TTL, "{late:?}");
}

#[apply(system_test)]
#[needs(Consul)]
async fn a_time_to_live_below_the_minimum_is_raised() {
    let server = Server::start(json!({"session_ttl_min": "10s"})).await;
    let a = server.member("short", "a", Duration::from_secs(8));
    let before = Clock::system().mono();
    assert!(a.acquire_leader(TIME_LIMIT).await.unwrap().until >= before + Duration::from_secs(20));
    let sessions = server.json("GET", "/v1/session/list", &Value::Null).await;
    let session = &sessions[0];
    assert_eq!((&session["TTL"], &session["Behavior"]), (&json!("10s"), &json!("delete")));
    assert_eq!((&session["Name"], &session["LockDelay"]), (&json!("short-a"), &json!(1_000_000)));
    assert_eq!(session["NodeChecks"], json!([]));
}

#[apply(system_test)]
#[needs(Consul)]
async fn an_agent_that_hangs_or_comes_back_costs_no_lock() {
    let mut server = Server::start(json!({})).await;
    let a = server.member("faults", "a", Duration::from_secs(60));
    a.load(TIME_LIMIT).await.unwrap();
    a.acquire_leader(TIME_LIMIT).await.unwrap();
    server.signal("STOP");
    let time_limit = Duration::from_secs(2);
    let result = a.renew_leader(time_limit).await;
    assert!(matches!(result, Err(DcsError::Unreachable(_))), "{result:?}");
    let result = a.write_config(&serde_json::Map::new(), None, time_limit).await;
    assert!(matches!(result, Err(DcsError::Unknown(_))), "{result:?}");
    server.signal("CONT");
    a.renew_leader(TIME_LIMIT).await.unwrap();
    // Opens the watch. The abandoned write may be applied late and then counts as a change.
    let quiet = async {
        a.load(TIME_LIMIT).await.unwrap();
        while tokio::time::timeout(Duration::from_millis(300), a.changed()).await.is_ok() {
            a.load(TIME_LIMIT).await.unwrap();
        }
    };
    soon(quiet).await;
    server.kill();
    let lost = async {
        tokio::select! { () = a.changed() => panic!("it woke"), () = a.lost() => {} }
    };
    soon(lost).await;
    let dead = a.write_config(&serde_json::Map::new(), None, time_limit).await;
    assert!(matches!(dead, Err(DcsError::Unreachable(_))), "{dead:?}");
    soon(async { tokio::join!(a.changed(), server.restart()) }).await;
    a.renew_leader(TIME_LIMIT).await.unwrap();
    assert!(a.load(TIME_LIMIT).await.unwrap().leader.as_ref().is_some_and(|leader| leader.own_session));
}

/// Consul deregisters a node whose agent leaves, and a server that the others cannot reach.
#[apply(system_test)]
#[needs(Consul)]
async fn a_node_that_consul_forgets_costs_no_lock() {
    let server = Server::start(json!({})).await;
    let a = server.member("far away", "a", Duration::from_secs(60));
    a.acquire_leader(TIME_LIMIT).await.unwrap();
    // With checks, the session is bound to the node that has them.
    let b = connect(&json!({"host": server.host(), "checks": ["serfHealth"]}), "checked", Some(("b", TTL * 30)));
    b.acquire_leader(TIME_LIMIT).await.unwrap();
    let sessions = server.json("GET", "/v1/session/list", &Value::Null).await;
    let mut nodes: Vec<&str> = sessions.as_array().unwrap().iter().map(|s| s["Node"].as_str().unwrap()).collect();
    nodes.sort_unstable();
    assert_eq!(nodes, ["n", "patroni-far-away"]);
    server.json("PUT", "/v1/catalog/deregister", &json!({"Node": "n"})).await;
    assert!(a.load(TIME_LIMIT).await.unwrap().leader.as_ref().is_some_and(|leader| leader.own_session));
    assert!(b.load(TIME_LIMIT).await.unwrap().leader.is_none());
}

#[apply(system_test)]
#[needs(Consul)]
async fn a_response_that_was_lost_is_found_out() {
    let server = Server::start(json!({})).await;
    let proxy = Proxy::start(server.host()).await;
    let a = connect(&json!({"host": proxy.host()}), "lost", Some(("a", Duration::from_secs(60))));
    a.touch_member(&data("x"), TIME_LIMIT).await.unwrap();
    let time_limit = Duration::from_secs(2);
    proxy.swallow(true);
    let id = Some(patroni::types::SystemId(7_123_456_789_012_345_678));
    let unknown = a.initialize(id, true, time_limit).await;
    assert!(matches!(unknown, Err(DcsError::Unknown(_))), "{unknown:?}");
    proxy.swallow(false);
    assert!(a.load(TIME_LIMIT).await.unwrap().system_id().is_some());
    a.delete_cluster(TIME_LIMIT).await.unwrap();
    // The connection is restored before the timeout.
    for _ in 0..3 {
        proxy.swallow(true);
        let heal = async {
            tokio::time::sleep(Duration::from_secs(1)).await;
            proxy.swallow(false);
        };
        let (taken, written, ()) = tokio::join!(a.acquire_leader(TIME_LIMIT), a.initialize(id, true, TIME_LIMIT), heal);
        taken.unwrap();
        written.unwrap();
        a.release_leader(TIME_LIMIT).await.unwrap();
        a.delete_cluster(TIME_LIMIT).await.unwrap();
    }
}

/// A mock Consul without keys that rejects the first `refusals` requests.
fn busy(refusals: usize) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    std::thread::spawn(move || {
        for (number, mut stream) in listener.incoming().flatten().enumerate() {
            let _read = stream.read(&mut [0; 4096]);
            let status = if number < refusals { "429 Too Many Requests" } else { "404 Not Found" };
            let head = format!("HTTP/1.1 {status}\r\nContent-Length: 0\r\nConnection: close\r\n\r\n");
            drop(stream.write_all(head.as_bytes()));
        }
    });
    port
}

#[apply(system_test)]
async fn a_request_that_a_busy_consul_rejected_is_retried() {
    let load = async |refusals: usize, time_limit| {
        let section = json!({"port": busy(refusals)});
        connect(&section, "busy", None).load(time_limit).await
    };
    assert!(load(4, TIME_LIMIT).await.unwrap().is_empty());
    let refused = load(usize::MAX, Duration::from_secs(1)).await;
    assert!(matches!(&refused, Err(DcsError::Unreachable(text)) if text.contains("429")), "{refused:?}");
}

fn serving(role: Role, state: PgState) -> MemberData {
    MemberData {
        role: Some(role),
        state: Some(state),
        conn_url: Some("postgres://127.0.0.1:5439/postgres".to_owned()),
        ..data("http://127.0.0.1:8019/patroni")
    }
}

#[apply(system_test)]
#[needs(Consul)]
async fn members_are_services() {
    let server = Server::start(json!({})).await;
    let section = json!({"host": server.host(), "register_service": true, "service_tags": ["own"]});
    let a = connect(&section, "My_Cluster", Some(("a", Duration::from_secs(30))));
    let services = async || server.json("GET", "/v1/agent/services", &Value::Null).await;
    // Consul's first anti-entropy sync can undo a change of tags, which the next cycle repairs.
    let tags = async || {
        a.touch_member(&serving(Role::Primary, PgState::Running), TIME_LIMIT).await.unwrap();
        services().await["My_Cluster/a"]["Tags"].clone()
    };
    a.touch_member(&serving(Role::Replica, PgState::Starting), TIME_LIMIT).await.unwrap();
    assert_eq!(services().await, json!({}));
    a.touch_member(&serving(Role::Replica, PgState::Running), TIME_LIMIT).await.unwrap();
    let service = services().await["My_Cluster/a"].clone();
    assert_eq!((&service["Service"], &service["Port"]), (&json!("my-cluster"), &json!(5439)));
    assert_eq!((&service["Address"], &service["Tags"]), (&json!("127.0.0.1"), &json!(["own", "replica"])));
    let checks = server.json("GET", "/v1/agent/checks", &Value::Null).await;
    let check = &checks["service:My_Cluster/a"]["Definition"];
    assert_eq!(checks["service:My_Cluster/a"]["Status"], "critical", "{check}");
    a.touch_member(&serving(Role::Primary, PgState::Running), TIME_LIMIT).await.unwrap();
    assert_eq!(tags().await, json!(["own", "primary", "master"]));
    // New settings take effect in the next cycle.
    let with = |change: Value| {
        let mut section = section.as_object().cloned().unwrap();
        section.extend(change.as_object().cloned().unwrap());
        store(&Value::Object(section))
    };
    a.adopt(&with(json!({"service_tags": ["new"]})));
    a.touch_member(&serving(Role::Primary, PgState::Running), TIME_LIMIT).await.unwrap();
    assert_eq!(tags().await, json!(["new", "primary", "master"]));
    a.adopt(&with(json!({"register_service": false})));
    a.touch_member(&serving(Role::Primary, PgState::Running), TIME_LIMIT).await.unwrap();
    assert_eq!(services().await, json!({}));
    a.adopt(&with(json!({})));
    a.touch_member(&serving(Role::Primary, PgState::Running), TIME_LIMIT).await.unwrap();
    assert_eq!(tags().await, json!(["own", "primary", "master"]));
    a.touch_member(&serving(Role::Primary, PgState::Stopped), TIME_LIMIT).await.unwrap();
    assert_eq!(services().await, json!({}));
}

#[apply(system_test)]
#[needs(Consul)]
async fn the_catalog_cannot_override_the_role_tags() {
    let server = Server::start(json!({})).await;
    let section = json!({"host": server.host(), "register_service": true});
    let a = connect(&section, "c", Some(("a", Duration::from_secs(30))));
    for role in [Role::Primary, Role::Replica] {
        a.touch_member(&serving(role, PgState::Running), TIME_LIMIT).await.unwrap();
    }
    let service = &server.json("GET", "/v1/agent/services", &Value::Null).await["c/a"];
    assert_eq!((&service["Tags"], &service["EnableTagOverride"]), (&json!(["replica"]), &json!(false)));
}

#[apply(system_test)]
#[needs(Consul)]
async fn tokens_and_certificates_are_used_and_reloaded() {
    let dir = tempfile::tempdir().unwrap();
    certificate(dir.path());
    let (cert, key) = (dir.path().join("cert.pem"), dir.path().join("key.pem"));
    let options = json!({
        "acl": {"enabled": true, "default_policy": "deny", "tokens": {"master": "root-token", "agent": "root-token"}},
        "cert_file": cert, "key_file": key, "ca_file": cert, "verify_incoming_https": true,
    });
    let server = Server::start(options).await;
    let rules = "key_prefix \"service/secure\" { policy = \"write\" } session_prefix \"\" { policy = \"write\" }";
    server.json("PUT", "/v1/acl/policy", &json!({"Name": "member", "Rules": rules})).await;
    let policies = json!([{"Name": "member"}]);
    let new_token = async || server.json("PUT", "/v1/acl/token", &json!({"Policies": policies})).await;
    let first = new_token().await;
    let token = first["SecretID"].clone();
    let section = |token: &Value| {
        let url = format!("https://127.0.0.1:{}", server.tls_port);
        json!({"url": url, "cacert": cert, "cert": cert, "key": key, "token": token})
    };
    let ttl = Duration::from_secs(30);
    let a = connect(&section(&token), "secure", Some(("a", ttl)));
    a.touch_member(&data("x"), TIME_LIMIT).await.unwrap();
    a.acquire_leader(TIME_LIMIT).await.unwrap();
    assert!(a.load(TIME_LIMIT).await.unwrap().leader.as_ref().is_some_and(|leader| leader.own_session));
    // A list that omits keys the token cannot read must not be taken for an empty cluster.
    for (token, scope) in [(&Value::Null, "secure"), (&json!("unknown"), "secure"), (&token, "other")] {
        let refused = connect(&section(token), scope, None).load(TIME_LIMIT).await;
        assert!(matches!(refused, Err(DcsError::Refused(_))), "{refused:?}");
    }
    let config = serde_json::Map::new();
    let refused = connect(&section(&token), "other", None).write_config(&config, None, TIME_LIMIT).await;
    assert!(matches!(refused, Err(DcsError::Refused(_))), "{refused:?}");
    // Without a certificate there is no connection, so the write certainly did not happen.
    let anonymous = json!({"url": section(&token)["url"], "verify": false, "token": token});
    let refused = connect(&anonymous, "secure", None).load(Duration::from_secs(2)).await;
    assert!(matches!(refused, Err(DcsError::Unreachable(_))), "{refused:?}");
    // A new token is adopted once Consul accepts it. The old one can then be deleted.
    let next = new_token().await["SecretID"].clone();
    a.adopt(&store(&section(&json!("unknown"))));
    a.renew_leader(TIME_LIMIT).await.unwrap();
    a.adopt(&store(&section(&next)));
    tokio::time::sleep(Duration::from_secs(2)).await;
    let former = format!("/v1/acl/token/{}", first["AccessorID"].as_str().unwrap());
    assert_eq!(server.ask("DELETE", &former, &Value::Null).await.unwrap().status, 200);
    a.renew_leader(TIME_LIMIT).await.unwrap();
}

#[apply(system_test)]
#[needs(Consul)]
async fn a_member_leads_in_another_datacenter_than_its_agent() {
    let wan = free_ports(2);
    let options = |name: &str, own: u16, other: u16| {
        json!({"datacenter": name, "ports": {"serf_wan": own}, "retry_join_wan": [format!("127.0.0.1:{other}")],
            "retry_interval_wan": "200ms"})
    };
    let (near, far) =
        tokio::join!(Server::start(options("near", wan[0], wan[1])), Server::start(options("far", wan[1], wan[0])));
    soon(async {
        while near.json("GET", "/v1/catalog/node/n?dc=far", &Value::Null).await.is_null() {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    })
    .await;
    let a = connect(&json!({"host": near.host(), "dc": "far"}), "remote", Some(("a", TTL * 12)));
    a.touch_member(&data("x"), TIME_LIMIT).await.unwrap();
    a.acquire_leader(TIME_LIMIT).await.unwrap();
    a.renew_leader(TIME_LIMIT).await.unwrap();
    assert_eq!(far.json("GET", "/v1/session/list", &Value::Null).await[0]["Node"], "patroni-remote");
    assert_eq!(near.json("GET", "/v1/catalog/node/patroni-remote", &Value::Null).await, Value::Null);
}
