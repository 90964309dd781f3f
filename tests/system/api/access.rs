//! Access control for unsafe requests.

use super::client::send;
use super::fixture::{object, snapshot};
use super::gateway::Fake;
use super::{ask, start};
use patroni::config::settings::{BasicAuth, Secret};
use serde_json::json;
use std::sync::Arc;

#[apply(system_test)]
fn unsafe_requests_need_the_password() {
    let mut snapshot = snapshot();
    Arc::make_mut(&mut snapshot.settings).restapi.authentication =
        Some(BasicAuth { username: "u".into(), password: Secret::new("p") });
    let fake = Fake::new(snapshot);
    let server = start(&fake);
    let address = server.addresses()[0];
    for (method, path) in [
        ("PATCH", "/config"),
        ("PUT", "/config"),
        ("POST", "/restart"),
        ("DELETE", "/restart"),
        ("POST", "/switchover"),
        ("POST", "/failover"),
        ("DELETE", "/switchover"),
        ("POST", "/reinitialize"),
        ("POST", "/reload"),
        ("POST", "/failsafe"),
        ("POST", "/sigterm"),
        ("POST", "/citus"),
        ("POST", "/mpp"),
        ("POST", "/pgbouncer"),
    ] {
        let reply = send(address, method, path, Some("{}"), &[]);
        assert_eq!((reply.code, reply.body.as_str()), (401, "no auth header received"), "{method} {path}");
        assert_eq!(reply.header("www-authenticate"), Some("Basic realm=\"Patroni\""));
        let reply = send(address, method, path, Some("{}"), &["Authorization: Basic dTpx"]);
        assert_eq!((reply.code, reply.body.as_str()), (401, "not authenticated"), "{method} {path}");
    }
    let good = send(address, "POST", "/reload", None, &["Authorization: Basic dTpw"]);
    assert_eq!((good.code, good.body.as_str()), (202, "reload scheduled"));
    assert_eq!(fake.with(|s| s.reloads), 1);
    assert_eq!(ask(&server, "GET", "/config", None).code, 200, "reading is free");
    assert_eq!(ask(&server, "GET", "/pg_hba", None).code, 401);
    assert_eq!(ask(&server, "GET", "/sessions", None).code, 404);
    fake.with(|s| Arc::make_mut(&mut s.snapshot.settings).proxy.session_listen = Some(("*".to_owned(), 5002)));
    assert_eq!(ask(&server, "GET", "/sessions", None).code, 401);
    // A password change takes effect immediately.
    fake.with(|s| Arc::make_mut(&mut s.snapshot.settings).restapi.authentication = None);
    assert_eq!(ask(&server, "POST", "/reload", None).code, 202);
}

#[apply(system_test)]
fn the_configuration_shows_its_secrets_only_with_the_password() {
    let mut snapshot = snapshot();
    Arc::make_mut(&mut snapshot.settings).restapi.authentication =
        Some(BasicAuth { username: "u".into(), password: Secret::new("p") });
    let fake = Fake::new(snapshot);
    let stored = json!({"ttl": 30, "postgresql": {"parameters": {"archive_command": "KEY=sesame push %p"}}});
    fake.with(|s| s.cluster.as_mut().unwrap().config.as_mut().unwrap().data = object(stored.clone()).into());
    let server = start(&fake);
    let with_login = |method, body: Option<&str>| {
        send(server.addresses()[0], method, "/config", body, &["Authorization: Basic dTpw"])
    };
    assert_eq!(with_login("GET", None).json(), stored);
    let open = ask(&server, "GET", "/config", None).body;
    assert!(!open.contains("sesame"), "{open}");
    for method in ["PUT", "PATCH"] {
        assert_eq!(with_login(method, Some(&open.replace("30", "40"))).code, 200);
        let written = fake.with(|s| s.written_config.take()).unwrap().0;
        assert_eq!((&written["ttl"], &written["postgresql"]), (&json!(40), &stored["postgresql"]));
        assert_eq!(with_login(method, Some(&open.replace("archive", "restore"))).code, 400);
    }
}

#[apply(system_test)]
fn the_allow_list_admits_its_addresses() {
    for (list, members, code) in [
        (None, false, 202),
        (Some(vec!["10.0.0.0/8"]), false, 403),
        (Some(vec!["10.0.0.0/8", "127.0.0.1"]), false, 202),
        (Some(vec!["localhost"]), false, 202),
        (Some(vec!["no.such.host.invalid"]), false, 403),
        (Some(vec!["10.0.0.0/8"]), true, 202),
        (None, true, 202),
    ] {
        let mut snapshot = snapshot();
        let restapi = &mut Arc::make_mut(&mut snapshot.settings).restapi;
        restapi.allowlist = list.clone().map(|l| l.into_iter().map(str::to_owned).collect());
        restapi.allowlist_include_members = members;
        let server = start(&Fake::new(snapshot));
        let reply = ask(&server, "POST", "/reload", None);
        assert_eq!(reply.code, code, "{list:?} {members}");
        assert_eq!(ask(&server, "GET", "/patroni", None).code, 200);
    }
}

#[apply(system_test)]
fn pages_of_other_origins_change_nothing_unless_cors_allows_them() {
    const FOREIGN: &str = "Origin: http://other.example";
    // This member has all routes.
    let dir = tempfile::tempdir().unwrap();
    let fake = super::join::founder(dir.path());
    let server = start(&fake);
    let address = server.addresses()[0];
    let changing = patroni::api::ROUTES.iter().filter(|(method, ..)| *method != "GET");
    for (method, path, _) in changing {
        assert_eq!(send(address, method, &format!("/{path}"), Some(""), &[FOREIGN]).code, 403, "{method} {path}");
    }
    assert_eq!(fake.with(|s| (s.reloads, s.requests.len())), (0, 0));
    assert_eq!(send(address, "GET", "/patroni", None, &[FOREIGN]).code, 200);
    for (allowed, headers, code) in [
        (None, &[][..], 202),
        (None, &["Origin: http://localhost"], 202),
        (None, &["Origin: https://proxy.example", "Sec-Fetch-Site: same-origin"], 202),
        (None, &["Origin: http://localhost:81"], 403),
        (None, &["Origin: null"], 403),
        (None, &["Sec-Fetch-Site: same-site"], 403),
        (Some("http://other.example"), &[FOREIGN, "Sec-Fetch-Site: cross-site"], 202),
        (Some("*"), &[FOREIGN], 202),
        (Some("http://other.example.org"), &[FOREIGN], 403),
    ] {
        let extra = allowed.map(|origin| ("access-control-allow-Origin".to_owned(), origin.to_owned()));
        fake.with(|s| Arc::make_mut(&mut s.snapshot.settings).restapi.http_extra_headers = extra.into_iter().collect());
        assert_eq!(send(address, "POST", "/reload", None, headers).code, code, "{allowed:?} {headers:?}");
    }
}
