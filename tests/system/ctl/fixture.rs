//! The test environment of `patronictl`: a private etcd, a scripted REST API, and a record of all effects.

use crate::common::etcd::Etcd;
use crate::common::process::Program;
use base64::Engine as _;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::{Command, Stdio};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

/// A scenario: the arguments of `patronictl` and the state of the cluster.
#[derive(Clone, Default)]
pub struct Scenario {
    pub arguments: String,
    pub input: String,
    /// Overrides the keys of [`base`]. `None` removes a key.
    pub keys: Vec<(String, Option<String>)>,
    /// Request (`POST /restart`), status and body. Entries for the same request are used in order.
    pub api: Vec<(String, u16, String)>,
    /// Keys that are written when a request arrives.
    pub reactions: Vec<(String, String, String)>,
    pub environment: Vec<(String, String)>,
}

pub fn scenario(arguments: &str) -> Scenario {
    Scenario { arguments: arguments.to_owned(), ..Scenario::default() }
}

impl Scenario {
    pub fn input(mut self, input: &str) -> Self {
        self.input = input.to_owned();
        self
    }

    pub fn with(mut self, key: &str, value: &str) -> Self {
        self.keys.push((key.to_owned(), Some(value.to_owned())));
        self
    }

    pub fn without(mut self, key: &str) -> Self {
        self.keys.push((key.to_owned(), None));
        self
    }

    pub fn api(mut self, request: &str, status: u16, body: &str) -> Self {
        self.api.push((request.to_owned(), status, body.to_owned()));
        self
    }

    pub fn reaction(mut self, request: &str, key: &str, value: &str) -> Self {
        self.reactions.push((request.to_owned(), key.to_owned(), value.to_owned()));
        self
    }

    pub fn env(mut self, name: &str, value: &str) -> Self {
        self.environment.push((name.to_owned(), value.to_owned()));
        self
    }
}

/// The value of a member key. Each member has its own REST address.
pub fn member(name: &str, more: Value) -> String {
    let (host, port) = if name == "a" { ("127.0.0.1", 5432) } else { ("127.0.0.2", 5433) };
    let mut member = json!({"conn_url": format!("postgres://127.0.0.1:{port}/postgres"),
        "api_url": format!("http://{host}:APIPORT/patroni"), "state": "running", "role": "replica",
        "version": "4.1.6", "timeline": 2, "xlog_location": 83_886_080});
    for (key, value) in more.as_object().unwrap() {
        member[key] = value.clone();
    }
    member.to_string()
}

