//! /operation and /parcel.

use super::fixture::snapshot;
use super::gateway::{Fake, State};
use super::{ask, start};
use patroni::cluster::operation::token_digest;
use serde_json::{Value, json};
use std::sync::Arc;

/// Puts an upgrade at this step into the DCS. The token of `b` is `secret`.
pub fn upgrade_at(state: &mut State, step: &str) {
    let record = json!({"id": "1", "requested_by": "ann", "started_at": "2030-01-01T00:00:00Z", "state": "running",
        "kind": "upgrade", "from": 15, "to": 18, "check_only": false, "step": step, "direction": "forward", "leader": "a",
        "old_system_id": "1", "members": {"a": {}, "b": {"token_digest": token_digest("secret")}}});
    state.cluster.as_mut().unwrap().operation = Some(Arc::new(serde_json::from_value(record).unwrap()));
}

/// The check of a switch, with these changes.
pub fn switch(changes: &Value) -> Value {
    let servers = [json!({"host": "far", "port": 5432, "api_url": "http://far:8008/patroni"})];
    let mut body =
        json!({"kind": "switch", "side": "source", "check": true, "other": {"name": "far", "servers": servers}});
    body.as_object_mut().unwrap().extend(changes.as_object().cloned().unwrap());
    body
}

#[apply(system_test)]
fn a_request_that_is_refused_writes_nothing() {
    let fake = Fake::new(snapshot());
    fake.with(|s| s.cluster.as_mut().unwrap().members[1].data.replication_state = Some("streaming".into()));
    let server = start(&fake);
    for (body, code, text) in [
        (json!({"kind": "upgrade", "to": 18, "chek": true}), 400, "chek is not a parameter"),
        (json!({"kind": "upgrade", "to": 18, "check": "perhaps"}), 400, "check must be a boolean"),
        (json!({"kind": "upgrade", "to": -18}), 400, "to must be"),
        (json!({"kind": "restart", "timeout": "soon"}), 400, "timeout must be"),
        (json!({"kind": ["restart"]}), 400, "kind must be"),
        (json!({"kind": "restore", "to": "latest", "to_name": "a"}), 400, "give one of"),
        (json!({"kind": "restore", "to": "2020-01-01 10:00"}), 400, "with its zone"),
        (json!({"kind": "restore", "before_drop": "orders"}), 400, "DATABASE.SCHEMA.TABLE"),
        (json!({"kind": "restore", "to": "latest", "copy": "/a"}), 400, "copy is not a parameter"),
        (json!({"kind": "restore", "to": "latest"}), 412, "no backups"),
        (json!({"kind": "upgrade", "to": "14"}), 412, "must be 16 or later"),
        (json!({"kind": "restart"}), 412, "b cannot take part"),
        (switch(&json!({"side": "both"})), 400, "side must be"),
        (switch(&json!({"check": false})), 400, "begin the switch on the target first"),
        (switch(&json!({"id": "../x"})), 400, "id must be"),
        (switch(&json!({"other": {"name": "far", "servers": []}})), 400, "other must have"),
        (
            switch(&json!({"other": {"name": "far", "servers": [{"host": "a,b", "port": 1, "api_url": "http://a"}]}})),
            400,
            "other must have",
        ),
        (switch(&json!({"side": "target"})), 412, "not a standby cluster"),
        (switch(&json!({})), 412, "b cannot take part"),
    ] {
        let reply = ask(&server, "POST", "/operation", Some(body));
        assert!(reply.code == code && reply.body.contains(text), "{} {}", reply.code, reply.body);
    }
    assert_eq!(fake.with(|s| s.written_operation.take()), None);
}

#[apply(system_test)]
fn only_a_standby_with_its_token_gets_the_catalog_archive_and_only_while_it_relinks() {
    let fake = Fake::new(snapshot());
    let server = start(&fake);
    let fetch = |member: &str, token: Value| {
        let reply = ask(&server, "POST", "/parcel", Some(json!({"member": member, "token": token, "offset": 7})));
        (reply.code, reply.body.contains("from 7"))
    };
    assert_eq!(fetch("b", json!("secret")), (403, false));
    fake.with(|s| upgrade_at(s, "relink"));
    assert_eq!(fetch("b", json!("secret")), (200, true));
    for (member, token) in
        [("b", json!(token_digest("secret"))), ("b", json!(null)), ("a", json!("")), ("c", json!("secret"))]
    {
        assert_eq!(fetch(member, token), (403, false));
    }
    fake.with(|s| upgrade_at(s, "wait"));
    assert_eq!(fetch("b", json!("secret")), (403, false));
}
