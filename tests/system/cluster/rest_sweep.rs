//! Sends the same requests to a Python member and a Rust member, each as leader and as replica, and compares the
//! responses.

use super::harness::{Cluster, Node, NodeOptions, wait_for};
use crate::common::installed::python_bin;
use serde_json::{Map, Value, json};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

const PASSWORD: &str = "Authorization: Basic dTpw";

/// Status and body are compared for GET, HEAD and OPTIONS.
const CHECKS: [&str; 36] = [
    "/",
    "/primary",
    "/master",
    "/read-write",
    "/leader",
    "/standby-leader",
    "/standby_leader",
    "/replica",
    "/read-only",
    "/sync",
    "/synchronous",
    "/quorum",
    "/async",
    "/asynchronous",
    "/read-only-sync",
    "/read-only-synchronous",
    "/read-only-quorum",
    "/health",
    "/xleaderx",
    "/foo/replica",
    "//replica",
    "/nosuch",
    "/sync/",
    "/liveness",
    "/readiness",
    "/readiness/x",
    "/readiness?lag=0&mode=write",
    "/replica?lag=0",
    "/replica?lag=1TB",
    "/replica?lag=-1",
    "/replica?lag=nonsense",
    "/replica?tag_zone=eu",
    "/read-only?tag_zone=us",
    "/primary?tag_zone=us",
    "/health?tag_number=5&tag_clonefrom=true",
    "/async?tag_list=%5B1,+2%5D&tag_empty=",
];

const READS: [&str; 5] = ["/patroni", "/patroni?x=y", "/history", "/config", "/failsafe"];

