//! A leader whose data directory is replaced by an older copy must not report that nothing was lost.

use super::{start, wait_incident};
use crate::cluster::harness::{Cluster, pg_bin, shell};
use crate::common::process::kill;
use serde_json::{Value, json};

fn single_member(test: &str) -> Cluster {
    start(test, 1, &json!({"bootstrap": {"dcs": {"maximum_lag_on_failover": 1 << 30, "ttl": 30}}}))
}

#[track_caller]
fn run(cluster: &Cluster, command: &str) {
    let node = &cluster.nodes[0];
    let (bin, data, port) = (pg_bin(), node.data_dir.display(), node.pg_port);
    let script = format!("export PATH={}:$PATH PGDATA={data} PGPORT={port}; {command}", bin.display());
    assert_eq!(shell(&cluster.dir, &script), (0, String::new()));
}

const BASE_BACKUP: &str = "PGPASSWORD=rep pg_basebackup -h 127.0.0.1 -U replicator -c fast -D backup";
const STOP: &str = "pg_ctl stop --silent";
const START: &str = "pg_ctl start --silent --log manual.log";
const RESTORE: &str = "rm -r $PGDATA && mv backup $PGDATA";

fn wait_complete_cycle(cluster: &Cluster) {
    let logged = cluster.nodes[0].log().len();
    cluster.wait("a cycle of the leader", 20, || cluster.nodes[0].log()[logged..].matches("no action").count() > 1);
}

fn snapshot(cluster: &Cluster) {
    cluster.snapshot(0, "backup");
}

fn write_rows(cluster: &Cluster) {
    cluster.nodes[0].sql("CREATE TABLE lost AS SELECT generate_series(1, 3000)").unwrap();
    wait_complete_cycle(cluster);
}

/// The reported loss, once the rows are gone.
fn loss(cluster: &Cluster, count: usize) -> Value {
    let loss = wait_incident(cluster, count, |_| true)["wal_lost"].clone();
    assert_eq!(cluster.nodes[0].sql("SELECT to_regclass('lost') IS NULL").unwrap(), "t");
    loss
}

/// Runs the commands between two cycles.
fn unobserved(cluster: &Cluster, commands: &[&str]) {
    kill("STOP", cluster.nodes[0].agent.pid());
    run(cluster, &commands.join(" && "));
    kill("CONT", cluster.nodes[0].agent.pid());
}

#[apply(system_test)]
#[needs(Full)]
fn while_the_agent_is_down() {
    let mut cluster = single_member("incidents-restore");
    wait_complete_cycle(&cluster);
    assert_eq!(cluster.nodes[0].stop(), 0);
    cluster.nodes[0].start();
    assert_eq!(loss(&cluster, 1)["text"], "unknown");

    run(&cluster, BASE_BACKUP);
    write_rows(&cluster);
    assert_eq!(cluster.nodes[0].stop(), 0);
    run(&cluster, RESTORE);
    cluster.nodes[0].start();
    assert_eq!(loss(&cluster, 2)["text"], "unknown");
}

#[apply(system_test)]
#[needs(Full)]
fn with_a_manual_start_before_that_of_the_agent() {
    let mut cluster = single_member("incidents-manual");
    snapshot(&cluster);
    write_rows(&cluster);
    assert_eq!(cluster.nodes[0].stop(), 0);
    run(&cluster, &format!("{RESTORE} && {START}"));
    cluster.nodes[0].start();
    assert_eq!(loss(&cluster, 1)["text"], "unknown");
}

#[apply(system_test)]
fn while_the_agent_runs() {
    let cluster = single_member("incidents-swap");
    wait_complete_cycle(&cluster);
    unobserved(&cluster, &[STOP, "cp -a $PGDATA backup"]);
    let mut losses = vec![loss(&cluster, 1)["text"].clone()];

    // The first copy is the one of the stopped server.
    let copies: [fn(&Cluster); 3] = [|_| (), snapshot, |cluster| run(cluster, BASE_BACKUP)];
    for copy in copies {
        copy(&cluster);
        write_rows(&cluster);
        unobserved(&cluster, &[STOP, RESTORE]);
        losses.push(loss(&cluster, losses.len() + 1)["text"].clone());
    }
    assert_eq!(losses, ["none", "unknown", "unknown", "unknown"], "{}", cluster.logs());
}

#[apply(system_test)]
fn in_maintenance_mode() {
    let cluster = single_member("incidents-paused");
    cluster.pause();
    snapshot(&cluster);
    // The agent sees neither the rows nor the stopped server.
    kill("STOP", cluster.nodes[0].agent.pid());
    cluster.nodes[0].sql("CREATE TABLE lost ()").unwrap();
    unobserved(&cluster, &[STOP, RESTORE, START]);
    assert_eq!(loss(&cluster, 1)["text"], "unknown");
}
