//! `patronictl explain`, `patronictl doctor` and progress reports on a running cluster.

use super::harness::{Cluster, NodeOptions};
use serde_json::{Value, json};

fn report(cluster: &Cluster, arguments: &[&str]) -> (i32, Value) {
    let (code, text) = cluster.ctl(arguments);
    // Error messages follow the report.
    let report = serde_json::Deserializer::from_str(&text).into_iter().next();
    (code, report.and_then(Result::ok).unwrap_or_else(|| panic!("{text}")))
}

/// Three members: postgres-0 is the leader, and postgres-2 has `nofailover`.
fn three(test: &str) -> Cluster {
    let mut cluster = Cluster::new(test);
    for number in 0..3 {
        let mut options = NodeOptions::new(number).with(json!({"postgresql": {"parameters": {"fsync": "on"}}}));
        if number == 2 {
            options = options.with(json!({"tags": {"nofailover": true}}));
        }
        cluster.add(options);
        if number == 0 {
            cluster.wait_leader(40);
        }
    }
    cluster.wait_streaming(2, 60);
    cluster
}

#[apply(system_test)]
fn explain_shows_decisions_and_candidates() {
    let mut cluster = three("explain");
    cluster.wait("a response of all", 20, || {
        let (_, text) = cluster.ctl(&["explain", "batman"]);
        text.contains("postgres-1 would take over.") && text.matches("is following the leader: postgres-0").count() == 2
    });
    let (code, text) = cluster.ctl(&["explain", "batman"]);
    assert_eq!(code, 0, "{text}");
    assert!(text.contains("postgres-0 is the leader: it holds the leader lock"), "{text}");
    assert!(
        text.contains("postgres-2 is not eligible") && text.contains("its tags exclude it from failover"),
        "{text}"
    );
    assert!(text.contains("promoted self to leader") || text.contains("initialized a new cluster"), "{text}");

    let (code, json) = report(&cluster, &["explain", "batman", "postgres-0", "-f", "json"]);
    assert_eq!((code, json["members"].as_array().map(Vec::len)), (0, Some(1)));
    let explanation = &json["members"][0]["explanation"];
    assert_eq!((&explanation["rule"], &explanation["facts"]["store"]), (&json!("Leader"), &json!("reached")));
    assert!(explanation["facts"]["lease_seconds"].as_f64().is_some_and(|s| s > 10.0 && s <= 20.0), "{explanation}");
    assert_eq!((&json["failover"]["next"], &json["failover"]["standstill"]), (&json!("postgres-1"), &Value::Null));
    let (code, text) = cluster.ctl(&["explain", "batman", "nobody"]);
    assert!(code == 1 && text.contains("nobody is not a member of cluster"), "{text}");

    // An unreachable member cannot take over. Its state is read from the DCS.
    cluster.nodes[1].kill_agent();
    let (_, json) = report(&cluster, &["explain", "batman", "-f", "json"]);
    assert_eq!(json["failover"]["standstill"], "nobody_fit");
    assert_eq!(json["failover"]["candidates"][0]["obstacle"], "not_reachable");
    assert_eq!(json["members"][1]["reachable"], false);
}

