//! New clusters beside the backups of an earlier one: the bootstrap method `from_backup`, and initdb.

use super::ctl;
use crate::cluster::harness::{Cluster, NodeOptions, shell};
use serde_json::{Value, json};

/// Starts a cluster of one member whose initial configuration has this section `backup`.
fn start(name: &str, backup: &Value, from_backup: Option<Value>) -> Cluster {
    let mut config = json!({"bootstrap": {"dcs": {"backup": backup, "postgresql": {"parameters": {"work_mem": format!("{}MB", name.len())}}}}});
    if name == "lost" {
        config["bootstrap"]["dcs"]["postgresql"]["parameters"]["max_prepared_transactions"] = json!(3);
    }
    if let Some(section) = from_backup {
        (config["bootstrap"]["method"], config["bootstrap"]["from_backup"]) = (json!("from_backup"), section);
        config["postgresql"] = json!({"authentication": {"replication": {"username": "replicator", "password": name}}});
    }
    let mut cluster = Cluster::new(name);
    cluster.add(NodeOptions::new(0).with(config));
    cluster
}

#[track_caller]
fn is_refused(cluster: &Cluster, reason: &str) {
    cluster.wait("the failure of the bootstrap", 90, || cluster.nodes[0].log().contains("Failed to bootstrap cluster"));
    assert!(cluster.nodes[0].log().contains(reason), "{}", cluster.logs());
    assert!(cluster.writable().is_empty() && !cluster.nodes[0].data_dir.join("PG_VERSION").exists());
}

fn await_backup(cluster: &Cluster) {
    cluster.wait_leader(90);
    cluster.wait("a backup", 90, || cluster.nodes[0].get("/backup").json()["last_backup"].is_object());
}

#[apply(system_test)]
#[needs(PackagedPostgres)]
fn a_lost_cluster_is_continued_or_copied_and_never_replaced_by_an_empty_one() {
    let storage = Cluster::new("origin-storage");
    let repo = storage.dir.join("repo");
    let stanza = |name: &str| json!({"repo": repo, "stanza": name, "encrypt": false});
    let lost = start("lost", &stanza("prod"), None);
    await_backup(&lost);
    // No commit follows the end that is offered.
    let end = lost.nodes[0].get("/backup").json()["windows"][0]["to"].clone();
    let idle = start("idle", &stanza("idle"), Some(json!({"repo": repo, "stanza": "prod", "to": end})));
    idle.wait_leader(90);
    drop(idle);
    lost.nodes[0].sql("CREATE TABLE t AS SELECT 1 AS n").unwrap();
    // The times of backups are whole seconds, and the first must end before the target.
    lost.nodes[0].sql("SELECT pg_sleep(2)").unwrap();
    let time = lost.nodes[0].sql("SELECT now()").unwrap();
    lost.nodes[0].sql("INSERT INTO t VALUES (2)").unwrap();
    ctl(&lost, &["backup", "verify"], 0);
    is_refused(&start("drill", &stanza("prod"), Some(json!({"continue": true}))), "of a running cluster still writes");
    drop(lost);

    is_refused(&start("empty", &stanza("prod"), None), "has the backups of another cluster");
    let copy = json!({"repo": repo, "stanza": "prod", "to": time});
    is_refused(&start("twin", &stanza("prod"), Some(copy.clone())), "a copy must not write to");
    is_refused(&start("nothing", &stanza("new"), Some(json!({"continue": true}))), "has no backups");

    let state = "SELECT sum(n), current_setting('max_prepared_transactions'), current_setting('work_mem') FROM t";
    let staging = start("staging", &stanza("staging"), Some(copy.clone()));
    await_backup(&staging);
    assert_eq!(staging.nodes[0].sql(state).unwrap(), "1|3|7MB");
    assert_eq!(shell(&repo, "find archive/prod -name '*.history'").1, "");
    drop(staging);
    is_refused(&start("older", &stanza("staging"), Some(copy)), "newer than the source");

    let again = start("continued", &stanza("prod"), Some(json!({"continue": true, "timeline": 1})));
    again.wait("the end of the signs of life", 180, || again.nodes[0].log().contains("Restored to"));
    await_backup(&again);
    assert_eq!(again.nodes[0].sql(state).unwrap(), "3|3|9MB");
    assert!(ctl(&again, &["show-config"], 0).contains("max_prepared_transactions: 3"));
    // That restores a backup of the lost cluster, and replays the WAL of both.
    ctl(&again, &["backup", "verify"], 0);
    assert_eq!(again.nodes[0].get("/backup").json()["last_backup"]["timeline"], 1);
    // Members with later commits must not take this for an operator's choice.
    assert!(again.key("history").unwrap().contains("bootstrap from a backup"));
    assert!(again.key("timeline").unwrap().contains("unverified_until"));
    drop(again);
    let stale = json!({"continue": true, "timeline": 1});
    is_refused(&start("stale", &stanza("prod"), Some(stale)), "timeline 1 is superseded");
}

#[apply(system_test)]
#[needs(PackagedPostgres)]
fn initdb_waits_for_a_repository_that_cannot_be_read() {
    let storage = Cluster::new("unreadable-storage");
    assert_eq!(shell(&storage.dir, "mkdir -m 0 repo").0, 0);
    let cluster = start("waiting", &json!({"repo": storage.dir.join("repo")}), None);
    cluster.wait("the warning", 60, || cluster.nodes[0].log().contains("set bootstrap.check_repository to false"));
    assert!(cluster.writable().is_empty());
    assert_eq!(shell(&storage.dir, "chmod 700 repo").0, 0);
    // It has no passphrase yet.
    cluster.wait_leader(90);
}
