//! Two members with one data directory. Containers that share a volume cannot see each other's processes.

use super::harness::{Cluster, NodeOptions};
use crate::common::process::give_to_postgres;
use serde_json::json;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

#[apply(system_test)]
#[needs(Containers)]
fn a_data_directory_has_one_agent_and_one_server() {
    let mut cluster = Cluster::new("shared-volume");
    cluster.uses_template = false;
    let volume = json!({"postgresql": {"data_dir": cluster.dir.join("data/shared")}, "watchdog": {"driver": "guard"}});
    for number in 0..2 {
        cluster.prepare(NodeOptions::new(number).with(volume.clone()));
    }
    // The volume is empty, so both members would run initdb on it.
    cluster.nodes[0].start();
    cluster.wait("the first one to begin", 20, || cluster.nodes[0].log().contains("trying to bootstrap"));
    cluster.nodes[1].start_in_container();
    let owner = "Waiting: the data directory is in use by postgres-0 on host ";
    cluster.wait("the second one to wait", 30, || cluster.nodes[1].log().contains(owner));
    assert_eq!(cluster.wait_leader(40), 0);
    cluster.nodes[0].sql("CREATE TABLE t AS SELECT 1 AS x").unwrap();

    // The agent is killed, and its server keeps running until the lease expires.
    cluster.nodes[0].kill_agent();
    let refusal = "a PostgreSQL server on another host or in another container runs on the data directory";
    cluster.wait("the server to be noticed", 15, || cluster.nodes[1].log().contains(refusal));
    assert!(!cluster.nodes[1].is_writable() && cluster.nodes[0].is_writable(), "{}", cluster.logs());
    cluster.nodes[0].sql("INSERT INTO t VALUES (2)").unwrap();
    cluster.wait("the second one to take over", 60, || cluster.nodes[1].is_writable());
    assert_eq!(cluster.nodes[1].sql("SELECT count(*) FROM t").unwrap(), "2");
    assert!(!cluster.nodes[0].is_writable());

    // The first agent returns and now has to wait.
    let before = cluster.nodes[0].log().len();
    cluster.nodes[0].start();
    cluster.wait("the first one to wait", 30, || {
        cluster.nodes[0].log()[before..].contains("in use by postgres-1 on host ")
    });
    std::thread::sleep(Duration::from_secs(3));
    assert_eq!(cluster.nodes[1].sql("SELECT count(*) FROM t").unwrap(), "2");
    assert_eq!(cluster.nodes[0].stop(), 0);
}

/// A mount whose locks are invisible to other mounts, like NFS with `nolock`.
struct Mount(PathBuf);

impl Mount {
    fn new(volume: &Path, at: PathBuf) -> Self {
        std::fs::create_dir(&at).unwrap();
        let mut bindfs = Command::new("bindfs");
        let status = bindfs.args(["-o", "attr_timeout=0,entry_timeout=0"]).arg(volume).arg(&at).status().unwrap();
        assert!(status.success());
        Self(at)
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        drop(Command::new("umount").arg("--lazy").arg(&self.0).status());
    }
}

#[apply(system_test)]
#[needs(Full, Fuse)]
fn a_heartbeat_stands_in_for_locks_that_other_hosts_do_not_see() {
    let mut cluster = Cluster::new("no-locks");
    let volume = cluster.dir.join("volume");
    std::fs::create_dir(&volume).unwrap();
    give_to_postgres(&volume);
    let mounts = ["one", "two"].map(|host| Mount::new(&volume, cluster.dir.join(host)));
    for (number, mount) in mounts.iter().enumerate() {
        cluster.prepare(NodeOptions::new(number).with(json!({"postgresql": {"data_dir": mount.0.join("data")}})));
    }
    cluster.nodes[0].start();
    cluster.wait_leader(120);
    cluster.nodes[1].start_in_container();
    let owner = "Waiting: the data directory is in use by postgres-0 on host ";
    cluster.wait("the second one to wait", 30, || cluster.nodes[1].log().contains(owner));
    assert!(cluster.nodes[1].log().contains("has not changed for 20 s"), "{}", cluster.logs());
    cluster.nodes[0].sql("CREATE TABLE t AS SELECT 1 AS x").unwrap();
    assert_eq!(cluster.nodes[0].stop(), 0);
    cluster.wait("the second one to take over", 90, || cluster.nodes[1].is_writable());
    assert_eq!(cluster.nodes[1].sql("SELECT count(*) FROM t").unwrap(), "1");
}