#[apply(system_test)]
fn the_doctor_finds_what_is_wrong() {
    let mut cluster = three("doctor");
    let severity = |json: &Value, check: &str, member: Option<&str>| {
        let found =
            json["checks"].as_array().unwrap().iter().find(|c| c["check"] == check && c["member"] == json!(member));
        found.map_or_else(|| "none".to_owned(), |c| c["grade"].as_str().unwrap().to_owned())
    };
    let wanted = [
        ("leader", None),
        ("failover", None),
        ("clocks", None),
        ("store", None),
        ("settings", None),
        ("agent versions", None),
        ("store", Some("postgres-2")),
        ("slot", Some("postgres-0")),
        ("replication", Some("postgres-1")),
        ("replication", Some("postgres-2")),
        ("member", Some("postgres-1")),
        ("member", Some("postgres-2")),
    ];
    let (mut code, mut json) = (0, Value::Null);
    cluster.wait("all to be well", 30, || {
        (code, json) = report(&cluster, &["doctor", "batman", "-f", "json"]);
        // If there is a finding about the machine, some of its checks were skipped.
        let is_complete = severity(&json, "machine", Some("postgres-0")) == "none";
        is_complete && wanted.iter().all(|(check, member)| severity(&json, check, *member) == "ok")
    });
    assert_eq!(json["code"], code);
    assert_ne!(severity(&json, "disk", Some("postgres-0")), "none", "{json}");

    // A parameter with a pending restart, and inconsistent settings.
    let (code, text) = cluster.ctl(&[
        "edit-config",
        "batman",
        "-s",
        "ttl=20",
        "-s",
        "retry_timeout=12",
        "-p",
        "max_connections=111",
        "--force",
    ]);
    assert_eq!(code, 0, "{text}");
    cluster.wait("the doctor to see the pending restart", 20, || {
        let (_, json) = report(&cluster, &["doctor", "batman", "-f", "json"]);
        severity(&json, "pending restart", Some("postgres-0")) == "warning"
            && severity(&json, "settings", None) == "warning"
    });
    let (code, text) = cluster.ctl(&["doctor", "batman"]);
    assert!(
        code >= 1
            && text.contains("Violated the rule")
            && text.contains("Run `patronictl restart batman --pending --rolling`"),
        "{code}: {text}"
    );

    cluster.nodes[1].kill_agent();
    let (code, json) = report(&cluster, &["doctor", "batman", "-f", "json"]);
    assert_eq!((code, severity(&json, "failover", None).as_str()), (2, "critical"), "{json}");
    assert_eq!(severity(&json, "member", Some("postgres-1")), "warning");
    // The member is still reported after its key expires.
    cluster.delete_pod(1);
    cluster.wait("its key to expire", 40, || cluster.key("members/postgres-1").as_deref() == Some(""));
    let (_, json) = report(&cluster, &["doctor", "batman", "--expect", "3", "-f", "json"]);
    assert_eq!(severity(&json, "member", Some("postgres_1")), "warning", "known by its slot: {json}");
    assert_eq!(severity(&json, "members", None), "warning", "{json}");
    cluster.kill_store();
    assert_eq!(cluster.ctl(&["doctor", "batman"]).0, 3);
}

#[apply(system_test)]
#[needs(Full)]
fn a_copy_reports_its_progress() {
    let mut cluster = Cluster::new("progress");
    let slow = json!({"postgresql": {"basebackup": [{"max-rate": "2M"}, {"checkpoint": "fast"}]}});
    cluster.add(NodeOptions::new(0));
    cluster.wait_leader(40);
    let copy = cluster.add(NodeOptions::new(1).with(slow));
    let mut seen = Value::Null;
    cluster.wait("a copy half done", 60, || {
        let status = cluster.nodes[copy].get("/patroni").json();
        seen = status["progress"].clone();
        let (bytes, total) = (seen["bytes"].as_u64(), seen["total_bytes"].as_u64());
        bytes.zip(total).is_some_and(|(bytes, total)| bytes > 0 && bytes < total)
    });
    assert_eq!(seen["work"], "base backup");
    assert!(seen["percent"].as_u64().is_some_and(|p| p < 100), "{seen}");
    cluster.wait("the copy in the list", 20, || {
        let (_, list) = cluster.ctl(&["list", "batman"]);
        list.contains("| Progress") && list.contains("base backup") && list.contains("%)")
    });
    cluster.wait_streaming(1, 60);
    cluster.wait("the end of the copy to be seen", 20, || {
        cluster.nodes[copy].get("/patroni").json()["state"] == "running"
    });
    assert!(cluster.nodes[copy].get("/patroni").json().get("progress").is_none());
    let (_, list) = cluster.ctl(&["list", "batman"]);
    assert!(!list.contains("Progress"), "{list}");

    let (code, text) = cluster.ctl(&["reinit", "batman", "postgres-1", "--force", "--wait"]);
    assert!(code == 0 && text.contains("Reinitialize is completed on: postgres-1"), "{text}");
    assert!(text.contains("postgres-1: base backup "), "{text}");
}

