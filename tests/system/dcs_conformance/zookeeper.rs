//! Tests on a private ZooKeeper, with a client that is independent of the product's.

use crate::common::ports::free_ports;
use crate::common::zookeeper as client;
use crate::dcs_conformance::bench::{Bench, TIME_LIMIT, TTL, data, soon};
use crate::test_settings;
use client::Client;
use patroni::clock::Clock;
use patroni::config::{Settings, Store};
use patroni::dcs::{Dcs, DcsError};
use serde_json::{Value, json};
use std::future::Future;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::pin::Pin;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

pub struct Server {
    child: Child,
    dir: tempfile::TempDir,
    port: u16,
}

impl Server {
    pub fn start() -> Self {
        Self::with(&[])
    }

    /// Starts with additional lines in `zoo.cfg`. In an ensemble, this is server 1.
    pub fn with(lines: &[String]) -> Self {
        Self::with_jaas(lines, None)
    }

    /// Starts with a JAAS configuration.
    pub fn with_jaas(lines: &[String], jaas: Option<&str>) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let port = free_ports(1)[0];
        client::configure(dir.path(), port);
        let mut file = std::fs::File::options().append(true).open(dir.path().join("zoo.cfg")).unwrap();
        write!(file, "\n{}", lines.join("\n")).unwrap();
        std::fs::write(dir.path().join("myid"), "1").unwrap();
        if let Some(jaas) = jaas {
            std::fs::write(dir.path().join("jaas.conf"), jaas).unwrap();
        }
        let server = Self { child: spawn(dir.path()), dir, port };
        server.wait_until_ready();
        server
    }

    fn wait_until_ready(&self) {
        for _ in 0..1200 {
            // It listens before it serves.
            if self.mode().is_ok_and(|text| text.contains("Mode: ")) {
                return;
            }
            std::thread::sleep(Duration::from_millis(50));
        }
        panic!("ZooKeeper does not start");
    }

    fn mode(&self) -> std::io::Result<String> {
        let mut stream = TcpStream::connect(("127.0.0.1", self.port))?;
        stream.set_read_timeout(Some(Duration::from_secs(5)))?;
        stream.write_all(b"srvr")?;
        let mut text = String::new();
        stream.read_to_string(&mut text)?;
        Ok(text)
    }

    pub fn host(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    pub fn client(&self) -> Client {
        Client::connect(self.port).unwrap()
    }

    pub fn signal(&self, name: &str) {
        crate::common::signal::kill(name, self.child.id());
    }

    /// Kills it and starts it again with its data.
    pub fn restart(&mut self) {
        self.child.kill().unwrap();
        self.child.wait().unwrap();
        self.child = spawn(self.dir.path());
        self.wait_until_ready();
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

fn spawn(dir: &std::path::Path) -> Child {
    let mut command = Command::new("java");
    let jaas = Some(dir.join("jaas.conf")).filter(|file| file.exists());
    command.args(jaas.map(|file| format!("-Djava.security.auth.login.config={}", file.display())));
    command.arg("-Dreadonlymode.enabled=true").args(client::arguments(dir));
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap()
}

fn settings(name: &'static str, section: &Value, scope: &str, member: Option<(&str, Duration)>) -> Settings {
    test_settings::settings(|s| {
        scope.clone_into(&mut s.scope);
        s.store = Store::new(name, section.as_object().cloned().unwrap());
        if let Some((member, ttl)) = member {
            member.clone_into(&mut s.name);
            s.global.ttl = ttl;
        }
    })
}

/// Connects with this section, as a member or without a session.
fn connect(name: &'static str, section: &Value, scope: &str, member: Option<(&str, Duration)>) -> Arc<dyn Dcs> {
    let settings = settings(name, section, scope, member);
    let connect = if member.is_some() { patroni::dcs::connect } else { patroni::dcs::connect_without_session };
    connect(&settings, Clock::system()).unwrap()
}

/// A member whose session outlasts any test.
pub fn member(section: &Value, scope: &str, name: &str) -> Arc<dyn Dcs> {
    connect("zookeeper", section, scope, Some((name, Duration::from_secs(300))))
}

pub struct ZooKeeperBench(pub Server);

impl Bench for ZooKeeperBench {
    fn clock(&self) -> Clock {
        Clock::system()
    }

    fn session(&self, scope: &str, name: &str, ttl: Duration) -> Arc<dyn Dcs> {
        connect("zookeeper", &json!({"hosts": self.0.host()}), scope, Some((name, ttl)))
    }

    fn without_session(&self, scope: &str) -> Arc<dyn Dcs> {
        connect("zookeeper", &json!({"hosts": [self.0.host()]}), scope, None)
    }

    fn settings(&self, scope: &str, name: &str) -> Settings {
        settings("zookeeper", &json!({"hosts": self.0.host()}), scope, Some((name, TTL)))
    }

    fn put<'a>(&'a self, key: &'a str, value: &'a str) -> Pin<Box<dyn Future<Output = ()> + 'a>> {
        Box::pin(async move { Client::connect(self.0.port).unwrap().put(key, value).unwrap() })
    }

    fn delete<'a>(&'a self, key: &'a str) -> Pin<Box<dyn Future<Output = ()> + 'a>> {
        Box::pin(async move { Client::connect(self.0.port).unwrap().delete(key).unwrap() })
    }

    fn get<'a>(&'a self, key: &'a str) -> Pin<Box<dyn Future<Output = Option<String>> + 'a>> {
        Box::pin(async move { Client::connect(self.0.port).unwrap().get(key).unwrap() })
    }
}

