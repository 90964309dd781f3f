//! Named logins: every request and field with every kind of caller, compared with the table in the manual.

use super::client::{Reply, request, send};
use super::fixture::{object, snapshot};
use super::gateway::Fake;
use super::openapi::{document, resolved};
use super::start;
use crate::common::markdown::{codes, table};
use base64::Engine as _;
use patroni::api::{Gateway, ROUTES, ServerHandle};
use patroni::cluster::logins::LoginRole::{self, Admin, Operator, Viewer};
use patroni::cluster::logins::{Login, Logins, password_digest};
use patroni::config::settings::{BasicAuth, Secret};
use patroni::dcs::DcsError;
use patroni::reports::audit::Kind;
use patroni::types::{Mono, Wall};
use serde_json::{Map, Value, json};
use std::io::Write;
use std::sync::Arc;

const PAGE: &str = include_str!("../../../docs/operating/logins.md");
/// Each with its role. `u` is the cluster's own login, and the empty name sends no header.
const CALLERS: [(&str, Option<LoginRole>); 8] = [
    ("", None),
    ("stranger", None),
    ("revoked", None),
    ("expired", None),
    ("viewer", Some(Viewer)),
    ("operator", Some(Operator)),
    ("admin", Some(Admin)),
    ("u", Some(Admin)),
];

fn password(name: &str) -> String {
    password_digest(name)[..48].to_owned()
}

fn authorization(name: &str, password: &str) -> String {
    format!("Authorization: Basic {}", base64::engine::general_purpose::STANDARD.encode(format!("{name}:{password}")))
}

struct Agent {
    fake: Arc<Fake>,
    server: ServerHandle,
}

impl Agent {
    fn new() -> Self {
        let mut logins = Logins::default();
        for (name, role) in
            [("viewer", Viewer), ("operator", Operator), ("admin", Admin), ("expired", Admin), ("revoked", Admin)]
        {
            let (digest, created_at) = (password_digest(&password(name)), Wall::UNIX_EPOCH);
            let expires_at = (name == "expired").then_some(created_at);
            logins
                .create(name, Login { role, digest, created_at, created_by: String::new(), expires_at, serial: 0 })
                .unwrap();
        }
        logins.revoke("revoked").unwrap();
        let mut snapshot = snapshot();
        let settings = Arc::make_mut(&mut snapshot.settings);
        settings.restapi.authentication =
            Some(BasicAuth { username: "u".into(), password: Secret::new(password("u")) });
        settings.proxy.session_listen = Some(("*".to_owned(), 5002));
        settings.backup.policy = Some(patroni::config::backup::Policy::parse(&object(json!({"repo": "/b"})), "batman"));
        Arc::make_mut(&mut snapshot.cluster.as_mut().unwrap().0).logins = Some(Arc::new(logins.clone()));
        let fake = Fake::new(snapshot);
        fake.with(|s| {
            let cluster = s.cluster.as_mut().unwrap();
            cluster.logins = Some(Arc::new(logins));
            let config = json!({"ttl": 30, "postgresql": {"parameters": {"archive_command": "sesame"}}});
            cluster.config.as_mut().unwrap().data = object(config).into();
        });
        Self { server: start(&fake), fake }
    }

    fn send(&self, caller: &str, line: &str, body: Option<&Value>) -> Reply {
        let (method, path) = line.split_once(' ').unwrap();
        let login = authorization(caller, &password(caller));
        let mut headers = vec!["X-Patroni-UI: 1", "Origin: http://localhost", "X-Patroni-User: root%20on%20db1"];
        headers.extend((!caller.is_empty()).then_some(login.as_str()));
        send(self.server.addresses()[0], method, path, body.map(Value::to_string).as_deref(), &headers)
    }

    /// All that requests have changed.
    fn effects(&self) -> String {
        self.fake.with(|s| {
            let written = (&s.written_config, &s.written_operation, &s.written_failover, &s.cluster);
            format!("{:?}", (written, &s.requests, s.reloads, s.calls.len(), s.member_requests.len()))
        })
    }

    fn check(&self, line: &str, body: Option<&Value>, needed: LoginRole) {
        let cluster = self.fake.with(|s| s.cluster.clone());
        for (caller, role) in CALLERS {
            let before = self.effects();
            let reply = self.send(caller, line, body);
            let what = format!("{caller}: {line} {body:?}: {} {}", reply.code, reply.body);
            match role {
                Some(role) if role >= needed => {
                    assert!(![401, 403].contains(&reply.code) || reply.body.contains("parcel"), "{what}")
                }
                Some(_) => assert!(
                    reply.code == 403 && reply.body.contains(&format!("needs the role {}", needed.name())),
                    "{what}"
                ),
                None => assert_eq!(reply.code, 401, "{what}"),
            }
            assert!(role >= Some(needed) || self.effects() == before, "{what}");
            assert!(role == Some(Admin) || !reply.body.contains("sesame"), "{what}");
            self.fake.with(|s| s.cluster = cluster.clone());
        }
    }

