//! Checks docs/openapi.yaml against the server: the routes match, and every response is documented.

use super::client::{Reply, raw, send};
use super::fixture::{object, snapshot, standby_snapshot};
use super::gateway::{Fake, response};
use super::start;
use super::ui::LOGGED_IN;
use patroni::api::{ROUTES, Snapshot, Verdict};
use patroni::cluster::{PeerStatus, PgState, Role, SyncState};
use patroni::config::settings::{BasicAuth, Secret, SynchronousMode};
use patroni::config::{StandbyCluster, yaml};
use patroni::dcs::DcsError;
use patroni::ha::ResponseKind;
use patroni::reports::{Progress, Work};
use serde_json::{Map, Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

pub fn document() -> Value {
    let file = concat!(env!("CARGO_MANIFEST_DIR"), "/docs/openapi.yaml");
    yaml::load(&std::fs::read_to_string(file).unwrap(), file).unwrap()
}

/// Resolves a `$ref`.
pub fn resolved<'a>(document: &'a Value, value: &'a Value) -> &'a Value {
    value["$ref"].as_str().map_or(value, |path| document.pointer(path.trim_start_matches('#')).unwrap())
}

struct Operation {
    method: String,
    path: String,
    described: Value,
}

fn operations(document: &Value) -> Vec<Operation> {
    let paths = document["paths"].as_object().unwrap();
    let all = paths.iter().flat_map(|(path, item)| {
        item.as_object().unwrap().iter().map(|(method, described)| Operation {
            method: method.to_uppercase(),
            path: path.clone(),
            described: described.clone(),
        })
    });
    all.collect()
}

impl Operation {
    fn is_health_check(&self) -> bool {
        self.described["tags"][0] == "health" && !["/liveness", "/readiness"].contains(&self.path.as_str())
    }

    fn name(&self) -> String {
        format!("{} {}", self.method, self.path)
    }

    /// The documented example body, with the fixture's member names.
    fn example(&self, document: &Value) -> Option<String> {
        let body = resolved(document, self.described.get("requestBody")?);
        let example = body["content"]["application/json"]["example"].to_string();
        Some(example.replace("postgresql0", "a").replace("postgresql1", "b"))
    }
}

fn changed(mut snapshot: Snapshot, change: impl FnOnce(&mut Snapshot)) -> Snapshot {
    change(&mut snapshot);
    snapshot
}

/// Agents in every state that affects a response.
fn agents() -> Vec<Arc<Fake>> {
    let settings =
        |change: fn(&mut patroni::config::Settings)| move |s: &mut Snapshot| change(Arc::make_mut(&mut s.settings));
    let listed = |mode| {
        changed(standby_snapshot(), |s| {
            Arc::make_mut(&mut s.settings).global.synchronous_mode = mode;
            let (cluster, _) = s.cluster.as_mut().unwrap();
            let sync = SyncState { leader: Some("a".into()), sync_standby: vec!["b".into()], ..SyncState::default() };
            Arc::make_mut(cluster).sync = sync;
        })
    };
    let mut agents: Vec<_> = [
        snapshot(),
        standby_snapshot(),
        listed(SynchronousMode::On),
        listed(SynchronousMode::Quorum),
        changed(snapshot(), |s| {
            Arc::make_mut(&mut s.settings).global.standby_cluster = Some(StandbyCluster::default());
            s.server.role = Role::StandbyLeader;
        }),
        changed(snapshot(), settings(|s| s.restapi.allowlist = Some(vec!["10.0.0.0/8".into()]))),
        changed(
            snapshot(),
            settings(|s| {
                let password = Secret::new("p");
                s.restapi.authentication = Some(BasicAuth { username: "u".into(), password });
            }),
        ),
        changed(snapshot(), |s| s.cluster = None),
        changed(standby_snapshot(), |s| s.server.state = PgState::Stopped),
        // The HA loop is overdue immediately.
        changed(standby_snapshot(), settings(|s| s.global.ttl = Duration::ZERO)),
    ]
    .into_iter()
    .map(Fake::new)
    .collect();
    agents[7].with(|s| s.cluster = Err(DcsError::Unreachable("away".into())));
    let with = |change: &dyn Fn(&mut super::gateway::State)| {
        let fake = Fake::new(snapshot());
        fake.with(|s| change(s));
        fake
    };
    for kind in [ResponseKind::Scheduled, ResponseKind::NotFound, ResponseKind::Conflict, ResponseKind::NotDone] {
        agents.push(with(&|s| s.response = response(kind, "text")));
    }
    agents.push(with(&|s| s.write_fails = true));
    for changed in [false, true] {
        agents.push(with(&|s| {
            let policy = patroni::config::backup::Policy::parse(&object(json!({"repo": "/backups"})), "batman");
            Arc::make_mut(&mut s.snapshot.settings).backup.policy = Some(policy);
            s.write_fails = changed;
        }));
    }
    agents.push(with(&|s| {
        s.snapshot.guard = Some("armed");
        s.progress = Some(Progress { work: Work::BaseBackup, bytes: 1, total_bytes: Some(2) });
    }));
    agents.push(with(&|s| {
        s.peers = vec![PeerStatus { reachable: true, ..PeerStatus::unreachable("b") }];
        s.switches_to = Some("b");
    }));
    agents.push(with(&|s| s.cluster.as_mut().unwrap().config = None));
    agents.push(with(&|s| {
        s.snapshot.cluster = None;
        s.cluster.as_mut().unwrap().config = None;
    }));
    agents.push(with(&|s| {
        let config = s.cluster.as_mut().unwrap().config.as_mut().unwrap();
        config.data = object(json!({"pause": true})).into();
    }));
    for verdict in [Verdict::Accepted(None), Verdict::Refused("no".into())] {
        agents.push(with(&|s| {
            s.verdict = verdict.clone();
            Arc::make_mut(&mut s.snapshot.settings).global.failsafe_mode = true;
            let (cluster, _) = s.snapshot.cluster.as_mut().unwrap();
            Arc::make_mut(cluster).failsafe = Some([("b".to_owned(), String::new())].into_iter().collect());
        }));
    }
    agents.push(with(&|s| {
        let past = json!({"at": "2026-05-01T10:00:00Z", "rule": "Replica", "sentence": "no action"});
        let explanation = json!({"cycle": 7, "at": "2026-05-01T12:00:00Z", "rule": "Leader", "since": "2026-05-01T11:00:00Z",
            "since_is_known": true, "sentence": "no action", "doing": "leads", "why": "it does", "facts": {"paused": false},
            "lines": ["one"], "before": [past]});
        s.explanation = Some(serde_json::from_value(explanation).unwrap());
        let found = json!({
            "disks": [{"holds": "data", "path": "/d", "total": 9, "free": 4}],
            "certificates": [{"setting": "restapi.certfile", "path": "/c", "expires": null, "error": "no"}],
            "slots": [{"name": "b", "kind": "physical", "active": true, "held": 1, "wal_status": "reserved"}],
            "wal_bytes": 1, "max_wal_size": 2, "archiver_fails_at": null, "archive_backlog": 3,
            "archiver_stall_seconds": 4,
            "settings": {"fsync": "on"}, "missing": ["x"]});
        s.checkup.server = serde_json::from_value(found).unwrap();
    }));
    for changed in [false, true] {
        for step in [None, Some("relink"), Some("wait")] {
            agents.push(with(&|s| {
                s.cluster.as_mut().unwrap().members.truncate(1);
                step.into_iter().for_each(|step| super::operation::upgrade_at(s, step));
                s.write_fails = changed;
            }));
        }
    }
    // A switchover is already scheduled, and may be changed concurrently.
    for changed in [false, true] {
        agents.push(with(&|s| {
            s.cluster.as_mut().unwrap().failover = Some(patroni::cluster::Failover {
                revision: patroni::cluster::Revision(9),
                leader: Some("a".into()),
                scheduled_at: "2099-01-01T00:00:00+00:00".parse().ok(),
                scheduled_text: Some("2099-01-01T00:00:00+00:00".into()),
                ..Default::default()
            });
            s.write_fails = changed;
        }));
    }
    with_session_ports(agents)
}

/// All but the first get the port.
fn with_session_ports(agents: Vec<Arc<Fake>>) -> Vec<Arc<Fake>> {
    for fake in &agents[1..] {
        fake.with(|s| Arc::make_mut(&mut s.snapshot.settings).proxy.session_listen = Some(("*".to_owned(), 5002)));
    }
    agents
}

/// Members of a cluster that `patroni init` created: in order, with a busy DCS, and without DCS and files.
fn founders(dirs: &[tempfile::TempDir; 3]) -> [Arc<Fake>; 3] {
    let all = dirs.each_ref().map(|dir| super::join::founder(dir.path()));
    all[1].with(|s| s.write_fails = true);
    all[2].with(|s| s.cluster = Err(DcsError::Unreachable("away".into())));
    std::fs::remove_file(dirs[2].path().join("ca.crt")).unwrap();
    all
}

/// Request bodies that lead to different responses.
fn bodies(operation: &Operation, document: &Value) -> Vec<Option<String>> {
    let mut bodies = vec![None];
    if let Some(example) = operation.example(document) {
        bodies.extend([Some(example), Some("[]".into())]);
    }
    if operation.name() == "POST /operation" {
        bodies.push(Some(super::operation::switch(&json!({})).to_string()));
    }
    if operation.name() == "POST /backup" {
        bodies.push(Some(json!({"action": "now"}).to_string()));
    }
    if operation.name() == "POST /join" {
        let requests = [("", 15), ("", 16), ("x", 15), ("x", 15), ("x", 15), ("x", 15)];
        bodies.extend(requests.map(|(token, major)| Some(super::join::request(token, major).to_string())));
    }
    for time in ["2099-01-01T00:00:00+00:00", "1999-01-01T00:00:00+00:00"] {
        bodies.extend(match operation.path.as_str() {
            "/restart" => Some(Some(json!({"schedule": time}).to_string())),
            "/switchover" => Some(Some(json!({"leader": "a", "scheduled_at": time}).to_string())),
            _ => None,
        });
    }
    bodies
}

/// Every key of an object is documented, and every required key is present.
fn check_object(document: &Value, schema: &Value, value: &Map<String, Value>, what: &str) {
    let schema = resolved(document, schema);
    let Some(described) = schema["properties"].as_object() else { return };
    for required in schema["required"].as_array().into_iter().flatten() {
        assert!(value.contains_key(required.as_str().unwrap()), "{what}: {required} is missing");
    }
    for (key, part) in value {
        let schema = described.get(key).unwrap_or_else(|| panic!("{what}: {key} is not described"));
        if let Some(part) = part.as_object() {
            check_object(document, schema, part, &format!("{what}.{key}"));
        }
        for item in part.as_array().into_iter().flatten().filter_map(Value::as_object) {
            check_object(document, &schema["items"], item, &format!("{what}.{key}[]"));
        }
    }
}

fn check(document: &Value, operation: &Operation, reply: &Reply, what: &str) {
    let described = &operation.described["responses"][reply.code.to_string()];
    assert!(!described.is_null(), "{what}: {} is not described: {}", reply.code, reply.body);
    let schema = &resolved(document, described)["content"]["application/json"]["schema"];
    if let (false, Some(object)) = (schema.is_null(), reply.json().as_object()) {
        check_object(document, schema, object, what);
    }
    for header in resolved(document, described)["headers"].as_object().into_iter().flatten() {
        assert!(reply.header(header.0).is_some(), "{what}: no {}", header.0);
    }
}

#[apply(system_test)]
fn every_response_is_described_and_every_description_is_true() {
    let document = document();
    let operations = operations(&document);
    let mut seen: BTreeMap<String, BTreeSet<u16>> = BTreeMap::new();
    let dirs = [(); 3].map(|()| tempfile::tempdir().unwrap());
    for (number, fake) in agents().into_iter().chain(founders(&dirs)).enumerate() {
        let server = start(&fake);
        let can_join = fake.with(|s| s.snapshot.settings.membership.dir.is_some());
        for operation in operations.iter().filter(|operation| (operation.path == "/join") == can_join) {
            for body in bodies(operation, &document) {
                let fresh = fake.with(|s| (s.cluster.clone(), s.written_failover.take())).0;
                let headers = if operation.path.starts_with("/ui/") { &LOGGED_IN[..] } else { &[] };
                let path = operation.path.replace("/ui/action", "/ui/action?endpoint=restart");
                let reply = send(server.addresses()[0], &operation.method, &path, body.as_deref(), headers);
                fake.with(|s| s.cluster = fresh);
                let what = format!("agent {number}: {} {body:?}", operation.name());
                check(&document, operation, &reply, &what);
                seen.entry(operation.name()).or_default().insert(reply.code);
            }
        }
    }
    // Large bodies are handled alike on all routes. Slow bodies have their own test.
    let fake = super::join::founder(dirs[0].path());
    fake.with(|s| Arc::make_mut(&mut s.snapshot.settings).global.failsafe_mode = true);
    fake.with(|s| Arc::make_mut(&mut s.snapshot.settings).proxy.session_listen = Some(("*".to_owned(), 5002)));
    let server = start(&fake);
    let mut unseen = Vec::new();
    for operation in &operations {
        let name = operation.name();
        if let Some(Value::Object(responses)) = operation.described.get("responses") {
            for code in responses.keys().filter(|code| *code != "default").map(|code| code.parse::<u16>().unwrap()) {
                let seen_here = seen.get(&name).is_some_and(|codes| codes.contains(&code));
                match code {
                    408 => {}
                    400 if operation.path == "/sessions" => {
                        assert_eq!(send(server.addresses()[0], "GET", "/sessions?check=x", None, &[]).code, 400);
                    }
                    421 => {
                        let (method, path) = (&operation.method, &operation.path);
                        assert_eq!(send(server.addresses()[0], method, path, None, &["X-Patroni-Member: x"]).code, 421);
                    }
                    413 => {
                        let head = format!("{} HTTP/1.1\r\nHost: x\r\nContent-Length: 5000000\r\n\r\n", name);
                        let reply = Reply::parse(&raw(server.addresses()[0], &head));
                        assert_eq!(reply.code, 413, "{name}");
                    }
                    _ if seen_here => {}
                    _ => unseen.push(format!("{name} {code}")),
                }
            }
        }
    }
    assert!(unseen.is_empty(), "nothing gave these: {unseen:#?}");
}

/// Finds keys without a value, which result from a comma in an unquoted string.
fn nulls(value: &Value, at: &str, found: &mut Vec<String>) {
    match value {
        Value::Null => found.push(at.to_owned()),
        Value::Array(items) => items.iter().for_each(|item| nulls(item, at, found)),
        Value::Object(map) => map.iter().for_each(|(key, value)| nulls(value, &format!("{at}/{key}"), found)),
        _ => {}
    }
}

#[apply(system_test)]
fn every_route_is_described_and_no_other() {
    let document = document();
    let mut empty = Vec::new();
    nulls(&document, "", &mut empty);
    assert!(empty.is_empty(), "{empty:?}");
    let operations = operations(&document);
    let described: BTreeSet<_> =
        operations.iter().filter(|o| !o.is_health_check()).map(|o| (o.method.clone(), o.path.clone())).collect();
    let routes = ROUTES.iter().map(|(method, endpoint, _)| ((*method).to_owned(), format!("/{endpoint}")));
    assert_eq!(described, routes.collect());
    // Health checks accept all three methods.
    let methods = |path: &str| operations.iter().filter(|o| o.path == path && o.is_health_check()).count();
    for operation in operations.iter().filter(|o| o.is_health_check()) {
        assert_eq!(methods(&operation.path), 3, "{}", operation.path);
    }
}
