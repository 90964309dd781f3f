//! WAL that a former primary has not archived.

use super::harness::{Cluster, NodeOptions, pg_bin, shell};
use serde_json::json;

#[apply(system_test)]
fn members_archive_what_a_former_primary_left_and_report_the_rest() {
    let mut cluster = Cluster::new("gaps");
    let (dir, archive) = (cluster.dir.clone(), cluster.dir.join("archive"));
    let run = |command: &str| assert_eq!(shell(&dir, command), (0, String::new()));
    run("mkdir archive");
    let command = format!("test ! -e {0}/down && test ! -f {0}/%f && cp %p {0}/%f", archive.display());
    let parameters = json!({"archive_mode": "on", "archive_command": command, "wal_keep_size": "16MB", "max_wal_size": "8MB", "min_wal_size": "2MB"});
    let dcs = json!({"loop_wait": 1, "postgresql": {"parameters": parameters}});
    let config = json!({"bootstrap": {"initdb": [{"wal-segsize": "1"}, "data-checksums"], "dcs": dcs}});
    cluster.add(NodeOptions::new(0).with(config));
    cluster.wait_leader(40);
    cluster.add(NodeOptions::new(1));
    cluster.wait_streaming(1, 60);
    let sql = |node: usize, text: &str| cluster.nodes[node].sql(text).unwrap();
    let segment = |node: usize| {
        sql(node, "SELECT pg_logical_emit_message(true, 'x', 'y')");
        sql(node, "SELECT pg_walfile_name(pg_switch_wal())")
    };
    let is_archived = |name: &String| archive.join(name).metadata().is_ok_and(|file| file.len() == 1 << 20);
    let local = |node: usize, name: &str| cluster.nodes[node].data_dir.join("pg_wal").join(name);

    run("touch archive/down");
    let mut left: Vec<String> = Vec::new();
    // Each burst fits into what is kept already, because the agent reacts once in a cycle.
    for size in ["32MB", "64MB"] {
        left.extend((0..10).map(|_| segment(0)));
        cluster.wait("the standby to keep more WAL", 30, || sql(1, "SHOW wal_keep_size") == size);
    }
    sql(0, "CHECKPOINT");
    cluster.wait_cycles(1, 2);
    sql(1, "CHECKPOINT");
    assert!(local(1, &left[0]).exists());
    cluster.switch_over(0, 1);
    cluster.wait_streaming(1, 60);

    // One segment is in the archive already, one is only on the former primary, and one is lost.
    run(&format!("cp {} archive", local(0, &left[1]).display()));
    for (node, index) in [(1, 2), (0, 3), (1, 3)] {
        std::fs::remove_file(local(node, &left[index])).unwrap();
    }
    run("rm archive/down");
    cluster.wait("the segments", 90, || left.iter().all(|name| *name == left[3] || is_archived(name)));
    for name in &left[4..] {
        assert!(std::fs::read(archive.join(name)).unwrap() == std::fs::read(local(0, name)).unwrap(), "{name}");
    }
    let reports = |text: String| {
        cluster.wait(&text, 60, || {
            cluster.wait_cycles(1, 2);
            cluster.ctl(&["doctor", &cluster.scope]).1.contains(&text)
        });
    };
    reports(format!("CRITICAL  archive: {} of a former primary", left[3]));

    // The former primary's marks would block its archiver.
    cluster.switch_over(1, 0);
    let next = segment(0);
    cluster.wait("the archiver to go on", 30, || is_archived(&next));
    let (bin, port) = (pg_bin(), cluster.nodes[0].pg_port);
    let login = format!("-h 127.0.0.1 -p {port} -U replicator");
    run(&format!("PGPASSWORD=rep {}/pg_basebackup {login} -D backup -c fast -N -l nightly", bin.display()));
    reports(format!("OK        archive: the archive lacks {}, which", left[3]));
}
