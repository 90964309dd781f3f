//! Members that are restored from a snapshot of their data directory.

use super::*;

fn path(cluster: &Cluster, key: &str) -> String {
    format!("/service/{}/{key}", cluster.scope)
}

fn restore_snapshot(cluster: &Cluster, node: usize) {
    let data = cluster.nodes[node].data_dir.display();
    // The socket's lock file would fail the next start until the killed postmaster has been reaped.
    let lock = format!(".s.PGSQL.{}.lock", cluster.nodes[node].pg_port);
    assert_eq!(shell(&cluster.dir, &format!("rm -rf {data} {lock} && mv snapshot {data}")), (0, String::new()));
}

/// Kills the guard too, so the leader key stays until its lease ends.
fn lose_host(cluster: &mut Cluster, node: usize) {
    cluster.nodes[node].agent.signal("STOP");
    guards(&cluster.nodes[node]).into_iter().for_each(|pid| kill("KILL", pid));
    lose(cluster, node);
}

/// The primary A is restored to before commits that are later than the last position that it has published.
fn restore_primary(cluster: &mut Cluster) {
    cluster.freeze_agent_and_snapshot(A, "snapshot");
    insert(&cluster.nodes[A], "a", 100);
    wait_rows(cluster, B, "a:100 first:1");
    lose_host(cluster, A);
    restore_snapshot(cluster, A);
}

/// The next primary has the commits, and both members replicate without a repair.
fn expect_no_loss(cluster: &Cluster) {
    cluster.wait("a primary", 60, || cluster.nodes.iter().any(Node::is_writable));
    let primary = cluster.nodes.iter().find(|node| node.is_writable()).unwrap();
    assert_eq!(rows(primary), "a:100 first:1", "{}", cluster.logs());
    insert(primary, "b", 1);
    cluster.wait("the rows on both members", 60, || {
        assert!(!cluster.nodes.iter().any(|node| node.log().contains("pg_rewind exit code")), "{}", cluster.logs());
        cluster.nodes.iter().all(|node| rows(node) == "a:100 b:1 first:1")
    });
}

#[apply(system_test)]
fn a_primary_that_is_restored_within_its_lease_is_not_promoted_without_its_commits() {
    let mut cluster = start("restored-holder", 2, synchronous());
    restore_primary(&mut cluster);
    cluster.nodes[A].start();
    expect_no_loss(&cluster);
}

#[apply(system_test)]
fn a_restored_primary_that_was_started_as_a_standby_before_its_agent_is_not_promoted_without_its_commits() {
    let mut cluster = start("restored-running", 2, synchronous());
    restore_primary(&mut cluster);
    std::fs::write(cluster.nodes[A].data_dir.join("standby.signal"), "").unwrap();
    crate::cluster::maintenance::pg_ctl(&cluster, A, "-l /dev/null start");
    cluster.nodes[A].start();
    expect_no_loss(&cluster);
}

#[apply(system_test)]
#[needs(Full, Etcd)]
fn a_restored_primary_that_is_the_only_candidate_catches_up() {
    let mut cluster = start("restored-alone", 2, synchronous());
    restore_primary(&mut cluster);
    // B is no candidate, so the lock is still free when A returns.
    assert!(cluster.store.put(&path(&cluster, "sync"), r#"{"leader":"postgres-0"}"#));
    cluster.store.delete(&path(&cluster, "leader"));
    cluster.nodes[A].start();
    expect_no_loss(&cluster);
}

#[apply(system_test)]
fn a_primary_that_is_restored_after_a_failover_follows_without_a_rewind() {
    let mut cluster = start("restored-late", 2, json!({}));
    cluster.snapshot(A, "snapshot");
    insert(&cluster.nodes[A], "a", 100);
    wait_rows(&cluster, B, "a:100 first:1");
    lose(&mut cluster, A);
    cluster.wait("the history", 40, || key(&cluster, "history").is_array());
    restore_snapshot(&cluster, A);
    cluster.nodes[A].start();
    expect_no_loss(&cluster);
}

#[apply(system_test)]
fn a_synchronous_standby_restored_from_a_snapshot_does_not_lead_without_confirmed_commits() {
    let mut cluster = start("snapshot", 3, synchronous());
    cluster.snapshot(B, "snapshot");
    insert(&cluster.nodes[A], "a", 2000);
    wait_rows(&cluster, C, "a:2000 first:1");
    wait_synchronous(&cluster, A, B);
    wait_published(&cluster, A, "/confirmed/lsn");
    // A must not have time to choose another synchronous standby.
    cluster.nodes[A].agent.signal("STOP");
    lose(&mut cluster, B);
    lose(&mut cluster, A);
    restore_snapshot(&cluster, B);
    cluster.nodes[B].start();
    expect_takeover(&cluster, A, "a:2000 first:1");
}

#[apply(system_test)]
#[needs(Etcd)]
fn a_leader_restored_to_before_its_unpublished_promotion_gets_its_commits_from_a_standby() {
    restore_to_before_promotion("own-timeline", false);
}

#[apply(system_test)]
#[needs(Full, Etcd)]
fn a_lock_holder_restored_to_before_its_unpublished_promotion_gets_its_commits_from_a_standby() {
    restore_to_before_promotion("own-lock", true);
}

fn restore_to_before_promotion(test: &str, keeps_lock: bool) {
    let mut cluster = start(test, 3, synchronous());
    wait_published(&cluster, A, "/confirmed/lsn");
    let status = key(&cluster, "status");
    cluster.snapshot(B, "snapshot");
    lose(&mut cluster, A);
    assert_eq!(expect_takeover(&cluster, A, "first:1"), B);
    insert(&cluster.nodes[B], "b", 100);
    wait_rows(&cluster, C, "b:100 first:1");
    cluster.nodes[C].kill_agent();
    lose_host(&mut cluster, B);
    restore_snapshot(&cluster, B);

    // The keys as a DCS outage leaves them if it begins during the promotion.
    let timeline = json!({"system_id": cluster.key("initialize"), "reserved": 2, "reserved_by": "postgres-1"});
    for (name, value) in [("status", status), ("timeline", timeline), ("sync", json!({"leader": "postgres-1"}))] {
        assert!(cluster.store.put(&path(&cluster, name), &value.to_string()));
    }
    cluster.store.delete(&path(&cluster, "history"));
    if !keeps_lock {
        cluster.store.delete(&path(&cluster, "leader"));
    }
    cluster.nodes[C].start();
    cluster.wait("the standby", 30, || cluster.nodes[C].get("/health").code == 200);
    cluster.nodes[B].start();
    expect_takeover(&cluster, A, "b:100 first:1");
}
