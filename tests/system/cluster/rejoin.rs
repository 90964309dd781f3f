//! Rejoining an old primary that has diverged from the new one.

use super::harness::{Cluster, NodeOptions};
use serde_json::{Value, json};
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;

/// Two members with these local settings and this dynamic `postgresql` section.
fn two(test: &str, local: impl Fn(&Cluster) -> Value, dynamic: Value) -> Cluster {
    let mut cluster = Cluster::new(test);
    let local = local(&cluster);
    // Without the guard, the old primary keeps accepting writes after its agent dies.
    let unguarded = json!({"watchdog": {"mode": "off"}});
    cluster.add(NodeOptions::new(0).with(local.clone()).with(unguarded.clone()));
    cluster.wait_leader(40);
    cluster.add(NodeOptions::new(1).with(local).with(unguarded));
    cluster.wait_streaming(1, 60);
    let leader = cluster.leader().unwrap();
    assert_eq!(cluster.nodes[leader].send("PATCH", "/config", &json!({"postgresql": dynamic})).code, 200);
    cluster
}

/// Writes a script for the members' configuration.
fn program(cluster: &Cluster, name: &str, text: &str) -> PathBuf {
    let file = cluster.dir.join(name);
    std::fs::write(&file, format!("#!/bin/sh\n{text}\n")).unwrap();
    std::fs::set_permissions(&file, std::fs::Permissions::from_mode(0o755)).unwrap();
    file
}

/// The old primary keeps writing after a failover, and then its agent returns. Only the new leader's rows remain.
fn diverge(cluster: &mut Cluster) -> usize {
    let old = cluster.leader().unwrap();
    let new = 1 - old;
    cluster.nodes[old].sql("CREATE TABLE t AS SELECT 'both' AS x").unwrap();
    cluster.wait("the table", 20, || cluster.nodes[new].sql("SELECT x FROM t").is_ok_and(|r| r == "both"));
    cluster.nodes[old].kill_agent();
    cluster.wait_other_leader(old, 60);
    cluster.nodes[old].sql("INSERT INTO t VALUES ('old')").unwrap();
    cluster.nodes[old].sql("CHECKPOINT").unwrap();
    cluster.nodes[new].sql("INSERT INTO t VALUES ('new')").unwrap();
    std::fs::write(cluster.nodes[old].data_dir.join("leftover"), "x").unwrap();
    cluster.nodes[old].start();
    cluster.wait_streaming(1, 90);
    let rows = "SELECT string_agg(x, ',' ORDER BY x) FROM t";
    cluster.wait("the new primary's rows", 20, || cluster.nodes[old].sql(rows).is_ok_and(|r| r == "both,new"));
    assert!(!cluster.nodes[old].data_dir.join("leftover").exists(), "{}", cluster.logs());
    old
}

#[apply(system_test)]
#[needs(Full)]
fn a_member_that_cannot_be_rewound_is_copied_again() {
    let settings = json!({"use_pg_rewind": false, "remove_data_directory_on_diverged_timelines": true});
    // The rewind user, with which a member queries the leader, is not admitted.
    let rules = ["local all all trust", "host replication replicator all md5", "host all postgres all md5"];
    let mut cluster = two("diverged", |_| json!({"postgresql": {"pg_hba": rules}}), settings);
    let old = diverge(&mut cluster);
    assert!(cluster.nodes[old].log().contains("reinitializing due to diverged timelines"), "{}", cluster.logs());
}