/// A cluster with the leader `a` and the standby `b`.
pub fn base() -> BTreeMap<String, String> {
    let keys = [
        ("initialize", "7123456789012345678".to_owned()),
        ("leader", "a".to_owned()),
        (
            "config",
            r#"{"ttl":30,"loop_wait":1,"postgresql":{"parameters":{"max_connections":100,"a":"on"}}}"#.to_owned(),
        ),
        ("members/a", member("a", json!({"role": "primary"}))),
        (
            "members/b",
            member(
                "b",
                json!({"replication_state": "streaming", "xlog_location": 50_331_648,
                "receive_lsn": 50_331_648, "replay_lsn": 40_000_000}),
            ),
        ),
        ("status", r#"{"optime":83886080,"slots":{}}"#.to_owned()),
        ("history", r#"[[1,25623960,"no recovery target specified","2026-05-29T04:00:00+00:00","a"]]"#.to_owned()),
    ];
    keys.into_iter().map(|(key, value)| (key.to_owned(), value)).collect()
}

/// The default responses.
const RESPONSES: [(&str, u16, &str); 10] = [
    ("GET /patroni", 200, r#"{"state":"running","server_version":150018,"patroni":{"version":"4.1.6","name":"x"}}"#),
    ("POST /reload", 202, "reload scheduled"),
    ("POST /restart", 200, "restarted successfully"),
    ("DELETE /restart", 200, "scheduled restart deleted"),
    ("POST /reinitialize", 200, "reinitialize started"),
    ("POST /switchover", 200, "Successfully switched over to \"b\""),
    ("POST /failover", 200, "Successfully failed over to \"b\""),
    ("DELETE /switchover", 200, "scheduled switchover deleted"),
    ("PATCH /config", 200, "{}"),
    ("GET /config", 200, "{}"),
];

#[derive(Default)]
struct Script {
    api: Vec<(String, u16, String)>,
    reactions: Vec<(String, String, String)>,
    requests: Vec<String>,
}

pub struct Fixture {
    _etcd: Program,
    etcd_port: u16,
    api_port: u16,
    script: Arc<Mutex<Script>>,
    pub dir: tempfile::TempDir,
    /// Replaces `PGPORT` in keys, and is masked as `PGPORT` in the output.
    pub pg_port: u16,
}

pub fn free_port() -> u16 {
    crate::common::process::free_ports(1)[0]
}

/// Sends a request with a JSON body and parses the response.
fn ask(port: u16, path: &str, body: &Value) -> Option<Value> {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).ok()?;
    stream.set_read_timeout(Some(Duration::from_secs(60))).ok()?;
    let body = body.to_string();
    let head = format!("POST {path} HTTP/1.0\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    stream.write_all(head.as_bytes()).ok()?;
    let mut response = String::new();
    stream.read_to_string(&mut response).ok()?;
    serde_json::from_str(response.split_once("\r\n\r\n")?.1).ok()
}

fn base64(text: &str) -> String {
    base64::engine::general_purpose::STANDARD.encode(text)
}

fn put(etcd_port: u16, key: &str, value: &str) {
    let body = json!({"key": base64(&format!("/service/batman/{key}")), "value": base64(value)});
    ask(etcd_port, "/v3/kv/put", &body).expect("etcd stores a key");
}

impl Fixture {
    pub fn set() -> Self {
        let dir = tempfile::Builder::new().prefix("patroni-test-ctl").tempdir().unwrap();
        let (etcd_port, peer_port) = (free_port(), free_port());
        let etcd = Etcd::single(dir.path(), etcd_port, peer_port).start();
        let listener = TcpListener::bind("0.0.0.0:0").unwrap();
        let api_port = listener.local_addr().unwrap().port();
        let script = Arc::new(Mutex::new(Script::default()));
        let shared = Arc::clone(&script);
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                serve(stream, &shared, etcd_port, api_port);
            }
        });
        let fixture = Self { _etcd: etcd, etcd_port, api_port, script, dir, pg_port: 5432 };
        let end = Instant::now() + Duration::from_secs(60);
        while ask(etcd_port, "/v3/kv/range", &json!({"key": base64("x")})).is_none() {
            assert!(Instant::now() < end, "etcd did not start");
            std::thread::sleep(Duration::from_millis(100));
        }
        fixture
    }

    fn clear(&self) {
        let all = json!({"key": base64("/service/"), "range_end": base64("/service0")});
        ask(self.etcd_port, "/v3/kv/deleterange", &all).expect("etcd clears");
    }

    fn entries(&self) -> BTreeMap<String, String> {
        let all = json!({"key": base64("/service/batman/"), "range_end": base64("/service/batman0")});
        let response = ask(self.etcd_port, "/v3/kv/range", &all).expect("etcd responds");
        let text = |value: &Value| {
            let bytes = base64::engine::general_purpose::STANDARD.decode(value.as_str().unwrap_or_default()).unwrap();
            String::from_utf8(bytes).unwrap()
        };
        let entries = response["kvs"].as_array().cloned().unwrap_or_default();
        entries.iter().map(|kv| (text(&kv["key"]).replace("/service/batman/", ""), text(&kv["value"]))).collect()
    }

    /// A command with the DCS in its environment and without a terminal.
    pub fn command(&self, program: &str, scenario: &Scenario) -> Command {
        let dir = self.dir.path().display().to_string();
        let mut command = Command::new("/usr/bin/setsid");
        command.arg("-w").arg(program);
        command.args(
            shlex::split(&scenario.arguments)
                .unwrap()
                .iter()
                .map(|a| a.replace("DIR", &dir).replace("ETCDPORT", &self.etcd_port.to_string())),
        );
        command.env_clear().env("PATH", std::env::var_os("PATH").unwrap_or_default());
        command.env("PATRONI_ETCD3_HOST", format!("127.0.0.1:{}", self.etcd_port)).env("HOME", &dir).env("TZ", "UTC");
        command.env("LC_ALL", "C.UTF-8");
        for (name, value) in &scenario.environment {
            let value = value.replace("DIR", &dir).replace("ETCDPORT", &self.etcd_port.to_string());
            if value.is_empty() {
                command.env_remove(name)
            } else {
                command.env(name, value)
            };
        }
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        command
    }

    /// Writes the scenario's keys to the DCS and returns its content.
    pub fn fill(&self, scenario: &Scenario) -> BTreeMap<String, String> {
        self.clear();
        let mut keys = base();
        for (key, value) in &scenario.keys {
            match value {
                Some(value) => keys.insert(key.clone(), value.clone()),
                None => keys.remove(key),
            };
        }
        for (key, value) in &mut keys {
            *value = self.with_ports(value);
            put(self.etcd_port, key, value);
        }
        keys
    }

    /// A shell command that writes a key.
    pub fn rival(&self, key: &str, value: &str) -> String {
        let endpoint = format!("127.0.0.1:{}", self.etcd_port);
        format!("ETCDCTL_API=3 etcdctl --endpoints {endpoint} put /service/batman/{key} '{value}' >/dev/null")
    }

    fn with_ports(&self, text: &str) -> String {
        text.replace("APIPORT", &self.api_port.to_string()).replace("PGPORT", &self.pg_port.to_string())
    }

    /// Runs a program and returns everything that is compared.
    pub fn perform(&self, program: &str, scenario: &Scenario) -> Value {
        let before = self.fill(scenario);
        let mut script = Script { api: scenario.api.clone(), ..Script::default() };
        script.reactions =
            scenario.reactions.iter().map(|(r, k, v)| (r.clone(), k.clone(), self.with_ports(v))).collect();
        *self.script.lock().unwrap() = script;
        let mut child = self.command(program, scenario).spawn().unwrap();
        let mut input = child.stdin.take().unwrap();
        // A command that does not prompt may have exited already.
        input.write_all(scenario.input.as_bytes()).ok();
        drop(input);
        let output = child.wait_with_output().unwrap();
        let after = self.entries();
        let keys = before.keys().chain(after.keys());
        let port = format!(":{}/", self.api_port);
        let shown = |value: &String| value.replace(&port, ":APIPORT/");
        let changed: BTreeMap<&String, Option<String>> =
            keys.filter(|k| before.get(*k) != after.get(*k)).map(|k| (k, after.get(k).map(shown))).collect();
        let errors = String::from_utf8_lossy(&output.stderr).into_owned();
        json!({
            "arguments": scenario.arguments,
            "input": scenario.input,
            "code": output.status.code(),
            "output": self.masked(&String::from_utf8_lossy(&output.stdout)),
            "errors": errors_of(&self.masked(&errors)),
            "requests": self.script.lock().unwrap().requests,
            "changed": changed,
        })
    }

    /// Masks what differs between runs.
    fn masked(&self, text: &str) -> String {
        let text = text.replace(&self.dir.path().display().to_string(), "DIR");
        let text = text.replace(&format!("port {}", self.pg_port), "port PGPORT");
        let text =
            regex_lite::Regex::new("failed to get version: .*").unwrap().replace_all(&text, "failed to get version");
        // DCS types that are not supported.
        let text =
            regex_lite::Regex::new("Available implementations: .*").unwrap().replace_all(&text, "Available: ...");
        // Mask times within a day of now. The scenario's fixed times are further away.
        let now = jiff::Timestamp::now();
        let mut text = text.into_owned();
        for hours in [-24, 0, 24] {
            let day = (now + jiff::SignedDuration::from_hours(hours)).strftime("%Y-%m-%d").to_string();
            let time = regex_lite::Regex::new(&format!("{day}[ T][0-9:]+([.,][0-9]+)?")).unwrap();
            let letters = |found: &regex_lite::Captures<'_>| format!("<time of {} letters>", found[0].len());
            text = time.replace_all(&text, letters).into_owned();
        }
        text
    }
}

