//! Data directories with symbolic links, or with WAL, tablespaces or configuration in other locations.

use super::harness::{Cluster, NodeOptions};
use crate::common::process::give_to_postgres;
use serde_json::json;
use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;

/// Creates a directory that is owned by the PostgreSQL user.
fn make(path: &Path) {
    fs::create_dir_all(path).unwrap();
    fs::set_permissions(path, fs::Permissions::from_mode(0o700)).unwrap();
}

/// A member with a separate configuration directory.
fn with_config_dir(cluster: &Cluster, number: usize) -> NodeOptions {
    let (etc, data) = (cluster.dir.join(format!("etc-{number}")), cluster.dir.join(format!("data/postgres-{number}")));
    make(&etc);
    fs::write(etc.join("postgresql.conf"), format!("data_directory = '{}'\n", data.display())).unwrap();
    NodeOptions::new(number).with(json!({"postgresql": {"config_dir": etc}}))
}

#[apply(system_test)]
fn a_replica_is_recreated_according_to_its_links_and_options() {
    let mut cluster = Cluster::new("storage");
    let dir = fs::canonicalize(&cluster.dir).unwrap();
    let (volume, wal, data) = (dir.join("volume/pg"), dir.join("wal-1"), dir.join("data/postgres-1"));
    let spaces = ["space-0", "space-1"].map(|name| dir.join(name));
    for place in [&volume, &dir.join("data"), &spaces[0]] {
        make(place);
    }
    symlink(&volume, &data).unwrap();
    let leader = with_config_dir(&cluster, 0);
    let mapping = format!("{}={}", spaces[0].display(), spaces[1].display());
    let options = json!([{"checkpoint": "fast"}, {"waldir": wal}, {"tablespace-mapping": mapping}]);
    let replica = with_config_dir(&cluster, 1).with(json!({"postgresql": {"basebackup": options}}));
    give_to_postgres(&cluster.dir);
    cluster.add(leader);
    cluster.wait_leader(40);
    cluster.nodes[0].sql(&format!("CREATE TABLESPACE far LOCATION '{}'", spaces[0].display())).unwrap();
    cluster.nodes[0].sql("CREATE TABLE t TABLESPACE far AS SELECT 1 AS x").unwrap();
    cluster.add(replica);
    cluster.wait_streaming(1, 60);
    let copied = |cluster: &Cluster| {
        cluster.wait("the table", 20, || cluster.nodes[1].sql("SELECT x FROM t").is_ok_and(|x| x == "1"));
        let text = cluster.nodes[1].sql("SHOW data_directory").unwrap();
        assert_eq!(fs::canonicalize(text).unwrap(), volume);
        assert!(fs::read_link(&data).is_ok_and(|target| target == volume), "the link was replaced");
        assert_eq!(fs::canonicalize(data.join("pg_wal")).unwrap(), wal);
    };
    copied(&cluster);

    // The link also determines where the next copy is stored.
    fs::write(volume.join("leftover"), "").unwrap();
    let (code, text) = cluster.ctl(&["reinit", "batman", "postgres-1", "--force", "--wait"]);
    assert_eq!(code, 0, "{text}\n{}", cluster.logs());
    cluster.wait_streaming(1, 60);
    copied(&cluster);
    assert!(!volume.join("leftover").exists());

    // Data and configuration are lost, WAL and tablespace are still there.
    cluster.nodes[1].stop();
    fs::remove_dir_all(&volume).unwrap();
    fs::remove_dir_all(dir.join("etc-1")).unwrap();
    make(&dir.join("etc-1"));
    give_to_postgres(&dir.join("etc-1"));
    cluster.nodes[1].start();
    cluster.wait_streaming(1, 60);
    copied(&cluster);
    assert!(dir.join("wal-1.failed").exists(), "WAL is moved aside\n{}", cluster.logs());
    assert_eq!(cluster.nodes[0].sql("SELECT x FROM t").unwrap(), "1");
}