/// Method, path and body. No request has a lasting effect.
const REQUESTS: [(&str, &str, Option<&str>); 59] = [
    ("PATCH", "/config", None),
    ("PATCH", "/config", Some("")),
    ("PATCH", "/config", Some("{}")),
    ("PATCH", "/config", Some("[1]")),
    ("PATCH", "/config", Some("nonsense")),
    ("PATCH", "/config", Some(r#"{"zzz": {"b": 1, "a": [2, "ü", null]}, "aaa": 1.5}"#)),
    ("PATCH", "/config", Some(r#"{"zzz": {"b": null, "c": true}}"#)),
    ("PATCH", "/config", Some(r#"{"zzz": null, "aaa": null}"#)),
    ("PATCH", "/config", Some(r#"{"nosuch": null}"#)),
    ("PUT", "/config", None),
    ("PUT", "/config", Some("")),
    ("PUT", "/config", Some("null")),
    ("DELETE", "/config", None),
    ("POST", "/config", Some("{}")),
    ("POST", "/restart", Some("[]")),
    ("POST", "/restart", Some(r#"{"role": "master"}"#)),
    ("POST", "/restart", Some(r#"{"role": "standby_leader"}"#)),
    ("POST", "/restart", Some(r#"{"postgres_version": "9.6"}"#)),
    ("POST", "/restart", Some(r#"{"postgres_version": "a.b"}"#)),
    ("POST", "/restart", Some(r#"{"postgres_version": "9.5.1"}"#)),
    ("POST", "/restart", Some(r#"{"timeout": 0}"#)),
    ("POST", "/restart", Some(r#"{"timeout": "soon"}"#)),
    ("POST", "/restart", Some(r#"{"nosuch": 1}"#)),
    ("POST", "/restart", Some(r#"{"restart_pending": false}"#)),
    ("POST", "/restart", Some(r#"{"schedule": "nonsense"}"#)),
    ("POST", "/restart", Some(r#"{"schedule": "2099-01-01T00:00:00"}"#)),
    ("POST", "/restart", Some(r#"{"schedule": "1999-01-01T00:00:00+00:00"}"#)),
    ("DELETE", "/restart", None),
    ("POST", "/restart", Some(r#"{"schedule": "2099-01-01T00:00+01:00", "role": "primary"}"#)),
    ("GET", "/patroni", None),
    ("POST", "/restart", Some(r#"{"schedule": "2099-01-01T00:00:00Z"}"#)),
    ("DELETE", "/restart", None),
    ("POST", "/switchover", None),
    ("POST", "/switchover", Some("{}")),
    ("POST", "/switchover", Some(r#"{"candidate": "OTHER"}"#)),
    ("POST", "/switchover", Some(r#"{"leader": "nosuch"}"#)),
    ("POST", "/switchover", Some(r#"{"leader": "SELF", "candidate": "SELF"}"#)),
    ("POST", "/switchover", Some(r#"{"leader": "LEADER", "candidate": "nosuch"}"#)),
    ("POST", "/switchover", Some(r#"{"leader": "LEADER", "scheduled_at": "nonsense"}"#)),
    ("POST", "/switchover", Some(r#"{"leader": "LEADER", "scheduled_at": "2099-01-01T00:00"}"#)),
    ("POST", "/switchover", Some(r#"{"leader": "LEADER", "scheduled_at": "1999-01-01T00:00Z"}"#)),
    ("DELETE", "/switchover", None),
    ("POST", "/switchover", Some(r#"{"leader": "LEADER", "scheduled_at": "2099-01-01T00:00Z"}"#)),
    ("DELETE", "/switchover", None),
    ("POST", "/failover", Some("{}")),
    ("POST", "/failover", Some(r#"{"leader": "LEADER"}"#)),
    ("POST", "/failover", Some(r#"{"candidate": "nosuch"}"#)),
    ("POST", "/failover", Some(r#"{"member": "nosuch"}"#)),
    ("POST", "/failover", Some(r#"{"candidate": "OTHER", "scheduled_at": "2099-01-01T00:00Z"}"#)),
    ("POST", "/failover", Some(r#"{"leader": "nosuch", "candidate": "OTHER"}"#)),
    ("POST", "/reload", None),
    ("POST", "/sigterm", None),
    ("POST", "/failsafe", Some("{}")),
    ("POST", "/mpp", Some(r#"{"type": "x"}"#)),
    ("POST", "/citus", None),
    ("POST", "/citus", Some("[]")),
    ("POST", "/nosuch", Some("{}")),
    ("TRACE", "/", None),
    ("BREW", "/config", None),
];

/// In synchronous modes.
const SYNCHRONOUS: [&str; 11] = [
    "/replica",
    "/read-only",
    "/sync",
    "/synchronous",
    "/quorum",
    "/async",
    "/asynchronous",
    "/read-only-sync",
    "/read-only-synchronous",
    "/read-only-quorum",
    "/patroni",
];

/// In maintenance mode.
const IN_PAUSE: [(&str, &str, Option<&str>); 5] = [
    ("POST", "/restart", Some(r#"{"schedule": "2099-01-01T00:00Z"}"#)),
    ("POST", "/switchover", Some(r#"{"leader": "LEADER"}"#)),
    ("POST", "/switchover", Some(r#"{"leader": "LEADER", "scheduled_at": "2099-01-01T00:00Z"}"#)),
    ("GET", "/patroni", None),
    ("GET", "/liveness", None),
];

#[derive(Debug, PartialEq)]
struct Response {
    code: u16,
    content_type: String,
    body: String,
}

fn send(node: &Node, method: &str, path: &str, body: Option<&str>, header: &str) -> Response {
    let mut stream = TcpStream::connect(("127.0.0.1", node.api_port)).unwrap();
    stream.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
    let mut head = format!("{method} {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n");
    if !header.is_empty() {
        head += &format!("{header}\r\n");
    }
    if let Some(body) = body {
        head += &format!("Content-Length: {}\r\n", body.len());
    }
    stream.write_all(format!("{head}\r\n{}", body.unwrap_or_default()).as_bytes()).unwrap();
    let mut raw = Vec::new();
    let _result = stream.read_to_end(&mut raw);
    let text = String::from_utf8_lossy(&raw).into_owned();
    let (head, body) = text.split_once("\r\n\r\n").unwrap_or((&text, ""));
    let content_type = head.lines().find_map(|l| {
        let (name, value) = l.split_once(": ")?;
        name.eq_ignore_ascii_case("content-type").then(|| value.to_owned())
    });
    Response {
        code: head.split(' ').nth(1).and_then(|c| c.parse().ok()).unwrap_or_default(),
        content_type: content_type.unwrap_or_default(),
        body: body.to_owned(),
    }
}

/// Masks what differs between members or over time: names, ports and numbers.
struct Plain<'a> {
    own: &'a Node,
    other: &'a Node,
}

impl Plain<'_> {
    fn text(&self, text: &str) -> String {
        let ports = |node: &Node| [node.api_port.to_string(), node.pg_port.to_string()];
        let mut text = text.replace(&self.own.name, "SELF").replace(&self.other.name, "OTHER");
        for port in ports(self.own).iter().chain(&ports(self.other)) {
            // The digits alone can also occur in the microseconds of a time.
            text = text.replace(&format!(":{port}"), ":PORT");
        }
        text
    }

    fn value(&self, value: &Value) -> Value {
        match value {
            Value::Number(_) => json!(0),
            Value::String(text) => {
                let text = self.text(text);
                // Positions vary in length and times do not. Whole seconds have no fraction.
                let is_position =
                    text.split_once('/').is_some_and(|(a, b)| !a.is_empty() && b.len() < 9 && !b.contains('/'));
                let masked: String = text.chars().map(|c| if c.is_ascii_digit() { '9' } else { c }).collect();
                json!(if is_position { "LSN".to_owned() } else { masked.replace(".999999", "") })
            }
            Value::Array(items) => items.iter().map(|i| self.value(i)).collect(),
            Value::Object(map) => {
                // The logger's queue is reported only while it is not empty.
                let kept = map.iter().filter(|(k, _)| !k.starts_with("logger_"));
                Value::Object(kept.map(|(k, v)| (k.clone(), self.value(v))).collect::<Map<_, _>>())
            }
            other => other.clone(),
        }
    }

    fn response(&self, path: &str, response: &Response) -> Response {
        let body = match serde_json::from_str::<Value>(&response.body) {
            // One more line after each switchover.
            Ok(Value::Array(lines)) if path == "/history" => {
                self.value(&lines[0]).to_string().replace("SELF", "NAME").replace("OTHER", "NAME")
            }
            Ok(Value::Object(mut status)) if path.split('?').next() == Some("/patroni") => {
                // Fields that only our agent reports.
                for own in ["newest_timeline", "timeline_start", "switch_points", "ballot", "guard"] {
                    status.shift_remove(own);
                }
                self.value(&Value::Object(status)).to_string()
            }
            Ok(value) if path != "/config" => self.value(&value).to_string(),
            _ => explained(&self.text(&response.body)),
        };
        Response { code: response.code, content_type: response.content_type.clone(), body }
    }
}

/// The error page for an invalid body. Ours adds the reason.
fn explained(page: &str) -> String {
    let Some((before, reason)) = page.split_once("Error code explanation: 400 - The ") else { return page.to_owned() };
    let (reason, after) = reason.split_once("</p>").unwrap();
    assert!(reason.contains("body is"), "{reason}");
    format!("{before}Error code explanation: 400 - Bad request syntax or unsupported method.</p>{after}")
}

/// The responses to `CHECKS` during a time without lag. Even an idle primary writes WAL, which `lag=0` detects.
fn health_checks(plain: &Plain<'_>, leader: &Node, replica: &Node) -> Vec<(String, Response)> {
    let flushed = || leader.sql("SELECT pg_current_wal_flush_lsn() - '0/0'").unwrap().parse::<u64>().unwrap();
    let check = |method, path| {
        let response = send(plain.own, method, path, None, "");
        (format!("{method} {path}"), plain.response(path, &response))
    };
    let mut responses = Vec::new();
    wait_for("health checks without new WAL", 60, || {
        let status = replica.get("/patroni").json();
        responses = CHECKS.into_iter().flat_map(|path| ["GET", "HEAD", "OPTIONS"].map(|it| check(it, path))).collect();
        status["xlog"]["replayed_location"] == flushed()
    });
    responses
}

fn sweep(own: &Node, other: &Node, leads: bool) -> Vec<(String, Response)> {
    let plain = Plain { own, other };
    let (leader, replica) = if leads { (own, other) } else { (other, own) };
    let mut responses = health_checks(&plain, leader, replica);
    let mut ask = |method: &str, path: &str, body: Option<&str>, header: &str| {
        let leader = &leader.name;
        let body = body.map(|b| b.replace("LEADER", leader).replace("SELF", &own.name).replace("OTHER", &other.name));
        let response = send(own, method, path, body.as_deref(), header);
        let what = plain.text(&format!("{method} {path} {} {header}", body.unwrap_or_default()));
        responses.push((what, plain.response(path, &response)));
    };
    for path in READS {
        ask("GET", path, None, "");
    }
    for header in ["", "Authorization: Basic dTpx", "Authorization: Bearer dTpw"] {
        ask("PATCH", "/config", Some("nonsense"), header);
    }
    for (method, path, body) in REQUESTS {
        ask(method, path, body, PASSWORD);
    }
    if leads {
        ask("POST", "/reinitialize", None, PASSWORD);
        ask("POST", "/reinitialize", Some(r#"{"force": true}"#), PASSWORD);
    }
    // PostgreSQL's list lags slightly behind the DCS keys.
    let listed = |state: &str| {
        wait_for(&format!("a standby that is {state}"), 15, || {
            leader.get("/patroni").json()["replication"][0]["sync_state"] == state
        });
    };
    for (mode, sign, state) in [(json!(true), "sync_standby", "sync"), (json!("quorum"), "quorum_standby", "quorum")] {
        set(own, "synchronous_mode", &mode, || shows(replica, sign));
        listed(state);
        for path in SYNCHRONOUS {
            ask("GET", path, None, "");
        }
        set(own, "synchronous_mode", &Value::Null, || !shows(replica, sign));
        listed("async");
    }
    set(own, "pause", &json!(true), || [own, other].iter().all(|n| shows(n, "pause")));
    for (method, path, body) in IN_PAUSE {
        ask(method, path, body, PASSWORD);
    }
    set(own, "pause", &Value::Null, || ![own, other].iter().any(|n| shows(n, "pause")));
    responses
}

/// Whether the status of the member has this flag.
fn shows(node: &Node, flag: &str) -> bool {
    node.get("/patroni").json()[flag] == true
}

/// Sets a key of the dynamic configuration and waits until it takes effect.
fn set(node: &Node, key: &str, value: &Value, seen: impl FnMut() -> bool) {
    let body = json!({ key: value }).to_string();
    assert_eq!(send(node, "PATCH", "/config", Some(&body), PASSWORD).code, 200);
    wait_for(&format!("{key} {value} to be received"), 25, seen);
}

fn compare(role: &str, ours: Vec<(String, Response)>, theirs: Vec<(String, Response)>) -> Vec<String> {
    let pairs = ours.into_iter().zip(theirs);
    let differ = pairs.filter(|(ours, theirs)| ours != theirs);
    differ.map(|(ours, theirs)| format!("{role}: {}\n  ours   {:?}\n  theirs {:?}", ours.0, ours.1, theirs.1)).collect()
}

/// Both members show the content of the DCS identically, byte for byte.
fn views_are_the_same(cluster: &Cluster) -> Vec<String> {
    let get = |n: usize, path| send(&cluster.nodes[n], "GET", path, None, "");
    let mut differ = Vec::new();
    for path in ["/cluster", "/history", "/config"] {
        let mut last = None;
        // WAL positions move between two requests, so one match is enough.
        for _ in 0..20 {
            let (ours, theirs) = (get(0, path), get(1, path));
            if ours == theirs {
                last = None;
                break;
            }
            last = Some(format!("{path}\n  ours   {ours:?}\n  theirs {theirs:?}"));
            std::thread::sleep(Duration::from_millis(300));
        }
        differ.extend(last);
    }
    differ
}

#[apply(system_test)]
#[needs(Python, NotRaft)]
fn both_implementations_give_the_same_responses() {
    let bin = python_bin();
    let mut cluster = Cluster::new("sweep");
    for number in 0..2 {
        let mut options = NodeOptions::new(number).with(json!({
            "restapi": {"authentication": {"username": "u", "password": "p"}},
            "tags": {"zone": "eu", "number": 5, "clonefrom": true, "nosync": false, "list": [1, 2]},
        }));
        options.program = (number == 1).then(|| bin.join("patroni"));
        cluster.add(options);
        cluster.wait_leader(40);
    }
    cluster.wait_streaming(1, 60);
    let switch = |cluster: &Cluster, from: usize, to: usize| {
        let node = &cluster.nodes[from];
        let body = json!({"leader": node.name, "candidate": cluster.nodes[to].name}).to_string();
        cluster.switch_over_by(to, || {
            let response = send(node, "POST", "/switchover", Some(&body), PASSWORD);
            (response.code, response.body)
        });
        cluster.wait_other_leader(from, 30);
        cluster.wait_streaming(1, 60);
        cluster.wait("both to have seen the new leader", 30, || {
            cluster.nodes[to].get("/primary").code == 200 && cluster.nodes[from].get("/replica").code == 200
        });
        std::thread::sleep(Duration::from_secs(5));
    };
    // Create a history entry.
    switch(&cluster, 0, 1);
    let their_leader = sweep(&cluster.nodes[1], &cluster.nodes[0], true);
    let our_replica = sweep(&cluster.nodes[0], &cluster.nodes[1], false);
    let mut differ = views_are_the_same(&cluster);
    switch(&cluster, 1, 0);
    let our_leader = sweep(&cluster.nodes[0], &cluster.nodes[1], true);
    let their_replica = sweep(&cluster.nodes[1], &cluster.nodes[0], false);
    let scheduled = json!({"leader": cluster.nodes[0].name, "scheduled_at": "2099-01-01T00:00Z"}).to_string();
    assert_eq!(send(&cluster.nodes[0], "POST", "/switchover", Some(&scheduled), PASSWORD).code, 202);
    differ.extend(views_are_the_same(&cluster));
    differ.extend(compare("leader", our_leader, their_leader));
    differ.extend(compare("replica", our_replica, their_replica));
    assert!(differ.is_empty(), "{} differences:\n{}", differ.len(), differ.join("\n"));
}