#[apply(system_test)]
fn a_member_is_rewound_although_only_the_superuser_has_connections_left() {
    let settings = json!({"use_pg_rewind": true});
    let mut cluster = two("reserved", |_| json!({}), settings);
    let old = cluster.leader().unwrap();
    // PostgreSQL reports this limit like `max_connections`, and does not apply it to superusers either.
    cluster.nodes[old].sql("ALTER DATABASE postgres CONNECTION LIMIT 0").unwrap();
    cluster.nodes[old].sql("CREATE TABLE t AS SELECT 1 AS x").unwrap();
    cluster.wait("the table", 20, || cluster.nodes[1 - old].sql("SELECT x FROM t").is_ok());
    cluster.nodes[old].kill_agent();
    cluster.wait_other_leader(old, 60);
    cluster.nodes[old].sql("DELETE FROM t").unwrap();
    cluster.nodes[old].start();
    cluster.wait_streaming(1, 90);
    assert_eq!(cluster.nodes[old].sql("SELECT x FROM t"), Ok("1".to_owned()), "{}", cluster.logs());
    assert!(cluster.nodes[old].log().contains("Logging in as the superuser"), "{}", cluster.logs());
}

#[apply(system_test)]
fn a_rewind_that_fails_is_followed_by_a_copy() {
    let settings = json!({"use_pg_rewind": true, "remove_data_directory_on_rewind_failure": true});
    let broken = |cluster: &Cluster| {
        let rewind = program(cluster, "pg_rewind", "test \"$1\" = --help");
        json!({"postgresql": {"bin_name": {"pg_rewind": rewind}}})
    };
    let mut cluster = two("norewind", broken, settings);
    let old = diverge(&mut cluster);
    let log = cluster.nodes[old].log();
    assert!(log.contains("Failed to rewind from healthy primary"), "{}", cluster.logs());
    assert!(log.contains("remove_data_directory_on_rewind_failure is set. removing..."), "{}", cluster.logs());
}

#[apply(system_test)]
fn reinitialize_from_the_leader_uses_no_other_method() {
    let methods = |cluster: &Cluster| {
        let note = cluster.dir.join("called");
        let own = program(cluster, "own", &format!("echo >> {}; exit 1", note.display()));
        json!({"postgresql": {"create_replica_methods": ["own", "basebackup"], "own": {"command": own}}})
    };
    let cluster = two("fromleader", methods, json!({}));
    let replica = &cluster.nodes[1 - cluster.leader().unwrap()];
    let calls = || std::fs::read_to_string(cluster.dir.join("called")).unwrap_or_default().lines().count();
    let first = calls();
    assert!(first > 0, "the first copy tried it: {}", cluster.logs());
    let copies = || replica.log().matches("replica has been created using basebackup").count();
    for (from_leader, own_calls) in [(true, first), (false, first + 1)] {
        let before = copies();
        let reply = replica.send("POST", "/reinitialize", &json!({"force": true, "from_leader": from_leader}));
        assert_eq!((reply.code, reply.body.as_str()), (200, "reinitialize started"));
        cluster.wait("the copy", 60, || copies() > before);
        cluster.wait_streaming(1, 60);
        assert_eq!(calls(), own_calls, "from_leader={from_leader}");
    }
    let (code, text) = cluster.ctl(&["reinit", "batman", &replica.name, "--force", "--from-leader", "--wait"]);
    assert_eq!((code, calls()), (0, first + 1), "{text}\n{}", cluster.logs());
    assert!(text.contains(&format!("Reinitialize is completed on: {}", replica.name)), "{text}");
}

#[apply(system_test)]
fn a_method_that_keeps_the_data_finds_them_at_a_new_copy() {
    // The custom method accepts existing data. On an empty directory it fails, and `pg_basebackup` is used.
    let methods = |cluster: &Cluster| {
        let text = "for a in \"$@\"; do case $a in --datadir=*) d=${a#--datadir=};; esac; done\ntest -e $d/PG_VERSION";
        let delta = program(cluster, "delta", text);
        json!({"postgresql": {
            "create_replica_methods": ["delta", "basebackup"], "delta": {"command": delta, "keep_data": true}}})
    };
    let cluster = two("keepdata", methods, json!({}));
    let replica = &cluster.nodes[1 - cluster.leader().unwrap()];
    assert!(replica.log().contains("replica has been created using basebackup"), "{}", cluster.logs());
    std::fs::write(replica.data_dir.join("leftover"), "x").unwrap();
    let (code, text) = cluster.ctl(&["reinit", "batman", &replica.name, "--force", "--wait"]);
    assert_eq!(code, 0, "{text}\n{}", cluster.logs());
    cluster.wait("the copy", 60, || replica.log().contains("replica has been created using delta"));
    cluster.wait_streaming(1, 60);
    assert!(replica.data_dir.join("leftover").exists(), "{}", cluster.logs());
}