    fn record(&self) -> Vec<String> {
        self.fake.audit().entries().iter().map(|it| format!("{} | {} | {}", it.who, it.what(), it.outcome())).collect()
    }
}

/// The fields that docs/openapi.yaml has for this request, and those that it can get by mistake.
fn fields(document: &Value, line: &str) -> Map<String, Value> {
    let (method, path) = line.split_once(' ').unwrap();
    let described = resolved(document, &document["paths"][path][method.to_lowercase()]["requestBody"]);
    let schema = resolved(document, &described["content"]["application/json"]["schema"]);
    let mut fields = schema["properties"].as_object().cloned().unwrap_or_default();
    let others = ["primary_is_off", "discard_newer_commits", "timeout", "ttl", "postgresql", "Pause", "nosuch"];
    fields.extend(others.map(|name| (name.to_owned(), json!({}))));
    fields
}

#[apply(system_test)]
fn every_request_and_field_needs_the_role_in_the_manual() {
    let (agent, document) = (Agent::new(), document());
    let rows = table(PAGE, "| role | request | with the body | and these fields |");
    let mut listed = Vec::new();
    for row in &rows {
        let role = serde_json::from_value(json!(codes(&row[0])[0])).unwrap();
        let (line, own) = (codes(&row[1]).remove(0), codes(&row[3]));
        let body: Option<Value> = codes(&row[2]).first().map(|text| serde_json::from_str(text).unwrap());
        agent.check(&line, body.as_ref(), role);
        if let Some(body) = &body {
            let all = fields(&document, &line).into_iter().map(|(name, _)| name).chain(own.clone());
            for field in all.filter(|name| body.get(name).is_none()) {
                let mut extended = body.clone();
                extended[&field] = json!(true);
                agent.check(&line, Some(&extended), if own.contains(&field) { role } else { Admin });
            }
        }
        listed.push(line);
    }
    let others = ROUTES.iter().map(|(method, path, _)| format!("{method} /{path}"));
    for line in
        others.filter(|line| !listed.contains(line) && !["POST /join", "POST /ui/action"].contains(&line.as_str()))
    {
        match line.starts_with("GET ") {
            true => {
                let reply = agent.send("", &line, None);
                assert!(
                    reply.code != 401 && !reply.body.contains("sesame") && !reply.body.contains("digest"),
                    "{line}"
                );
            }
            false => agent.check(&line, Some(&json!({"x": 1})), Admin),
        }
    }
    let kinds = patroni::cluster::operation::OPERATION_KINDS.into_iter().filter(|kind| *kind != "restart");
    kinds.for_each(|kind| agent.check("POST /operation", Some(&json!({"kind": kind})), Admin));
    for (line, body) in [
        ("PATCH /config", json!({"pause": true, "ttl": null})),
        ("PATCH /config", json!({"pause": {"x": 1}})),
        ("POST /failover", json!({"candidate": "b"})),
        ("POST /failover", json!({"candidate": "b", "leader": ""})),
        ("POST /backup", json!({"action": "release"})),
        ("POST /backup", json!({"action": "archive"})),
    ] {
        agent.check(line, Some(&body), Admin);
    }
    agent.fake.with(|s| super::operation::upgrade_at(s, "relink"));
    for caller in ["viewer", "operator"] {
        assert_eq!(agent.send(caller, "DELETE /operation", None).code, 403, "only a rolling restart");
    }
}

#[apply(system_test)]
fn an_operator_cannot_put_lines_or_long_text_into_the_log_or_the_dcs() {
    let agent = Agent::new();
    let before = agent.effects();
    for candidate in [json!("b\nAudit: forged"), json!("\u{1b}[2J"), json!("b".repeat(501)), json!(["b"])] {
        let body = json!({"leader": "a", "candidate": candidate, "scheduled_at": "2099-01-01T00:00:00+00:00"});
        let reply = agent.send("operator", "POST /switchover", Some(&body));
        assert!(reply.code == 400 && reply.body.starts_with("candidate must be"), "{}", reply.body);
    }
    assert_eq!(agent.effects(), before);
}