#[apply(system_test)]
fn crash_recovery_reports_its_progress() {
    let mut cluster = Cluster::new("recovering");
    let rare = json!({"postgresql": {"parameters": {"checkpoint_timeout": "1h", "max_wal_size": "4GB"}}});
    cluster.add(NodeOptions::new(0).with(rare));
    cluster.wait_leader(40);
    let node = &cluster.nodes[0];
    let fill = "CREATE TABLE t AS SELECT g, repeat('x', 200) AS x FROM generate_series(1, 1000000) g";
    node.sql(fill).unwrap();
    let written: u64 = node.sql("SELECT pg_current_wal_lsn() - '0/0'").unwrap().parse().unwrap();
    cluster.wait("the position to be published", 20, || {
        let status: Value = serde_json::from_str(&cluster.key("status").unwrap_or_default()).unwrap_or_default();
        status["optime"].as_u64().is_some_and(|optime| optime >= written)
    });
    node.kill_postmaster();
    let mut seen = Value::Null;
    cluster.wait("the recovery to be reported", 60, || {
        seen = node.get("/patroni").json()["progress"].clone();
        seen["work"] == "recovery"
    });
    let (bytes, total) = (seen["bytes"].as_u64(), seen["total_bytes"].as_u64());
    assert!(bytes.zip(total).is_some_and(|(bytes, total)| bytes <= total && total > 100 << 20), "{seen}");
    cluster.wait_leader(60);
    assert!(node.get("/patroni").json().get("progress").is_none());
}

#[apply(system_test)]
#[needs(Python, NotRaft)]
fn a_python_member_is_explained_and_examined_from_outside() {
    let bin = crate::common::installed::python_bin();
    let mut cluster = Cluster::with_members("insightpy", 1);
    let mut options = NodeOptions::new(1);
    options.program = Some(bin.join("patroni"));
    cluster.add(options);
    cluster.wait_streaming(1, 60);
    cluster.wait("the member to be fit", 20, || {
        let (_, json) = report(&cluster, &["explain", "batman", "-f", "json"]);
        json["failover"]["next"] == "postgres-1"
    });
    let (_, text) = cluster.ctl(&["explain", "batman"]);
    assert!(text.contains("postgres-1 is following the leader: postgres-0 holds the leader lock."), "{text}");
    assert!(text.contains("No details are available") && text.contains("postgres-1 would take over."), "{text}");
    let mut json = Value::Null;
    // The Python member is slow to report that its server is running.
    cluster.wait("the doctor to see the member in Python run", 30, || {
        json = report(&cluster, &["doctor", "batman", "-f", "json"]).1;
        let checks = json["checks"].as_array().unwrap();
        let is_there = |check| checks.iter().any(|c| c["check"] == check && c["member"] == "postgres-1");
        is_there("machine") && is_there("replication")
    });
    let of = |check: &str, member: Option<&str>| {
        let found =
            json["checks"].as_array().unwrap().iter().find(|c| c["check"] == check && c["member"] == json!(member));
        found.map(|c| (c["grade"].as_str().unwrap().to_owned(), c["text"].as_str().unwrap().to_owned()))
    };
    let (severity, text) = of("machine", Some("postgres-1")).unwrap();
    assert!(severity == "ok" && text.starts_with("not checked"), "{text}");
    assert_eq!(of("replication", Some("postgres-1")).unwrap().0, "ok", "{json}");
    assert_eq!(of("clocks", None).unwrap().0, "ok", "its header Date will do: {json}");
}
