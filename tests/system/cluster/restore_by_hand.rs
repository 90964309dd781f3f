//! The manual's steps for a point-in-time recovery by hand.

use super::harness::{Cluster, NodeOptions, pg_bin, shell};
use serde_json::json;

#[apply(system_test)]
fn a_standby_is_restored_in_maintenance_mode_and_the_configuration_stays() {
    let mut cluster = Cluster::new("byhand");
    let dir = cluster.dir.clone();
    let run = |command: &str| {
        let (code, text) = shell(&dir, &format!("set -e; PATH={}:$PATH; {command}", pg_bin().display()));
        assert_eq!(code, 0, "{command}: {text}");
    };
    run("mkdir archive");
    let parameters = json!({"archive_mode": "on", "archive_command": format!("cp %p {}/archive/%f", dir.display())});
    let postgresql = json!({"parameters": parameters, "basebackup": {"checkpoint": "fast"}});
    let dcs = json!({"synchronous_mode": "quorum", "postgresql": postgresql});
    cluster.add(NodeOptions::new(0).with(json!({"bootstrap": {"dcs": dcs}})));
    cluster.wait_leader(40);
    cluster.add(NodeOptions::new(1));
    cluster.wait("a quorum standby", 60, || cluster.nodes[1].get("/quorum").code == 200);
    let port = cluster.nodes[0].pg_port;
    run(&format!("PGPASSWORD=rep pg_basebackup -h 127.0.0.1 -p {port} -U replicator -D backup -c fast -N"));
    let switch = "SELECT pg_switch_wal()";
    for sql in ["CREATE TABLE t AS SELECT 42", "SELECT pg_create_restore_point('good')", switch, "DROP TABLE t", switch]
    {
        cluster.nodes[0].sql(sql).unwrap();
    }
    let config = cluster.ctl(&["show-config", &cluster.scope]);

    cluster.pause();
    run("for d in data/postgres-0 data/postgres-1; do pg_ctl stop -D $d; mv $d $d.old; done");
    cluster.wait_cycles(1, 1);
    let recovery = format!(
        "restore_command = 'cp {}/archive/%f %p'\nrecovery_target_name = good\nrecovery_target_action = promote",
        dir.display()
    );
    run(&format!("cd backup; touch recovery.signal; echo \"{recovery}\" >>postgresql.auto.conf"));
    run("d=data/postgres-1; cp -a backup $d; cp $d.old/postgresql.conf $d.old/pg_*.conf $d; pg_ctl start -D $d -l log");
    assert_eq!(cluster.wait_leader(60), 1);
    assert_eq!(cluster.ctl(&["resume", &cluster.scope]).0, 0);

    cluster.wait("a quorum standby", 60, || cluster.nodes[0].get("/quorum").code == 200);
    assert_eq!(cluster.nodes[0].sql("TABLE t").unwrap(), "42");
    assert_eq!(cluster.ctl(&["show-config", &cluster.scope]), config);
    cluster.wait("an archive without a gap", 30, || {
        let status = patroni::cluster::Status::parse(cluster.key("status").unwrap_or_default().as_bytes());
        status.archive.is_some_and(|record| record.next.timeline.0 == 2 && record.gaps.is_empty())
    });
    cluster.switch_over(1, 0);
    cluster.wait_streaming(1, 60);
}
