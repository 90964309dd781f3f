//! After a restore, members with little discarded WAL are rewound instead of copied.

use super::ctl;
use crate::cluster::harness::{Cluster, NodeOptions};
use serde_json::json;

const SUM: &str = "SELECT sum(n), count(*) FROM t";

#[apply(system_test)]
#[needs(PackagedPostgres)]
fn a_rewound_member_has_the_restored_rows_and_a_failed_rewind_ends_in_a_copy() {
    let mut cluster = Cluster::new("restore-rewind");
    let parameters = json!({"archive_mode": "on", "archive_command": "/bin/true"});
    let dcs = json!({"postgresql": {"use_pg_rewind": true, "parameters": parameters}});
    let config = json!({"bootstrap": {"initdb": ["data-checksums", {"wal-segsize": "1"}], "dcs": dcs}});
    cluster.add(NodeOptions::new(0).with(config.clone()));
    cluster.wait_leader(60);
    cluster.add(NodeOptions::new(1).with(config.clone()));
    cluster.add(NodeOptions::new(2).with(config.clone()));
    cluster.add(NodeOptions::new(3).with(config).with(json!({"postgresql": {"rewind": ["no-such-option"]}})));
    cluster.wait_streaming(3, 90);
    let sql = |sql: &str| cluster.nodes[0].sql(sql).unwrap();
    sql("CREATE TABLE t AS SELECT generate_series(1, 1000) AS n");
    ctl(&cluster, &["backup", "enable", &format!("--repo={}/repo", cluster.dir.display())], 0);
    sql("INSERT INTO t VALUES (1)");
    sql("SELECT pg_create_restore_point('good')");
    let good = sql(SUM);
    sql("DELETE FROM t WHERE n > 500; CREATE TABLE later AS SELECT 1");
    sql("VACUUM t");

    ctl(&cluster, &["restore", "--to-name=good", "--member=postgres-1", "--force"], 0);
    cluster.wait_streaming(3, 90);
    for (number, is_copied) in [(0, false), (2, false), (3, true)] {
        let (node, log) = (&cluster.nodes[number], cluster.nodes[number].log());
        let (_, after) = log.split_once("running pg_rewind from").expect(&log);
        assert_eq!(after.contains("replica has been created"), is_copied, "{log}");
        assert_eq!([node.sql(SUM).unwrap(), node.sql("SELECT to_regclass('later')").unwrap()], [&good, ""]);
    }
    ctl(&cluster, &["restore", "--finish", "--force"], 0);
    ctl(&cluster, &["switchover", "--candidate=postgres-2", "--force"], 0);
    cluster.wait_streaming(3, 90);
    assert_eq!(
        cluster.nodes[2].sql("WITH gone AS (DELETE FROM t RETURNING n) SELECT sum(n), count(*) FROM gone").unwrap(),
        good
    );
}
