//! A foreign standby that uses a member's name, and a standby whose WAL has been removed.

use super::harness::{Cluster, NodeOptions};
use serde_json::json;

#[apply(system_test)]
fn a_member_is_not_synchronous_while_another_standby_has_its_name() {
    let mut cluster = Cluster::with_members("same-name", 2);
    assert_eq!(cluster.nodes[0].send("PATCH", "/config", &json!({"synchronous_mode": true})).code, 200);
    let is_synchronous = |cluster: &Cluster| cluster.key("sync").unwrap_or_default().contains("postgres-1");
    cluster.wait("the synchronous standby", 30, || is_synchronous(&cluster));

    let dcs = json!({"standby_cluster": {"host": "127.0.0.1", "port": cluster.nodes[0].pg_port}});
    let far =
        cluster.add(NodeOptions::new(2).with(json!({"scope": "far", "name": "postgres-1", "bootstrap": {"dcs": dcs}})));
    cluster.wait("its removal from key and list", 40, || {
        !is_synchronous(&cluster) && cluster.nodes[0].sql("SHOW synchronous_standby_names").as_deref() == Ok("")
    });
    cluster.wait("the finding", 10, || cluster.ctl(&["doctor"]).1.contains("CRITICAL  standby name of postgres-1"));
    assert_eq!(cluster.nodes[0].log().matches("does not belong to that member").count(), 1, "{}", cluster.logs());

    cluster.nodes[far].stop();
    cluster.wait("its return", 30, || is_synchronous(&cluster));
}

#[apply(system_test)]
fn a_standby_with_missing_wal_is_reported_and_copied_again_if_allowed() {
    missing_wal("wal-gone", |_| {});
}

/// pg_rewind can leave a former primary without the WAL of the checkpoint at which its recovery begins.
#[apply(system_test)]
#[needs(Full)]
fn a_standby_that_lacks_the_wal_to_finish_its_start_is_copied_again_too() {
    missing_wal("wal-gone-start", |wal_dir| {
        let files = std::fs::read_dir(wal_dir).unwrap().map(|entry| entry.unwrap().path());
        files.filter(|path| path.is_file()).for_each(|path| std::fs::remove_file(path).unwrap());
    });
}

fn missing_wal(name: &str, change_own_wal: fn(&std::path::Path)) {
    let mut cluster = Cluster::with_members(name, 2);
    let data_dir = std::path::PathBuf::from(cluster.nodes[1].sql("SHOW data_directory").unwrap());
    let patch = |cluster: &Cluster, section| {
        assert_eq!(cluster.nodes[0].send("PATCH", "/config", &json!({"postgresql": section})).code, 200);
    };
    cluster.nodes[0].sql("CREATE TABLE t (x int)").unwrap();
    cluster.nodes[1].stop();
    patch(&cluster, json!({"use_slots": false}));
    let keep = if cluster.nodes[0].sql("SHOW wal_keep_size").is_ok() { "wal_keep_size" } else { "wal_keep_segments" };
    cluster.wait("no slot", 20, || cluster.nodes[0].sql("SELECT count(*) FROM pg_replication_slots").unwrap() == "0");
    cluster.nodes[0].sql(&format!("ALTER SYSTEM SET {keep} = 0")).unwrap();
    cluster.nodes[0].sql("SELECT pg_reload_conf()").unwrap();
    for sql in ["INSERT INTO t VALUES (1)", "SELECT pg_switch_wal()", "CHECKPOINT"].repeat(4) {
        cluster.nodes[0].sql(sql).unwrap();
    }
    change_own_wal(&data_dir.join("pg_wal"));
    cluster.nodes[1].start();
    let standby = &cluster.nodes[1];
    cluster.wait("the fault in the list", 40, || cluster.ctl(&["list"]).1.contains("missing WAL"));
    assert_eq!(standby.get("/patroni").json()["replication_fault"], "missing_wal");
    assert_eq!(standby.get("/replica").code, 503);
    assert!(cluster.ctl(&["doctor"]).1.contains("has been removed from its upstream server"));
    assert!(!standby.log().contains("reinitializing"), "{}", cluster.logs());

    patch(&cluster, json!({"remove_data_directory_on_missing_wal": true}));
    cluster.wait("the new copy", 60, || standby.sql("SELECT count(*) FROM t").as_deref() == Ok("4"));
    cluster.wait("the end of the fault", 20, || standby.get("/replica").code == 200);
    assert!(standby.log().contains("beside the old data"), "{}", cluster.logs());
}
