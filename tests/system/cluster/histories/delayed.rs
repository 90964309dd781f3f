//! A delayed standby in an asynchronous failover.

use super::*;

#[apply(system_test)]
#[also_on(Postgres18)]
fn a_delayed_standby_skips_a_lost_commit_and_keeps_its_delay() {
    let mut cluster = start("delayed", 2, json!({}));
    cluster.add(NodeOptions::new(C).with(json!({
        "tags": {"nofailover": true},
        "postgresql": {"basebackup": [{"checkpoint": "fast"}], "recovery_conf": {"recovery_min_apply_delay": "1h"}},
    })));
    cluster.wait_streaming(C, 60);
    insert(&cluster.nodes[A], "delayed", 1);
    wait_rows(&cluster, B, "delayed:1 first:1");
    stall_stream(&cluster, B);
    insert(&cluster.nodes[A], "lost", 1);
    let end = cluster.nodes[A].sql("SELECT pg_current_wal_flush_lsn()").unwrap();
    let has_all = format!("SELECT pg_last_wal_receive_lsn() >= '{end}'");
    cluster.wait("the lost commit on C", 30, || cluster.nodes[C].sql(&has_all).as_deref() == Ok("t"));
    // Otherwise B would catch up from it.
    cluster.nodes[C].agent.signal("STOP");
    lose(&mut cluster, A);
    assert_eq!(expect_takeover(&cluster, A, "delayed:1 first:1"), B);
    insert(&cluster.nodes[B], "new", 1);
    cluster.nodes[C].agent.signal("CONT");
    let installed = |cluster: &Cluster| cluster.nodes[C].log().matches("Installed the beginning of timeline 2").count();
    cluster
        .wait("the new timeline on C", 60, || installed(&cluster) > 0 && cluster.nodes[C].get("/health").code == 200);

    // A new agent finds the work done.
    cluster.nodes[C].stop();
    cluster.nodes[C].start();
    wait_rows(&cluster, C, "first:1");
    cluster.wait_cycles(C, 2);
    assert_eq!((installed(&cluster), rows(&cluster.nodes[C]).as_str()), (1, "first:1"), "{}", cluster.logs());

    let shorter = "sed -i -E 's/(recovery_min_apply_delay\"?: *\"?)1h/\\11s/'";
    assert_eq!(shell(&cluster.dir, &format!("{shorter} {}", cluster.nodes[C].config_file.display())).0, 0);
    cluster.nodes[C].agent.signal("HUP");
    wait_rows(&cluster, C, "delayed:1 first:1 new:1");
    insert(&cluster.nodes[B], "streamed", 1);
    wait_rows(&cluster, C, "delayed:1 first:1 new:1 streamed:1");
    assert!(!cluster.nodes[C].log().contains("running pg_rewind"), "{}", cluster.logs());
}