/// The part of standard error that is compared. A traceback becomes `true`. Log lines count only if patronictl itself
/// wrote their text.
fn errors_of(text: &str) -> Value {
    if text.contains("Traceback (most recent call last)") {
        return json!(true);
    }
    let own = ["is not accessible", "Failing over to DCS", "Listing members"];
    let logged = regex_lite::Regex::new("^<time of 23 letters> - [A-Z]+ - ").unwrap();
    let lines = text.lines().filter(|l| !logged.is_match(l) || own.iter().any(|o| l.contains(o)));
    // `version` adds the version of this implementation.
    let lines = lines.filter(|l| !l.contains(" in Rust, behaving as Patroni "));
    // The password prompt without a terminal.
    if !text.contains("Password: ") {
        return json!(lines.collect::<Vec<_>>());
    }
    let lines = lines.map(|l| l.replace("Password: ", ""));
    let lines = lines.filter(|l| !(l.is_empty() || l.contains("getpass") || l.contains("Warning: Password")));
    json!(lines.collect::<Vec<_>>())
}

/// Reads a request. Returns the request line, the headers in lower case and the body.
pub fn read_request(stream: &mut impl Read) -> Option<(String, String, String)> {
    let mut reader = BufReader::new(stream);
    let (mut first, mut head) = (String::new(), String::new());
    reader.read_line(&mut first).ok()?;
    loop {
        let mut line = String::new();
        if reader.read_line(&mut line).ok()? == 0 || line.trim().is_empty() {
            break;
        }
        head += &line.to_lowercase();
    }
    let length = head.lines().find_map(|l| l.strip_prefix("content-length:")?.trim().parse().ok()).unwrap_or(0);
    let mut body = vec![0; length];
    reader.read_exact(&mut body).ok()?;
    let first = first.trim().rsplit_once(' ').map_or("", |(request, _)| request).to_owned();
    (!first.is_empty()).then(|| (first, head, String::from_utf8_lossy(&body).into_owned()))
}

