//! GET and POST /join. tests/system/tutorial/membership.rs runs them with real members.

use super::fixture::snapshot;
use super::gateway::Fake;
use super::{ask, start};
use patroni::cluster::membership::{Enrolled, Membership, Ports};
use patroni::membership::token::{DEFAULT_TTL, JoinToken};
use patroni::membership::{Secrets, Stage, State, pki};
use serde_json::{Value, json};
use std::path::Path;
use std::sync::Arc;

/// The token in docs/openapi.yaml.
const TOKEN: &str = "00000000.00000000000000000000000000000000.00000000000000000000000000000000";

/// The first member of a cluster that `patroni init` created, with its files in `dir`.
pub fn founder(dir: &Path) -> Arc<Fake> {
    let now = patroni::clock::Clock::system().wall();
    let ((authority, authority_key), key) = (pki::new_authority("prod", None, now).unwrap(), pki::new_key().unwrap());
    let mut entry = Enrolled {
        address: "127.0.0.1".into(),
        ports: Ports { postgres: Some(1), ..Ports::default() },
        ..Enrolled::default()
    };
    entry.certificate.pem = pki::public_key(&key).unwrap();
    let members = [("a".to_owned(), entry)].into();
    let mut membership = Membership { id: "x".into(), authority: Some(authority), members, ..Membership::default() };
    JoinToken::parse(TOKEN).unwrap().enter(&mut membership, DEFAULT_TTL, "ann", now).unwrap();
    let secrets =
        Secrets { api_password: Some("shared".into()), authority_key: Some(authority_key), ..Secrets::default() };
    let (scope, name, stage) = ("batman".to_owned(), "a".to_owned(), Stage::Started);
    let mut state = State { scope, name, stage, own_files: None, key: Some(key), secrets, next: None, membership };
    state.renew_expired(now).unwrap();
    state.save(dir).unwrap();
    let mut snapshot = snapshot();
    Arc::make_mut(&mut snapshot.settings).membership.dir = Some(dir.to_owned());
    let fake = Fake::new(snapshot);
    fake.with(|s| s.cluster.as_mut().unwrap().membership = Some(Arc::new(state.membership)));
    fake
}

pub fn request(token: &str, major: u32) -> Value {
    let (key, time) = (pki::public_key(&pki::new_key().unwrap()).unwrap(), patroni::clock::Clock::system().wall());
    let host = json!({"name": "c", "address": "127.0.0.3", "names": [], "ports": {"postgres": 1}, "major": major, "time": time, "key": key});
    json!({"token": if token.is_empty() { TOKEN } else { token }, "step": "join", "host": host})
}

#[apply(system_test)]
fn only_a_valid_token_gets_the_secrets_and_failures_are_limited() {
    let dir = tempfile::tempdir().unwrap();
    let server = start(&founder(dir.path()));
    let authorities = ask(&server, "GET", "/join", None).body;
    assert!(authorities.contains("BEGIN CERTIFICATE") && !authorities.contains("PRIVATE"));
    for _ in 0..8 {
        let welcome = ask(&server, "POST", "/join", Some(request("", 15))).json();
        assert_eq!(
            (&welcome["secrets"]["api_password"], &welcome["membership"]["tokens"]),
            (&json!("shared"), &json!([]))
        );
    }
    let wrong = TOKEN.replacen(".0", ".1", 1);
    let codes = ["x", &wrong, &wrong, &wrong, &wrong, &wrong, ""].map(|token| {
        let reply = ask(&server, "POST", "/join", Some(request(token, 15)));
        assert!(!reply.body.contains("shared"));
        reply.code
    });
    assert_eq!(codes, [403, 403, 403, 403, 403, 429, 429]);
}

#[apply(system_test)]
fn other_clusters_have_no_join_endpoint() {
    let server = start(&Fake::new(snapshot()));
    assert_eq!(ask(&server, "POST", "/join", Some(request("", 15))).code, 501);
    assert_eq!(ask(&server, "GET", "/join", None).body, ask(&server, "GET", "/nosuch", None).body);
}
