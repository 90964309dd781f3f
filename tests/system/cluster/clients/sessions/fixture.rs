//! A cluster whose members have a session port.

use super::client::Client;
use crate::cluster::clients::{client, reload, wait_metric};
use crate::cluster::harness::{Cluster, NodeOptions, shell};
use crate::common::process::{self, free_ports};
use patroni::reports::sessions::SessionInfo;
use serde_json::{Value, json};

/// The port is that of the first member.
pub struct Fixture {
    pub cluster: Cluster,
    pub port: u16,
}

/// The configuration of a member, with TLS.
pub fn member(cluster: &Cluster, port: u16) -> Value {
    let command = "test -e cert || openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=localhost \
                   -keyout key -out cert";
    assert_eq!(shell(&cluster.dir, command).0, 0);
    let (cert, key) = (cluster.dir.join("cert"), cluster.dir.join("key"));
    json!({
        "proxy": {"session_listen": format!("127.0.0.1:{port}"), "hold_timeout": 30, "wait_timeout": 90,
            "move_listeners": true,
            "session_settings": {"listed": ["ctx.key"]}},
        "postgresql": {"basebackup": [{"checkpoint": "fast"}],
            "parameters": {"ssl": "on", "ssl_cert_file": cert, "ssl_key_file": key, "password_encryption": "scram-sha-256"}},
    })
}

impl Fixture {
    pub fn new(name: &str, members: usize) -> Self {
        let (mut cluster, ports) = (Cluster::new(name), free_ports(members));
        for (number, port) in ports.iter().enumerate() {
            cluster.add(NodeOptions::new(number).with(member(&cluster, *port)));
            cluster.wait_leader(60);
        }
        cluster.wait_streaming(members - 1, 60);
        Self::on(cluster, ports[0])
    }

    pub fn on(cluster: Cluster, port: u16) -> Self {
        let fixture = Self { cluster, port };
        fixture.sql(include_str!("schema.sql"));
        fixture.wait_metric("proxy_listening", "session", 1);
        fixture
    }

    pub fn leader(&self) -> usize {
        self.cluster.wait_leader(60)
    }

    pub fn direct_port(&self) -> u16 {
        self.cluster.nodes[self.leader()].pg_port
    }

    pub fn session(&self) -> Client {
        Client::new(self.port, "app", "postgres")
    }

    pub fn sql(&self, sql: &str) -> String {
        self.cluster.nodes[self.leader()].sql(sql).unwrap()
    }

    pub fn wait_sql(&self, sql: &str, expected: &str) {
        self.cluster.wait(sql, 30, || self.sql(sql) == expected);
    }

    pub fn wait_metric(&self, name: &str, label: &str, value: u32) {
        wait_metric(&self.cluster, 0, name, label, value);
    }

    pub fn psql(&self, options: &str, sql: &str) -> String {
        let mut command = client("psql", self.port, "postgres");
        command.args(["-wXAtq", "-c", sql, &format!("user=app password=secret {options}")]);
        process::run(command).1.trim().to_owned()
    }

    pub fn reload(&self, change: &Value) {
        self.cluster.nodes.iter().for_each(|node| reload(node, change));
        (0..self.cluster.nodes.len()).for_each(|node| self.cluster.wait_cycles(node, 2));
    }

    fn get(&self, path: &str) -> Vec<SessionInfo> {
        serde_json::from_str(&self.cluster.nodes[0].get(path).body).unwrap()
    }

    pub fn check(&self) -> Vec<SessionInfo> {
        self.get("/sessions?check=true")
    }

    pub fn wait_held(&self, count: usize) {
        self.cluster.wait("held sessions", 30, || self.get("/sessions").iter().filter(|it| it.held).count() >= count);
    }

    pub fn assert_forecast(&self, parts: &[&str]) {
        self.cluster.wait("a candidate", 30, || {
            let (code, text) = self.cluster.ctl(&["switchover", "--dry-run"]);
            assert!(code != 0 || parts.iter().all(|part| text.contains(part)), "{text}");
            code == 0
        });
    }

    /// A switchover, or the restart of a single member.
    pub fn move_sessions(&self) {
        let (cluster, from) = (&self.cluster, self.leader());
        if let [only] = cluster.nodes.as_slice() {
            return assert_eq!(only.send("POST", "/restart", &json!({})).code, 200);
        }
        cluster.wait_streaming(1, 60);
        cluster.switch_over(from, 1 - from);
    }

    /// Moves, but an open transaction delays the stop until `held` sessions are held and `action` has run.
    pub fn move_after(&self, held: usize, action: impl FnOnce()) {
        let mut open = self.session();
        open.must("BEGIN");
        std::thread::scope(|scope| {
            scope.spawn(|| self.move_sessions());
            self.wait_held(held);
            action();
            open.must("COMMIT");
        });
        open.must("SELECT");
    }
}
