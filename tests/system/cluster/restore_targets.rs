//! A restore to a time that lies before a DROP DATABASE, a switchover and a change of a password.

use super::harness::{Cluster, NodeOptions};
use serde_json::json;

#[track_caller]
fn ctl(cluster: &Cluster, arguments: &[&str]) -> String {
    let (code, text) = cluster.ctl(arguments);
    assert_eq!(code, 0, "{arguments:?}: {text}\n{}", cluster.logs());
    text
}

#[apply(system_test)]
#[needs(PackagedPostgres)]
fn later_timelines_and_withdrawn_logins_stay_out_of_a_restore() {
    let mut cluster = Cluster::new("targets");
    let dcs = json!({"backup": {"repo": cluster.dir.join("repository"), "encrypt": false}});
    let config = json!({"bootstrap": {"dcs": dcs}});
    cluster.add(NodeOptions::new(0).with(config.clone()));
    cluster.wait_leader(40);
    cluster.wait("the first backup", 90, || cluster.nodes[0].get("/backup").json()["last_backup"].is_object());
    cluster.add(NodeOptions::new(1).with(config));
    cluster.wait_streaming(1, 90);
    let (first, second) = (&cluster.nodes[0], &cluster.nodes[1]);
    first.sql("CREATE DATABASE shop STRATEGY file_copy").unwrap();
    first.sql("CREATE ROLE app LOGIN; CREATE TABLE t AS SELECT 1 AS n").unwrap();
    let target = first.sql("SELECT now()").unwrap();
    first.sql("DROP DATABASE shop").unwrap();

    first.sql("INSERT INTO t VALUES (2)").unwrap();
    cluster.wait("the row", 30, || second.sql("SELECT sum(n) FROM t").is_ok_and(|sum| sum == "3"));
    ctl(&cluster, &["switchover", "--force"]);
    cluster.wait("the new primary", 60, || cluster.leader() == Some(1));
    cluster.wait_streaming(1, 90);
    first.sql("SELECT pg_wal_replay_pause()").unwrap();
    second.sql("ALTER ROLE app NOLOGIN; INSERT INTO t VALUES (4)").unwrap();

    ctl(&cluster, &["restore", "--to", &target, "--force"]);
    cluster.wait_streaming(1, 90);
    let state = "SELECT concat_ws(' ', (SELECT sum(n) FROM t), datconnlimit, rolcanlogin) FROM pg_database, pg_roles \
        WHERE datname = 'shop' AND rolname = 'app'";
    for node in &cluster.nodes {
        assert_eq!(node.sql(state).unwrap(), "1 -1 f");
    }
    let history = first.get("/history").json();
    let timelines: Vec<_> = history.as_array().unwrap().iter().map(|line| line[0].as_u64().unwrap()).collect();
    assert_eq!(timelines, [1, 3]);
    assert!(!ctl(&cluster, &["incidents"]).contains("leader_lost"));
}