/// A mock Exhibitor that responds `responses` times and then hangs.
fn exhibitor(zookeeper: u16, responses: usize) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    std::thread::spawn(move || {
        let mut without_response = Vec::new();
        for (number, mut stream) in listener.incoming().flatten().enumerate() {
            if number >= responses {
                without_response.push(stream);
                continue;
            }
            let _read = stream.read(&mut [0; 4096]);
            let list = format!(r#"{{"servers":["127.0.0.1"],"port":{zookeeper}}}"#);
            let head = format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\nConnection: close\r\n\r\n", list.len());
            drop(stream.write_all(format!("{head}{list}").as_bytes()));
        }
    });
    port
}

#[apply(system_test)]
async fn exhibitor_names_the_servers_and_a_chroot_stands_before_all_keys() {
    let server = Server::start();
    let ttl = Duration::from_secs(30);
    let section = json!({"hosts": ["127.0.0.1"], "port": exhibitor(server.port, 1), "poll_interval": 1});
    let a = connect("exhibitor", &section, "named", Some(("a", ttl)));
    a.touch_member(&data("x"), TIME_LIMIT).await.unwrap();
    assert!(Client::connect(server.port).unwrap().get("/service/named/members/a").unwrap().is_some());
    // The second response is not awaited.
    tokio::time::sleep(Duration::from_millis(1100)).await;
    for _ in 0..3 {
        a.load(Duration::from_secs(1)).await.unwrap();
    }
    let section = json!({"hosts": format!("{}/my/root", server.host())});
    let b = connect("zookeeper", &section, "below", Some(("b", ttl)));
    b.touch_member(&data("x"), TIME_LIMIT).await.unwrap();
    b.acquire_leader(TIME_LIMIT).await.unwrap();
    assert_eq!(
        Client::connect(server.port).unwrap().get("/my/root/service/below/leader").unwrap().as_deref(),
        Some("b")
    );
    let cluster = b.load(TIME_LIMIT).await.unwrap();
    assert!(cluster.leader.as_ref().is_some_and(|leader| leader.own_session) && cluster.members.len() == 1);
    let config = json!({"ttl": 30}).as_object().cloned().unwrap();
    let ctl = connect("zookeeper", &section, "below", None);
    let write = async { ctl.write_config(&config, None, TIME_LIMIT).await.unwrap() };
    soon(async { tokio::join!(b.changed(), write) }).await;
}

#[apply(system_test)]
async fn a_lock_acquired_after_an_idle_period_has_the_full_lease() {
    let server = Server::start();
    let a = connect("zookeeper", &json!({"hosts": server.host()}), "quiet", Some(("a", TTL)));
    a.touch_member(&data("x"), TIME_LIMIT).await.unwrap();
    tokio::time::sleep(TTL / 2).await;
    let before = Clock::system().mono();
    assert!(a.acquire_leader(TIME_LIMIT).await.unwrap().until >= before + TTL);
    assert!(a.load(TIME_LIMIT).await.unwrap().members.iter().all(|member| member.own_session));
}

#[apply(system_test)]
async fn a_server_that_hangs_or_comes_back_costs_no_lock() {
    let mut server = Server::start();
    let section = json!({"hosts": server.host()});
    let a = connect("zookeeper", &section, "faults", Some(("a", Duration::from_secs(60))));
    a.load(TIME_LIMIT).await.unwrap();
    let lease = a.acquire_leader(TIME_LIMIT).await.unwrap();
    server.signal("STOP");
    let unresponsive = a.renew_leader(Duration::from_secs(2)).await;
    assert!(matches!(unresponsive, Err(DcsError::Unreachable(_) | DcsError::Unknown(_))), "{unresponsive:?}");
    server.signal("CONT");
    assert!(a.renew_leader(TIME_LIMIT).await.unwrap().until >= lease.until);
    // The session continues on a new connection, and the watch wakes because it may have missed events.
    server.restart();
    soon(a.changed()).await;
    a.renew_leader(TIME_LIMIT).await.unwrap();
    assert!(a.load(TIME_LIMIT).await.unwrap().leader.as_ref().is_some_and(|leader| leader.own_session));
}