#[apply(system_test)]
#[also_on(Postgres18)]
fn divergent_writes_are_rewound() {
    let mut cluster = two("rewind", |_| json!({}), json!({}));
    let old = cluster.leader().unwrap();
    cluster.nodes[old].sql("CREATE TABLE t AS SELECT 'both' AS x").unwrap();
    let new = 1 - old;
    cluster
        .wait("the table on the standby", 10, || cluster.nodes[new].sql("SELECT x FROM t").is_ok_and(|r| r == "both"));

    // The agent dies and its PostgreSQL keeps running. The other member takes over when the lease expires.
    cluster.nodes[old].kill_agent();
    cluster.wait_other_leader(old, 60);
    cluster.nodes[old].sql("INSERT INTO t VALUES ('only on the old primary')").unwrap();
    cluster.nodes[old].sql("CHECKPOINT").unwrap();
    cluster.nodes[new].sql("INSERT INTO t VALUES ('only on the new primary')").unwrap();

    cluster.nodes[old].start();
    cluster.wait_streaming(1, 90);
    let rows = "SELECT string_agg(x, ',' ORDER BY x) FROM t";
    cluster.wait("the old primary to have the new one's rows", 20, || {
        cluster.nodes[old].sql(rows).is_ok_and(|r| r == "both,only on the new primary")
    });
    assert!(cluster.nodes[old].log().contains("running pg_rewind from"), "{}", cluster.logs());
    assert_eq!(cluster.writable(), [new]);
}

#[apply(system_test)]
fn reinitialize_creates_a_new_copy() {
    let cluster = Cluster::with_members("reinit", 2);
    let leader = cluster.leader().unwrap();
    let replica = &cluster.nodes[1 - leader];
    std::fs::write(replica.data_dir.join("leftover"), "x").unwrap();
    let reply = cluster.nodes[leader].send("POST", "/reinitialize", &serde_json::json!({}));
    assert_eq!((reply.code, reply.body.as_str()), (503, "I am the leader, can not reinitialize"));
    let (code, text) = cluster.ctl(&["reinit", "batman", &replica.name, "--force", "--wait"]);
    assert_eq!(code, 0, "{text}\n{}", cluster.logs());
    assert!(text.contains(&format!("Success: reinitialize for member {}", replica.name)), "{text}");
    cluster.wait("the old data to be gone", 20, || !replica.data_dir.join("leftover").exists());
    cluster.wait_streaming(1, 40);
}

/// pg_rewind removes the files that the source lacks before it has copied the others.
#[apply(system_test)]
fn pg_rewind_does_not_remove_the_marker_of_an_unfinished_rewind() {
    let local = |cluster: &Cluster| {
        let (real, seen) = (super::harness::pg_bin().join("pg_rewind"), cluster.dir.join("seen"));
        let script = format!("{} \"$@\" || exit\nls \"$2\" >>{} 2>&1\ntrue", real.display(), seen.display());
        json!({"postgresql": {"bin_name": {"pg_rewind": program(cluster, "rewind", &script)}}})
    };
    let mut cluster = two("marker", local, json!({"use_pg_rewind": true}));
    let old = diverge(&mut cluster);
    let seen = std::fs::read_to_string(cluster.dir.join("seen")).unwrap();
    assert!(seen.contains("backup_label") && seen.contains("patroni.rewinding"), "{seen}");
    assert!(!cluster.nodes[old].data_dir.join("patroni.rewinding").exists());
}
