//! Adopting existing data directories.

use super::harness::{Cluster, NodeOptions, is_embedded, pg_bin, wait_for};
use serde_json::json;
use std::time::Duration;

/// Creates a data directory without the agent, with the users that the configuration names.
pub fn foreign_data_dir(cluster: &Cluster, node: usize) {
    let data = &cluster.nodes[node].data_dir;
    let script = format!(
        "mkdir -p {dir}/data && {bin}/initdb -D {data} -U postgres --auth=trust -k >/dev/null && \
         {bin}/pg_ctl -D {data} -w -l {dir}/foreign.log -o \"-p {port} -k {dir} -c listen_addresses=''\" start >/dev/null && \
         psql -h {dir} -p {port} -U postgres -d postgres -qc \"ALTER USER postgres PASSWORD 'super'; \
           CREATE USER replicator REPLICATION PASSWORD 'rep'; CREATE USER rewinder PASSWORD 'rew'; \
           CREATE TABLE old_data AS SELECT 7 AS x\" && {bin}/pg_ctl -D {data} -w -m fast stop >/dev/null",
        bin = pg_bin().display(),
        data = data.display(),
        port = cluster.nodes[node].pg_port,
        dir = cluster.dir.display(),
    );
    let (code, text) = super::harness::shell(&cluster.dir, &script);
    let log = std::fs::read_to_string(cluster.dir.join("foreign.log")).unwrap_or_default();
    assert_eq!(code, 0, "{text}{log}{}", cluster.logs());
}

#[apply(system_test)]
fn an_existing_data_directory_becomes_the_cluster() {
    let mut cluster = Cluster::new("convert");
    cluster.prepare(NodeOptions::new(0));
    foreign_data_dir(&cluster, 0);
    cluster.nodes[0].start();
    cluster.wait_leader(40);
    assert_eq!(cluster.nodes[0].sql("SELECT x FROM old_data"), Ok("7".to_owned()));
    assert!(cluster.nodes[0].data_dir.join("postgresql.base.conf").exists());
    cluster.add(NodeOptions::new(1));
    cluster.wait_streaming(1, 60);
    assert_eq!(cluster.nodes[1].sql("SELECT x FROM old_data"), Ok("7".to_owned()));
}

/// As after `pg_upgrade`: new data on timeline 1, and only the `initialize` key was removed.
#[apply(system_test)]
fn new_data_replace_the_old_data() {
    let mut cluster = Cluster::with_members("upgrade", 1);
    assert_eq!(cluster.nodes[0].stop(), 0);
    cluster.nodes[0].start();
    cluster.wait("a second timeline", 40, || cluster.key("history").is_some_and(|text| text.contains("postgres-0")));
    assert_eq!(cluster.nodes[0].stop(), 0);
    // The system identifier has a resolution of one second.
    std::thread::sleep(Duration::from_millis(1100));
    std::fs::remove_dir_all(&cluster.nodes[0].data_dir).unwrap();
    foreign_data_dir(&cluster, 0);
    cluster.store.delete(&format!("/service/{}/initialize", cluster.scope));
    cluster.nodes[0].start();
    cluster.wait_leader(40);
    assert_eq!(cluster.nodes[0].sql("SELECT x FROM old_data"), Ok("7".to_owned()));
    assert!(cluster.nodes[0].log().contains("Cleared the history key in the DCS"), "{}", cluster.logs());
}

#[apply(system_test)]
fn a_directory_of_another_cluster_is_refused_and_left_alone() {
    let mut cluster = Cluster::with_members("foreign", 1);
    let other = cluster.prepare(NodeOptions::new(1));
    foreign_data_dir(&cluster, other);
    cluster.nodes[other].start();
    let mut code = None;
    wait_for("the agent to refuse", 40, || {
        code = cluster.nodes[other].agent.ended();
        code.is_some()
    });
    assert_eq!(code, Some(1), "{}", cluster.logs());
    assert!(cluster.nodes[other].log().contains("system ID mismatch"), "{}", cluster.logs());
    assert!(cluster.nodes[other].data_dir.join("PG_VERSION").exists());
    assert_eq!(cluster.leader(), Some(0));
}

#[apply(system_test)]
fn two_members_of_one_name_are_one_too_many() {
    let mut cluster = Cluster::with_members("twice", 1);
    let twin = cluster.prepare(NodeOptions::new(0));
    let own_data = cluster.dir.join("data/twin");
    cluster.nodes[twin].data_dir = own_data;
    cluster.nodes[twin].start();
    let refusal = "Can't start; there is already a node named 'postgres-0' running";
    let mut code = None;
    wait_for("the second to refuse", 30, || {
        code = cluster.nodes[twin].agent.ended();
        code.is_some() || cluster.nodes[twin].log().contains(&format!("Waiting: {refusal}"))
    });
    // A voter of the embedded store keeps running.
    assert_eq!(code, (!is_embedded()).then_some(1));
    assert!(cluster.nodes[twin].log().contains(refusal));
    assert_eq!(cluster.writable().first(), Some(&0));
}

#[apply(system_test)]
fn a_new_member_whose_name_postgresql_cuts_to_that_of_another_is_refused_where_commits_wait() {
    let mut cluster = Cluster::new("cut-name");
    let long = "x".repeat(63);
    let named = |last: &str| json!({"name": format!("{long}{last}"), "bootstrap": {"dcs": {"synchronous_mode": true}}});
    cluster.add(NodeOptions::new(0).with(named("1")));
    wait_for("the first to lead", 60, || cluster.nodes[0].is_writable());
    cluster.wait("its key", 20, || cluster.key(&format!("members/{long}1")).is_some_and(|key| !key.is_empty()));
    let second = cluster.add(NodeOptions::new(1).with(named("2")));
    wait_for("the second to refuse", 30, || cluster.nodes[second].agent.ended() == Some(1));
    assert!(cluster.nodes[second].log().contains("PostgreSQL cannot distinguish the member names"));
    assert!(!cluster.nodes[second].data_dir.exists());
}