#[apply(system_test)]
async fn servers_that_are_dead_unresponsive_or_read_only_are_passed_over() {
    let server = Server::start();
    let ports = free_ports(5);
    // One server of two has no majority.
    let peer = |n: usize| format!("server.{n}=127.0.0.1:{}:{}", ports[2 * n - 1], ports[2 * n]);
    let options = "initLimit=10\nsyncLimit=5".to_owned();
    let read_only = Server::with(&[options, peer(1), peer(2)]);
    assert!(read_only.mode().unwrap().contains("Mode: read-only"));
    let stale = member(&json!({"hosts": read_only.host()}), "alone", "b").load(Duration::from_secs(1)).await;
    assert!(matches!(stale, Err(DcsError::Unreachable(_))), "{stale:?}");
    let unresponsive = TcpListener::bind("127.0.0.1:0").unwrap();
    let others = [format!("127.0.0.1:{}", ports[0]), unresponsive.local_addr().unwrap().to_string(), read_only.host()];
    for (number, other) in others.iter().enumerate() {
        // The member name determines which server is tried first.
        for name in ["a", "b"] {
            let dcs = member(&json!({"hosts": [other, server.host()]}), &format!("{name}{number}"), name);
            dcs.acquire_leader(TIME_LIMIT).await.unwrap();
            assert!(dcs.load(TIME_LIMIT).await.unwrap().leader.as_ref().is_some_and(|leader| leader.own_session));
        }
    }
}

#[apply(system_test)]
async fn a_response_that_was_lost_is_found_out() {
    let server = Server::start();
    let proxy = crate::dcs_conformance::proxy::Proxy::start(server.host()).await;
    let a = member(&json!({"hosts": proxy.host()}), "lost", "a");
    a.touch_member(&data("x"), TIME_LIMIT).await.unwrap();
    proxy.lose_response_to("/lost/leader");
    a.acquire_leader(TIME_LIMIT).await.unwrap();
    assert!(proxy.has_lost_it());
    proxy.lose_response_to("7123456789");
    a.initialize(Some(patroni::types::SystemId(7_123_456_789_012_345_678)), true, TIME_LIMIT).await.unwrap();
    assert!(proxy.has_lost_it());
    let cluster = a.load(TIME_LIMIT).await.unwrap();
    assert!(cluster.system_id().is_some() && cluster.leader.as_ref().is_some_and(|leader| leader.own_session));
}

/// Cycles of a member with a `loop_wait` of 20 s, for longer than its session timeout.
async fn cycles(dcs: &dyn Dcs, mut renew: impl AsyncFnMut()) {
    let end = Clock::system().mono() + Duration::from_secs(11);
    while Clock::system().mono() < end {
        dcs.load(TIME_LIMIT).await.unwrap();
        renew().await;
        dcs.touch_member(&data("x"), TIME_LIMIT).await.unwrap();
        drop(tokio::time::timeout(Duration::from_secs(20), dcs.changed()).await);
    }
}

#[apply(system_test)]
async fn members_renew_by_the_session_timeout_that_the_server_grants() {
    let server = Server::with(&["maxSessionTimeout=8000".to_owned()]);
    let section = json!({"hosts": server.host()});
    let (a, b) = (member(&section, "capped", "a"), member(&section, "capped", "b"));
    let mut lease = a.acquire_leader(TIME_LIMIT).await.unwrap();
    let margin = patroni::types::lease::margin(Duration::from_secs(300));
    let leading = cycles(&*a, async || {
        assert!(Clock::system().mono() + margin < lease.until, "the primary is fenced before its next cycle");
        lease = a.renew_leader(TIME_LIMIT).await.unwrap();
        assert!(lease.until <= Clock::system().mono() + Duration::from_secs(8));
    });
    tokio::join!(leading, cycles(&*b, async || {}));
    for (dcs, name) in [(a, "a"), (b, "b")] {
        let cluster = dcs.load(TIME_LIMIT).await.unwrap();
        assert!(cluster.member(name).is_some_and(|member| member.own_session) && !cluster.is_unlocked(), "{name}");
    }
}

#[apply(system_test)]
async fn a_session_timeout_that_is_too_short_to_lead_is_named() {
    let server = Server::with(&["maxSessionTimeout=4000".to_owned()]);
    let refused = member(&json!({"hosts": server.host()}), "short", "a").acquire_leader(TIME_LIMIT).await;
    let is_named = |text: &str| text.contains("timeout of 4 s") && text.contains("maxSessionTimeout to 300000");
    assert!(matches!(&refused, Err(DcsError::Refused(text)) if is_named(text)), "{refused:?}");
    assert_eq!(server.client().get("/service/short/leader").unwrap(), None);
}
