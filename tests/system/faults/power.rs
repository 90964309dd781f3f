//! Power cuts while a data directory is created. Those during an upgrade are in `cluster::operations::kills`.

use crate::cluster::harness::power::{Host, Loss};
use crate::cluster::harness::{Cluster, NodeOptions, pg_bin};
use crate::common::process::give_to_postgres;
use serde_json::json;
use std::fs;
use std::os::unix::fs::PermissionsExt;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Method {
    BaseBackup,
    Script,
    /// A script with `keep_data`.
    Delta,
    Bootstrap,
}

/// The copy stops at the step that the file `step` names. It never syncs more than what makes it look complete.
const COPY: &str = r#"#!/bin/sh -e
reach() { if grep -qx $1 HERE/step; then touch HERE/reached; exec sleep 600; fi; }
reach begun
if [ "$1" = script ]; then
    rm -rf DATA/* WAL SPACE/*
    set -- -D DATA --waldir WAL -T HERE/source=SPACE -h HERE -p PORT -U postgres
fi
BIN/pg_basebackup "$@" --no-sync --checkpoint fast
reach written
sync DATA/PG_VERSION DATA/backup_label DATA/global/pg_control
reach control_file_synced
find DATA/ WAL -type f -exec sync {} +
reach all_but_the_tablespace_synced
"#;
/// The server's own flush at its first start must not hide that the agent has omitted one.
const SERVER: &str = r#"#!/bin/sh
if [ "$1" = -D ] && grep -qx recorded HERE/step; then touch HERE/reached; exec sleep 600; fi
exec BIN/postgres "$@"
"#;
const STEPS: [&str; 5] = ["begun", "written", "control_file_synced", "all_but_the_tablespace_synced", "recorded"];
const ROWS: &str = "SELECT (SELECT count(*) FROM here), (SELECT count(*) FROM elsewhere)";

/// A primary with a table in its data directory and one in a tablespace.
fn source(test: &str) -> Cluster {
    let mut cluster = Cluster::new(test);
    let rules = ["local all all trust", "local replication all trust", "host all,replication all all md5"];
    cluster.add(NodeOptions::new(0).with(json!({"postgresql": {"pg_hba": rules}})));
    let (primary, space) = (&cluster.nodes[cluster.wait_leader(60)], cluster.dir.join("source"));
    fs::create_dir(&space).unwrap();
    give_to_postgres(&space);
    primary.sql(&format!("CREATE TABLESPACE spare LOCATION '{}'", space.display())).unwrap();
    primary.sql("CREATE TABLE here AS SELECT generate_series(1, 1000)").unwrap();
    primary.sql("CREATE TABLE elsewhere TABLESPACE spare AS TABLE here").unwrap();
    cluster
}

fn member(cluster: &Cluster, host: &Host, method: Method) -> NodeOptions {
    let (copy, server) = (cluster.dir.join("bin/copy"), cluster.dir.join("bin/postgres"));
    let values = [
        ("BIN", pg_bin().display().to_string()),
        ("PORT", cluster.nodes[0].pg_port.to_string()),
        ("DATA", "HERE/data/postgres-1".to_owned()),
        ("WAL", host.wal().display().to_string()),
        ("SPACE", host.tablespace().join("space").display().to_string()),
        ("HERE", cluster.dir.display().to_string()),
    ];
    for (file, text) in [(&copy, COPY), (&server, SERVER)] {
        fs::write(file, values.iter().fold(text.to_owned(), |text, (name, value)| text.replace(name, value))).unwrap();
        fs::set_permissions(file, fs::Permissions::from_mode(0o755)).unwrap();
    }
    let script = json!({"command": format!("{} script", copy.display()), "keep_data": method == Method::Delta});
    let mapping = format!("{}/source={}", cluster.dir.display(), host.tablespace().join("space").display());
    let config = match method {
        Method::BaseBackup => json!({"postgresql": {"bin_name": {"pg_basebackup": copy},
            "basebackup": [{"waldir": host.wal()}, {"tablespace-mapping": mapping}]}}),
        Method::Script | Method::Delta => json!({"postgresql": {"create_replica_methods": ["own"], "own": script}}),
        Method::Bootstrap => json!({"scope": "restored", "bootstrap": {"method": "own", "own": script}}),
    };
    NodeOptions::new(1).with(host.config()).with(config).with(json!({"postgresql": {"bin_name": {"postgres": server}}}))
}

/// After each cut the member must begin a new copy, and after the last one it must have all rows without another.
fn cut_at(steps: &[&str], method: Method, host: fn(&mut Cluster, usize) -> Host, loss: Loss) {
    let mut cluster = source("power");
    let host = host(&mut cluster, 1);
    // Only root can write next to a data directory that is a mount point.
    std::os::unix::fs::chown(cluster.dir.join("data"), Some(0), None).unwrap();
    fs::set_permissions(cluster.dir.join("data"), fs::Permissions::from_mode(0o755)).unwrap();
    let node = cluster.prepare(member(&cluster, &host, method));
    let (wanted, reached) = (cluster.dir.join("step"), cluster.dir.join("reached"));
    for step in steps {
        fs::write(&wanted, step).unwrap();
        cluster.nodes[node].start_in_container();
        cluster.wait(&format!("the step {step} of {method:?} with {loss:?}"), 60, || reached.exists());
        host.cut(&mut cluster.nodes[node], loss);
        fs::remove_file(&reached).unwrap();
    }
    fs::write(&wanted, "begun").unwrap();
    cluster.nodes[node].start_in_container();
    cluster.wait("the copy to accept queries", 60, || cluster.nodes[node].sql("SELECT 1").is_ok());
    assert_eq!(cluster.nodes[node].sql(ROWS).as_deref(), Ok("1000|1000"), "{}", cluster.logs());
}

#[apply(system_test)]
#[needs(LoopDevices)]
fn a_base_backup_is_used_only_when_it_is_durable() {
    cut_at(&STEPS[3..], Method::BaseBackup, Host::with_writable_parent, Loss::Everything);
}

#[apply(system_test)]
#[needs(LoopDevices)]
fn a_scripts_copy_on_a_mount_point_is_used_only_when_it_is_durable() {
    cut_at(&STEPS[3..], Method::Delta, Host::new, Loss::Contents);
}

#[apply(system_test)]
#[needs(Full, LoopDevices)]
fn the_power_is_cut_at_every_step_of_a_copy() {
    for method in [Method::BaseBackup, Method::Script, Method::Delta] {
        cut_at(&STEPS, method, Host::with_writable_parent, Loss::Contents);
        cut_at(&STEPS, method, Host::new, Loss::Everything);
    }
}

#[apply(system_test)]
#[needs(Full, LoopDevices)]
fn the_power_is_cut_at_every_step_of_a_custom_bootstrap() {
    for loss in [Loss::Contents, Loss::Everything] {
        cut_at(&STEPS, Method::Bootstrap, Host::with_writable_parent, loss);
    }
}
