//! What the standbys have after a restore.

use super::ctl;
use crate::cluster::harness::{Cluster, NodeOptions};
use serde_json::json;

const SUM: &str = "SELECT sum(n), count(*) FROM t";

#[apply(system_test)]
#[needs(PackagedPostgres)]
fn every_member_has_the_rows_of_the_target_after_a_restore() {
    let mut cluster = Cluster::new("restore-standbys");
    // The standbys keep the changed pages in memory, where a read sets their hint bits.
    let parameters = json!({"archive_mode": "on", "archive_command": "/bin/true", "bgwriter_lru_maxpages": 0,
        "max_prepared_transactions": 1});
    let dcs = json!({"postgresql": {"use_pg_rewind": true, "parameters": parameters}});
    let config = json!({"bootstrap": {"initdb": ["data-checksums", {"wal-segsize": "1"}], "dcs": dcs}});
    cluster.add(NodeOptions::new(0).with(config.clone()));
    cluster.wait_leader(60);
    cluster.add(NodeOptions::new(1).with(config.clone()));
    cluster.add(NodeOptions::new(2).with(config));
    cluster.wait_streaming(2, 90);
    let sql = |sql: &str| cluster.nodes[0].sql(sql).unwrap();
    sql("CREATE TABLE t AS SELECT generate_series(1, 1000) AS n; CREATE TABLE old ()");
    ctl(&cluster, &["backup", "enable", &format!("--repo={}/repo", cluster.dir.display())], 0);
    let good = sql(SUM);
    sql("BEGIN; DELETE FROM t WHERE n <= 10; DROP TABLE old; PREPARE TRANSACTION 'mistake'");
    sql("CHECKPOINT");
    sql("SELECT pg_create_restore_point('good')");
    sql("COMMIT PREPARED 'mistake'");
    for standby in &cluster.nodes[1..] {
        cluster.wait("the mistake", 30, || standby.sql(SUM).is_ok_and(|sum| sum != good));
    }

    ctl(&cluster, &["restore", "--to-name=good", "--member=postgres-1", "--force"], 0);
    cluster.wait_streaming(2, 90);
    // A read on the primary would send the pages to the standbys, so it comes last.
    for number in [0, 2, 1] {
        assert_eq!(cluster.nodes[number].sql(SUM).unwrap(), good, "member {number}");
    }
    let was_copied = |number: usize| cluster.nodes[number].log().contains("' to reinitialize");
    assert_eq!([was_copied(0), was_copied(2)], [true, false], "{}", cluster.logs());
    let replaced = cluster.nodes[2].data_dir.with_file_name(".postgres-2.patroni.restore");
    cluster.wait("room for a rollback", 30, || !replaced.exists());

    ctl(&cluster, &["restore", "--finish", "--force"], 0);
    ctl(&cluster, &["switchover", "--candidate=postgres-2", "--force"], 0);
    cluster.wait_streaming(2, 90);
    assert!(cluster.nodes.iter().all(|node| node.sql(SUM).unwrap() == good));
}