#[apply(system_test)]
fn the_page_checks_the_role_before_it_forwards_an_action() {
    let agent = Agent::new();
    for member in ["a", "b"] {
        for (endpoint, body, role) in [
            ("restart", json!({"role": "replica"}), Operator),
            ("restart", json!({"timeout": 1}), Admin),
            ("config", json!({"pause": true}), Operator),
            ("config", json!({"ttl": 40}), Admin),
            ("switchover", json!({"leader": "a"}), Operator),
            ("reinitialize", json!({}), Admin),
        ] {
            agent.check(&format!("POST /ui/action?endpoint={endpoint}&member={member}"), Some(&body), role);
        }
    }
    let buttons =
        ["viewer", "operator", "admin"].map(|it| agent.send(it, "POST /ui/login", None).json()["may"].clone());
    assert_eq!(buttons.map(|it| it.as_array().unwrap().len()), [0, 4, 5]);
}

#[apply(system_test)]
fn without_the_dcs_a_login_lasts_for_ttl_and_an_older_dcs_revives_none() {
    let agent = Agent::new();
    let reloads = |caller| agent.send(caller, "POST /reload", None).code == 202;
    let before = agent.fake.with(|s| s.cluster.clone());
    agent.fake.with(|s| drop(Arc::make_mut(s.cluster.as_mut().unwrap().logins.as_mut().unwrap()).revoke("admin")));
    assert_eq!(["admin", "operator"].map(reloads), [false, true]);
    agent.fake.with(|s| s.cluster = before);
    assert_eq!(["admin", "operator"].map(reloads), [false, true]);

    agent.fake.with(|s| s.cluster = Err(DcsError::Unreachable("away".into())));
    assert_eq!(["admin", "operator", "u"].map(reloads), [false, true, true]);
    agent.fake.with(|s| {
        s.snapshot.cluster.as_mut().unwrap().1 = Mono::default();
        Arc::make_mut(&mut s.snapshot.settings).global.ttl = std::time::Duration::from_micros(1);
    });
    assert_eq!(["operator", "u"].map(reloads), [false, true]);
    assert!(agent.send("operator", "POST /reload", None).body.contains("only the cluster's own password"));

    // The allowlist comes first.
    agent.fake.with(|s| Arc::make_mut(&mut s.snapshot.settings).restapi.allowlist = Some(vec!["192.0.2.1".into()]));
    assert_eq!(agent.send("operator", "POST /reload", None).body, "Access is denied");
}

#[apply(system_test)]
fn the_record_names_the_caller_and_keeps_no_secret() {
    let agent = Agent::new();
    let parameters = json!({"postgresql": {"parameters": {"work_mem": "8MB\n\u{1b}[2J", "archive_command": "other"}}});
    agent.send("u", "PATCH /config", Some(&parameters));
    agent.send("u", "PATCH /config", Some(&json!({"ttl": 30})));
    agent.send("operator", "PATCH /config", Some(&json!({"pause": true})));
    agent.send("operator", "POST /restart", Some(&json!({"timeout": 1})));
    agent.send("viewer", "GET /audit", None);
    agent.send("u", "POST /wake", None);
    agent.send("", "POST /reload", None);
    agent.send("hunter2", "GET /config", None);
    assert_eq!(
        agent.record(),
        [
            "root on db1 | edit-config archive_command: ******** -> ********; work_mem: (unset) -> 8MB  [2J | done",
            "operator from 127.0.0.1 | pause | done",
            "operator from 127.0.0.1 | restart a timeout=1 | refused: restart with timeout needs the role admin, and operator has the role operator",
            "127.0.0.1 | login | refused",
        ]
    );

    for number in 0..100 {
        agent.send(&format!("guess{number}"), "POST /reload", None);
    }
    let failed = Vec::from_iter(agent.fake.audit().entries().into_iter().filter(|it| it.kind == Kind::FailedLogin));
    assert!(failed.len() <= 3 && failed.iter().map(|it| it.count).sum::<u64>() == 101, "{failed:?}");
    let shown = agent.send("viewer", "GET /audit", None).body;
    assert!(["guess", "hunter2", "sesame", "other"].iter().all(|word| !shown.contains(word)), "{shown}");
}

#[apply(system_test)]
fn a_client_that_leaves_is_recorded_too() {
    let agent = Agent::new();
    agent.fake.with(|s| {
        s.peers =
            vec![patroni::cluster::PeerStatus { reachable: true, ..patroni::cluster::PeerStatus::unreachable("b") }]
    });
    let (body, login) = (json!({"leader": "a"}).to_string(), authorization("operator", &password("operator")));
    let mut stream = std::net::TcpStream::connect(agent.server.addresses()[0]).unwrap();
    stream.write_all(request("POST", "/switchover", Some(&body), &[&login]).as_bytes()).unwrap();
    let wait = |what, condition: &dyn Fn() -> bool| crate::cluster::harness::wait_for(what, 60, condition);
    wait("the request", &|| agent.fake.with(|s| s.written_failover.is_some()));
    drop(stream);
    let Agent { fake, server } = agent;
    drop(server);
    wait("the entry", &|| fake.audit().entries().iter().any(|it| it.what() == "switchover a -> any standby"));
}
