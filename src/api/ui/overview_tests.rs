use super::*;
use crate::api::fixture;
use crate::net::HttpResponse;

fn commits(leader: &Value) -> Value {
    let leader: MemberStatus = serde_json::from_value(leader.clone()).unwrap_or_default();
    json!(doctor::Commits::of(&leader, leader.synchronous_standby_names(), leader.synchronous_commit()))
}

fn rows(standbys: &[(&str, &str)]) -> Value {
    standbys.iter().map(|(name, state)| json!({"application_name": name, "sync_state": state})).collect()
}

#[test]
fn commits_are_described_by_what_the_primary_reports() {
    for (names, level, standbys, text) in [
        (Some(""), "on", &[("b", "async")][..], "Commits wait for no standby."),
        (Some("b"), "on", &[("b", "sync"), ("c", "async")], "Commits wait for b."),
        (Some("ANY 1 (b,c)"), "on", &[("b", "quorum"), ("c", "quorum")], "Commits wait for any 1 of b, c."),
        (Some("2 (b,c)"), "on", &[("b", "sync")], "Commits hang. Synchronous standbys connected: 1 of 2."),
        (Some("*"), "on", &[], "Commits hang. Synchronous standbys connected: 0 of 1."),
        (Some("b"), "local", &[], "Commits wait for no standby: synchronous_commit is local."),
        (None, "", &[("b", "sync")], "Synchronous standbys: b."),
        (None, "", &[], "The leader's agent does not report if one is needed."),
    ] {
        let ui = json!({"synchronous_standby_names": names, "synchronous_commit": level});
        assert_eq!(commits(&json!({"xlog": {"location": 1}, "replication": rows(standbys), "ui": ui}))["text"], text);
    }
    assert_eq!(commits(&Value::Null)["grade"], "critical");
    assert_eq!(commits(&json!({"role": "standby_leader"}))["title"], "Read-only");
}

fn shown(statuses: [Value; 3]) -> Value {
    let now = "2026-05-01T12:00:30Z".parse().unwrap();
    let mut cluster = fixture::cluster();
    let mut third = cluster.members[1].clone();
    (third.name, third.data.conn_url) = ("c".into(), Some("postgres://u:Sekret@h:1/postgres".into()));
    cluster.members.push(third);
    let responses = statuses.map(|status| Response {
        result: Ok(HttpResponse { status: 200, headers: Vec::new(), body: status.to_string().into() }),
        asked: now,
        answered: now,
    });
    group("batman", None, &cluster, &responses, &[None, None, None], DcsReport::default(), now)
}

#[test]
fn cascades_and_lag_come_from_the_servers_and_secrets_stay_out() {
    let standby = |at: u64, standbys: Value| {
        json!({"state": "running", "replication": standbys,
            "pending_restart": true, "pending_restart_reason": {"restore_command": {"new_value": "Sekret"}},
            "xlog": {"replayed_location": at, "replayed_timestamp": "2026-05-01 12:00:00.000000+00:00"}})
    };
    let leader = json!({"state": "running", "xlog": {"location": 9000}, "replication": rows(&[("b", "sync")])});
    let group = shown([leader, standby(9000, rows(&[("c", "async")])), standby(8000, Value::Null)]);
    let picked =
        |at: usize| json!(["upstream", "sync_state", "lag", "lag_seconds"].map(|key| &group["members"][at][key]));
    assert_eq!((picked(1), picked(2)), (json!(["a", "sync", 0, 0]), json!(["b", "async", 1000, 30])));
    assert_eq!(group["successor"], "b would take over.");
    assert_eq!(group["automatic"], true);
    let text = group.to_string();
    assert!(text.contains("restore_command") && !text.contains("Sekret"), "{text}");
}

#[test]
fn responses_of_another_form_are_not_trusted() {
    let group = shown([json!([1]), json!({"xlog": 1, "replication": [1], "ui": []}), json!("text")]);
    assert_eq!((&group["members"][0]["reachable"], &group["next"]), (&json!(false), &Value::Null));
}

#[test]
fn a_replication_fault_is_shown() {
    let group = shown([json!({}), json!({"state": "running", "replication_fault": "diverged"}), json!({})]);
    assert_eq!(group["members"][1]["replication_fault"], "diverged");
}