pub fn respond(stream: &mut impl Write, status: u16, body: &str) {
    let head = format!("HTTP/1.0 {status} X\r\nContent-Length: {}\r\nConnection: close\r\n\r\n{body}", body.len());
    stream.write_all(head.as_bytes()).ok();
    stream.flush().ok();
}

fn serve(mut stream: TcpStream, script: &Mutex<Script>, etcd_port: u16, api_port: u16) {
    let Some((request, head, body)) = read_request(&mut stream) else { return };
    let host = head.lines().find_map(|l| l.strip_prefix("host:")).unwrap_or_default().trim().to_owned();
    let who = if host == format!("127.0.0.1:{api_port}") { "a" } else { "b" };
    let body: Value = serde_json::from_str(&body).unwrap_or(json!(body));
    let mut script = script.lock().unwrap();
    script.requests.push(format!("{who}: {request} {body}"));
    for (_, key, value) in script.reactions.iter().filter(|(r, ..)| *r == request) {
        put(etcd_port, key, value);
    }
    let found: Vec<usize> = (0..script.api.len()).filter(|i| script.api[*i].0 == request).collect();
    let (_, status, text) = match found.as_slice() {
        [] => {
            let default = RESPONSES.iter().find(|(r, ..)| *r == request);
            default.map_or((String::new(), 404, String::new()), |(r, s, b)| ((*r).to_owned(), *s, (*b).to_owned()))
        }
        [only] => script.api[*only].clone(),
        [first, ..] => script.api.remove(*first),
    };
    drop(script);
    respond(&mut stream, status, &text);
}
